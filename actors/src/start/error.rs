//! The error type for node startup, with a code and a message for each cause.

use std::fmt;

use postroad_raft::ConsensusError;
use postroad_store::StoreError;

use crate::identity::IdentityError;

/// Why a node did not start.
#[derive(Debug)]
pub enum StartError {
    /// Its stored identity is not usable.
    Identity(IdentityError),
    /// The Raft group's member did not start.
    Consensus(ConsensusError),
    /// A socket could not be opened.
    Socket {
        /// The socket's purpose and address.
        what: String,
        reason: String,
    },
    /// The replicas running on this host could not be discovered.
    Replicas(String),
    /// The tree did not start.
    Tree(String),
}

impl StartError {
    /// The stable code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Identity(error) => error.code(),
            Self::Consensus(error) => error.code().as_str(),
            Self::Socket { .. } => "SOCKET",
            Self::Replicas(_) => "COPIES",
            Self::Tree(_) => "TREE",
        }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity(error) => error.fmt(f),
            Self::Consensus(error) => error.fmt(f),
            Self::Socket { what, reason } => {
                write!(f, "cannot open {what}: {reason}. Free the address, or configure a different one")
            }
            Self::Replicas(reason) => {
                write!(
                    f,
                    "cannot determine which workloads are running on this host: {reason}. Check the data directory"
                )
            }
            Self::Tree(reason) => write!(f, "the node's actors failed to start: {reason}"),
        }
    }
}

impl std::error::Error for StartError {}

impl From<StoreError> for StartError {
    fn from(error: StoreError) -> Self {
        Self::Identity(IdentityError::Store(error))
    }
}

impl From<IdentityError> for StartError {
    fn from(error: IdentityError) -> Self {
        Self::Identity(error)
    }
}
