//! Produces the last line of `status`: whether the cluster would survive the loss of one host. For workloads, it only
//! summarizes the verdicts in their statuses.

use postroad_actors::{
    control::status::ControlView,
    relays::status::{RelayState, Relays},
    workload::status::{Forecast, WorkloadState, WorkloadStatus},
};
use postroad_api::status::relays::LinkRisk;
use postroad_cluster::{id::Name, printable::some};

/// The verdict if the node does not have the leader's reports.
#[doc(hidden)]
pub const UNKNOWN: &str = "Fault tolerance is unknown, because no leader is reachable.";

/// The verdict if the node's response has no verdicts for its workloads.
const EARLIER_RELEASE: &str = "The control plane and the relays can survive the loss of any one host. The forecast \
                               for workloads is unknown, because the responding node runs an older release.";

/// Whether an address is a URL with a host name, which remote clients can use to find it.
pub fn is_named(address: &str) -> bool {
    address.split_once("://").is_some_and(|(_, rest)| rest != "*" && !rest.starts_with("*/"))
}

/// Returns whether the cluster would fully survive the loss of any one host, and a sentence that explains it. `status`,
/// `diagnose` and the console all print that sentence.
pub fn verdict(control: &ControlView, relays: &Relays, workloads: &[WorkloadStatus]) -> (bool, String) {
    // A leader that has lost quorum takes a few seconds to step down.
    let live = control.voters().filter(|voter| voter.live != Some(false)).count();
    if control.leader.is_none() || live <= control.voters().count() / 2 {
        return (false, UNKNOWN.to_owned());
    }
    let mut missing = Vec::new();
    if control.voters().any(|voter| takes_control_majority(control, relays, &voter.name)) {
        missing.push("the control plane could lose quorum");
    }
    if has_relays_on_one_host(relays) {
        missing.push("there might be no relay left");
    }
    if !missing.is_empty() {
        return (
            false,
            format!(
                "No redundancy left: if a host fails, {}.{}",
                missing.join(", and "),
                warning_about_voters(workloads)
            ),
        );
    }
    if workloads.iter().any(WorkloadStatus::is_of_earlier_release) {
        return (false, EARLIER_RELEASE.to_owned());
    }
    summarize(workloads, &relays.link_risks)
}

/// Whether the control plane would lose quorum if this node's host failed.
pub fn takes_control_majority(control: &ControlView, relays: &Relays, node: &str) -> bool {
    let lost = host_name(relays, node);
    let left = control.voters().filter(|voter| voter.live != Some(false) && host_name(relays, &voter.name) != lost);
    left.count() <= control.voters().count() / 2
}

/// Whether all ready relays are on one host.
fn has_relays_on_one_host(relays: &Relays) -> bool {
    let ready = relays.list.iter().filter(|relay| relay.state == RelayState::Ready);
    let mut hosts = ready.map(|relay| host_name(relays, &relay.name));
    let first = hosts.next();
    hosts.all(|host| Some(host) == first)
}

/// The name of a node's host. Every control node is a relay. A relay that declares no host counts as its own host.
fn host_name<'a>(relays: &'a Relays, node: &'a str) -> &'a str {
    let relay = relays.list.iter().find(|relay| relay.name == node);
    relay.and_then(|relay| relay.domain.host.as_ref()).map_or(node, Name::as_str)
}

/// The maximum number of sentences about links that depend on a single node.
const LINK_RISKS_SHOWN: usize = 3;

/// The verdict when the control plane and the relays can tolerate losing a host. Only running workloads can survive.
fn summarize(workloads: &[WorkloadStatus], links: &[LinkRisk]) -> (bool, String) {
    let mut down = Vec::new();
    let mut weak = Vec::new();
    let mut running = Vec::new();
    for workload in workloads.iter().filter(|workload| workload.is_wanted()) {
        if matches!(workload.state, WorkloadState::Down | WorkloadState::Unknown) {
            down.push(workload.name.as_str());
            continue;
        }
        running.push(workload);
        if workload.weakness().is_some() {
            weak.push(workload.name.as_str());
        }
    }
    let mut exceptions = match weak[..] {
        [] if links.is_empty() => String::new(),
        [] => ", but not every link can".to_owned(),
        [name] => format!(", but {name} may not: see its note"),
        _ => format!(", but {} may not: see their notes", some(&weak)),
    };
    for risk in links.iter().take(LINK_RISKS_SHOWN) {
        exceptions = format!("{exceptions}. {}", describe_link_risk(risk));
    }
    if links.len() > LINK_RISKS_SHOWN {
        exceptions.push_str(". More links depend on a single node");
    }
    let sites = warning_about_sites(&running);
    if down.is_empty() {
        return (
            exceptions.is_empty(),
            format!("The cluster can survive the loss of any one host{exceptions}.{sites}"),
        );
    }
    let outage = format!("No healthy replica of {} is known to run", some(down));
    if weak.len() == running.len() {
        return (false, format!("{outage}, even with no further failures."));
    }
    (false, format!("{outage}. Everything else can survive the loss of any one host{exceptions}.{sites}"))
}

fn describe_link_risk(LinkRisk { node, is_target, link, links }: &LinkRisk) -> String {
    let role = if *is_target { "only target" } else { "only reachable relay" };
    match links.saturating_sub(1) {
        0 => format!("Link {link} would stop without {node}, its {role}"),
        more => format!("Link {link} and {more} more would stop without {node}, their {role}"),
    }
}

/// An extra sentence about workloads that would lose their quorum of voters after one more failure, or an empty string.
/// Their voters may be on different hosts than the control plane.
fn warning_about_voters(workloads: &[WorkloadStatus]) -> String {
    let mut names = Vec::new();
    for workload in workloads.iter().filter(|workload| workload.is_wanted()) {
        if workload.verdict.as_ref().is_some_and(|verdict| verdict.hosts.iter().any(Forecast::ends_lease)) {
            names.push(workload.name.as_str());
        }
    }
    match names.first() {
        Some(first) => {
            format!(" The loss of a voting relay could stop {}: postroad workload check {first}", some(&names))
        }
        None => String::new(),
    }
}

/// An extra sentence about workloads that depend on a single site, or an empty string.
fn warning_about_sites(workloads: &[&WorkloadStatus]) -> String {
    let mut names = Vec::new();
    for workload in workloads {
        if workload.verdict.as_ref().is_some_and(|verdict| verdict.sites.iter().any(Forecast::is_outage)) {
            names.push(workload.name.as_str());
        }
    }
    match names.first() {
        Some(first) => format!(" The loss of a site could stop {}: postroad workload check {first}", some(&names)),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use postroad_actors::relays::status::Relay;
    use postroad_cluster::{
        failure_domain::FailureDomain, id::NodeId, relays::view::RelayView, workload::view::ReplicaUsage,
    };
    use serde_json::{Value, json};

    use super::*;

    /// Three control nodes in one site, on these hosts.
    fn fleet(hosts: [&str; 3]) -> (ControlView, Relays) {
        let mut members = Vec::new();
        let mut relays = Relays::default();
        for (id, host) in (1..).zip(hosts) {
            let name = format!("node-{id}");
            members.push(json!({ "id": id, "name": name, "votes": true, "learns": true, "certified": true }));
            let view = RelayView {
                name: name.parse().unwrap(),
                address: String::new(),
                domain: FailureDomain {
                    host: host.parse().ok(),
                    power: "ams".parse().ok(),
                    ..FailureDomain::default()
                },
                local: true,
                ready: true,
                draining: false,
                is_unreachable: false,
                awaits_promotion: false,
            };
            relays.list.push(Relay::agreed(NodeId(id), &view));
        }
        let control = json!({
            "seen_by": 1, "leader": 1, "term": 1, "leads_since": 0, "log": 1, "committed": 1, "applied": 1,
            "changing": false, "members": members,
        });
        (serde_json::from_value(control).unwrap(), relays)
    }

    fn workload(verdict: &Value) -> WorkloadStatus {
        let replica = json!({ "node": "a", "epoch": 1, "since": 0, "is_old": false, "usage": ReplicaUsage::default() });
        let status = json!({
            "name": "api", "state": "running", "copies": [replica], "wanted": 1, "failover": "fast",
            "candidates": [], "voters": [], "verdict": verdict,
        });
        serde_json::from_value(status).unwrap()
    }

    fn forecasts(outcome: &str, reason: &str) -> Value {
        json!([{ "name": "a", "replicas": ["a"], "outcome": outcome, "reasons": [{ "kind": reason }] }])
    }

    #[test]
    fn the_last_line_sums_up_the_verdicts() {
        let (control, relays) = fleet(["a", "b", "c"]);
        for (given, survives, ending) in [
            (json!({}), true, "any one host."),
            (json!({ "hosts": forecasts("fewer-replicas", "no-other-node") }), true, "any one host."),
            (json!({ "hosts": forecasts("stops", "only-node") }), false, "but api may not: see its note."),
            (json!({ "hosts": forecasts("stops", "of-a-later-release") }), false, "see its note."),
            (json!({ "sites": forecasts("stops", "no-other-node") }), true, "stop api: postroad workload check api"),
            (Value::Null, false, "the responding node runs an older release."),
        ] {
            let (found, sentence) = verdict(&control, &relays, &[workload(&given)]);
            assert!(found == survives && sentence.ends_with(ending), "{given}: {sentence}");
        }
    }

    #[test]
    fn the_last_line_names_the_hosts_that_links_need() {
        let (control, mut relays) = fleet(["a", "b", "c"]);
        let risk = |node: &str, is_target, links| LinkRisk { node: node.into(), is_target, link: "sql".into(), links };
        relays.link_risks = vec![risk("a", false, 1), risk("db", true, 3)];
        let (survives, sentence) = verdict(&control, &relays, &[]);
        let ending = "but not every link can. Link sql would stop without a, its only reachable relay. Link sql and 2 \
                      more would stop without db, their only target.";
        assert!(!survives && sentence.ends_with(ending), "{sentence}");
    }

    #[test]
    fn host_risk_does_not_hide_site_risk() {
        let (control, relays) = fleet(["a", "b", "c"]);
        let given =
            json!({ "hosts": forecasts("stops", "needs-promotion"), "sites": forecasts("stops", "standby-lost") });
        let (_, sentence) = verdict(&control, &relays, &[workload(&given)]);
        assert!(sentence.contains("see its note. The loss of a site could stop api"), "{sentence}");
    }

    #[test]
    fn control_nodes_and_relays_on_one_host_fail_together() {
        for (hosts, ending) in
            [(["a", "a", "c"], "could lose quorum."), (["a", "a", "a"], "quorum, and there might be no relay left.")]
        {
            let (control, relays) = fleet(hosts);
            let (survives, sentence) = verdict(&control, &relays, &[]);
            assert!(!survives && sentence.ends_with(ending), "{sentence}");
        }
    }

    #[test]
    fn control_plane_risk_does_not_hide_lease_risk_and_lost_quorum_is_unknown() {
        let (mut control, relays) = fleet(["a", "b", "c"]);
        let reasons = json!([{ "kind": "too-few-voters", "left": 1, "all": 3 }]);
        let workloads = [workload(&json!({ "hosts": [{ "name": "r", "outcome": "stops", "reasons": reasons }] }))];
        control.members[1].live = Some(false);
        let (_, sentence) = verdict(&control, &relays, &workloads);
        assert!(sentence.contains("quorum. The loss of a voting relay could stop api"), "{sentence}");
        control.members[2].live = Some(false);
        assert_eq!(verdict(&control, &relays, &workloads), (false, UNKNOWN.to_owned()));
    }

    #[test]
    fn note_shows_first_reason_of_worst_outcome() {
        for (given, expected) in [
            (json!({ "hosts": forecasts("stops", "only-node") }), Some("runs only on a")),
            (
                json!({ "hosts": forecasts("stops", "data-on-one-node") }),
                Some("its data is only on a; to add a standby, use --on NODE"),
            ),
            (json!({ "hosts": forecasts("taken-over", "no-room") }), Some("no other node has enough capacity")),
            (json!({ "hosts": forecasts("keeps-serving", "no-room") }), None),
            (json!({ "unserved": ["https://a.org"] }), Some("no node is known to serve its URL")),
        ] {
            assert_eq!(workload(&given).weakness().as_deref(), expected, "{given}");
        }
    }
}
