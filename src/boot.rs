//! Runs a node on the real port implementations: starts it, serves the API, and then shuts down or hands over.

mod configuration;
pub(crate) mod first_connection;
mod handover;
mod ports;
mod reload;
mod role;
mod runner;
pub(crate) mod volumes;
mod why;

use std::{net::ToSocketAddrs as _, path::PathBuf, sync::Arc, time::Duration};

use postroad_actors::{
    identity::{IdentityError, NodeIdentity},
    ports::{NodeSettings, Ports},
    setup::SetupError,
    start::{self, NodeHandle, StartError},
};
use postroad_admin::{
    api::{
        self,
        stop::{Departure, StopSignal},
    },
    console::{
        actions::ActionFiles,
        server::{ConsoleServer, serve},
    },
};
use postroad_cluster::{
    control::releases::Release,
    id::Name,
    refusal::{Kind, Refusal},
};
use postroad_core::{level::Level, planted, time::Clock};
use postroad_host::{
    config::{Config, Loaded},
    output::{errors::Failure, shell::quoted_path},
    system::{
        certificate::{CertificateFiles, ServerCertificate},
        clock::{BootClock, no_clock},
        disk::DataDirectory,
        entropy::SystemEntropy,
        handover::{
            message::Request,
            orders::{Instruction, Orders},
            worker,
        },
        net::SystemNetwork,
        runtimes::Runtimes,
        systemd,
    },
};
use postroad_services::{
    alert::SystemAlertSender,
    balancer::configs::BalancerConfigs,
    handover::SystemHandover,
    health::{dns, probe::SystemServerProbes},
    ingress::{HttpServer, SystemAcme},
    media::port::MediaPort,
    release::{signature::TrustedKeys, store::SystemReleases},
    resources::SystemResources,
    workload::{activation, disks::SystemDiskMeter},
};
use postroad_store::{Databases, KeyWrite, StoreError, Table, WriteMode};
use postroad_transport::join::JoinError;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

pub(crate) use self::configuration::{load_config, locate_node};
use self::{handover::Handover, reload::Started, why::StopReason};

/// The version of this binary, with its commit if that was known at build time: `0.2.0+1a2b3c4`.
pub const RELEASE: &str = env!("POSTROAD_RELEASE");

/// The highest open file limit that the process requests.
const OPEN_FILES: u64 = 1 << 20;

/// The key of the record that marks a data directory's node as having left the cluster.
const LEAVE_RECORD_KEY: &[u8] = b"left";

/// A data directory that this process has locked, with everything that a node needs from it and from the host.
pub struct OpenedNode {
    pub ports: Ports,
    /// The node's own settings.
    pub settings: NodeSettings,
    pub databases: Databases,
}

/// The record that stays in the data directory after its node has left the cluster.
#[derive(Debug, Serialize, Deserialize)]
struct LeaveRecord {
    cluster: Name,
    name: Name,
}

/// Opens the data directory and sets up the host's clock, entropy and network. Must be called within a tokio runtime.
/// `io_runtime` runs sockets and flows.
///
/// # Errors
/// Fails if the directory is locked, readable by others or corrupt, if its node has left, or on a system error.
pub fn open(config: &Config, io_runtime: &Handle) -> Result<OpenedNode, Failure> {
    let directory = Arc::new(DataDirectory::open(&config.node.data)?);
    let databases = Databases::open(&*directory, WriteMode::Thread).map_err(|error| open_failure(&error, config))?;
    reject_if_left(&databases, config)?;
    // The clock's task runs on the runtime of the flows, because they have more timers than actors do.
    let runtime_guard = io_runtime.enter();
    let clock: Arc<dyn Clock> = Arc::new(BootClock::start().map_err(no_clock)?);
    drop(runtime_guard);
    let (replica_runner, engine) = runner::open(config, Arc::clone(&clock))?;
    let ports = Ports {
        clock,
        entropy: Arc::new(SystemEntropy),
        disk: directory,
        writing: WriteMode::Thread,
        network: Arc::new(SystemNetwork::default()),
        server_probes: Arc::new(SystemServerProbes::new(config.listen.outbound.ip())),
        alert_sender: Arc::new(SystemAlertSender::new(&config.alert)?),
        replica_runner: Some(replica_runner),
        handover: Arc::new(SystemHandover::new(io_runtime.clone())),
        releases: Some(Arc::new(releases(config)?)),
        acme: Some(Arc::new(SystemAcme)),
        io_runtime: io_runtime.clone(),
        boot_id: boot_id()?,
    };
    let settings = NodeSettings {
        domain: config.domain.clone(),
        advertised: config.relay.advertised.clone(),
        is_protected: config.relay.protected,
        resources: Some(Arc::new(SystemResources::default())),
        disks: Some(Arc::new(SystemDiskMeter::new(&config.node.data, engine))),
        packet_bytes_max: config.fabric.packet_bytes_max,
        proxy_protocol_from: config.link.proxy_protocol_from.clone(),
        allowed_targets: config.link.allowed_targets.clone(),
        alerts: config.alert.policy,
        dns: Some(Arc::new(dns::host::SystemDnsHost::new(config)?)),
        release: Release { version: crate::version::version().to_owned(), level: Level::NEWEST },
        ..NodeSettings::new(config.listen.relay, config.listen.outbound)
    };
    Ok(OpenedNode { ports, settings, databases })
}

/// Rejects an advertised address that resolves only to IPv6 if the node listens only on IPv4. A name that does not
/// resolve is accepted, because its DNS record may be created later.
pub(crate) fn check_advertised(config: &Config, advertised: &str) -> Result<(), Failure> {
    let found: Vec<_> = advertised.to_socket_addrs().into_iter().flatten().collect();
    let listen = config.listen.relay;
    if listen.is_ipv6() || found.is_empty() || found.iter().any(|address| address.ip().to_canonical().is_ipv4()) {
        return Ok(());
    }
    let message = format!("{advertised} resolves only to IPv6 addresses, but listen.relay ({listen}) is IPv4-only");
    let hint = format!(
        "Under [listen], set relay = \"[::]:{}\" on this node, and outbound = \"[::]:0\" on every node",
        listen.port()
    );
    Err(Failure::failed("CONFIG_INVALID", message).hint(hint))
}

fn releases(config: &Config) -> Result<SystemReleases, Failure> {
    let reload = |force| worker::replace(Request { force, tag: "update".to_owned() }).map_err(|error| error.message);
    let keys = TrustedKeys::parse(&config.update.keys)?;
    Ok(SystemReleases::open(&config.node.data, keys, crate::version::version(), Box::new(reload)))
}

/// Returns an ID for the current boot of the host. Monotonic times from different boots cannot be compared.
fn boot_id() -> Result<u64, Failure> {
    const PATH: &str = "/proc/sys/kernel/random/boot_id";
    let text = std::fs::read_to_string(PATH)
        .map_err(|error| Failure::failed("NO_BOOT_ID", format!("could not read {PATH}: {error}")))?;
    let hash = postroad_trust::sha256(&[text.trim().as_bytes()]);
    let mut first = [0; 8];
    first.copy_from_slice(&hash[..8]);
    Ok(u64::from_le_bytes(first))
}

/// Converts a startup error into a user-facing failure.
pub(crate) fn start_failure(error: &StartError, config: &Config) -> Failure {
    let code = error.code();
    match error {
        StartError::Identity(IdentityError::Absent) => not_joined(config),
        StartError::Identity(IdentityError::Store(error)) => open_failure(error, config),
        StartError::Socket { .. } => Failure::failed(code, error.to_string())
            .hint("Check listen.relay and listen.outbound: postroad config show"),
        _ => Failure::failed(code, error.to_string()),
    }
}

/// Converts a store error at startup into a user-facing failure. A full disk is named by its data directory.
fn open_failure(error: &StoreError, config: &Config) -> Failure {
    if !error.is_full() {
        return store_failure(error.clone());
    }
    let data = quoted_path(&config.node.data);
    let message = format!("the node cannot start, because the disk of {data} is full: {error}");
    let hint = format!("Do not delete volumes or files in the data directory. To see the disk's usage: df -h {data}");
    Failure::failed(error.code(), message).hint(hint)
}

/// The error for a data directory that has not been initialized or joined to a cluster.
pub(crate) fn not_joined(config: &Config) -> Failure {
    let message =
        format!("this host has not joined a cluster: data directory {} contains no node", config.node.data.display());
    Failure::refused("NOT_JOINED", message).hint(
        "To create a cluster: postroad setup CLUSTER root@HOST (or manually: postroad init NAME)\n\
         To join one, run the command printed by: postroad token create\n\
         To rejoin after reinstalling this host, run the command printed by: postroad node re-enroll NAME",
    )
}

/// Converts an error from creating a node into a user-facing failure.
pub(crate) fn setup_failure(error: &SetupError) -> Failure {
    let code = error.code();
    let text = error.to_string();
    match error {
        SetupError::AlreadyJoined { .. } => Failure::refused(code, text).hint(
            "Choose another directory with --data.\n\
             To reuse this directory, start its node with postroad node, run postroad leave, and move the directory \
             away. If the node was already removed from the cluster, just move the directory away",
        ),
        // A formatted refusal already contains its code, so convert the refusal instead of quoting it.
        SetupError::Refused(refusal) => refusal.clone().into(),
        SetupError::Join(JoinError::Refused { refusal, .. }) => {
            Refusal { message: format!("join rejected: {}", refusal.message), ..refusal.clone() }.into()
        }
        SetupError::Join(error) => Failure::new(error.kind(), code, text),
        SetupError::Unresolved(_) => Failure::new(Kind::Unreachable, code, text)
            .hint("Check the spelling of the host names and this host's DNS. The token has not been used"),
        _ => Failure::failed(code, text),
    }
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
pub(crate) fn store_failure(error: StoreError) -> Failure {
    Failure::failed(error.code(), error.to_string())
}

fn reject_if_left(databases: &Databases, config: &Config) -> Result<(), Failure> {
    let Some(bytes) = databases.node.get(Table::Setting, LEAVE_RECORD_KEY).map_err(store_failure)? else {
        return Ok(());
    };
    let whose = serde_json::from_slice::<LeaveRecord>(&bytes)
        .map_or_else(|_| "a node".to_owned(), |left| format!("{}, which left {}", left.name, left.cluster));
    let message = format!("data directory {} belonged to {whose}", config.node.data.display());
    Err(Failure::refused("NODE_LEFT", message).hint("Move the directory away, or choose another with --data"))
}

/// Records in the data directory that its node has left the cluster, and deletes the node's keys.
///
/// # Errors
/// Fails if the store cannot be read or written.
pub fn mark_left(databases: &Databases) -> Result<(), Failure> {
    let kept = match NodeIdentity::load(&databases.node) {
        Ok(kept) => kept,
        Err(IdentityError::Absent) => return Ok(()),
        Err(error) => return Err(Failure::failed(error.code(), error.to_string())),
    };
    let left = LeaveRecord { cluster: kept.cluster, name: kept.name };
    let value = serde_json::to_vec(&left).map_err(|error| Failure::failed("LEFT_UNWRITABLE", error.to_string()))?;
    let marker = KeyWrite { table: Table::Setting, key: LEAVE_RECORD_KEY.to_vec(), value: Some(value) };
    databases.node.write(vec![NodeIdentity::forget(), marker]).map_err(store_failure)
}

/// Runs the node in the foreground until it receives a signal or stops on its own.
///
/// # Errors
/// Returns the reason why the node failed to start or stopped on its own.
pub fn run(loaded: &Loaded) -> Result<(), Failure> {
    let result = Runtimes::start()?.run(|io_runtime| async move {
        // Install signal handlers first: opening a large store takes seconds, and SIGTERM would kill the process.
        let orders = Orders::new()?;
        let started = Started::new(loaded);
        let result = match open(&loaded.config, &io_runtime) {
            Ok(opened) => run_until_stopped(&loaded.config, opened, orders, &started).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = &result {
            api::failing::answer_waiting_commands(&loaded.config.api.socket, failure).await;
        }
        result
    });
    result.map_err(|failure| {
        // systemd does not restart a node that exits with the "refused" status. The process that holds the directory or
        // socket may exit at any time, so a service exits with "failed" instead and is restarted.
        let is_temporary = matches!(&*failure.code, "DATA_IN_USE" | "SOCKET_IN_USE");
        if is_temporary && systemd::is_service() { Failure { kind: Kind::Failed, ..failure } } else { failure }
    })
}

/// Raises the open file limit as far as the system allows. Every flow needs a socket, and the usual limit of 1,024 only
/// exists for programs that use `select`.
pub(crate) fn raise_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // Even with an "unlimited" hard limit, the kernel rejects values above its own maximum.
    let wanted = maximum.unwrap_or(OPEN_FILES).min(OPEN_FILES);
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!(
            %error,
            current,
            wanted,
            "cannot raise the open file limit, which restricts the number of connections"
        );
    }
}

/// Runs a node whose directory is open, from start to stop.
async fn run_until_stopped(
    config: &Config,
    opened: OpenedNode,
    mut orders: Orders,
    started: &Started,
) -> Result<(), Failure> {
    // Make the node's sockets and files inaccessible to other users.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    raise_open_files();
    let OpenedNode { ports, settings, databases } = opened;
    let roles = BalancerConfigs::load(&config.balancers)?;
    for warning in roles.warnings() {
        tracing::warn!("{warning}");
    }
    if config.workload.run && systemd::is_service() && !activation::is_configured() {
        tracing::warn!(
            "workloads may fail to start, because this systemd unit was installed without workload support. systemd \
             will not enforce their limits or stop them cleanly. Reinstall the unit with the same flags as before: \
             postroad service install"
        );
    }
    // The disk port holds the directory's lock. This clone keeps it until we return, so no second process can start.
    let _directory = Arc::clone(&ports.disk);
    let node = start::start(ports, settings, roles.for_node(), databases.clone()).await;
    let node = Arc::new(node.map_err(|error| start_failure(&error, config))?);
    let context = node.context();
    tracing::info!(cluster = %context.cluster, node = %context.name, id = %context.me, "node started");
    if planted::POSSIBLE {
        tracing::debug!("{}", planted::NOTICE);
    }
    let (stop, left) = StopSignal::new();
    let departure = stop.departure(left, node.control().removed());
    let mut serving = match api::server::serve(
        &config.api.socket,
        Arc::clone(&node),
        stop,
        config.console.serve && config.console.act,
    ) {
        Ok(serving) => serving,
        Err(failure) => {
            handover::abort_startup(&node).await;
            return Err(failure);
        }
    };
    serving.judge_definitions_by(postroad_services::workload::docker::definition::host_access);
    let listening = async {
        ports::open_new(config)?;
        let console = console(config, &serving).await?;
        Ok::<_, Failure>((console, dns::DnsPort::start(&config.health, &node.components().health).await?))
    };
    let (console, _dns) = match listening.await {
        Ok(listening) => listening,
        Err(failure) => {
            serving.stop().await;
            handover::abort_startup(&node).await;
            return Err(failure);
        }
    };
    let admin = roles.serve(&node).await;
    let requests = HttpServer::start(&config.http, &node);
    let media = MediaPort::start(&config.media, &config.node.data, &node);
    worker::note_ports(ports::configured(config));
    worker::ready();
    let watchdog = tokio::spawn(report_to_systemd(Arc::clone(&node)));
    let new_role = tokio::spawn(role::replace_worker(Arc::clone(&node)));
    let mut departure = std::pin::pin!(departure);
    let mut unconnected = std::pin::pin!(first_connection::failure(&node));
    let why = loop {
        let instruction = tokio::select! {
            biased;
            instruction = orders.next(started) => instruction,
            departure = &mut departure => break if departure == Departure::Left { StopReason::Left } else { StopReason::Removed },
            failure = &mut unconnected => break StopReason::Unconnected(failure),
            exit = node.ended() => {
                worker::keep_listeners();
                break StopReason::Ended(exit.to_string());
            }
        };
        let stop = match instruction {
            Instruction::Stop(cause) => Some(cause),
            Instruction::HandOver { force } => {
                let api = &mut serving;
                let console = console.as_ref();
                Handover { node: &node, requests: &requests, media: &media, api, console }.run(&mut orders, force).await
            }
        };
        if let Some(cause) = stop {
            break StopReason::Signal(cause);
        }
    };
    admin.iter().for_each(tokio::task::JoinHandle::abort);
    systemd::stopping();
    watchdog.abort();
    new_role.abort();
    tracing::info!(why = why.as_str(), "node stopping");
    if matches!(why, StopReason::Left | StopReason::Removed) {
        node.components().workload.stop_replicas().await;
    }
    if let Some(console) = console {
        console.stop();
    }
    let stopped = async {
        media.stop().await;
        requests.stop().await;
        serving.stop().await;
        node.stop().await;
    };
    tokio::select! {
        biased;
        () = stopped => {}
        name = orders.stop_at_once() => {
            node.kill();
            return Err(Failure::failed("STOPPED_AT_ONCE", format!("stopped immediately by a second {name}")));
        }
    }
    if matches!(why, StopReason::Left | StopReason::Removed)
        && let Some(warning) = volumes::release(config).await
    {
        tracing::warn!("{warning}");
    }
    match why {
        StopReason::Signal(_) => Ok(()),
        StopReason::Left => mark_left(&databases),
        StopReason::Removed => {
            let name = &context.name;
            let cluster = &context.cluster;
            let data = quoted_path(&config.node.data);
            let message = format!("{name} stopped because it was removed from {cluster}");
            Err(Failure::refused("NODE_REMOVED", message).hint(format!(
                "Keep {data}, because its mounts/ may hold the only copy of your projects' latest writes. To rejoin, \
                 move that directory away, and join with a new token from a control node: postroad token create"
            )))
        }
        StopReason::Unconnected(failure) => Err(failure),
        StopReason::Ended(how) => Err(Failure::failed("NODE_FAILED", format!("the node's actors stopped: {how}"))
            .hint("See the log for the cause")),
    }
}

/// Starts the console if it is enabled. If its address is in use, the node runs without the console, because forwarding
/// traffic matters more.
async fn console(config: &Config, serving: &api::server::ApiServer) -> Result<Option<ConsoleServer>, Failure> {
    let wanted = &config.console;
    if !wanted.serve {
        return Ok(None);
    }
    let files = CertificateFiles::of_console(wanted)?;
    let certified = files.map(|files| ServerCertificate::follow(files)?.acceptor(&["http/1.1"])).transpose()?;
    let acting = ActionFiles::within(&config.node.data);
    match serve(wanted.listen, certified, serving.pages(), acting, wanted.act).await {
        Ok(listening) => Ok(Some(listening)),
        Err(failure) => {
            tracing::warn!(code = %failure.code, "{failure}");
            Ok(None)
        }
    }
}

/// Notifies systemd. A control node first waits for a leader, so `status` works right after `systemctl start`.
async fn report_to_systemd(node: Arc<NodeHandle>) {
    /// How long to wait for a leader. Elections take less time, and a node without quorum still reports ready.
    const ELECTION: Duration = Duration::from_secs(2);
    if let Some(consensus) = &node.control().consensus {
        let has_leader = async {
            while consensus.leadership().get().leader.is_none() {
                tokio::time::sleep(ELECTION / 100).await;
            }
        };
        _ = tokio::time::timeout(ELECTION, has_leader).await;
    }
    systemd::ready();
    systemd::watchdog().await;
}

/// The default node name: the first label of the host name, if that is a valid name.
pub(crate) fn host_name() -> Option<Name> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_lowercase();
    name.split('.').next()?.parse().ok()
}

/// Formats the `--data` flag for suggested commands. Empty if the default directory is used.
pub(crate) fn data_flag(data: Option<&PathBuf>) -> String {
    data.map_or_else(String::new, |data| format!(" --data {}", quoted_path(data)))
}
