//! Changes the lease policy as an operator or the leader would, and sends it to the machines.

use std::collections::BTreeSet;

use postroad_cluster::{
    id::NodeId,
    workload::lease::{LeasePolicy, VoterId, Wanted, claimant, voter::Voter},
};
use rand::{RngExt as _, rngs::StdRng};

use super::{NODES, RELAYS};
use crate::lease::{
    Defect,
    machine::VoterProcess,
    world::{MS, Work, World},
};

/// The longest promise, plus one second.
const PROMISE_EXPIRY: u64 = 16_000 * MS;

impl World {
    /// Commits a new policy revision, and sends it to some of the machines.
    pub(super) fn change_policy(&mut self, change: impl FnOnce(&mut LeasePolicy, &mut StdRng)) {
        self.chaos.policy.revision += 1;
        change(&mut self.chaos.policy, &mut self.rng);
        self.send_snapshots();
    }

    /// Sends the newest policy to some of the relays and nodes that do not know it yet.
    pub(super) fn send_snapshots(&mut self) {
        let policy = Box::new(self.chaos.policy.clone());
        let within = if self.rng.random_bool(0.5) { 100 } else { 3_000 };
        for voter in 0..RELAYS {
            if self.voters[voter].policy.revision < policy.revision && self.rng.random_bool(0.7) {
                let machine = self.voters[voter].machine;
                let to = self.voters[voter].id;
                let after = self.below_ms(within);
                self.plan_on(machine, after, Work::Snapshot { to, policy: policy.clone() });
            }
        }
        for node in 0..NODES {
            if self.nodes[node].policy.revision < policy.revision && self.rng.random_bool(0.6) {
                let event = if policy.candidates.contains(&self.nodes[node].id) {
                    claimant::Event::PolicyChanged { policy: policy.clone() }
                } else {
                    claimant::Event::Withdrawn { version: policy.revision }
                };
                self.send_to_agent(node, event);
            }
        }
    }

    /// Removes a node from the candidates, after which it receives no policy, or adds it back.
    pub(super) fn change_candidates(&mut self) {
        let all: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let leaving = all[self.rng.random_range(0..NODES)];
        self.change_policy(|policy, _| {
            let has_all_candidates = policy.candidates == all;
            policy.candidates = all.into_iter().filter(|node| !has_all_candidates || *node != leaving).collect();
        });
    }

    /// Counts the running voters in `voter_ids` that satisfy `is`.
    fn count_voters(&self, voter_ids: &BTreeSet<VoterId>, is: impl Fn(&VoterProcess, &Voter) -> bool) -> usize {
        let members = self.voters.iter().filter(|voter| voter_ids.contains(&voter.id));
        members.filter(|voter| voter.running.as_ref().is_some_and(|running| is(voter, running))).count()
    }

    /// Adds or removes one voter, once the last change is safe.
    pub(super) fn change_voters(&mut self) {
        if self.chaos.last_voters.is_some() || self.chaos.policy.wanted != Wanted::Running {
            return;
        }
        let present: BTreeSet<VoterId> = self.voters.iter().map(|voter| voter.id).collect();
        let voters = self.chaos.policy.voters.clone();
        let others: Vec<_> = present.difference(&voters).copied().collect();
        let lost: Vec<_> = voters.difference(&present).copied().collect();
        let mut next = voters.clone();
        let removes = next.len() > 3 && (!lost.is_empty() || others.is_empty() || self.rng.random_bool(0.5));
        if removes {
            let leaves = lost.first().copied().or_else(|| next.first().copied());
            next.retain(|voter| Some(*voter) != leaves);
        } else {
            next.extend(others.first());
        }
        if self.plan.defect == Some(Defect::VotersExchanged) && !others.is_empty() {
            next = voters.iter().copied().skip(1).chain(others.last().copied()).collect();
        }
        self.chaos.last_voters = Some((next.clone(), None));
        self.change_policy(|policy, _| {
            policy.voters = next;
            policy.voters_version = policy.revision as u32;
        });
    }

    /// The next voter change waits until a majority of the new voters has stored the previous change, and then until
    /// every promise that they made before it has expired.
    pub(super) fn follow_voters(&mut self) {
        let Some((voters, until)) = self.chaos.last_voters.clone() else { return };
        let version = self.chaos.policy.voters_version;
        let knows = self.count_voters(&voters, |voter, _| {
            voter.disk.as_ref().is_some_and(|disk| disk.policy.voters_version >= version)
        });
        match until {
            Some(until) if until <= self.now => self.chaos.last_voters = None,
            None if knows > voters.len() / 2 => {
                self.chaos.last_voters = Some((voters, Some(self.now + PROMISE_EXPIRY)));
            }
            _ => {}
        }
    }

    pub(super) fn hand_over(&mut self) {
        let to = self.nodes[self.rng.random_range(0..NODES)].id;
        if self.chaos.policy.wanted != Wanted::Stopped {
            self.change_policy(|policy, _| policy.wanted = Wanted::OnlyOn(to));
        }
    }

    /// Allows all candidates again. The leader does this when the chosen node is running, unreachable or too slow, so
    /// it can happen at any time.
    pub(super) fn lift_only_node(&mut self) {
        if matches!(self.chaos.policy.wanted, Wanted::OnlyOn(_)) && self.rng.random_bool(0.3) {
            self.change_policy(|policy, _| policy.wanted = Wanted::Running);
        }
    }

    pub(super) fn stop_or_start(&mut self) {
        if self.chaos.policy.wanted != Wanted::Stopped {
            self.change_policy(|policy, _| policy.wanted = Wanted::Stopped);
        } else if self.chaos.is_stopped || self.rng.random_bool(0.3) {
            self.chaos.stops_again = self.rng.random_bool(0.5);
            self.start();
        }
    }

    /// A workload starts where it ran last, if that is known, and with epochs above all that were claimed before.
    pub(super) fn start(&mut self) {
        self.chaos.is_stopped = false;
        self.change_policy(|policy, rng| {
            let last = policy.candidates.get(rng.random_range(0..2 * NODES));
            policy.wanted = last.copied().map_or(Wanted::Running, Wanted::OnlyOn);
            policy.voters_version = policy.revision as u32;
        });
    }

    /// A workload counts as stopped once a majority has stored that state and has no active promise.
    pub(in crate::lease) fn follow_stop(&mut self) {
        if self.chaos.policy.wanted != Wanted::Stopped || self.chaos.is_stopped {
            return;
        }
        let by_word = self.plan.defect == Some(Defect::StopByWord);
        let is_free = |process: &VoterProcess, voter: &Voter| {
            voter.stored_revision >= self.chaos.policy.revision
                && (by_word || self.clock(process.machine) >= voter.until)
        };
        let majority = |voters: &BTreeSet<VoterId>| self.count_voters(voters, is_free) > voters.len() / 2;
        let nothing_runs =
            !by_word || self.nodes.iter().all(|node| node.replica.as_ref().is_none_or(|replica| !replica.runs()));
        self.chaos.is_stopped = nothing_runs && majority(&self.chaos.policy.voters);
    }
}
