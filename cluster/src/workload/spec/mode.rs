//! Workload modes and their properties. The mode is derived from the stored policy, and is not stored itself.

/// How many replicas of a workload may run at a time.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// At most one replica, regardless of failures.
    Strict,
    /// One replica, which may overlap with its successor.
    Available,
    /// Several replicas, each on a different node.
    Replicated,
}

/// How the nodes that run a workload's replicas are chosen.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheduling {
    /// Relays vote on a lease, and its holder runs the only replica.
    Lease,
    /// The leader places each replica on a node.
    Placements,
}

impl Mode {
    /// Derives the mode from these two fields of a policy or a status.
    #[must_use]
    pub const fn new(replicas: u32, available_mode: bool) -> Self {
        match (available_mode, replicas) {
            (true, _) => Self::Available,
            (false, 0 | 1) => Self::Strict,
            (false, _) => Self::Replicated,
        }
    }

    #[must_use]
    pub const fn scheduling(self) -> Scheduling {
        match self {
            Self::Strict => Scheduling::Lease,
            Self::Available | Self::Replicated => Scheduling::Placements,
        }
    }

    /// Whether relays have to vote on which node runs the replica.
    #[must_use]
    pub const fn needs_lease(self) -> bool {
        match self.scheduling() {
            Scheduling::Lease => true,
            Scheduling::Placements => false,
        }
    }

    /// Whether a new replica may start before the one that it replaces has stopped.
    #[must_use]
    pub const fn allows_overlap(self) -> bool {
        match self {
            Self::Strict => false,
            Self::Available | Self::Replicated => true,
        }
    }

    /// Whether an operator can move the workload by naming one node.
    #[must_use]
    pub const fn can_be_moved(self) -> bool {
        match self {
            Self::Strict | Self::Available => true,
            Self::Replicated => false,
        }
    }
}
