//! Opens a probe's TCP connection from the configured source address and sends the balancer's own PROXY header.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use postroad_cluster::balancer::{
    database::evidence::{ProbeError, ProbeErrorKind},
    proxy_header::Header,
};
use rustix::io::Errno;
use socket2::SockRef;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpSocket, TcpStream},
    sync::oneshot,
    time::sleep,
};

use super::settings::ProbeSettings;

/// How long a dropped connection has to shut down cleanly. Servers log connections that end abruptly.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// Connects to `address` and sends the PROXY header if it is enabled. The probe's overall timeout limits the wait.
pub(super) async fn tcp(settings: &ProbeSettings, address: SocketAddr) -> Result<TcpStream, ProbeError> {
    let mut stream =
        socket(settings.source, address)?.connect(address).await.map_err(|error| refused(address, &error))?;
    stream.set_nodelay(true).map_err(lost)?;
    if settings.proxy_protocol {
        // Send a LOCAL header, because the balancer itself is the client. The server then matches the account against
        // the balancer's own address (DB-17).
        let written = stream.write_all(&Header::Local.encode()).await;
        written.map_err(|error| ProbeError::new(ProbeErrorKind::HandshakeClosed, error))?;
    }
    Ok(stream)
}

/// Checks that something listens at `address` without the server process noticing. The kernel is told to delay the
/// final ACK of the TCP handshake, and the socket is reset before that ACK is sent.
pub(super) async fn check_listening(source: Option<IpAddr>, address: SocketAddr) -> Result<(), ProbeError> {
    let socket = socket(source, address)?;
    SockRef::from(&socket).set_tcp_quickack(false).map_err(lost)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO)).map_err(lost)?;
    socket.connect(address).await.map(drop).map_err(|error| refused(address, &error))
}

fn socket(source: Option<IpAddr>, address: SocketAddr) -> Result<TcpSocket, ProbeError> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.map_err(lost)?;
    if let Some(source) = source {
        let unusable = |error| ProbeError::new(ProbeErrorKind::Source, format_args!("{source}: {error}"));
        socket.bind(SocketAddr::new(source, 0)).map_err(unusable)?;
    }
    Ok(socket)
}

pub(super) fn lost(error: io::Error) -> ProbeError {
    ProbeError::new(ProbeErrorKind::Connection, error)
}

/// Whether a connection failed because this host has no free port or file descriptor, which reveals nothing about the
/// server.
pub(super) fn is_local_failure(failure: &ProbeError) -> bool {
    let is_caused_by = |errno: Errno| failure.detail.ends_with(&io::Error::from(errno).to_string());
    match failure.cause {
        ProbeErrorKind::Source => true,
        ProbeErrorKind::Connection => is_caused_by(Errno::MFILE) || is_caused_by(Errno::NFILE),
        _ => false,
    }
}

fn refused(address: SocketAddr, error: &io::Error) -> ProbeError {
    let cause = match error.kind() {
        io::ErrorKind::AddrNotAvailable | io::ErrorKind::AddrInUse => ProbeErrorKind::Source,
        io::ErrorKind::TimedOut => ProbeErrorKind::Timeout,
        _ => ProbeErrorKind::Refused,
    };
    ProbeError::new(cause, format_args!("{address}: {error}"))
}

/// The task that drives a connection's I/O. It stops shortly after this value is dropped.
pub(super) struct ConnectionTask {
    _alive: oneshot::Sender<()>,
}

impl ConnectionTask {
    /// Spawns `work`. Its result is discarded, because the running query receives any error.
    pub(super) fn spawn(work: impl Future + Send + 'static) -> Self {
        let (alive, dropped) = oneshot::channel();
        let ended = async {
            // Nothing is ever sent on this channel, so this completes when the `ConnectionTask` is dropped.
            let _ = dropped.await;
            sleep(CLOSE_GRACE).await;
        };
        tokio::spawn(async move {
            let work = async { drop(work.await) };
            tokio::select! {
                biased;
                () = work => {}
                () = ended => {}
            }
        });
        Self { _alive: alive }
    }
}
