//! The real probe: a connection to one node that serves some probes, and the queries of each engine.
//!
//! | what | where |
//! |---|---|
//! | the queries for PostgreSQL | `probe/postgres.rs` |
//! | the queries for MariaDB and MySQL | `probe/mariadb.rs` |
//! | which of the primary's transactions their replicas have | `probe/gtids.rs`, `probe/primary_log.rs` |
//! | Patroni's leader lock | `probe/patroni.rs` |
//! | a probe that the configuration defines | `probe/custom.rs` |
//! | rows and their columns | `probe/row.rs` |
//! | how nodes are probed | `probe/settings.rs` |
//! | connections: TCP, TLS, the drivers | `probe/connect.rs`, `probe/tls.rs`, `probe/session.rs` |
//! | the login in MySQL's protocol | `probe/mysql_login.rs` |
//! | the pause after a refused login | `probe/refusal.rs` |
//! | a node that makes the probe wait | `probe/busy.rs` |

mod busy;
mod connect;
pub mod custom;
mod gtids;
mod mariadb;
mod mysql_login;
mod patroni;
mod postgres;
mod primary_log;
mod refusal;
mod row;
mod session;
pub mod settings;
mod tls;

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, atomic::AtomicBool},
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
}

impl SystemProbes {
    /// Probes with these `settings`.
    pub fn new(settings: ProbeSettings) -> Self {
        Self { settings: Arc::new(Mutex::new(Arc::new(settings))), primary_log: Arc::default() }
    }

    /// Uses another password from now on, for new connections; returns whether it is another one. Nodes that have
    /// refused a login are asked again at once, also with the same one.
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
            kept: Mutex::new(None),
            refusal: Mutex::new(None),
            has_patroni_tls: AtomicBool::new(false),
        });
        Arc::new(PatientProbe { probe, queued: Queued::default() })
    }

    fn set_primary(&self, node: &str) {
        self.primary_log.choose(node);
    }
}

/// The probe of one node, with its attempts that wait in a pooler's queue.
struct PatientProbe {
    probe: Arc<SystemProbe>,
    queued: Queued,
}

/// The probe of one node.
struct SystemProbe {
    node: String,
    probes: SystemProbes,
    /// The connection of the last probe, unless that failed or is still under way.
    kept: Mutex<Option<Kept>>,
    refusal: Mutex<Option<Refusal>>,
    /// Whether Patroni's last answer came with TLS.
    has_patroni_tls: AtomicBool,
}

/// A connection between two probes.
struct Kept {
    address: SocketAddr,
    session: Session,
    /// Probes that it has answered.
    answered: u32,
    /// With which settings it was opened.
    settings: Arc<ProbeSettings>,
}

impl DatabaseProbe for PatientProbe {
    fn probe(&self, address: SocketAddr) -> ProbeFuture<'_> {
        Box::pin(async move {
            let login = Login::new(address, self.probe.probes.settings());
            let standing =
                lock(&self.probe.refusal).as_ref().and_then(|refusal| refusal.standing(&login, Instant::now()));
            let may_log_in = standing.as_ref().is_none_or(|refused| refused.cause.affects_applications());
            let mut attempt = self.queued.take(address).unwrap_or_else(|| {
                let probe = Arc::clone(&self.probe);
                let login = login.clone();
                Attempt::new(address, Box::pin(async move { probe.run(login, standing).await }))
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
            Some(patroni::leader_lock(patroni, settings.source, address.ip(), &self.probe.has_patroni_tls).await)
        })
    }
}

impl SystemProbe {
    /// Runs one probe. `standing` is the last refusal of a login, as long as it is too early to try another.
    async fn run(&self, login: Login, standing: Option<ProbeError>) -> ProbeResult {
        let address = login.address;
        let settings = Arc::clone(&login.settings);
        // The connection is taken out, so that a cancelled probe drops it, and a concurrent probe opens its own.
        let mut kept = lock(&self.kept).take_if(|kept| kept.address == address);
        let fresh = |kept: &Kept| kept.answered < PROBES_PER_CONNECTION && Arc::ptr_eq(&kept.settings, &settings);
        if let Some(old) = kept.take_if(|kept| standing.is_some() || fresh(kept)) {
            match self.ask(old, &login, standing).await {
                // A restarted server has closed it; then a new connection shows whether it runs.
                Err(failure) if failure.cause == ProbeErrorKind::Connection => {}
                outcome => return outcome,
            }
        } else if let Some(refused) = standing {
            let listening = connect::check_listening(settings.source, address).await;
            return Err(listening.inspect_err(|failure| self.note(&login, failure)).err().unwrap_or(refused));
        }
        // A server that hangs may still serve its old connections.
        match Session::open(&login).await {
            Ok(session) => {
                let outcome = self.ask(Kept { address, session, answered: 0, settings }, &login, None).await;
                if outcome.is_ok() {
                    *lock(&self.refusal) = None;
                }
                outcome
            }
            Err(failure) => {
                self.note(&login, &failure);
                match kept {
                    Some(old) if failure.cause.is_refusal() => self.ask(old, &login, Some(failure)).await,
                    _ => Err(failure),
                }
            }
        }
    }

    /// Probes over a connection, and keeps it. `refused` is why no new one could be opened.
    async fn ask(&self, mut kept: Kept, login: &Login, refused: Option<ProbeError>) -> ProbeResult {
        let mut outcome = query(self, &mut kept.session, &kept.settings, kept.address).await;
        match &mut outcome {
            // The answer has room for one refusal. A missing right explains more than the refused login, so it wins.
            // The exception is a refusal that hits applications too, since a full server must lose its reads.
            Ok(answer) => match refused {
                Some(full) if full.cause.affects_applications() => answer.refused = Some(full),
                refused => answer.refused = answer.refused.take().or(refused),
            },
            Err(failure) if failure.cause.is_refusal() && kept.settings.engine.protocol() == Protocol::Mysql => {}
            // PostgreSQL logs each failed query, so a pause follows as after a login.
            Err(failure) => {
                self.note(login, failure);
                return outcome;
            }
        }
        kept.answered = kept.answered.saturating_add(1);
        *lock(&self.kept) = Some(kept);
        outcome
    }

    fn note(&self, login: &Login, failure: &ProbeError) {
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
        (Engine::Postgres, _) => postgres::ask(session, address).await,
        (Engine::Mariadb | Engine::Mysql, _) => {
            mariadb::ask(session, settings, address, &probe.node, &probe.probes.primary_log).await
        }
        (Engine::CustomMysql | Engine::CustomPostgres, Some(columns)) => {
            let rows = session.rows(&columns.query).await?;
            columns.answer(address, &rows)
        }
        (Engine::CustomMysql | Engine::CustomPostgres, None) => {
            Err(ProbeError::new(ProbeErrorKind::Answer, "no query is configured"))
        }
    }
}
