//! Detects a node that runs on two machines. Every control node is a relay, so it needs no reports to see this.

use postroad_cluster::relays::session::failure::SessionFailure;

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate},
    relays::status::{Session, Status},
};

const HINT: &str = "One machine was probably created from a disk snapshot of the other. Shut down the copy, because it \
    may run workloads on stale data and takes over whenever the original is down";

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let kind = immediate(Severity::Degraded, "NODE_DUPLICATE");
    for (node, machines) in &status.duplicate_nodes {
        let name = input.name(*node);
        let [first, second] = [machines.first.ip(), machines.second.ip()];
        let message = if first == second {
            format!("node {name} is running on two machines behind {first}, and either may get its traffic")
        } else {
            format!("node {name} is running on two machines, at {first} and {second}; {first} connected first")
        };
        collector.add(kind, format!("node {name}"), message, HINT);
    }
    if let Some((session, reason)) = status.sessions.iter().find_map(|session| Some((session, rejection(session)?))) {
        let message = format!("relay {} rejects this machine: {reason}", session.name);
        collector.add_own(kind, "sessions", message, HINT);
    }
}

/// Returns the relay's reason if it rejects this machine as a copy.
pub(super) fn rejection(session: &Session) -> Option<&str> {
    session.last_error.as_deref().filter(|error| !session.up && SessionFailure(error).is_refused_as_duplicate())
}
