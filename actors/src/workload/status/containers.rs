//! Builds the container part of a workload's status: the engines and images on its hosts, and its adopted containers.

use postroad_api::status::workload::OriginalStatus;
use postroad_cluster::{
    id::{Name, NodeId},
    limits::REASON_BYTES_MAX,
    printable::cleaned,
    workload::{container::preparation::Prepared, record::WorkloadRecord, view::WorkloadReport},
};
use postroad_core::collect::StableSort;

use super::View;

const NO_ENGINE: &str = "it has no container engine: set engine in [workload] of its postroad.toml";

/// Why a host could not start a revision now.
pub(super) struct Unprepared {
    pub(super) reason: String,
    /// Whether waiting may help.
    pub(super) is_preparing: bool,
    /// Whether the host hit an error.
    pub(super) is_stuck: bool,
}

/// Sanitizes text from another node, which may be compromised.
pub(super) fn quoted(text: &str) -> String {
    cleaned(text, REASON_BYTES_MAX)
}

/// Why a workload host could not start a revision now. `None` if it could.
pub(super) fn unprepared(
    report: &WorkloadReport,
    name: &Name,
    record: &WorkloadRecord,
    revision: u32,
) -> Option<Unprepared> {
    if !record.has_containers() {
        return None;
    }
    let program = record.history.revision(revision).map_or(&record.spec.program, |revision| &revision.template.program);
    let (reason, is_preparing) = match (report.obstacle(program), report.engine_problem()) {
        (Some(_), _) if report.engine.is_none() => (NO_ENGINE.to_owned(), false),
        (Some(obstacle), _) => (obstacle.to_owned(), false),
        (None, Some(problem)) => (quoted(problem), true),
        (None, None) => match report.prepared(name, record, revision) {
            Some(Prepared::Ready) => return None,
            None | Some(Prepared::Working) => ("it is fetching the images".to_owned(), true),
            Some(Prepared::Delayed { reason }) => (format!("it is still preparing: {}", quoted(reason)), true),
            Some(Prepared::Failed { reason }) => (format!("it failed to prepare: {}", quoted(reason)), false),
        },
    };
    let error = report.engine_problem().or_else(|| report.prepared(name, record, revision)?.reason());
    Some(Unprepared { reason, is_preparing, is_stuck: error.is_some() && report.obstacle(program).is_none() })
}

impl View<'_> {
    /// The hosts for which an update or a move may be waiting, each with what it is doing.
    pub(super) fn preparing(&self, name: &Name, record: &WorkloadRecord) -> Vec<(String, String)> {
        let mut nodes: Vec<NodeId> = record.moves_to.into_iter().collect();
        if record.history.held.is_some() {
            nodes.extend(record.hosts());
        }
        nodes.stable_sort();
        nodes.dedup();
        let why = |node: NodeId| {
            let report = self.input.reports.get(&node).map(|report| &report.workloads);
            let report = report.filter(|report| report.obstacle(&record.spec.program).is_none())?;
            Some((self.input.name(node), unprepared(report, name, record, record.history.current.max(1))?.reason))
        };
        nodes.into_iter().filter_map(why).collect()
    }

    pub(super) fn original(&self, name: &Name, record: &WorkloadRecord) -> Option<OriginalStatus> {
        let adoption = record.adoption.as_ref()?;
        let node = adoption.original.node;
        let host = self.input.reports.get(&node).map(|report| &report.workloads);
        let report = host.and_then(|host| host.original(name, record));
        let obstacle = match host {
            None => Some("it is unreachable".to_owned()),
            Some(host) if host.engine.is_none() => Some(NO_ENGINE.to_owned()),
            Some(host) => host.engine_problem().map(quoted),
        };
        Some(OriginalStatus {
            node: self.input.name(node),
            name: adoption.original.name.clone(),
            state: adoption.state,
            found: report.map(|report| report.state),
            problem: report.and_then(|report| report.problem.as_deref()).map(quoted),
            obstacle,
        })
    }

    /// The nodes whose containers cannot reach a link, each with the reason. Only reports from nodes that run a replica
    /// are trusted.
    pub(super) fn unlinked(&self, name: &Name, record: &WorkloadRecord) -> Vec<(String, String)> {
        let unlinked = |(node, report): (&NodeId, &WorkloadReport)| {
            let reason = report.unlinked.get(name)?;
            if !record.targets().any(|target| target == *node) {
                return None;
            }
            report.replicas.get(name)?.running.as_ref()?;
            Some((self.input.name(*node), quoted(reason)))
        };
        self.input.reports.iter().map(|(node, report)| (node, &report.workloads)).filter_map(unlinked).collect()
    }
}
