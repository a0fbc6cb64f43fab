//! Keeps probes out of database logs. A server logs every rejected login, and log watchers ban hosts for those. After a
//! rejection, the next probes therefore use only checks that leave no trace.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Mutex,
    time::{Duration, Instant},
};

use postroad_cluster::health::limits::SERVERS_MAX;
use postroad_host::system::dial;
use postroad_runtime::locks::lock;
use rustix::net::sockopt::{set_socket_linger, set_tcp_quickack};
use tokio::net::{TcpSocket, TcpStream};

/// The number of quiet probes between two rejected logins. At the default interval, there is one login every five
/// minutes.
const QUIET_PROBES: u32 = 9;

/// How long a connection is certain to stay half-open, and therefore invisible to the server process. This is half of
/// the 200 ms for which Linux delays the final ACK of the handshake.
const HALF_OPEN_WINDOW: Duration = Duration::from_millis(100);

/// The servers that rejected the last login, by address.
#[derive(Debug, Default)]
pub(super) struct Pauses(Mutex<BTreeMap<String, Pause>>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    left: u32,
    /// How long it took to connect for that login.
    round_trip: Duration,
}

impl Pause {
    pub(super) const fn new(round_trip: Duration) -> Self {
        Self { left: QUIET_PROBES, round_trip }
    }
}

impl Pauses {
    /// Takes a server's login pause out of the map for the duration of one probe. Only a successful probe puts it back,
    /// so the probe after a failure always attempts a login.
    pub(super) fn take(&self, address: &str) -> Option<Pause> {
        let pause = lock(&self.0).remove(address)?;
        Some(Pause { left: pause.left.checked_sub(1)?, ..pause })
    }

    pub(super) fn put(&self, address: &str, pause: Pause) {
        let mut pauses = lock(&self.0);
        if pauses.len() >= SERVERS_MAX {
            pauses.clear();
        }
        pauses.insert(address.to_owned(), pause);
    }
}

/// Checks whether a port is listening, and resets the connection before the final ACK of the handshake. The server
/// process therefore never sees the connection. This matters because MariaDB logs every connection that ends without a
/// login, and blocks the host after 100 of them.
///
/// Returns the connection if this host was too slow to reset it in time. The caller must then perform a full login.
pub(super) async fn half_open(
    source: Option<IpAddr>,
    addresses: &[SocketAddr],
    within: Duration,
    pause: Pause,
) -> Result<Option<TcpStream>, String> {
    let connect = |address: SocketAddr| async move {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if source.is_some() {
            socket.bind(dial::local_end(source, address))?;
        }
        set_tcp_quickack(&socket, false)?;
        set_socket_linger(&socket, Some(Duration::ZERO))?;
        let started = Instant::now();
        let stream = socket.connect(address).await?;
        if started.elapsed() < pause.round_trip + HALF_OPEN_WINDOW {
            return Ok(None);
        }
        set_socket_linger(&stream, None)?;
        Ok(Some(stream))
    };
    let attempt = |address| async move { connect(address).await.map_err(|error: io::Error| dial::plain(&error)) };
    dial::first_of(addresses, within, attempt).await
}
