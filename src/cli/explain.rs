//! `postroad explain`: why a link's circuits are on their relays, what a relay carries, and what would happen if it
//! died. For a workload: what the leader does next with it, or waits for.

use clap::Args;
use postroad_admin::console::grid;
use postroad_api::{endpoint, page::workload_plan::WorkloadPlan};
use postroad_host::output::{errors::Failure, result::Output};

use super::{Context, read, segment};

/// Explain why a link is on its relays, or what the leader does next with a workload
#[derive(Debug, Args)]
#[command(alias = "why")]
#[command(after_help = "Example: postroad explain db\n\n\
                        For a link, shows each relay with its round trip from both ends, its role and why, and then \
                        each circuit (connection between two nodes) that carries the link. For a relay, shows what it carries. For a link and a relay, \
                        shows why the link does or does not use that relay. Each form also predicts what would \
                        happen if a relay died now, using the code that would decide it.\n\n\
                        For a workload, shows the change that the leader makes next, or what it waits for. A link or \
                        a relay of the same name comes first. Then use: postroad workload explain NAME")]
pub struct Command {
    /// A link, a relay or a workload [default: all links and relays]
    name: Option<String>,
    /// A relay: explain why the link does or does not use it
    relay: Option<String>,
}

impl Command {
    /// Sends the request and formats the answer.
    ///
    /// # Errors
    /// When the node does not answer, or nothing has that name.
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

/// Where several things have the name, it means the link, or else the relay, or else the workload.
fn explain_name(context: &Context, name: &str) -> Result<Output, Failure> {
    match explain_circuits(context, name, "") {
        Err(failure) if failure.code == "LINK_UNKNOWN" => {}
        answer => return answer,
    }
    match explain_circuits(context, "", name) {
        Err(failure) if failure.code == "RELAY_UNKNOWN" => {}
        answer => return answer,
    }
    match explain_workload(context, name) {
        Err(failure) if is_no_workload(context, name, &failure) => {
            Err(Failure::refused("NAME_UNKNOWN", format!("this node knows no link, relay or workload {name:?}"))
                .hint("See them: postroad link list, postroad relay list, postroad workload list"))
        }
        answer => answer,
    }
}

/// An empty name stands for all links, or for all relays.
fn explain_circuits(context: &Context, link: &str, relay: &str) -> Result<Output, Failure> {
    let mut output = context.send(endpoint::EXPLAIN_PAGE.request().query("link", link).query("relay", relay))?;
    output.human = grid::text(&grid::explain(&read(&output)?), context.style);
    Ok(output)
}

/// What the leader does next with a workload. Each concern that has work gets a line, and the first one decides.
pub(super) fn explain_workload(context: &Context, name: &str) -> Result<Output, Failure> {
    let mut output = context.send(endpoint::WORKLOAD_PLAN.request(name))?;
    let plan: WorkloadPlan = read(&output)?;
    let mut lines = vec![context.style.heading(format!("What the leader {} plans for {name}", plan.leader))];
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

/// Without a leader, or with one of an earlier release, no workload is explained. The node is then asked whether it
/// knows this one, so that a mistyped name has the same code as ever.
fn is_no_workload(context: &Context, name: &str, failure: &Failure) -> bool {
    failure.code == "WORKLOAD_UNKNOWN" || context.send(endpoint::WORKLOAD_SHOW.request(name)).is_err()
}
