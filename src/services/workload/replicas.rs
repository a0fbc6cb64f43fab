//! The node's interface to replicas. It starts them, finds running replicas after a restart, talks to their keepers,
//! and reports when they stop.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::keeper::{Order, Shortened},
        record::Limits,
        settings::ProcessSignal,
    },
};
use postroad_host::api::socket::connect;
use serde::Serialize;
use tokio::{
    io::AsyncWriteExt,
    net::UnixStream,
    sync::{broadcast, watch},
    time::{sleep, timeout},
};

use super::{
    activation,
    cgroup::Cgroup,
    connection::{Incoming, Outgoing, split},
    listeners::Owners,
    message::{
        self, Action, Answer, ContainerRecord, ContainmentKind, KeeperRecord, Pause, ReplicaEnd, ReplicaLabel,
        ReplicaSpec, Report, Request, StartError, read,
    },
    process::boot,
};

/// How long a keeper may take to start a replica or to respond to a restarted node. This normally takes milliseconds,
/// and a keeper that exceeds the limit is killed.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the leftovers of a dead keeper are killed again until they are gone.
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long after a check's timeout its reply may arrive. The command has to be killed first, even on a busy host.
const CHECK_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The queue size for unread replies. For each replica, a node has at most one request of each kind in flight: health
/// check, reload, container registration and freeze.
const RESPONSES_MAX: usize = 16;

/// The error for a request to a replica that has stopped.
pub(super) const STOPPED: &str = "the replica has stopped";

const STARTED_BY_OLD_RELEASE: &str =
    "the replica must be restarted first, because it was started by an earlier release";

/// The name of the replica directory inside the data directory.
const DIRECTORY: &str = "workloads";

/// Returns the replica directory of the node with this data directory.
pub fn directory(data: &Path) -> PathBuf {
    data.join(DIRECTORY)
}

/// Returns the file with the latest output of a workload's replicas on this host. Older output is in the adjacent
/// `.log.1` file.
pub fn output_file(data: &Path, workload: &Name) -> PathBuf {
    directory(data).join(message::output_file(workload))
}

/// All replicas of a node.
#[derive(Clone, Debug)]
pub struct Replicas {
    directory: PathBuf,
    program: PathBuf,
}

/// A handle to a replica and its keeper. The keeper stops the replica on time even if this handle is dropped.
#[derive(Debug)]
pub struct RunningReplica {
    record: KeeperRecord,
    /// The keeper's working directory.
    directory: PathBuf,
    /// The container state that the keeper last reported.
    containers: watch::Receiver<Option<ContainerRecord>>,
    shortened: watch::Receiver<Option<Shortened>>,
    orders: Outgoing,
    answers: broadcast::Receiver<Answer>,
    end: watch::Receiver<Option<ReplicaEnd>>,
    listeners: Owners,
}

impl Replicas {
    /// Opens the replicas of the node with this data directory. `program` is [`OWN_PROGRAM`](super::OWN_PROGRAM),
    /// except in tests.
    ///
    /// # Errors
    /// Fails if the replica directory cannot be created.
    pub fn open(data: &Path, program: impl Into<PathBuf>) -> io::Result<Self> {
        Self::open_in(&directory(data), program)
    }

    /// Opens the replicas of a node that does not start any, but may still have some from earlier. No directory is
    /// created.
    pub(super) fn remaining(data: &Path, program: impl Into<PathBuf>) -> Self {
        let directory = directory(data);
        Self { directory: directory.canonicalize().unwrap_or(directory), program: program.into() }
    }

    /// Opens the replicas whose keepers store their files in this directory.
    pub(super) fn open_in(directory: &Path, program: impl Into<PathBuf>) -> io::Result<Self> {
        match DirBuilder::new().mode(0o700).create(directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        Ok(Self { directory: directory.canonicalize()?, program: program.into() })
    }

    /// Returns the file with the latest output of a workload's replicas.
    pub(super) fn output_file(&self, workload: &Name) -> PathBuf {
        self.directory.join(message::output_file(workload))
    }

    /// Starts a replica. If the future is dropped before it completes, the replica may still run, and [`Self::find`]
    /// will find it.
    ///
    /// # Errors
    /// Returns the reason why the replica did not start. Nothing of it is left behind.
    pub async fn start(&self, spec: &ReplicaSpec) -> Result<RunningReplica, StartError> {
        self.start_keeper(&spec.label, spec.to_line()).await
    }

    /// Like [`Self::start`], but takes the encoded first message, so it works for any kind of keeper.
    pub(super) async fn start_keeper(&self, label: &ReplicaLabel, line: String) -> Result<RunningReplica, StartError> {
        let (mut stream, child) = activation::start_keeper(&self.program, &self.directory).await?;
        let response = async move {
            // Ignore errors. If the keeper has exited, no report arrives either.
            let _ = stream.write_all(line.as_bytes()).await;
            let (mut reports, orders) = split(stream);
            (reports.next().await, reports, orders)
        };
        match timeout(RESPONSE_TIMEOUT, response).await {
            Ok((Some(Report::Running(record)), reports, orders)) => Ok(self.watch(*record, reports, orders)),
            Ok((Some(Report::Gone(ReplicaEnd::NotStarted(error))), ..)) => Err(error),
            // The replica was told to stop before it executed the program.
            Ok((Some(Report::Gone(_)), ..)) => Err(StartError::TooLate),
            silent => {
                let error = if silent.is_ok() { "it has stopped" } else { "it is not responding" };
                // Closing the connection cancels the start. A keeper writes its record first and then checks the
                // connection, so it either starts nothing or has left a record, which is read below.
                drop(silent);
                if let Some(mut child) = child {
                    child.kill().await?;
                }
                if let Some(record) = read_record(&self.directory.join(label.record_file())) {
                    kill_orphans(&record, &self.directory).await;
                }
                Err(StartError::NoKeeper { error: error.to_owned() })
            }
        }
    }

    /// Finds the replicas that the node's previous run left behind. A replica whose keeper is dead or unresponsive is
    /// killed immediately, and [`RunningReplica::ended`] reports when it is proven gone, as for any replica. Call this
    /// only at node startup, because later it would mistake a starting replica for a leftover.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub async fn find(&self) -> io::Result<Vec<RunningReplica>> {
        let mut found = Vec::new();
        if !self.directory.try_exists()? {
            return Ok(found);
        }
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
            match read_record(&path.with_extension("json")) {
                Some(record) if extension == "json" => found.push(self.adopt(record).await?),
                // These files are left over from a host crash, or from a keeper that was killed before it started its
                // replica.
                None if matches!(extension, "json" | "new" | "socket") => match fs::remove_file(path) {
                    // A replica that was found earlier may have stopped in the meantime and removed its files.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed?,
                },
                _ => {}
            }
        }
        Ok(found)
    }

    async fn adopt(&self, record: KeeperRecord) -> io::Result<RunningReplica> {
        let socket = self.directory.join(record.label.socket_file());
        let response = async {
            let (mut reports, orders) = split(connect(&socket).await.ok()?);
            let Some(Report::Running(reported)) = reports.next().await else { return None };
            Some(self.watch(*reported, reports, orders))
        };
        if let Ok(Some(replica)) = timeout(RESPONSE_TIMEOUT, response).await {
            return Ok(replica);
        }
        // There is no keeper to talk to. Pass `watch` a connection whose other end is closed, so that it treats the
        // keeper as dead.
        let (reports, orders) = split(UnixStream::pair()?.0);
        Ok(self.watch(record, reports, orders))
    }

    /// Spawns a task that follows the keeper's reports until the replica stops.
    fn watch(&self, record: KeeperRecord, mut reports: Incoming, orders: Outgoing) -> RunningReplica {
        let (ended, end) = watch::channel(None);
        let (answered, responses) = broadcast::channel(RESPONSES_MAX);
        let (reported, containers) = watch::channel(record.containers.clone());
        let (confirmed, shortened) = watch::channel(None);
        let directory = self.directory.clone();
        let kept = record.clone();
        tokio::spawn(async move {
            let end = loop {
                match reports.next().await {
                    Some(Report::Gone(end)) => break end,
                    Some(Report::Running(record)) => drop(reported.send_replace(record.containers)),
                    Some(Report::Answer(response)) => drop(answered.send(response)),
                    Some(Report::Shortened(response)) => _ = confirmed.send_replace(Some(response)),
                    Some(Report::Replaced) => return,
                    None => {
                        kill_orphans(&kept, &directory).await;
                        break if kept.boot == boot() { ReplicaEnd::KeeperLost } else { ReplicaEnd::HostRestarted };
                    }
                }
            };
            ended.send_replace(Some(end));
        });
        RunningReplica {
            record,
            directory: self.directory.clone(),
            containers,
            shortened,
            orders,
            answers: responses,
            end,
            listeners: Owners::default(),
        }
    }
}

impl RunningReplica {
    /// Returns the replica's workload and epoch.
    pub const fn label(&self) -> &ReplicaLabel {
        &self.record.label
    }

    /// Returns how the replica's processes are contained.
    pub const fn containment(&self) -> ContainmentKind {
        self.record.containment
    }

    /// Returns the replica's cgroup, if it has one.
    pub(super) fn group(&self) -> Option<Cgroup> {
        self.record.group.clone().map(Cgroup::at)
    }

    /// Returns the container state, or `None` for a process replica.
    pub(super) fn containers(&self) -> Option<ContainerRecord> {
        self.containers.borrow().clone()
    }

    /// Completes when the keeper reports a change to its containers after this call.
    pub(super) fn containers_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut containers = self.containers.clone();
        containers.mark_unchanged();
        async move {
            if containers.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns the limits that this host actually enforces.
    pub const fn limits(&self) -> Limits {
        self.record.limits
    }

    /// Whether the replica was started with a limit that this host does not enforce.
    #[doc(hidden)]
    pub fn has_unenforced_limits(&self) -> bool {
        self.record.requested_limits.is_some_and(|requested| requested != self.record.limits)
    }

    /// Sends an order to the keeper without blocking.
    ///
    /// # Errors
    /// Fails if the keeper has exited or is hung. The replica still stops, by its deadline at the latest.
    pub fn order(&self, order: Order) -> io::Result<()> {
        self.orders.send(&order)
    }

    /// Returns the keeper's latest reply to [`Order::Shorten`].
    #[doc(hidden)]
    pub fn shortened(&self) -> Option<Shortened> {
        *self.shortened.borrow()
    }

    /// Runs a health check command inside the replica.
    ///
    /// # Errors
    /// Returns a sentence that explains why the check failed.
    pub async fn check(&self, command: Vec<String>, timeout: Duration) -> Result<(), String> {
        self.request(Action::Check { command, timeout }, timeout.saturating_add(CHECK_RESPONSE_TIMEOUT)).await
    }

    /// Returns the directory in which the helper for an operator's command looks for the node's socket.
    pub(super) fn command_directory(&self) -> Result<&Path, String> {
        if self.record.takes_commands { Ok(&self.directory) } else { Err(STARTED_BY_OLD_RELEASE.to_owned()) }
    }

    /// Fails if another program is listening on the replica's port on the host.
    pub(super) async fn check_port(self: Arc<Self>, port: u16) -> Result<(), String> {
        let looking = tokio::task::spawn_blocking(move || {
            self.listeners.check(port, || match self.containers() {
                Some(containers) => containers.enclosure.cgroups().flat_map(|group| group.processes()).collect(),
                // This finds all of the replica's processes, because orphans become children of the namespace's first
                // process.
                None => self.record.first.descendants(),
            })
        });
        looking.await.map_err(|error| format!("could not determine the owner of port {port}: {error}"))?
    }

    /// Sends a signal to the replica's program.
    ///
    /// # Errors
    /// Returns a sentence that explains why the signal was not delivered.
    pub async fn reload(&self, signal: ProcessSignal) -> Result<(), String> {
        self.request(Action::Reload(signal), RESPONSE_TIMEOUT).await
    }

    /// Asks the keeper to freeze every process for up to `at_most`, and completes when they are frozen.
    #[doc(hidden)]
    pub async fn freeze(&self, at_most: Duration) -> Result<(), String> {
        self.pause(Pause::Freeze(at_most), at_most.saturating_add(RESPONSE_TIMEOUT)).await?.outcome
    }

    /// Thaws the processes, and returns how long they were frozen. Fails if the freeze was interrupted.
    #[doc(hidden)]
    pub async fn thaw(&self) -> Result<Duration, String> {
        let response = self.pause(Pause::Thaw, RESPONSE_TIMEOUT).await?;
        response.outcome.map(|()| response.frozen_for.unwrap_or_default())
    }

    async fn pause(&self, pause: Pause, within: Duration) -> Result<Answer, String> {
        if !self.record.takes_pauses {
            let workload = &self.record.label.policy;
            return Err(format!(
                "the replica cannot be paused, because it was started by an earlier release. Restart it once: postroad \
                 workload restart {workload}"
            ));
        }
        self.send_request(pause, within).await
    }

    pub(super) async fn request(&self, action: impl Serialize, within: Duration) -> Result<(), String> {
        self.send_request(action, within).await?.outcome
    }

    async fn send_request(&self, action: impl Serialize, within: Duration) -> Result<Answer, String> {
        static REQUESTS: AtomicU64 = AtomicU64::new(0);
        if !self.record.takes_requests {
            return Err(STARTED_BY_OLD_RELEASE.to_owned());
        }
        // Include the PID, so that a late reply to the node's previous run cannot match a request from this run.
        let request = (u64::from(std::process::id()) << 40) + REQUESTS.fetch_add(1, Ordering::Relaxed);
        let mut responses = self.answers.resubscribe();
        self.orders
            .send(&Request { request, action })
            .map_err(|_| "its keeper is not accepting requests".to_owned())?;
        let response = async {
            loop {
                match responses.recv().await {
                    Ok(response) if response.request == request => return Ok(response),
                    Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return Err(STOPPED.to_owned()),
                }
            }
        };
        let late = |_| Err(format!("the replica did not respond within {} s", within.as_secs_f64()));
        timeout(within, response).await.unwrap_or_else(late)
    }

    /// Waits until it is proven that no process of the replica is left and none can start, and returns the reason.
    pub async fn ended(&self) -> ReplicaEnd {
        let mut end = self.end.clone();
        let ended = end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        match ended {
            Some(end) => end,
            // Another node process has connected to the keeper, or this node is stopping. Either way, this process will
            // never get proof that the replica has stopped, so it must not report a stop.
            None => std::future::pending().await,
        }
    }
}

fn read_record(path: &Path) -> Option<KeeperRecord> {
    read(&fs::read_to_string(path).ok()?)
}

/// Kills whatever a dead keeper left behind. It retries without a timeout, because the replica must not be reported as
/// stopped while any of its processes may still be running.
async fn kill_orphans(record: &KeeperRecord, directory: &Path) {
    let group = record.group.clone().map(Cgroup::at);
    let enclosure = record.containers.as_ref().map(|containers| &containers.enclosure);
    // Skip a record from an earlier boot. Its processes are gone, and its PIDs now belong to other processes.
    while record.boot == boot() {
        let mut is_gone = record.keeper.kill() && record.first.kill();
        if let Some(group) = &group {
            group.kill();
            is_gone &= group.remove();
        }
        if let Some(enclosure) = enclosure {
            is_gone &= enclosure.kill();
        }
        if is_gone {
            if let Some(enclosure) = enclosure {
                enclosure.remove_gate();
            }
            break;
        }
        sleep(KILL_RETRY_INTERVAL).await;
    }
    for file in [record.label.record_file(), record.label.socket_file()] {
        // The keeper may have removed the file itself.
        let _ = fs::remove_file(directory.join(file));
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::lease::Epoch;
    use rustix::process::getpid;

    use super::{super::process::ProcessIdentity, *};

    #[tokio::test]
    async fn tolerates_files_from_an_earlier_boot_vanishing_during_listing() {
        let directory = tempfile::tempdir().unwrap();
        let replicas = Replicas::open_in(directory.path(), "/bin/false").unwrap();
        let process = ProcessIdentity::from_pid(getpid()).unwrap();
        for epoch in 0..20 {
            let record = KeeperRecord {
                label: ReplicaLabel { policy: "web".parse().unwrap(), epoch: Epoch(epoch) },
                boot: "an earlier one".to_owned(),
                keeper: process,
                first: process,
                containment: ContainmentKind::Cgroup,
                group: None,
                limits: postroad_cluster::workload::record::Limits::default(),
                requested_limits: None,
                takes_requests: true,
                takes_commands: true,
                takes_pauses: true,
                containers: None,
            };
            fs::write(replicas.directory.join(record.label.record_file()), message::line(&record)).unwrap();
            fs::write(replicas.directory.join(record.label.socket_file()), "").unwrap();
        }
        // Run the search on its own thread, so that it races with the tasks that remove the files of the replicas it
        // found.
        let runtime = tokio::runtime::Handle::current();
        let found = tokio::task::spawn_blocking(move || runtime.block_on(replicas.find())).await.unwrap();
        let found = found.unwrap();
        assert_eq!(found.len(), 20);
        assert_eq!(found[0].ended().await, ReplicaEnd::HostRestarted);
    }
}
