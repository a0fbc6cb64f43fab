//! What becomes of a workload with a lease while all control nodes are down (AV-50).

use postroad_cluster::{
    id::NodeId,
    workload::{limits::VOTERS_MIN, record::WorkloadRecord},
};

use super::{View, WorkloadStatus};

/// The relays that a fleet needs off its control nodes: a majority of the fewest voters.
const RELAYS_NEEDED: usize = VOTERS_MIN / 2 + 1;

impl View<'_> {
    /// The nodes that could take it over then, or else what happens to it and why.
    pub(super) fn lease_without_control(
        &self,
        record: &WorkloadRecord,
        status: &WorkloadStatus,
    ) -> (Vec<String>, Option<String>) {
        let is_left = |node: &NodeId| !self.planner.is_on_control(*node) && self.input.reports.contains_key(node);
        let voters: Vec<NodeId> = record.lease.voters.iter().map(|voter| voter.relay()).filter(is_left).collect();
        let needed = record.lease.majority();
        if voters.len() < needed {
            let fate = format!(
                "it stops, since {} of {} voting relays would be left and it needs {needed}; {}",
                voters.len(),
                record.lease.voters.len(),
                self.way_to_voters_off_control()
            );
            return (Vec::new(), Some(fate));
        }
        let mut holder = None;
        let mut spares = Vec::new();
        for node in self.candidates(record).into_iter().filter(is_left) {
            let name = self.input.name(node);
            if status.replicas.iter().any(|replica| replica.node == name) {
                holder = Some(node);
            } else if status.spares().any(|spare| spare == name) {
                spares.push(name);
            }
        }
        let fate = match holder {
            None if spares.is_empty() => "it stops, since no node off their hosts is ready to take it over".to_owned(),
            Some(_) if spares.is_empty() => "it keeps running, but no other node could take it over".to_owned(),
            Some(holder) if voters.len() == needed && voters.contains(&holder) => {
                let name = self.input.name(holder);
                format!("it keeps running, but if {name} dies too, too few voting relays are left for a takeover")
            }
            _ => return (spares, None),
        };
        (Vec::new(), Some(fate))
    }

    /// `setup` and `node add` make every host after the third a plain node, so the advice begins with those.
    fn way_to_voters_off_control(&self) -> String {
        if self.planner.could_vote_without_control() {
            return "its votes move to other relays within minutes, while its node reaches all of them".to_owned();
        }
        let relays = self.input.agreed.as_ref().map(|state| state.relays()).unwrap_or_default();
        let missing =
            RELAYS_NEEDED.saturating_sub(relays.keys().filter(|id| !self.planner.is_on_control(**id)).count());
        if missing == 0 {
            return "two relays off the control nodes must be ready, and share no host, power or network: postroad \
                    relay list"
                .to_owned();
        }
        let mut steps = Vec::new();
        for (node, facts) in &self.planner.agreed.nodes {
            let is_plain = facts.may_run && !relays.contains_key(node) && !self.planner.is_on_control(*node);
            if is_plain && self.input.reports.contains_key(node) && steps.len() < missing {
                let name = self.input.name(*node);
                steps.push(format!("postroad node role {name} relay --advertise HOST:9443"));
            }
        }
        if steps.len() < missing {
            return "to outlive them it needs relays on two other hosts, so add a host first: postroad node add TARGET"
                .to_owned();
        }
        format!("to outlive them it needs relays on two other hosts: {}", steps.join("; "))
    }
}
