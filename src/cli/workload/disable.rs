//! `postroad workload disable`: ends a workload's failover, or gives an adopted original back (AV-63, AV-65).

use postroad_api::{Failure, Output, status::workload::OriginalStatus, types::Workload};
use postroad_client::{
    options::workload::undo,
    plan::{
        self,
        failover::{self, Survivor},
        goal::{Goal, serves_elsewhere},
        outcome::Outcome,
        present,
        rollout::Subject,
    },
};
use postroad_cluster::{id::Name, printable::printable};
use postroad_host::output::progress::ProgressOutput;

use super::{
    change::{set_draft, waited},
    follow::Following,
    text,
    wait::wait,
};
use crate::cli::{Context, confirm_by, read};

pub(super) fn disable(context: &Context, name: &Name, on: Option<&str>, yes: bool) -> Result<Output, Failure> {
    let (before, _) = present::workload_to_change(&context.client()?, name)?;
    let survivor = match failover::survivor(&before, on)? {
        Survivor::Original(original) => return give_back(context, &before, original, yes),
        Survivor::Replica(node) => node,
    };
    confirm_by(name.as_str(), yes, &format!("workload {name} stays on {survivor}, and stops if that node fails"))?;
    let adopted = before.status.as_ref().and_then(|status| status.original.as_ref());
    let left = adopted.map(|adopted| {
        let OriginalStatus { node, name: original, .. } = adopted;
        if adopted.is_lost() {
            return format!("nothing was given back: the engine on {node} no longer has the original {original}");
        }
        format!("the original {original} stays stopped; to return to it: postroad workload disable {name} --on {node}")
    });
    let draft = failover::kept_on(&before, survivor);
    let changed = set_draft(context, &before, draft, &Following::default(), Subject::change)?;
    let output = await_move(context, &before, survivor, changed)?;
    let human = format!("failover is off: workload {name} may run only on {survivor}\n{}", output.human);
    Ok(Output { human, ..output }.warn(left))
}

/// Waits until only the survivor serves. Containers keep serving on their old node until the new node is prepared.
fn await_move(context: &Context, before: &Workload, survivor: &str, changed: Output) -> Result<Output, Failure> {
    let name = &before.name;
    let after: Workload = read(&changed)?;
    let has_to_move = changed.exit.is_none()
        && after.status.as_ref().is_some_and(|status| status.is_wanted() && serves_elsewhere(status, survivor));
    if !has_to_move {
        return Ok(changed);
    }
    ProgressOutput::new(context.style, context.global.json).line(format!("workload {name} moves to {survivor}"));
    let mut output = waited(wait(context, name, after.status.as_ref(), Goal::ServedOnlyBy(survivor))?);
    if output.exit.is_some() {
        output.human = format!("it has not moved to {survivor} yet; {}", output.human);
    }
    output.human.extend(undo::advice(before, &after).map(|undo| format!("\nTo undo: {undo}")));
    Ok(output.warn(changed.warnings))
}

fn give_back(context: &Context, workload: &Workload, original: &OriginalStatus, yes: bool) -> Result<Output, Failure> {
    let (name, place) = (&workload.name, format!("{} on {}", original.name, original.node));
    let is_updated = workload.status.as_ref().and_then(|status| status.revision).is_some_and(|revision| revision > 1);
    let version = if is_updated { ", without the updates since its adoption" } else { "" };
    let what =
        format!("{place} is given back as it was{version}; all other replicas stop, and workload {name} is removed");
    confirm_by(name.as_str(), yes, &what)?;
    let progress = ProgressOutput::new(context.style, context.global.json);
    let mut print = |reason: &str| progress.line(printable(&format!("waiting: {reason}")));
    let (is_removed, last) = plan::wait::give_back(&context.client()?, workload, &mut print)?;
    if is_removed {
        let human = format!("{place} has its own restart policy again{version}, and workload {name} is removed");
        return Ok(Outcome::Done.mark(Output { human, ..last }));
    }
    let status = read::<Workload>(&last)?.status;
    let step = status.as_ref().and_then(text::ways_out);
    let step =
        step.unwrap_or_else(|| format!("The cluster keeps trying; see how far it is: postroad workload show {name}"));
    let why = status.and_then(|status| status.reason).map(|why| format!(": {why}")).unwrap_or_default();
    let human = format!("{place} is not given back yet{why}\n{step}");
    Ok(Outcome::TimedOut.mark(Output { human, ..last }))
}
