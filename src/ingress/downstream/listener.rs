//! A port at which HTTP clients are accepted, with TLS or without it.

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
    limiter::Limiter,
};
use postroad_runtime::locks::lock;
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

use super::{
    admission::Overload,
    client::{Client, ClientPolicy, Place},
    drain::{Member, OpenConnections, Stage},
    proxy_protocol::read_visitor,
    serve::{HANDSHAKE_TIMEOUT, serve},
};
use crate::{proxy::Proxy, tls::certificates::Certificates};

/// The connections that a client may have for each request that it may have: browsers keep idle ones open.
const CONNECTIONS_PER_REQUEST: usize = 2;

/// Connections past a limit that are accepted to be told so, in total and of one client. Each takes a descriptor and
/// perhaps a handshake, so further ones are closed at once.
const SURPLUS_MAX: usize = 500;
const SURPLUS_OF_ONE: usize = 100;

/// What clients may ask for in a TLS handshake. It fails if they name only others, and `curl --http1.0` names only the
/// last.
const PROTOCOLS: [&str; 3] = ["h2", "http/1.1", "http/1.0"];

/// The pause after a failed accept.
const ERROR_PAUSE: Duration = Duration::from_secs(2);

/// A port at which requests are accepted. Its socket and its counts of clients outlast the task that accepts.
pub(crate) struct HttpListener {
    pub(crate) port: Port,
    /// The peers whose connections begin with a PROXY header.
    balancers: TrustedSources,
    certificates: Arc<Certificates>,
    proxy: Arc<Proxy>,
    policy: Arc<ClientPolicy>,
    open: Arc<OpenConnections>,
    served: Arc<Limiter>,
    surplus: Arc<Limiter>,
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
        let limits = &policy.limits;
        Arc::new(Self {
            port,
            balancers: balancers.clone(),
            certificates: Arc::clone(certificates),
            proxy: Arc::clone(proxy),
            policy: Arc::clone(policy),
            open: Arc::clone(open),
            served: Limiter::new(limits.connections, limits.client_requests * CONNECTIONS_PER_REQUEST),
            surplus: Limiter::new(SURPLUS_MAX, SURPLUS_OF_ONE),
            state: Mutex::new(State::Unopened),
        })
    }

    /// Opens the port if it is free and its certificate is usable, unless it is open already.
    pub(super) fn open(&self) -> Result<Arc<Socket>, String> {
        let (Port { address, has_tls }, mut state) = (self.port, lock(&self.state));
        match &*state {
            State::Unopened => {}
            State::Open(socket) => return Ok(Arc::clone(socket)),
            State::Closed => return Err("this node is stopping".to_owned()),
        }
        let tls = has_tls.then(|| self.certificates.acceptor(&PROTOCOLS));
        let tls = tls.transpose().map_err(|failure| failure.message)?;
        let (listener, keeping) =
            kept::tcp(address).map_err(|error| format!("cannot accept HTTP requests on {address}: {error}"))?;
        let socket = Arc::new(Socket { listener, _keeping: keeping, tls });
        *state = State::Open(Arc::clone(&socket));
        Ok(socket)
    }

    /// Closes the port for good, as soon as no task accepts on it.
    pub(crate) fn close(&self) {
        *lock(&self.state) = State::Closed;
    }

    /// Accepts clients for ever. Each has a task of its own, so it loses nothing if this one ends.
    pub(super) async fn accept(self: Arc<Self>, socket: Arc<Socket>) -> Infallible {
        let Socket { listener, tls, .. } = &*socket;
        loop {
            let member = self.open.admit().await;
            let accepted = tokio::select! {
                biased;
                () = member.reaches(Stage::Draining) => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((tcp, peer)) if self.balancers.contains(peer.ip()) => {
                    self.spawn_behind_balancer(tcp, peer, tls.clone(), member);
                }
                Ok((tcp, peer)) => self.spawn_client(tcp, peer.ip(), tls.clone(), member),
                Err(error) => {
                    tracing::warn!(address = %self.port.address, %error, "cannot accept an HTTP client");
                    drop(member);
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    /// The connection counts for its balancer until the header has named the visitor.
    fn spawn_behind_balancer(
        self: &Arc<Self>,
        mut tcp: TcpStream,
        peer: SocketAddr,
        tls: Option<TlsAcceptor>,
        member: Member,
    ) {
        let Some(place) = find_place(&self.served, &self.surplus, peer.ip(), true) else {
            tracing::debug!(%peer, "too many HTTP clients: connection closed");
            return;
        };
        let listener = Arc::clone(self);
        tokio::spawn(async move {
            let visitor = read_visitor(&mut tcp, peer).await;
            drop(place);
            match visitor {
                Ok(visitor) => listener.spawn_client(tcp, visitor, tls, member),
                // Health checks only connect and leave.
                Err(error) if error == ProxyHeaderError::Ended || !listener.policy.logs => {}
                Err(error) => tracing::info!(%peer, "a connection from http.proxy_protocol_from was closed: {error}"),
            }
        });
    }

    fn spawn_client(&self, tcp: TcpStream, peer: IpAddr, tls: Option<TlsAcceptor>, member: Member) {
        let Some(place) = find_place(&self.served, &self.surplus, peer, self.policy.trusted.contains(peer)) else {
            tracing::debug!(%peer, "too many HTTP clients: connection closed");
            return;
        };
        let is_surplus = place.overload.is_some();
        let client = Arc::new(Client::new(peer, tls.is_some(), member, place, &self.policy));
        let serving = serve(tcp, client, tls, Arc::clone(&self.proxy));
        if is_surplus {
            tokio::spawn(timeout(HANDSHAKE_TIMEOUT, serving));
        } else {
            tokio::spawn(serving);
        }
    }
}

/// A place among the connections that are served, or else among the surplus ones.
fn find_place(served: &Arc<Limiter>, surplus: &Arc<Limiter>, peer: IpAddr, is_proxy: bool) -> Option<Place> {
    if let Some(permit) = served.acquire(peer, is_proxy) {
        return Some(Place { _permit: permit, overload: None });
    }
    let overload = if is_proxy || served.is_full() { Overload::Node } else { Overload::Client };
    Some(Place { _permit: surplus.acquire(peer, is_proxy)?, overload: Some(overload) })
}
