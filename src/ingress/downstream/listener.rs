//! Accepts HTTP or HTTPS clients on one port.

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{
    balancer::proxy_header::{ProxyHeaderError, TrustedSources},
    workload::listeners::Port,
};
use postroad_host::system::{
    certificate::TlsAcceptor,
    handover::kept::{self, Keeping},
};
use postroad_runtime::locks::lock;
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

use super::{
    client::{Client, ClientPolicy},
    drain::{Member, OpenConnections, Stage},
    proxy_protocol::read_client_address,
    serve::{HANDSHAKE_TIMEOUT, serve},
    slots::PortSlots,
};
use crate::{client_watch::WATCH, proxy::Proxy, tls::certificates::Certificates};

/// The ALPN protocols. The TLS handshake fails if the client offers none of them, and `curl --http1.0` offers only the
/// last.
const PROTOCOLS: [&str; 3] = ["h2", "http/1.1", "http/1.0"];

/// The pause after a failed accept.
const ERROR_PAUSE: Duration = Duration::from_secs(2);

/// The pause after a failed accept for which idle connections were closed. Their tasks need time to run.
const EVICTION_PAUSE: Duration = Duration::from_millis(10);

/// A listening port. Its socket and client counts survive a restart of the accept task.
pub(crate) struct HttpListener {
    pub(crate) port: Port,
    /// The peers whose connections start with a PROXY header.
    balancers: TrustedSources,
    certificates: Arc<Certificates>,
    proxy: Arc<Proxy>,
    policy: Arc<ClientPolicy>,
    open: Arc<OpenConnections>,
    pub(crate) slots: Arc<PortSlots>,
    state: Mutex<State>,
}

enum State {
    Unopened,
    Open(Arc<Socket>),
    Closed,
}

pub(super) struct Socket {
    listener: TcpListener,
    _keeping: Keeping,
    tls: Option<TlsAcceptor>,
}

impl HttpListener {
    pub(crate) fn new(
        port: Port,
        balancers: &TrustedSources,
        certificates: &Arc<Certificates>,
        proxy: &Arc<Proxy>,
        policy: &Arc<ClientPolicy>,
        open: &Arc<OpenConnections>,
    ) -> Arc<Self> {
        Arc::new(Self {
            port,
            balancers: balancers.clone(),
            certificates: Arc::clone(certificates),
            proxy: Arc::clone(proxy),
            policy: Arc::clone(policy),
            open: Arc::clone(open),
            slots: PortSlots::new(port.address, &policy.limits),
            state: Mutex::new(State::Unopened),
        })
    }

    /// Returns the port's socket, and opens it first if necessary. That fails if the port is taken, or if its
    /// certificate is unusable.
    pub(super) fn open(&self) -> Result<Arc<Socket>, String> {
        let Port { address, has_tls } = self.port;
        let mut state = lock(&self.state);
        match &*state {
            State::Unopened => {}
            State::Open(socket) => return Ok(Arc::clone(socket)),
            State::Closed => return Err("this node is stopping".to_owned()),
        }
        let tls = if has_tls {
            let acceptor = self.certificates.acceptor(&PROTOCOLS).map_err(|failure| failure.message)?;
            Some(acceptor)
        } else {
            None
        };
        let (listener, keeping) =
            kept::tcp(address).map_err(|error| format!("could not listen for HTTP requests on {address}: {error}"))?;
        let socket = Arc::new(Socket { listener, _keeping: keeping, tls });
        *state = State::Open(Arc::clone(&socket));
        Ok(socket)
    }

    /// Closes the port permanently, as soon as no task is accepting on it.
    pub(crate) fn close(&self) {
        *lock(&self.state) = State::Closed;
    }

    /// Accepts clients forever. Each client gets its own task, so its connection survives if this task ends.
    pub(super) async fn accept(self: Arc<Self>, socket: Arc<Socket>) -> Infallible {
        let Socket { listener, tls, .. } = &*socket;
        loop {
            // The next connection joins a cohort, which is the group of connections that a drain ends together.
            let member = self.open.admit().await;
            let accepted = tokio::select! {
                biased;
                // That cohort has started to drain, so the connection has to join the next one.
                () = member.wait_for_stage(Stage::Draining) => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((tcp, peer)) if self.balancers.contains(peer.ip()) => {
                    self.spawn_behind_balancer(tcp, peer, tls.clone(), member);
                }
                Ok((tcp, peer)) => self.spawn_client(tcp, peer.ip(), tls.clone(), member),
                Err(error) if self.slots.recover_from(&error) => sleep(EVICTION_PAUSE).await,
                Err(error) => {
                    tracing::warn!(address = %self.port.address, %error, "could not accept an HTTP connection");
                    drop(member);
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Reads the PROXY header from a load balancer's connection, and then serves the client that the header names.
    /// Until then, the connection is counted for the load balancer.
    fn spawn_behind_balancer(
        self: &Arc<Self>,
        mut tcp: TcpStream,
        peer: SocketAddr,
        tls: Option<TlsAcceptor>,
        member: Member,
    ) {
        let Some(place) = self.slots.acquire(peer.ip(), true) else {
            tracing::debug!(%peer, "too many HTTP clients: connection closed");
            return;
        };
        let listener = Arc::clone(self);
        tokio::spawn(async move {
            let client_address = read_client_address(&mut tcp, peer).await;
            drop(place);
            match client_address {
                Ok(client_address) => listener.spawn_client(tcp, client_address, tls, member),
                // Health checks just connect and disconnect.
                Err(error) if error == ProxyHeaderError::Ended || !listener.policy.logs => {}
                Err(error) => tracing::info!(%peer, "closed a connection from http.proxy_protocol_from: {error}"),
            }
        });
    }

    /// Serves a client in a task of its own. A surplus connection gets only as much time as a handshake may take.
    fn spawn_client(&self, tcp: TcpStream, peer: IpAddr, tls: Option<TlsAcceptor>, member: Member) {
        let is_proxy = self.policy.trusted.contains(peer);
        WATCH.record(peer, is_proxy, || Some(tcp.local_addr().ok()?.ip()));
        let Some(place) = self.slots.acquire(peer, is_proxy) else {
            tracing::debug!(%peer, "too many HTTP clients: connection closed");
            return;
        };
        let is_surplus = place.overload.is_some();
        let client = Arc::new(Client::new(peer, tls.is_some(), member, place, &self.policy));
        let listed = (!is_surplus).then(|| self.slots.list(&client));
        let serving = serve(tcp, client, listed, tls, Arc::clone(&self.proxy));
        if is_surplus {
            tokio::spawn(timeout(HANDSHAKE_TIMEOUT, serving));
        } else {
            tokio::spawn(serving);
        }
    }
}
