//! The error type for node startup, with a code and a message for each cause.

use postroad_raft::ConsensusError;
use postroad_store::StoreError;

use crate::identity::IdentityError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its stored identity is not usable.
    #[error("{0}")]
    Identity(IdentityError),
    /// The Raft group's member did not start.
    #[error("{0}")]
    Consensus(ConsensusError),
    /// A socket could not be opened.
    #[error("cannot open {what}: {reason}. Free the address, or configure a different one")]
    Socket {
        /// The socket's purpose and address.
        what: String,
        reason: String,
    },
    /// The replicas running on this host could not be discovered.
    #[error("cannot determine which workloads are running on this host: {0}. Check the data directory")]
    Replicas(String),
    /// The tree did not start.
    #[error("the node's actors failed to start: {0}")]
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
