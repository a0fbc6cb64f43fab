//! The list of alerts at the top of the overview, a workload's page and a host's page.

use std::collections::BTreeMap;

use maud::{Markup, html};
use postroad_actors::{problem::Problem, workload::status::WorkloadStatus};
use postroad_host::output::format;

use super::workload::remedy;
use crate::{
    console::grid::overview::severity_style,
    model::{
        incidents::{Incident, incidents},
        overview::Overview,
        query::Query,
    },
};

/// How many alerts with the same code are shown expanded, and how many outages of one alert. More than this suggests a
/// common cause, which they would push off the screen.
const SHOWN_PER_CODE: usize = 3;

/// Whether a problem is about a host, or is one that the host reports, such as `link sql on web-1, web-2`.
pub(super) fn is_about_host(problem: &Problem, host: &str) -> bool {
    let reporters = problem.subject.split_once(" on ").map_or("", |(_, nodes)| nodes);
    (is_host(problem) && problem.name() == host) || reporters.split(", ").any(|node| node == host)
}

pub(super) fn is_about_workload(problem: &Problem, workload: &str) -> bool {
    problem.noun() == "workload" && problem.name() == workload
}

/// Whether the problem's subject is a host, in any of its roles.
pub(super) fn is_host(problem: &Problem) -> bool {
    matches!(problem.noun(), "node" | "control" | "relay")
}

/// The incidents that include a problem for which `is_relevant` is true.
pub(super) fn select(overview: &Overview, is_relevant: impl Fn(&Problem) -> bool) -> Vec<Incident<'_>> {
    let mut found = incidents(&overview.problems);
    found.retain(|incident| is_relevant(incident.cause) || incident.consequences.iter().copied().any(&is_relevant));
    found
}

/// Renders the alerts. An alert about one of `workloads` has a button for the operation that would help.
pub(super) fn render(incidents: &[Incident<'_>], overview: &Overview, workloads: &[WorkloadStatus]) -> Markup {
    let mut by_code = BTreeMap::<&str, Vec<&Incident<'_>>>::new();
    let mut shown = Vec::new();
    for incident in incidents {
        let same = by_code.entry(&incident.cause.code).or_default();
        same.push(incident);
        if same.len() <= SHOWN_PER_CODE {
            shown.push(incident);
        }
    }
    by_code.retain(|_, same| same.len() > SHOWN_PER_CODE);
    html! {
        // Keep this section even when empty. Otherwise live updates would move the sections below, and reset the log's
        // scroll position.
        section.alerts id="alerts" aria-label="Alerts" hidden[incidents.is_empty()] {
            ol { @for incident in shown { (alert(incident, overview, workloads)) } }
            @for (code, same) in by_code {
                details.note data-keep=(code) {
                    summary { (same.len() - SHOWN_PER_CODE) " more with the code " (code) }
                    ol { @for incident in &same[SHOWN_PER_CODE..] { (alert(incident, overview, workloads)) } }
                }
            }
        }
    }
}

fn alert(incident: &Incident<'_>, overview: &Overview, workloads: &[WorkloadStatus]) -> Markup {
    let cause = incident.cause;
    let outages: Vec<&Problem> = incident.outages().take(SHOWN_PER_CODE).collect();
    let others: Vec<&Problem> =
        incident.consequences.iter().copied().filter(|problem| !outages.contains(problem)).collect();
    let age = format::duration(overview.now.since(cause.since));
    html! {
        li.(severity_style(incident.severity()).class()) {
            p.what { b { (cause.message) } (remedy_button(cause, workloads)) }
            p.when {
                span.severity { (incident.severity().as_str()) }
                (subject(cause, overview))
                span { "since " (format::time_of_day(cause.since)) " (" (age) ")" }
                code { (cause.code) }
            }
            @for outage in &outages {
                p.what.outage {
                    span { (subject(outage, overview)) ": " (outage.message) }
                    (remedy_button(outage, workloads))
                }
            }
            p.next { (cause.hint) }
            @if !others.is_empty() {
                details data-keep=(cause.subject) {
                    summary { (format::plural(others.len() as u64, "related problem")) }
                    @for other in &others {
                        p { (subject(other, overview)) ": " (other.message) " " code { (other.code) } }
                    }
                }
            }
        }
    }
}

fn remedy_button(problem: &Problem, workloads: &[WorkloadStatus]) -> Markup {
    let workload = workloads.iter().find(|workload| is_about_workload(problem, workload.name.as_str()));
    workload.map_or_default(remedy::button)
}

/// A problem's subject, linked to its page if it has one.
fn subject(problem: &Problem, overview: &Overview) -> Markup {
    let name = problem.name();
    let query = Query::default();
    let address = match problem.noun() {
        "workload" => Some(query.address(&format!("/workloads/{name}"))),
        "link" => Some(query.with("q", name).address("/links")),
        "server" => Some("/health".to_owned()),
        "update" => Some("/updates".to_owned()),
        _ if is_host(problem) && overview.cards.iter().any(|card| card.name == name) => {
            Some(query.address(&format!("/hosts/{name}")))
        }
        _ => None,
    };
    html! {
        @if let Some(address) = address { a href=(address) { (problem.subject) } } @else { span { (problem.subject) } }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use postroad_actors::problem::Severity;
    use postroad_core::time::WallTime;
    use serde_json::json;

    use super::{
        super::overview::fleet::tests::{hosts, workload},
        *,
    };

    pub(crate) fn problem(code: &str, subject: &str) -> Problem {
        Problem {
            severity: Severity::Failing,
            code: code.to_owned(),
            subject: subject.to_owned(),
            since: WallTime(0),
            message: format!("{subject} needs n0"),
            hint: String::new(),
            local: false,
        }
    }

    fn page(problems: Vec<Problem>, workloads: &[WorkloadStatus]) -> String {
        let overview = Overview { problems, ..hosts(2) };
        render(&select(&overview, |_| true), &overview, workloads).into_string()
    }

    #[test]
    fn repeated_problem_code_is_collapsed_without_hiding_others() {
        let page = page([vec![problem("LINK_DOWN", ""); 100], vec![problem("CLOCK_WRONG", "")]].concat(), &[]);
        let (open, folded) = page.split_once("<details").unwrap();
        assert_eq!((open.matches("<li").count(), folded.matches("<li").count()), (4, 97));
        assert!(open.contains("CLOCK_WRONG") && folded.contains("97 more with the code LINK_DOWN"), "{page}");
    }

    #[test]
    fn lost_host_shows_its_outage_and_the_remedy_without_a_click() {
        let data = json!({ "owner": "n0", "standby": "n1", "copy": { "age_seconds": 5 }, "unreachable": ["n0"] });
        let problems = vec![problem("NODE_SILENT", "node n0"), problem("WORKLOAD_DOWN", "workload shop")];
        let page = page(problems, &[workload(&json!({ "data": data }))]);
        for link in ["/hosts/n0", "/workloads/shop", "/do/workload/promote?of=shop"] {
            assert!(page.contains(&format!("href=\"{link}\"")), "{link} is not in {page}");
        }
        assert!(!page.contains("<details"), "{page}");
    }

    #[test]
    fn problems_belong_to_the_hosts_in_their_subject() {
        for (subject, expected) in [
            ("node n1", true),
            ("relay n1", true),
            ("link sql on n0, n1", true),
            ("node n10", false),
            ("workload n1", false),
            ("link sql on n10", false),
        ] {
            assert_eq!(is_about_host(&problem("X", subject), "n1"), expected, "{subject}");
        }
    }
}
