//! The tables for one workload's history: the current activity on its nodes, its rollouts, and its revisions.

use postroad_actors::workload::status::{RolloutStatus, WorkloadStatus};
use postroad_client::options::workload::{changes::summary, values::quoted};
use postroad_cluster::printable::plain_text;
use postroad_host::output::format::relative_time;

use super::{Fold, Grid, Layout, State, button_with, cell};
use crate::{
    api::types::{RolloutRecord, WorkloadHistory, WorkloadRevision},
    console::operate::catalog,
};

pub(super) const fn state(rollout: &RolloutStatus) -> State {
    match (rollout.has_failed, rollout.state.is_under_way()) {
        (true, _) if rollout.is_dismissed => State::Quiet,
        (true, _) => State::Bad,
        (false, true) => State::Busy,
        (false, false) => State::Good,
    }
}

pub fn placements(history: &WorkloadHistory) -> Grid {
    let placements = history.status.as_ref().map_or_default(WorkloadStatus::placements);
    Grid::new(format!("Workload {}", history.name))
        .about("current state of each node")
        .empty("No replicas are running.")
        .of(&placements)
        .column("node", |(node, _)| node)
        .column("replica", |(_, progress)| cell(progress).layout(Layout::Wrap))
        .rows(|(node, _), row| row.key = Some(format!("node {node}")))
        .done()
}

pub fn rollouts(history: &WorkloadHistory) -> Grid {
    let summary_cell = |RolloutRecord { rollout, output, output_lines, .. }: &RolloutRecord| {
        // In a response from another node, only `output_lines` preserves the line breaks.
        let written = if output_lines.is_empty() { output.clone() } else { Some(output_lines.join("\n")) };
        let note = match output.as_deref() {
            _ if rollout.error.is_none() && rollout.rollback_error.is_none() => None,
            None => Some("Only control nodes and operators' nodes show the output of replicas."),
            Some("") => Some("No output was saved for this failure."),
            Some(_) => Some("The last output before the failure:"),
        };
        let fold = note.map(|note| Fold {
            key: format!("output {}", rollout.id),
            items: vec![cell(note).dim()],
            preformatted: written.filter(|text| !text.is_empty()).map(|text| plain_text(&text).into_owned()),
        });
        cell(rollout.summary()).layout(Layout::Wrap).fold(fold)
    };
    Grid::new("Rollouts")
        .about("newest first; expand a failed rollout to see its replica's output")
        .empty("No rollouts yet.")
        .of(history.rollouts.iter().rev())
        .column("started", |record| relative_time(record.rollout.began, history.now))
        .column("state", |record| state(&record.rollout).named(record.rollout.state.as_str()))
        .column("what happened", summary_cell)
        .rows(|record, row| row.key = Some(format!("rollout {}", record.rollout.id)))
        .done()
}

/// Describes what a revision changed, or what it runs if the previous revision is unknown.
#[doc(hidden)]
pub fn describe_revision(history: &WorkloadHistory, revision: &WorkloadRevision) -> String {
    match history.revisions.iter().find(|earlier| Some(earlier.number) == revision.previous) {
        Some(before) => format!("same as {}, except {}", before.number, summary(&before.spec, &revision.spec)),
        None if revision.spec.containers.is_some() => revision.spec.summary(),
        None => quoted(&revision.spec.program.command),
    }
}

/// The revisions, newest first. The caller provides the last text column.
pub fn revisions(history: &WorkloadHistory, heading: &str, describe: impl Fn(&WorkloadRevision) -> String) -> Grid {
    let status_cell = |revision: &WorkloadRevision| {
        let rollouts = history.rollouts.iter().map(|record| &record.rollout);
        let mut own = rollouts.filter(|rollout| rollout.revision == revision.number && !rollout.is_manual_rollback);
        let (state, word) = match revision.proven {
            Some(_) => (State::Good, "proven"),
            None if own.any(|rollout| rollout.has_failed) => (State::Bad, "failed"),
            None => (State::Quiet, "not proven"),
        };
        state.named(if revision.number == history.current { format!("current, {word}") } else { word.to_owned() })
    };
    // The cluster rejects a rollback to an unproven revision.
    let roll_back = |revision: &WorkloadRevision| {
        if revision.number == history.current || revision.proven.is_none() {
            return None;
        }
        let number = revision.number.to_string();
        Some(button_with(
            "Roll back to this revision",
            &catalog::ROLL_BACK,
            history.name.as_str(),
            &[("revision", number.as_str())],
        ))
    };
    Grid::new("Revisions")
        .of(history.revisions.iter().rev())
        .column(">revision", |revision| revision.number.to_string())
        .column("created", |revision| relative_time(revision.made, history.now))
        .column("state", status_cell)
        .column(heading, |revision| cell(describe(revision)).layout(Layout::Wrap))
        .wide("", roll_back)
        .rows(|revision, row| row.key = Some(format!("revision {}", revision.number)))
        .done()
}
