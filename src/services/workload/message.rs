//! The protocol between a node and its keepers, sent as lines of JSON. After an update, the node talks to keepers from
//! any earlier release, so fields may only be added, and each new field needs a default.

use std::{collections::BTreeMap, fmt, io, path::PathBuf, time::Duration};

use postroad_actors::ports::{
    command::TerminalSize,
    replica::{ReplicaSecret, StopKill},
};
use postroad_api::status::workload::NOT_EXECUTED;
use postroad_cluster::{
    id::Name,
    workload::{
        lease::{
            Epoch,
            keeper::{Deadline, Order, Shortened},
        },
        record::Limits,
        settings::{ProcessSettings, ProcessSignal},
    },
};
use postroad_host::output::errors::Failure;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    activation::{SOCKET_STOPPED, SOCKET_STOPPED_HINT},
    enclosure::Enclosure,
    process::ProcessIdentity,
};
pub use crate::deprecated::in_workload_message::*;

/// The variable that tells a replica its epoch (AV-52).
pub(super) const EPOCH_VARIABLE: &str = "POSTROAD_EPOCH";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLabel {
    /// The workload's name.
    pub policy: Name,
    /// The epoch of this start of the replica. It is unique to the start.
    pub epoch: Epoch,
}

impl ReplicaLabel {
    /// Returns the file name of the [`KeeperRecord`] in the replica directory.
    pub(super) fn record_file(&self) -> PathBuf {
        format!("{self}.json").into()
    }

    /// Returns the file name of the keeper's socket.
    pub(super) fn socket_file(&self) -> PathBuf {
        format!("{self}.socket").into()
    }
}

/// Returns the name of the output file that all replicas of a workload share.
pub(super) fn output_file(workload: &Name) -> PathBuf {
    format!("{workload}.log").into()
}

impl fmt::Display for ReplicaLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.policy, self.epoch.0)
    }
}

/// The ways to contain a replica's processes. Which are available depends on the node's privileges and on the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainmentKind {
    /// A cgroup around a PID namespace.
    #[serde(rename = "ControlGroup")]
    Cgroup,
    /// A PID namespace alone.
    PidNamespace,
    /// No longer supported. Nodes never request this kind, and keepers reject it. The variant remains so that messages
    /// that contain it can be parsed.
    Reaper,
}

impl ContainmentKind {
    /// The kinds that a keeper can use, strongest first. Each stops the replica even if its keeper is killed (AV-51).
    pub const ALL: [Self; 2] = [Self::Cgroup, Self::PidNamespace];

    /// Describes what this kind cannot guarantee, as a sentence without a final period.
    pub const fn gap(self) -> &'static str {
        match self {
            Self::Cgroup => {
                "anything that other services start for the replica, such as containers, is not stopped with it"
            }
            Self::PidNamespace => {
                "the replica has no resource limits, and it stops if a service manager stops the node's whole cgroup"
            }
            Self::Reaper => "keepers do not use it, because it would not stop the replica if the keeper were killed",
        }
    }
}

impl fmt::Display for ContainmentKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cgroup => "cgroup",
            Self::PidNamespace => "PID namespace",
            Self::Reaper => "reaper",
        })
    }
}

/// The specification of a replica to start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicaSpec {
    pub label: ReplicaLabel,
    /// The program. The replica lives as long as this program runs, regardless of any other processes that it starts.
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// The base environment. The epoch and the setup add more variables, and nothing is inherited from the node.
    pub environment: BTreeMap<String, String>,
    /// The deadline by which the replica must have stopped.
    pub deadline: Deadline,
    /// The replica's resource limits.
    pub limits: Limits,
    /// The acceptable ways to contain the replica. The first that this host allows is used.
    pub containments: Vec<ContainmentKind>,
    #[serde(default)]
    pub setup: ProcessSetup,
}

/// The settings of a replica's process other than its command and environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessSetup {
    pub settings: ProcessSettings,
    pub secrets: Vec<ReplicaSecret>,
    /// The host's `workload.users`. `None` allows every user that the node can switch to.
    pub allowed_users: Option<Vec<String>>,
    /// For the replica of a one-off command, the epoch to put in its environment instead of the epoch in its label.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
}

/// Wraps a specification that has a setup, so that a keeper from release 0.1.0 fails to parse it. Such a keeper would
/// otherwise ignore the setup and run the replica as the node's user. A node can get such a keeper because systemd
/// starts keepers from the binary on disk, which may be older than the node.
#[derive(Serialize, Deserialize)]
enum Start<T> {
    WithSetup(T),
}

impl ReplicaSpec {
    /// Encodes the first message that a keeper receives.
    pub(super) fn to_line(&self) -> String {
        if self.setup == ProcessSetup::default() { line(self) } else { line(&Start::WithSetup(self)) }
    }

    pub(super) fn from_line(line: &str) -> Option<Self> {
        read::<Start<Self>>(line).map(|Start::WithSetup(spec)| spec).or_else(|| read(line))
    }
}

/// A message from the node while the replica is running.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum FromNode<A = Action> {
    Order(Order),
    Request(Request<A>),
    Pause(Request<Pause>),
}

/// A request to freeze or thaw the replica. The keeper always handles it itself instead of forwarding it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Pause {
    /// Freeze for at most this long. The reply is sent once all processes are frozen.
    Freeze(Duration),
    Thaw,
}

/// A request that gets an [`Answer`]. A process keeper forwards it to the replica's first process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request<A = Action> {
    /// The request ID, which the reply repeats.
    pub(super) request: u64,
    pub(super) action: A,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Action {
    Check {
        command: Vec<String>,
        timeout: Duration,
    },
    Reload(ProcessSignal),
    /// Run an operator's command. The reply only confirms that the command's helper process was started. The helper
    /// reports the rest to the node's `socket`.
    Command {
        socket: String,
        words: Vec<String>,
        terminal: Option<TerminalSize>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) request: u64,
    pub(super) outcome: Result<(), String>,
    /// The duration of the freeze, if [`Pause::Thaw`] found that it was uninterrupted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) frozen_for: Option<Duration>,
}

impl Answer {
    pub(super) const fn new(request: u64, outcome: Result<(), String>) -> Self {
        Self { request, outcome, frozen_for: None }
    }
}

/// A message from a replica's first process to the keeper, after it was told to start the program.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FirstReport {
    Started(Result<(), StartError>),
    Answer(Answer),
}

/// A message from a keeper to the node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Report {
    /// The replica is running. This is the first message on each connection, and is sent again when the record changes.
    Running(Box<KeeperRecord>),
    /// Another node process has connected, and this connection gets no more messages.
    Replaced,
    /// No process of the replica is left, and none can start.
    Gone(ReplicaEnd),
    /// The reply to a request.
    Answer(Answer),
    /// The reply to [`Order::Shorten`].
    Shortened(Shortened),
}

/// The reason why a replica stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaEnd {
    /// The replica never ran.
    NotStarted(StartError),
    /// The program exited on its own.
    Exited {
        /// The exit status, or 128 plus the signal number if the program was killed by a signal.
        status: u8,
    },
    /// The replica was stopped at the node's request, or because the host is shutting down.
    Stopped,
    /// The replica was killed at the node's request.
    Killed,
    /// The replica's deadline expired.
    Expired,
    /// The replica was stopped because its keeper died.
    KeeperLost,
    /// The replica was told to stop, but had to be killed.
    StoppedByKill(StopKill),
    /// The OOM killer killed the replica.
    OutOfMemory,
    /// A container exited on its own, and only the engine knows the exit status.
    ContainerExited,
    /// The replica was still running when its host went down.
    #[doc(hidden)]
    HostRestarted,
}

/// The reason why a replica did not start. Nothing of the replica is left behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartError {
    /// The lease expires too soon: there would not be enough time to stop the replica.
    TooLate,
    /// The program could not be executed.
    NotExecuted {
        program: PathBuf,
        /// The operating system's error, or a diagnosis of a broken script.
        error: String,
    },
    /// The host supports none of the kinds of containment.
    NotContained {
        /// Each kind that was tried, with its error.
        tried: Vec<(ContainmentKind, String)>,
    },
    /// The keeper failed to start, or died.
    NoKeeper {
        /// A description of the failure.
        error: String,
    },
    /// This host cannot provide the replica's user, working directory, environment file or secrets.
    NotSetUp { error: String, hint: String },
}

impl StartError {
    pub(super) fn not_set_up(error: String, hint: &str) -> Self {
        Self::NotSetUp { error, hint: hint.to_owned() }
    }

    /// Returns a stable error code.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooLate => "COPY_TOO_LATE",
            Self::NotExecuted { .. } | Self::NotSetUp { .. } => "COPY_NOT_EXECUTED",
            Self::NotContained { .. } => "COPY_NOT_CONTAINED",
            Self::NoKeeper { .. } => "COPY_NO_KEEPER",
        }
    }

    /// Returns a hint on how to fix the error.
    pub fn hint(&self) -> &str {
        match self {
            Self::TooLate => "No action is needed: the replica starts with the next lease",
            Self::NotExecuted { error, .. } if super::script::BadScript::matches_message(error) => {
                "Save the script as UTF-8 with LF line endings and no byte order mark, and install its #! interpreter"
            }
            Self::NotExecuted { .. } => "Check the workload's command, and that the file exists and is executable",
            Self::NotContained { .. } => "Run the node as root, or allow what this host denied",
            Self::NoKeeper { error } if error == SOCKET_STOPPED => SOCKET_STOPPED_HINT,
            Self::NoKeeper { .. } => "Check this host's memory, disk space and process limit",
            Self::NotSetUp { hint, .. } => hint,
        }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLate => f.write_str("the replica was not started, because its lease expires too soon"),
            Self::NotExecuted { program, error } => write!(f, "{NOT_EXECUTED}{}: {error}", program.display()),
            Self::NotContained { tried } => {
                f.write_str("this host cannot isolate a replica's processes")?;
                tried.iter().try_for_each(|(kind, error)| write!(f, "; {kind}: {error}"))
            }
            Self::NoKeeper { error } => write!(f, "the keeper (watchdog process) did not start the replica: {error}"),
            Self::NotSetUp { error, .. } => f.write_str(error),
        }
    }
}

impl std::error::Error for StartError {}

impl From<io::Error> for StartError {
    fn from(error: io::Error) -> Self {
        Self::NoKeeper { error: error.to_string() }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        Self::failed(error.code(), error.to_string()).hint(error.hint())
    }
}

/// The record that a keeper keeps on disk while its replica runs, so that a restarted node can find both.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeeperRecord {
    pub label: ReplicaLabel,
    /// The boot ID. No process in the record survives a reboot.
    pub(super) boot: String,
    pub(super) keeper: ProcessIdentity,
    /// The replica's first process.
    pub(super) first: ProcessIdentity,
    pub(super) containment: ContainmentKind,
    pub(super) group: Option<PathBuf>,
    /// The limits that are in effect.
    pub(super) limits: Limits,
    /// The limits that the workload requests for a process. Keepers from release 0.4.0 and earlier do not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) requested_limits: Option<Limits>,
    /// Whether the keeper handles a [`Request`]. Keepers from release 0.1.0 ignore all of them.
    #[serde(default)]
    pub(super) takes_requests: bool,
    /// Whether the keeper handles [`Action::Command`]. Keepers from release 0.2.0 ignore it.
    #[serde(default)]
    pub(super) takes_commands: bool,
    /// Whether the keeper handles a [`Pause`]. Keepers from earlier releases ignore it.
    #[serde(default)]
    pub(super) takes_pauses: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) containers: Option<ContainerRecord>,
}

/// A keeper's state for a container replica. The copy on disk is not updated after the keeper starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ContainerRecord {
    pub(super) enclosure: Enclosure,
    /// The IDs of the adopted containers, if there are any.
    pub(super) original: Vec<String>,
    /// The limits that the workload requests.
    pub(super) limits: Limits,
    /// Whether the node has reported that it started all containers.
    pub(super) is_started: bool,
    /// The reason why a container would survive the keeper's death, if any.
    pub(super) untied: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) project: Option<postroad_actors::ports::fence::HeldProject>,
}

/// Encodes a message as a line of JSON.
pub(super) fn line(message: &impl Serialize) -> String {
    let mut line = serde_json::to_string(message).expect("messages are plain data with string keys");
    line.push('\n');
    line
}

/// Decodes a line of JSON. Returns `None` for an unknown message, such as one from a newer release.
pub(super) fn read<T: DeserializeOwned>(line: &str) -> Option<T> {
    serde_json::from_str(line).ok()
}

#[cfg(test)]
mod tests {
    use postroad_actors::ports::replica::SecretPlace;
    use postroad_core::time::MonotonicTime;

    use super::*;

    const DEADLINE: Deadline = Deadline { until: MonotonicTime::NEVER, grace: Duration::ZERO, kill: Duration::ZERO };

    #[test]
    fn older_keeper_accepts_only_specs_without_process_setup() {
        let mut spec = ReplicaSpec {
            label: ReplicaLabel { policy: "api".parse().unwrap(), epoch: Epoch(1) },
            program: "/srv/api".into(),
            arguments: Vec::new(),
            environment: BTreeMap::new(),
            deadline: DEADLINE,
            limits: Limits::default(),
            containments: Vec::new(),
            setup: ProcessSetup::default(),
        };
        assert_eq!(read::<ReplicaSpec>(&spec.to_line()).as_ref(), Some(&spec));
        assert_eq!(ReplicaSpec::from_line(&spec.to_line()).as_ref(), Some(&spec));
        spec.setup.secrets.push(ReplicaSecret {
            place: SecretPlace::File("key".to_owned()),
            value: vec![201, 202],
            service: None,
        });
        assert_eq!(read::<ReplicaSpec>(&spec.to_line()), None);
        assert_eq!(ReplicaSpec::from_line(&spec.to_line()).as_ref(), Some(&spec));
        assert!(!format!("{spec:?}").contains("201"), "{spec:?}");
    }

    #[test]
    fn orders_keep_their_wire_format_alongside_requests() {
        for order in [Order::Extend(DEADLINE), Order::Stop, Order::Release, Order::StopTimeout(Duration::MAX)] {
            let found = read::<FromNode>(&line(&order));
            assert!(matches!(found, Some(FromNode::Order(found)) if found == order), "{order:?}");
        }
        let request = line(&Request { request: u64::MAX, action: Action::Reload(ProcessSignal::Hup) });
        assert!(matches!(read::<FromNode>(&request), Some(FromNode::Request(Request { request: u64::MAX, .. }))));
        assert_eq!(read::<Order>(&request), None, "an older keeper should ignore the request");
    }
}
