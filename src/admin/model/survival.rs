//! Whether the fleet and each workload would outlive the loss of one host.

use postroad_actors::{
    control::status::ControlView,
    relays::status::Relays,
    workload::status::{WorkloadState, WorkloadStatus},
};
use postroad_cluster::{id::NodeId, printable::some};

/// The verdict of a node that lacks the leader's reports.
#[doc(hidden)]
pub const UNKNOWN: &str = "What it would survive is unknown while no leader answers.";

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
    if workload.serving().count() <= 1 {
        match &workload.data {
            Some(data) if data.promotable().is_none() => return Some(data.copy_summary()),
            None if workload.spares().next().is_none() => return Some("no other node can take over".to_owned()),
            _ => {}
        }
        let standby = workload.data.as_ref().and_then(|data| data.standby.as_ref());
        if let Some(unfit) = workload.candidates.iter().find(|it| Some(&it.node) == standby && it.obstacle.is_some()) {
            return Some(format!("{} could not start it yet", unfit.node));
        }
        if workload.spare_votes() == Some(0) || workload.lacks_majority_for_takeover() {
            return Some("no spare vote for a takeover".to_owned());
        }
        if workload.data.is_some() && workload.automatic_successor().is_none() {
            return Some("a takeover needs your promotion".to_owned());
        }
        if workload.serving().any(|replica| workload.no_room_without.contains(&replica.node)) {
            return Some("no other node has room".to_owned());
        }
    }
    let is_open = |node: &&String| !workload.closed.iter().chain(&workload.unreached).any(|(lost, _)| lost == *node);
    for (_, nodes) in workload.addresses.iter().filter(|(address, _)| address.contains("://")) {
        let open: Vec<&String> = nodes.iter().filter(is_open).collect();
        match open[..] {
            [] => return Some("no node is known to serve its URL".to_owned()),
            [node] => return Some(format!("only {node} serves its URL")),
            _ => {}
        }
    }
    None
}

/// Whether relays that declare the same host have more votes on a lease than it can spare.
fn has_votes_on_one_host(workload: &WorkloadStatus, relays: &Relays) -> bool {
    let Some(spare @ 1..) = workload.spare_votes() else { return false };
    let votes = |name: &str| workload.voters.iter().any(|voter| voter.relay == name && voter.supports.is_some());
    let voters = relays.list.iter().filter(|relay| votes(&relay.name));
    let hosts: Vec<_> = voters.filter_map(|relay| relay.domain.host.as_ref()).collect();
    hosts.iter().any(|host| hosts.iter().filter(|other| *other == host).count() as u64 > spare)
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
/// `status`, `diagnose` and the console all print it.
pub fn verdict(control: &ControlView, relays: &Relays, workloads: &[WorkloadStatus]) -> (bool, String) {
    if control.leader.is_none() {
        return (false, UNKNOWN.to_owned());
    }
    let lacks = [
        (!keeps_majority(control, relays), "the control plane could lose its majority"),
        (relays.can_lose() == 0, "no independent relay might be left"),
        (workloads.iter().any(|workload| has_votes_on_one_host(workload, relays)), "too many voting relays share one"),
    ];
    let lacks: Vec<&str> = lacks.into_iter().filter_map(|(applies, what)| applies.then_some(what)).collect();
    if !lacks.is_empty() {
        return (false, format!("It cannot lose a host now: {}.", lacks.join(", and ")));
    }
    verdict_on_workloads(workloads)
}

/// The verdict where the control plane and the relays can lose a host. Only what runs can survive.
fn verdict_on_workloads(workloads: &[WorkloadStatus]) -> (bool, String) {
    let mut down = Vec::new();
    let mut weak = Vec::new();
    let mut sound = 0;
    for workload in workloads.iter().filter(|workload| workload.is_wanted()) {
        if matches!(workload.state, WorkloadState::Down | WorkloadState::Unknown) {
            down.push(workload.name.as_str());
        } else if weakness(workload).is_some() {
            weak.push(workload.name.as_str());
        } else {
            sound += 1;
        }
    }
    let exceptions = match weak[..] {
        [] => String::new(),
        [name] => format!(", but {name} may not: see its note"),
        _ => format!(", but {} may not: see their notes", some(&weak)),
    };
    if down.is_empty() {
        return (weak.is_empty(), format!("It survives the loss of any one host{exceptions}."));
    }
    let outage = format!("No healthy replica of {} is known to run", some(down));
    if sound == 0 {
        return (false, format!("{outage}, even without a further loss."));
    }
    (false, format!("{outage}. The rest survives the loss of any one host{exceptions}."))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_workload_is_weak_where_one_host_would_take_it_along() {
        let node = |name: &str| json!({ "node": name });
        let replica = |name: &str| {
            let usage = postroad_cluster::workload::view::ReplicaUsage::default();
            json!({ "node": name, "epoch": 1, "since": 0, "is_old": false, "usage": usage })
        };
        let voter = |relay: &str, supports: Option<&str>| json!({ "relay": relay, "supports": supports });
        let voters = |third| json!([voter("a", Some("a")), voter("b", Some("a")), voter("c", third)]);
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
            (json!({ "voters": voters(None) }), Some("no spare vote for a takeover")),
            (json!({ "no_room_without": ["a"] }), Some("no other node has room")),
            (json!({ "copies": [replica("a"), replica("b")], "wanted": 2, "voters": [] }), None),
            (json!({ "addresses": [["https://a.org", ["a"]]] }), Some("only a serves its URL")),
            (json!({ "addresses": [["http://*", ["a"]]] }), Some("only a serves its URL")),
            (json!({ "addresses": [["https://a.org", ["a", "b"]], ["127.0.0.1:80", ["a"]]] }), None),
            (
                json!({ "addresses": [["https://a.org", ["a", "b"]]], "closed": [["b", "its port is taken"]] }),
                Some("only a serves its URL"),
            ),
        ] {
            let mut workload = json!({
                "name": "api", "state": "running", "copies": [replica("a")], "wanted": 1, "failover": "fast",
                "candidates": [node("a"), node("b")], "voters": voters(Some("a")),
            });
            workload.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
            assert_eq!(weakness(&serde_json::from_value(workload).unwrap()).as_deref(), expected, "{change}");
        }
    }
}
