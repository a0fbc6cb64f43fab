//! The types used by supervision: restart policies, exit reasons, events and effects.

use core::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{behavior::DeliveryClass, time::MonotonicTime};

/// The restart policy, which determines whether a child is restarted when it exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    /// Always.
    Permanent,
    /// Only after a failure. A child that exits normally is removed.
    Transient,
    /// Never. A child that exits is removed.
    Temporary,
}

/// Which children are restarted when a child fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// Only the child.
    OneForOne,
    /// The child and all children that were started after it, because they depend on it.
    RestForOne,
}

/// How a child is supervised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// When the child is restarted.
    pub restart: Restart,
    /// Which other children are restarted with it.
    pub strategy: Strategy,
    /// How long a stop may take before the child is killed.
    pub stop_within: Duration,
}

/// Why a child exited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// The child stopped on its own or was asked to stop.
    Normal,
    Killed,
    /// The child failed or could not start. Holds the error message.
    Failed(String),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Normal => "ended normally",
            Self::Killed => "killed",
            Self::Failed(error) => error,
        })
    }
}

/// The lifecycle phase of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Not running, with no start or restart in progress.
    Idle,
    /// Asked to start.
    Starting,
    /// Running.
    Up { since: MonotonicTime },
    /// Asked to stop.
    Stopping {
        /// Whether the stop timed out and the child has been killed.
        killed: bool,
    },
    /// Failed and waiting to be restarted.
    Waiting {
        /// When the backoff ends.
        until: MonotonicTime,
    },
}

/// The events of a supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// Start the initial children.
    Begin,
    /// Add a child, which starts after all others.
    Add {
        /// The child's ID, which is unique within this supervisor.
        id: String,
        /// How it is supervised.
        rule: Rule,
    },
    /// Stop and remove a child.
    Remove { id: String },
    /// A child has started.
    Started {
        id: String,
        /// The run number from [`Effect::Start`].
        run: u64,
    },
    /// A child has exited or could not start.
    Exited {
        id: String,
        /// The run that ended.
        run: u64,
        exit: Exit,
    },
    /// The backoff before a restart has elapsed.
    Due {
        /// The child's id.
        id: String,
        /// The run that had failed.
        run: u64,
    },
    /// A child took too long to stop, or to exit after it was killed.
    Overdue { id: String, run: u64 },
    /// Stop all children in reverse order, then exit.
    Stop,
}

impl crate::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Begin => "begin",
            Self::Add { .. } => "add",
            Self::Remove { .. } => "remove",
            Self::Started { .. } => "started",
            Self::Exited { .. } => "exited",
            Self::Due { .. } => "due",
            Self::Overdue { .. } => "overdue",
            Self::Stop => "stop",
        }
    }

    fn class(&self) -> DeliveryClass {
        if matches!(self, Self::Add { .. }) { DeliveryClass::Request } else { DeliveryClass::Internal }
    }
}

/// The effects of a supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Start the child; [`Event::Started`] or [`Event::Exited`] follows.
    Start {
        id: String,
        /// The number of this run.
        run: u64,
    },
    /// Ask the child to stop; [`Event::Exited`] follows.
    Stop { id: String, run: u64 },
    /// Kill the child and everything under it.
    Kill { id: String, run: u64 },
    /// Record that the child failed and will be restarted, and schedule [`Event::Due`].
    Restart {
        id: String,
        /// The run that failed.
        run: u64,
        /// How it ended.
        exit: Exit,
        /// The delay before the restart.
        backoff: Duration,
        /// When to send [`Event::Due`].
        at: MonotonicTime,
    },
    /// Send [`Event::Overdue`] at the given time, unless the run has ended.
    OverdueAt {
        /// The child's id.
        id: String,
        run: u64,
        at: MonotonicTime,
    },
    /// Remove the child permanently.
    Forget {
        id: String,
        /// How it ended.
        exit: Exit,
    },
    /// The initial startup is complete: every child that can start has been started.
    Ready,
    /// Exit normally, because all children have exited after [`Event::Stop`].
    Finish,
    /// Escalate to the parent supervisor. There were too many restarts, and all children have exited.
    FailUpwards {
        /// The error message for the parent.
        reason: String,
    },
}
