//! `postroad explain`: explains why a link's circuits use their relays, what a relay carries, and what would happen if
//! it failed. For a workload, shows the leader's next step or what the leader is waiting for.

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::{closest_match, endpoint, page::workload_plan::WorkloadPlan, status::workload::WorkloadStatus};
use postroad_cluster::refusal::code;
use postroad_core::time::WallTime;
use postroad_host::output::{
    errors::Failure,
    format::{now, relative_time},
    result::Output,
};

use super::{Context, read, segment};

/// Explain a link's choice of relays, or the leader's next step for a workload
#[derive(Debug, Args)]
#[command(alias = "why")]
#[command(after_help = "Example: postroad explain db\n\n\
                        For a link, shows each relay's round-trip time from both ends, its role and the reason for \
                        that role. It then lists the circuits (connections between two nodes) that carry the link. \
                        For a relay, shows what it carries. For a link and a relay, shows why the link does or does \
                        not use that relay. Each form also predicts what would happen if a relay failed now, using \
                        the real failover logic.\n\n\
                        For a workload, shows the leader's next change or what the leader is waiting for. A link or \
                        relay with the same name takes precedence. In that case, use: postroad workload explain \
                        NAME")]
pub struct Command {
    /// A link, a relay or a workload [default: all links and relays]
    name: Option<String>,
    /// Explain why the link does or does not use this relay
    relay: Option<String>,
}

impl Command {
    /// Sends the request and formats the response.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the name is unknown.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let relay = self.relay.as_deref().map(segment).transpose()?;
        let name = self.name.as_deref().map(segment).transpose()?;
        match (name, relay) {
            (None, _) => explain_circuits(context, "", ""),
            (Some(link), Some(relay)) => explain_circuits(context, link, relay),
            (Some(name), None) => explain_name(context, name),
        }
    }
}

/// Resolves `name` as a link first, then as a relay, then as a workload.
fn explain_name(context: &Context, name: &str) -> Result<Output, Failure> {
    match explain_circuits(context, name, "") {
        Err(failure) if failure.code == "LINK_UNKNOWN" => {}
        response => return response,
    }
    match explain_circuits(context, "", name) {
        Err(failure) if failure.code == "RELAY_UNKNOWN" => {}
        response => return response,
    }
    match explain_workload(context, name) {
        Ok(plan) => Ok(add_problems(context, name, plan)),
        Err(failure) if is_no_workload(context, name, &failure) => Err(unknown_name(name, &known_names(context))),
        Err(failure) => Err(failure),
    }
}

/// Returns the names of all links, relays and workloads. They are only used for suggestions, so errors are ignored.
fn known_names(context: &Context) -> Vec<String> {
    let mut names = Vec::new();
    if let Ok((page, _)) = context.call(endpoint::EXPLAIN_PAGE.request()) {
        names.extend(page.links);
        names.extend(page.relays);
    }
    if let Ok((page, _)) = context.call(endpoint::WORKLOAD_PAGE.request()) {
        names.extend(page.workloads.iter().map(|workload| workload.name.to_string()));
    }
    names
}

fn unknown_name(name: &str, known: &[String]) -> Failure {
    let near = closest_match(name, known.iter().map(String::as_str));
    let suggestion = near.map_or_else(String::new, |near| format!("; did you mean {near}?"));
    Failure::refused(
        "NAME_UNKNOWN",
        format!("no link, relay or workload named {name:?} is known to this node{suggestion}"),
    )
    .hint("To list them: postroad link list, postroad relay list, postroad workload list")
}

/// An empty `link` or `relay` selects all links or all relays.
fn explain_circuits(context: &Context, link: &str, relay: &str) -> Result<Output, Failure> {
    let mut output = context.send(endpoint::EXPLAIN_PAGE.request().query("link", link).query("relay", relay))?;
    output.human = grid::text(&grid::explain(&read(&output)?), context.style);
    Ok(output)
}

/// Shows the leader's next step for a workload. Each concern with pending work gets a line, and the first has priority.
pub(super) fn explain_workload(context: &Context, name: &str) -> Result<Output, Failure> {
    let mut output = context.send(endpoint::WORKLOAD_PLAN.request(name))?;
    let plan: WorkloadPlan = read(&output)?;
    let mut lines = vec![context.style.heading(format!("Plan of the leader {} for {name}", plan.leader))];
    match &plan.concern {
        Some(concern) => lines.push(format!("  {concern}: {}", plan.reason)),
        None => lines.push(format!("  {}", plan.reason)),
    }
    for pending in &plan.pending {
        lines.push(format!("  {}: {}", pending.concern, pending.reason));
    }
    output.human = lines.join("\n");
    Ok(output)
}

/// Appends the workload's problems. The plan shows what the leader is waiting for, and the status often explains why.
fn add_problems(context: &Context, name: &str, plan: Output) -> Output {
    let Ok((workload, _)) = context.call(endpoint::WORKLOAD_SHOW.request(name)) else { return plan };
    let Some(status) = &workload.status else { return plan };
    let problems = describe_problems(status, now());
    if problems.is_empty() {
        return plan;
    }
    let heading = context.style.heading(format!("Status of {name}"));
    let problems = problems.join("\n  ");
    let human = format!("{}\n{heading}\n  {problems}\n  For details: postroad workload show {name}", plan.human);
    Output { human, ..plan }
}

/// Describes why the workload is unhealthy, any rollout that is in progress or failed, and the replicas that stopped.
fn describe_problems(status: &WorkloadStatus, now: WallTime) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(reason) = &status.reason {
        lines.push(format!("it is {}: {reason}", status.state.as_str()));
    }
    if let Some(rollout) = status.open_rollout() {
        lines.push(rollout.summary());
    }
    for candidate in &status.candidates {
        let serves = status.serving().any(|replica| replica.node == candidate.node);
        if !serves && let Some((at, failure)) = &candidate.failure {
            lines.push(format!(
                "the last replica on {} stopped {}: {failure}",
                candidate.node,
                relative_time(*at, now)
            ));
        }
    }
    lines
}

/// Returns whether `failure` means that the workload does not exist. A node returns `NO_LEADER` only for a known
/// workload. Other failures need a second lookup, so that a mistyped name always gets the same error code.
fn is_no_workload(context: &Context, name: &str, failure: &Failure) -> bool {
    if failure.code == code::NO_LEADER.as_str() {
        return false;
    }
    failure.code == "WORKLOAD_UNKNOWN" || context.send(endpoint::WORKLOAD_SHOW.request(name)).is_err()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_mistyped_name_gets_a_suggestion() {
        let known = ["db".to_owned(), "site".to_owned()];
        assert!(unknown_name("sit", &known).message.ends_with("; did you mean site?"));
        assert!(!unknown_name("nobody", &known).message.contains("did you mean"));
    }

    #[test]
    fn explains_rollback_and_failed_replica() {
        let rollout = json!({
            "id": 7, "state": "rolled-back", "revision": 3, "fallback": 2, "is_manual_rollback": false, "began": 0,
            "since": 0, "rollback_began": 0, "has_failed": true, "is_dismissed": false,
        });
        let status = json!({
            "name": "site", "state": "down", "reason": "no node may run it", "wanted": 1, "failover": "fast",
            "copies": [], "voters": [], "rollout": rollout,
            "candidates": [{ "node": "par-1", "failure": [0, "it exited with status 1"] }, { "node": "fra-1" }],
        });
        let status: WorkloadStatus = serde_json::from_value(status).unwrap();
        let expected = [
            "it is down: no node may run it",
            "revision 3 failed; rolled back to revision 2",
            "the last replica on par-1 stopped now: it exited with status 1",
        ];
        assert_eq!(describe_problems(&status, WallTime(0)), expected);
    }
}
