//! What a node and a keeper tell each other: lines of JSON. After updates the node speaks to keepers of any earlier
//! release, so fields are only added, and each new one needs a default.

use std::{collections::BTreeMap, fmt, io, path::PathBuf, time::Duration};

use postroad_actors::ports::{
    command::TerminalSize,
    replica::{ReplicaSecret, StopKill},
};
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

use super::{enclosure::Enclosure, process::ProcessIdentity};
pub use crate::deprecated::in_workload_message::*;

/// The variable that tells a replica its epoch (AV-52).
pub(super) const EPOCH_VARIABLE: &str = "POSTROAD_EPOCH";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLabel {
    /// The workload's name.
    pub policy: Name,
    /// The epoch of the replica's start, which no other start has.
    pub epoch: Epoch,
}

impl ReplicaLabel {
    /// The [`KeeperRecord`], in the directory of all replicas.
    pub(super) fn record_file(&self) -> PathBuf {
        format!("{self}.json").into()
    }

    /// Where the keeper listens.
    pub(super) fn socket_file(&self) -> PathBuf {
        format!("{self}.socket").into()
    }
}

/// What all replicas of a workload write.
pub(super) fn output_file(workload: &Name) -> PathBuf {
    format!("{workload}.log").into()
}

impl fmt::Display for ReplicaLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.policy, self.epoch.0)
    }
}

/// The ways to hold a replica together. Which of them a host allows depends on the node's rights and on the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainmentKind {
    /// A cgroup around a PID namespace.
    #[serde(rename = "ControlGroup")]
    Cgroup,
    /// A PID namespace alone.
    PidNamespace,
    /// No node asks for it, and a keeper refuses it. The name stays readable in messages.
    Reaper,
}

impl ContainmentKind {
    /// Those that a keeper can use, the strongest first. Each stops a replica also when its keeper is killed (AV-51).
    pub const ALL: [Self; 2] = [Self::Cgroup, Self::PidNamespace];

    /// What it cannot promise, as a sentence without a full stop.
    pub const fn gap(self) -> &'static str {
        match self {
            Self::Cgroup => "what other services start for the replica, such as containers, does not stop with it",
            Self::PidNamespace => {
                "nothing limits the replica, and it stops when a service manager stops the node's whole cgroup"
            }
            Self::Reaper => "it would not stop the replica when its keeper is killed, so no keeper uses it",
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

/// A replica that is to be started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicaSpec {
    pub label: ReplicaLabel,
    /// The program. The replica lasts as long as this one runs, whatever else it starts.
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// Its environment, to which its epoch and its setup add variables. Nothing of the node's own is passed on.
    pub environment: BTreeMap<String, String>,
    /// How long it may run.
    pub deadline: Deadline,
    /// What it may use.
    pub limits: Limits,
    /// The acceptable ways to contain the replica. The first that this host allows is used.
    pub containments: Vec<ContainmentKind>,
    #[serde(default)]
    pub setup: ProcessSetup,
}

/// What the replica's process gets besides its command and its variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessSetup {
    pub settings: ProcessSettings,
    pub secrets: Vec<ReplicaSecret>,
    /// The host's `workload.users`. Without it, every user is allowed that the node can change to.
    pub allowed_users: Option<Vec<String>>,
    /// The epoch that a one-off is told, in place of the one that names it.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
}

/// A start that a keeper of release 0.1.0 cannot read. systemd starts keepers from the program on disk, which may be
/// older than the node. Such a keeper would ignore the setup, and run the replica as the node's user.
#[derive(Serialize, Deserialize)]
enum Start<T> {
    WithSetup(T),
}

impl ReplicaSpec {
    /// The first line that a keeper gets.
    pub(super) fn to_line(&self) -> String {
        if self.setup == ProcessSetup::default() { line(self) } else { line(&Start::WithSetup(self)) }
    }

    pub(super) fn from_line(line: &str) -> Option<Self> {
        read::<Start<Self>>(line).map(|Start::WithSetup(spec)| spec).or_else(|| read(line))
    }
}

/// What a node says while the replica runs.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum FromNode<A = Action> {
    Order(Order),
    Request(Request<A>),
    Pause(Request<Pause>),
}

/// A request to freeze or to thaw the replica. Every keeper serves it itself, and does not pass it on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Pause {
    /// For at most so long. The answer comes when all processes are frozen.
    Freeze(Duration),
    Thaw,
}

/// Something that has an [`Answer`]. The keeper of a program passes it on to the replica's first process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request<A = Action> {
    /// A number, which the answer repeats.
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
    /// The answer says only that the command's process was started. It tells the rest to the node's `socket`.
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
    /// How long a freeze has lasted that [`Pause::Thaw`] has found unbroken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) frozen_for: Option<Duration>,
}

impl Answer {
    pub(super) const fn new(request: u64, outcome: Result<(), String>) -> Self {
        Self { request, outcome, frozen_for: None }
    }
}

/// What a replica's first process tells the keeper, once it was told to start the program.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FirstReport {
    Started(Result<(), StartError>),
    Answer(Answer),
}

/// What a keeper says.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Report {
    /// The replica runs. Every node that connects is told so first, and again when the record changes.
    Running(Box<KeeperRecord>),
    /// Another node has connected, and this one hears nothing more.
    Replaced,
    /// Nothing of it is left, and nothing can start in its place.
    Gone(ReplicaEnd),
    /// What has become of a request.
    Answer(Answer),
    /// The answer to [`Order::Shorten`].
    Shortened(Shortened),
}

/// Why a replica is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaEnd {
    /// It never ran.
    NotStarted(StartError),
    /// Its program stopped by itself.
    Exited {
        /// Its exit status; of one that was killed by a signal, 128 and the signal's number.
        status: u8,
    },
    /// It was told to, by an order or because the host shuts down.
    Stopped,
    /// It was killed by an order.
    Killed,
    /// Its deadline came.
    Expired,
    /// Its keeper died, and the replica was stopped because of that.
    KeeperLost,
    /// It was told to stop, and had to be killed.
    StoppedByKill(StopKill),
    /// The kernel killed it for lack of memory.
    OutOfMemory,
    /// One of its containers stopped by itself, and only the engine knows the exit status.
    ContainerExited,
}

/// Why a replica was not started. Nothing of it is left then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartError {
    /// Its lease leaves no more time than stopping it would take.
    TooLate,
    /// The system did not execute its program.
    NotExecuted {
        program: PathBuf,
        /// The system's error, or what is wrong with a script.
        error: String,
    },
    /// The host allows none of the ways to hold it together.
    NotContained {
        /// Each with what the system said.
        tried: Vec<(ContainmentKind, String)>,
    },
    /// Its keeper did not come up, or died.
    NoKeeper {
        /// What was found.
        error: String,
    },
    /// This host cannot give it its user, directory, environment file or secrets.
    NotSetUp { error: String, hint: String },
}

impl StartError {
    pub(super) fn not_set_up(error: String, hint: &str) -> Self {
        Self::NotSetUp { error, hint: hint.to_owned() }
    }

    /// A stable code.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooLate => "COPY_TOO_LATE",
            Self::NotExecuted { .. } | Self::NotSetUp { .. } => "COPY_NOT_EXECUTED",
            Self::NotContained { .. } => "COPY_NOT_CONTAINED",
            Self::NoKeeper { .. } => "COPY_NO_KEEPER",
        }
    }

    /// What to do about it.
    pub fn hint(&self) -> &str {
        match self {
            Self::TooLate => "No action is needed: the replica starts with the next lease",
            Self::NotExecuted { error, .. } if super::script::BadScript::is_written_as(error) => {
                "Save it as UTF-8 with LF and no byte order mark, and install what its #! names"
            }
            Self::NotExecuted { .. } => "Check the workload's command, and that the file is there and executable",
            Self::NotContained { .. } => "Run the node as root, or allow what this host has refused",
            Self::NoKeeper { .. } => "Check the memory, the disk and the number of processes of this host",
            Self::NotSetUp { hint, .. } => hint,
        }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLate => f.write_str("the replica was not started: its lease ends too soon"),
            Self::NotExecuted { program, error } => write!(f, "could not run {}: {error}", program.display()),
            Self::NotContained { tried } => {
                f.write_str("this host cannot contain a replica's processes")?;
                tried.iter().try_for_each(|(kind, error)| write!(f, "; {kind}: {error}"))
            }
            Self::NoKeeper { error } => write!(f, "the replica's keeper did not start it: {error}"),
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

/// What a keeper leaves on disk while the replica runs, so that the next node finds both.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeeperRecord {
    pub label: ReplicaLabel,
    /// Of which boot it is: nothing outlives one.
    pub(super) boot: String,
    pub(super) keeper: ProcessIdentity,
    /// The replica's first process.
    pub(super) first: ProcessIdentity,
    pub(super) containment: ContainmentKind,
    pub(super) group: Option<PathBuf>,
    /// Those in force.
    pub(super) limits: Limits,
    /// Keepers of release 0.1.0 ignore every [`Request`].
    #[serde(default)]
    pub(super) takes_requests: bool,
    /// Keepers of release 0.2.0 ignore [`Action::Command`].
    #[serde(default)]
    pub(super) takes_commands: bool,
    /// Keepers of earlier releases ignore every [`Pause`].
    #[serde(default)]
    pub(super) takes_pauses: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) containers: Option<ContainerRecord>,
}

/// What a keeper knows of a replica that consists of containers. On disk it stays as it was at the keeper's start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ContainerRecord {
    pub(super) enclosure: Enclosure,
    /// The ids of the containers if they are an original, and otherwise empty.
    pub(super) original: Vec<String>,
    /// Those that the workload asks for.
    pub(super) limits: Limits,
    /// Whether the node has said that it has started all of them.
    pub(super) is_started: bool,
    /// Why a container would outlive the keeper.
    pub(super) untied: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) project: Option<postroad_actors::ports::fence::HeldProject>,
}

/// A message as a line.
pub(super) fn line(message: &impl Serialize) -> String {
    let mut line = serde_json::to_string(message).expect("messages are plain data with text as keys");
    line.push('\n');
    line
}

/// A line as a message; nothing if a newer release has sent what this one does not know.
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
    fn an_older_keeper_starts_only_a_replica_without_a_setup() {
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
    fn orders_keep_their_form_beside_requests() {
        for order in [Order::Extend(DEADLINE), Order::Stop, Order::Release, Order::StopTimeout(Duration::MAX)] {
            let found = read::<FromNode>(&line(&order));
            assert!(matches!(found, Some(FromNode::Order(found)) if found == order), "{order:?}");
        }
        let request = line(&Request { request: u64::MAX, action: Action::Reload(ProcessSignal::Hup) });
        assert!(matches!(read::<FromNode>(&request), Some(FromNode::Request(Request { request: u64::MAX, .. }))));
        assert_eq!(read::<Order>(&request), None, "an older keeper ignores it");
    }
}
