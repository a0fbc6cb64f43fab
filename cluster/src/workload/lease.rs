//! The lease of a workload: whatever fails, at most one node runs its replica.
//!
//! Voters promise a node for some seconds that they support no other; a node with a majority of promises holds the
//! lease and renews it all the time. Control nodes take no part, so a replica moves on while all of them are down.
//! Three rules carry the proof: the holder counts a promise from when it *asked*, a voter never shortens one, and a
//! [`Mark`] shows a voter which of its answers a majority has confirmed since.
//!
//! | role | where |
//! |---|---|
//! | a voter: a relay, or a candidate | [`voter`] |
//! | a node that wants the lease, or holds it | [`claimant`], with what it was promised in [`promises`] |
//! | the process beside the replica, which stops it in time | [`keeper`] |
//!
//! Only durations and marks cross the network. A time is compared only with the clock that it was read from, and that
//! clock runs while the machine sleeps. Each node and voter has the policy from its own snapshot, and messages name
//! only its revision. `simulations lease` looks for two replicas in random worlds.

use core::time::Duration;
use std::collections::BTreeSet;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;

pub mod claimant;
pub mod keeper;
pub mod promises;
pub mod voter;

/// The fencing token of one start of a replica. Later starts have higher epochs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The lowest epoch of a set of voters. It is higher than every epoch of earlier sets.
    #[must_use]
    pub const fn of_voters(version: u32) -> Self {
        Self((version as u64) << 32)
    }

    /// The set of voters that it began with.
    #[must_use]
    pub const fn voters_version(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// The next one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// A voter, identified by its store. A relay that has lost its disk is a different voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VoterId(pub u64);

impl VoterId {
    /// A relay as a voter. Its number is kept with its promises: one that has lost its disk joins again, as another
    /// node.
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

/// How much faster or slower than true time a clock may run, in parts per thousand. Quartz is off by 0.1.
const CLOCK_ERROR_PER_MILLE: u32 = 1;

/// The margin for rounding and for reading a clock.
const CLOCK_READ_ERROR: Duration = Duration::from_millis(50);

/// How long promises last, and how a replica is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// How long a promise lasts.
    pub duration: Duration,
    /// How long a replica has to stop by itself when its lease is lost.
    pub grace: Duration,
    /// How long it may take to kill it.
    pub kill: Duration,
    /// The time between two renewals.
    pub interval: Duration,
}

impl Terms {
    /// The next replica starts some 8 s after a crash; voters may be silent for 3 s.
    pub const FAST: Self = Self::new(8_000, 2_000, 2_000, 500);
    /// The next replica starts some 15 s after a crash; voters may be silent for 7 s.
    pub const NORMAL: Self = Self::new(15_000, 5_000, 2_000, 1_000);
    /// The next replica starts some 40 s after a crash; voters may be silent for 25 s.
    pub const SLOW: Self = Self::new(40_000, 10_000, 3_000, 2_000);

    const fn new(duration: u64, grace: u64, kill: u64, interval: u64) -> Self {
        Self {
            duration: Duration::from_millis(duration),
            grace: Duration::from_millis(grace),
            kill: Duration::from_millis(kill),
            interval: Duration::from_millis(interval),
        }
    }

    /// How long the holder may rely on a promise, measured on its own clock from when it asked.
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

    /// Checks that a holder keeps its lease through some lost messages, and that a stop takes at least as long as
    /// relays need to notice a paused host.
    ///
    /// # Errors
    /// What must be changed, and why.
    pub fn check(&self) -> Result<(), String> {
        let silence = self.usable().saturating_sub(self.ending());
        let needed = self.interval * RENEWALS_MIN + CLOCK_READ_ERROR * 6;
        if silence < needed {
            return Err(format!(
                "a holder would stop after {} ms without answers, less than {RENEWALS_MIN} renewals take ({} ms)",
                silence.as_millis(),
                needed.as_millis()
            ));
        }
        if self.ending() < ENDING_MIN {
            return Err(format!(
                "the replica would be stopped within {} ms; relays notice a paused host only after {} ms",
                self.ending().as_millis(),
                ENDING_MIN.as_millis()
            ));
        }
        Ok(())
    }
}

/// Renewals that may fail in a row before the holder stops.
const RENEWALS_MIN: u32 = 6;

/// The shortest time in which a replica may be stopped. A host that pauses for less keeps its sessions, so a relay on
/// it could still serve an old replica.
const ENDING_MIN: Duration = Duration::from_secs(4);

/// What the cluster has agreed on for a lease. Each change is a new revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePolicy {
    /// Grows with each change.
    pub revision: u64,
    pub terms: Terms,
    /// Who votes. One is added or removed at a time.
    pub voters: BTreeSet<VoterId>,
    /// The revision in which the voters last changed, or in which a stopped workload started. It is the leading part of
    /// each epoch.
    pub voters_version: u32,
    /// The nodes that may run the replica, the preferred one first.
    pub candidates: Vec<NodeId>,
    pub wanted: Wanted,
}

/// What the cluster wants of a workload's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Wanted {
    /// That it runs on one of the candidates.
    Running,
    /// That it starts on this node, and on no other.
    OnlyOn(NodeId),
    /// That it does not run.
    Stopped,
}

impl LeasePolicy {
    /// Whether the node may start a replica, and keep one.
    #[must_use]
    pub fn admits(&self, node: NodeId) -> bool {
        match self.wanted {
            Wanted::Running => self.candidates.contains(&node),
            Wanted::OnlyOn(only) => only == node,
            Wanted::Stopped => false,
        }
    }

    /// How many voters are a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The node that a majority supports now, by what each voter has shown.
    #[must_use]
    pub fn holder(&self, shown: &[VoterView]) -> Option<NodeId> {
        let supported = || shown.iter().filter(|view| !view.left.is_zero()).filter_map(|view| view.holder);
        supported().find(|node| supported().filter(|other| other == node).count() >= self.majority())
    }
}

/// A node's statement that no replica of this epoch runs or will ever run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub node: NodeId,
    pub epoch: Epoch,
}

/// A node's request for a voter's promise, the first one or its renewal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Ask {
    /// The revision of the policy that the node knows.
    pub revision: u64,
    pub node: NodeId,
    /// The epoch of its replica.
    pub epoch: Epoch,
    /// Names the request in the answer.
    pub round: u64,
    /// Whether the replica is to be started, and does not run yet.
    pub is_first: bool,
    /// How long the promise is to last.
    pub span: Duration,
    /// The part of a promise on which the holder relies to serve; zero once it stops its replica.
    pub usable: Duration,
    /// The voter's newest mark after which a majority has confirmed the holder.
    pub covered: Option<Mark>,
}

impl Ask {
    /// Whether the holder knows that its replica is not wanted, and renews only until that has stopped.
    #[must_use]
    pub const fn is_stopping(&self) -> bool {
        self.usable.is_zero()
    }
}

/// A voter's answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The epoch of the request.
    pub epoch: Epoch,
    pub round: u64,
    /// When it was decided.
    pub mark: Mark,
    /// The decision.
    pub reply: Reply,
}

/// A voter's decision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Reply {
    /// The promise.
    Yes,
    /// Another node has the promise, for at least `left`.
    Held { left: Duration },
    /// There was a newer epoch.
    Lower {
        /// The highest one.
        highest: Epoch,
    },
    /// The node knows an older policy than the voter, and has to wait for its next snapshot.
    Outdated,
    /// The voter knows an older policy than the node, and has to wait for its next snapshot.
    Behind,
    /// The policy does not let this node start a replica.
    Closed,
}

/// A voter's answer to a poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct VoterView {
    /// The revision of the policy that it has on disk.
    pub revision: u64,
    /// Who has its promise, or had it last.
    pub holder: Option<NodeId>,
    /// How long the promise still lasts.
    pub left: Duration,
    /// The highest epoch that it has seen.
    pub highest: Epoch,
}

#[cfg(test)]
mod tests;
