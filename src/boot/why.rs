//! The reasons why a node stops.

use postroad_host::output::errors::Failure;

pub(super) enum StopReason {
    Signal(&'static str),
    Left,
    Removed,
    Ended(String),
    Unconnected(Failure),
}

impl StopReason {
    pub(super) fn as_str(&self) -> &str {
        match self {
            Self::Signal(name) => name,
            Self::Left => "it left the cluster",
            Self::Removed => "it was removed from the cluster",
            Self::Unconnected(_) => "it never connected",
            Self::Ended(how) => how,
        }
    }
}
