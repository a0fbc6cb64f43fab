//! Runs the health check of a newly started container until it first passes. The engine waits a full interval before
//! its own first check, which can take minutes.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::ports::engine::{Container, EngineError, WakeFuture};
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

pub(super) struct EarlyChecks {
    client: Client,
    /// The runs that the engine has no health result for yet, and whether each has passed an early check.
    runs: Mutex<BTreeMap<Run, bool>>,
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
            let Some(health) = container.health.as_mut().filter(|health| health.is_healthy.is_none()) else { continue };
            let run = (container.id.clone(), container.run.clone());
            let mut runs = lock(&self.runs);
            match runs.get(&run).copied() {
                Some(true) => health.is_healthy = Some(true),
                Some(false) => {}
                None => {
                    runs.insert(run.clone(), false);
                    tokio::spawn(Arc::clone(self).check(run, pid, hosts));
                }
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
        while let Some(config) = self.config_if_health_pending(&run).await {
            let is_due = !is_set(&config["ExposedPorts"]) || listens(pid) || started.elapsed() >= LISTEN_WAIT;
            let is_pinned = hosts.as_deref().is_none_or(pins::are_written) || started.elapsed() >= PIN_WAIT;
            if is_due && is_pinned && self.passes_now(&run.0, &config).await {
                lock(&self.runs).insert(run.clone(), true);
                self.passes.send_replace(());
                break;
            }
            sleep((started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
        while self.config_if_health_pending(&run).await.is_some() {
            sleep(HEALTH_POLL_INTERVAL).await;
        }
        lock(&self.runs).remove(&run);
    }

    /// Returns the container's `Config` if this run is still going and the engine has no health result yet.
    async fn config_if_health_pending(&self, (id, started): &Run) -> Option<Value> {
        loop {
            match self.client.get(&format!("/containers/{}/json", escaped(id))).await {
                Ok(inspected) => {
                    let state = &inspected["State"];
                    let is_same_run = state["Running"] == true && state["StartedAt"] == started.as_str();
                    let is_awaiting = is_same_run && state["Health"]["Status"] == "starting";
                    return is_awaiting.then(|| inspected["Config"].clone());
                }
                Err(error) if error.is_transient() => sleep(PAUSE_MAX).await,
                Err(_) => return None,
            }
        }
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
