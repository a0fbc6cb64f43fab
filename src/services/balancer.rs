//! The standalone database balancer: its configuration, the real probes, the admin port, and its lifecycle. [`configs`]
//! contains the code that runs a balancer as part of a node.

mod admin;
pub mod config;
pub mod configs;
mod keys;
pub mod probe;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use postroad_actors::{
    balancer::{self, BalancerConfig, BalancerHandle, Options},
    ports::handover::Detached,
};
use postroad_host::{
    api::admin::AdminListener,
    config::{Log, LogFormat, state_directory},
    output::errors::Failure,
    system::{
        clock::{BootClock, no_clock},
        disk::DataDirectory,
        entropy::SystemEntropy,
        handover::{
            orders::{Instruction, Orders, Refresh},
            worker,
        },
        logging,
        net::SystemNetwork,
        runtimes, systemd,
    },
};
use postroad_store::{NodeStore, WriteMode};
use rustix::{
    fs::{Access, access},
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

use self::{
    config::{Config, NodeSource, PASSWORD_VARIABLE},
    probe::SystemProbes,
};
pub use crate::deprecated::in_balancer::*;
use crate::handover::SystemHandover;

pub use admin::exposition;
pub use keys::SCHEMA;

/// File descriptors reserved for the runtime, listeners, the log, signals and clients of the admin port.
const DESCRIPTORS_OWN: u64 = 32;
/// File descriptors reserved for each node's probe: its connection, the driver's local port and a name lookup.
const DESCRIPTORS_PER_NODE: u64 = 6;
/// The process's file descriptor limit is divided by this number to get the share that the network's pipes may use.
const DESCRIPTORS_PIPES_SHARE: u64 = 16;

/// Reads the monitoring account's password from the environment.
fn password() -> Option<String> {
    std::env::var(PASSWORD_VARIABLE).ok().filter(|password| !password.is_empty())
}

/// Loads the balancer configuration at `path`, using the password from the environment. `list` says where the node list
/// comes from.
///
/// # Errors
/// Fails if the file is unreadable or invalid.
pub fn load_with(path: &Path, list: NodeSource) -> Result<Config, Failure> {
    config::load(path, list, password())
}

/// Loads the balancer configuration at `path` and checks the paths that the balancer would write to, without creating
/// anything. A missing permission is only a warning, because the balancer may run as a different user.
///
/// # Errors
/// Fails if the file is unreadable or invalid, or if the balancer could not start with it.
pub fn check(path: &Path, list: NodeSource) -> Result<Config, Failure> {
    let mut config = load_with(path, list)?;
    if list == NodeSource::Cluster {
        return Ok(config);
    }
    for (key, place, is_directory) in [("log_file", &config.log_file, false), ("data", &config.data, true)] {
        let Some(place) = place else { continue };
        let Err(error) = check_writable(place, is_directory) else { continue };
        let message = format!("could not use proxy.{key} {}: {error}", place.display());
        if error.kind() != io::ErrorKind::PermissionDenied {
            return Err(Failure::failed("CONFIG_INVALID", message).hint(format!("Set proxy.{key} to another path")));
        }
        config.warnings.push(message);
    }
    Ok(config)
}

/// Checks that a file could be written, or that a directory could be created along with its parents.
fn check_writable(place: &Path, is_directory: bool) -> io::Result<()> {
    let place = std::path::absolute(place)?;
    let found = match place.metadata() {
        Ok(found) if is_directory && !found.is_dir() => return Err(io::ErrorKind::NotADirectory.into()),
        Ok(found) if !is_directory && found.is_dir() => return Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => Some(place.as_path()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => place.ancestors().skip(1).find(|folder| !is_directory || folder.exists()),
    };
    Ok(access(found.unwrap_or(&place), Access::WRITE_OK)?)
}

/// Builds the configuration for the balancer's actors, with a limit of `capacity` connections.
fn setup(config: Config, probes: SystemProbes, capacity: usize) -> BalancerConfig {
    BalancerConfig {
        protocol: config.probe.engine.protocol(),
        probes: Arc::new(probes),
        settings: config.settings,
        rw: config.rw,
        ro: config.ro,
        source: config.source,
        proxy_protocol: config.proxy_protocol,
        proxy_protocol_from: config.proxy_protocol_from,
        language: config.language,
        capacity,
        stale_grace: config.stale_grace,
    }
}

/// Runs the balancer configured at `path` in the foreground until it receives a signal. `log` overrides `log_file`.
///
/// # Errors
/// Fails if the balancer cannot start or exits unexpectedly.
pub fn run(path: &Path, log: Option<&PathBuf>) -> Result<(), Failure> {
    let config = load_with(path, NodeSource::Own)?;
    let file = log.or(config.log_file.as_ref());
    logging::start_in(&Log { format: LogFormat::Human, level: "info".to_owned() }, file.map(PathBuf::as_path))?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    runtimes::run_balancer(live(path, config))
}

/// Returns the maximum number of connections. It is derived from the process's file descriptor limit, minus the
/// descriptors reserved for probes, the admin port and pipes (DB-33).
fn capacity(nodes: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    // Raise the soft limit to the hard limit, because the default is low.
    if limit.current != limit.maximum {
        // This cannot fail, because every process may raise its soft limit to the hard limit.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    }
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::from(u32::MAX));
    let kept = DESCRIPTORS_OWN + DESCRIPTORS_PER_NODE * nodes as u64 + descriptors / DESCRIPTORS_PIPES_SHARE;
    (descriptors.saturating_sub(kept) / 2).max(1) as usize
}

/// Opens the store for persistent state and locks its directory. If no directory is configured and the default
/// directory is unusable, this returns `None` and the balancer runs without a store.
fn open_store(path: &Path, config: &Config) -> Result<Option<(DataDirectory, NodeStore)>, Failure> {
    let given = std::env::var("STATE_DIRECTORY").ok().filter(|given| !given.is_empty());
    let named = config.data.clone().or_else(|| given.as_deref().map(state_directory));
    let place = named.clone().unwrap_or_else(|| path.with_extension("data"));
    let opened = DataDirectory::open(&place).map_err(Failure::from).and_then(|directory| {
        let store = NodeStore::open_alone(&directory, WriteMode::Thread);
        let store = store.map_err(|error| Failure::failed(error.code(), error.to_string()))?;
        Ok((directory, store))
    });
    match opened {
        Ok(opened) => Ok(Some(opened)),
        Err(failure) if named.is_none() => {
            tracing::warn!("database epochs will be lost on restart unless you set proxy.data: {failure}");
            Ok(None)
        }
        Err(failure) => Err(failure),
    }
}

async fn live(path: &Path, config: Config) -> Result<(), Failure> {
    let mut orders = Orders::new()?;
    let capacity = capacity(config.nodes.len());
    let admin = AdminListener::bind(config.admin, "proxy.admin").await?;
    let clock = BootClock::start().map_err(no_clock)?;
    let store = open_store(path, &config)?;
    let probes = SystemProbes::new(config.probe.clone());
    let options = Options {
        clock: Arc::new(clock),
        entropy: Arc::new(SystemEntropy),
        network: Arc::new(SystemNetwork::default()),
        nodes: config.nodes.clone(),
        store: store.as_ref().map(|(_, store)| store.clone()),
        config: setup(config.clone(), probes.clone(), capacity),
    };
    let handover = SystemHandover::new(tokio::runtime::Handle::current());
    let started = balancer::start_after(options, &handover).await;
    let balancer = Arc::new(started.map_err(|error| {
        Failure::failed("BALANCER_NOT_STARTED", format!("the balancer failed to start: {error}"))
            .hint("Free the address, or change proxy.rw or proxy.ro")
    })?);
    let ro = balancer.ro().map_or_else(|| "none".to_owned(), |ro| ro.to_string());
    tracing::info!(
        rw = %balancer.rw(), %ro, admin = %admin.address(), connections_max = capacity,
        version = env!("CARGO_PKG_VERSION"), "database balancer started"
    );
    let served = Arc::clone(&balancer);
    let serving = tokio::spawn(admin::serve(admin, move || Ok(Arc::clone(&served))));
    worker::ready();
    systemd::ready();
    let watchdog = tokio::spawn(systemd::watchdog());
    let file = StartedFile { path, started: &config, balancer: &balancer, probes: &probes };
    let instruction = tokio::select! {
        biased;
        instruction = orders.next(&file) => Ok(instruction),
        exit = balancer.ended() => Err(format!("the balancer stopped unexpectedly: {exit}")),
    };
    match instruction {
        Ok(Instruction::HandOver { .. }) => hand_over(&balancer, &handover).await,
        Ok(Instruction::Stop(_)) => {}
        Err(_) => worker::keep_listeners(),
    }
    systemd::stopping();
    watchdog.abort();
    tracing::info!("database balancer stopping");
    balancer.stop().await;
    serving.abort();
    let failed = |message| {
        Failure::failed("BALANCER_FAILED", message).hint("Check the log for the cause, then restart the balancer")
    };
    instruction.map(drop).map_err(failed)
}

/// Hands the connections over to the supervisor and exits the process.
async fn hand_over(balancer: &BalancerHandle, handover: &SystemHandover) {
    let Detached { kept, reset } = balancer.detach().await;
    if let Err(error) = balancer.deposit(handover).await {
        tracing::error!(%error, "resetting connections: could not hand them to the supervisor");
        worker::leave(0, kept + reset);
    }
    tracing::info!(kept, reset, "connections handed over");
    worker::leave(kept, reset);
}

/// The configuration file of a running balancer. The node list (DB-44) and the monitoring account's password are
/// reloaded in place.
struct StartedFile<'a> {
    path: &'a Path,
    started: &'a Config,
    balancer: &'a BalancerHandle,
    probes: &'a SystemProbes,
}

impl Refresh for StartedFile<'_> {
    type Read = Config;

    fn read(&self) -> Result<(Config, Vec<String>), Failure> {
        let config = load_with(self.path, NodeSource::Own)?;
        let mut keys = self.started.changed_keys(&config);
        keys.retain(|key| !key.starts_with("monitor.password"));
        Ok((config, keys))
    }

    fn apply(&self, config: Config) {
        tracing::info!(nodes = config.nodes.len(), "node list reloaded");
        if self.probes.set_password(config.probe.password) {
            tracing::info!("monitoring password reloaded");
        }
        if let Err(error) = self.balancer.set_nodes(config.nodes) {
            tracing::warn!(%error, "could not apply the new node list");
        }
    }
}
