//! Leases, which guarantee that at most one node runs a workload's replica, regardless of failures.
//!
//! Each voter promises a node that it will support no other node for a few seconds. The node that has promises from a
//! majority holds the lease, and renews it continuously. Control nodes are not involved, so a replica can fail over
//! while all of them are down. Safety rests on three rules:
//!
//! 1. The holder measures a promise from the time at which it *sent the request*.
//! 2. A voter never shortens a promise.
//! 3. The holder sends back a voter's own timestamp (a [`Mark`]) to show that a majority confirmed the holder after
//!    that time.
//!
//! | Role | Module |
//! |---|---|
//! | A voter: a relay, or a candidate | [`voter`] |
//! | A node that requests or holds the lease | [`claimant`], which tracks the responses in [`promises`] |
//! | The watchdog process that stops the replica in time | [`keeper`] |
//!
//! Only durations and these opaque timestamps are sent over the network. A timestamp is compared only with the clock
//! that it came from, and that clock keeps running while the machine is suspended. Each node and voter gets the policy
//! from its own snapshot, and messages carry only the policy's revision. `simulations lease` checks for duplicate
//! replicas in random simulation runs.

use core::time::Duration;
use std::collections::BTreeSet;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;

pub mod claimant;
pub mod keeper;
pub mod promises;
pub mod voter;

/// The fencing token for one replica start. Later starts have higher epochs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The lowest epoch for a version of the voter set. It is higher than every epoch of earlier versions.
    #[must_use]
    pub const fn of_voters(version: u32) -> Self {
        Self((version as u64) << 32)
    }

    /// The version of the voter set in which this epoch started.
    #[must_use]
    pub const fn voters_version(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// The next epoch.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// A voter, identified by its store. A relay that has lost its disk is a different voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VoterId(pub u64);

impl VoterId {
    /// The voter ID of a relay. The node ID is stored together with the promises, so a relay that has lost its disk
    /// rejoins as a different node.
    #[must_use]
    pub const fn of(relay: NodeId) -> Self {
        Self(relay.0)
    }

    #[must_use]
    pub const fn relay(self) -> NodeId {
        NodeId(self.0)
    }
}

/// A timestamp on a voter's own clock. Only that voter interprets it; other nodes send it back unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// A random number chosen when the voter starts. Marks from earlier starts are ignored.
    pub start: u64,
    /// The time on the voter's clock.
    pub at: MonotonicTime,
}

/// The maximum tolerated clock drift, in parts per thousand. A quartz clock drifts by 0.1.
const CLOCK_ERROR_PER_MILLE: u32 = 1;

/// The margin for rounding and for reading a clock.
const CLOCK_READ_ERROR: Duration = Duration::from_millis(50);

/// The timing of a lease: how long promises last, and how long it takes to stop a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// How long a promise lasts.
    pub duration: Duration,
    /// How long a replica has to exit gracefully when its lease is lost.
    pub grace: Duration,
    /// How long killing the replica may take.
    pub kill: Duration,
    /// The time between two renewals.
    pub interval: Duration,
}

impl Terms {
    /// Failover takes about 8 s after a crash, and voters may be unreachable for 3 s.
    pub const FAST: Self = Self::new(8_000, 2_000, 2_000, 500);
    /// Failover takes about 15 s after a crash, and voters may be unreachable for 7 s.
    pub const NORMAL: Self = Self::new(15_000, 5_000, 2_000, 1_000);
    /// Failover takes about 40 s after a crash, and voters may be unreachable for 25 s.
    pub const SLOW: Self = Self::new(40_000, 10_000, 3_000, 2_000);

    const fn new(duration: u64, grace: u64, kill: u64, interval: u64) -> Self {
        Self {
            duration: Duration::from_millis(duration),
            grace: Duration::from_millis(grace),
            kill: Duration::from_millis(kill),
            interval: Duration::from_millis(interval),
        }
    }

    /// How long the holder may rely on a promise, measured on its own clock from when it sent the request.
    #[must_use]
    pub fn usable(&self) -> Duration {
        let slow = self.duration * (1_000 - CLOCK_ERROR_PER_MILLE) / (1_000 + CLOCK_ERROR_PER_MILLE);
        slow.saturating_sub(CLOCK_READ_ERROR)
    }

    /// How long it takes to stop a replica.
    #[must_use]
    pub fn ending(&self) -> Duration {
        self.grace + self.kill
    }

    /// Checks that a holder keeps its lease despite some lost messages, and that a stop takes at least as long as
    /// relays need to notice a paused host.
    ///
    /// # Errors
    /// Returns a description of what must be changed and why.
    pub fn check(&self) -> Result<(), String> {
        let silence = self.usable().saturating_sub(self.ending());
        let needed = self.interval * RENEWALS_MIN + CLOCK_READ_ERROR * 6;
        if silence < needed {
            return Err(format!(
                "the lease holder would stop after {} ms without a response, but {RENEWALS_MIN} renewals take {} ms",
                silence.as_millis(),
                needed.as_millis()
            ));
        }
        if self.ending() < ENDING_MIN {
            return Err(format!(
                "the replica would be stopped within {} ms, but relays need {} ms to detect a paused host",
                self.ending().as_millis(),
                ENDING_MIN.as_millis()
            ));
        }
        Ok(())
    }
}

/// The number of consecutive renewals that may fail before the holder stops.
const RENEWALS_MIN: u32 = 6;

/// The minimum time allowed for stopping a replica. A host that pauses for less than this keeps its sessions, so a
/// relay on that host could still serve an old replica.
const ENDING_MIN: Duration = Duration::from_secs(4);

/// The replicated configuration of a lease. Each change creates a new revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePolicy {
    /// Increases with each change.
    pub revision: u64,
    pub terms: Terms,
    /// The voters. They are added or removed one at a time.
    pub voters: BTreeSet<VoterId>,
    /// The revision in which the voters last changed, or in which a stopped workload started. It forms the high bits of
    /// each epoch.
    pub voters_version: u32,
    /// The nodes that may run the replica, in order of preference.
    pub candidates: Vec<NodeId>,
    pub wanted: Wanted,
}

/// The desired state of a workload's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Wanted {
    /// Running on any of the candidates.
    Running,
    /// Starting on this node only.
    OnlyOn(NodeId),
    /// Not running.
    Stopped,
}

impl LeasePolicy {
    /// Whether the node may start a replica and keep it running.
    #[must_use]
    pub fn admits(&self, node: NodeId) -> bool {
        match self.wanted {
            Wanted::Running => self.candidates.contains(&node),
            Wanted::OnlyOn(only) => only == node,
            Wanted::Stopped => false,
        }
    }

    /// The number of voters that form a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The node that a majority currently supports, according to the voters' poll responses.
    #[must_use]
    pub fn holder(&self, shown: &[VoterView]) -> Option<NodeId> {
        let supported = || shown.iter().filter(|view| !view.left.is_zero()).filter_map(|view| view.holder);
        supported().find(|node| supported().filter(|other| other == node).count() >= self.majority())
    }
}

/// A node's statement that the replica of this epoch has stopped or never started, and will never run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub node: NodeId,
    pub epoch: Epoch,
}

/// A node's request for a voter's promise, either for an election or for a renewal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Ask {
    /// The revision of the policy that the node knows.
    pub revision: u64,
    pub node: NodeId,
    /// The epoch of its replica.
    pub epoch: Epoch,
    /// Identifies the request in the response.
    pub round: u64,
    /// True for an election, when the replica is not running yet.
    pub is_first: bool,
    /// The requested duration of the promise.
    pub span: Duration,
    /// The part of the promise that the holder relies on for serving. Zero once the holder is stopping its replica.
    pub usable: Duration,
    /// The latest timestamp from this voter after which a majority confirmed the holder. With it, the holder can regain
    /// the promise of a voter that has since voted in a failed election.
    pub covered: Option<Mark>,
}

impl Ask {
    /// Whether the holder knows that its replica is no longer wanted, and renews only until the replica has stopped.
    #[must_use]
    pub const fn is_stopping(&self) -> bool {
        self.usable.is_zero()
    }
}

/// A voter's response to an [`Ask`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The epoch of the request.
    pub epoch: Epoch,
    pub round: u64,
    /// When the voter decided.
    pub mark: Mark,
    /// The decision.
    pub reply: Reply,
}

/// A voter's decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Reply {
    /// The promise is granted.
    Yes,
    /// Another node has the promise, for at least `left`.
    Held { left: Duration },
    /// The voter has seen a newer epoch.
    Lower {
        /// The highest epoch that the voter has seen.
        highest: Epoch,
    },
    /// The node knows an older policy than the voter, and has to wait for its next snapshot.
    Outdated,
    /// The voter knows an older policy than the node, and has to wait for its next snapshot.
    Behind,
    /// The policy does not let this node start a replica.
    Closed,
}

/// A voter's response to a poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct VoterView {
    /// The revision of the policy that it has on disk.
    pub revision: u64,
    /// The node that has the voter's promise, or had it last.
    pub holder: Option<NodeId>,
    /// The remaining duration of the promise.
    pub left: Duration,
    /// The highest epoch that it has seen.
    pub highest: Epoch,
}

#[cfg(test)]
mod tests;
