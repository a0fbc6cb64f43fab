//! The real database probe. It keeps a connection to each node for several probes and runs the engine's queries on it.
//!
//! | Topic | File |
//! |---|---|
//! | PostgreSQL queries | `probe/postgres.rs` |
//! | MariaDB and MySQL queries | `probe/mariadb.rs` |
//! | Their process list | `probe/processes.rs` |
//! | Comparing a replica's transactions with the primary's | `probe/gtids.rs`, `probe/primary_log.rs` |
//! | Patroni's leader lock | `probe/patroni.rs` |
//! | Finding Patroni's REST API | `probe/patroni/search.rs` |
//! | Probes defined in the configuration | `probe/custom.rs` |
//! | Result rows and columns | `probe/row.rs` |
//! | Probe settings | `probe/settings.rs` |
//! | TCP, TLS and the database drivers | `probe/connect.rs`, `probe/tls.rs`, `probe/session.rs` |
//! | The MySQL login | `probe/mysql_login.rs` |
//! | Reading the password | `probe/password.rs` |
//! | Backoff after a rejected login | `probe/refusal.rs` |
//! | Detecting a busy node | `probe/busy.rs` |

mod busy;
mod connect;
pub mod custom;
mod gtids;
mod mariadb;
mod mysql_login;
mod password;
mod patroni;
mod postgres;
mod primary_log;
mod processes;
mod refusal;
mod row;
mod session;
pub mod settings;
mod tls;

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Instant,
};

use postroad_actors::balancer::probe::{DatabaseProbe, DatabaseProbes, LockFuture, ProbeFuture};
use postroad_cluster::balancer::{
    database::{
        evidence::{ProbeError, ProbeErrorKind, ProbeResult},
        settings::{Engine, Protocol},
    },
    limits::PROBES_PER_CONNECTION,
};
use postroad_runtime::locks::lock;

use self::{
    busy::{Attempt, Queued},
    password::PasswordReader,
    patroni::search::PatroniApi,
    primary_log::PrimaryLog,
    refusal::{Login, Refusal},
    session::Session,
    settings::{Password, ProbeSettings},
};

/// The probes of one balancer.
#[derive(Clone, Debug)]
pub struct SystemProbes {
    settings: Arc<Mutex<Arc<ProbeSettings>>>,
    primary_log: Arc<PrimaryLog>,
    password: Arc<PasswordReader>,
}

impl SystemProbes {
    /// Creates probes with these `settings`.
    pub fn new(settings: ProbeSettings) -> Self {
        let settings = Arc::new(Mutex::new(Arc::new(settings)));
        Self { settings, primary_log: Arc::default(), password: Arc::default() }
    }

    /// Sets the password for new connections, and returns whether it changed. Nodes that rejected a login are retried
    /// immediately, even if the password is the same.
    pub fn set_password(&self, password: Password) -> bool {
        let mut settings = lock(&self.settings);
        let changed = settings.password != password;
        *settings = Arc::new(ProbeSettings { password, ..(**settings).clone() });
        changed
    }

    fn settings(&self) -> Arc<ProbeSettings> {
        Arc::clone(&lock(&self.settings))
    }
}

impl DatabaseProbes for SystemProbes {
    fn of(&self, node: &str) -> Arc<dyn DatabaseProbe> {
        let probe = Arc::new(SystemProbe {
            node: node.to_owned(),
            probes: self.clone(),
            idle: Mutex::new(None),
            refusal: Mutex::new(None),
            patroni: PatroniApi::default(),
        });
        Arc::new(QueueingProbe { probe, queued: Queued::default() })
    }

    fn set_primary(&self, node: &str) {
        self.primary_log.choose(node);
    }
}

/// The probe of one node, together with its earlier attempts that are still waiting in a connection pooler's queue.
struct QueueingProbe {
    probe: Arc<SystemProbe>,
    queued: Queued,
}

/// The probe of one node.
struct SystemProbe {
    node: String,
    probes: SystemProbes,
    /// The connection of the last probe, unless that probe failed or is still running.
    idle: Mutex<Option<IdleConnection>>,
    refusal: Mutex<Option<Refusal>>,
    patroni: PatroniApi,
}

/// An idle connection that is kept for the next probe.
struct IdleConnection {
    address: SocketAddr,
    session: Session,
    /// The number of probes that have used the connection.
    answered: u32,
    /// The settings that the connection was opened with.
    settings: Arc<ProbeSettings>,
}

impl DatabaseProbe for QueueingProbe {
    fn probe(&self, address: SocketAddr) -> ProbeFuture<'_> {
        Box::pin(async move {
            let settings = self.probe.probes.settings();
            let password = self.probe.probes.password.read(&settings.password).await;
            let login = Login { address, settings, password };
            let active_rejection =
                lock(&self.probe.refusal).as_ref().and_then(|refusal| refusal.active_rejection(&login, Instant::now()));
            let may_log_in = active_rejection.as_ref().is_none_or(|refused| refused.cause.affects_applications());
            let mut attempt = self.queued.take(address).unwrap_or_else(|| {
                let probe = Arc::clone(&self.probe);
                let login = login.clone();
                Attempt::new(address, Box::pin(async move { probe.run(login, active_rejection).await }))
            });
            tokio::select! {
                biased;
                outcome = &mut attempt.outcome => {
                    self.queued.clear();
                    outcome
                }
                busy = busy::watch(&login, may_log_in) => {
                    self.queued.put(attempt);
                    Err(busy)
                }
            }
        })
    }

    fn leader_lock(&self, address: SocketAddr) -> LockFuture<'_> {
        Box::pin(async move {
            let settings = self.probe.probes.settings();
            let patroni = settings.patroni.as_ref()?;
            self.probe.patroni.leader_lock(&self.probe.node, patroni, settings.source, address.ip()).await
        })
    }
}

impl SystemProbe {
    /// Runs one probe. `active_rejection` is the last login rejection, if it is still too early to retry the login.
    async fn run(&self, login: Login, active_rejection: Option<ProbeError>) -> ProbeResult {
        let address = login.address;
        let settings = Arc::clone(&login.settings);
        // Take the connection out, so that a canceled probe drops it and a concurrent probe opens its own.
        let mut idle = lock(&self.idle).take_if(|idle| idle.address == address);
        let fresh =
            |idle: &IdleConnection| idle.answered < PROBES_PER_CONNECTION && Arc::ptr_eq(&idle.settings, &settings);
        if let Some(old) = idle.take_if(|idle| active_rejection.is_some() || fresh(idle)) {
            match self.run_probe(old, &login, active_rejection).await {
                // The server may have restarted and closed the connection. A new connection shows whether it is
                // running.
                Err(failure) if failure.cause == ProbeErrorKind::Connection => {}
                outcome => return outcome,
            }
        } else if let Some(refused) = active_rejection {
            let listening = connect::check_listening(settings.source, address).await;
            return Err(listening.inspect_err(|failure| self.record_failure(&login, failure)).err().unwrap_or(refused));
        }
        // A hung server may still serve its old connections, so open a new one.
        match Session::open(&login).await {
            Ok(session) => {
                let outcome =
                    self.run_probe(IdleConnection { address, session, answered: 0, settings }, &login, None).await;
                if outcome.is_ok() {
                    *lock(&self.refusal) = None;
                }
                outcome
            }
            Err(failure) => {
                self.record_failure(&login, &failure);
                // If the server is not known to be down, the old connection shows whether it still serves its clients.
                let may_be_alive = failure.cause.is_refusal() || connect::is_local_failure(&failure);
                match idle {
                    Some(old) if may_be_alive => self.run_probe(old, &login, Some(failure)).await,
                    _ => Err(failure),
                }
            }
        }
    }

    /// Runs the probe on a connection and keeps the connection. `refused` is the reason why a new connection could not
    /// be opened.
    async fn run_probe(&self, mut idle: IdleConnection, login: &Login, refused: Option<ProbeError>) -> ProbeResult {
        let mut outcome = query(self, &mut idle.session, &idle.settings, idle.address).await;
        match &mut outcome {
            // The response holds only one rejection. A missing privilege is more informative than a rejected login, so
            // it takes precedence. The exception is a rejection that also affects applications, because a full server
            // must stop receiving reads.
            Ok(response) => match refused {
                Some(full) if full.cause.affects_applications() => response.refused = Some(full),
                refused => response.refused = response.refused.take().or(refused),
            },
            Err(failure) if failure.cause.is_refusal() && idle.settings.engine.protocol() == Protocol::Mysql => {}
            // PostgreSQL logs every failed query, so back off as after a rejected login.
            Err(failure) => {
                self.record_failure(login, failure);
                return outcome;
            }
        }
        idle.answered = idle.answered.saturating_add(1);
        *lock(&self.idle) = Some(idle);
        outcome
    }

    fn record_failure(&self, login: &Login, failure: &ProbeError) {
        let mut refusal = lock(&self.refusal);
        *refusal = Refusal::after(refusal.take(), login, failure, Instant::now());
    }
}

async fn query(
    probe: &SystemProbe,
    session: &mut Session,
    settings: &ProbeSettings,
    address: SocketAddr,
) -> ProbeResult {
    match (settings.engine, &settings.columns) {
        (Engine::Postgres, _) => {
            let mut answer = postgres::run_probe(session, address).await?;
            if settings.patroni.is_none() {
                answer.sessions.patroni_idle_ms = None;
            } else if answer.sessions.patroni_idle_ms.is_some() {
                probe.patroni.note_session(postgres::start_time(&answer));
            }
            Ok(answer)
        }
        (Engine::Mariadb | Engine::Mysql, _) => {
            mariadb::run_probe(session, settings, address, &probe.node, &probe.probes.primary_log).await
        }
        (Engine::CustomMysql | Engine::CustomPostgres, Some(columns)) => {
            let rows = session.rows(&columns.query).await?;
            columns.parse_rows(address, &rows)
        }
        (Engine::CustomMysql | Engine::CustomPostgres, None) => {
            Err(ProbeError::new(ProbeErrorKind::Answer, "no query is configured"))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rustix::io::Errno;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::{settings::Tls, *};
    use crate::balancer::config::{NodeSource, parse};

    /// Accepts one PostgreSQL login, and closes the connection when a query arrives. Returns the type of that message.
    async fn serve_login(listener: TcpListener) -> u8 {
        let (mut tcp, _) = listener.accept().await.unwrap();
        let mut startup = vec![0; tcp.read_u32().await.unwrap() as usize - 4];
        tcp.read_exact(&mut startup).await.unwrap();
        // AuthenticationOk and ReadyForQuery.
        tcp.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I").await.unwrap();
        tcp.read_u8().await.unwrap()
    }

    #[tokio::test]
    async fn probe_uses_its_old_connection_if_the_host_cannot_open_a_new_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(serve_login(listener));
        let text = "[proxy]\nrw = '127.0.0.1:1'\nengine = 'postgres'\n[monitor]\nuser = 'a'";
        let parsed = parse(Path::new("proxy.toml"), text, NodeSource::Either, None).unwrap().probe;
        let settings = ProbeSettings { tls: Tls::Disabled, proxy_protocol: false, ..parsed };
        // Binding a foreign address fails with the same error as connecting without a free port.
        let unusable = ProbeSettings { source: Some([203, 0, 113, 9].into()), ..settings.clone() };
        let settings = Arc::new(settings);
        let login = |settings| Login { address, settings, password: Ok(None) };
        let session = Session::open(&login(Arc::clone(&settings))).await.unwrap();
        let probe = SystemProbe {
            node: "db-1".to_owned(),
            probes: SystemProbes::new(unusable.clone()),
            idle: Mutex::new(Some(IdleConnection { address, session, answered: PROBES_PER_CONNECTION, settings })),
            refusal: Mutex::new(None),
            patroni: PatroniApi::default(),
        };
        let failure = probe.run(login(Arc::new(unusable)), None).await.unwrap_err();
        assert_eq!(failure.cause, ProbeErrorKind::Connection, "{failure}");
        assert_eq!(server.await.unwrap(), b'Q');
    }

    #[test]
    fn missing_descriptors_are_a_local_failure_but_a_reset_is_not() {
        for (errno, is_local) in [(Errno::MFILE, true), (Errno::NFILE, true), (Errno::CONNRESET, false)] {
            assert_eq!(connect::is_local_failure(&connect::lost(errno.into())), is_local, "{errno}");
        }
    }
}
