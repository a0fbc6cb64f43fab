//! Reports workers that keep crashing. The supervisor replaces each one immediately, so the crashes are otherwise hard
//! to notice. It also reports a host whose own binary is older than its node's worker.

use std::sync::Arc;

use postroad_cluster::{
    limits::REASON_BYTES_MAX,
    printable::shortened,
    report::FleetReport,
    snapshot::ActiveSnapshot,
    update::{
        limits::{RESTARTS_MIN, RESTARTS_WINDOW},
        view::Restarts,
    },
};
use postroad_core::level::Level;
use postroad_runtime::supervisor::ChildSpec;

use crate::{
    component::{Component, StatusInput},
    context::NodeContext,
    ports::release::ReleaseStore,
    problem::{ProblemCollector, Severity, immediate, persistent},
};

/// Reports the supervisor's information about this node's workers.
#[derive(Debug)]
pub struct Workers {
    node: Arc<NodeContext>,
    releases: Option<Arc<dyn ReleaseStore>>,
}

pub(crate) struct WorkersStatus {
    restarts: Option<Restarts>,
    /// The path of the host's own binary, if an update has finished without replacing it.
    outdated_program: Option<String>,
}

impl Workers {
    pub(crate) fn new(node: Arc<NodeContext>, releases: Option<Arc<dyn ReleaseStore>>) -> Arc<Self> {
        Arc::new(Self { node, releases })
    }

    fn outdated_program(&self) -> Option<String> {
        if self.node.snapshot()?.content.updates.is_active {
            return None;
        }
        self.releases.as_ref()?.outdated_host_program()
    }
}

impl Component for Workers {
    type Status = WorkersStatus;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        Vec::new()
    }

    fn apply(self: &Arc<Self>, _before: Option<&ActiveSnapshot>, _after: &ActiveSnapshot) {}

    fn report(&self, report: &mut FleetReport) {
        report.updates.restarts = self.node.handover.port.restarts();
    }

    fn status(&self, _input: &StatusInput<'_>) -> WorkersStatus {
        WorkersStatus { restarts: self.node.handover.port.restarts(), outdated_program: self.outdated_program() }
    }

    fn problems(status: &WorkersStatus, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        if let Some(path) = &status.outdated_program {
            let message = format!(
                "the update is incomplete: keepers and commands still run from {path}, which is an older release"
            );
            let hint = "On your own machine, use the node's release to run setup with all hosts: postroad setup \
                CLUSTER TARGET";
            let subject = format!("node {}", input.name(input.me));
            collector.add_own(persistent(Severity::AtRisk, "UPDATE_NODE_BEHIND"), subject, message, hint);
        }
        let own = &status.restarts;
        // If reports include restarts, every control node raises the same problem, so that a new leader does not open a
        // second alert.
        let is_shared = input.agreed.as_ref().is_some_and(|state| state.level >= Level(3));
        let others = input.reports.iter().filter(|(node, _)| **node != input.me);
        for (node, restarts) in others.map(|(node, report)| (*node, &report.updates.restarts)).chain([(input.me, own)])
        {
            let Some(Restarts { count, reason, .. }) =
                restarts.as_ref().filter(|restarts| restarts.count >= RESTARTS_MIN)
            else {
                continue;
            };
            let name = input.name(node);
            let minutes = RESTARTS_WINDOW.as_secs() / 60;
            let message = format!(
                "the worker on node {name} restarted {count} times within {minutes} min, which resets its connections; \
                 last restart: {}",
                shortened(reason, REASON_BYTES_MAX)
            );
            let hint = format!(
                "Read the node's log on {name}. If the worker was killed, check journalctl -k for out-of-memory kills. \
                 If this started with an update: postroad update restore"
            );
            let kind = immediate(Severity::Degraded, "WORKER_RESTARTS");
            let subject = format!("node {name}");
            if node == input.me && !is_shared {
                collector.add_own(kind, subject, message, hint);
            } else {
                collector.add(kind, subject, message, hint);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use super::*;
    use crate::problem::ProblemAges;

    #[test]
    fn truncated_reason_keeps_the_cause_at_its_end() {
        let reason = format!("{}make room on the disk", "gave up after 5 restarts in 60 s: ".repeat(9));
        let restarts = Some(Restarts { count: RESTARTS_MIN, age: Duration::ZERO, reason });
        let seen = ProblemAges::default();
        let input = StatusInput::from_reports(BTreeMap::new(), &seen);
        let mut collector = ProblemCollector::new(&seen, input.now);
        Workers::problems(&WorkersStatus { restarts, outdated_program: None }, &input, &mut collector);
        let problem = collector.finish().remove(0);
        assert!(problem.message.ends_with("make room on the disk"), "{}", problem.message);
    }
}
