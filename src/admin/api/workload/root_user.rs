//! Rejects a change that would make a process run as root although nobody chose that user.
//!
//! Only commands are checked. Nodes start whatever is stored, so this rule never prevents a failover.

use postroad_cluster::{
    id::{Name, NodeId},
    refusal::{Refusal, code},
    state::ClusterState,
    workload::record::WorkloadSpec,
};
use postroad_core::level::Level;

use crate::api::ApiState;

/// From this format level on, nodes report whether they run as root.
const REPORTED_SINCE: Level = Level(6);

/// What the leader knows about a node.
#[derive(Clone, Copy)]
struct Host {
    node: NodeId,
    /// `None` if the node has not reported.
    is_root: Option<bool>,
    runs_workloads: bool,
}

impl ApiState {
    /// Checks the spec that is about to be stored for the workload `name`.
    pub(super) async fn check_user(
        &self,
        state: &ClusterState,
        name: &Name,
        spec: &WorkloadSpec,
    ) -> Result<(), Refusal> {
        let before = state.workloads.workloads.get(name).map(|record| &record.spec);
        let is_unchanged = before.is_some_and(|before| before.program.inherits_user() && before.on == spec.on);
        if state.level < REPORTED_SINCE || !spec.program.inherits_user() || is_unchanged {
            return Ok(());
        }
        let facts = self.settled_facts().await;
        let mut hosts = Vec::new();
        for node in state.nodes.keys() {
            let report = facts.as_ref().and_then(|facts| facts.reports.get(node)).map(|report| &report.workloads);
            let runs_workloads = report.is_some_and(|report| report.is_host);
            hosts.push(Host { node: *node, is_root: report.and_then(|report| report.is_root), runs_workloads });
        }
        let Some(host) = new_root_host(&hosts, before, spec) else { return Ok(()) };
        let node = super::node_name_or_id(state, host.node);
        let message = if host.is_root.is_some() {
            format!("{name} has no user, so it would run as root on {node} and could control the node")
        } else {
            format!("{name} has no user and may run as root on {node}, which has not reported the user that it runs as")
        };
        let hint = "Choose an account that exists on the hosts, for example --user www-data, or user = \"www-data\" in a \
                    workload file. If the program needs root, use --user root";
        Err(Refusal::new(code::WORKLOAD_INVALID, message, hint))
    }
}

/// The nodes that may run the workload. If no node runs workloads yet, any of them may be the first.
fn candidates(hosts: &[Host], spec: &WorkloadSpec) -> Vec<Host> {
    let mut candidates = hosts.to_vec();
    if !spec.on.is_empty() {
        candidates.retain(|host| spec.on.contains(&host.node));
    } else if hosts.iter().any(|host| host.runs_workloads) {
        candidates.retain(|host| host.runs_workloads);
    }
    candidates
}

/// Returns a node on which a workload without a user may run as root, unless that was already possible before.
fn new_root_host(hosts: &[Host], before: Option<&WorkloadSpec>, spec: &WorkloadSpec) -> Option<Host> {
    let find_root = |spec: &WorkloadSpec| candidates(hosts, spec).into_iter().find(|host| host.is_root != Some(false));
    let was_root = before.is_some_and(|before| before.program.inherits_user() && find_root(before).is_some());
    if was_root { None } else { find_root(spec) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(user: Option<&str>, on: &[u64]) -> WorkloadSpec {
        let mut spec = WorkloadSpec { on: on.iter().copied().map(NodeId).collect(), ..WorkloadSpec::default() };
        spec.program.settings.user = user.map(str::to_owned);
        spec
    }

    #[test]
    fn finds_only_root_hosts_that_a_change_introduces() {
        let host = |node, is_root, runs_workloads| Host { node: NodeId(node), is_root, runs_workloads };
        let root = host(1, Some(true), true);
        let plain = host(2, Some(false), true);
        let relay = host(3, Some(true), false);
        let down = host(4, None, false);
        let all = [root, plain, relay, down];
        for (case, hosts, before, on, expected) in [
            ("any host", &all[..], None, &[][..], Some(1)),
            ("an unprivileged host", &all, None, &[2], None),
            ("a listed node that may run workloads later", &all, None, &[2, 3], Some(3)),
            ("a listed node that is down", &all, None, &[4], Some(4)),
            ("only nodes without workloads are root", &[plain, relay, down], None, &[], None),
            ("no node runs workloads yet", &[relay], None, &[], Some(3)),
            ("the user is removed", &all, Some(spec(Some("www-data"), &[1])), &[1], Some(1)),
            ("a root host is added", &all, Some(spec(None, &[2])), &[2, 1], Some(1)),
            ("it already runs as root", &all, Some(spec(None, &[1])), &[1, 3], None),
            ("it leaves a lost host", &all, Some(spec(None, &[4])), &[1], None),
        ] {
            let found = new_root_host(hosts, before.as_ref(), &spec(None, on));
            assert_eq!(found.map(|host| host.node.0), expected, "{case}");
        }
    }
}
