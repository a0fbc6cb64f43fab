//! The machines of the lease simulation: drifting clocks, voters, agents, and replicas with their keepers.

use postroad_cluster::{
    id::NodeId,
    workload::lease::{
        Epoch, LeasePolicy, VoterId,
        claimant::Claimant,
        keeper::Keeper,
        voter::{VoteRecord, Voter},
    },
};
use postroad_core::time::MonotonicTime;

use super::world::Work;

/// A clock that runs slightly faster or slower than simulated time. Times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct DriftingClock {
    /// A reference point in simulated time. `shown` is what the clock read at that point.
    world: u64,
    shown: u64,
    /// The rate error, in parts per million.
    error: i64,
}

impl DriftingClock {
    pub(super) const fn new(world: u64, shown: u64, error: i64) -> Self {
        Self { world, shown, error }
    }

    pub(super) const fn now(&self, world: u64) -> MonotonicTime {
        let passed = (world - self.world) as i128;
        MonotonicTime(self.shown + (passed * (1_000_000 + self.error as i128) / 1_000_000) as u64)
    }

    /// Changes the clock's rate, and sets it back by `lost`, the time that it failed to count.
    pub(super) const fn adjust(&mut self, world: u64, error: i64, lost: u64) {
        self.shown = self.now(world).0.saturating_sub(lost);
        self.world = world;
        self.error = error;
    }

    /// Returns the simulated time at which the clock will read `shown`.
    pub(super) const fn when(&self, shown: MonotonicTime) -> u64 {
        let left = shown.0.saturating_sub(self.shown) as u128;
        self.world + (left * 1_000_000 / (1_000_000 + self.error) as u128) as u64 + 1
    }
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) clock: DriftingClock,
    /// When the machine was paused, or `None` if it is not paused.
    pub(super) paused_since: Option<u64>,
    /// When the machine last resumed.
    pub(super) woke: u64,
    /// The work that is waiting for the machine to resume.
    pub(super) backlog: Vec<Work>,
}

/// A relay, which votes while its snapshot lists it as a voter.
#[derive(Debug)]
pub(super) struct VoterProcess {
    pub(super) machine: usize,
    pub(super) id: VoterId,
    pub(super) is_up: bool,
    /// The policy in its snapshot.
    pub(super) policy: LeasePolicy,
    /// `None` while the relay is down or is not a voter.
    pub(super) running: Option<Voter>,
    pub(super) disk: Option<VoteRecord>,
    /// When the relay's last write will reach the disk.
    pub(super) disk_busy_until: u64,
}

impl VoterProcess {
    pub(super) fn crash(&mut self) {
        self.is_up = false;
        self.running = None;
    }
}

/// A node that may run the replica.
#[derive(Debug)]
pub(super) struct NodeProcess {
    pub(super) machine: usize,
    pub(super) id: NodeId,
    /// `None` while the agent is down.
    pub(super) agent: Option<Claimant>,
    /// How many times the agent has started. Events for an earlier instance are dropped.
    pub(super) run: u64,
    /// What the agent has on disk.
    pub(super) asked: Epoch,
    pub(super) policy: LeasePolicy,
    pub(super) replica: Option<ReplicaProcess>,
}

/// A replica, from the launch of its keeper until the keeper has proved that no process is left.
#[derive(Debug)]
pub(super) struct ReplicaProcess {
    pub(super) epoch: Epoch,
    /// `None` until the keeper has started.
    pub(super) keeper: Option<Keeper>,
    /// The number of the keeper's last timer.
    pub(super) timer: u64,
    /// Whether the replica stops when it is asked to.
    pub(super) stops_gracefully: bool,
    pub(super) is_dying: bool,
    /// When the kernel kills the keeper, by the machine's clock.
    pub(super) kill_timer: MonotonicTime,
    /// The work that is queued while the keeper is stopped by a signal.
    pub(super) backlog: Option<Vec<Work>>,
}

impl ReplicaProcess {
    pub(super) const fn new(epoch: Epoch, stops_gracefully: bool) -> Self {
        let kill_timer = MonotonicTime::NEVER;
        Self { epoch, keeper: None, timer: 0, stops_gracefully, is_dying: false, kill_timer, backlog: None }
    }

    /// Whether any process of the workload is running.
    pub(super) const fn runs(&self) -> bool {
        self.keeper.is_some()
    }
}
