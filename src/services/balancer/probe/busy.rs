//! Distinguishes a busy database server from a dead one (DB-14). A pooler accepts every connection and then queues its
//! queries. It also queues the login if it has to look up the account on the server.

use std::{future::pending, net::SocketAddr, sync::Mutex, time::Duration};

use postroad_actors::balancer::probe::ProbeFuture;
use postroad_cluster::balancer::database::{
    evidence::{ProbeError, ProbeErrorKind},
    settings::Protocol,
};
use postroad_runtime::locks::lock;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, sleep_until},
};

use super::{connect, refusal::Login, session::Session};

/// After this percentage of its timeout, a probe counts as slow. A second connection then tries a handshake, to find
/// out whether the node is busy or dead.
const SLOW_PERCENT: u32 = 40;

/// After this percentage of the timeout, the probe stops waiting for a node that responded to the handshake. The
/// remaining time is reserved for the name lookup.
const BUSY_PERCENT: u32 = 85;

/// PostgreSQL's GSSAPI encryption request. The server replies with one byte and logs nothing.
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// How long later probes keep waiting for a queued attempt instead of starting a new one. The limit exists because the
/// attempt's connection may have died silently.
const ATTEMPT_RETENTION: Duration = Duration::from_secs(30);

/// A login and its queries, which may outlive the probe that started them.
pub(super) struct Attempt {
    address: SocketAddr,
    began: Instant,
    pub(super) outcome: ProbeFuture<'static>,
}

impl Attempt {
    pub(super) fn new(address: SocketAddr, outcome: ProbeFuture<'static>) -> Self {
        Self { address, began: Instant::now(), outcome }
    }
}

/// The queued attempts, one per concurrent probe. `PgBouncer` keeps counting a disconnected client until that client's
/// turn comes, so starting a new attempt for every probe would exhaust `max_client_conn`.
#[derive(Default)]
pub(super) struct Queued(Mutex<Vec<Attempt>>);

impl Queued {
    pub(super) fn take(&self, address: SocketAddr) -> Option<Attempt> {
        let mut all = lock(&self.0);
        all.retain(|attempt| attempt.address == address && attempt.began.elapsed() < ATTEMPT_RETENTION);
        all.pop()
    }

    pub(super) fn put(&self, attempt: Attempt) {
        lock(&self.0).push(attempt);
    }

    /// Drops all queued attempts. One attempt has finished, and the others would only return older results.
    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// Runs alongside a probe, and completes shortly before the probe's timeout if the node responds to a handshake.
/// `may_log_in` is false during the backoff after a rejected login.
pub(super) async fn watch(login: &Login, may_log_in: bool) -> ProbeError {
    let started = Instant::now();
    let timeout = login.settings.timeout;
    sleep_until(started + timeout * SLOW_PERCENT / 100).await;
    let responses = match login.settings.engine.protocol() {
        Protocol::Postgres => postgres_responds(login).await,
        // MySQL and MariaDB count each incomplete handshake against the client's address, so perform a full login.
        Protocol::Mysql => may_log_in && Session::open(login).await.err().is_none_or(|error| error.cause.is_refusal()),
    };
    if !responses {
        return pending().await;
    }
    sleep_until(started + timeout * BUSY_PERCENT / 100).await;
    ProbeError::new(ProbeErrorKind::Busy, "")
}

async fn postgres_responds(login: &Login) -> bool {
    let Ok(mut stream) = connect::tcp(&login.settings, login.address).await else { return false };
    stream.write_all(&GSS_REQUEST).await.is_ok() && matches!(stream.read_u8().await, Ok(b'G' | b'N'))
}
