//! The subcommands that change a workload's definition: `add`, `set`, `apply` and `rollback`. Each runs a one-step
//! plan.

use std::{path::Path, time::Instant};

use postroad_api::{
    Failure, Output,
    status::workload::WorkloadState,
    types::{Workload, WorkloadSpec},
};
use postroad_client::{
    answer::with_exact_spec,
    options::workload::{Flags, addresses, changes::changes, data::has_standby, undo},
    plan::{
        Present, Step, Wanted, carry_out, data::owner, draft::Draft, goal::Goal, jobs, outcome::Outcome, plan, present,
        rollout::Subject, update::Update,
    },
};
use postroad_cluster::{id::Name, workload::ingress::HttpAddresses};
use postroad_host::output::progress::ProgressOutput;

use super::{
    check::standby,
    credentials, data, file,
    flags::Sending,
    follow::{Follower, Following},
    give_back, images, mounts, other_data, secrets, text, urls,
    wait::wait,
};
use crate::cli::{Context, certificate, confirm, options::Parsed, passphrase, read};

/// Whether to print an undo command after a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Undo {
    Printed,
    /// For fleet files. The undo is to apply the previous file, and a command would make the cluster match neither.
    LeftOut,
}

pub(super) fn add(context: &Context, name: &Name, flags: &Flags, yes: bool, detach: bool) -> Result<Output, Failure> {
    let mut draft = Draft::added(name, flags)?;
    images::resolve(context, &mut draft, flags, None, yes)?;
    mounts::create_sources(context, &mut draft, yes)?;
    urls::publish(context, &mut draft, flags, None, Some(yes))?;
    draft.warn_of_default_mode(flags);
    add_draft(context, draft, &Following { detach, timeout: None }).map(|output| with_undo(name, output))
}

/// Adds a workload and waits until it is running and any original has a keeper. On timeout, gives the original back.
pub(super) fn add_draft(context: &Context, draft: Draft, following: &Following) -> Result<Output, Failure> {
    let response = context.change(Wanted::Workload(&draft))?;
    await_addition(context, draft, response, following)
}

fn await_addition(context: &Context, draft: Draft, response: Output, following: &Following) -> Result<Output, Failure> {
    if following.detach {
        let output = draft.done.add_to(result_without_wait(response, Outcome::Detached)?);
        return Ok(output.warn(draft.warnings).warn(addresses::odd_paths(&draft.spec.from)));
    }
    let output = wait(context, &draft.name, None, Goal::Added, following.timeout)?;
    addition_result(context, draft, output)
}

/// Builds the result of an addition from the output of its wait.
pub(super) fn addition_result(context: &Context, draft: Draft, output: Output) -> Result<Output, Failure> {
    let Draft { name, spec, original, mut warnings, mut done, .. } = draft;
    warnings.extend(addresses::odd_paths(&spec.from));
    let has_https = !read::<Workload>(&output)?.certificates.is_empty();
    let output = with_wait_outcome(output);
    if original.is_some() && output.exit.is_some() {
        return Err(give_back::undo_adoption(context, &read(&output)?));
    }
    warnings.extend(if has_https { certificate::warnings(context, &name) } else { closed_ingresses(&read(&output)?) });
    warnings.extend(replica_warnings(&read(&output)?));
    if !done.fields.contains_key(standby::OBSTACLES) {
        done.lines.extend(data::introduction(&read(&output)?));
    }
    Ok(done.add_to(output).warn(warnings))
}

fn replica_warnings(workload: &Workload) -> Vec<String> {
    let shortage =
        workload.status.as_ref().and_then(super::room::shortage).map(|shortage| (shortage.message, shortage.hint));
    text::redirected_check(workload)
        .into_iter()
        .chain(text::loopback_warning(workload))
        .chain(shortage)
        .map(|(warning, hint)| format!("{warning}. {hint}"))
        .collect()
}

/// Returns a warning for each ingress node that reports it cannot accept the workload's HTTP requests.
fn closed_ingresses(workload: &Workload) -> Vec<String> {
    let is_ingress = |node: &String| workload.spec.from.get(node).is_some_and(|at| HttpAddresses::new(at).is_some());
    let closed = workload.status.iter().flat_map(|status| &status.closed);
    closed.filter(|(node, _)| is_ingress(node)).map(|(node, reason)| format!("{node}: {reason}")).collect()
}

fn with_undo(name: &Name, output: Output) -> Output {
    let undo = format!("To undo: postroad workload stop {name} && postroad workload remove {name} --yes");
    Output { human: format!("{}\n{undo}", output.human), ..output }
}

/// Builds the result of a command that does not wait.
fn result_without_wait(response: Output, outcome: Outcome) -> Result<Output, Failure> {
    Ok(outcome.mark(Output { human: text::state(&read(&response)?), ..response }))
}

/// Sets the outcome of a wait for anything other than a rollout.
pub(super) fn with_wait_outcome(output: Output) -> Output {
    if output.exit.is_some() { Outcome::TimedOut.mark(output) } else { Outcome::Done.mark(output) }
}

pub(super) fn set(
    context: &Context,
    name: &Name,
    flags: &Flags,
    yes: bool,
    following: &Following,
) -> Result<Output, Failure> {
    let (before, _) = present::workload_to_change(&context.client()?, name)?;
    let mut draft = Draft::changed(&before, flags)?;
    let is_deploy = flags.has("run") || flags.has_source() || draft.spec == before.spec;
    let mut update = images::resolve(context, &mut draft, flags, Some(&before), yes)?;
    update.add_gaps(&context.client()?, &draft, &before)?;
    let adds_standby = has_standby(&draft.spec) && !has_standby(&before.spec);
    // The effects are printed once the cluster has accepted the change, so that a rejected change does not announce a
    // rollout. They come earlier if the user may have to confirm something, or if files are prepared on a node.
    let is_printed_early = update.warning.is_some()
        || draft.mounts.node.is_some()
        || !update.removed_files.is_empty()
        || !draft.mounts.changed.is_empty()
        || ((adds_standby || flags.has("url")) && !yes && passphrase::is_interactive());
    if is_printed_early {
        print_effects(context, name, &update);
    }
    if update.warning.is_some() {
        confirm(yes, "the workload will lose the settings from the omitted Compose files")?;
    }
    if adds_standby {
        let spec = &draft.spec.clone();
        let owner = owner(&before).map_or("", String::as_str);
        let subject = data::measure::Subject { name, spec, owner, original: Vec::new() };
        // Scripts are not asked. They get the warning with the result.
        if let Some(question) = standby::warn(&context.client()?, &subject, &mut draft)
            && passphrase::is_interactive()
        {
            confirm(yes, &question)?;
        }
    }
    mounts::create_sources(context, &mut draft, yes)?;
    urls::publish(context, &mut draft, flags, Some(&before), Some(yes))?;
    if !flags.has("url") {
        draft.warnings.extend(addresses::replaced(&before.spec.from, &draft.spec.from));
    }
    let subject = if is_deploy { Subject::deploy } else { Subject::change };
    let response = send_draft(context, &before, &draft)?;
    if !is_printed_early {
        print_effects(context, name, &update);
    }
    await_change(context, &before, draft, response, following, subject, Undo::Printed)
}

fn print_effects(context: &Context, name: &Name, update: &Update) {
    if update.has_changes() || !update.kept.is_empty() {
        let heading = if update.has_changes() { "changes to" } else { "plan for" };
        let lines = format!("{heading} workload {name}:{}", update.lines());
        ProgressOutput::new(context.style, context.global.json).line(lines);
    }
}

/// Changes a workload and waits until the change has taken effect.
pub(super) fn set_draft(
    context: &Context,
    before: &Workload,
    draft: Draft,
    following: &Following,
    subject: fn(u64) -> Subject,
    undo: Undo,
) -> Result<Output, Failure> {
    let response = send_draft(context, before, &draft)?;
    await_change(context, before, draft, response, following, subject, undo)
}

/// Sends a change to a workload, and returns once the cluster has accepted it.
fn send_draft(context: &Context, before: &Workload, draft: &Draft) -> Result<Output, Failure> {
    let steps = plan(Wanted::Workload(draft), &Present::from(before.clone()))?;
    carry_out(&context.client()?, &steps)
}

fn await_change(
    context: &Context,
    before: &Workload,
    draft: Draft,
    response: Output,
    following: &Following,
    subject: fn(u64) -> Subject,
    undo: Undo,
) -> Result<Output, Failure> {
    let name = &before.name;
    let accepted: Workload = read(&response)?;
    let started = Instant::now();
    let followed = match accepted.entry {
        Some(entry) => Follower::new(context, following).follow(response.clone(), subject(entry))?,
        None => None,
    };
    let wanted_status = before.status.as_ref().filter(|status| status.is_wanted());
    let mut output = match (followed, Goal::without_rollout(&before.spec, &draft.spec, &accepted)) {
        (Some(output), _) => match Goal::of_placement(&before.spec, &draft.spec, &accepted) {
            Some(goal) if output.data["outcome"] == Outcome::Done.as_str() && !following.detach => {
                let spent = u32::try_from(started.elapsed().as_secs()).unwrap_or(u32::MAX);
                let left = following.timeout.map(|seconds| seconds.saturating_sub(spent).max(1));
                after_placement(output, with_wait_outcome(wait(context, name, None, goal, left)?))
            }
            _ => output,
        },
        (None, _) if following.detach => result_without_wait(response, Outcome::Detached)?,
        (None, None) if subject(accepted.as_of).is_deploy() && is_repeated(before, &response)? => {
            await_unchanged(context, response, following)?
        }
        (None, None) => result_without_wait(response, Outcome::Done)?,
        (None, Some(_)) if wanted_status.is_none() => result_without_wait(response, Outcome::Deferred)?,
        (None, Some(goal)) => with_wait_outcome(wait(context, name, wanted_status, goal, following.timeout)?),
    };
    // After a rollback, this reflects only the changes that were kept.
    let after: Workload = read(&with_exact_spec(output.clone()))?;
    output.warnings.extend(replica_warnings(&after).into_iter().filter(|_| !following.detach));
    if output.data["outcome"] != Outcome::Unknown.as_str() {
        output.warnings.extend(secrets::outdated_warning(context, &after));
    }
    if after.spec.from != before.spec.from {
        if !following.detach && !after.certificates.is_empty() {
            output.warnings.extend(certificate::warnings(context, name));
        }
        output.warnings.extend(addresses::odd_paths(&after.spec.from));
    }
    let has_other_nodes = after.spec.on != before.spec.on || has_standby(&after.spec) != has_standby(&before.spec);
    if has_other_nodes && !draft.done.fields.contains_key(standby::OBSTACLES) {
        output.human.extend(data::introduction(&after).iter().flat_map(|line| ["\n", line]));
    }
    output = draft.done.add_to(output);
    if undo == Undo::Printed && output.data["outcome"] != Outcome::Superseded.as_str() {
        output.human.extend(undo::advice(before, &after).map(|command| format!("\nTo undo: {command}")));
    }
    Ok(output.warn(draft.warnings))
}

/// Whether a change that started no rollout also left all other settings as they were.
fn is_repeated(before: &Workload, response: &Output) -> Result<bool, Failure> {
    let after: Workload = read(&with_exact_spec(response.clone()))?;
    // Equivalent containers may still differ in details, such as the host that pinned their images.
    Ok(WorkloadSpec { containers: before.spec.containers.clone(), ..after.spec } == before.spec)
}

/// Builds the result of a deploy that changed nothing and has no rollout to follow. Like any other deploy, it is only
/// done if the workload is running.
fn await_unchanged(context: &Context, response: Output, following: &Following) -> Result<Output, Failure> {
    let workload: Workload = read(&response)?;
    let outcome = match workload.status.as_ref().map(|status| status.state) {
        None | Some(WorkloadState::Running) => Outcome::Done,
        Some(_) if following.detach => Outcome::Detached,
        Some(WorkloadState::Stopping | WorkloadState::Stopped) => Outcome::Deferred,
        Some(WorkloadState::Degraded | WorkloadState::Down | WorkloadState::Unknown) => {
            return wait(context, &workload.name, None, Goal::Running, following.timeout).map(with_wait_outcome);
        }
    };
    result_without_wait(response, outcome)
}

/// Combines the result of a finished rollout with the wait for the same command's change of nodes, replicas or mode,
/// which may take longer.
fn after_placement(mut rollout: Output, mut placed: Output) -> Output {
    if placed.exit.is_some() {
        return placed.warn(rollout.warnings);
    }
    rollout.data["status"] = placed.data["status"].take();
    rollout
}

pub(super) fn apply(
    context: &Context,
    path: &Path,
    sending: &Parsed<Sending>,
    yes: bool,
    following: &Following,
) -> Result<Output, Failure> {
    let (name, flags) = file::read(path)?;
    let flags = sending.add_to(flags);
    let mut draft = Draft::declared(&name, &flags)?;
    let client = context.client()?;
    let (before, page) = match present::workload_to_change(&client, &name) {
        Ok((before, page)) => (Some(before), page),
        Err(failure) if present::is_unknown_workload(&failure) => (None, Output::default()),
        Err(failure) => return Err(failure),
    };
    let mut update = images::resolve(context, &mut draft, &flags, before.as_ref(), yes)?;
    if let Some(before) = &before {
        update.add_gaps(&client, &draft, before)?;
    }
    let steps = plan(Wanted::DeclaredWorkload(&draft), &before.clone().map_or_default(Present::from))?;
    let Some((spec, is_redefined)) = steps.iter().find_map(Step::workload) else {
        print_effects(context, &name, &Update { kept: update.kept, ..Update::default() });
        return Ok(draft.done.add_to(nothing_to_change(context, page, following)?).warn(draft.warnings));
    };
    let what = format!("workload {name} {}", if before.is_some() { "will change" } else { "will be added" });
    let changes = changes(before.as_ref().map(|before| &before.spec), spec, is_redefined);
    ProgressOutput::new(context.style, context.global.json).line(format!("{what}:\n{changes}{}", update.lines()));
    let mut question = mounts::losses_to_confirm(&draft, yes)?;
    question.push(what);
    confirm(yes, &question.join("\n"))?;
    draft.are_losses_confirmed = true;
    mounts::create_sources(context, &mut draft, yes)?;
    urls::publish(context, &mut draft, &flags, before.as_ref(), Some(yes))?;
    let response = carry_out(&client, &steps)?;
    if let Some(before) = before {
        return await_change(context, &before, draft, response, following, Subject::deploy, Undo::Printed);
    }
    draft.warn_of_default_mode(&flags);
    await_addition(context, draft, response, following).map(|output| with_undo(&name, output))
}

/// Handles an `apply` without changes. It still follows the rollout that an earlier `apply` started.
fn nothing_to_change(context: &Context, page: Output, following: &Following) -> Result<Output, Failure> {
    let workload: Workload = read(&page)?;
    let warning = secrets::outdated_warning(context, &workload);
    let followed = Follower::new(context, following).follow(page.clone(), Subject::deploy(workload.as_of))?;
    let output = followed.map_or_else(|| await_unchanged(context, page, following), Ok)?;
    Ok(Output { human: format!("nothing to change: {}", output.human), ..output }.warn(warning))
}

pub(super) fn rollback(
    context: &Context,
    name: &Name,
    revision: Option<u32>,
    yes: bool,
    following: &Following,
) -> Result<Output, Failure> {
    let revision = if yes { revision } else { confirm_rollback(context, name, revision)? };
    let client = context.client()?;
    let mut note = None;
    let mut reverted = None;
    if let Ok((history, _)) = present::history(&client, name)
        && let Some(target) = revision.or(history.rollback_target)
    {
        note = secrets::rollback_note(&history, target);
        reverted = credentials::reverted(&client, &history, target).unwrap_or_default();
    }
    let mut response = context.change(Wanted::Revision(name, revision))?;
    if let Some(note) = note {
        ProgressOutput::new(context.style, context.global.json).line(note);
    }
    let workload: Workload = read(&response)?;
    let warning = secrets::outdated_warning(context, &workload);
    let accepted_warnings = std::mem::take(&mut response.warnings);
    let subject = Subject::rollback(workload.entry.unwrap_or(workload.as_of));
    let followed = Follower::new(context, following).follow(response.clone(), subject)?;
    let mut output = followed.map_or_else(|| result_without_wait(response, Outcome::Done), Ok)?;
    if output.exit.is_none() && workload.rollouts.last().is_some_and(|last| last.has_failed && last.is_dismissed) {
        output.human.push_str("\nThe failure is acknowledged, and its alert is cleared");
    }
    Ok(output.warn(accepted_warnings).warn(warning).warn(reverted))
}

/// Asks for confirmation if a rollback takes data away, opens a port, or switches to a previous value of a secret.
/// Returns the revision that was checked, because the default target may change while the prompt is open.
fn confirm_rollback(context: &Context, name: &Name, revision: Option<u32>) -> Result<Option<u32>, Failure> {
    let history = match present::history(&context.client()?, name) {
        Ok((history, _)) => history,
        // A node that keeps no history has no revision to compare, and rejects the rollback itself.
        Err(failure) if jobs::is_too_old(&failure) => return Ok(revision),
        Err(failure) => return Err(failure),
    };
    let Some(target) = revision.or(history.rollback_target) else { return Ok(None) };
    if let Some(question) = other_data::rollback_question(&context.client()?, &history, target) {
        confirm(false, &question)?;
    }
    if let Some(question) = credentials::reverted(&context.client()?, &history, target)? {
        confirm(false, &question)?;
    }
    // A script gets a warning with the result instead.
    if passphrase::is_interactive()
        && let Some(question) = secrets::rollback_question(&history, target)
    {
        confirm(false, &question)?;
    }
    Ok(Some(target))
}

/// Follows the latest rollout. If there has been none, waits until the workload is running.
pub(super) fn await_rollout(context: &Context, name: &Name, timeout: Option<u32>) -> Result<Output, Failure> {
    let (workload, response) = present::workload(&context.client()?, name)?;
    let following = Following { detach: false, timeout };
    match Follower::new(context, &following).follow(response, Subject::latest(workload.as_of))? {
        Some(output) => Ok(output),
        None => Ok(with_wait_outcome(wait(context, name, None, Goal::Moved, timeout)?)),
    }
}
