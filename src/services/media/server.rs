//! The media balancer's client port, which accepts raw QUIC and WebTransport on one UDP socket.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use postroad_actors::media::balancer::MediaHandle;
use postroad_cluster::media::limits::DRAFTS;
use postroad_core::time::Clock;
use postroad_host::{
    output::errors::Failure,
    system::{
        certificate::ServerCertificate,
        handover::kept::{self, Keeping},
        limiter::{Limiter, Permit},
        net,
    },
};
use postroad_transport::endpoint::{PublicResets, ResetToken};
use quinn::{Endpoint, Incoming, Runtime as _, ServerConfig, TokioRuntime, crypto::rustls::QuicServerConfig};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::timeout,
};

use super::{
    limits::{
        CLIENT_IDLE_TIMEOUT, CLIENTS_MAX, CLIENTS_PER_ADDRESS_MAX, RELOAD_GOAWAY_TIMEOUT, SETUP_TIMEOUT,
        UNVALIDATED_MAX,
    },
    monitor,
    proxy::Proxy,
    restart::{Client, PreviousSessions, SessionFile},
    serve::serve,
    session::{HTTP_3, Session, transport},
    wire::{self, close},
};

/// How long to wait for clients to receive the close when the balancer stops.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Builds the configuration of a server that offers these drafts. No other protocol is offered, because clients would
/// prefer their own dialects.
pub fn config(certificate: &Arc<ServerCertificate>, drafts: &[u8]) -> Result<ServerConfig, Failure> {
    let protocols: Vec<String> = drafts.iter().copied().map(wire::protocol).collect();
    let protocols: Vec<&str> = protocols.iter().map(String::as_str).chain([HTTP_3]).collect();
    let tls = QuicServerConfig::try_from(Arc::clone(certificate.acceptor(&protocols)?.config()));
    let mut config = ServerConfig::with_crypto(Arc::new(tls.expect("ring supports QUIC's initial cipher")));
    config.transport_config(Arc::new(transport(CLIENT_IDLE_TIMEOUT / 4, CLIENT_IDLE_TIMEOUT)));
    Ok(config)
}

/// A media balancer's port, its clients and its sessions with relays.
pub struct MediaServer {
    endpoint: Endpoint,
    listener: Arc<Listener>,
    tasks: JoinSet<()>,
    _keeping: Keeping,
}

impl MediaServer {
    /// Opens the port and serves it on the current runtime. `sessions` is the file in which the next process finds this
    /// process's clients. It must be unique to this port.
    ///
    /// # Errors
    /// Fails if the address is in use or does not belong to this host.
    pub fn start(
        balancer: Arc<MediaHandle>,
        listen: SocketAddr,
        certificate: Arc<ServerCertificate>,
        sessions: &Path,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, Failure> {
        let config = config(&certificate, &DRAFTS)?;
        let failed = |error| Failure::failed("SOCKET", format!("could not listen on UDP {listen} for media: {error}"));
        let (socket, keeping) = kept::udp(listen, net::bind_udp).map_err(failed)?;
        let socket = TokioRuntime.wrap_udp_socket(socket).map_err(failed)?;
        // Read the session file only after binding the port, because the bind proves that the previous process has
        // exited.
        let left = PreviousSessions::read(sessions);
        let resets = left.resets();
        let server = Some(config.clone());
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new_with_abstract_socket(resets.config(clock), server, Arc::clone(&socket), runtime);
        let endpoint = endpoint.map_err(failed)?;
        let file = SessionFile::create(sessions, &left).inspect_err(|error| {
            let file = sessions.display();
            tracing::warn!(%file, %error, "could not record sessions; after a crash, clients will wait for their own \
                timeouts");
        });
        balancer.set_listening(Ok(()));
        let proxy = Proxy::new(balancer);
        let mut tasks = JoinSet::new();
        let listener = Arc::new(Listener { proxy: Arc::clone(&proxy), certificate, config, resets, file: file.ok() });
        tasks.spawn(Arc::clone(&listener).run(endpoint.clone()));
        tasks.spawn(monitor::run(proxy));
        tasks.spawn(left.reset(socket));
        Ok(Self { endpoint, listener, tasks, _keeping: keeping })
    }

    /// Returns the listen address.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.endpoint.local_addr()
    }

    /// Sends GOAWAY to all clients and closes their sessions. New clients are ignored, so they retransmit their first
    /// packet until the next worker has the port.
    pub fn pause(&self) -> impl Future<Output = ()> + Send + use<> {
        let endpoint = self.endpoint.clone();
        let proxy = Arc::clone(&self.listener.proxy);
        async move {
            proxy.is_leaving.send_replace(true);
            let _ = timeout(RELOAD_GOAWAY_TIMEOUT + STOP_TIMEOUT, endpoint.wait_idle()).await;
        }
    }

    /// Accepts clients again after [`MediaServer::pause`].
    pub fn resume(&self) {
        self.listener.proxy.is_leaving.send_replace(false);
    }

    /// Closes all sessions, so that clients try another balancer immediately.
    pub async fn stop(mut self) {
        const REASON: &str = "the balancer is shutting down";
        self.tasks.shutdown().await;
        self.endpoint.close(close::NO_ERROR.into(), REASON.as_bytes());
        self.listener.proxy.dialer.close(REASON);
        let _ = timeout(STOP_TIMEOUT, self.endpoint.wait_idle()).await;
        if let Some(file) = &self.listener.file {
            file.remove();
        }
    }
}

struct Listener {
    proxy: Arc<Proxy>,
    certificate: Arc<ServerCertificate>,
    config: ServerConfig,
    resets: PublicResets,
    file: Option<SessionFile>,
}

impl Listener {
    async fn run(self: Arc<Self>, endpoint: Endpoint) {
        let clients = Limiter::new(CLIENTS_MAX, CLIENTS_PER_ADDRESS_MAX);
        let unvalidated = Arc::new(Semaphore::new(UNVALIDATED_MAX));
        while let Some(incoming) = endpoint.accept().await {
            if *self.proxy.is_leaving.borrow() {
                incoming.ignore();
                continue;
            }
            let permit = Arc::clone(&unvalidated).try_acquire_owned().ok();
            if permit.is_none() && !incoming.remote_address_validated() {
                let _ = incoming.retry();
            } else if let Some(counted) = clients.acquire(incoming.remote_address().ip(), false) {
                tokio::spawn(Arc::clone(&self).serve(incoming, counted, permit));
            } else {
                self.proxy.balancer.traffic.refusals.fetch_add(1, Relaxed);
                incoming.refuse();
            }
        }
    }

    async fn serve(self: Arc<Self>, incoming: Incoming, _counted: Permit, unvalidated: Option<OwnedSemaphorePermit>) {
        let client = incoming.remote_address();
        let clients = &self.proxy.balancer.traffic.clients;
        let session = timeout(SETUP_TIMEOUT, Box::pin(self.handshake(incoming))).await;
        drop(unvalidated);
        match session.unwrap_or_else(|late| Err(late.to_string())) {
            Ok((session, token)) => {
                let address = session.connection.remote_address();
                let dialled = session.connection.local_ip();
                let _registration =
                    token.and_then(|token| self.file.as_ref()?.register(&Client { address, dialled, token }));
                clients.fetch_add(1, Relaxed);
                serve(Arc::clone(&self.proxy), session).await;
                clients.fetch_sub(1, Relaxed);
            }
            Err(reason) => tracing::debug!(%client, reason, "media client not accepted"),
        }
    }

    async fn handshake(&self, incoming: Incoming) -> Result<(Arc<Session>, Option<ResetToken>), String> {
        // Without a table, the handshake must still succeed so that the client can be told about the problem.
        let drafts =
            self.proxy.balancer.routing().table().map_or_else(|| DRAFTS.to_vec(), |table| table.drafts.clone());
        let mut offered = self.config.clone();
        if drafts != DRAFTS {
            offered.crypto = config(&self.certificate, &drafts).map_err(|failure| failure.message)?.crypto;
        }
        let (connecting, token) = self.resets.accept(|| incoming.accept_with(Arc::new(offered)));
        let connected = async { connecting?.await };
        let connection = connected.await.map_err(|error| error.to_string())?;
        let session = Session::accept(connection, &drafts).await;
        Ok((
            session.map_err(|_| format!("the client did not start a session with any of the drafts {drafts:?}"))?,
            token,
        ))
    }
}
