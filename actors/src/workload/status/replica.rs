//! Builds the status of a workload's running replicas: which revision each runs, and whether it is healthy.

use std::time::Duration;

use postroad_api::status::workload::ABOUT_TO_STOP;
use postroad_api::status::workload::ReplicaStatus;
use postroad_cluster::{
    id::{Name, NodeId, Version},
    printable::cleaned,
    workload::{
        limits::{END_BYTES_MAX, SERVICES_MAX},
        record::WorkloadRecord,
        report::{OverlapStage, ReplicaCondition, ServiceReport},
        restart::STEADY_AFTER,
        view::RunningReport,
    },
};

use super::View;

/// How long a replica without a check must run before it counts, if its predecessors failed. A program that cannot run
/// has exited by then, and its node has reported that.
const STAYS_UP_AFTER: Duration = Duration::from_secs(3);

/// The number of failures from which a program is assumed to be in a crash loop. A single crash does not show that.
const CRASH_LOOP_FAILURES: u32 = 2;

impl View<'_> {
    pub(super) fn replicas(&self, name: &Name, record: &WorkloadRecord) -> Vec<ReplicaStatus> {
        if record.has_lease() {
            return self.leased(name, record).into_iter().collect();
        }
        record.placements.keys().filter_map(|node| self.placed(name, record, *node)).collect()
    }

    /// Keeps a start attempt in a crash loop from counting as a running replica. Without a check, a replica is healthy
    /// as soon as its node tries to start it.
    fn show_crash_loop(&self, name: &Name, record: &WorkloadRecord, node: NodeId, replica: &mut ReplicaStatus) {
        let Some(condition) = self.condition(name, node) else { return };
        let Some(failure) = &condition.failure else { return };
        // The failures of an earlier version say nothing about a corrected program.
        if condition.running.as_ref().is_some_and(|health| health.version != failure.version) {
            return;
        }
        let template = record.template_on(node);
        let has_command = template.check.as_ref().is_some_and(|check| check.command.is_some());
        let has_check = has_command || template.port.is_some() || template.health_check().is_some();
        if has_check || replica.obstacle.is_some() || failure.count < CRASH_LOOP_FAILURES {
            return;
        }
        let follows_failure = replica.since.since(failure.at) <= template.restart.wait(failure.count) + STEADY_AFTER;
        // The start time comes from the node's clock. If that is far ahead, the replica must not seem new for hours.
        let age = self.input.now.since(replica.since).max(replica.since.since(self.input.now));
        if follows_failure && age < STAYS_UP_AFTER {
            replica.obstacle = Some("it has just been restarted after repeated failures".to_owned());
        }
    }

    /// The replica with the highest epoch, because any older replica is about to stop. Only the candidates and the
    /// lease holder are trusted, because other nodes could report anything.
    fn leased(&self, name: &Name, record: &WorkloadRecord) -> Option<ReplicaStatus> {
        let nodes = record.lease.candidates.iter().copied().chain(self.planner.holder(name, record));
        let running = nodes.filter_map(|node| Some((node, self.report(name, node)?.running.as_ref()?)));
        let (node, running) = running.max_by_key(|(_, running)| running.epoch)?;
        let mut replica = self.running(name, record, node, running);
        let condition = self.condition(name, node);
        let is_unready = self.input.reports[&node].workloads.unready.contains(name);
        if record.is_wanted() && !record.lease.admits(node)
            || condition.is_some_and(|condition| condition.running.is_none())
        {
            replica.obstacle = Some(ABOUT_TO_STOP.to_owned());
        } else if is_unready || condition.is_some_and(|condition| !condition.is_healthy()) {
            replica.obstacle = Some(why_unhealthy(record, node, &replica));
        }
        self.show_crash_loop(name, record, node, &mut replica);
        self.show_overlap(name, record, node, &mut replica);
        Some(replica)
    }

    /// A replica of a workload without a lease.
    fn placed(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> Option<ReplicaStatus> {
        let mut replica = self.running(name, record, node, self.report(name, node)?.running.as_ref()?);
        // Without that report, the node has not learned yet that its leased replica is now one of several.
        let Some(report) = self.input.reports[&node].workloads.placements.get(name) else { return Some(replica) };
        let is_leaving = record.placements[&node].is_leaving;
        let mut health = self.condition(name, node).map(|condition| condition.running.as_ref());
        // The health describes the newest replica, whereas the report describes the serving replica.
        if let Some(next) = health.flatten().filter(|health| report.serves && health.version > report.version) {
            let is_healthy = next.healthy_since.is_some();
            replica.next_slot = (!is_healthy).then(|| why_unhealthy(record, node, &replica));
            health = None;
            replica.failed_check = None;
        }
        replica.obstacle = match health {
            _ if report.serves && health.flatten().is_none_or(|health| health.healthy_since.is_some()) => None,
            _ if report.drains || is_leaving => Some(ABOUT_TO_STOP.to_owned()),
            Some(None) => Some(ABOUT_TO_STOP.to_owned()),
            _ => Some(why_unhealthy(record, node, &replica)),
        };
        replica.is_old = report.serves && !is_leaving && !record.runs_current(node, report.version);
        replica.revision = revision(record, node, report.version);
        self.show_crash_loop(name, record, node, &mut replica);
        self.show_overlap(name, record, node, &mut replica);
        Some(replica)
    }

    /// Shows a project as serving during a zero-downtime update, even though its new version is not healthy yet.
    fn show_overlap(&self, name: &Name, record: &WorkloadRecord, node: NodeId, replica: &mut ReplicaStatus) {
        let Some(health) = self.condition(name, node).and_then(|condition| condition.running.as_ref()) else { return };
        let Some(stage) = health.overlap else { return };
        if replica.is_stopping() {
            return;
        }
        replica.obstacle = None;
        if stage == OverlapStage::OldServes {
            replica.next_slot = Some(why_unhealthy(record, node, replica));
            replica.revision = None;
        }
        if health.healthy_since.is_none() {
            replica.failed_check = None;
        }
    }

    /// A replica's detailed condition. Nodes report it from format level 2.
    fn condition(&self, name: &Name, node: NodeId) -> Option<&ReplicaCondition> {
        self.input.reports.get(&node)?.workloads.conditions.get(name)
    }

    fn running(&self, name: &Name, record: &WorkloadRecord, node: NodeId, running: &RunningReport) -> ReplicaStatus {
        let RunningReport { epoch, since, gap } = running.clone();
        let usage = self.input.reports.get(&node).and_then(|report| report.workloads.usage.get(name));
        let health = self.condition(name, node).and_then(|condition| condition.running.as_ref());
        ReplicaStatus {
            node: self.input.name(node),
            epoch: epoch.0,
            since,
            gap,
            obstacle: None,
            is_old: false,
            usage: usage.copied().unwrap_or_default(),
            revision: health.and_then(|health| revision(record, node, health.version)),
            failed_check: health.and_then(|health| Some(cleaned(health.failed_check.as_ref()?, END_BYTES_MAX))),
            reloaded: health.map_or(0, |health| health.reloaded.0),
            next_slot: None,
            is_check_redirected: health.is_some_and(|health| health.is_redirected),
            services: health
                .iter()
                .flat_map(|health| health.services.iter().take(SERVICES_MAX))
                .map(ServiceReport::bounded)
                .collect(),
        }
    }
}

/// The revision of a replica that was started with `version`.
fn revision(record: &WorkloadRecord, node: NodeId, version: Version) -> Option<u32> {
    let is_placed = record.placements.get(&node).is_some_and(|placement| version >= placement.replica_version);
    (is_placed || record.runs_current(node, version)).then(|| record.revision_on(node))
}

/// Why a running replica gets no connections. The message names the check, because it may contain a typo.
fn why_unhealthy(record: &WorkloadRecord, node: NodeId, replica: &ReplicaStatus) -> String {
    if let Some(reason) = replica.port_conflict() {
        return reason.to_owned();
    }
    let template = record.template_on(node);
    let command = template.check.as_ref().and_then(|check| check.command.as_ref()?.first());
    let check = match (command, template.health_check(), template.port) {
        (Some(program), ..) => format!("the command {program}"),
        (None, Some(check), _) => format!("GET {} on port {}", check.path, check.port),
        (None, None, _) if template.program.containers.is_some() => {
            let reason = replica.failed_check.as_deref().unwrap_or("its containers are starting");
            return format!("it is not healthy yet: {reason}");
        }
        (None, None, Some(port)) => return format!("it is not accepting connections on port {port} yet"),
        (None, None, None) => return "it is about to start".to_owned(),
    };
    let reason = replica.failed_check.as_ref().map_or_default(|reason| format!(": {reason}"));
    format!("it has not passed its health check, {check}{reason}")
}
