//! The errors of the control plane. Each has a stable code and a message that gives the cause and the next step.

use std::fmt;

use postroad_cluster::{
    id::NodeId,
    limits,
    refusal::{Code, Refusal, code},
};
use postroad_store::StoreError;

/// Why a member cannot start or create a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsensusError {
    /// The store failed.
    Store(StoreError),
    /// The timeouts or retention settings are invalid.
    Options { found: String },
    /// The data on disk is inconsistent.
    Corrupt { found: String },
    /// This member already belongs to a group.
    AlreadyFounded,
    /// The member has stopped.
    Stopped { why: String },
}

impl ConsensusError {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::Store(error) => error.code(),
            Self::Options { .. } => code::CONTROL_OPTIONS_INVALID,
            Self::Corrupt { .. } => code::CONTROL_LOG_CORRUPT,
            Self::AlreadyFounded => code::CONTROL_ALREADY_FOUNDED,
            Self::Stopped { .. } => code::CONTROL_STOPPED,
        }
    }
}

impl From<StoreError> for ConsensusError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl fmt::Display for ConsensusError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => error.fmt(f),
            Self::Options { found } => write!(f, "the control plane options are invalid: {found}"),
            Self::Corrupt { found } => write!(
                f,
                "the control plane's log and state on this disk are inconsistent: {found}. Remove this control node \
                 using another control node, move its data directory away to keep its projects' files, and join it \
                 again"
            ),
            Self::AlreadyFounded => {
                f.write_str("this node already belongs to a cluster. Use a different data directory for a new cluster")
            }
            Self::Stopped { why } => stopped(f, why),
        }
    }
}

impl std::error::Error for ConsensusError {}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// The command was not proposed, because this member is not the leader or has lost quorum.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The command was not proposed, because too many proposals are pending.
    Busy,
    /// The command was not proposed, because it is too large.
    TooLarge {
        /// Its length in bytes.
        bytes: usize,
    },
    /// The command was not proposed, because the cluster's format level does not support it.
    Level(Refusal),
    /// The command was proposed and may have been committed, or may still be. Check the state before retrying.
    Unknown { found: String },
    /// The member has stopped. The command may have been committed.
    Stopped { why: String },
}

impl ProposeError {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::NotLeader { .. } => code::NO_LEADER,
            Self::Level(refusal) => refusal.code,
            Self::Busy => code::CONTROL_BUSY,
            Self::TooLarge { .. } => code::CONTROL_COMMAND_TOO_LARGE,
            Self::Unknown { .. } => code::OUTCOME_UNKNOWN,
            Self::Stopped { .. } => code::CONTROL_STOPPED,
        }
    }
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader } => not_leader(f, *leader),
            Self::Level(refusal) => write!(f, "{}. {}", refusal.message, refusal.hint),
            Self::Busy => {
                write!(
                    f,
                    "{} changes are already queued for the control plane. Try again later",
                    limits::RAFT_PROPOSALS_MAX
                )
            }
            Self::TooLarge { bytes } => {
                let bytes_max = limits::RAFT_COMMAND_BYTES_MAX;
                write!(
                    f,
                    "the change is {bytes} bytes, which exceeds the limit of {bytes_max}. Split it into smaller changes"
                )
            }
            Self::Unknown { found } => unknown(f, found),
            Self::Stopped { why } => stopped(f, why),
        }
    }
}

impl std::error::Error for ProposeError {}

/// Why a linearizable read failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// No leader is known, or the known leader is no longer the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A quorum did not respond, or this member did not catch up, within [`limits::RAFT_READ_TIMEOUT`].
    Timeout { waited_for: String },
    /// The member has stopped.
    Stopped { why: String },
}

impl ReadError {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::NotLeader { .. } => code::NO_LEADER,
            Self::Timeout { .. } => code::CONTROL_READ_TIMEOUT,
            Self::Stopped { .. } => code::CONTROL_STOPPED,
        }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader } => not_leader(f, *leader),
            Self::Timeout { waited_for } => write!(
                f,
                "timed out after {} s while confirming the latest state with {waited_for}. Check `postroad control \
                 list`, or read this node's local copy of the state",
                limits::RAFT_READ_TIMEOUT.as_secs()
            ),
            Self::Stopped { why } => stopped(f, why),
        }
    }
}

impl std::error::Error for ReadError {}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// Nothing was changed, and the request should go to the leader. A leader that is asked to remove itself also
    /// returns this after it has transferred leadership.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The change was rejected.
    Refused(Refusal),
    /// The change was started and may still complete. Check the membership before retrying.
    Unknown { found: String },
    /// The member has stopped.
    Stopped { why: String },
}

impl ChangeError {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::NotLeader { .. } => code::NO_LEADER,
            Self::Refused(refusal) => refusal.code,
            Self::Unknown { .. } => code::OUTCOME_UNKNOWN,
            Self::Stopped { .. } => code::CONTROL_STOPPED,
        }
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader } => not_leader(f, *leader),
            Self::Refused(refusal) => refusal.fmt(f),
            Self::Unknown { found } => unknown(f, found),
            Self::Stopped { why } => stopped(f, why),
        }
    }
}

impl std::error::Error for ChangeError {}

fn not_leader(f: &mut fmt::Formatter<'_>, leader: Option<NodeId>) -> fmt::Result {
    match leader {
        Some(leader) => write!(f, "this control node is not the leader. Run the command on the leader, {leader}"),
        None => f.write_str(
            "the cluster currently has no leader with a quorum. An election takes a few seconds. Check that a majority \
             of the control nodes are running and can reach each other",
        ),
    }
}

fn unknown(f: &mut fmt::Formatter<'_>, found: &str) -> fmt::Result {
    write!(f, "the outcome is unknown: {found}. The change may still take effect, so check before you try again")
}

fn stopped(f: &mut fmt::Formatter<'_>, why: &str) -> fmt::Result {
    write!(f, "Raft has stopped on this control node: {why}. Restart the node")
}
