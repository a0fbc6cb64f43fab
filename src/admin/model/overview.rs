//! The model for the Overview page: the cluster's health, its remaining redundancy, its problems and its nodes.

use std::collections::BTreeMap;

use postroad_actors::{
    problem::{Problem, Severity},
    relays::status::Stall,
    status::{CanLose, Status},
};
pub use postroad_api::page::overview::{LastReport, NodeCard, Overview};
use postroad_cluster::{
    failure_domain::FailureDomain,
    id::{NodeId, Role},
    printable::some,
};
use postroad_core::{collect::StableSort, time::WallTime};

use super::{
    alerts,
    fleet_checks::lints,
    incidents::{Incident, incidents, is_loss},
    survival,
};

/// Formats a percentile of the stall durations.
pub fn within(stall: &Stall, percent: u64) -> String {
    stall.share_ms(percent).map_or_else(|| "over 60 s".to_owned(), |ms| format!("{ms} ms"))
}

/// Spells out numbers below ten.
fn spell_number(count: u64) -> String {
    const NUMBER_WORDS: [&str; 10] = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    NUMBER_WORDS.get(count as usize).map_or_else(|| count.to_string(), |word| (*word).to_owned())
}

fn plural(count: u64, one: &str) -> String {
    format!("{} more {one}{}", spell_number(count), if count == 1 { "" } else { "s" })
}

/// Summarizes the severity, the worst problem and the remaining redundancy in one sentence.
#[deprecated(note = "these counts say nothing of workloads; use `Overview::sentence`")]
pub fn sentence(severity: Severity, can_lose: CanLose, problems: &[Problem]) -> String {
    let relays = plural(can_lose.relays, "relay");
    let lose = match can_lose.controls {
        Some(0) if can_lose.relays == 0 => "cannot lose any control node or relay".to_owned(),
        Some(controls) => format!("can lose {} and {relays}", plural(controls, "control node")),
        None if can_lose.relays == 0 => "cannot lose any relay".to_owned(),
        None => format!("can lose {relays}"),
    };
    format!("{}; {lose}", describe_state(severity, problems))
}

/// The severity and the worst problem.
fn describe_state(severity: Severity, problems: &[Problem]) -> String {
    let severity = severity.as_str();
    match &incidents(problems)[..] {
        [] => severity.to_owned(),
        [worst] => format!("{severity}: {}", headline(worst, problems)),
        [worst, more @ ..] => {
            format!("{severity}: {}, and {} more", headline(worst, problems), spell_number(more.len() as u64))
        }
    }
}

/// Lists what is down before the lost host that caused it, because the outage is what clients notice.
fn headline(worst: &Incident<'_>, problems: &[Problem]) -> String {
    let cause = &worst.cause.message;
    if worst.cause.code == "WORKLOAD_DOWN" {
        return cause.clone();
    }
    let workloads = problems.iter().filter(|problem| problem.code == "WORKLOAD_DOWN");
    let others = worst.outages().filter(|problem| matches!(problem.code.as_str(), "LINK_DOWN" | "ADDRESS_FAILING"));
    let mut down: Vec<&str> = workloads.map(|problem| problem.subject.as_str()).collect();
    down.extend(others.map(|problem| problem.subject.as_str()));
    match down.as_slice() {
        [] => cause.clone(),
        [only] => format!("{only} is down; {cause}"),
        several => format!("{} are down; {cause}", some(several)),
    }
}

/// A member's ID, name and roles.
pub type Member = (NodeId, String, Vec<Role>);

/// Builds the page from a node's status and its wall clock time `now`. `heard` returns other nodes' reports, and
/// `since` returns when a problem was first seen.
pub fn overview(
    status: Status,
    now: WallTime,
    members: Vec<Member>,
    heard: impl Fn(NodeId) -> LastReport,
    since: impl Fn(&str) -> WallTime,
) -> Overview {
    let leader = status.control.as_ref().and_then(|control| control.leader);
    let mut running = BTreeMap::<&str, Vec<String>>::new();
    for workload in &status.workloads {
        for replica in &workload.replicas {
            running.entry(&replica.node).or_default().push(workload.name.to_string());
        }
    }
    let mut cards: Vec<NodeCard> = members
        .into_iter()
        .map(|(id, name, roles)| {
            let heard = with_known_loss(heard(id), &name, &status.problems);
            let leads = Some(id) == leader;
            let severity = node_severity(&heard, &name, &status.problems);
            let workloads = running.remove(name.as_str()).unwrap_or_default();
            let domain = FailureDomain::default();
            NodeCard { id, name, roles, leads, heard, severity, workloads, domain, drained: false }
        })
        .collect();
    cards.stable_sort_by_key(|card| (rank(&card.roles), card.id));
    let mut problems = alerts::alerts(status.problems, &cards, status.node.id);
    let own = format!("node {}", status.node.name);
    let known: Vec<(String, String)> =
        problems.iter().map(|problem| (problem.code.clone(), problem.subject.clone())).collect();
    let is_known = |lint: &Problem| {
        known.iter().any(|(code, about)| *code == lint.code && (*about == lint.subject || lint.subject == own))
    };
    let findings = lints(&cards, &status.relays, now, &since).into_iter();
    problems.extend(findings.filter(|lint| !is_known(lint)));
    problems.stable_sort_by(|one, other| other.severity.cmp(&one.severity).then(one.since.cmp(&other.since)));
    let health = problems.iter().map(|problem| problem.severity).max().unwrap_or_default();
    let verdict = match &status.control {
        Some(control) if status.flows.fleet.is_some() => {
            survival::verdict(control, &status.relays, &status.workloads).1
        }
        _ => survival::UNKNOWN.to_owned(),
    };
    Overview {
        cluster: status.cluster.to_string(),
        node: status.node.name.to_string(),
        now,
        severity: health,
        sentence: format!("{}. {verdict}", describe_state(health, &problems)),
        can_lose: status.can_lose,
        problems,
        control: status.control,
        relays: status.relays,
        links: status.link_count,
        health: status.health,
        flows: status.flows.clone(),
        cards,
    }
}

/// The severity of a node's own alerts, and of the problems that the leader reports about it, such as a full disk.
fn node_severity(report: &LastReport, node: &str, problems: &[Problem]) -> Severity {
    let is_about_node = |problem: &&Problem| problem.noun() == "node" && problem.name() == node && !is_loss(problem);
    let own = alerts::own_severity(report.stats.as_ref(), problems);
    problems.iter().filter(is_about_node).map(|problem| problem.severity).fold(own, Severity::max)
}

/// A report that is older than this was not received in the current round of requests.
pub(super) const CURRENT_REPORT_MS: u64 = 5_000;

/// Marks a node as unreachable if the leader has lost it and it has not just reported. The first page after a failure
/// is rendered before the request to that node times out.
fn with_known_loss(mut report: LastReport, node: &str, problems: &[Problem]) -> LastReport {
    if report.silence.is_none() && report.age_ms.is_none_or(|age| age > CURRENT_REPORT_MS) {
        let loss = problems.iter().find(|problem| is_loss(problem) && problem.name() == node);
        report.silence = loss.map(|problem| problem.message.clone());
    }
    report
}

/// Adds the node details that are only available from the cluster state.
pub(crate) fn add_records(cards: &mut [NodeCard], state: &postroad_cluster::state::ClusterState) {
    for card in cards {
        card.drained = state.workloads.drained.contains(&card.id);
        if let Some(record) = state.nodes.get(&card.id) {
            card.domain.clone_from(&record.domain);
        }
    }
}

/// Control nodes first, then relays, then the others.
fn rank(roles: &[Role]) -> u8 {
    if roles.contains(&Role::Control) { 0 } else { u8::from(!roles.contains(&Role::Relay)) + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_full_disk_is_not_ok() {
        let full = [Problem {
            severity: Severity::Degraded,
            code: "DISK_SPACE_LOW".into(),
            subject: "node fra".into(),
            since: WallTime(0),
            message: String::new(),
            hint: String::new(),
            local: false,
        }];
        assert_eq!(node_severity(&LastReport::default(), "fra", &full), Severity::Degraded);
        assert_eq!(node_severity(&LastReport::default(), "ams", &full), Severity::Ok);
    }

    #[test]
    fn lost_node_is_unreachable_before_its_request_times_out() {
        let lost = [Problem {
            severity: Severity::Degraded,
            code: "NODE_SILENT".into(),
            subject: "node fra".into(),
            since: WallTime(0),
            message: String::new(),
            hint: String::new(),
            local: false,
        }];
        for (node, age_ms, expected) in
            [("fra", Some(40_000), true), ("fra", None, true), ("fra", Some(100), false), ("ams", Some(40_000), false)]
        {
            let report = with_known_loss(LastReport { age_ms, ..LastReport::default() }, node, &lost);
            assert_eq!(report.silence.is_some(), expected, "{node} {age_ms:?}");
        }
    }

    #[test]
    fn summary_lists_outages_before_lost_host() {
        let problem = |(severity, code, subject, message): (Severity, &str, &str, &str)| {
            let [code, subject, message] = [code, subject, message].map(str::to_owned);
            Problem { severity, code, subject, since: WallTime(0), message, hint: String::new(), local: false }
        };
        let lost = (Severity::Degraded, "NODE_SILENT", "node fra", "fra is silent");
        let shop = (Severity::Failing, "WORKLOAD_DOWN", "workload shop", "workload shop does not run: fra is lost");
        let api = (Severity::Failing, "WORKLOAD_DOWN", "workload api", "workload api does not run: it exits");
        let link = (Severity::Failing, "LINK_DOWN", "link sql", "link sql carries nothing: fra does not report");
        for (problems, expected) in [
            (vec![lost], "fra is silent"),
            (vec![lost, shop], "workload shop is down; fra is silent"),
            (vec![lost, link, shop], "workload shop, link sql are down; fra is silent"),
            (vec![lost, link, api], "workload api, link sql are down; fra is silent, and one more"),
            (vec![lost, api], "workload api does not run: it exits, and one more"),
        ] {
            let problems: Vec<Problem> = problems.into_iter().map(problem).collect();
            assert_eq!(describe_state(Severity::Failing, &problems), format!("failing: {expected}"));
        }
    }

    #[test]
    #[expect(deprecated, reason = "programs may still call it")]
    fn summary_shows_remaining_fault_tolerance() {
        let lose = |controls, relays| CanLose { controls, relays };
        assert_eq!(
            sentence(Severity::Ok, lose(Some(1), 2), &[]),
            "ok; can lose one more control node and two more relays"
        );
        assert_eq!(sentence(Severity::Ok, lose(None, 1), &[]), "ok; can lose one more relay");
        let problem = Problem {
            severity: Severity::AtRisk,
            code: "X".into(),
            subject: "relay par".into(),
            since: WallTime(0),
            message: "relay par is not reached".into(),
            hint: String::new(),
            local: false,
        };
        assert_eq!(
            sentence(Severity::AtRisk, lose(Some(0), 0), std::slice::from_ref(&problem)),
            "at risk: relay par is not reached; cannot lose any control node or relay"
        );
        let three = vec![problem.clone(), problem.clone(), problem];
        let text = sentence(Severity::AtRisk, lose(Some(0), 3), &three);
        assert!(text.ends_with("and two more; can lose no more control nodes and three more relays"), "{text}");
    }
}
