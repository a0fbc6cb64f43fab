//! Determines from the current reports which nodes have the images of one workload revision.

use std::collections::BTreeSet;

use postroad_core::time::MonotonicTime;

use super::knowledge::Planner;
use crate::{
    id::{Name, NodeId},
    workload::{
        container::preparation::{IMAGE_GONE, IMAGE_UNREACHABLE, Prepared},
        record::WorkloadRecord,
        view::WorkloadReport,
    },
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

    /// Returns a node's error if it could not find a source for an image and waiting would not help. `hosts` are the
    /// workload's reachable hosts.
    pub(super) fn missing_source(self, node: NodeId, hosts: &BTreeSet<NodeId>) -> Option<&'a str> {
        let restores = &self.record.restores;
        if restores.is_awaited || restores.current.is_some() {
            return None;
        }
        let reason = self.state(node)?.reason()?;
        if reason.contains(IMAGE_GONE) {
            return Some(reason);
        }
        if !reason.contains(IMAGE_UNREACHABLE) {
            return None;
        }
        // The first attempt to reach a live node can fail, and that error is still reported while a retry transfers the
        // image. The error therefore counts only if none of the live nodes could be a source. The node that pinned the
        // image is checked separately, because it reports no preparation state unless it is also a host.
        let program = &self.record.history.revision(self.revision)?.template.program;
        let pinned_on = program.containers.as_ref()?.pinned_on;
        let is_pinned_elsewhere = pinned_on.is_some_and(|node| !hosts.contains(&node) && self.report(node).is_some());
        let may_be_on_host = hosts.iter().any(|host| self.blocking_error(*host).is_none());
        if is_pinned_elsewhere || may_be_on_host { None } else { Some(reason) }
    }

    /// The problem that blocks a node, whether or not it is transient.
    pub(super) fn blocking_error(self, node: NodeId) -> Option<&'a str> {
        self.report(node)?.engine_problem().or_else(|| self.state(node)?.reason())
    }
}
