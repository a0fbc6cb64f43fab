//! The verbs that change a workload's definition: `add`, `set`, `apply`, `disable` and `rollback`.

use std::path::Path;

use axum::http::Method;
use postroad_actors::workload::status::WorkloadStatus;
use postroad_admin::api::types::{Workload, WorkloadAdd, WorkloadRollback, WorkloadSet, WorkloadSpec};
use postroad_cluster::{id::Name, workload::policy::Policy};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use serde_json::json;

use super::{
    file,
    flags::{Flags, Removals},
    follow::{Follower, Following, Outcome, Subject},
    request::{at, present},
    text, undo,
    wait::{has_moved, is_replaced, runs, wait},
};
use crate::cli::{Context, confirm, confirm_by, read, read_to_change};

pub(super) fn add(context: &Context, name: &Name, flags: &Flags, detach: bool) -> Result<Output, Failure> {
    let mut spec = WorkloadSpec::default();
    flags.apply(&mut spec);
    if spec.program.command.is_empty() {
        return Err(Failure::usage(format!("{name} has no program to run")).hint(format!(
            "Name the program: postroad workload add {name} --run \"/srv/{name} --port 8080\" --on any"
        )));
    }
    if flags.on.is_empty() {
        return Err(Failure::usage(format!("{name} has no node that may run it")).hint(
            "Name the nodes in order of preference: --on NODE --on NODE; or allow every node that runs workloads: \
             --on any",
        ));
    }
    add_as(context, name, spec, detach)
}

fn add_as(context: &Context, name: &Name, spec: WorkloadSpec, detach: bool) -> Result<Output, Failure> {
    let wanted = WorkloadAdd { name: name.to_string(), spec };
    let answer = context.ask(Method::POST, "/api/workloads", Some(&json!(wanted))).map_err(with_conversion)?;
    let output = if detach { at_once(answer, Outcome::Detached)? } else { waited(wait(context, name, None, runs)?) };
    let undo = format!("To undo: postroad workload stop {name} && postroad workload remove {name} --yes");
    Ok(Output { human: format!("{}\n{undo}", output.human), ..output })
}

/// The cluster cannot tell UTF-16 text from a binary value, so the refusal of a binary value also names that cause.
fn with_conversion(failure: Failure) -> Failure {
    if failure.code != "SECRET_INVALID" || !failure.message.contains(" is binary") {
        return failure;
    }
    let hint = failure.hint.as_ref().map(|hint| format!("{hint}; ")).unwrap_or_default();
    failure
        .hint(format!("{hint}if the value is UTF-16 text, convert it with iconv -f UTF-16 -t UTF-8 and set it again"))
}

/// The result of a command that does not wait.
fn at_once(answer: Output, outcome: Outcome) -> Result<Output, Failure> {
    Ok(outcome.mark(Output { human: text::state(&read(&answer)?), ..answer }))
}

/// The result of a wait for something other than a rollout.
fn waited(output: Output) -> Output {
    if output.exit.is_some() { Outcome::TimedOut.mark(output) } else { Outcome::Done.mark(output) }
}

pub(super) fn set(
    context: &Context,
    name: &Name,
    flags: &Flags,
    removals: &Removals,
    following: &Following,
) -> Result<Output, Failure> {
    let before: Workload = read_to_change::<_, WorkloadSpec>(&present(context, name)?)?;
    let mut spec = before.spec.clone();
    removals.apply_with(flags, name, &mut spec)?;
    let subject = if flags.run.is_some() || spec == before.spec { Subject::deploy } else { Subject::change };
    set_to(context, &before, spec, following, subject)
}

fn set_to(
    context: &Context,
    before: &Workload,
    spec: WorkloadSpec,
    following: &Following,
    subject: fn(u64) -> Subject,
) -> Result<Output, Failure> {
    let name = &before.name;
    let wanted = WorkloadSet { spec, changed: before.changed };
    let answer = context.ask(Method::POST, &at(name), Some(&json!(wanted))).map_err(with_conversion)?;
    let followed = match read::<Workload>(&answer)?.entry {
        Some(entry) => Follower::new(context, following).follow(answer.clone(), subject(entry))?,
        None => None,
    };
    let mut output = match followed {
        Some(output) => output,
        None => without_rollout(context, before, &wanted.spec, answer, following)?,
    };
    // After a rollback this names only the changes that have stayed.
    let after: Workload = read(&output)?;
    if output.data["outcome"] != Outcome::Superseded.as_str() {
        output.human.extend(undo::advice(before, &after).map(|undo| format!("\nTo undo: {undo}")));
    }
    Ok(output)
}

/// Waits for a change that began no rollout. At format level 1 that includes another program.
fn without_rollout(
    context: &Context,
    before: &Workload,
    spec: &WorkloadSpec,
    answer: Output,
    following: &Following,
) -> Result<Output, Failure> {
    let has_rollouts = !read::<Workload>(&answer)?.rollouts.is_empty();
    let runs_other = !has_rollouts && (spec.program != before.spec.program || spec.health != before.spec.health);
    let kind = |spec: &WorkloadSpec| (spec.policy.replicas, spec.policy.available_mode);
    let moves = spec.on != before.spec.on || kind(spec) != kind(&before.spec);
    match before.status.as_ref() {
        _ if following.detach => at_once(answer, Outcome::Detached),
        _ if !runs_other && !moves => at_once(answer, Outcome::Done),
        Some(status) if status.is_wanted() => {
            let is_done =
                |now: &WorkloadStatus| if runs_other { is_replaced(Some(status), now) } else { has_moved(now) };
            Ok(waited(wait(context, &before.name, Some(status), is_done)?))
        }
        _ => at_once(answer, Outcome::Deferred),
    }
}

/// Takes everything from a workload that could move or stop its replica on one node (AV-63).
pub(super) fn disable(context: &Context, name: &Name, on: Option<&str>, yes: bool) -> Result<Output, Failure> {
    let before: Workload = read_to_change::<_, WorkloadSpec>(&present(context, name)?)?;
    let replicas = before.status.iter().flat_map(WorkloadStatus::serving);
    let running: Vec<&str> = replicas.map(|replica| replica.node.as_str()).collect();
    let preferred = before.spec.on.iter().map(String::as_str).find(|node| running.contains(node));
    let Some(survivor) = on.or(preferred).or(running.first().copied()).map(str::to_owned) else {
        return Err(Failure::usage(format!("{name} is not running, so there is no node to keep it on"))
            .hint(format!("Name the node: postroad workload disable {name} --on NODE")));
    };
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
    let spec = WorkloadSpec { on: vec![survivor], policy, ..before.spec.clone() };
    set_to(context, &before, spec, &Following::default(), Subject::change)
}

pub(super) fn apply(context: &Context, path: &Path, yes: bool, following: &Following) -> Result<Output, Failure> {
    let (name, flags) = file::read(path)?;
    let mut spec = WorkloadSpec::default();
    flags.apply(&mut spec);
    let before: Option<(Workload, Output)> = match present(context, &name) {
        Ok(answer) => Some((read_to_change::<_, WorkloadSpec>(&answer)?, answer)),
        Err(failure) if failure.code == "WORKLOAD_UNKNOWN" => None,
        Err(failure) => return Err(failure),
    };
    if let Some((before, answer)) = &before {
        // A file names no values, and applying it must not change one unseen.
        for used in &mut spec.secrets {
            let known =
                before.spec.secrets.iter().find(|known| (&known.name, &known.target) == (&used.name, &used.target));
            used.version = known.and_then(|known| known.version);
        }
        if before.spec == spec {
            let followed = Follower::new(context, following).follow(answer.clone(), Subject::deploy(before.as_of))?;
            let output = followed.map_or_else(|| at_once(answer.clone(), Outcome::Done), Ok)?;
            return Ok(Output { human: format!("nothing to change: {}", output.human), ..output });
        }
    }
    let what = if before.is_some() { "changes" } else { "is added" };
    let changes = text::changes(before.as_ref().map(|(before, _)| &before.spec), &spec);
    let progress = ProgressOutput::new(context.style, context.global.json);
    progress.line(format!("workload {name} {what}:\n{changes}"));
    confirm(yes, &format!("workload {name} {what}"))?;
    match before {
        Some((before, _)) => set_to(context, &before, spec, following, Subject::deploy),
        None => add_as(context, &name, spec, following.detach),
    }
}

pub(super) fn rollback(
    context: &Context,
    name: &Name,
    revision: Option<u32>,
    following: &Following,
) -> Result<Output, Failure> {
    let wanted = json!(WorkloadRollback { revision });
    let answer = context.ask(Method::POST, &format!("{}/rollback", at(name)), Some(&wanted))?;
    let workload: Workload = read(&answer)?;
    let subject = Subject::rollback(workload.entry.unwrap_or(workload.as_of));
    let followed = Follower::new(context, following).follow(answer.clone(), subject)?;
    let mut output = followed.map_or_else(|| at_once(answer, Outcome::Done), Ok)?;
    if output.exit.is_none() && workload.rollouts.last().is_some_and(|last| last.has_failed && last.is_dismissed) {
        output.human.push_str("\nThe failure is accepted, and its alert has ended");
    }
    Ok(output)
}

/// Follows the latest rollout. A workload that has had none is awaited until it runs.
pub(super) fn await_rollout(context: &Context, name: &Name, timeout: Option<u32>) -> Result<Output, Failure> {
    let answer = present(context, name)?;
    let subject = Subject::latest(read::<Workload>(&answer)?.as_of);
    match Follower::new(context, &Following { detach: false, timeout }).follow(answer, subject)? {
        Some(output) => Ok(output),
        None => Ok(waited(wait(context, name, None, has_moved)?)),
    }
}
