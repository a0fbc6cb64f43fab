//! Determines which nodes could replace a lost replica, and who would make that decision. Each function here mirrors
//! one mechanism: the lease, the leader's placements, spares, and promotions.

use postroad_api::status::workload::verdict::Reason;

use super::{
    facts::{Fleet, FreeNodes, Spares, Standby, Succession, Workload},
    losses::Loss,
};

/// How much later a spare starts a replica than a leader would. The relays must first detect the lost node, and then
/// vote.
const SPARE_LATER_SECONDS: u64 = 5;

/// The nodes that could replace lost replicas, in order of preference.
pub(super) struct Successors<'a> {
    /// The first node gets the first replica.
    pub(super) nodes: Vec<&'a str>,
    pub(super) decider: Decider,
    /// Why there are no nodes, or why an operator has to decide.
    pub(super) reasons: Vec<Reason>,
}

/// Who allows a successor to start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decider {
    LeaseVoters,
    Leader { prefers_capacity: bool },
    SpareVoters,
    Promotion,
    Operator,
}

impl Decider {
    /// The approximate time until the successor starts.
    pub(super) const fn delay_seconds(self, workload: &Workload) -> Option<u64> {
        match self {
            Self::LeaseVoters | Self::Leader { .. } | Self::Promotion => Some(workload.waits_seconds),
            Self::SpareVoters => Some(workload.waits_seconds + SPARE_LATER_SECONDS),
            Self::Operator => None,
        }
    }
}

impl Successors<'_> {
    const fn blocked(reasons: Vec<Reason>) -> Self {
        Self { nodes: Vec::new(), decider: Decider::Operator, reasons }
    }

    /// Removes the nodes that could not reach the leader or the voters that make the decision.
    fn without(mut self, is_cut_off: impl Fn(&str) -> bool) -> Self {
        let Some(first) = self.nodes.first().copied() else { return self };
        self.nodes.retain(|node| !is_cut_off(node));
        if self.nodes.is_empty() { Self::blocked(vec![Reason::CutOff { node: first.to_owned() }]) } else { self }
    }
}

pub(super) fn line<'a>(fleet: &Fleet, workload: &'a Workload, loss: &Loss<'_>) -> Successors<'a> {
    let line = line_if_connected(fleet, workload, loss);
    let misses_leader = |node: &str| loss.cuts_off_from_leader(fleet, node);
    let misses_voters =
        |node: &str| workload.lease.as_ref().is_some_and(|lease| loss.cuts_off_from_quorum(fleet, node, &lease.voters));
    match (line.decider, &workload.succession) {
        (Decider::LeaseVoters, _) => line.without(misses_voters),
        (Decider::SpareVoters, Succession::ByPlacement { spares: Ok(spares), .. }) => {
            line.without(|node| loss.cuts_off_from_quorum(fleet, node, &spares.voters))
        }
        _ => line.without(|node| misses_leader(node) || misses_voters(node)),
    }
}

/// The successors, assuming that every node reaches every relay.
fn line_if_connected<'a>(fleet: &Fleet, workload: &'a Workload, loss: &Loss<'_>) -> Successors<'a> {
    match &workload.succession {
        Succession::Never(reason) => Successors::blocked(vec![reason.clone()]),
        Succession::ByLease(free) => by_lease(workload, free, loss),
        Succession::ByPlacement { free, prefers_capacity, spares } => match missing_leader_reason(fleet, loss) {
            None => by_leader(free, *prefers_capacity, loss),
            Some(no_leader) => without_leader(free, spares.as_ref(), no_leader, loss),
        },
        Succession::ByPromotion(standby) => by_promotion(fleet, workload, standby, loss),
    }
}

/// The successors by lease failover, which works without the control nodes.
fn by_lease<'a>(workload: &Workload, free: &'a FreeNodes, loss: &Loss<'_>) -> Successors<'a> {
    let mut reasons = Vec::new();
    reasons.extend(missing_nodes_reason(free, loss));
    reasons.extend(missing_voters_reason(workload, loss));
    if !reasons.is_empty() {
        return Successors::blocked(reasons);
    }
    Successors { nodes: loss.survivors(&free.ready), decider: Decider::LeaseVoters, reasons }
}

fn by_leader<'a>(free: &'a FreeNodes, prefers_capacity: bool, loss: &Loss<'_>) -> Successors<'a> {
    if let Some(reason) = missing_nodes_reason(free, loss) {
        return Successors::blocked(vec![reason]);
    }
    Successors {
        nodes: loss.survivors(&free.ready),
        decider: Decider::Leader { prefers_capacity },
        reasons: Vec::new(),
    }
}

/// The successors while there is no leader. If there are none, the last reason explains why a spare cannot be
/// activated.
fn without_leader<'a>(
    free: &FreeNodes,
    spares: Result<&'a Spares, &Reason>,
    no_leader: Reason,
    loss: &Loss<'_>,
) -> Successors<'a> {
    let stand_ins = match spares {
        Ok(spares) => stand_ins(spares, loss),
        Err(reason) => Err(reason.clone()),
    };
    match stand_ins {
        Ok(nodes) => Successors { nodes, decider: Decider::SpareVoters, reasons: Vec::new() },
        Err(no_spare) => {
            let mut reasons = Vec::new();
            reasons.extend(missing_nodes_reason(free, loss));
            reasons.push(no_leader);
            reasons.push(no_spare);
            Successors::blocked(reasons)
        }
    }
}

/// The spares that could be activated.
fn stand_ins<'a>(spares: &'a Spares, loss: &Loss<'_>) -> Result<Vec<&'a str>, Reason> {
    let nodes = loss.survivors(&spares.nodes);
    if nodes.is_empty() {
        return Err(Reason::NoSpare);
    }
    if let Some(left) = loss.minority_left(&spares.voters) {
        return Err(Reason::TooFewSpareVoters { left, all: spares.voters.all });
    }
    Ok(nodes)
}

/// A promotion needs both quorums: the voters prove that the old lease has ended, and the leader appoints the new
/// owner.
fn by_promotion<'a>(fleet: &Fleet, workload: &Workload, standby: &'a Standby, loss: &Loss<'_>) -> Successors<'a> {
    let mut reasons = Vec::new();
    match &standby.node {
        None => reasons.push(Reason::NoCopy),
        Some(node) if loss.takes(node) => reasons.push(Reason::StandbyLost),
        Some(_) if !standby.can_start => reasons.push(Reason::StandbyUnfit),
        Some(_) if !standby.is_lease_confirmed => reasons.push(Reason::NotReadyYet),
        Some(_) => {}
    }
    reasons.extend(missing_voters_reason(workload, loss));
    reasons.extend(missing_leader_reason(fleet, loss));
    if !reasons.is_empty() {
        return Successors::blocked(reasons);
    }

    match standby.max_loss_seconds {
        None => reasons.push(Reason::NeedsPromotion),
        Some(limit) if standby.loss_seconds > limit => reasons.push(Reason::CopyTooOld),
        Some(_) => {}
    }
    let decider = if reasons.is_empty() { Decider::Promotion } else { Decider::Operator };
    Successors { nodes: standby.node.iter().map(String::as_str).collect(), decider, reasons }
}

fn missing_nodes_reason(free: &FreeNodes, loss: &Loss<'_>) -> Option<Reason> {
    if free.ready.iter().any(|node| !loss.takes(node)) {
        None
    } else if free.pending.iter().any(|node| !loss.takes(node)) {
        Some(Reason::NotReadyYet)
    } else {
        Some(Reason::NoOtherNode)
    }
}

fn missing_voters_reason(workload: &Workload, loss: &Loss<'_>) -> Option<Reason> {
    let voters = &workload.lease.as_ref()?.voters;
    let left = loss.minority_left(voters)?;
    Some(Reason::TooFewVoters { left, all: voters.all })
}

fn missing_leader_reason(fleet: &Fleet, loss: &Loss<'_>) -> Option<Reason> {
    let left = loss.minority_left(&fleet.control_voters)?;
    Some(Reason::TooFewControlNodes { left, all: fleet.control_voters.all })
}
