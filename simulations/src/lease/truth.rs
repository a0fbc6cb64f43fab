//! The safety checks of the lease simulation, based on what is actually running on the machines.

use std::time::Duration;

use postroad_cluster::workload::lease::{
    Epoch,
    voter::{self, Voter},
};

use super::world::{MS, World};

/// How long a resumed machine may run an old replica, until its keeper checks the clock and kills the replica.
const AFTER_PAUSE: u64 = 500 * MS;

impl World {
    fn broken(&mut self, what: String) {
        let at = Duration::from_nanos(self.now);
        self.outcome.broken.get_or_insert((at, what));
    }

    /// Checks the start of a replica.
    pub(super) fn check_start(&mut self, node: usize, epoch: Epoch) {
        if epoch <= self.last_epoch {
            self.broken(format!("{} starts {epoch:?} after {:?}", self.nodes[node].id, self.last_epoch));
        }
        self.last_epoch = self.last_epoch.max(epoch);
    }

    /// Whether a node's replica is actually executing, that is, running on a machine that is not paused.
    fn executes(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.replica.as_ref().is_some_and(super::machine::ReplicaProcess::runs)
            && self.machines[node.machine].paused_since.is_none()
    }

    pub(super) fn check(&mut self) {
        let woke_recently = |node: &usize| {
            let woke = self.machines[self.nodes[*node].machine].woke;
            woke > 0 && self.now - woke < AFTER_PAUSE
        };
        let running: Vec<usize> = (0..self.nodes.len()).filter(|node| self.executes(*node)).collect();
        let is_excused = running.iter().any(woke_recently);
        if self.chaos.is_stopped && !running.is_empty() && !is_excused {
            self.broken("a replica of a stopped workload is running".to_owned());
        }
        if running.len() > 1 && !is_excused {
            let nodes: Vec<String> = running.iter().map(|node| self.nodes[*node].id.to_string()).collect();
            self.broken(format!("two replicas are running, on {}", nodes.join(" and ")));
        }
        if let Some(node) = self.stale_server() {
            self.broken(format!("{} still serves its old replica while a newer one is running", self.nodes[node].id));
        }
    }

    /// A node that would pass a connection to its replica although a newer one has started. No pause excuses that (AV-52).
    fn stale_server(&self) -> Option<usize> {
        (0..self.nodes.len()).find(|at| {
            let node = &self.nodes[*at];
            node.replica.as_ref().is_some_and(|replica| replica.epoch < self.last_epoch)
                && self.executes(*at)
                && node.agent.as_ref().is_some_and(|agent| agent.may_serve(self.clock(node.machine)))
        })
    }

    /// Checks that only the holder can shorten a promise, and that no other node gets a promise while it lasts. This
    /// ensures that two nodes never both have a majority. Skipped if a defect is injected, because a defect must be
    /// detected by its effects.
    pub(super) fn check_promise(&mut self, at: usize, before: &Voter, event: &voter::Event) {
        let promised = (before.record.holder, before.record.epoch);
        let by_holder = matches!(event, voter::Event::Ended { ended } if (Some(ended.node), ended.epoch) == promised);
        let lasts = self.machines[self.voters[at].machine].clock.now(self.now) < before.until;
        let is_broken = self.voters[at]
            .running
            .as_ref()
            .is_some_and(|voter| voter.until < before.until || lasts && voter.record.holder != before.record.holder);
        if is_broken && !by_holder && self.plan.defect.is_none() {
            self.broken(format!("{:?} broke its promise by {event:?}", self.voters[at].id));
        }
    }
}
