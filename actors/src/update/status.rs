//! Builds the status of an update run and its problems for operators. Every control node reports the same status.

use std::collections::BTreeMap;

pub use postroad_api::status::update::{NodeStep, RunStatus, UpdateStatus};
use postroad_cluster::{
    control::update::kind,
    id::NodeId,
    limits::RELEASE_CHARS_MAX,
    printable::{cleaned, some},
    report::FleetReport,
    state::ClusterState,
    update::record::{Phase, RunState, has_gone_back},
};
use postroad_core::collect::StableSort;

use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate},
};

/// The latest run, without the nodes that have been removed since.
#[must_use]
pub fn run(state: &ClusterState) -> Option<RunStatus> {
    let run = state.updates.run.as_deref()?;
    let nodes = run.steps.iter().filter_map(|(id, step)| {
        let record = state.nodes.get(id)?;
        Some(NodeStep {
            id: *id,
            name: record.name.clone(),
            kind: kind(record),
            phase: step.phase,
            since: step.since,
            previous: step.previous.clone(),
            goal: run.goal(step).to_owned(),
            runs: None,
            note: step.note.clone(),
        })
    });
    let mut nodes: Vec<NodeStep> = nodes.collect();
    nodes.stable_sort_by_key(|node| node.kind);
    let is_open = !run.is_restore && !run.is_confirmed;
    Some(RunStatus {
        id: run.id,
        changed: run.changed,
        began: run.began,
        version: run.target.version.clone(),
        state: run.state,
        is_restore: run.is_restore,
        can_restore: is_open && state.level == run.level_before && run.steps.values().any(|step| step.is_changed),
        next_level: Some(run.target.level).filter(|level| is_open && *level > state.level),
        nodes,
    })
}

/// Adds the version that each node currently runs. A stopped run is no longer updated, so its record does not show
/// which nodes have rolled back since.
#[doc(hidden)]
pub fn add_releases(run: &mut RunStatus, reports: &BTreeMap<NodeId, FleetReport>) {
    for node in &mut run.nodes {
        let Some(program) = reports.get(&node.id).and_then(|report| report.updates.program.as_ref()) else { continue };
        let runs = cleaned(&program.version, RELEASE_CHARS_MAX);
        let was_updated = !run.is_restore && matches!(node.phase, Phase::Done | Phase::Unobserved);
        if was_updated && has_gone_back(&runs, &node.goal, node.previous.as_deref()) {
            node.phase = Phase::Failed;
            node.note =
                format!("it has since reverted to {runs}; run postroad status --verbose on that node to see why");
        }
        node.runs = Some(runs);
    }
}

pub(super) fn problems(run: &RunStatus, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    if let Some(message) = run.failure()
        && run.state == RunState::Failed
    {
        let hint = format!("{}; to abandon the update: postroad update abandon", run.advice().unwrap_or_default());
        collector.add(immediate(Severity::AtRisk, "UPDATE_FAILED"), "update", message, hint);
    }
    if run.state != RunState::Finished {
        return;
    }
    let names = |phase: Phase, is_behind: fn(&str, &NodeStep) -> bool| {
        let behind = run.nodes.iter().filter(|node| {
            let program = input.reports.get(&node.id).and_then(|report| report.updates.program.as_ref());
            node.phase == phase && program.is_some_and(|program| is_behind(&program.version, node))
        });
        some(behind.map(|node| node.name.as_str()))
    };
    // RP-42: the update is offered again for a node that is back.
    let returned = names(Phase::Absent, |runs, node| runs != node.goal);
    let gone_back = names(Phase::Done, |runs, node| has_gone_back(runs, &node.goal, node.previous.as_deref()));
    let (message, hint) = if !returned.is_empty() {
        let message = format!("these nodes were offline during the {} and are now back: {returned}", run.title());
        (message, "Apply it to them now: postroad update retry")
    } else if !gone_back.is_empty() && !run.is_restore {
        let message = format!("these nodes have reverted to an older release since the {}: {gone_back}", run.title());
        (
            message,
            "Run postroad status --verbose on each node to see why. To update them again: postroad update start \
             ARCHIVE",
        )
    } else {
        return;
    };
    collector.add(immediate(Severity::AtRisk, "UPDATE_NODE_BEHIND"), "update", message, hint);
}
