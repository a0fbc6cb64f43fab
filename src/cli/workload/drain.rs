//! `postroad node drain|resume`: removes a node from DNS and moves its replicas elsewhere, or returns it to service.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_api::{Failure, Output, endpoint, segment};
use postroad_client::plan::{data::Aim, goal::Goal, present};
use postroad_cluster::{printable::some, refusal::Kind};
use postroad_host::output::progress::ProgressOutput;
use serde_json::json;

use super::{data::follow::follow, wait::wait};
use crate::cli::Context;

/// How long a drain waits for `health.dns_command`: a new leader's initial delay plus one run that hits its timeout.
const DNS_WAIT: Duration = Duration::from_secs(35);

const DNS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the leader's DNS command has removed a drained node. Returns `false` on timeout. Adds a warning if the
/// operator has to update DNS manually.
fn leave_dns(context: &Context, node: &str, progress: &ProgressOutput, warnings: &mut Vec<String>) -> bool {
    let started = Instant::now();
    loop {
        let mut page = match context.call(endpoint::HEALTH_PAGE.request()) {
            Ok((page, _)) => page,
            Err(failure) => {
                warnings.push(format!("could not check whether {node} was removed from DNS: {}", failure.message));
                return true;
            }
        };
        let remaining = page.names.iter().filter(|name| name.drained.iter().any(|drained| drained == node));
        let remaining = some(remaining.map(|name| &name.name));
        let warning = format!(
            "DNS may still send clients of {remaining} to {node}. Before you stop {node}, remove the records that \
             point to it, and make sure that another node serves each name"
        );
        if !remaining.is_empty() && !warnings.contains(&warning) {
            warnings.push(warning);
        }
        page.names.retain(|name| name.left_out.contains_key(node));
        let Some(first) = page.names.first() else { return true };
        let ips = some(first.left_out[node].iter().map(ToString::to_string));
        let names = some(page.names.iter().map(|name| &name.name));
        if page.names.iter().all(|name| name.is_published == Some(true)) {
            progress.line(format!("{node} was removed from the DNS records of {names}"));
            return true;
        }
        if page.judged_by.is_some() && first.is_published.is_none() {
            warnings.push(format!("if you manage DNS manually, remove the records of {names} that point to {ips}"));
            return true;
        }
        if started.elapsed() >= DNS_WAIT {
            warnings.push(format!(
                "health.dns_command has not removed {ips} from {names} yet. For details: postroad status"
            ));
            return false;
        }
        sleep(DNS_POLL_INTERVAL);
    }
}

/// Drains a node, and waits until it is out of DNS and all its workloads have moved.
pub(in crate::cli) fn drain(context: &Context, node: &str) -> Result<Output, Failure> {
    let node = segment(node)?;
    let (page, _) = context.call(endpoint::NODE_DRAIN.request(node))?;
    let progress = ProgressOutput::new(context.style, context.global.json);
    let undo = format!("To undo: postroad node resume {node}");
    let mut moved = Vec::new();
    let mut warnings = Vec::new();
    let has_left_dns = leave_dns(context, node, &progress, &mut warnings);
    for before in &page.workloads {
        let output = match before.data.as_ref().filter(|data| data.owner == node) {
            Some(data) => {
                let (_, first) = present::workload(&context.client()?, &before.name)?;
                let next = data.outcome.as_ref().map_or(0, |ended| ended.id + 1);
                follow(context, first, Some(before), Aim::Off(next, node))?
            }
            None => wait(context, &before.name, Some(before), Goal::Off(node), None)?,
        };
        progress.line(&output.human);
        if output.exit.is_some() {
            let name = &before.name;
            let human = format!(
                "{name} has not moved yet, but the drain continues. Check its progress: postroad workload show \
                 {name}\n{undo}"
            );
            let data = json!({ "node": node, "moved": moved, "waits_for": output.data });
            return Ok(Output { data, human, ..output }.warn(warnings));
        }
        moved.push(output.data);
        warnings.extend(output.warnings);
    }
    let output = Output::new(
        json!({ "node": node, "moved": moved }),
        format!("{node} is drained and runs no workloads\n{undo}"),
    );
    let exit = if has_left_dns { None } else { Some(Kind::TimedOut) };
    Ok(Output { exit, ..output }.warn(warnings))
}

/// Allows a node to run workloads again.
pub(in crate::cli) fn resume(context: &Context, node: &str) -> Result<Output, Failure> {
    let node = segment(node)?;
    let output = context.send(endpoint::NODE_RESUME.request(node))?;
    let human = format!("{node} can run workloads again. Only workloads with --failback move back automatically");
    Ok(Output { human, ..output })
}
