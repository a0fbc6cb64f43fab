//! Distinguishes a database server that makes the probe wait from one that is dead (DB-14). A pooler accepts every
//! connection, and then queues its queries, or its login if it has to ask its server for the account.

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

/// After this percentage of its timeout a probe counts as slow, and a second connection tries a handshake.
const SLOW_PERCENT: u32 = 40;

/// After this percentage it gives up on a node that has answered the handshake. The rest is for the name's look-up.
const BUSY_PERCENT: u32 = 85;

/// PostgreSQL's request for encryption by GSSAPI. It is answered in one byte, and leaves no line in the log.
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// For how long later probes go on with an attempt that waits. Its connection may also be dead without a sign.
const ATTEMPT_KEPT_FOR: Duration = Duration::from_secs(30);

/// A login and its queries, which may outlast the probe that has begun them.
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

/// The attempts that wait, one for each probe that runs at a time. `PgBouncer` counts a client that has closed its
/// connection until its turn comes, so a new attempt for each probe would use up `max_client_conn`.
#[derive(Default)]
pub(super) struct Queued(Mutex<Vec<Attempt>>);

impl Queued {
    pub(super) fn take(&self, address: SocketAddr) -> Option<Attempt> {
        let mut all = lock(&self.0);
        all.retain(|attempt| attempt.address == address && attempt.began.elapsed() < ATTEMPT_KEPT_FOR);
        all.pop()
    }

    pub(super) fn put(&self, attempt: Attempt) {
        lock(&self.0).push(attempt);
    }

    /// Drops all waiting attempts. One has ended, and the others would only report older news.
    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// Runs beside a probe, and ends shortly before its timeout if the node answers a handshake. `may_log_in` is false during
/// the pause after a refused login.
pub(super) async fn watch(login: &Login, may_log_in: bool) -> ProbeError {
    let began = Instant::now();
    let timeout = login.settings.timeout;
    sleep_until(began + timeout * SLOW_PERCENT / 100).await;
    let answers = match login.settings.engine.protocol() {
        Protocol::Postgres => postgres_answers(login).await,
        // MySQL and MariaDB count each incomplete handshake against the client's address, so this is a whole login.
        Protocol::Mysql => may_log_in && Session::open(login).await.err().is_none_or(|error| error.cause.is_refusal()),
    };
    if !answers {
        return pending().await;
    }
    sleep_until(began + timeout * BUSY_PERCENT / 100).await;
    ProbeError::new(ProbeErrorKind::Busy, "")
}

async fn postgres_answers(login: &Login) -> bool {
    let Ok(mut stream) = connect::tcp(&login.settings, login.address).await else { return false };
    stream.write_all(&GSS_REQUEST).await.is_ok() && matches!(stream.read_u8().await, Ok(b'G' | b'N'))
}
