//! `postroad workload disable`: disables a workload's failover, or gives back an adopted original (AV-63, AV-65).

use postroad_api::{
    Failure, Output,
    status::workload::OriginalStatus,
    types::{Task, Workload},
};
use postroad_client::{
    options::workload::undo,
    plan::{
        data,
        failover::{self, Survivor},
        goal::{Goal, serves_elsewhere},
        jobs, present,
        rollout::Subject,
    },
};
use postroad_cluster::{id::Name, printable::printable, workload::container::ContainerKind};
use postroad_host::output::progress::ProgressOutput;

use super::{
    change::{Undo, set_draft, with_wait_outcome},
    follow::Following,
    give_back::release_original,
    wait::wait,
};
use crate::cli::{Context, confirm_by, read};

pub(super) fn disable(context: &Context, name: &Name, on: Option<&str>, yes: bool) -> Result<Output, Failure> {
    let (before, _) = present::workload_to_change(&context.client()?, name)?;
    let survivor = match failover::survivor(&before, on)? {
        Survivor::Original(original) => return release_original(context, &before, original, yes),
        Survivor::Replica(node) => node,
    };
    let has_standby = data::status(&before).is_some();
    let mode = if has_standby { "without a standby" } else { "in available mode" };
    let what = format!("workload {name} will run only on {survivor}, {mode}, and will stop if that node fails");
    confirm_by(name.as_str(), yes, &what)?;
    let adopted = before.status.as_ref().and_then(|status| status.original.as_ref());
    let left = adopted.map(|adopted| {
        let OriginalStatus { node, name: original, .. } = adopted;
        if adopted.is_lost() {
            return format!(
                "the original {original} was not given back, because it no longer exists in the engine on {node}"
            );
        }
        format!(
            "the original {original} remains stopped. To return to it: postroad workload disable {name} --on {node}"
        )
    });
    let draft = failover::kept_on(&before, survivor);
    let changed = set_draft(context, &before, draft, &Following::default(), Subject::change, Undo::Printed)?;
    let output = await_move(context, &before, survivor, changed)?;
    let human = format!("failover is disabled: workload {name} can run only on {survivor}, {mode}\n{}", output.human);
    let mut output = Output { human, ..output }.warn(left);
    let is_project =
        before.spec.containers.as_ref().is_some_and(|containers| containers.kind == ContainerKind::Compose);
    if is_project && output.exit.is_none() {
        match export(context, name, survivor) {
            Ok(steps) => output.human = format!("{}\n{steps}", output.human),
            Err(failure) => {
                let why = printable(&failure.message);
                let warning = format!(
                    "could not export a Compose file for {name} on {survivor}: {why}. To retry, run this command again"
                );
                output = output.warn(Some(warning));
            }
        }
    }
    Ok(output)
}

/// Asks a node to export the workload as a plain Compose project. Returns the steps for running it without Postroad.
fn export(context: &Context, name: &Name, node: &str) -> Result<String, Failure> {
    let path: String = jobs::run(&context.client()?, node, Task::ExportProject { workload: name.clone() })?;
    Ok(format!(
        "{node} now has a plain Compose project that uses the same data. To continue without Postroad:\n  postroad \
         workload stop {name}\n  postroad workload remove {name}\n  docker compose --file {} up --detach    # on \
         {node}",
        printable(&path)
    ))
}

/// Waits until only `survivor` serves. Containers keep serving on their old node until the new node is prepared.
fn await_move(context: &Context, before: &Workload, survivor: &str, changed: Output) -> Result<Output, Failure> {
    let name = &before.name;
    let after: Workload = read(&changed)?;
    let has_to_move = changed.exit.is_none()
        && after.status.as_ref().is_some_and(|status| status.is_wanted() && serves_elsewhere(status, survivor));
    if !has_to_move {
        return Ok(changed);
    }
    ProgressOutput::new(context.style, context.global.json).line(format!("moving workload {name} to {survivor}"));
    let mut output = with_wait_outcome(wait(context, name, after.status.as_ref(), Goal::ServedOnlyBy(survivor), None)?);
    if output.exit.is_some() {
        output.human = format!("it has not moved to {survivor} yet; {}", output.human);
    }
    output.human.extend(undo::advice(before, &after).map(|undo| format!("\nTo undo: {undo}")));
    Ok(output.warn(changed.warnings))
}
