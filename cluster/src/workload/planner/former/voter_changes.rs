//! The voters of a lease move towards the best ones, one at a time, as relays come and go.

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::Planner;
use crate::{
    id::{Name, NodeId},
    workload::{
        change::{Change, Step},
        lease::{Terms, VoterId},
        limits::{REPORT_PAUSE, VOTER_RETRY_AFTER, VOTERS_MIN, VOTERS_WAIT},
        record::WorkloadRecord,
        voters::{self, Relay},
    },
};

impl Planner {
    /// Whether a relay is still a member, and out of service.
    pub(super) fn is_retiring(&self, relay: NodeId) -> bool {
        self.agreed.nodes.get(&relay).is_some_and(|facts| !facts.may_vote)
    }

    /// Whether a node is a control node, or shares a host with one.
    #[doc(hidden)]
    #[must_use]
    pub fn is_on_control(&self, node: NodeId) -> bool {
        let Some(facts) = self.agreed.nodes.get(&node) else { return false };
        let mut controls = self.agreed.controls.iter().filter_map(|control| self.agreed.nodes.get(control));
        self.agreed.controls.contains(&node)
            || controls.any(|control| voters::share_a_host(&control.domain, &facts.domain))
    }

    /// Whether the relays that report now would give a lease a majority off the control nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn could_vote_without_control(&self) -> bool {
        let best = voters::choose(&self.relays_in_service(|relay| self.may_become_voter(MonotonicTime::ZERO, relay)));
        let off_control = best.iter().filter(|relay| !relay.is_on_control).count();
        off_control >= voters::majority(best.len().max(VOTERS_MIN))
    }

    pub(super) fn relays_in_service(&self, is_wanted: impl Fn(NodeId) -> bool) -> Vec<Relay<'_>> {
        let mut relays = Vec::new();
        for (&id, facts) in &self.agreed.nodes {
            if facts.may_vote && is_wanted(id) {
                relays.push(Relay { id, domain: &facts.domain, is_on_control: self.is_on_control(id) });
            }
        }
        relays
    }

    /// A relay behind a closed port reports to the leader, but no holder could ask it.
    fn may_become_voter(&self, now: MonotonicTime, relay: NodeId) -> bool {
        self.is_heard(now, relay) && !self.agreed.pending.contains(&relay) && !self.agreed.unreachable.contains(&relay)
    }

    /// The next voter to add or remove.
    pub(super) fn change_of_voters(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Option<Change> {
        if !self.may_change_voters(now, name, record) {
            return None;
        }
        let present: Vec<NodeId> = record.lease.voters.iter().map(|voter| voter.relay()).collect();
        let is_fit = |relay| !self.is_gone(now, relay) && !self.agreed.unreachable.contains(&relay);
        let fit = self.relays_in_service(|relay| present.contains(&relay) && is_fit(relay));
        let was_unreached = |relay| self.unreached_voters.get(name).is_some_and(|relays| relays.contains_key(&relay));
        let may_join = |relay| self.may_become_voter(now, relay) && !was_unreached(relay);
        let usable = self.relays_in_service(|relay| voters::contains(&fit, relay) || may_join(relay));
        let best = voters::choose(&usable);
        let needs_repair = fit.len() < present.len();
        if !needs_repair && voters::are_as_good(&fit, &best) {
            return None;
        }

        let working = self.working_voters(now, name, record);
        // An even number of voters needs one more vote than the odd number below it, and is only a step on the way.
        if present.len().is_multiple_of(2) {
            // A fit voter that does not work would count as a repair. So it goes first while another relay can be tried.
            let has_other_relay = usable.iter().any(|relay| !present.contains(&relay.id));
            let goes_first = |relay: &&NodeId| voters::contains(&fit, **relay) == has_other_relay;
            let idle: Vec<&NodeId> = present.iter().filter(|relay| !working.contains(relay)).collect();
            if let Some(leaving) = idle.iter().copied().find(goes_first).or(idle.first().copied()) {
                return Some(Change::VoterRemoved(VoterId::of(*leaving)));
            }
        }
        if present.len() <= best.len().max(VOTERS_MIN) {
            let next = best.iter().find(|relay| !present.contains(&relay.id))?;
            // A mere improvement must not depend on a relay that the holder has never asked.
            let is_safe = needs_repair || working.len() >= voters::majority(present.len() + 1);
            return is_safe.then_some(Change::VoterAdded(VoterId::of(next.id)));
        }

        let surplus = present.iter().copied().filter(|relay| !voters::contains(&best, *relay));
        let leaving = surplus.min_by_key(|relay| {
            let others: Vec<Relay<'_>> = fit.iter().copied().filter(|other| other.id != *relay).collect();
            (voters::contains(&fit, *relay), working.contains(relay), voters::rank(&others))
        })?;
        // A mere improvement gives up a working voter only when all others work.
        let left = present.len() - 1;
        let needed = if needs_repair { voters::majority(left) } else { left };
        let is_safe = !working.contains(&leaving) || working.len() > needed;
        is_safe.then_some(Change::VoterRemoved(VoterId::of(leaving)))
    }

    /// Remembers the voters that these steps remove although they report, because they do not support the holder.
    pub(super) fn note_unreached_voters(&mut self, now: MonotonicTime, steps: &BTreeMap<Name, Step>) {
        self.unreached_voters.retain(|_, relays| {
            relays.retain(|_, since| now.duration_since(*since) < VOTER_RETRY_AFTER);
            !relays.is_empty()
        });
        for (name, step) in steps {
            if let Change::VoterRemoved(voter) = step.change
                && let Some(record) = self.agreed.workloads.get(name)
                && self.is_heard(now, voter.relay())
                && !self.working_voters(now, name, record).contains(&voter.relay())
            {
                self.unreached_voters.entry(name.clone()).or_default().insert(voter.relay(), now);
            }
        }
    }

    /// A majority must know the last change, and every earlier promise must have expired. The holder must not have
    /// missed a report, since it loses its replica if it does not learn of the new voters.
    fn may_change_voters(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> bool {
        // The terms may have been longer a moment ago.
        let wait = Terms::SLOW.duration + VOTERS_WAIT;
        let stored = self.progress.get(name).and_then(|known| known.stored_since);
        stored.is_some_and(|since| now.duration_since(since) >= wait)
            && self.runner(now, name, record).is_none_or(|holder| self.silence(now, holder) < REPORT_PAUSE)
    }

    /// The voters that report, and that support the replica if one runs.
    fn working_voters(&self, now: MonotonicTime, name: &Name, record: &WorkloadRecord) -> Vec<NodeId> {
        let runner = self.runner(now, name, record);
        let mut working = Vec::new();
        for voter in &record.lease.voters {
            let supports = self.vote(name, *voter).is_some_and(|vote| vote.holder == runner && !vote.left.is_zero());
            if self.is_heard(now, voter.relay()) && (supports || runner.is_none()) {
                working.push(voter.relay());
            }
        }
        working
    }
}
