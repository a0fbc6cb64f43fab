//! Builds the user-facing status of workloads: where each replica runs, which relays vote on its lease, and why a
//! replica is not running.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[doc(hidden)]
pub use postroad_api::status::workload::verdict::{Forecast, Outcome, Verdict};
pub use postroad_api::status::workload::{
    CandidateStatus, KilledReplica, OriginalStatus, ReplicaStatus, RolloutError, RolloutStatus, VoterStatus,
    WorkloadState, WorkloadStatus,
};
use postroad_cluster::{
    id::{Name, NodeId},
    printable::{cleaned, some},
    state::ClusterState,
    workload::{
        ingress::{HttpAddress, HttpAddresses},
        lease::{VoterId, Wanted},
        limits::{END_BYTES_MAX, OUTLIVES_NODE},
        planner::{Agreed, Planner},
        record::WorkloadRecord,
        rollout::RestartState,
        timeline::ReplicaState,
        view::{ReplicaReport, VoteReport, WorkloadReport},
    },
};
use postroad_core::time::WallTime;

pub(crate) use self::backups::cluster_backups;
pub(super) use self::crash_loop::describe_crash_loop;
pub use crate::deprecated::in_workload_status::*;
use crate::{component::StatusInput, problem::ProblemAges};

mod access;
mod advice;
mod backups;
mod containers;
mod crash_loop;
mod data;
mod replica;
mod restores;
mod survival;
mod unreached;

/// The reason shown for a removed node, which cannot take over a workload.
const REMOVED: &str =
    "it was removed; any replica there stops within 11 min if its host is off or learns of the removal";

/// The reason why a node with a full or broken disk counts as neither a spare nor a voter. It may still renew an
/// earlier vote. However, its report does not distinguish that from a vote that is waiting for the disk, and the
/// renewals stop at the next change of the lease.
const UNWRITABLE: &str = "it cannot write to its disk";

/// The status of each workload in the replicated state. Empty unless this is a control node.
pub(super) fn workloads(input: &StatusInput<'_>) -> Vec<WorkloadStatus> {
    let Some(state) = &input.agreed else { return Vec::new() };
    let reports = input.reports.iter().map(|(node, report)| (*node, report.workloads.clone()));
    let view = View { input, planner: Planner::of_reports(Agreed::of(&state.workloads, &**state), reports) };
    let mut statuses = Vec::new();
    for (name, record) in &state.workloads.workloads {
        statuses.push(view.workload(name, record));
    }
    if input.has_fleet_view() {
        view.add_verdicts(state, &mut statuses);
    }
    statuses
}

/// The status of each workload in a cluster backup, built without any node reports.
#[doc(hidden)]
#[must_use]
pub fn workloads_in_backup(state: Arc<ClusterState>, now: WallTime) -> Vec<WorkloadStatus> {
    workloads(&StatusInput::without_reports(state, now, &ProblemAges::default()))
}

/// Describes what a workload cannot do until its new lease is confirmed. Only the replica's node knows when that will
/// be, so the message gives both the usual and the maximum wait.
fn describe_unconfirmed_lease(status: &WorkloadStatus) -> String {
    let limitation = match &status.data {
        Some(data) => format!("{} cannot be promoted", data.standby.as_deref().unwrap_or("a standby")),
        None => "it cannot fail over".to_owned(),
    };
    let minutes = OUTLIVES_NODE.as_secs() / 60;
    format!(
        "{limitation} for up to a minute, or {minutes} min if an earlier release started the replica; to skip the \
         wait: postroad workload restart {}",
        status.name
    )
}

/// The nodes' reports, and a planner that evaluates them as the leader would.
struct View<'a> {
    input: &'a StatusInput<'a>,
    planner: Planner,
}

impl View<'_> {
    /// Builds a workload's status, except for the survival verdict and the fields that are derived from it.
    fn workload(&self, name: &Name, record: &WorkloadRecord) -> WorkloadStatus {
        let history = record.history();
        let only_node = self.planner.only_node(record);
        let mut status = WorkloadStatus {
            name: name.clone(),
            state: WorkloadState::Unknown,
            reason: None,
            replicas: self.replicas(name, record),
            starting: self.starting(name, record),
            wanted: record.spec.policy.replicas,
            available_mode: record.spec.policy.available_mode || only_node.is_some(),
            only_node: only_node.map(|node| self.input.name(node)),
            failover: record.spec.failover,
            next: self.planner.next_node(name).map(|node| self.input.name(node)),
            would_step_in: Vec::new(),
            needs_control: None,
            candidates: self.candidates(record).into_iter().map(|node| self.candidate(name, record, node)).collect(),
            voters: record.lease.voters.iter().map(|voter| self.voter(name, record, *voter)).collect(),
            need: self.planner.ledger.need(name),
            no_room_without: Vec::new(),
            closed: self.closed(name, record),
            killed: self.killed(name, record),
            ran_last: Vec::new(),
            unreached: self.unreached(record),
            unfenced: self.unfenced(record),
            single_points: Vec::new(),
            revision: Some(history.current),
            rollout: history.rollout().map(|rollout| RolloutStatus::of(rollout, &|node| self.input.name(node))),
            is_restart_queued: history.is_restart_queued,
            is_restart_on_trial: record.restart_state() == Some(&RestartState::Proving),
            awaits_command: record.may_run_command(),
            command_node: history.command.run.map(|run| self.input.name(run.node)),
            restart_error: match record.restart_state() {
                Some(RestartState::Halted(failure)) => Some(RolloutError::of(failure, &|node| self.input.name(node))),
                _ => None,
            },
            kind: record.spec.program.kind(),
            preparing: self.preparing(name, record),
            unlinked: self.unlinked(name, record),
            original: self.original(name, record),
            addresses: self.addresses(record),
            loopback: record.spec.program.kind().map(|_| !record.avoids_loopback(&record.spec.program)),
            is_root_by_default: self.is_root_by_default(record),
            data: None,
            has_data: record.has_data(),
            backup: self.backup(name, record),
            kept_copies: Vec::new(),
            earlier_bytes: 0,
            silent_hosts: Vec::new(),
            restore: None,
            last_restore: None,
            awaits_restore: record.restores.is_awaited,
            cleanups: Vec::new(),
            dropped_copies: Vec::new(),
            restore_shortfall: None,
            restore_history: self.restore_history(record),
            verdict: None,
        };
        if status.replicas.is_empty() {
            status.ran_last = self.ran_last(name, record);
        }
        self.add_cut_off_consumers(record, &mut status);
        status.data = self.data(name, record, &status);
        self.add_restores(name, record, &mut status);
        self.find_spares(record, &mut status);
        let serving = status.serving().count() as u32;
        status.state = match record.lease.wanted {
            _ if self.input.present.is_none() => WorkloadState::Unknown,
            Wanted::Stopped if record.stopped.is_some() => WorkloadState::Stopped,
            Wanted::Stopped => WorkloadState::Stopping,
            _ if serving >= status.wanted => WorkloadState::Running,
            _ if serving > 0 || status.is_paused_by_move(self.input.now) => WorkloadState::Degraded,
            _ if status.is_paused_by_restore(self.input.now) => WorkloadState::Degraded,
            _ => WorkloadState::Down,
        };
        status.reason = status.why(self.input.now).or_else(|| {
            let obstacle = self.planner.drain_obstacle(name, &|node| self.input.name(node))?;
            Some(format!("its data is still on a drained node: {obstacle}"))
        });
        if status.state == WorkloadState::Down
            && let Some(node) = status.blocking_drain()
        {
            let advice = format!(". To end the drain: postroad node resume {node}");
            status.reason = status.reason.map(|reason| reason + &advice);
        }
        if status.reason.is_none() {
            status.reason = describe_crash_loop(self.input, &status).map(|crash_loop| format!("it {crash_loop}"));
        }
        if status.reason.is_none() && record.is_wanted() && record.unconfirmed().is_some() {
            status.reason = Some(describe_unconfirmed_lease(&status));
        }
        if self.input.present.is_none() && record.is_wanted() {
            status.reason = status.reason.map(|reason| reason + &self.last_seen_suffix(name));
        }
        if let Some(unreachable) = self.unreachable_host(record)
            && status.state == WorkloadState::Down
        {
            status.state = WorkloadState::Unknown;
            status.reason = Some(format!(
                "{unreachable} is unreachable, so the workload is probably down for clients; if that host is only \
                 disconnected, its replica has not been stopped"
            ));
        }
        status
    }

    /// A clause about the nodes on which a leader last saw a replica running. It is empty if there are none.
    fn last_seen_suffix(&self, name: &Name) -> String {
        let timeline = self.input.agreed.as_ref().and_then(|state| state.workloads.timelines.get(name));
        let replicas = timeline.into_iter().flat_map(|timeline| &timeline.replicas);
        let running =
            replicas.filter(|(_, replica)| matches!(replica.state, ReplicaState::Starting | ReplicaState::Healthy));
        let nodes = some(running.map(|(node, _)| self.input.name(*node)));
        if nodes.is_empty() { nodes } else { format!("; it was last seen running on {nodes}") }
    }

    /// Marks the nodes that are not ready to take over yet, and sets the node that would take over next.
    fn find_spares(&self, record: &WorkloadRecord, status: &mut WorkloadStatus) {
        if let Some(data) = &status.data {
            // Mark every available node except the owner as pending, because the CLI of an earlier release would
            // otherwise show it as a spare.
            for candidate in &mut status.candidates {
                candidate.is_pending = candidate.obstacle.is_none() && candidate.node != data.owner;
            }
            status.next = status.automatic_successor().map(str::to_owned);
            return;
        }
        // Skip this if no replica is running or being adopted, because there is nothing to take over.
        if !status.replicas.is_empty() || record.adoption_under_way().is_some() {
            for (candidate, node) in status.candidates.iter_mut().zip(self.candidates(record)) {
                let is_free = candidate.obstacle.is_none()
                    && status.replicas.iter().all(|replica| replica.node != candidate.node);
                candidate.is_pending = is_free && self.is_pending(record, node);
            }
        }
        if record.has_lease() || record.adoption_under_way().is_some() {
            // Candidates request the lease in their listed order, so the first spare is next.
            let next = status.spares().next().map(str::to_owned);
            status.next = next;
        }
        let is_blocked = |candidate: &CandidateStatus| {
            status.next.as_ref() == Some(&candidate.node) && candidate.obstacle.is_some() && !candidate.is_preparing
        };
        if status.candidates.iter().any(is_blocked) {
            status.next = None;
        }
    }

    /// The workload's only node, if that node is unreachable and has no lease. In that case, its replica is neither
    /// stopped nor replaced.
    fn unreachable_host(&self, record: &WorkloadRecord) -> Option<String> {
        let listed = if let [node] = record.spec.on[..] { Some(node) } else { None };
        let node = listed.or(record.unleased)?;
        let is_unreachable = !self.input.reports.contains_key(&node) && self.planner.agreed.nodes.contains_key(&node);
        let is_unleased = record.spec.policy.available_mode
            || record.placements.contains_key(&node)
            || record.unconfirmed() == Some(node);
        (record.is_wanted() && is_unleased && is_unreachable).then(|| self.input.name(node))
    }

    fn is_root_by_default(&self, record: &WorkloadRecord) -> bool {
        let spec = &record.spec;
        let mut hosts = self.input.reports.iter().filter(|(node, _)| spec.on.is_empty() || spec.on.contains(node));
        spec.program.inherits_user()
            && hosts.any(|(_, report)| report.workloads.is_host && report.workloads.is_root == Some(true))
    }

    /// Each address with the nodes that serve it. URLs come first, because users look for them.
    fn addresses(&self, record: &WorkloadRecord) -> Vec<(String, Vec<String>)> {
        let mut found = BTreeMap::<(bool, String), Vec<String>>::new();
        for (node, text) in &record.spec.consumers {
            let http = HttpAddresses::new(text).map(|all| all.parse_each().unwrap_or_default());
            let urls = http.iter().flatten().filter(|address| address.redirect.is_none()).map(HttpAddress::url);
            for address in urls.chain(http.is_none().then(|| text.clone())) {
                found.entry((http.is_none(), address)).or_default().push(self.input.name(*node));
            }
        }
        found.into_iter().map(|((_, address), nodes)| (address, nodes)).collect()
    }

    /// The nodes that may run the workload.
    fn candidates(&self, record: &WorkloadRecord) -> Vec<NodeId> {
        // While there are too few relays for a lease, no other node can take over.
        if record.spec.on.len() != 1 && self.planner.only_node(record).is_some() {
            return record.placements.keys().copied().collect();
        }
        if let Some(ownership) = &record.ownership {
            let others = record.spec.on.iter().filter(|node| **node != ownership.owner);
            return [&ownership.owner].into_iter().chain(others).copied().collect();
        }
        if record.has_lease() {
            // Also show drained nodes, so that the operator does not forget them.
            let present = &record.lease.candidates;
            let on = &record.spec.on;
            let drained = self.planner.agreed.nodes.keys().filter(|node| self.planner.is_drained(**node));
            let drained = drained.filter(|node| !present.contains(node) && (on.is_empty() || on.contains(node)));
            return present.iter().chain(drained).copied().collect();
        }
        if !record.spec.on.is_empty() {
            // An unreachable node that is not listed any more is still shown, because its replica may still run.
            let is_other = |node: &&NodeId| !record.spec.on.contains(node) && !self.input.reports.contains_key(node);
            let others = record.placements.keys().filter(is_other);
            return record.spec.on.iter().chain(others).copied().collect();
        }
        let hosts = self.input.reports.iter().filter(|(_, report)| report.workloads.is_host).map(|(node, _)| node);
        let all: BTreeSet<NodeId> = record.placements.keys().chain(hosts).copied().collect();
        all.into_iter().collect()
    }

    /// Why there is no report from a node.
    const fn why_unreported(&self) -> &'static str {
        if self.input.present.is_some() { "it is unreachable" } else { "its state is unknown without a leader" }
    }

    /// Whether the node is reporting, and has not reported a disk failure.
    fn can_write(&self, node: NodeId) -> bool {
        self.input.reports.get(&node).is_some_and(|report| report.store_failure.is_none())
    }

    fn report(&self, name: &Name, node: NodeId) -> Option<&ReplicaReport> {
        self.input.reports.get(&node)?.workloads.replicas.get(name)
    }

    /// The replicas that had to be killed during a stop. The reports of all nodes are searched, because the same stop
    /// may have removed a node from the candidates. A kill from before the workload was added belongs to an earlier
    /// workload of the same name.
    fn killed(&self, name: &Name, record: &WorkloadRecord) -> Vec<KilledReplica> {
        let killed = self.input.reports.keys().filter_map(|node| {
            let (at, reason) = self.report(name, *node)?.kill().filter(|(at, _)| *at >= record.made)?;
            Some(KilledReplica { node: self.input.name(*node), at: *at, reason: cleaned(reason, END_BYTES_MAX) })
        });
        killed.collect()
    }

    fn ran_last(&self, name: &Name, record: &WorkloadRecord) -> Vec<String> {
        let last = record.stopped.and_then(|stopped| stopped.last).or_else(|| self.planner.holder(name, record));
        let nodes: BTreeSet<NodeId> = record.placements.keys().copied().chain(last).collect();
        let members = nodes.into_iter().filter(|node| self.planner.agreed.nodes.contains_key(node));
        members.map(|node| self.input.name(node)).collect()
    }

    /// The consumers that are not accepting connections for the workload, each with the reason. Reports from nodes that
    /// are not consumers are ignored.
    fn closed(&self, name: &Name, record: &WorkloadRecord) -> Vec<(String, String)> {
        let closed = record.spec.consumers.keys().filter_map(|node| {
            let ingress = self.input.reports.get(node)?.workloads.closed.get(name)?;
            Some((self.input.name(*node), ingress.reason.clone()))
        });
        closed.collect()
    }

    /// The reachable nodes that have been assigned a replica, but have not started it yet.
    fn starting(&self, name: &Name, record: &WorkloadRecord) -> Vec<String> {
        let placed = record.placements.iter().filter(|(_, placement)| record.is_wanted() && !placement.is_leaving);
        let placed = placed.filter(|_| !record.starts_after_command());
        let starts = |node: &&NodeId| {
            let heard = self.input.reports.get(*node);
            heard.is_some_and(|report| {
                report.workloads.replicas.get(name).is_none_or(|replica| replica.running.is_none())
            })
        };
        placed.map(|(node, _)| node).filter(starts).map(|node| self.input.name(*node)).collect()
    }

    fn candidate(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> CandidateStatus {
        let report = self.input.reports.get(&node).map(|report| &report.workloads);
        let is_host = report.map(|report| report.is_host);
        let is_drained = is_host == Some(true) && self.planner.is_drained(node);
        let obstacle = match is_host {
            None if !self.planner.agreed.nodes.contains_key(&node) => Some(REMOVED),
            None => Some(self.why_unreported()),
            Some(false) => Some("it does not run workloads: set run = \"on\" in [workload] of its postroad.toml"),
            Some(true) if is_drained => Some("it is drained"),
            Some(true) if !self.can_write(node) => Some(UNWRITABLE),
            Some(true) => None,
        };
        // Missing images are not an obstacle for a node that is not a spare, because it fetches them only once it is
        // chosen.
        let prepares = |report: &&WorkloadReport| {
            record.hosts().any(|host| host == node) || report.obstacle(&record.spec.program).is_some()
        };
        let unprepared = report.filter(|_| obstacle.is_none()).filter(prepares);
        let unprepared =
            unprepared.and_then(|report| containers::unprepared(report, name, record, record.revision_on(node)));
        let engine = report.and_then(|report| report.engine.as_ref()).filter(|_| record.has_containers());
        let obstacle = obstacle.map(str::to_owned).or_else(|| Some(unprepared.as_ref()?.reason.clone()));
        CandidateStatus {
            node: self.input.name(node),
            is_preparing: unprepared.as_ref().is_some_and(|unprepared| unprepared.is_preparing),
            is_stuck: unprepared.as_ref().is_some_and(|unprepared| unprepared.is_stuck),
            is_reporting: report.is_some_and(|report| report.is_host),
            engine: engine.map(|engine| containers::quoted(&engine.version)).filter(|version| !version.is_empty()),
            engine_problem: engine.and_then(|engine| engine.problem.as_deref()).map(containers::quoted),
            obstacle: obstacle.or_else(|| self.why_no_spare(name, record, node)),
            is_drained,
            is_pending: false,
            capacity: self.planner.ledger.host(name, node).map(|(capacity, _)| capacity),
            failure: self.report(name, node).and_then(ReplicaReport::fault).cloned(),
        }
    }

    /// Describes a removed voter, and names a drained relay that could take over its vote.
    fn describe_removed_voter(&self, record: &WorkloadRecord) -> String {
        let is_spare =
            |relay: NodeId| !record.lease.voters.contains(&VoterId::of(relay)) && !self.input.awaits_host(relay);
        let mut nodes = self.input.agreed.iter().flat_map(|state| &state.nodes);
        match nodes.find(|(relay, node)| node.drain.is_some() && is_spare(**relay)) {
            Some((_, node)) => {
                format!(
                    "it was removed. To let the drained relay {0} vote instead: postroad relay resume {0}",
                    node.name
                )
            }
            None => "it was removed".to_owned(),
        }
    }

    fn voter(&self, name: &Name, record: &WorkloadRecord, voter: VoterId) -> VoterStatus {
        let vote = self.input.reports.get(&voter.relay()).map(|report| report.workloads.votes.get(name));
        let obstacle = match vote {
            None if !self.planner.agreed.nodes.contains_key(&voter.relay()) => {
                Some(self.describe_removed_voter(record))
            }
            None => Some(self.why_unreported().to_owned()),
            Some(_) if !self.can_write(voter.relay()) => Some(UNWRITABLE.to_owned()),
            Some(None) => Some("it has not received the workload yet".to_owned()),
            Some(Some(_)) => None,
        };
        let held = |vote: &&VoteReport| !vote.left.is_zero();
        let holder = vote.flatten().filter(held).and_then(|vote| vote.holder);
        VoterStatus {
            relay: self.input.name(voter.relay()),
            supports: holder.map(|holder| self.input.name(holder)),
            left_ms: vote.flatten().map_or(0, |vote| vote.left.as_millis() as u64),
            obstacle,
        }
    }
}

#[cfg(test)]
mod tests;
