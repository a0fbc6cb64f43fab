//! Whether the fleet and each workload would outlive the loss of one host.

use postroad_actors::{
    control::status::ControlView,
    relays::status::Relays,
    workload::status::{WorkloadState, WorkloadStatus},
};
use postroad_cluster::{id::NodeId, printable::some};

/// Whether an address is a URL with a host name, by which clients elsewhere find it.
pub fn is_named(address: &str) -> bool {
    address.split_once("://").is_some_and(|(_, rest)| rest != "*" && !rest.starts_with("*/"))
}

/// Why the loss of one host would take a workload from its clients, in a few words.
pub fn weakness(workload: &WorkloadStatus) -> Option<String> {
    if !workload.is_wanted() {
        return None;
    }
    let only = match &workload.candidates[..] {
        [only] => Some(&only.node),
        _ => workload.only_node.as_ref(),
    };
    if let Some(node) = only {
        return Some(if workload.has_data {
            format!("its data ties it to {node}; for a standby, add --on NODE")
        } else {
            format!("runs only on {node}")
        });
    }
    if !matches!(workload.state, WorkloadState::Running | WorkloadState::Degraded) {
        return None;
    }
    // The other replicas go on, whatever becomes of a lost one.
    if workload.serving().count() == 1 {
        match &workload.data {
            Some(data) if data.promotable().is_none() => return Some(data.copy_summary()),
            None if workload.spares().next().is_none() => return Some("no other node can take over".to_owned()),
            _ => {}
        }
        let standby = workload.data.as_ref().and_then(|data| data.standby.as_ref());
        if let Some(unfit) = workload.candidates.iter().find(|it| Some(&it.node) == standby && it.obstacle.is_some()) {
            return Some(format!("{} could not start it yet", unfit.node));
        }
        let lacks_votes = !workload.voters.is_empty() && workload.voting() <= workload.majority();
        if lacks_votes || workload.lacks_majority_for_takeover() {
            return Some("no spare vote for a takeover".to_owned());
        }
        if workload.data.is_some() && workload.automatic_successor().is_none() {
            return Some("a takeover needs your promotion".to_owned());
        }
        if workload.serving().any(|replica| workload.no_room_without.contains(&replica.node)) {
            return Some("no other node has room".to_owned());
        }
    }
    workload.addresses.iter().find_map(|(address, nodes)| match &nodes[..] {
        [node] if is_named(address) => Some(format!("only {node} serves its URL")),
        _ => None,
    })
}

/// Whether most voters would be left without any one host. Nodes that declare the same host fail together.
fn keeps_majority(control: &ControlView, relays: &Relays) -> bool {
    let host = |node: NodeId| relays.list.iter().find(|relay| relay.id == node)?.domain.host.as_ref();
    let live = || control.voters().filter(|member| member.live != Some(false)).map(|member| member.id);
    let together =
        |node| live().filter(|other| *other == node || host(node).is_some() && host(*other) == host(node)).count();
    control.can_lose() >= live().map(together).max().unwrap_or(1) as u64
}

/// Whether the fleet would survive the loss of any one host without an exception, and the same as a sentence.
pub fn verdict(control: &ControlView, relays: &Relays, workloads: &[WorkloadStatus]) -> (bool, String) {
    let lacks = [
        (!keeps_majority(control, relays), "the control plane could lose its majority"),
        (relays.can_lose() == 0, "no independent relay might be left"),
    ];
    let lacks: Vec<&str> = lacks.into_iter().filter_map(|(applies, what)| applies.then_some(what)).collect();
    if !lacks.is_empty() {
        return (false, format!("It cannot lose a host now: {}.", lacks.join(", and ")));
    }
    let weak: Vec<&str> = workloads.iter().filter(|it| weakness(it).is_some()).map(|it| it.name.as_str()).collect();
    match weak[..] {
        [] => (true, "It survives the loss of any one host.".to_owned()),
        [name] => (false, format!("It survives the loss of any one host, but {name} may not: see its note.")),
        _ => (false, format!("It survives the loss of any one host, but {} may not: see their notes.", some(weak))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_workload_is_weak_where_one_host_would_take_it_along() {
        let node = |name: &str| json!({ "node": name });
        let replica = |name: &str| {
            let usage = postroad_cluster::workload::view::ReplicaUsage::default();
            json!({ "node": name, "epoch": 1, "since": 0, "is_old": false, "usage": usage })
        };
        let voters =
            |obstacle: Value| json!([{ "relay": "a" }, { "relay": "b" }, { "relay": "c", "obstacle": obstacle }]);
        for (change, expected) in [
            (json!({}), None),
            (
                json!({ "candidates": [node("a")], "has_data": true }),
                Some("its data ties it to a; for a standby, add --on NODE"),
            ),
            (json!({ "candidates": [node("a")], "state": "unknown" }), Some("runs only on a")),
            (json!({ "candidates": [node("a")], "state": "stopped" }), None),
            (
                json!({ "candidates": [node("a"), { "node": "b", "obstacle": "x" }] }),
                Some("no other node can take over"),
            ),
            (json!({ "voters": voters(json!("silent")) }), Some("no spare vote for a takeover")),
            (json!({ "no_room_without": ["a"] }), Some("no other node has room")),
            (json!({ "copies": [replica("a"), replica("b")], "wanted": 2, "voters": [] }), None),
            (json!({ "addresses": [["https://a.org", ["a"]]] }), Some("only a serves its URL")),
            (json!({ "addresses": [["https://a.org", ["a", "b"]], ["127.0.0.1:80", ["a"]]] }), None),
        ] {
            let mut workload = json!({
                "name": "api", "state": "running", "copies": [replica("a")], "wanted": 1, "failover": "fast",
                "candidates": [node("a"), node("b")], "voters": voters(Value::Null),
            });
            workload.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
            assert_eq!(weakness(&serde_json::from_value(workload).unwrap()).as_deref(), expected, "{change}");
        }
    }
}
