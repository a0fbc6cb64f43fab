//! Reports a drained node that goes offline as maintenance, and not as a lost host.

use postroad_cluster::alert::maintenance::MAINTENANCE_MAX;

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity},
};

/// Lowers the problems about such nodes to "at risk", and replaces the advice for a lost host. Outages that result from
/// the maintenance are separate problems, and keep their severity.
pub(super) fn downgrade_problems(input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let Some(state) = &input.agreed else { return };
    for (node, name) in state.drained_nodes() {
        let mut is_in_maintenance = false;
        for (code, noun) in [("CONTROL_SILENT", "control"), ("NODE_SILENT", "node")] {
            let Some(problem) = collector.find_mut(code, &format!("{noun} {name}")) else { continue };
            if input.now.since(problem.since) < MAINTENANCE_MAX {
                is_in_maintenance = true;
                problem.severity = Severity::AtRisk;
                problem.message = format!("node {name} is drained and offline for maintenance");
                let is_relay_drained = state.nodes.get(&node).is_some_and(|record| record.drain.is_some());
                let commands = match (state.workloads.drained.contains(&node), is_relay_drained) {
                    (true, true) => format!("postroad node resume {name} && postroad relay resume {name}"),
                    (true, false) => format!("postroad node resume {name}"),
                    (false, _) => format!("postroad relay resume {name}"),
                };
                problem.hint = format!("When it is back, return it to service: {commands}");
            }
        }
        for code in ["RELAY_UNREACHABLE", "RELAY_STALE", "SESSION_DOWN"] {
            if is_in_maintenance && let Some(problem) = collector.find_mut(code, &format!("relay {name}")) {
                problem.severity = Severity::AtRisk;
            }
        }
    }
}
