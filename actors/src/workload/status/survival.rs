//! Adds the survival verdict to each workload's status. It collects the facts for the verdict, and fills in the derived
//! fields that scripts read.

use std::collections::BTreeMap;

use postroad_api::status::workload::{
    DataStatus, WorkloadStatus,
    verdict::{Outcome, Reason, Verdict},
};
use postroad_cluster::{
    id::{NodeId, Role},
    limits::REPORT_INTERVAL,
    state::ClusterState,
    workload::{
        limits::{REPORT_PAUSE, VOTERS_MIN},
        record::WorkloadRecord,
    },
};

use super::View;
use crate::workload::verdict::{
    facts::{Fleet, FreeNodes, Lease, Spares, Standby, Succession, Voters, Workload},
    judge,
};

impl View<'_> {
    /// `statuses` has one entry for each workload in the state, in the same order.
    pub(super) fn add_verdicts(&self, state: &ClusterState, statuses: &mut [WorkloadStatus]) {
        let fleet = self.fleet_facts(state);
        let mut workloads = Vec::new();
        let mut judged = Vec::new();
        for (record, status) in state.workloads.workloads.values().zip(statuses) {
            if let Some(workload) = self.workload_facts(&fleet, record, status) {
                workloads.push(workload);
                judged.push((record, status));
            }
        }
        for ((record, status), mut verdict) in judged.into_iter().zip(judge(&fleet, &workloads)) {
            if verdict.control_nodes.ends_lease() {
                verdict.advice = Some(self.hint_to_move_voters());
            }
            fill_host_fields(&fleet, &verdict, status);
            fill_outage_fields(record, &verdict, status);
            status.verdict = Some(Box::new(verdict));
        }
    }

    /// The names of the given nodes that are reporting.
    fn reporting(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
        nodes.filter(|node| self.input.reports.contains_key(node)).map(|node| self.input.name(node)).collect()
    }

    /// The nodes that are able to vote, which requires storing the vote first.
    fn able_to_vote(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
        nodes.filter(|node| self.can_write(*node)).map(|node| self.input.name(node)).collect()
    }

    fn fleet_facts(&self, state: &ClusterState) -> Fleet {
        let mut nodes = BTreeMap::new();
        let mut control_nodes = Vec::new();
        let mut relays = Vec::new();
        let mut missed = BTreeMap::new();
        for (id, node) in &state.nodes {
            let Some(report) = self.input.reports.get(id) else { continue };
            let name = self.input.name(*id);
            let unreached =
                self.reporting(report.relays.keys().copied().filter(|to| !self.input.reaches_relay(*id, *to)));
            if !unreached.is_empty() {
                missed.insert(name.clone(), unreached);
            }
            if node.roles.contains(&Role::Control) {
                control_nodes.push(name.clone());
            }
            if node.roles.contains(&Role::Relay) && node.ready && node.drain.is_none() && !node.is_unreachable {
                relays.push(name.clone());
            }
            nodes.insert(name, node.domain.clone());
        }
        let voters = &self.input.control_voters;
        let control_voters = Voters { all: voters.len(), working: self.able_to_vote(voters.iter().copied()) };
        Fleet { nodes, control_nodes, control_voters, relays, missed }
    }

    /// Collects a workload's facts. Returns `None` if it is stopped, or if it is neither running nor about to run on a
    /// reachable node.
    fn workload_facts(&self, fleet: &Fleet, record: &WorkloadRecord, status: &WorkloadStatus) -> Option<Workload> {
        let mut replicas: Vec<String> = status.serving().map(|replica| replica.node.clone()).collect();
        let awaits_start = replicas.is_empty();
        if awaits_start {
            replicas = self.nodes_about_to_serve(record, status);
        }
        if !record.is_wanted() || replicas.is_empty() {
            return None;
        }

        let mut capacities = BTreeMap::new();
        for candidate in &status.candidates {
            if let Some(capacity) = candidate.capacity {
                capacities.insert(candidate.node.clone(), capacity);
            }
        }
        let consumers = self.reporting(record.spec.consumers.keys().copied());
        let mut urls = Vec::new();
        for (address, nodes) in &status.addresses {
            if address.contains("://") {
                urls.push((address.clone(), open_nodes(fleet, status, nodes)));
            }
        }
        Some(Workload {
            lease: self.lease_facts(record, status),
            succession: self.succession(record, status, &replicas),
            replicas,
            awaits_start,
            waits_seconds: waits_seconds(record),
            need: status.need,
            capacities,
            consumers: open_nodes(fleet, status, &consumers),
            urls,
        })
    }

    /// Where a workload without a healthy replica is going to run.
    fn nodes_about_to_serve(&self, record: &WorkloadRecord, status: &WorkloadStatus) -> Vec<String> {
        if !record.has_lease() {
            let staying = record.placements.iter().filter(|(_, placement)| !placement.is_leaving);
            return self.reporting(staying.map(|(node, _)| *node));
        }
        if let Some(replica) = status.replicas.first() {
            return vec![replica.node.clone()];
        }
        let admitted = record.lease.candidates.iter().copied().filter(|node| record.lease.admits(*node));
        let mut nodes = self.reporting(admitted);
        nodes.truncate(1);
        nodes
    }

    fn lease_facts(&self, record: &WorkloadRecord, status: &WorkloadStatus) -> Option<Lease> {
        if !record.has_lease() {
            return None;
        }
        let all = status.voters.len();
        let mut voters = Vec::new();
        let mut supporters = Vec::new();
        match status.replicas.first() {
            Some(holder) if self.input.now.since(holder.since) >= REPORT_PAUSE => {
                for voter in status.voters.iter().filter(|voter| voter.obstacle.is_none()) {
                    voters.push(voter.relay.clone());
                    if voter.supports.as_ref() == Some(&holder.node) {
                        supporters.push(voter.relay.clone());
                    }
                }
            }
            // The voters' last reports may be older than the replica, so each voter that could vote counts.
            _ => {
                voters = self.able_to_vote(record.lease.voters.iter().map(|voter| voter.relay()));
                supporters.clone_from(&voters);
            }
        }
        Some(Lease { voters: Voters { all, working: voters }, supporters: Voters { all, working: supporters } })
    }

    fn succession(&self, record: &WorkloadRecord, status: &WorkloadStatus, replicas: &[String]) -> Succession {
        let names_one_node = record.spec.on.len() == 1;
        if names_one_node && replicas.contains(&self.input.name(record.spec.on[0])) {
            return Succession::Never(if status.has_data { Reason::DataOnOneNode } else { Reason::OnlyNode });
        }
        // The leader never replaces a strict replica without a lease, because nothing would stop the old replica.
        if !names_one_node && status.only_node.is_some() {
            return Succession::Never(Reason::TooFewRelays);
        }
        if let Some(data) = &status.data {
            return Succession::ByPromotion(standby_facts(record, status, data));
        }
        if record.has_lease() {
            return Succession::ByLease(free_nodes(status, replicas));
        }
        if record.spec.policy.mode().needs_lease() {
            return Succession::Never(Reason::NotReadyYet);
        }

        let mut free = free_nodes(status, replicas);
        if let Some(index) = free.ready.iter().position(|node| status.next.as_ref() == Some(node)) {
            free.ready[..=index].rotate_right(1);
        }
        // If the leader's first choice lacks capacity, it must be ranking by something else, such as failure domains.
        let first = status.candidates.iter().find(|candidate| free.ready.first() == Some(&candidate.node));
        let has_capacity = first.and_then(|first| first.capacity).is_none_or(|capacity| capacity.holds(status.need));
        let prefers_capacity = record.spec.order().is_empty() && has_capacity;
        Succession::ByPlacement { free, prefers_capacity, spares: self.spare_facts(record, status) }
    }

    fn spare_facts(&self, record: &WorkloadRecord, status: &WorkloadStatus) -> Result<Spares, Reason> {
        let agreed = &self.planner.agreed;
        if !agreed.allows_strict_placement {
            return Err(Reason::LevelTooLow);
        }
        let voters = &record.spares.voters;
        if voters.is_empty() && agreed.nodes.values().filter(|node| node.may_vote).count() < VOTERS_MIN {
            return Err(Reason::TooFewRelays);
        }
        let mut nodes = Vec::new();
        for spare in &record.spares.nodes {
            let has_current_snapshot =
                self.input.reports.get(&spare.node).is_some_and(|report| report.snapshot >= spare.named);
            if has_current_snapshot
                && record.may_step_in(spare)
                && self.why_no_spare(&status.name, record, spare.node).is_none()
            {
                nodes.push(self.input.name(spare.node));
            }
        }
        Ok(Spares { nodes, voters: Voters { all: voters.len(), working: self.able_to_vote(voters.iter().copied()) } })
    }
}

/// The given consumers that are reporting and whose port is open.
fn open_nodes(fleet: &Fleet, status: &WorkloadStatus, consumers: &[String]) -> Vec<String> {
    let mut open = Vec::new();
    for node in consumers {
        let is_closed = status.closed.iter().any(|(closed, _)| closed == node);
        if fleet.nodes.contains_key(node) && !is_closed {
            open.push(node.clone());
        }
    }
    open
}

fn free_nodes(status: &WorkloadStatus, replicas: &[String]) -> FreeNodes {
    let mut free = FreeNodes { ready: Vec::new(), pending: Vec::new() };
    for candidate in &status.candidates {
        let node = &candidate.node;
        if candidate.obstacle.is_some() || replicas.contains(node) {
            continue;
        }
        // A replica that is starting or stopping keeps its node from getting another.
        let is_busy = status.starting.contains(node) || status.replicas.iter().any(|replica| replica.node == *node);
        if candidate.is_pending || is_busy {
            free.pending.push(node.clone());
        } else {
            free.ready.push(node.clone());
        }
    }
    free
}

fn standby_facts(record: &WorkloadRecord, status: &WorkloadStatus, data: &DataStatus) -> Standby {
    let node = data.promotable();
    let host = status.candidates.iter().find(|candidate| Some(candidate.node.as_str()) == node);
    // Add the time that the leader cannot observe. The owner may write until its lease ends, and the leader learns of
    // that end only from the voters' next reports.
    let unseen = record.lease.terms.duration + REPORT_INTERVAL;
    Standby {
        node: node.map(str::to_owned),
        can_start: host.is_some_and(|host| !host.is_drained) && status.why_standby_cannot_start().is_none(),
        is_lease_confirmed: record.has_lease() && record.unconfirmed().is_none() && !data.is_doubted,
        loss_seconds: data.copy.map_or(0, |copy| copy.age_seconds) + unseen.as_secs(),
        max_loss_seconds: data.max_loss_seconds.map(u64::from),
    }
}

fn waits_seconds(record: &WorkloadRecord) -> u64 {
    if record.ownership.is_some() {
        record.spec.data.promote_after_seconds.unwrap_or_default().into()
    } else if record.has_lease() {
        // Candidates poll once per second, and the promises to the lost node have to expire first.
        record.lease.terms.duration.as_secs() + 1
    } else {
        record.spec.policy.replace_after_seconds.into()
    }
}

/// Fills in `single_points`, `no_room_without`, and for a workload with data `next`.
fn fill_host_fields(fleet: &Fleet, verdict: &Verdict, status: &mut WorkloadStatus) {
    for forecast in &verdict.hosts {
        if forecast.reasons.contains(&Reason::NoRoom) {
            status.no_room_without.extend_from_slice(&forecast.replicas);
        }
        let Some(reason) = forecast.reasons.iter().find(|reason| reason.is_lost_majority()) else { continue };
        // Only the holder would lose its quorum, and another node would take over.
        if forecast.ends_lease() && forecast.outcome != Outcome::Stops {
            continue;
        }
        let left = status.describe_reason(reason);
        let mut nodes = forecast.replicas.clone();
        if nodes.is_empty() {
            nodes.extend(fleet.nodes.keys().find(|node| fleet.host_name(node) == forecast.name).cloned());
        }
        for node in nodes {
            status.single_points.push((node, left.clone()));
        }
    }
    if let Some(data) = &status.data {
        status.next = match verdict.for_replica(&data.owner) {
            // Only an automatic promotion has `after_seconds`.
            Some(forecast) if forecast.after_seconds.is_some() => forecast.successors.first().cloned(),
            _ => None,
        };
    }
}

/// Fills in `would_step_in` and `needs_control`.
fn fill_outage_fields(record: &WorkloadRecord, verdict: &Verdict, status: &mut WorkloadStatus) {
    if verdict.control_nodes.outcome != Outcome::Stops {
        status.would_step_in.clone_from(&verdict.during_outage.nodes);
    }
    if !status.would_step_in.is_empty() {
        return;
    }
    if record.has_lease() {
        status.needs_control = Some(status.describe_outage(verdict));
        return;
    }
    let may_move = record.spec.policy.mode().allows_overlap() && record.spec.on.len() != 1;
    status.needs_control = match verdict.during_outage.reasons.last() {
        Some(reason @ Reason::TooFewSpareVoters { .. }) => {
            Some(format!("without them {}", status.describe_reason(reason)))
        }
        Some(reason) if may_move => Some(status.describe_reason(reason)),
        _ => None,
    };
}
