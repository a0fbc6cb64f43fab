//! `postroad status`: shows whether each workload is running, what is wrong, and whether the cluster can survive the
//! loss of a host.

mod details;

use clap::Args;
use postroad_admin::{
    console::{grid, prose::wrap},
    model::{
        incidents::{self, Incident},
        survival,
    },
};
use postroad_api::{
    endpoint,
    status::{
        node::Status,
        problem::{Problem, Severity},
        workload::{WorkloadState, WorkloadStatus},
    },
};
use postroad_cluster::{
    printable::{printable, some},
    refusal::Kind,
};
use postroad_host::{
    output::{
        errors::Failure,
        format::{self, plural},
        result::{Output, Style},
    },
    system::handover::message::Report,
};

use super::{Context, node::reload::status_lines};

/// The number of workloads shown without `--verbose`. The limit keeps the problems on the screen.
const WORKLOADS_SHOWN: usize = 10;

/// The number of outages listed below their common cause.
const OUTAGES_SHOWN: usize = 3;

const WITHOUT_LEADER: &str = "The leader is not responding. This is the node's own view, which may be out of date.";

/// Show the health of the cluster and its workloads, and how to fix problems
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad status\n\n\
                        The first line shows the state of the cluster:\n\
                        \x20 ok        There are no problems.\n\
                        \x20 at risk   Everything works, but one more failure could interrupt service.\n\
                        \x20 degraded  A component is broken, but the rest works without it.\n\
                        \x20 failing   Something is not working.\n\n\
                        It then lists the workloads with their nodes and addresses, and each problem with a \
                        recommended command. A lost host counts as one problem. The last line shows whether the \
                        cluster would survive the loss of a host. --json includes all problems and figures.\n\n\
                        Exit status for monitoring: 0 ok or at risk, 1 degraded or failing, 4 no node is running on \
                        this host, 5 the node timed out.")]
pub struct Command {
    /// Also show all consequences of each problem, the control plane, relays, circuits and the node's processes
    #[arg(short, long)]
    verbose: bool,
}

/// The information that only control nodes have.
struct Fleet {
    nodes: usize,
    workloads: Vec<WorkloadStatus>,
    problems: Vec<Problem>,
    /// Whether the cluster would survive the loss of a host, and the sentence that reports it.
    verdict: Option<(bool, String)>,
}

impl Command {
    /// Sends the request and formats the response.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let (status, mut output) = context.call(endpoint::STATUS_SHOW.request())?;
        output.exit = exit(status.severity);
        if context.global.json {
            return Ok(output);
        }
        let fleet = match &status.control {
            Some(control) => Ok(Fleet {
                nodes: status.nodes.len(),
                verdict: Some(survival::verdict(control, &status.relays, &status.workloads)),
                workloads: status.workloads.clone(),
                problems: status.problems.clone(),
            }),
            // The node already timed out waiting for a control node, and would do so again.
            None if !output.warnings.is_empty() => Err("no control node is responding".to_owned()),
            None => ask_control_node(context).map_err(|failure| failure.message),
        };
        // Nodes of earlier releases have no supervisor.
        let process = serde_json::from_value(output.data["process"].clone()).ok();
        output.human = self.text(&status, &fleet, process.as_ref(), context.style);
        Ok(output)
    }

    fn text(&self, status: &Status, fleet: &Result<Fleet, String>, process: Option<&Report>, style: Style) -> String {
        let is_old =
            status.control.as_ref().is_some_and(|control| control.leader.is_none() || status.flows.fleet.is_none());
        let mut head = vec![first_line(status, fleet.as_ref().ok(), is_old, style)];
        head.extend(is_old.then(|| WITHOUT_LEADER.to_owned()));
        let workloads = match fleet {
            Ok(fleet) => self.workloads(fleet, status, style),
            Err(why) => wrap("", &format!("Workload status is unavailable: {why}")),
        };
        let mut parts = details::services(status, self.verbose);
        let mut problems = Vec::new();
        if self.verbose {
            parts.extend(details::internals(status));
            let lines = process.into_iter().flat_map(|report| status_lines(report, status.now));
            parts.extend(lines.enumerate().map(|(index, line)| (if index == 0 { "process" } else { "" }, line)));
            problems.extend(status.problems.iter().map(|problem| {
                let line = format!("{}. {} ({})", finding(problem, status), problem.hint, problem.code);
                mark(problem.severity, style) + &printable(&line)
            }));
        } else {
            let warnings = process.into_iter().flat_map(|report| &report.warnings);
            parts.extend(warnings.map(|warning| ("process", warning.replace('\n', "; "))));
            problems
                .extend(incidents::incidents(&status.problems).iter().flat_map(|found| incident(found, status, style)));
        }
        let part =
            |(noun, text): &details::Line| format!("{} {}", style.dim(format_args!("{noun:<9}")), printable(text));
        let verdict = fleet.iter().filter(|_| !is_old).filter_map(|fleet| fleet.verdict.as_ref());
        let verdict = verdict.flat_map(|(survives, sentence)| {
            wrap("", sentence).into_iter().map(|line| if *survives { style.good(line) } else { style.warning(line) })
        });
        let blocks = [head, workloads, parts.iter().map(part).collect(), problems, verdict.collect()];
        blocks.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n")
    }

    fn workloads(&self, fleet: &Fleet, status: &Status, style: Style) -> Vec<String> {
        let all = fleet.workloads.as_slice();
        // Do not suggest adding a workload to a cluster that only serves links or balancers.
        if all.is_empty() && !details::services(status, false).is_empty() {
            return Vec::new();
        }
        let shown = grid::workload::worst_first(all, if self.verbose { all.len() } else { WORKLOADS_SHOWN });
        let mut lines = vec![grid::workload::summary_with_problems(&shown, &fleet.problems).list(style)];
        if all.len() > shown.len() {
            lines.push(format!("and {} more: postroad workload list", all.len() - shown.len()));
        }
        for workload in shown {
            // Omit the reason if the workload has a `WORKLOAD_DOWN` problem, which repeats it.
            let is_down =
                |problem: &Problem| problem.code == "WORKLOAD_DOWN" && problem.name() == workload.name.as_str();
            if let Some(reason) = &workload.reason
                && !status.problems.iter().any(is_down)
            {
                lines.extend(wrap(&format!("{}: ", workload.name), reason));
            }
            if let Some(warning) = unreachable_voters(workload, status) {
                lines.extend(wrap(&format!("{}: ", workload.name), &warning));
            }
        }
        lines
    }
}

/// Warns if a workload's state is unknown and this node cannot reach a majority of the voters on its lease.
pub(super) fn unreachable_voters(workload: &WorkloadStatus, status: &Status) -> Option<String> {
    let is_down = |relay: &str| status.sessions.iter().any(|session| !session.up && session.name.as_str() == relay);
    let down: Vec<&str> =
        workload.voters.iter().map(|voter| voter.relay.as_str()).filter(|relay| is_down(relay)).collect();
    let reachable = workload.voters.len() - down.len();
    if workload.state != WorkloadState::Unknown || down.is_empty() || reachable >= workload.majority() {
        return None;
    }
    Some(format!(
        "it has probably stopped, because its lease needs a majority of its voting relays, and {} cannot reach {}",
        status.node.name,
        some(down)
    ))
}

/// Fetches the cluster-wide information. The node forwards both requests to a control node.
fn ask_control_node(context: &Context) -> Result<Fleet, Failure> {
    let workloads = context.call(endpoint::WORKLOAD_PAGE.request())?.0.workloads;
    let (overview, _) = context.call(endpoint::OVERVIEW_PAGE.request())?;
    let verdict = match &overview.control {
        Some(_) if overview.flows.fleet.is_none() => Some((false, survival::UNKNOWN.to_owned())),
        Some(control) => Some(survival::verdict(control, &overview.relays, &workloads)),
        None => None,
    };
    Ok(Fleet { nodes: overview.cards.len(), workloads, problems: overview.problems, verdict })
}

/// "At risk" exits with 0. Everything works, and a single-host cluster is always at risk, which should not page anyone.
const fn exit(severity: Severity) -> Option<Kind> {
    match severity {
        Severity::Ok | Severity::AtRisk => None,
        Severity::Degraded | Severity::Failing => Some(Kind::Failed),
    }
}

fn first_line(status: &Status, fleet: Option<&Fleet>, is_old: bool, style: Style) -> String {
    let word = status.severity.as_str();
    let state = match status.severity {
        Severity::Ok => style.good(word),
        Severity::AtRisk => style.warning(word),
        Severity::Degraded | Severity::Failing => style.bad(word),
    };
    let lost = status.problems.iter().filter(|problem| incidents::is_loss(problem)).count();
    let nodes = fleet.map(|fleet| match (plural(fleet.nodes as u64, "node"), lost) {
        (all, _) if is_old => format!(" · {all}"),
        (all, 0) => format!(" · {all} up"),
        (all, _) => format!(" · {} of {all} up", fleet.nodes.saturating_sub(lost)),
    });
    let name = match status.control {
        Some(_) => style.heading(&status.cluster),
        None => format!("{} of {}", style.heading(&status.node.name), status.cluster),
    };
    format!("{name} · {state}{}", nodes.unwrap_or_default())
}

fn mark(severity: Severity, style: Style) -> String {
    let sign = match severity {
        Severity::Ok | Severity::AtRisk => style.warning("!"),
        Severity::Degraded | Severity::Failing => style.bad("✗"),
    };
    sign + " "
}

/// Formats a problem's message and age. A local problem gets the node's name, because the user may be on another
/// machine.
fn finding(problem: &Problem, status: &Status) -> String {
    let place = if problem.local { format!("on {}: ", status.node.name) } else { String::new() };
    let age = status.now.since(problem.since);
    let age = if age.as_secs() == 0 { String::new() } else { format!(" (for {})", format::duration(age)) };
    format!("{place}{}{age}", problem.message)
}

fn incident(incident: &Incident<'_>, status: &Status, style: Style) -> Vec<String> {
    let mut lines = wrap(&mark(incident.severity(), style), &incident.headline(&finding(incident.cause, status)));
    lines.extend(incident.outages().take(OUTAGES_SHOWN).flat_map(|outage| wrap("  - ", &outage.message)));
    if let more @ 1.. = incident.outages().skip(OUTAGES_SHOWN).count() {
        lines.push(format!("  - and {more} more: postroad status --verbose"));
    }
    lines.extend(wrap("  ", &incident.cause.hint).into_iter().map(|line| style.dim(line)));
    lines
}
