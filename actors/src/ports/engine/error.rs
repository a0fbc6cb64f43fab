//! The errors of a container engine.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An error from the engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineError {
    pub kind: EngineErrorKind,
    /// What happened and, if known, what to do. Never contains a secret.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineErrorKind {
    /// The request was not sent, or something that it needs is temporarily unavailable.
    Unavailable,
    /// The engine did not respond. It may have executed the request, or may still do so.
    Unanswered,
    /// The engine has no such container or image.
    Missing,
    /// The request is invalid, or the engine rejected it.
    Refused,
}

impl EngineError {
    pub fn new(kind: EngineErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(EngineErrorKind::Refused, message)
    }

    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(EngineErrorKind::Unavailable, message)
    }

    /// Whether the error is unrelated to the workload. Such an error delays an operation but does not fail a replica.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self.kind, EngineErrorKind::Unavailable | EngineErrorKind::Unanswered)
    }
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for EngineError {}
