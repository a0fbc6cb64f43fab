//! Determines from the current reports which nodes have the images of one workload revision.

use postroad_core::time::MonotonicTime;

use super::knowledge::Planner;
use crate::{
    id::{Name, NodeId},
    workload::{container::preparation::Prepared, record::WorkloadRecord, view::WorkloadReport},
};

/// The preparation state of one workload revision on the reachable nodes.
#[derive(Clone, Copy)]
pub(super) struct Images<'a> {
    pub(super) planner: &'a Planner,
    pub(super) now: MonotonicTime,
    pub(super) name: &'a Name,
    pub(super) record: &'a WorkloadRecord,
    pub(super) revision: u32,
}

impl<'a> Images<'a> {
    fn report(self, node: NodeId) -> Option<&'a WorkloadReport> {
        self.planner.current_report(self.now, node)
    }

    fn state(self, node: NodeId) -> Option<&'a Prepared> {
        self.report(node)?.prepared(self.name, self.record, self.revision)
    }

    /// Whether a node could start the revision immediately. A process needs no preparation.
    pub(super) fn are_on(self, node: NodeId) -> bool {
        !self.record.needs_preparation()
            || self.report(node).is_some_and(|report| report.can_start(self.name, self.record, self.revision))
    }

    /// Whether a node is pulling the images, and may be ready soon.
    pub(super) fn are_coming_to(self, node: NodeId) -> bool {
        let Some(report) = self.report(node) else { return false };
        let has_working_engine = report.is_host && report.engine.is_some() && report.engine_problem().is_none();
        let has_ended = matches!(self.state(node), Some(Prepared::Ready | Prepared::Failed { .. }));
        self.record.needs_preparation() && has_working_engine && !has_ended
    }

    /// Why a node's preparation was rejected.
    pub(super) fn failure(self, node: NodeId) -> Option<&'a str> {
        if let Prepared::Failed { reason } = self.state(node)? { Some(reason) } else { None }
    }

    /// The problem that blocks a node, whether or not it is transient.
    pub(super) fn trouble(self, node: NodeId) -> Option<&'a str> {
        self.report(node)?.engine_problem().or_else(|| self.state(node)?.reason())
    }
}
