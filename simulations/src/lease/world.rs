//! The event loop of the lease simulation, which processes messages, writes and timers in order.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::workload::{
    lease::{
        Ended, Epoch, LeasePolicy, VoterId,
        claimant::{self, Claimant},
        keeper::{self, Deadline},
        voter::{self, VoteRecord, Voter},
    },
    wire::LeaseResponse,
};
use postroad_core::{
    behavior::{Behavior as _, ReplyId, Turn},
    time::{MonotonicTime, WallTime},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    Defect, Outcome, Plan,
    chaos::Chaos,
    machine::{Machine, NodeProcess, ReplicaProcess, VoterProcess},
};

pub(super) const MS: u64 = 1_000_000;

/// The sender of an event that needs no reply.
pub(super) const NO_NODE: (usize, u64) = (usize::MAX, 0);

/// An event on a machine.
#[derive(Clone, Debug)]
pub(super) enum Work {
    /// A message reaches a voter. The reply goes back to `from`, a node and its agent instance.
    Voter { to: VoterId, from: (usize, u64), event: voter::Event },
    /// A snapshot reaches a relay.
    Snapshot { to: VoterId, policy: Box<LeasePolicy> },
    /// A voter's write reaches the disk. `start` identifies the voter instance that wrote it.
    VoterStored { to: VoterId, start: u64, number: u64, record: Box<VoteRecord> },
    /// An event reaches an agent, unless the agent has restarted in the meantime.
    Agent { node: usize, run: u64, event: claimant::Event },
    /// An agent's write arrives on disk.
    AgentStored { node: usize, run: u64, epoch: Epoch },
    /// A keeper starts its replica.
    Launch { node: usize, epoch: Epoch, deadline: Deadline },
    /// An event reaches a keeper. Only the keeper's most recent timer counts.
    Keeper { node: usize, epoch: Epoch, timer: Option<u64>, event: keeper::Event },
    /// The kernel checks the timer that kills a keeper.
    KillTimer { node: usize, epoch: Epoch },
    /// The last process of a replica is gone.
    Exit { node: usize, epoch: Epoch },
}

/// A scheduled step of the simulation.
#[derive(Clone, Debug)]
enum Step {
    Work(usize, Work),
    Chaos,
}

/// The state of one run of the lease simulation.
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) rng: StdRng,
    /// Nanoseconds since the beginning.
    pub(super) now: u64,
    schedule: BTreeMap<(u64, u64), Step>,
    planned: u64,
    pub(super) machines: Vec<Machine>,
    pub(super) voters: Vec<VoterProcess>,
    pub(super) nodes: Vec<NodeProcess>,
    pub(super) chaos: Chaos,
    /// The sender of each request that is waiting for a reply.
    requests: BTreeMap<ReplyId, (usize, u64)>,
    /// The epoch of the last start.
    pub(super) last_epoch: Epoch,
    pub(super) outcome: Outcome,
}

impl World {
    pub(super) fn new(plan: Plan) -> Self {
        let mut rng = StdRng::seed_from_u64(plan.seed);
        let (chaos, machines, voters, nodes) = Chaos::begin(&mut rng, plan.defect);
        let outcome = Outcome { seed: plan.seed, ..Outcome::default() };
        Self {
            plan,
            rng,
            now: 0,
            schedule: BTreeMap::new(),
            planned: 0,
            machines,
            voters,
            nodes,
            chaos,
            requests: BTreeMap::new(),
            last_epoch: Epoch(0),
            outcome,
        }
    }

    /// Runs until the end, or until a guarantee is violated.
    pub(super) fn live(mut self) -> Outcome {
        for node in 0..self.nodes.len() {
            self.start_agent(node);
        }
        self.schedule(0, Step::Chaos);
        while let Some(((at, _), step)) = self.schedule.pop_first() {
            self.now = at;
            match step {
                Step::Chaos => match self.next_chaos() {
                    Some(after) => self.schedule(after, Step::Chaos),
                    None => break,
                },
                Step::Work(machine, work) if self.machines[machine].paused_since.is_some() => {
                    self.machines[machine].backlog.push(work);
                }
                Step::Work(_, work) => self.work(work),
            }
            self.follow_stop();
            self.check();
            if self.outcome.broken.is_some() {
                break;
            }
        }
        self.outcome.lasted = Duration::from_nanos(self.now);
        self.outcome
    }

    fn schedule(&mut self, after: u64, step: Step) {
        self.planned += 1;
        self.schedule.insert((self.now + after, self.planned), step);
    }

    pub(super) fn plan_on(&mut self, machine: usize, after: u64, work: Work) {
        self.schedule(after, Step::Work(machine, work));
    }

    pub(super) fn clock(&self, machine: usize) -> MonotonicTime {
        self.machines[machine].clock.now(self.now)
    }

    pub(super) fn turn(&mut self, machine: usize) -> Turn {
        Turn { now: self.clock(machine), wall: WallTime(0), random: self.rng.random() }
    }

    pub(super) fn below_ms(&mut self, ms: u64) -> u64 {
        self.rng.random_range(0..ms * MS)
    }

    /// Returns a random disk or scheduler delay, which is usually short.
    fn delay(&mut self, usual_ms: u64) -> u64 {
        let most = if self.rng.random_bool(0.02) { 20 * usual_ms } else { usual_ms };
        self.below_ms(most)
    }

    /// Sends a message between machines. It may be lost, delayed or duplicated.
    fn send(&mut self, from: usize, to: usize, work: &Work) {
        let replicas = if self.rng.random_bool(0.01) { 2 } else { 1 };
        for _ in 0..replicas {
            if from != to && self.chaos.is_lost(from, to, &mut self.rng) {
                continue;
            }
            let late = if self.rng.random_bool(self.chaos.overtaken) { self.below_ms(20_000) } else { 0 };
            let after = MS + self.delay(30) + late.max(self.chaos.lateness(to));
            self.plan_on(to, after, work.clone());
        }
    }

    fn work(&mut self, work: Work) {
        match work {
            Work::Voter { to, from, event } => self.voter(to, from, event),
            Work::Snapshot { to, policy } => self.snapshot(to, *policy),
            Work::VoterStored { to, start, number, record } => self.voter_stored(to, start, number, *record),
            Work::Agent { node, run, event } if self.nodes[node].run == run => self.agent(node, event),
            Work::AgentStored { node, run, epoch } => {
                let stored = &mut self.nodes[node].asked;
                *stored = epoch.max(*stored);
                self.work(Work::Agent { node, run, event: claimant::Event::Written { epoch } });
            }
            Work::Agent { .. } => {}
            Work::Launch { node, epoch, deadline } => self.launch(node, epoch, deadline),
            Work::Keeper { node, epoch, timer, event } => self.keeper(node, epoch, timer, event),
            Work::KillTimer { node, epoch } => self.kill_timer(node, epoch),
            Work::Exit { node, epoch } => self.exit(node, epoch),
        }
    }

    fn voter(&mut self, to: VoterId, from: (usize, u64), mut event: voter::Event) {
        let Some(at) = self.voters.iter().position(|voter| voter.id == to) else { return };
        let turn = self.turn(self.voters[at].machine);
        let reply = ReplyId(self.planned);
        match &mut event {
            voter::Event::Asked { reply: asked, .. } | voter::Event::Viewed { reply: asked } => *asked = reply,
            voter::Event::Ended { ended } if self.plan.defect == Some(Defect::EndedUnchecked) => {
                let record = self.voters[at].running.as_ref().map(|voter| &voter.record);
                if let Some(VoteRecord { holder: Some(node), epoch, .. }) = record {
                    *ended = Ended { node: *node, epoch: *epoch };
                }
            }
            _ => {}
        }
        let Some(voter) = &mut self.voters[at].running else { return };
        if from.0 < self.nodes.len() {
            self.requests.insert(reply, from);
        }
        let mut effects = Vec::new();
        let before = voter.clone();
        voter.on(turn, event.clone(), &mut effects);
        if self.plan.defect == Some(Defect::VoteNotedLate) && from != NO_NODE && before.record != voter.record {
            let responses = voter.waiting.drain(..).map(|(_, reply, answer)| voter::Effect::Answer { reply, answer });
            effects = responses.collect();
            *voter = before;
            let machine = self.voters[at].machine;
            let after = self.delay(60);
            self.plan_on(machine, after, Work::Voter { to, from: NO_NODE, event });
        } else {
            self.check_promise(at, &before, &event);
        }
        self.voter_effects(at, effects);
    }

    fn voter_effects(&mut self, at: usize, effects: Vec<voter::Effect>) {
        let machine = self.voters[at].machine;
        let id = self.voters[at].id;
        for effect in effects {
            let (reply, response) = match effect {
                voter::Effect::Store { number, record } => {
                    let Some(voter) = &self.voters[at].running else { return };
                    let start = voter.start;
                    let arrives = (self.now + self.delay(20)).max(self.voters[at].disk_busy_until + 1);
                    self.voters[at].disk_busy_until = arrives;
                    self.plan_on(machine, arrives - self.now, Work::VoterStored { to: id, start, number, record });
                    continue;
                }
                voter::Effect::Answer { reply, answer } => (reply, answer.into()),
                voter::Effect::Show { reply, view } => (reply, LeaseResponse::View(view)),
            };
            let Some((node, run)) = self.requests.remove(&reply) else { continue };
            let Some(event) = response.into_event(id) else { continue };
            self.send(machine, self.nodes[node].machine, &Work::Agent { node, run, event });
        }
    }

    fn voter_stored(&mut self, to: VoterId, start: u64, number: u64, record: VoteRecord) {
        let Some(at) = self.voters.iter().position(|voter| voter.id == to) else { return };
        let is_same = self.voters[at].running.as_ref().is_some_and(|voter| voter.start == start);
        if is_same {
            self.voters[at].disk = Some(record);
            self.voter(to, NO_NODE, voter::Event::Stored { number });
        }
    }

    pub(super) fn start_relay(&mut self, at: usize) {
        self.voters[at].is_up = true;
        self.reconcile(at);
    }

    fn snapshot(&mut self, to: VoterId, policy: LeasePolicy) {
        let Some(at) = self.voters.iter().position(|voter| voter.id == to && voter.is_up) else { return };
        if policy.revision > self.voters[at].policy.revision {
            self.voters[at].policy = policy;
            self.reconcile(at);
        }
    }

    /// Starts, updates or stops a relay's voter to match its snapshot.
    fn reconcile(&mut self, at: usize) {
        let start = self.rng.random();
        let now = self.clock(self.voters[at].machine);
        let relay = &mut self.voters[at];
        let id = relay.id;
        let policy = relay.policy.clone();
        if !policy.voters.contains(&id) {
            relay.running = None;
            relay.disk = None;
            return;
        }
        if relay.running.is_none() {
            let empty = || VoteRecord::new(LeasePolicy { revision: 0, ..policy.clone() });
            let mut record = relay.disk.clone().unwrap_or_else(empty);
            if self.plan.defect == Some(Defect::PromiseForgotten) {
                record.span = Duration::ZERO;
            }
            relay.running = Some(Voter::new(record, start, now));
        }
        self.voter(id, NO_NODE, voter::Event::PolicyChanged { policy: Box::new(policy) });
    }

    /// Starts an agent, which first checks whether a replica is already running on its machine.
    pub(super) fn start_agent(&mut self, at: usize) {
        let random = self.rng.random();
        let node = &mut self.nodes[at];
        node.run += 1;
        node.agent = Some(Claimant::new(node.id, node.policy.clone(), node.asked, random));
        let machine = node.machine;
        let run = node.run;
        let event = match &node.replica {
            Some(replica) => claimant::Event::Found { epoch: replica.epoch },
            None => claimant::Event::Timer { number: 0 },
        };
        if let (Some(Defect::RestartExtends), Some(epoch)) =
            (self.plan.defect, node.replica.as_ref().map(|replica| replica.epoch))
        {
            let terms = node.policy.terms;
            let now = self.clock(machine);
            let until = now.saturating_add(terms.usable());
            let event = keeper::Event::Extended { deadline: Deadline { until, grace: terms.grace, kill: terms.kill } };
            self.plan_on(machine, 0, Work::Keeper { node: at, epoch, timer: None, event });
        }
        self.plan_on(machine, 0, Work::Agent { node: at, run, event });
    }

    /// Delivers a local event to an agent.
    pub(super) fn send_to_agent(&mut self, node: usize, event: claimant::Event) {
        let machine = self.nodes[node].machine;
        let run = self.nodes[node].run;
        let after = self.delay(3);
        self.plan_on(machine, after, Work::Agent { node, run, event });
    }

    fn agent(&mut self, at: usize, mut event: claimant::Event) {
        let turn = self.turn(self.nodes[at].machine);
        let Some(agent) = &mut self.nodes[at].agent else { return };
        self.chaos.corrupt(self.plan.defect, agent, turn.now, &mut event);
        let mut effects = Vec::new();
        agent.on(turn, event, &mut effects);
        if let Some(claimant::Effect::SayEnded { epoch }) = effects.first() {
            self.chaos.reverted = Some((agent.me, *epoch));
        }
        self.nodes[at].policy = agent.policy.clone();
        for effect in effects {
            self.agent_effect(at, effect);
        }
    }

    fn agent_effect(&mut self, at: usize, effect: claimant::Effect) {
        let NodeProcess { machine, run, id, .. } = self.nodes[at];
        let to_keeper = |event| Some((None, event));
        let keeper_event = match effect {
            claimant::Effect::Write { epoch } => {
                let after = self.delay(20);
                self.plan_on(machine, after, Work::AgentStored { node: at, run, epoch });
                None
            }
            claimant::Effect::Look { to, .. } => {
                self.send_voter(at, to, voter::Event::Viewed { reply: ReplyId(0) });
                None
            }
            claimant::Effect::Ask { to, ask } => {
                self.send_voter(at, to, voter::Event::Asked { reply: ReplyId(0), ask: *ask });
                None
            }
            claimant::Effect::Start { epoch, deadline } => {
                let stops_gracefully = self.rng.random_bool(0.7);
                let after = self.delay(50);
                self.nodes[at].replica = Some(ReplicaProcess::new(epoch, stops_gracefully));
                self.plan_on(machine, after, Work::Launch { node: at, epoch, deadline });
                None
            }
            claimant::Effect::Extend { deadline } => to_keeper(keeper::Event::Extended { deadline }),
            claimant::Effect::Stop => to_keeper(keeper::Event::Stop),
            claimant::Effect::Kill => to_keeper(keeper::Event::Kill),
            claimant::Effect::SayEnded { epoch } => {
                self.announce_end(at, Ended { node: id, epoch });
                None
            }
            claimant::Effect::TimerAfter { number, after } => {
                let due = self.clock(machine).saturating_add(after);
                let late = self.delay(5);
                let after = self.machines[machine].clock.when(due).saturating_sub(self.now) + late;
                self.plan_on(machine, after, Work::Agent { node: at, run, event: claimant::Event::Timer { number } });
                None
            }
        };
        if let (Some((timer, event)), Some(epoch)) =
            (keeper_event, self.nodes[at].replica.as_ref().map(|replica| replica.epoch))
        {
            self.plan_on(machine, 0, Work::Keeper { node: at, epoch, timer, event });
        }
    }

    fn send_voter(&mut self, from: usize, to: VoterId, event: voter::Event) {
        let machine = self.nodes[from].machine;
        let run = self.nodes[from].run;
        let Some(voter) = self.voters.iter().find(|voter| voter.id == to) else { return };
        self.send(machine, voter.machine, &Work::Voter { to, from: (from, run), event });
    }

    fn announce_end(&mut self, from: usize, ended: Ended) {
        for to in self.nodes[from].policy.voters.clone() {
            self.send_voter(from, to, voter::Event::Ended { ended });
        }
    }
}
