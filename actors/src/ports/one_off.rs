//! Types for one-offs. A one-off is a process or container that runs a single command with a revision's settings. Like
//! a replica, it has its own keeper, and therefore a deadline.

use std::sync::Arc;

use postroad_cluster::workload::lease::Epoch;

use super::{
    command::{CommandFuture, CommandRequest, StartedCommand},
    engine::Container,
    replica::{ReplicaHandle, ReplicaStart},
};

/// Epochs below this value identify one-offs. A replica's epoch starts with a log index, which is never 0.
pub const EPOCHS_END: Epoch = Epoch::of_voters(1);

#[must_use]
pub const fn is_one_off(epoch: Epoch) -> bool {
    epoch.0 < EPOCHS_END.0
}

#[derive(Clone, Debug)]
pub struct OneOffStart {
    /// The one-off's settings. The epoch in them serves only as its name.
    pub own: ReplicaStart,
    /// The value of `POSTROAD_EPOCH` for the command: the epoch of the replica that it runs alongside, if any.
    pub epoch: Epoch,
    /// The containers of that replica, if it is a project.
    pub neighbors: Vec<Container>,
    pub request: CommandRequest,
}

/// A one-off whose keeper is running, but whose command has not started yet.
pub struct OneOff {
    /// The keeper outlives the command until it is told to stop. Any leftovers on the engine are then removed.
    pub keeper: Arc<dyn ReplicaHandle>,
    pub start: CommandFuture<StartedCommand>,
}
