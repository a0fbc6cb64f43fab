//! Builds the certificate status of each host name for operators: its source, its expiry time and any problems.

use std::collections::BTreeMap;

pub use postroad_api::status::certificate::{CertificateStatus, NodeCertificate};
use postroad_cluster::{
    capability::{ClusterInfo as _, SecureHost},
    certificate::{
        limits::{FAILURE_CHARS_MAX, REPORTED_FILES_MAX},
        record::HostRecord,
        schedule::{Obstacle, Situation},
        view::{Shown, Source},
    },
    id::NodeId,
    printable::cleaned,
};
use postroad_core::time::WallTime;

use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, immediate, persistent, plural, some},
};

/// The status of all names. It is available only on control nodes.
#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) names: Vec<CertificateStatus>,
    /// The problems, each with its subject.
    issues: Vec<(String, CertificateIssue)>,
}

struct CertificateIssue {
    kind: Kind,
    message: String,
    hint: String,
}

pub(super) fn summary(input: &StatusInput<'_>) -> Summary {
    let mut summary = Summary::default();
    let Some(state) = &input.agreed else { return summary };
    let reports = input.reports.iter().map(|(node, report)| (*node, report.certificates.clone()));
    let hosts = state.secure_hosts(None);
    let reports = reports.collect::<BTreeMap<_, _>>();
    let situation = Situation { records: &state.certificates, hosts: &hosts, reports: &reports, now: input.now };
    for (host, served) in &hosts {
        let (status, issue) = describe(&situation, host, served, &|node| input.name(node));
        summary.names.push(status);
        summary.issues.extend(issue.map(|issue| (format!("certificate {host}"), issue)));
    }
    for (node, report) in reports.iter().filter(|(_, report)| !report.unusable_files.is_empty()) {
        let reasons =
            report.unusable_files.iter().take(REPORTED_FILES_MAX).map(|reason| cleaned(reason, FAILURE_CHARS_MAX));
        let node = input.name(*node);
        let issue = CertificateIssue {
            kind: persistent(Severity::AtRisk, "HTTPS_FILE_UNUSABLE"),
            message: format!("{node} cannot use a certificate file: {}", some(reasons)),
            hint: format!("Fix the file on {node}, then check it on that node: postroad config check"),
        };
        summary.issues.push((format!("certificates of {node}"), issue));
    }
    summary
}

pub(super) fn problems(summary: &Summary, collector: &mut ProblemCollector<'_>) {
    for (subject, CertificateIssue { kind, message, hint }) in &summary.issues {
        collector.add(*kind, subject, message, hint);
    }
}

fn describe(
    situation: &Situation<'_>,
    host: &str,
    served: &SecureHost,
    name: &dyn Fn(NodeId) -> String,
) -> (CertificateStatus, Option<CertificateIssue>) {
    let node_report = |node: &NodeId| situation.reports.get(node).and_then(|report| report.hosts.get(host)).copied();
    let shown: Vec<(String, Option<Shown>)> =
        served.nodes.iter().map(|node| (name(*node), node_report(node))).collect();
    let nodes = shown.iter().map(|(node, shown)| NodeCertificate {
        node: node.clone(),
        source: shown.map(|shown| shown.source),
        expires: shown.and_then(|shown| shown.validity).map(|validity| validity.expires),
    });
    let nodes: Vec<NodeCertificate> = nodes.collect();
    let records = situation.records;
    let obstacle = situation.obstacle(host);
    // Past failures are irrelevant for a name that is no longer ordered.
    let record = if matches!(obstacle, None | Some(Obstacle::Unreported)) { records.hosts.get(host) } else { None };
    let order = records.order.as_ref().filter(|order| order.host == host);
    let mut status = CertificateStatus {
        name: host.to_owned(),
        workloads: served.workloads.clone(),
        expires: nodes.iter().filter_map(|node| node.expires).min(),
        nodes,
        ordered_by: order.map(|order| name(order.by)),
        next_attempt: (obstacle.is_none() && order.is_none()).then(|| records.due(host).max(situation.now)),
        failures: record.map_or(0, |record| record.failures),
        last_error: record.and_then(|record| record.last_error.clone()).map(|(_, error)| error),
        problem: None,
        hint: None,
    };
    let issue = issue(&status, &shown, obstacle, record, situation.now);
    status.problem = issue.as_ref().map(|issue| issue.message.clone());
    status.hint = issue.as_ref().map(|issue| issue.hint.clone());
    (status, issue)
}

/// Returns a name's most serious problem. A missing certificate is expected until the first order has finished.
fn issue(
    status: &CertificateStatus,
    shown: &[(String, Option<Shown>)],
    obstacle: Option<Obstacle>,
    record: Option<&HostRecord>,
    now: WallTime,
) -> Option<CertificateIssue> {
    let host = &status.name;
    let is_first_order =
        obstacle.is_none() && record.is_none_or(|record| record.issued.is_none() && record.failures == 0);
    let nodes = |predicate: &dyn Fn(Shown) -> bool| {
        let matching = shown.iter().filter(|(_, shown)| shown.is_some_and(predicate));
        Some(some(matching.map(|(node, _)| node))).filter(|nodes| !nodes.is_empty())
    };
    let unserved = persistent(Severity::Failing, "HTTPS_NO_CERTIFICATE");
    if let Some(nodes) = nodes(&|shown| shown.source == Source::NoListener) {
        let hint = "On each of these nodes, set http.listen_tls, or set http.trusted_proxies if a proxy in front \
            terminates TLS. Then reload the node: postroad node reload";
        let message = format!("{host} is not served over HTTPS on {nodes}, because http.listen_tls is not set");
        return Some(CertificateIssue { kind: unserved, message, hint: hint.to_owned() });
    }
    let ending = |shown: Shown| shown.validity.is_some_and(|validity| validity.is_ending(now));
    let has_expiring_file = nodes(&|shown| shown.source == Source::File && ending(shown)).is_some();
    let (kind, what) = if let Some(nodes) = nodes(&|shown| shown.source == Source::Missing && !is_first_order) {
        (unserved, format!("{host} has no certificate on {nodes}"))
    } else if let Some(nodes) = nodes(&|shown| shown.validity.is_some_and(|validity| validity.expires <= now)) {
        (unserved, format!("the certificate for {host} has expired on {nodes}"))
    } else {
        let left = time_left(status.expires?, now);
        let kind = immediate(Severity::AtRisk, "HTTPS_NOT_RENEWED");
        match nodes(&ending) {
            Some(nodes) => (kind, format!("the certificate for {host} on {nodes} expires in {left}")),
            None if status.failures > 0 => {
                // An order does not replace a file, so only ACME certificates count here.
                let ordered = status.nodes.iter().filter(|node| node.source == Some(Source::Acme));
                let left = ordered.filter_map(|node| node.expires).min().map_or(left, |end| time_left(end, now));
                (kind, format!("the certificate for {host} expires in {left}"))
            }
            None => return None,
        }
    };
    let (why, hint) = match (record.and_then(|record| record.last_error.as_ref()), obstacle) {
        (Some((cause, error)), _) => (
            format!("{} failed: {error}", plural(status.failures as usize, "order has", "orders have")),
            format!(
                "{}. The order is retried automatically. To retry now: postroad certificate renew {host}",
                cause.hint()
            ),
        ),
        (None, Some(obstacle)) if !has_expiring_file || obstacle == Obstacle::Unneeded => {
            let (why, hint) = obstacle.explain();
            (why.to_owned(), hint.to_owned())
        }
        (None, _) if has_expiring_file => {
            ("it is loaded from a file".to_owned(), "Replace the file. The node reloads it automatically".to_owned())
        }
        (None, _) => (
            "the new certificate has not arrived yet".to_owned(),
            "If this persists, check that the nodes can reach a control node: postroad node list".to_owned(),
        ),
    };
    Some(CertificateIssue { kind, message: format!("{what}, and {why}"), hint })
}

fn time_left(expires: WallTime, now: WallTime) -> String {
    match usize::try_from(expires.since(now).as_secs() / 3_600).unwrap_or(usize::MAX) {
        0 => "less than an hour".to_owned(),
        hours @ 1..48 => plural(hours, "hour", "hours"),
        hours => plural(hours / 24, "day", "days"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use postroad_cluster::certificate::{
        record::{Authority, CertificateRecords, FailureCause, Validity},
        view::CertificateReport,
    };

    use super::*;

    const DAY: u64 = 86_400_000;

    /// Returns the problem and hint for a name whose only node serves a certificate that is valid from day 0 to day 90,
    /// or no certificate.
    fn found(host: &str, source: Source, day: u64, is_enabled: bool, error: Option<&str>) -> String {
        let validity = Validity { starts: WallTime(0), expires: WallTime(90 * DAY) };
        let shown = Shown { source, validity: matches!(source, Source::File | Source::Acme).then_some(validity) };
        let hosts = [(host.to_owned(), shown)].into();
        let reports = [(NodeId(1), CertificateReport { hosts, accepts_plain: true, ..Default::default() })].into();
        let failed = |error: &str| HostRecord {
            failures: 2,
            last_error: Some((FailureCause::Validation, error.to_owned())),
            ..Default::default()
        };
        let records = CertificateRecords {
            authority: Some(Authority { directory: "https://ca.test/dir".to_owned(), roots: Vec::new() }),
            is_enabled,
            hosts: error.map(|error| (host.to_owned(), failed(error))).into_iter().collect(),
            ..Default::default()
        };
        let served = SecureHost { nodes: [NodeId(1)].into(), workloads: BTreeSet::new() };
        let hosts = [(host.to_owned(), served.clone())].into();
        let situation = Situation { records: &records, hosts: &hosts, reports: &reports, now: WallTime(day * DAY) };
        let (status, _) = describe(&situation, host, &served, &|_| "edge".to_owned());
        status.problem.zip(status.hint).map_or_default(|(problem, hint)| format!("{problem}. {hint}"))
    }

    #[test]
    fn each_problem_has_a_reason_and_a_hint() {
        for (host, source, day, is_enabled, error, expected) in [
            ("a.test", Source::Acme, 59, true, None, &[][..]),
            ("a.test", Source::File, 68, false, None, &[]),
            ("a.test", Source::Proxy, 0, false, None, &[]),
            ("a.test", Source::Missing, 0, true, None, &[]),
            ("a.test", Source::File, 1, true, Some("an old failure"), &[]),
            ("a.test", Source::Missing, 0, false, None, &["no certificate on edge", "certificate enable"]),
            ("*.a.test", Source::Missing, 0, true, None, &["cannot validate a wildcard", "http.certificates"]),
            ("a.test", Source::NoListener, 0, true, None, &["http.listen_tls"]),
            ("a.test", Source::Missing, 0, true, Some("no DNS"), &["2 orders have failed: no DNS", "renew a.test"]),
            ("a.test", Source::Missing, 0, true, Some("no DNS"), &["Check that every DNS record"]),
            ("a.test", Source::Acme, 60, true, Some("away"), &["expires in 30 days", "away"]),
            ("a.test", Source::Acme, 70, false, None, &["expires in 20 days", "ACME is not enabled"]),
            ("a.test", Source::File, 89, false, None, &["expires in 24 hours", "Replace the file"]),
            ("a.test", Source::File, 89, true, None, &["expires in 24 hours", "Replace the file"]),
            ("a.test", Source::File, 90, false, None, &["has expired on edge", "Replace the file"]),
        ] {
            let found = found(host, source, day, is_enabled, error);
            let is_right = found.is_empty() == expected.is_empty() && expected.iter().all(|part| found.contains(part));
            assert!(is_right, "{host} {source:?} on day {day}: {found:?}");
        }
    }
}
