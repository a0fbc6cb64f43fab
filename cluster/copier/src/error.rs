//! The copier's error type.

use std::io;

use serde::{Deserialize, Serialize};

/// The reason that an operation failed. Every variant displays as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// A root is missing, or is not the one that the host has recorded.
    #[error("{0}")]
    Lost(String),
    /// A root contains files that are not part of a copy and have not been discarded.
    #[error("{0}")]
    Occupied(String),
    /// The peer knows of this higher term.
    #[error("the data's ownership has moved on to term {0}")]
    Superseded(u64),
    /// The data cannot be copied correctly, either at all or to that host.
    #[error("{0}")]
    Unsound(String),
    #[error("{0}")]
    NoRoom(String),
    /// The last pass did not finish within the maximum pause.
    #[error("{0}")]
    PauseTooShort(String),
    /// A transient failure. A retry may succeed.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn from_io(action: &str, what: &str, error: &io::Error) -> Self {
        let message = format!("cannot {action} {what}: {error}");
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoRoom(message),
            io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied => Self::Unsound(message),
            _ => Self::Failed(message),
        }
    }

    /// The error for a protocol violation by the peer.
    pub(crate) fn protocol_violation(what: &str) -> Self {
        Self::Failed(format!("the other host sent {what}"))
    }

    pub(crate) fn map_message(mut self, map: impl FnOnce(&str) -> String) -> Self {
        match &mut self {
            Self::Superseded(_) => {}
            Self::Lost(text)
            | Self::Occupied(text)
            | Self::Unsound(text)
            | Self::NoRoom(text)
            | Self::PauseTooShort(text)
            | Self::Failed(text) => *text = map(text),
        }
        self
    }
}
