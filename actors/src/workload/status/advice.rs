//! Builds the hint that explains how a lease can survive the loss of the control nodes (AV-50).

use postroad_cluster::workload::limits::VOTERS_MIN;

use super::View;

/// The number of relays that a fleet needs outside its control nodes: a majority of the minimum voter count.
const RELAYS_NEEDED: usize = VOTERS_MIN / 2 + 1;

impl View<'_> {
    /// Suggests how to get enough voters outside the control nodes. It proposes turning plain nodes into relays before
    /// adding hosts, because `setup` and `node add` make every host after the third a plain node.
    pub(super) fn hint_to_move_voters(&self) -> String {
        if self.planner.could_vote_without_control() {
            return "other relays will vote on its lease within minutes, provided that its node can reach them all"
                .to_owned();
        }
        let relays = self.input.agreed.as_ref().map_or_default(|state| state.relays());
        let missing =
            RELAYS_NEEDED.saturating_sub(relays.keys().filter(|id| !self.planner.is_on_control(**id)).count());
        if missing == 0 {
            return "two relays that are not on control nodes must be ready, and must not share a host, power or \
                    network: postroad relay list"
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
            return "surviving the loss of the control nodes takes relays on two other hosts. Add a host first: \
                    postroad node add TARGET"
                .to_owned();
        }
        format!("surviving the loss of the control nodes takes relays on two other hosts: {}", steps.join("; "))
    }
}
