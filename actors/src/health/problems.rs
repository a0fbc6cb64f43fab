//! Turns the verdicts and marks of health-checked servers into the problems that `status` reports.

use std::collections::BTreeMap;

use postroad_api::status::health::{describe_failures, own_failure};
use postroad_cluster::{
    health::{
        limits::CERTIFICATE_ENDS_SOON,
        route::members,
        server::{HealthRecords, Protocol, ServerRecord},
        view::{ProbeError, ProbeStep},
    },
    id::Name,
    vote::Verdict,
};
use postroad_core::{collect::StableSort, time::WallTime};

use super::status::HealthSummary;
use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate, some},
};

pub(super) fn find(status: &HealthSummary, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let Some(state) = input.agreed.as_ref() else { return };
    if status.servers == 0 {
        return;
    }
    for (name, record) in &state.health.servers {
        server(name, record, input, collector);
    }
    routes(&state.health, input, collector);
    certificates(&state.health.servers, input, collector);
}

/// A mask of a prober's last three probes.
const CONSECUTIVE_FAILURES_MASK: u16 = 0b111;

/// Returns why a server is not working, or `None` if it may be working. If there are too few probers for a vote, their
/// raw reports are used.
fn failure(name: &Name, record: &ServerRecord, input: &StatusInput<'_>) -> Option<&'static str> {
    if let Some(found) = &record.verdict {
        return Some(found.verdict.as_str());
    }
    let all_fail = || {
        let probes = input.reports.values().filter_map(|report| report.health.probes.get(name));
        let mut probes = probes.filter(|probes| probes.changed == record.changed).peekable();
        probes.peek().is_some()
            && probes.all(|probes| probes.failed & CONSECUTIVE_FAILURES_MASK == CONSECUTIVE_FAILURES_MASK)
    };
    (record.is_unreached() || record.mark.is_some() && all_fail()).then_some("unreachable from every prober")
}

// MH-27
fn routes(records: &HealthRecords, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    for (route, servers) in members(records) {
        let reason =
            |(name, record): &(&Name, &ServerRecord)| Some(format!("{name} is {}", failure(name, record, input)?));
        let Some(failures) = servers.iter().map(reason).collect::<Option<Vec<_>>>() else { continue };
        let Some((first, _)) = servers.first() else { continue };
        let message = format!("route {route} has no working server: {}", some(failures));
        let hint = format!(
            "Clients are still sent to the least affected servers. For details: postroad health explain {first}"
        );
        collector.add(immediate(Severity::Failing, "ROUTE_DOWN"), format!("route {route}"), message, hint);
    }
}

/// Returns the latest error from the server's own node, or else the most common error among the probers. A verdict's
/// evidence is not used, because it dates from when the verdict was made.
fn newest_error<'a>(name: &Name, record: &ServerRecord, input: &'a StatusInput<'_>) -> Option<&'a ProbeError> {
    let error = |node| input.reports.get(&node)?.health.probes.get(name)?.last.as_ref().err();
    if let Some(own) = record.spec.node.and_then(error) {
        return Some(own);
    }
    let mut counts = BTreeMap::<_, (usize, &ProbeError)>::new();
    for found in input.reports.keys().filter_map(|node| error(*node)) {
        counts.entry((found.step, &found.detail)).or_insert((0, found)).0 += 1;
    }
    counts.into_values().max_by_key(|(count, _)| *count).map(|(_, found)| found)
}

/// Describes the failures among a server's latest probes, if there are any.
fn failures_now(name: &Name, record: &ServerRecord, input: &StatusInput<'_>) -> Option<String> {
    let mut probes = input.reports.iter().filter_map(|(node, report)| {
        let probes = report.health.probes.get(name).filter(|probes| probes.changed == record.changed)?;
        Some((*node, probes.last.as_ref().err().map(|error| format!("{}: {}", error.step.as_str(), error.detail))))
    });
    if record.verdict.as_ref().is_some_and(|found| found.verdict == Verdict::Unavailable) {
        return probes.find(|(node, _)| record.spec.node == Some(*node))?.1.as_deref().map(own_failure);
    }
    let others = probes.filter(|(node, _)| record.spec.node != Some(*node));
    describe_failures(others.map(|(node, error)| (input.name(node), error)))
}

/// Returns advice for a failing server, based on the step at which its probes fail.
fn advice(name: &Name, record: &ServerRecord, newest: Option<&ProbeError>) -> String {
    let verdict = record.verdict.as_ref().map(|found| found.verdict);
    let accusers = record.verdict.as_ref().map_or(&[][..], |found| &found.accusers[..]);
    let zones: Vec<&str> = accusers.iter().flatten().map(Name::as_str).collect();
    let is_of_zones = !zones.is_empty() && zones.len() == accusers.len();
    // QUIC has no separate connect step, so an unreachable server first fails at the handshake.
    let is_over_tcp = !matches!(record.spec.probe.protocol, Protocol::Quic | Protocol::Relay);
    let advice = match (newest.map(|error| error.step), verdict) {
        (Some(ProbeStep::Name), _) => "Check the host name in its address, and the DNS records for that name",
        (Some(ProbeStep::Handshake), _) if newest.is_some_and(ProbeError::is_about_certificate) => {
            "Check its certificate and the host name that clients use"
        }
        (Some(ProbeStep::Answer), _) if !is_of_zones || newest.is_some_and(ProbeError::has_http_status) => {
            "The server accepts connections. Check its service's log and the response that the probe expects"
        }
        (Some(ProbeStep::Handshake), _) if is_over_tcp && !is_of_zones => {
            "The server accepts connections. Check that its service uses TLS on that port"
        }
        (_, Some(Verdict::Unavailable)) => "Start its service",
        (_, Some(Verdict::Blocked)) => "Replace its address",
        _ if is_of_zones => {
            let address = record.spec.address.as_deref().unwrap_or(name.as_str());
            return format!("Check firewalls and network routes between {} and {address}", zones.join(", "));
        }
        _ if newest.is_some_and(ProbeError::is_connection_refused) => {
            "Check that its service is running and listening on that address and port"
        }
        _ => "Check its host, port and uplink",
    };
    advice.to_owned()
}

fn server(name: &Name, record: &ServerRecord, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let hint = format!(
        "To see which probers can reach it and when it will be considered healthy: postroad health explain {name}"
    );
    let cause = |evidence: &str| failures_now(name, record, input).unwrap_or_else(|| format!("earlier, {evidence}"));
    if let Some(found) = &record.verdict {
        let code = match found.verdict {
            Verdict::Unavailable => "SERVER_UNAVAILABLE",
            Verdict::Unreachable => "SERVER_UNREACHABLE",
            Verdict::Blocked => "SERVER_BLOCKED",
        };
        let advice = advice(name, record, newest_error(name, record, input));
        let message = format!("server {name} is {}: {}", found.verdict.as_str(), cause(&found.evidence));
        let kind = immediate(Severity::Degraded, code).since(found.since);
        collector.add(kind, format!("server {name}"), message, format!("{advice}. {hint}"));
    } else if let Some(mark) = record.mark.as_ref().filter(|mark| !mark.unreached && !mark.bad_addresses.is_empty()) {
        let bad = some(mark.bad_addresses.keys().map(ToString::to_string));
        let message = format!("server {name} is unreachable at {bad}, so DNS returns only its other addresses");
        let hint = format!(
            "Check firewalls and network routes to {bad}, or remove that address from the server's DNS records"
        );
        collector.add(
            immediate(Severity::Degraded, "SERVER_MARKED").since(mark.since),
            format!("server {name}"),
            message,
            hint,
        );
    } else if let Some(mark) = &record.mark {
        let (severity, what, hint) = if mark.unreached {
            let advice = advice(name, record, newest_error(name, record, input));
            (Severity::Degraded, " is unreachable from every prober", format!("{advice}. {hint}"))
        } else {
            (Severity::AtRisk, if mark.is_of_new_server() { "" } else { " is intermittently unreachable" }, hint)
        };
        let reason = if mark.is_of_new_server() { mark.evidence.clone() } else { cause(&mark.evidence) };
        let message = format!("server {name}{what}: {reason}");
        let kind = immediate(severity, "SERVER_MARKED").since(mark.since);
        collector.add(kind, format!("server {name}"), message, hint);
    }
}

/// Reports server certificates that expire soon, as seen by the probers.
fn certificates(servers: &BTreeMap<Name, ServerRecord>, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let probes = input.reports.values().flat_map(|report| &report.health.probes);
    let mut seen: BTreeMap<&Name, Vec<WallTime>> = BTreeMap::new();
    for (name, probes) in probes.filter(|(name, _)| servers.contains_key(*name)) {
        if let Ok(figures) = &probes.last {
            seen.entry(name).or_default().push(figures.certificate_ends.unwrap_or(WallTime(u64::MAX)));
        }
    }
    for (name, mut ends) in seen {
        ends.stable_sort();
        // If several probers reach a server, two must agree, because a single compromised prober could accuse every
        // server.
        let Some(end) = ends.get(1).or(ends.first()) else { continue };
        let left = end.since(input.now);
        if left < CERTIFICATE_ENDS_SOON {
            let message = format!("the certificate of server {name} expires in {} days", left.as_secs() / 86_400);
            let hint = "Renew the certificate. Clients will reject the server once it expires";
            let kind = immediate(Severity::AtRisk, "SERVER_CERTIFICATE_ENDS");
            collector.add(kind, format!("certificate of server {name}"), message, hint);
        }
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{
        health::{
            server::{ServerSpec, VerdictRecord},
            view::{HealthReport, ProbeFigures, ProbeReport},
        },
        id::{NodeId, Version},
        report::FleetReport,
    };

    use super::*;
    use crate::problem::ProblemAges;

    #[test]
    fn hint_matches_the_failed_probe_step() {
        use ProbeStep::{Answer, Connect, Handshake};
        use Verdict::{Unavailable, Unreachable};
        for (verdict, step, detail, expected) in [
            (Unreachable, ProbeStep::Name, "web: Name or service not known", "DNS"),
            (Unreachable, Connect, "no answer in time", "uplink"),
            (Unreachable, Connect, "connection refused", "listening"),
            (Unreachable, Handshake, "certificate expired 3 days ago", "certificate"),
            (Unreachable, Handshake, "no answer in time", "uses TLS"),
            (Unreachable, Answer, "status 503", "its service's log"),
            (Unavailable, Answer, "status 503", "its service's log"),
            (Unavailable, Connect, "connection refused", "Start its service"),
        ] {
            let verdict = VerdictRecord { verdict, accusers: vec![None], since: WallTime(0), evidence: String::new() };
            let spec = ServerSpec::default();
            let verdict = Some(verdict);
            let record =
                ServerRecord { spec, made: WallTime(0), changed: Version(1), verdict, mark: None, hidden: Vec::new() };
            let error = ProbeError { step, detail: detail.to_owned() };
            let advice = advice(&"web".parse().unwrap(), &record, Some(&error));
            assert!(advice.contains(expected), "{detail}: {advice}");
        }
    }

    #[test]
    fn problem_message_shows_current_counts_and_each_cause_once() {
        let evidence = "2 of 2 independent probers do not reach it".to_owned();
        let verdict =
            VerdictRecord { verdict: Verdict::Unreachable, accusers: vec![None], since: WallTime(0), evidence };
        let spec = ServerSpec::default();
        let verdict = Some(verdict);
        let record =
            ServerRecord { spec, made: WallTime(0), changed: Version(1), verdict, mark: None, hidden: Vec::new() };
        let message = |errors: &[&str]| {
            let report = |detail: &&str| {
                let error = ProbeError { step: ProbeStep::Connect, detail: (*detail).to_owned() };
                let last = if detail.is_empty() { Ok(ProbeFigures::default()) } else { Err(error) };
                let probes = ProbeReport {
                    changed: Version(1),
                    count: 1,
                    failed: 1,
                    last,
                    is_healthy: None,
                    addresses: BTreeMap::new(),
                };
                let health = HealthReport {
                    run: 1,
                    probes: [("web".parse().unwrap(), probes)].into(),
                    ..HealthReport::default()
                };
                FleetReport { health, ..FleetReport::default() }
            };
            let reports = (1..).map(NodeId).zip(errors.iter().map(report)).collect();
            let seen = ProblemAges::default();
            let mut collector = ProblemCollector::new(&seen, WallTime(0));
            server(&"web".parse().unwrap(), &record, &StatusInput::from_reports(reports, &seen), &mut collector);
            collector.finish().pop().unwrap().message
        };
        for (errors, start, end) in [
            (&["refused"; 5][..], "5 of 5 probers currently fail (", " and 2 more): connect: refused"),
            (&["late", "", "refused", "refused"][..], "3 of 4 probers", "): connect: refused (2), connect: late (1)"),
            (&[""][..], "earlier, 2 of 2", "do not reach it"),
        ] {
            let message = message(errors);
            assert!(message.starts_with(&format!("server web is unreachable: {start}")), "{message}");
            assert!(message.ends_with(end), "{message}");
        }
    }

    #[test]
    fn certificate_expiry_needs_two_probers_unless_there_is_only_one() {
        let record = ServerRecord {
            spec: ServerSpec::default(),
            made: WallTime(0),
            changed: Version(1),
            verdict: None,
            mark: None,
            hidden: Vec::new(),
        };
        let servers = BTreeMap::from([("web".parse().unwrap(), record)]);
        let found = |ends: &[Option<u64>]| {
            let report = |certificate_ends: Option<WallTime>| {
                let last = Ok(ProbeFigures { certificate_ends, ..ProbeFigures::default() });
                let probes = ProbeReport {
                    changed: Version(1),
                    count: 1,
                    failed: 0,
                    last,
                    is_healthy: None,
                    addresses: BTreeMap::new(),
                };
                let health = HealthReport {
                    run: 1,
                    probes: [("web".parse().unwrap(), probes)].into(),
                    ..HealthReport::default()
                };
                FleetReport { health, ..FleetReport::default() }
            };
            let ends = ends.iter().map(|days| days.map(|days| WallTime(days * 86_400_000)));
            let reports = (1..).map(NodeId).zip(ends.map(report)).collect();
            let seen = ProblemAges::default();
            let mut collector = ProblemCollector::new(&seen, WallTime(0));
            certificates(&servers, &StatusInput::from_reports(reports, &seen), &mut collector);
            collector.finish().pop().map(|problem| problem.message)
        };
        let ends_in = |days: u64| Some(format!("the certificate of server web expires in {days} days"));
        assert_eq!(found(&[Some(3)]), ends_in(3));
        assert_eq!(found(&[Some(1), Some(3), Some(80)]), ends_in(3));
        assert_eq!(found(&[Some(0), Some(80), None]), None);
        assert_eq!(found(&[Some(0), None]), None, "the second prober saw no certificate");
    }
}
