//! The planner of commit b8e9705b, which runs beside the present one for a comparison. They share only plain data.

#![allow(dead_code, unused_imports, unreachable_pub, clippy::all, clippy::pedantic, reason = "it is an unchanged copy")]

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
    collect::Collect,
    level::Level,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{
    event::{Effect, Event},
    knowledge::{Agreed, Heard, Progress, SeenData, SeenReplicas, SeenRollout},
};
use crate::workload::{
    change::{Change, Step},
    lease::{VoterId, Wanted},
    limits::{
        FAILBACK_INTERVAL, ONLY_NODE_WAITS, PLAN_INTERVAL, PREPARATION_WAIT, REPLACED_AFTER, REPORT_LASTS, REPORT_PAUSE,
    },
    record::{WorkloadRecord, WorkloadRecords},
    spec::mode::Scheduling,
    view::{VoteReport, WorkloadReport},
};
use crate::{
    capability::ClusterInfo,
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, Version},
};

mod adoption;
mod candidates;
mod command_steps;
mod data;
mod lost_voters;
mod only_node;
mod placements;
mod preparation;
mod restart_steps;
mod rollout_steps;
mod room;
mod spares;
mod trials;
mod voter_changes;

/// The state of the planning.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Planner {
    /// The term in which this node leads.
    pub term: Option<u64>,
    /// Since when it does.
    pub since: MonotonicTime,
    /// What the cluster has agreed on.
    pub agreed: Agreed,
    /// What each node has reported last in this term.
    pub reports: BTreeMap<NodeId, Heard>,
    /// How far the present policy of each workload has come.
    pub progress: BTreeMap<Name, Progress>,
    /// What the planner has observed of each workload that has several replicas.
    #[serde(rename = "copies")]
    pub replicas: BTreeMap<Name, SeenReplicas>,
    /// The node that runs the only replica of each workload, and since when.
    pub runners: BTreeMap<Name, (NodeId, MonotonicTime)>,
    /// The nodes that were removed while they may have run one of several replicas, and since when that is known.
    pub removed: BTreeMap<NodeId, MonotonicTime>,
    /// When each workload has returned to a preferred node last.
    pub returned: BTreeMap<Name, MonotonicTime>,
    /// Whether a proposal was not answered yet.
    pub is_proposing: bool,
    /// How far each rollout that is under way has come.
    #[serde(default, with = "Since::<2>")]
    pub rollouts: BTreeMap<Name, SeenRollout>,
    /// The trials whose replica is healthy, each with its log entry, and since when this leader knows that.
    #[serde(default, with = "Since::<3>")]
    pub trials: BTreeMap<Name, (Version, MonotonicTime)>,
    /// What this leader has seen of each workload whose data has an owner.
    #[doc(hidden)]
    #[serde(default, with = "Since::<3>")]
    pub data: BTreeMap<Name, SeenData>,
    /// The relays that lost their vote on each lease because its holder did not reach them, and when.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub unreached_voters: BTreeMap<Name, BTreeMap<NodeId, MonotonicTime>>,
    /// What is taken of each host. It follows from the rest, and lasts for one round of planning.
    #[doc(hidden)]
    #[serde(skip)]
    pub ledger: room::Ledger,
}

impl Planner {
    /// A planner that has just received these nodes' reports.
    #[must_use]
    pub fn of_reports(agreed: Agreed, reports: impl IntoIterator<Item = (NodeId, WorkloadReport)>) -> Self {
        let now = MonotonicTime::ZERO;
        let heard = |(node, report)| (node, Heard { since: now, last: now, report });
        let planner = Self { agreed, reports: reports.into_iter().map(heard).collect_map(), ..Self::default() };
        Self { ledger: planner.new_ledger(now), ..planner }
    }

    fn lead(&mut self, now: MonotonicTime, term: Option<u64>, effects: &mut Vec<Effect>) {
        if self.term == term {
            return;
        }
        let agreed = core::mem::take(&mut self.agreed);
        *self = Self { term, since: now, agreed, ..Self::default() };
        if term.is_some() {
            effects.push(Effect::PlanAfter { after: PLAN_INTERVAL });
        }
    }

    fn plan(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if self.term.is_none() {
            return;
        }
        effects.push(Effect::PlanAfter { after: PLAN_INTERVAL });
        self.follow_progress(now);
        self.follow_removed(now);
        self.follow_replicas(now);
        self.follow_runners(now);
        self.follow_rollouts(now);
        self.follow_trials(now, None);
        self.follow_data(now);
        if self.is_proposing {
            return;
        }
        self.ledger = self.new_ledger(now);
        let (mut steps, voters) = (BTreeMap::new(), self.spare_voters(now));
        for (name, record) in &self.agreed.workloads {
            let Some(change) = self.next_with_data(now, name, record, &voters) else { continue };
            // Workloads that are planned together would all count on the same room.
            self.ledger.book(name, self.booking(now, name, record, Some(&change)));
            steps.insert(name.clone(), Step { revision: record.lease.revision, change });
        }
        self.ledger = room::Ledger::default();
        self.limit_changes(now, &mut steps);
        rollout_steps::limit_failures(&mut steps);
        self.note_unreached_voters(now, &steps);
        if !steps.is_empty() {
            self.is_proposing = true;
            let returns = steps.iter().filter(|(_, step)| matches!(step.change, Change::Returned(_)));
            self.returned.extend(returns.map(|(name, _)| (name.clone(), now)));
            effects.push(Effect::Propose { steps });
        }
    }

    /// Follows the agreed state. An operator's new request is not delayed by earlier failures or moves (AV-23, AV-27).
    fn follow_agreed(&mut self, agreed: Agreed) {
        let before = core::mem::replace(&mut self.agreed, agreed);
        let changed = |agreed: &Agreed, name: &Name| agreed.workloads.get(name).map(|record| record.changed);
        let is_same = |name: &Name| changed(&before, name) == changed(&self.agreed, name);
        self.returned.retain(|name, _| is_same(name));
        for (_, seen) in self.replicas.iter_mut().filter(|(name, _)| !is_same(name)) {
            seen.failed.clear();
        }
        self.reports.retain(|node, _| self.agreed.nodes.contains_key(node));
    }

    fn follow_progress(&mut self, now: MonotonicTime) {
        let mut progress = core::mem::take(&mut self.progress);
        progress.retain(|name, _| self.agreed.workloads.contains_key(name));
        for (name, record) in &self.agreed.workloads {
            let revision = record.lease.revision;
            let new = Progress { revision, since: now, stored_since: None };
            let known = progress.entry(name.clone()).or_insert(new);
            if known.revision != revision {
                *known = new;
            }
            // The named node cannot start before the last replica has stopped, which may take its whole stop timeout.
            if let Wanted::OnlyOn(only) = record.lease.wanted
                && record.spec.policy.mode().needs_lease()
                && self.runner(now, name, record).is_some_and(|runner| runner != only)
            {
                known.since = now;
            }
            if known.stored_since.is_none() && self.majorities(name, record, |_| true) {
                known.stored_since = Some(now);
            }
        }
        self.progress = progress;
    }

    fn follow_runners(&mut self, now: MonotonicTime) {
        let before = core::mem::take(&mut self.runners);
        let runners = self.agreed.workloads.iter().filter_map(|(name, record)| {
            let runner = self.runner(now, name, record)?;
            let known = before.get(name).filter(|(node, _)| *node == runner);
            Some((name.clone(), known.copied().unwrap_or((runner, now))))
        });
        self.runners = runners.collect_map();
    }

    /// Whether a majority of the voters has stored the current policy and meets a condition. The same must hold for the
    /// former voters, which may have made promises that the others do not know.
    fn majorities(&self, name: &Name, record: &WorkloadRecord, is: impl Fn(&VoteReport) -> bool) -> bool {
        let counts = |voter: &&VoterId| {
            self.vote(name, **voter).is_some_and(|vote| vote.revision >= record.lease.revision && is(vote))
        };
        let majority = |voters: &BTreeSet<VoterId>| voters.iter().filter(counts).count() > voters.len() / 2;
        majority(&record.lease.voters) && majority(&record.former_voters)
    }

    fn next_change(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        if let Some(change) = self.new_voters(now, name, record).or_else(|| self.move_step(now, name, record)) {
            return Some(change);
        }
        match record.scheduling() {
            Scheduling::Lease => {
                self.leave_lease(now, name, record).or_else(|| self.next_lease_change(now, name, record))
            }
            Scheduling::Placements => self.next_placement(now, name, record),
        }
    }

    /// The next change of a workload that has a lease.
    fn next_lease_change(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        match record.lease.wanted {
            Wanted::Stopped if record.stopped.is_none() => self.stop_proved(now, name, record),
            // A relay that is to become a plain node waits for this.
            Wanted::Stopped if record.lease.voters.iter().any(|voter| self.is_retiring(voter.relay())) => {
                self.change_of_voters(now, name, record)
            }
            Wanted::Stopped => None,
            _ if record.is_switching_scheduling() => self.first_placements(now, name, record),
            Wanted::OnlyOn(only) => {
                let is_pulling = self.images(now, name, record, record.history.active()).are_coming_to(only);
                let waits = if is_pulling { PREPARATION_WAIT } else { record.lease.terms.duration + ONLY_NODE_WAITS };
                let is_late = self.progress.get(name).is_some_and(|known| now.duration_since(known.since) >= waits);
                // All had time to report to this leader.
                let is_silent = !self.is_heard(now, only) && now.duration_since(self.since) >= REPORT_LASTS;
                (is_late || is_silent || self.runs_on(now, name, only)).then_some(Change::AnyNode)
            }
            Wanted::Running if self.is_holder_silent(now, name, record) => None,
            Wanted::Running => {
                let candidates =
                    self.may_change_candidates(now, name, record).then(|| self.candidates(now, name, record));
                let running = self.runners.get(name).copied();
                candidates
                    .flatten()
                    .or_else(|| {
                        let (running, since) = running?;
                        self.preferred(now, name, record, &[running], since).map(Change::Returned)
                    })
                    .or_else(|| self.change_of_voters(now, name, record))
            }
        }
    }

    /// Whether the stop is proven. A replica starts only with new promises from a majority, and a voter that knows the
    /// policy gives none.
    fn stop_proved(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        let runs = record.lease.candidates.iter().any(|node| self.runs_on(now, name, *node));
        let is_proved = !runs && self.majorities(name, record, |vote| vote.left.is_zero());
        is_proved.then(|| Change::StopProved { last: self.holder(name, record) })
    }

    fn runs_on(&self, now: MonotonicTime, name: &Name, node: NodeId) -> bool {
        let replica = self.reports.get(&node).and_then(|heard| heard.report.replicas.get(name));
        self.is_heard(now, node) && replica.is_some_and(|replica| replica.running.is_some())
    }

    /// The node that runs the only replica, according to the voters. A candidate's own claim is not trusted.
    fn runner(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<NodeId> {
        self.holder(name, record).filter(|node| self.runs_on(now, name, *node))
    }

    /// What a voter has reported last.
    fn vote(&self, name: &Name, voter: VoterId) -> Option<&VoteReport> {
        self.reports.get(&voter.relay())?.report.votes.get(name)
    }

    /// The node that most voters support, or supported last.
    #[must_use]
    pub fn holder(&self, name: &Name, record: &WorkloadRecord) -> Option<NodeId> {
        let votes = record.lease.voters.iter().filter_map(|voter| self.vote(name, *voter)?.holder);
        let mut counts = BTreeMap::<NodeId, usize>::new();
        votes.for_each(|holder| *counts.entry(holder).or_default() += 1);
        counts.into_iter().max_by_key(|(_, count)| *count).map(|(holder, _)| holder)
    }

    fn is_holder_silent(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> bool {
        let is_held = |voter: &VoterId| self.vote(name, *voter).is_some_and(|vote| !vote.left.is_zero());
        record.lease.voters.iter().any(is_held)
            && self.holder(name, record).is_some_and(|holder| !self.is_heard(now, holder))
    }

    fn is_heard(&self, now: MonotonicTime, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|heard| now.duration_since(heard.last) < REPORT_LASTS)
    }

    /// Whether a node has been unreachable for so long that others take its place.
    fn is_gone(&self, now: MonotonicTime, node: NodeId) -> bool {
        self.silence(now, node) >= REPLACED_AFTER
    }

    /// For how long nothing was heard of a node, at most since this leader was elected.
    fn silence(&self, now: MonotonicTime, node: NodeId) -> Duration {
        now.duration_since(self.reports.get(&node).map_or(self.since, |heard| heard.last))
    }

    /// The node to which a workload should fail back, because the operator prefers it to a node that runs a replica now
    /// (AV-22).
    fn preferred(
        &self,
        now: MonotonicTime,
        name: &Name,
        record: &WorkloadRecord,
        running: &[NodeId],
        since: MonotonicTime,
    ) -> Option<NodeId> {
        // A node that has just failed still counts as healthy until its report expires.
        let delay = Duration::from_secs(record.spec.policy.failback_delay_seconds?.into()).max(REPORT_LASTS);
        let has_just_returned = self.returned.get(name).is_some_and(|at| now.duration_since(*at) < FAILBACK_INTERVAL);
        // A move would begin the proof again (AV-23, AV-37).
        if has_just_returned || record.history.is_updating() {
            return None;
        }
        let images = self.images(now, name, record, record.history.current);
        let is_healthy = |node: &NodeId| {
            let heard = self.reports.get(node).filter(|_| self.is_heard(now, *node) && images.are_on(*node));
            heard.is_some_and(|heard| heard.report.is_host && now.duration_since(heard.since.max(since)) >= delay)
        };
        let on = &record.spec.on;
        let last = on.iter().rposition(|node| running.contains(node))?;
        on[..last].iter().copied().find(|node| !running.contains(node) && !self.is_drained(*node) && is_healthy(node))
    }
}

impl Behavior for Planner {
    const NAME: &'static str = "planner";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged { term } => self.lead(turn.now, term, effects),
            Event::StateChanged { agreed } => self.follow_agreed(*agreed),
            Event::Reported { from, report } if self.term.is_some() => {
                let before = self.reports.get(&from);
                let before = before.filter(|heard| turn.now.duration_since(heard.last) < REPORT_PAUSE);
                let since = before.map_or(turn.now, |heard| heard.since);
                self.reports.insert(from, Heard { since, last: turn.now, report });
                self.follow_trials(turn.now, Some(from));
            }
            Event::Reported { .. } => {}
            Event::PlanTimer => self.plan(turn.now, effects),
            Event::ProposalDone => self.is_proposing = false,
        }
    }
}
