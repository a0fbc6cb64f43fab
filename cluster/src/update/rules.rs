//! Validates and applies the actions that operators and the leader use to change an update run.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::level::Level;

use super::{
    limits::NOTE_CHARS_MAX,
    record::{Options, Phase, Run, RunState, START, Step, Target, Transition, UpdateRecords},
};
use crate::{
    archive::Archive,
    capability::{Applied, ClusterInfo, Entry, holds},
    id::{NodeId, Role},
    limits::RELEASE_CHARS_MAX,
    printable::{cleaned, some},
    refusal::{Refusal, code},
};

const WAIT: &str = "Wait for it to finish: postroad update status --follow; or pause it first: postroad update pause";

fn name(cluster: &dyn ClusterInfo, node: NodeId) -> String {
    cluster.node_name(node).map_or_else(|| node.to_string(), ToString::to_string)
}

fn enter(step: &mut Step, entry: Entry, phase: Phase, note: &str) {
    step.note = cleaned(note, NOTE_CHARS_MAX);
    if step.phase == phase {
        return;
    }
    step.phase = phase;
    step.entry = entry.version;
    step.since = entry.at;
    step.drain = match phase {
        Phase::Draining => Some(entry.version),
        Phase::Replacing => step.drain,
        _ => None,
    };
    step.is_changed |= phase == Phase::Replacing;
    if phase == Phase::Preparing {
        step.attempt = entry.version;
    }
}

/// Stops a run. Nodes whose replacement has not started go back to waiting, and their relays return to service. An
/// observation ends too, so that an operator who sees the node misbehave can restore it immediately.
fn stop(run: &mut Run, entry: Entry, state: RunState) {
    run.state = state;
    for step in run.steps.values_mut().filter(|step| step.phase.is_under_way() && !step.phase.is_committed()) {
        let (phase, note) = match step.phase {
            Phase::Observing => (Phase::Unobserved, step.note.clone()),
            _ => (Phase::Waiting, String::new()),
        };
        enter(step, entry, phase, &note);
    }
}

fn check_idle(run: &Run, cluster: &dyn ClusterInfo) -> Result<(), Refusal> {
    let mut replacing = run.steps.iter().filter(|(_, step)| step.phase.is_committed());
    let (found, hint) = match replacing.next() {
        _ if run.state == RunState::Running => (format!("{} is running", run.title()), WAIT),
        Some((node, _)) => (
            format!("{} is still replacing {}", run.title(), name(cluster, *node)),
            "Wait for that node: postroad update status --follow",
        ),
        None => return Ok(()),
    };
    Err(Refusal::new(code::UPDATE_UNDER_WAY, found, hint))
}

fn has_ended(run: &Run) -> Refusal {
    Refusal::new(
        code::UPDATE_NONE,
        format!("no update is in progress: {} is {}", run.title(), run.state.as_str()),
        START,
    )
}

fn add_new_nodes(run: &mut Run, entry: Entry, cluster: &dyn ClusterInfo) {
    run.steps.retain(|node, step| step.phase.is_committed() || cluster.node_name(*node).is_some());
    for (node, _) in cluster.domains().into_iter().filter(|_| !run.is_restore) {
        run.steps.entry(node).or_insert_with(|| Step { entry: entry.version, since: entry.at, ..Step::default() });
    }
}

pub(super) fn start(
    records: &mut UpdateRecords,
    entry: Entry,
    archives: Vec<Archive>,
    options: Options,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    let target = Target::of(archives)?;
    options.check()?;
    let level = Level::NEWEST.and_below().find(|level| cluster.check_level(*level).is_ok()).unwrap_or_default();
    target.check_level(level)?;
    if let Some(run) = &records.run {
        if run.state == RunState::Running && !run.is_restore && run.target == target {
            return Ok(Applied::Unchanged);
        }
        check_idle(run, cluster)?;
    }
    // A second run of the same release must remember the nodes' previous versions from the first run.
    let is_continued = |run: &Run| run.target.version == target.version && !run.is_restore && !run.is_confirmed;
    let earlier = records.run.take().filter(|run| is_continued(run));
    let (level_before, mut steps) = earlier.map_or((level, BTreeMap::new()), |run| (run.level_before, run.steps));
    for step in steps.values_mut().filter(|step| step.phase != Phase::Done) {
        enter(step, entry, Phase::Waiting, "");
    }
    let mut run = Run {
        id: entry.version,
        began: entry.at,
        changed: entry.version,
        target,
        level_before,
        options,
        state: RunState::Running,
        is_restore: false,
        is_confirmed: false,
        steps,
    };
    add_new_nodes(&mut run, entry, cluster);
    let line = format!("{} was started", run.title());
    records.run = Some(Box::new(run));
    Ok(Applied::audited(line))
}

pub(super) fn pause(run: &mut Run, entry: Entry) -> Result<Applied, Refusal> {
    match run.state {
        RunState::Paused | RunState::Failed => Ok(Applied::Unchanged),
        RunState::Finished | RunState::Abandoned => Err(has_ended(run)),
        RunState::Running => {
            stop(run, entry, RunState::Paused);
            Ok(Applied::audited(format!("{} was paused", run.title())))
        }
    }
}

pub(super) fn retry(
    run: &mut Run,
    entry: Entry,
    skip: &BTreeSet<NodeId>,
    force: bool,
    cluster: &dyn ClusterInfo,
) -> Result<Applied, Refusal> {
    match run.state {
        RunState::Abandoned => return Err(has_ended(run)),
        RunState::Running if skip.is_empty() && (run.options.force || !force) => return Ok(Applied::Unchanged),
        RunState::Running => check_idle(run, cluster)?,
        RunState::Paused | RunState::Failed | RunState::Finished => {}
    }
    add_new_nodes(run, entry, cluster);
    for (node, step) in &mut run.steps {
        if step.phase != Phase::Done && !step.phase.is_committed() {
            let (phase, note) =
                if skip.contains(node) { (Phase::Skipped, "an operator has skipped it") } else { (Phase::Waiting, "") };
            enter(step, entry, phase, note);
        }
    }
    if run.state == RunState::Finished && run.steps.values().all(|step| step.phase == Phase::Done) {
        return Ok(Applied::Unchanged);
    }
    run.state = RunState::Running;
    run.options.force |= force;
    let skipped = some(skip.iter().map(|node| name(cluster, *node)));
    let without = if skip.is_empty() { String::new() } else { format!(" without {skipped}") };
    Ok(Applied::audited(format!("{} was continued{without}", run.title())))
}

pub(super) fn abandon(run: &mut Run, entry: Entry, cluster: &dyn ClusterInfo) -> Result<Applied, Refusal> {
    match run.state {
        RunState::Abandoned => return Ok(Applied::Unchanged),
        RunState::Finished => return Err(has_ended(run)),
        RunState::Running | RunState::Paused | RunState::Failed => {}
    }
    // RP-43. A control node whose replacement has failed is back on its previous release.
    let is_begun = |step: &Step| step.is_changed && !matches!(step.phase, Phase::Failed | Phase::Skipped);
    let is_control = |node: NodeId| cluster.check_role(node, Role::Control).is_ok();
    let begun = run.steps.iter().find(|(node, step)| is_begun(step) && is_control(**node));
    if let Some((node, _)) = begun
        && !run.is_restore
    {
        return Err(Refusal::new(
            code::RELAY_UPDATE_COMMITTED,
            format!(
                "{} has already reached control node {}, and control nodes must not be left on different releases",
                run.title(),
                name(cluster, *node)
            ),
            "Let it finish: postroad update retry; or roll it back: postroad update pause, then postroad update \
             restore",
        ));
    }
    stop(run, entry, RunState::Abandoned);
    Ok(Applied::audited(format!("{} was abandoned", run.title())))
}

pub(super) fn restore(run: &mut Run, entry: Entry, force: bool, cluster: &dyn ClusterInfo) -> Result<Applied, Refusal> {
    if run.is_restore && matches!(run.state, RunState::Running | RunState::Finished) {
        return Ok(Applied::Unchanged);
    }
    check_idle(run, cluster)?;
    let is_level_raised = cluster.check_level(run.level_before.next()).is_ok();
    if run.is_confirmed || is_level_raised {
        let why = if is_level_raised { "the format level has since been raised" } else { "it was confirmed" };
        let found = format!("{} cannot be rolled back: {why}", run.title());
        return Err(Refusal::new(code::UPDATE_FINAL, found, "Install a later release: postroad update start ARCHIVE"));
    }
    run.id = entry.version;
    run.began = entry.at;
    run.state = RunState::Running;
    run.is_restore = true;
    run.options.force = force;
    run.steps.retain(|_, step| step.is_changed);
    for step in run.steps.values_mut() {
        enter(step, entry, Phase::Waiting, "");
    }
    Ok(Applied::audited(format!("{} was started", run.title())))
}

pub(super) fn confirm(run: &mut Run, cluster: &dyn ClusterInfo) -> Result<Applied, Refusal> {
    if run.is_confirmed {
        return Ok(Applied::Unchanged);
    }
    if run.is_restore && run.state == RunState::Finished {
        let found = format!("there is no update to confirm: the update to {} was rolled back", run.target.version);
        return Err(Refusal::new(code::UPDATE_NONE, found, START));
    }
    check_idle(run, cluster)?;
    if matches!(run.state, RunState::Paused | RunState::Failed) {
        let found = format!("{} stopped before it finished", run.title());
        let hint = "Finish it: postroad update retry; or abandon it: postroad update abandon";
        return Err(Refusal::new(code::UPDATE_UNDER_WAY, found, hint));
    }
    run.is_confirmed = true;
    Ok(Applied::audited(format!("{} was confirmed: there is no way back", run.title())))
}

pub(super) fn advance(
    run: &mut Run,
    entry: Entry,
    transitions: BTreeMap<NodeId, Transition>,
    cluster: &dyn ClusterInfo,
) -> Applied {
    let is_running = run.state == RunState::Running;
    let mut failure = None;
    for (node, Transition { phase, note, runs }) in transitions {
        let may_move = |step: &&mut Step| is_running || step.phase.is_committed() && phase.is_after_replacing();
        let Some(step) = run.steps.get_mut(&node).filter(may_move) else { continue };
        enter(step, entry, phase, &note);
        if let Some(version) = runs
            && !step.is_changed
        {
            step.previous = Some(cleaned(&version, RELEASE_CHARS_MAX));
        }
        if phase == Phase::Failed {
            failure = Some(format!("{}: {}", name(cluster, node), step.note));
        }
    }
    if let Some(failure) = failure {
        if run.state != RunState::Abandoned {
            stop(run, entry, RunState::Failed);
        }
        return Applied::Found { audit: format!("{} has failed at {failure}", run.title()) };
    }
    if !is_running || !run.steps.values().all(|step| step.phase.is_settled()) {
        return Applied::Changed { audit: None };
    }
    run.state = RunState::Finished;
    let left = run.steps.iter().filter(|(_, step)| step.phase != Phase::Done);
    let left = some(left.map(|(node, _)| name(cluster, *node)));
    let without = if left.is_empty() { left } else { format!(" without {left}") };
    Applied::Found { audit: format!("{} has finished{without}", run.title()) }
}

pub(super) fn check(run: &Run) -> Result<(), String> {
    for (node, step) in &run.steps {
        let may_drain = matches!(step.phase, Phase::Draining | Phase::Replacing);
        holds(may_drain || step.drain.is_none(), || format!("the update drains {node} outside its turn"))?;
        let may_have_turn = run.state == RunState::Running || step.phase.is_committed();
        holds(may_have_turn || !step.phase.is_under_way(), || format!("{node} has its turn in a stopped update"))?;
    }
    Ok(())
}
