//! `postroad workload disable`: ends a workload's failover, or gives an adopted original back (AV-63, AV-65).

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use axum::http::Method;
use postroad_actors::workload::status::{OriginalStatus, WorkloadStatus};
use postroad_admin::api::types::{Workload, WorkloadSpec};
use postroad_client::options::workload::undo;
use postroad_cluster::{id::Name, printable::printable, workload::policy::Policy};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};

use super::{
    change::{set_to, waited},
    follow::{Following, Outcome, Subject},
    request::{at, present},
    text,
    wait::{has_moved, wait},
};
use crate::cli::{Context, confirm_by, read, read_to_change};

const ASK_EVERY: Duration = Duration::from_millis(300);

/// How long the command waits for an original's return, beside the time that replicas have to stop. The longest lease
/// ends sooner.
const RETURN_MAX: Duration = Duration::from_secs(90);

/// Takes everything from a workload that could move or stop its replica on one node.
pub(super) fn disable(context: &Context, name: &Name, on: Option<&str>, yes: bool) -> Result<Output, Failure> {
    let before: Workload = read_to_change::<_, WorkloadSpec>(&present(context, name)?)?;
    let replicas = before.status.iter().flat_map(WorkloadStatus::serving);
    let running: Vec<&str> = replicas.map(|replica| replica.node.as_str()).collect();
    let adopted = before.status.as_ref().and_then(|status| status.original.as_ref());
    // Giving back an original that is lost would leave nothing running, so its node keeps a clone as any other would.
    let original = adopted.filter(|it| !it.is_lost() || it.state.is_ending());
    // A command that is repeated keeps the survivor of the first.
    let is_home =
        |it: &&OriginalStatus| it.state.is_ending() || running.is_empty() || running.contains(&it.node.as_str());
    let home = original.filter(is_home).map(|original| original.node.as_str());
    let preferred = before.spec.on.iter().map(String::as_str).find(|node| running.contains(node));
    let Some(survivor) = on.or(home).or(preferred).or(running.first().copied()).map(str::to_owned) else {
        return Err(Failure::usage(format!("{name} is not running, so there is no node to keep it on"))
            .hint(format!("Name the node: postroad workload disable {name} --on NODE")));
    };
    if let Some(original) = original.filter(|original| original.node == survivor) {
        return give_back(context, &before, original, yes);
    }
    if let Some(status) = &before.status {
        let known = status.candidates.iter().find(|candidate| candidate.node == survivor);
        let obstacle = known.map_or(Some("that node is not on the workload's list"), |known| known.obstacle.as_deref());
        if let Some(obstacle) = obstacle {
            return Err(Failure::refused(
                "AVAILABILITY_NODE_UNFIT",
                format!("{survivor} cannot run {name}: {obstacle}"),
            )
            .hint(format!("See which nodes can: postroad workload show {name}")));
        }
    }
    confirm_by(name.as_str(), yes, &format!("workload {name} stays on {survivor}, and stops if that node fails"))?;
    let policy = Policy { drain_seconds: before.spec.policy.drain_seconds, ..Policy::AVAILABLE };
    let spec = WorkloadSpec { on: vec![survivor.clone()], policy, ..before.spec.clone() };
    let left = adopted.map(|adopted| {
        let OriginalStatus { node, name: original, .. } = adopted;
        if adopted.is_lost() {
            return format!("nothing was given back: the engine on {node} no longer has the original {original}");
        }
        format!("the original {original} stays stopped; to return to it: postroad workload disable {name} --on {node}")
    });
    let changed = set_to(context, &before, spec.into(), &Following::default(), Subject::change)?;
    let output = await_move(context, &before, &survivor, changed)?;
    let human = format!("failover is off: workload {name} may run only on {survivor}\n{}", output.human);
    Ok(Output { human, ..output }.warn(left))
}

/// Waits until only the survivor serves. Containers keep serving on their old node until the new node is prepared.
fn await_move(context: &Context, before: &Workload, survivor: &str, changed: Output) -> Result<Output, Failure> {
    let is_elsewhere = |status: &WorkloadStatus| status.serving().any(|replica| replica.node != survivor);
    let (name, after): (_, Workload) = (&before.name, read(&changed)?);
    let Some(status) = after.status.as_ref().filter(|it| changed.exit.is_none() && it.is_wanted() && is_elsewhere(it))
    else {
        return Ok(changed);
    };
    ProgressOutput::new(context.style, context.global.json).line(format!("workload {name} moves to {survivor}"));
    let mut output = waited(wait(context, name, Some(status), |now| has_moved(now) && !is_elsewhere(now))?);
    if output.exit.is_some() {
        output.human = format!("it has not moved to {survivor} yet; {}", output.human);
    }
    output.human.extend(undo::advice(before, &after).map(|undo| format!("\nTo undo: {undo}")));
    Ok(output.warn(changed.warnings))
}

/// The cluster removes the workload once the original's node has let go of it.
fn give_back(context: &Context, workload: &Workload, original: &OriginalStatus, yes: bool) -> Result<Output, Failure> {
    let (name, place) = (&workload.name, format!("{} on {}", original.name, original.node));
    let is_updated = workload.status.as_ref().and_then(|status| status.revision).is_some_and(|revision| revision > 1);
    let version = if is_updated { ", without the updates since its adoption" } else { "" };
    let what =
        format!("{place} is given back as it was{version}; all other replicas stop, and workload {name} is removed");
    confirm_by(name.as_str(), yes, &what)?;
    let mut last = context.ask(Method::POST, &format!("{}/give-back", at(name)), None)?;
    let deadline = Instant::now() + RETURN_MAX + workload.spec.stop_timeout();
    let (progress, mut printed) = (ProgressOutput::new(context.style, context.global.json), None);
    while Instant::now() < deadline {
        match present(context, name) {
            Ok(answer) => {
                let awaited = read::<Workload>(&answer)?.status.and_then(|status| status.reason);
                if let Some(awaited) = awaited.filter(|awaited| printed.as_ref() != Some(awaited)) {
                    progress.line(printable(&format!("waiting: {awaited}")));
                    printed = Some(awaited);
                }
                last = answer;
            }
            Err(failure) if failure.code == "WORKLOAD_UNKNOWN" => {
                let human =
                    format!("{place} has its own restart policy again{version}, and workload {name} is removed");
                return Ok(Outcome::Done.mark(Output { human, ..last }));
            }
            Err(failure) if failure.kind.may_help_elsewhere() => {}
            Err(failure) => return Err(failure),
        }
        sleep(ASK_EVERY);
    }
    let status = read::<Workload>(&last)?.status;
    let step = status.as_ref().and_then(text::ways_out);
    let step =
        step.unwrap_or_else(|| format!("The cluster keeps trying; see how far it is: postroad workload show {name}"));
    let why = status.and_then(|status| status.reason).map(|why| format!(": {why}")).unwrap_or_default();
    let human = format!("{place} is not given back yet{why}\n{step}");
    Ok(Outcome::TimedOut.mark(Output { human, ..last }))
}
