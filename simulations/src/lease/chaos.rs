//! Injects faults and concurrent operator changes into the lease simulation.

mod policy;

use std::{collections::BTreeSet, time::Duration};

use postroad_cluster::{
    id::NodeId,
    workload::lease::{
        Epoch, LeasePolicy, Reply, Terms, VoterId, Wanted,
        claimant::{self, Claimant, Phase},
        keeper::Phase::Running,
    },
};
use postroad_core::time::MonotonicTime;
use rand::{RngExt as _, rngs::StdRng};

use super::{
    Defect,
    machine::{DriftingClock, Machine, NodeProcess, ReplicaProcess, VoterProcess},
    world::{MS, World},
};

const RELAYS: usize = 5;
const NODES: usize = 3;

/// The duration of the fault period, and of the quiet period that follows.
const FAULT_PHASE: u64 = 2_400_000 * MS;
const QUIET_PHASE: u64 = 90_000 * MS;

/// A node must hold the lease this long into the quiet period. It covers the promises to a partitioned holder, a
/// restarted voter and one failed attempt.
const HELD_WITHIN: u64 = 60_000 * MS;

/// The clock error in parts per million, which is the maximum that the protocol allows.
const CLOCK_ERROR: i64 = 1_000;

/// The share of messages that arrive many seconds late even in quiet times.
const REORDERED_SHARE: f64 = 0.002;

/// The active faults and the state that the operators want.
#[derive(Debug)]
pub(super) struct Chaos {
    /// The pairs of source and destination machines between which all messages are dropped.
    cuts: BTreeSet<(usize, usize)>,
    loss: f64,
    /// The share of messages that arrive many seconds late, after those that were sent later.
    pub(super) overtaken: f64,
    /// A machine whose incoming messages are delayed, and the delay.
    slow: Option<(usize, u64)>,
    has_pauses: bool,
    policy: LeasePolicy,
    /// The voters of a pending change. Once a majority has stored the change, also the time when the next may start.
    last_voters: Option<(BTreeSet<VoterId>, Option<u64>)>,
    /// Whether the cluster believes that no replica runs, and none will.
    pub(super) is_stopped: bool,
    /// Whether the workload is stopped again right after it starts.
    stops_again: bool,
    /// How far the wall clock was set back, for `Defect::WallClock`.
    pub(super) wall_error: u64,
    /// The last epoch that a node gave back, for `Defect::EpochTwice`.
    pub(super) reverted: Option<(NodeId, Epoch)>,
    /// The replica that has been running during the quiet period.
    calm: Option<Epoch>,
}

impl Chaos {
    pub(super) fn begin(
        rng: &mut StdRng,
        defect: Option<Defect>,
    ) -> (Self, Vec<Machine>, Vec<VoterProcess>, Vec<NodeProcess>) {
        let ids: Vec<VoterId> = (0..RELAYS as u64).map(VoterId).collect();
        let candidates: Vec<NodeId> = (1..=NODES as u64).map(NodeId).collect();
        let policy = LeasePolicy {
            revision: 1,
            terms: Terms::FAST,
            voters: ids[..3].iter().copied().collect(),
            voters_version: 1,
            candidates: candidates.clone(),
            wanted: Wanted::Running,
        };
        let machine = |_| Machine {
            clock: DriftingClock::new(0, rng.random_range(0..1 << 50), rng.random_range(-CLOCK_ERROR..=CLOCK_ERROR)),
            paused_since: None,
            woke: 0,
            backlog: Vec::new(),
        };
        let machines = (0..RELAYS + NODES).map(machine).collect();
        // Some nodes are relays too.
        let together = rng.random_bool(0.3);
        let voter = |(machine, id): (usize, &VoterId)| VoterProcess {
            machine,
            id: *id,
            is_up: false,
            policy: policy.clone(),
            running: None,
            disk: None,
            disk_busy_until: 0,
        };
        let node = |(index, id): (usize, &NodeId)| NodeProcess {
            machine: if together && index == 0 { 0 } else { RELAYS + index },
            id: *id,
            agent: None,
            run: 0,
            asked: Epoch(0),
            policy: policy.clone(),
            replica: None,
        };
        let voters = ids.iter().enumerate().map(voter).collect();
        let nodes = candidates.iter().enumerate().map(node).collect();
        let chaos = Self {
            cuts: BTreeSet::new(),
            loss: 0.0,
            overtaken: REORDERED_SHARE,
            slow: None,
            has_pauses: defect == Some(Defect::ClockSleeps) || rng.random_bool(0.5),
            policy,
            last_voters: None,
            is_stopped: false,
            stops_again: false,
            wall_error: 0,
            reverted: None,
            calm: None,
        };
        (chaos, machines, voters, nodes)
    }

    /// Returns the extra delay for messages to this machine.
    pub(super) fn lateness(&self, to: usize) -> u64 {
        self.slow.filter(|(machine, _)| *machine == to).map_or(0, |(_, late)| late)
    }

    pub(super) fn is_lost(&self, from: usize, to: usize, rng: &mut StdRng) -> bool {
        self.cuts.contains(&(from, to)) || rng.random_bool(self.loss)
    }

    /// Injects a defect into the holder by modifying its state.
    pub(super) fn corrupt(
        &self,
        defect: Option<Defect>,
        agent: &mut Claimant,
        now: MonotonicTime,
        event: &mut claimant::Event,
    ) {
        match (defect, event) {
            (Some(Defect::CountedFromAnswer), claimant::Event::Answered { answer, .. }) => {
                if let Some(round) = agent.promises.rounds.iter_mut().find(|round| round.number == answer.round) {
                    round.sent = now;
                }
            }
            (Some(Defect::NewestAnswer), claimant::Event::Answered { answer, .. }) if answer.reply == Reply::Yes => {
                for voter in &agent.policy.voters {
                    let known = agent.promises.voters.entry(*voter).or_default();
                    known.promised = known.promised.max(Some(answer.round));
                }
            }
            (Some(Defect::EpochTwice), claimant::Event::Written { epoch }) => {
                if let Some((_, again)) = self.reverted.filter(|(node, _)| *node == agent.me)
                    && agent.phase == (Phase::Writing { epoch: *epoch })
                {
                    agent.phase = Phase::Writing { epoch: again };
                    *epoch = again;
                }
            }
            _ => {}
        }
    }
}

impl World {
    /// Injects the next fault, and returns the delay until the one after it.
    pub(super) fn next_chaos(&mut self) -> Option<u64> {
        if self.now >= FAULT_PHASE {
            return self.calm();
        }
        self.change_back();
        self.outcome.faults += 1;
        if std::mem::take(&mut self.chaos.stops_again) {
            self.stop_or_start();
            return Some(self.below_ms(4_000));
        }
        match self.rng.random_range(0..28) {
            0..3 => self.cut(),
            3..5 => (self.chaos.cuts, self.chaos.slow) = Default::default(),
            5 => {
                self.chaos.loss = [0.0, 0.0, 0.05, 0.2, 0.5][self.rng.random_range(0..5)];
                self.chaos.overtaken =
                    [REORDERED_SHARE, REORDERED_SHARE, REORDERED_SHARE, 0.3][self.rng.random_range(0..4)];
            }
            6..9 => {
                let node = self.rng.random_range(0..NODES);
                // Longer promises would hide the planted defects.
                if self.plan.defect.is_none() && self.rng.random_bool(0.3) {
                    self.send_to_agent(node, claimant::Event::Reloading { is_reloading: true });
                } else {
                    self.nodes[node].agent = None;
                }
            }
            9..11 => {
                let voter = self.rng.random_range(0..RELAYS);
                self.voters[voter].crash();
            }
            11 => self.reboot(),
            12..14 if self.chaos.has_pauses => self.pause(),
            14 => self.stop_replica(),
            15 => self.drift(),
            16 => self.lose_disk(),
            17 => self.change_policy(|policy, rng| {
                policy.terms = if rng.random_bool(0.5) { Terms::FAST } else { Terms::NORMAL };
            }),
            18..20 => self.change_voters(),
            20 => self.hand_over(),
            21 => self.stop_or_start(),
            22..25 => {
                let machine = self.nodes[self.rng.random_range(0..NODES)].machine;
                self.chaos.slow = Some((machine, self.below_ms(8_000)));
            }
            25 => {
                let node = self.rng.random_range(0..NODES);
                self.stop_or_continue_keeper(node);
            }
            26 => self.change_candidates(),
            _ => self.chaos.wall_error = self.below_ms(10_000),
        }
        Some(self.below_ms(if self.chaos.stops_again { 1_500 } else { 4_000 }))
    }

    /// Randomly recovers failed processes and machines, and advances pending cluster changes.
    fn change_back(&mut self) {
        for node in 0..NODES {
            if self.nodes[node].agent.is_none() && self.rng.random_bool(0.5) {
                self.start_agent(node);
            }
        }
        for voter in 0..RELAYS {
            if !self.voters[voter].is_up && (self.now == 0 || self.rng.random_bool(0.5)) {
                self.start_relay(voter);
            }
        }
        for machine in 0..self.machines.len() {
            if self.machines[machine].paused_since.is_some() && self.rng.random_bool(0.3) {
                self.wake(machine);
            }
        }
        self.send_snapshots();
        self.follow_voters();
        self.lift_only_node();
    }

    fn cut(&mut self) {
        // Slow networks often fail soon.
        let slow = self.chaos.slow.map(|(machine, _)| machine).filter(|_| self.rng.random_bool(0.7));
        let node = slow.unwrap_or(self.nodes[self.rng.random_range(0..NODES)].machine);
        let kind = self.rng.random_range(0..3);
        for relay in (0..RELAYS).filter(|relay| *relay != node) {
            if self.rng.random_bool(0.7) {
                self.chaos.cuts.extend((kind != 0).then_some((node, relay)));
                self.chaos.cuts.extend((kind != 1).then_some((relay, node)));
            }
        }
    }

    /// Power-cycles a machine, which resets its clock.
    fn reboot(&mut self) {
        let machine = self.rng.random_range(0..self.machines.len());
        if self.machines[machine].paused_since.is_some() {
            return;
        }
        self.machines[machine].clock = DriftingClock::new(self.now, self.below_ms(5_000), 0);
        for voter in self.voters.iter_mut().filter(|voter| voter.machine == machine) {
            voter.crash();
        }
        for node in self.nodes.iter_mut().filter(|node| node.machine == machine) {
            node.agent = None;
            node.replica = None;
        }
    }

    fn pause(&mut self) {
        let machine = self.rng.random_range(0..self.machines.len());
        self.machines[machine].paused_since.get_or_insert(self.now);
    }

    fn wake(&mut self, machine: usize) {
        let Some(since) = self.machines[machine].paused_since.take() else { return };
        let now = self.now;
        let paused = self.now - since;
        let state = &mut self.machines[machine];
        state.woke = now;
        if self.plan.defect == Some(Defect::ClockSleeps) {
            state.clock.adjust(now, 0, paused);
        }
        for work in std::mem::take(&mut state.backlog) {
            self.plan_on(machine, 0, work);
        }
    }

    /// The replica exits on its own, or its keeper is killed and the kernel kills the replica with it.
    fn stop_replica(&mut self) {
        let running = (0..NODES).find_map(|node| {
            let replica = self.nodes[node].replica.as_ref().filter(|replica| replica.runs())?;
            self.machines[self.nodes[node].machine].paused_since.is_none().then_some((node, replica.epoch))
        });
        if let Some((node, epoch)) = running {
            self.exit(node, epoch);
        }
    }

    fn drift(&mut self) {
        let machine = self.rng.random_range(0..self.machines.len());
        let error = self.rng.random_range(-CLOCK_ERROR..=CLOCK_ERROR);
        self.machines[machine].clock.adjust(self.now, error, 0);
    }

    /// A voter loses its disk. With a new disk it gets a new ID, which is not in the policy yet.
    fn lose_disk(&mut self) {
        let known: BTreeSet<VoterId> = self.voters.iter().map(|voter| voter.id).collect();
        if !self.chaos.policy.voters.is_subset(&known) {
            return;
        }
        let voter = self.rng.random_range(0..RELAYS);
        self.voters[voter].id = VoterId(self.now);
        self.voters[voter].disk = None;
        self.voters[voter].crash();
    }

    /// Runs the quiet period, in which a node must soon acquire the lease and then keep it.
    fn calm(&mut self) -> Option<u64> {
        if self.now < FAULT_PHASE + HELD_WITHIN / 2 {
            (self.chaos.cuts, self.chaos.slow, self.chaos.loss) = Default::default();
            self.chaos.overtaken = REORDERED_SHARE;
            (0..self.machines.len()).for_each(|machine| self.wake(machine));
            self.change_back();
            // A stop could otherwise outlast the quiet period.
            for node in 0..NODES {
                let is_stopping =
                    |replica: &&ReplicaProcess| replica.keeper.as_ref().is_some_and(|keeper| keeper.phase > Running);
                if let Some(epoch) = self.nodes[node].replica.as_ref().filter(is_stopping).map(|replica| replica.epoch)
                {
                    self.exit(node, epoch);
                }
            }
            if self.chaos.policy.wanted == Wanted::Stopped {
                self.start();
            }
        }
        if self.now > FAULT_PHASE + HELD_WITHIN && self.plan.defect.is_none() {
            let held = self.nodes.iter().find_map(|node| node.replica.as_ref().filter(|replica| replica.runs()));
            let held = held.map(|replica| replica.epoch);
            let known = self.chaos.calm;
            if held.is_none() || known.is_some() && known != held {
                let reason = format!("no node holds the lease after the faults ended: {held:?} after {known:?}");
                self.outcome.broken.get_or_insert((Duration::from_nanos(self.now), reason));
            }
            self.chaos.calm = held;
        }
        (self.now < FAULT_PHASE + QUIET_PHASE).then_some(500 * MS)
    }
}
