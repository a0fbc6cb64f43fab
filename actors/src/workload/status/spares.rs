//! Whether spares would replace a lost replica without the control nodes, and why not (AV-50, AV-53).

use postroad_cluster::{
    id::NodeId,
    workload::{limits::VOTERS_MIN, record::WorkloadRecord},
};

use super::View;

impl View<'_> {
    /// The spares that would step in while all control nodes are down, or else why none would.
    pub(super) fn without_control(&self, record: &WorkloadRecord) -> (Vec<String>, Option<String>) {
        let may_move = record.is_wanted() && record.spec.policy.mode().allows_overlap() && record.spec.on.len() != 1;
        if !may_move || !self.input.knows_fleet() {
            return (Vec::new(), None);
        }
        let (agreed, all) = (&self.planner.agreed, record.spares.voters.len());
        let is_apart = |node: &NodeId| !self.planner.is_on_control(*node);
        let spares: Vec<String> = self.ready_spares(record).filter(is_apart).map(|it| self.input.name(it)).collect();
        let (left, needed) = (self.spare_voters(record, is_apart), all / 2 + 1);
        let why = if !agreed.allows_strict_placement {
            "the cluster's format level is below 3".to_owned()
        } else if all == 0 && agreed.nodes.values().filter(|facts| facts.may_vote).count() < VOTERS_MIN {
            format!("the cluster has fewer than {VOTERS_MIN} relays")
        } else if spares.is_empty() {
            "no other node is ready to step in without them".to_owned()
        } else if left < needed {
            format!("without them {left} of {all} voting relays would be left, and a spare needs {needed}")
        } else {
            return (spares, None);
        };
        (Vec::new(), Some(why))
    }

    /// The spares that know that they are one.
    pub(super) fn ready_spares(&self, record: &WorkloadRecord) -> impl Iterator<Item = NodeId> {
        let spares = record.spares.nodes.iter().filter(|spare| record.may_step_in(spare));
        let knows = |node: NodeId, named| self.input.reports.get(&node).is_some_and(|report| report.snapshot >= named);
        spares.filter(move |spare| knows(spare.node, spare.named)).map(|spare| spare.node)
    }

    /// How many of the relays that vote on its spares are reachable, and would be left.
    pub(super) fn spare_voters(&self, record: &WorkloadRecord, is_left: impl Fn(&NodeId) -> bool) -> usize {
        record.spares.voters.iter().filter(|voter| is_left(voter) && !self.input.is_silent(**voter)).count()
    }
}
