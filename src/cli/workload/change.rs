//! The verbs that change a workload's definition: `add`, `set`, `apply` and `rollback`.

use std::path::Path;

use axum::http::Method;
use postroad_actors::workload::status::WorkloadStatus;
use postroad_admin::api::types::{Workload, WorkloadAdd, WorkloadRollback, WorkloadSet, WorkloadSpec};
use postroad_client::options::workload::{Flags, addresses, changes::changes, undo};
use postroad_cluster::{
    id::Name,
    workload::{
        container::original::{AdoptionState, Original},
        ingress::Ingress,
    },
};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use serde_json::json;

use super::{
    file,
    follow::{Follower, Following, Outcome, Subject},
    images::{self, Wanted},
    request::{at, present},
    text,
    wait::{has_moved, is_replaced, runs, wait},
};
use crate::cli::{Context, certificate, confirm, read, read_to_change};

pub(super) fn add(context: &Context, name: &Name, flags: &Flags, detach: bool) -> Result<Output, Failure> {
    let spec = flags.new_spec(flags.new_kind())?;
    if spec.containers.is_none() && !flags.has("run") {
        return Err(Failure::usage(format!("{name} has no program to run")).hint(format!(
            "Name the program: postroad workload add {name} --run \"/srv/{name} --port 8080\" --on any; or its \
             containers, with --image or --compose"
        )));
    }
    flags.check(name, &spec)?;
    require_nodes(name, flags)?;
    let mut wanted = images::resolve(context, name, flags, spec, None)?;
    wanted.warnings.extend(default_mode(flags, &wanted.spec));
    add_as(context, name, wanted, None, detach).map(|output| with_undo(name, output))
}

pub(super) fn require_nodes(name: &Name, flags: &Flags) -> Result<(), Failure> {
    if !flags.has("on") {
        return Err(Failure::usage(format!("{name} has no node that may run it")).hint(
            "Name the nodes in order of preference: --on NODE --on NODE; or allow every node that runs workloads: \
             --on any",
        ));
    }
    Ok(())
}

/// A warning if a new workload is in available mode although no flag has said so (AV-15).
pub(super) fn default_mode(flags: &Flags, spec: &WorkloadSpec) -> Option<String> {
    (!flags.has("mode") && spec.policy.available_mode).then(|| {
        "a deployment is in available mode, so two replicas may run at once; --mode strict rules that out, at the \
         cost of a short gap in each update"
            .to_owned()
    })
}

/// Adds a workload, and waits until it runs and its original has a keeper.
pub(super) fn add_as(
    context: &Context,
    name: &Name,
    wanted: Wanted,
    original: Option<Original>,
    detach: bool,
) -> Result<Output, Failure> {
    let Wanted { spec, definition_base64, mut warnings } = wanted;
    warnings.extend(addresses::odd_paths(&spec.from));
    let request = json!(WorkloadAdd { name: name.to_string(), spec, definition_base64, original });
    let answer = context.ask(Method::POST, "/api/workloads", Some(&request)).map_err(with_conversion)?;
    let has_https = !read::<Workload>(&answer)?.certificates.is_empty();
    let is_done = |status: &WorkloadStatus| {
        runs(status) && status.original.as_ref().is_none_or(|original| original.state == AdoptionState::Adopted)
    };
    let output = if detach { at_once(answer, Outcome::Detached)? } else { waited(wait(context, name, None, is_done)?) };
    if !detach {
        warnings.extend(if has_https {
            certificate::warnings(context, name)
        } else {
            closed_ingresses(&read(&output)?)
        });
    }
    Ok(output.warn(warnings))
}

/// The nodes that have reported that they accept none of the workload's HTTP requests.
fn closed_ingresses(workload: &Workload) -> Vec<String> {
    let closed = workload.status.iter().flat_map(|status| &status.closed);
    let of_http = closed.filter(|(node, _)| workload.spec.from.get(node).is_some_and(|at| Ingress::is_http(at)));
    of_http.map(|(node, reason)| format!("{node}: {reason}")).collect()
}

fn with_undo(name: &Name, output: Output) -> Output {
    let undo = format!("To undo: postroad workload stop {name} && postroad workload remove {name} --yes");
    Output { human: format!("{}\n{undo}", output.human), ..output }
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
pub(super) fn waited(output: Output) -> Output {
    if output.exit.is_some() { Outcome::TimedOut.mark(output) } else { Outcome::Done.mark(output) }
}

pub(super) fn set(context: &Context, name: &Name, flags: &Flags, following: &Following) -> Result<Output, Failure> {
    let before: Workload = read_to_change::<_, WorkloadSpec>(&present(context, name)?)?;
    let mut spec = before.spec.clone();
    flags.change(name, &mut spec)?;
    flags.check(name, &spec)?;
    let is_deploy = flags.has("run") || flags.has_source() || spec == before.spec;
    let mut wanted = images::resolve(context, name, flags, spec, before.spec.containers.as_ref())?;
    wanted.warnings.extend(addresses::replaced(&before.spec.from, &wanted.spec.from));
    set_to(context, &before, wanted, following, if is_deploy { Subject::deploy } else { Subject::change })
}

pub(super) fn set_to(
    context: &Context,
    before: &Workload,
    wanted: Wanted,
    following: &Following,
    subject: fn(u64) -> Subject,
) -> Result<Output, Failure> {
    let (name, Wanted { spec, definition_base64, warnings }) = (&before.name, wanted);
    let wanted = WorkloadSet { spec, changed: before.changed, definition_base64 };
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
    if !following.detach && !after.certificates.is_empty() && after.spec.from != before.spec.from {
        output.warnings.extend(certificate::warnings(context, name));
    }
    if after.spec.from != before.spec.from {
        output.warnings.extend(addresses::odd_paths(&after.spec.from));
    }
    if output.data["outcome"] != Outcome::Superseded.as_str() {
        output.human.extend(undo::advice(before, &after).map(|undo| format!("\nTo undo: {undo}")));
    }
    Ok(output.warn(warnings))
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

pub(super) fn apply(context: &Context, path: &Path, yes: bool, following: &Following) -> Result<Output, Failure> {
    let (name, flags) = file::read(path)?;
    let spec = flags.new_spec(flags.new_kind())?;
    flags.check(&name, &spec)?;
    let before: Option<(Workload, Output)> = match present(context, &name) {
        Ok(answer) => Some((read_to_change::<_, WorkloadSpec>(&answer)?, answer)),
        Err(failure) if failure.code == "WORKLOAD_UNKNOWN" => None,
        Err(failure) => return Err(failure),
    };
    let old = before.as_ref().map(|(before, _)| &before.spec);
    let mut wanted = images::resolve(context, &name, &flags, spec, old.and_then(|old| old.containers.as_ref()))?;
    let spec = &mut wanted.spec;
    if let Some((before, answer)) = &before {
        // A file names no values, and applying it must not change one unseen.
        for used in &mut spec.secrets {
            let known =
                before.spec.secrets.iter().find(|known| (&known.name, &known.target) == (&used.name, &used.target));
            used.version = known.and_then(|known| known.version);
        }
        for (link, port) in &mut spec.links {
            *port = port.or_else(|| *before.spec.links.get(link)?);
        }
        if before.spec == *spec && wanted.definition_base64.is_none() {
            let followed = Follower::new(context, following).follow(answer.clone(), Subject::deploy(before.as_of))?;
            let output = followed.map_or_else(|| at_once(answer.clone(), Outcome::Done), Ok)?;
            return Ok(Output { human: format!("nothing to change: {}", output.human), ..output }.warn(wanted.warnings));
        }
    }
    let what = if before.is_some() { "changes" } else { "is added" };
    let changes = changes(old, &wanted.spec, wanted.definition_base64.is_some());
    let progress = ProgressOutput::new(context.style, context.global.json);
    progress.line(format!("workload {name} {what}:\n{changes}"));
    confirm(yes, &format!("workload {name} {what}"))?;
    if let Some((before, _)) = before {
        return set_to(context, &before, wanted, following, Subject::deploy);
    }
    wanted.warnings.extend(default_mode(&flags, &wanted.spec));
    add_as(context, &name, wanted, None, following.detach).map(|output| with_undo(&name, output))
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
