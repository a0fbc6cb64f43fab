//! Runs the health check of a newly started container until it first passes. The engine waits a full interval before
//! its own first check, which can take minutes. It waits just as long after it has declared a slow starter unhealthy.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::ports::engine::{Container, ContainerHealth, EngineError, WakeFuture};
use postroad_cluster::workload::check_plan::PERIOD_SECONDS_MAX;
use postroad_runtime::locks::lock;
use serde_json::Value;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    client::{Client, escaped},
    definition::contents::is_set,
    exec,
    inspect::{HEALTH_DEFAULT, items, text},
    network::pins,
};
use crate::workload::tcp_table::listeners_of;

/// The delay between checks is a tenth of the time since the first check, clamped to these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The delay is also at least this fraction of the time since the first check, so that a container that never becomes
/// healthy is checked less and less often.
const PAUSE_FRACTION: u32 = 60;

/// How long a container that the engine reports as unhealthy is still checked. No start period is longer.
const UNHEALTHY_CHECKED_FOR: Duration = Duration::from_secs(PERIOD_SECONDS_MAX as u64);

/// How long to postpone checks for a container that exposes a port but is not listening yet. This matches the engine's
/// default interval.
///
/// Checking sooner is unsafe for two reasons. Common database images initialize a new volume with a temporary server,
/// which listens only on a local socket but would pass their usual checks. A message broker's check may also create
/// files that its server then cannot read.
const LISTEN_WAIT: Duration = HEALTH_DEFAULT;

/// How long to postpone checks until the node has pinned the service's names in the container's `/etc/hosts`. Before
/// that, a check that calls the service by name may reach the old container that this one replaces. The names are
/// normally pinned within milliseconds.
const PIN_WAIT: Duration = Duration::from_secs(5);

/// How often a container that has passed is polled to see whether the engine has its own result.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// A container's ID and the start time of its current run.
type Run = (String, String);

/// A check that the node ran itself, and that passed.
#[derive(Clone, Copy)]
struct EarlyPass {
    /// The number of the engine's own checks that had failed before.
    failures: u64,
}

impl EarlyPass {
    /// Whether the pass still counts. One more of the engine's checks may fail, because it may have been running
    /// already.
    fn overrides(self, health: &ContainerHealth) -> bool {
        health.is_healthy.is_none() || health.failures <= self.failures.saturating_add(1)
    }
}

pub(super) struct EarlyChecks {
    client: Client,
    /// The runs that have not passed one of the engine's own checks yet, each with its early pass if it has one.
    runs: Mutex<BTreeMap<Run, Option<EarlyPass>>>,
    passes: watch::Sender<()>,
}

impl EarlyChecks {
    pub(super) fn new(client: Client) -> Arc<Self> {
        Arc::new(Self { client, runs: Mutex::default(), passes: watch::Sender::new(()) })
    }

    /// Marks containers that passed an early check as healthy, and starts checking the others that have no result yet.
    pub(super) fn apply(self: &Arc<Self>, containers: &mut [Container]) {
        for container in containers {
            let Some(pid) = container.pid() else { continue };
            let hosts = hosts_to_be_pinned(container);
            let Some(health) = &mut container.health else { continue };
            let run = (container.id.clone(), container.run.clone());
            let mut runs = lock(&self.runs);
            if health.is_healthy == Some(true) {
                runs.remove(&run);
                continue;
            }
            match runs.get(&run) {
                Some(Some(pass)) if pass.overrides(health) => health.is_healthy = Some(true),
                None if health.is_healthy.is_none() => {
                    runs.insert(run.clone(), None);
                    tokio::spawn(Arc::clone(self).check(run, pid, hosts));
                }
                Some(_) | None => {}
            }
        }
    }

    /// Completes when any container passes an early check after this call.
    pub(super) fn passed(&self) -> WakeFuture {
        let mut passes = self.passes.subscribe();
        Box::pin(async move {
            if passes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    async fn check(self: Arc<Self>, run: Run, pid: u32, hosts: Option<PathBuf>) {
        let started = Instant::now();
        while let Some(inspected) = self.inspect_if_unready(&run, started).await {
            let config = &inspected["Config"];
            let is_due = !is_set(&config["ExposedPorts"]) || listens(pid) || started.elapsed() >= LISTEN_WAIT;
            let is_pinned = hosts.as_deref().is_none_or(pins::are_written) || started.elapsed() >= PIN_WAIT;
            if is_due && is_pinned && self.passes_now(&run.0, config).await {
                let failures = inspected["State"]["Health"]["FailingStreak"].as_u64().unwrap_or(0);
                if let Some(pass) = lock(&self.runs).get_mut(&run) {
                    *pass = Some(EarlyPass { failures });
                }
                self.passes.send_replace(());
                break;
            }
            let elapsed = started.elapsed();
            sleep((elapsed / 10).clamp(PAUSE_MIN, PAUSE_MAX).max(elapsed / PAUSE_FRACTION)).await;
        }
        while self.inspect_if_unready(&run, started).await.is_some() {
            sleep(HEALTH_POLL_INTERVAL).await;
        }
        lock(&self.runs).remove(&run);
    }

    /// Inspects the container if this run is still going and has not passed one of the engine's own checks.
    async fn inspect_if_unready(&self, run: &Run, first_check: Instant) -> Option<Value> {
        let (id, started) = run;
        while lock(&self.runs).contains_key(run) {
            match self.client.get(&format!("/containers/{}/json", escaped(id))).await {
                Ok(inspected) => {
                    let state = &inspected["State"];
                    let is_same_run = state["Running"] == true && state["StartedAt"] == started.as_str();
                    let is_unready = match text(&state["Health"]["Status"]) {
                        "starting" => true,
                        "unhealthy" => first_check.elapsed() < UNHEALTHY_CHECKED_FOR,
                        _ => false,
                    };
                    return (is_same_run && is_unready).then_some(inspected);
                }
                Err(error) if error.is_transient() => sleep(PAUSE_MAX).await,
                Err(_) => return None,
            }
        }
        None
    }

    async fn passes_now(&self, container: &str, config: &Value) -> bool {
        run_check(&self.client, container, config).await == Ok(Some(true))
    }
}

/// Runs the health check in a container's `Config`, and returns whether it passed. Returns `None` if there is no check.
pub(super) async fn run_check(client: &Client, container: &str, config: &Value) -> Result<Option<bool>, EngineError> {
    let Some(command) = command(config) else { return Ok(None) };
    let nanos = config["Healthcheck"]["Timeout"].as_u64().filter(|nanos| *nanos > 0);
    let limit = nanos.map_or(HEALTH_DEFAULT, Duration::from_nanos);
    Ok(Some(exec::run(client, container, command, limit).await?.exit_code == Some(0)))
}

/// Returns the hosts file of a container that is probably running alongside the container that it replaces. The sign of
/// that is that it does not have its final name yet, because the old container still uses the name.
fn hosts_to_be_pinned(container: &Container) -> Option<PathBuf> {
    let is_name_missing = !container.wanted_name.is_empty() && container.name != container.wanted_name;
    (is_name_missing && !container.endpoints.is_empty()).then(|| PathBuf::from(&container.hosts_path))
}

/// Returns the command that the engine runs for the health check in a container's `Config`.
fn command(config: &Value) -> Option<Vec<String>> {
    let words = |list: &[Value]| list.iter().map(|word| text(word).to_owned()).collect::<Vec<_>>();
    let (kind, rest) = items(&config["Healthcheck"]["Test"]).split_first()?;
    let mut command = match (text(kind), items(&config["Shell"])) {
        ("CMD", _) => Vec::new(),
        ("CMD-SHELL", []) => vec!["/bin/sh".to_owned(), "-c".to_owned()],
        ("CMD-SHELL", shell) => words(shell),
        _ => return None,
    };
    command.extend(words(rest));
    Some(command)
}

/// Returns whether the network namespace of a process has a TCP listener that other containers can reach.
fn listens(pid: u32) -> bool {
    listeners_of(pid).iter().any(|listener| !listener.address.is_loopback())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn early_pass_counts_until_a_later_check_of_the_engine_has_failed() {
        for (is_healthy, failures, expected) in
            [(None, 9, true), (Some(false), 3, true), (Some(false), 4, true), (Some(false), 5, false)]
        {
            let health = ContainerHealth { is_healthy, failures, ..ContainerHealth::default() };
            assert_eq!(EarlyPass { failures: 3 }.overrides(&health), expected, "{health:?}");
        }
    }

    #[test]
    fn health_check_command_matches_what_the_engine_would_run() {
        for (test, shell, expected) in [
            (json!(["CMD", "pg_isready", "-q"]), Value::Null, Some("pg_isready|-q")),
            (json!(["CMD-SHELL", "a || b"]), Value::Null, Some("/bin/sh|-c|a || b")),
            (json!(["CMD-SHELL", "a"]), json!(["bash", "-ec"]), Some("bash|-ec|a")),
            (json!(["NONE"]), Value::Null, None),
        ] {
            let config = json!({ "Healthcheck": { "Test": test }, "Shell": shell });
            assert_eq!(command(&config).map(|words| words.join("|")).as_deref(), expected);
        }
    }
}
