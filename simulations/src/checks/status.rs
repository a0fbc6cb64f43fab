//! Checks that `status` returns to ok on every node after all faults have ended, without an operator.

use postroad_actors::{
    control::status::leader_facts,
    problem::{Problem, ProblemAges, Severity},
    status::status,
};
use postroad_runtime::inspect::ROWS_SECONDS;

use crate::{faults::Fault, world::World};

/// The problems that a fault leaves for the operator on purpose. Faults of disks, paths and hosts leave none.
const fn left_for_operator(fault: &Fault) -> &'static [&'static str] {
    match fault {
        // A crash loop is reported for up to ten minutes, which is longer than a run waits for the status.
        Fault::Deploy(_) => &["WORKLOAD_ROLLOUT_FAILED", "WORKLOAD_CRASH_LOOP"],
        Fault::Update { .. } => &["UPDATE_FAILED", "UPDATE_NODE_BEHIND", "WORKER_RESTARTS"],
        Fault::Data(_) => &["WORKLOAD_DATA_DELETED", "WORKLOAD_COPY_DROPPED", "WORKLOAD_CRASH_LOOP"],
        _ => &[],
    }
}

/// The problems that a scenario with certificate orders causes itself. Its hosts have no real HTTP ports, and it disables
/// ACME before the end so that the log stops growing.
const CAUSED_BY_ORDERS: [&str; 2] = ["HTTPS_NO_CERTIFICATE", "LINK_LISTEN_FAILED"];

/// Reads the status of every node, as an operator would.
pub(crate) struct StatusCheck {
    expected: Vec<&'static str>,
    /// When each node first saw each condition. Some conditions count as problems only after they have lasted.
    ages: Vec<ProblemAges>,
}

impl StatusCheck {
    pub(crate) fn new<'a>(world: &World, faults: impl Iterator<Item = &'a Fault>, has_orders: bool) -> Self {
        let mut expected: Vec<&str> = faults.flat_map(left_for_operator).copied().collect();
        if has_orders {
            expected.extend(CAUSED_BY_ORDERS);
        }
        Self { expected, ages: world.hosts.iter().map(|_| ProblemAges::default()).collect() }
    }

    /// Describes the problems that should have cleared.
    pub(crate) fn remaining_problems(&self, world: &World) -> Vec<String> {
        let leader = world.leader().and_then(|index| world.hosts[index].node.as_ref());
        let is_unexpected =
            |problem: &&Problem| problem.severity > Severity::Ok && !self.expected.contains(&problem.code.as_str());
        let mut remaining = Vec::new();
        for (host, ages) in world.hosts.iter().zip(&self.ages) {
            let Some(node) = &host.node else { continue };
            let leader = leader.filter(|_| node.service().is_some());
            let facts = leader.and_then(|leader| leader_facts(leader.control(), ages));
            let shown = status(node.components(), facts, &node.registry().rows(ROWS_SECONDS), ages);
            for problem in shown.problems.iter().filter(is_unexpected) {
                remaining.push(format!("{} reports {}: {}", host.name, problem.code, problem.message));
            }
        }
        remaining
    }
}
