//! A port at which HTTP clients are accepted, with TLS or without it.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use postroad_host::system::{
    certificate::TlsAcceptor,
    handover::kept::{self, Keeping},
    limiter::Limiter,
};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

use super::{
    admission::Overload,
    client::{Client, ClientPolicy, Place},
    drain::{OpenConnections, Stage},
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

/// The pause before a port that is in use is tried again, and after a failed accept.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A port at which requests are accepted.
pub(crate) struct HttpListener {
    address: SocketAddr,
    tls: Option<Arc<Certificates>>,
    proxy: Arc<Proxy>,
    policy: Arc<ClientPolicy>,
    open: Arc<OpenConnections>,
}

impl HttpListener {
    pub(crate) const fn new(
        address: SocketAddr,
        tls: Option<Arc<Certificates>>,
        proxy: Arc<Proxy>,
        policy: Arc<ClientPolicy>,
        open: Arc<OpenConnections>,
    ) -> Self {
        Self { address, tls, proxy, policy, open }
    }

    /// Accepts clients for ever.
    pub(crate) async fn run(self) {
        let ((listener, _keeping), tls) = self.open().await;
        let limits = &self.policy.limits;
        let served = Limiter::new(limits.connections, limits.client_requests * CONNECTIONS_PER_REQUEST);
        let surplus = Limiter::new(SURPLUS_MAX, SURPLUS_OF_ONE);
        loop {
            let member = self.open.admit().await;
            let accepted = tokio::select! {
                biased;
                () = member.reaches(Stage::Draining) => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((tcp, peer)) => {
                    let is_proxy = self.policy.trusted.contains(peer.ip());
                    let Some(place) = find_place(&served, &surplus, peer.ip(), is_proxy) else {
                        tracing::debug!(%peer, "too many HTTP clients: connection closed");
                        continue;
                    };
                    let is_surplus = place.overload.is_some();
                    let client = Arc::new(Client::new(peer.ip(), tls.is_some(), member, place, &self.policy));
                    let serving = serve(tcp, client, tls.clone(), Arc::clone(&self.proxy));
                    if is_surplus {
                        tokio::spawn(timeout(HANDSHAKE_TIMEOUT, serving));
                    } else {
                        tokio::spawn(serving);
                    }
                }
                Err(error) => {
                    tracing::warn!(address = %self.address, %error, "cannot accept an HTTP client");
                    drop(member);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Opens the port, once it is free and its certificate is usable.
    async fn open(&self) -> ((TcpListener, Keeping), Option<TlsAcceptor>) {
        let mut last = None;
        loop {
            match self.try_open() {
                Ok(opened) => {
                    tracing::info!(address = %self.address, tls = self.tls.is_some(), "accepting HTTP requests");
                    self.proxy.note_port(Ok(()));
                    return opened;
                }
                Err(reason) if last.as_ref() != Some(&reason) => {
                    tracing::warn!("{reason}; retrying");
                    self.proxy.note_port(Err(reason.clone()));
                    last = Some(reason);
                }
                Err(_) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn try_open(&self) -> Result<((TcpListener, Keeping), Option<TlsAcceptor>), String> {
        let tls = self.tls.as_ref().map(|certificates| certificates.acceptor(&PROTOCOLS));
        let tls = tls.transpose().map_err(|failure| failure.message)?;
        let listener = kept::tcp(self.address);
        let listener = listener.map_err(|error| format!("cannot accept HTTP requests on {}: {error}", self.address))?;
        Ok((listener, tls))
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
