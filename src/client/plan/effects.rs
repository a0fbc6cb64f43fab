//! Predicts which replicas of a running workload a change starts, stops, moves or replaces. `gaps` does the same for
//! the services within a project's replica.

use postroad_api::{
    format::plural,
    status::workload::{ReplicaStatus, WorkloadStatus},
    types::{Workload, WorkloadSpec},
};
use postroad_cluster::workload::{WorkloadKind, report::ServiceReport};

/// Describes a rollout. `has_free_node` is true if a new replica may start on another node before an old one stops.
pub(super) fn rollout_effects(before: &Workload, new: &WorkloadSpec, has_free_node: bool) -> Vec<String> {
    if WorkloadKind::new(new.kind()).has_services() {
        let line = "if another node is ready, a replica with all services starts there and replaces the current one";
        return has_free_node.then(|| line.to_owned()).into_iter().collect();
    }
    // Format level 1 has no rollouts.
    let mut lines = vec![if before.rollouts.is_empty() {
        "its replicas restart".to_owned()
    } else {
        "a rollout starts: its replicas are replaced, and the revision is rolled back if it fails".to_owned()
    }];
    if new.policy.mode().needs_lease() {
        lines.push("it is down from when the old replica stops until the new one starts".to_owned());
    }
    lines
}

/// Describes what a rollout does with the services that were stopped manually.
pub(super) fn stopped_service_effects(status: &WorkloadStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for ReplicaStatus { node, services, .. } in &status.replicas {
        let stopped: Vec<_> = services.iter().filter(|service| service.was_stopped_by_hand()).collect();
        let is_idle = |service: &ServiceReport| {
            service.is_one_off
                || service.was_stopped_by_hand()
                || service.state.starts_with(ServiceReport::HAS_FINISHED)
        };
        if !stopped.is_empty() && services.iter().all(is_idle) {
            lines.push(format!("the project was taken down on {node}, and all of its services start again"));
            continue;
        }
        for ServiceReport { name, state, .. } in stopped {
            lines.push(format!("unless this update changes it, {name} stays down on {node}: it {state}"));
        }
    }
    lines
}

/// Describes a change of the nodes, the number of replicas or the mode. A replica on a node that is still allowed keeps
/// running through all of these, unless it is surplus.
pub(super) fn placement_effects(old: &WorkloadSpec, new: &WorkloadSpec, status: &WorkloadStatus) -> Vec<String> {
    let running = status.replicas.iter().map(|replica| replica.node.as_str());
    let is_allowed = |node: &&str| new.on.is_empty() || new.on.iter().any(|listed| listed == node);
    let (staying, leaving): (Vec<&str>, Vec<&str>) = running.partition(is_allowed);
    let current = old.policy.replicas;
    let wanted = new.policy.replicas;
    let mut lines = Vec::new();
    if !leaving.is_empty() {
        let has_gap = new.policy.mode().needs_lease() && staying.is_empty();
        let gap = if has_gap { ", and is down until it starts on the new node" } else { "" };
        lines.push(format!("it moves off {}{gap}", leaving.join(", ")));
    } else if let Some(seconds) = new.policy.failback_delay_seconds
        && let Some(first) = new.on.first()
        && !staying.contains(&first.as_str())
    {
        lines.push(format!("it moves to {first} once that node has been healthy for {seconds} s"));
    }
    if wanted != current {
        let verb = if wanted > current { "starts" } else { "stops" };
        lines.push(format!("it {verb} {}", plural(wanted.abs_diff(current).into(), "replica")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::{policy::Policy, view::ReplicaUsage};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn plan_describes_effect_on_replicas() {
        let replicas = |replicas| Policy { replicas, ..Policy::STRICT };
        let failback = Policy { failback_delay_seconds: Some(60), ..Policy::STRICT };
        for (running, on, policy, expected) in [
            ("a", "b a", Policy::STRICT, ""),
            ("a", "", Policy::AVAILABLE, ""),
            ("a", "b", Policy::STRICT, "it moves off a, and is down until it starts on the new node"),
            ("a", "b", Policy::AVAILABLE, "it moves off a"),
            ("a", "b a", failback, "it moves to b once that node has been healthy for 60 s"),
            ("a", "", replicas(3), "it starts 2 replicas"),
            ("a b", "b", Policy::STRICT, "it moves off a; it stops 1 replica"),
            ("a b", "b c", replicas(2), "it moves off a"),
        ] {
            let replica = |node| json!({ "node": node, "epoch": 1, "since": 0, "is_old": false, "usage": ReplicaUsage::default() });
            let copies: Vec<Value> = running.split(' ').map(replica).collect();
            let old = WorkloadSpec { policy: replicas(copies.len() as u32), ..WorkloadSpec::default() };
            let status = json!({
                "name": "api", "state": "running", "wanted": copies.len(), "failover": "fast", "copies": copies,
                "candidates": [], "voters": [],
            });
            let new = WorkloadSpec { on: on.split_whitespace().map(str::to_owned).collect(), policy, ..old.clone() };
            let lines = placement_effects(&old, &new, &serde_json::from_value(status).unwrap());
            assert_eq!(lines.join("; "), expected, "from {running} to {on}");
        }
    }
}
