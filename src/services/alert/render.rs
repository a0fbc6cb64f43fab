//! Renders an alert message as human-readable text and as JSON.

use postroad_actors::ports::alert::OutgoingAlert;
use postroad_cluster::alert::{
    message::{AlertItem, AlertKind, Problem, Severity},
    outage,
};
use postroad_core::time::WallTime;
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// The version of the JSON format. Adding a field does not change it.
const VERSION: u32 = 1;

/// Formats a time as RFC 3339, such as `2026-03-01T12:00:00Z`.
pub(super) fn timestamp(time: WallTime) -> String {
    let time = OffsetDateTime::from_unix_timestamp((time.0 / 1_000).cast_signed()).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| "9999-12-31T23:59:59Z".to_owned())
}

/// The code and subject of each consequence with the severity `failing`.
fn failing_consequences(problem: &Problem) -> impl Iterator<Item = (&str, &str)> {
    let failing = problem.consequences.worst.iter().filter(|consequence| consequence.severity == Severity::Failing);
    failing.map(|consequence| (consequence.code.as_str(), consequence.subject.as_str()))
}

/// Whether the problem is an outage, or has caused one.
fn affects_clients(problem: &Problem) -> bool {
    problem.severity == Severity::Failing && outage::is_outage(&problem.code)
        || failing_consequences(problem).any(|(code, _)| outage::is_outage(code))
}

/// Returns a one-line summary of the alert message. It leads with the effect on clients, if there is one.
pub(super) fn title(outgoing: &OutgoingAlert) -> String {
    let cluster = &outgoing.cluster;
    let message = &outgoing.message;
    let outage = message.items.iter().find(|item| affects_clients(&item.problem));
    let Some(AlertItem { problem: worst, .. }) = outage.or_else(|| message.items.first()) else {
        return format!("{cluster}: test alert from {}, no action needed", outgoing.node);
    };
    let severity = if outage.is_some() { Severity::Failing } else { worst.severity }.as_str();
    let headline = outage::headline(failing_consequences(worst), &worst.message);
    let more = message.count.saturating_sub(1);
    let more = if more == 0 { String::new() } else { format!(", and {more} more") };
    match message.kind {
        AlertKind::End => format!("{cluster}: resolved: {headline}{more}"),
        _ => format!("{cluster}: {severity}: {headline}{more}"),
    }
}

/// Returns the full text of the alert message: the title, followed by the details.
pub(super) fn text(outgoing: &OutgoingAlert) -> String {
    format!("{}\n\n{}", title(outgoing), details(outgoing))
}

/// Lists the consequences of a problem, one per line.
pub(super) fn consequences(problem: &Problem) -> Vec<String> {
    let worst = &problem.consequences.worst;
    let mut lines: Vec<String> = worst
        .iter()
        .map(|consequence| format!("As a result: {} ({})", consequence.message, consequence.code))
        .collect();
    let hidden = problem.consequences.count.saturating_sub(worst.len() as u32);
    if hidden > 0 {
        lines.push(format!("and {hidden} more; for the full list: postroad status"));
    }
    lines
}

/// Returns the text that follows the title.
pub(super) fn details(outgoing: &OutgoingAlert) -> String {
    let message = &outgoing.message;
    let mut lines = Vec::new();
    for AlertItem { problem, was } in &message.items {
        let was = was.filter(|_| message.kind == AlertKind::Begin);
        let was = was.map_or_else(String::new, |was| format!(", was {}", was.as_str()));
        let severity = problem.severity.as_str();
        let since = timestamp(problem.since);
        lines.push(if message.kind == AlertKind::End {
            // The problem ended some time before its alert was resolved, and that time is not recorded.
            let times = format!("started {since}, ended before {}", timestamp(message.at));
            format!("Resolved: {} (was {severity}, {times}, {})", problem.message, problem.code)
        } else {
            format!("{} ({severity}{was}, since {since}, {})", problem.message, problem.code)
        });
        if message.kind == AlertKind::Begin {
            lines.push(format!("  {}", problem.hint));
            lines.extend(consequences(problem).iter().map(|line| format!("  {line}")));
        }
    }
    let hidden = message.count.saturating_sub(message.items.len() as u32);
    if hidden > 0 {
        lines.push(format!("and {hidden} more; for the full list: postroad alert list"));
    }
    if message.lost > 0 {
        lines.push(format!("Earlier messages not delivered to every integration: {}", message.lost));
    }
    lines.push(format!("Sent by {} at {} (ID {})", outgoing.node, timestamp(message.at), outgoing.id));
    lines.join("\n")
}

/// Returns the alert message in the JSON format that `docs/reference/monitoring.md` documents.
pub(super) fn json(outgoing: &OutgoingAlert) -> Value {
    let message = &outgoing.message;
    let problem = |AlertItem { problem, was }: &AlertItem| {
        json!({
            "code": problem.code,
            "subject": problem.subject,
            "severity": problem.severity,
            "was": was.filter(|_| message.kind == AlertKind::Begin),
            "since": timestamp(problem.since),
            "message": problem.message,
            "hint": problem.hint,
            "consequences": problem.consequences,
        })
    };
    json!({
        "version": VERSION,
        "id": outgoing.id,
        "event": message.kind,
        "cluster": outgoing.cluster,
        "node": outgoing.node,
        "time": timestamp(message.at),
        "severity": message.severity(),
        "title": title(outgoing),
        "text": text(outgoing),
        "count": message.count,
        "problems": message.items.iter().map(problem).collect::<Vec<_>>(),
        "lost": message.lost,
    })
}

#[cfg(test)]
pub(super) mod tests {
    use postroad_cluster::alert::message::{AlertMessage, Consequence, Consequences};

    use super::*;

    /// Builds an alert message with one relay problem for each of these severities.
    pub(crate) fn outgoing(kind: AlertKind, problems: &[(Severity, Option<Severity>)]) -> OutgoingAlert {
        let item = |(severity, was): &(Severity, Option<Severity>)| AlertItem {
            problem: Problem {
                code: "RELAY_UNREACHABLE".into(),
                subject: "relay fra-1".into(),
                severity: *severity,
                since: WallTime(1_700_000_000_123),
                message: "no node reaches relay fra-1".into(),
                hint: "Start it: postroad node, on fra-1".into(),
                consequences: Consequences::default(),
            },
            was: *was,
        };
        let items: Vec<AlertItem> = problems.iter().map(item).collect();
        let message = AlertMessage { kind, at: WallTime(1_700_000_060_000), count: items.len() as u32, items, lost: 0 };
        let cluster = "harbour".parse().unwrap();
        let node = "ams-1".parse().unwrap();
        OutgoingAlert { id: "harbour-812".into(), cluster, node, message }
    }

    #[test]
    fn text_shows_problem_start_time_and_next_step() {
        let mut worse = outgoing(AlertKind::Begin, &[(Severity::Degraded, Some(Severity::AtRisk))]);
        worse.message.count = 42;
        worse.message.lost = 2;
        assert_eq!(
            text(&worse),
            "harbour: degraded: no node reaches relay fra-1, and 41 more\n\nno node reaches relay fra-1 (degraded, \
             was at-risk, since 2023-11-14T22:13:20Z, RELAY_UNREACHABLE)\n  Start it: postroad node, on fra-1\nand 41 \
             more; for the full list: postroad alert list\nEarlier messages not delivered to every integration: \
             2\nSent by ams-1 at 2023-11-14T22:14:20Z (ID harbour-812)"
        );
        let over = outgoing(AlertKind::End, &[(Severity::Degraded, None)]);
        assert_eq!(title(&over), "harbour: resolved: no node reaches relay fra-1");
        assert_eq!(title(&outgoing(AlertKind::Test, &[])), "harbour: test alert from ams-1, no action needed");
    }

    #[test]
    fn resolved_alert_says_that_the_problem_has_ended() {
        assert_eq!(
            details(&outgoing(AlertKind::End, &[(Severity::Failing, None)])),
            "Resolved: no node reaches relay fra-1 (was failing, started 2023-11-14T22:13:20Z, ended before \
             2023-11-14T22:14:20Z, RELAY_UNREACHABLE)\nSent by ams-1 at 2023-11-14T22:14:20Z (ID harbour-812)"
        );
    }

    #[test]
    fn consequences_are_nested_under_their_cause() {
        let mut outgoing = outgoing(AlertKind::Begin, &[(Severity::Failing, None)]);
        let code = "LINK_DOWN".into();
        let subject = "link sql".into();
        let message = "link sql carries nothing".into();
        let worst = vec![Consequence { code, subject, severity: Severity::Failing, message }];
        outgoing.message.items[0].problem.consequences = Consequences { count: 3, worst };
        let expected = "on fra-1\n  As a result: link sql carries nothing (LINK_DOWN)\n  and 2 more;";
        assert!(text(&outgoing).contains(expected), "{}", text(&outgoing));
        assert_eq!(json(&outgoing)["problems"][0]["consequences"]["worst"][0]["subject"], "link sql");
    }

    #[test]
    fn title_leads_with_the_outage() {
        let mut outgoing = outgoing(AlertKind::Begin, &[(Severity::Failing, None), (Severity::Degraded, None)]);
        let down = Consequence {
            code: "WORKLOAD_DOWN".into(),
            subject: "workload shop".into(),
            severity: Severity::Failing,
            message: String::new(),
        };
        outgoing.message.items[1].problem.consequences = Consequences { count: 1, worst: vec![down] };
        assert_eq!(
            title(&outgoing),
            "harbour: failing: workload shop is down; no node reaches relay fra-1, and 1 more"
        );
    }

    #[test]
    fn json_has_the_same_information_as_fields() {
        let json = json(&outgoing(AlertKind::Begin, &[(Severity::AtRisk, None)]));
        assert_eq!(
            (&json["event"], &json["severity"], &json["count"]),
            (&"begin".into(), &"at-risk".into(), &1.into())
        );
        let problem = &json["problems"][0];
        assert_eq!((&problem["code"], &problem["was"]), (&"RELAY_UNREACHABLE".into(), &Value::Null));
        assert_eq!(problem["since"], "2023-11-14T22:13:20Z");
    }
}
