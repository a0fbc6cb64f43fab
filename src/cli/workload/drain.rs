//! `postroad node drain|resume`: moves a node's replicas to other nodes, and lets it run replicas again.

use postroad_api::{Failure, Output, endpoint, segment};
use postroad_client::plan::{data::Aim, goal::Goal, present};
use postroad_host::output::progress::ProgressOutput;
use serde_json::json;

use super::{data::follow::follow, wait::wait};
use crate::cli::Context;

/// Drains a node, and waits until each of its workloads runs without it.
pub(in crate::cli) fn begin(context: &Context, node: &str) -> Result<Output, Failure> {
    let node = segment(node)?;
    let (page, _) = context.call(endpoint::NODE_DRAIN.request(node))?;
    let progress = ProgressOutput::new(context.style, context.global.json);
    let undo = format!("To undo: postroad node resume {node}");
    let mut moved = Vec::new();
    let mut warnings = Vec::new();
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
            let human =
                format!("{name} has not moved yet, and the drain continues: postroad workload show {name}\n{undo}");
            let data = json!({ "node": node, "moved": moved, "waits_for": output.data });
            return Ok(Output { data, human, ..output }.warn(warnings));
        }
        moved.push(output.data);
        warnings.extend(output.warnings);
    }
    Ok(Output::new(json!({ "node": node, "moved": moved }), format!("{node} is drained of workloads\n{undo}"))
        .warn(warnings))
}

/// Lets a node run workloads again.
pub(in crate::cli) fn end(context: &Context, node: &str) -> Result<Output, Failure> {
    let node = segment(node)?;
    let output = context.send(endpoint::NODE_RESUME.request(node))?;
    let human = format!("{node} may run workloads again; only workloads with --failback return to it automatically");
    Ok(Output { human, ..output })
}
