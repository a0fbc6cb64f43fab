//! `postroad workload history`: shows a workload's revisions, its timeline, and the output of its failed rollouts.

use postroad_admin::{
    api::types::{RolloutRecord, WorkloadHistory, WorkloadRevision},
    console::{grid, prose::wrap},
};
use postroad_host::output::{format::relative_time, result::Style};

use super::text;

pub(super) fn show(history: &WorkloadHistory, style: Style) -> String {
    let change = |revision: &WorkloadRevision| grid::rollout::describe_revision(history, revision);
    let mut lines = vec![grid::rollout::revisions(history, "runs", change).list(style)];
    // A node of an earlier release sends no timeline, so all its rollouts are listed below.
    let has_timeline = !history.timeline.is_empty();
    if has_timeline {
        let notes = grid::timeline::placement(history).into_iter().chain(grid::timeline::gap(history));
        lines.push(String::new());
        lines.extend(grid::timeline::timeline_lines(&history.timeline, history.now, style));
        lines.extend(notes.flat_map(|note| wrap("", &note.text())));
    }
    let listed = history.rollouts.iter().filter(|record| record.rollout.has_failed || !has_timeline);
    for RolloutRecord { rollout, output, .. } in listed.rev() {
        let started = relative_time(rollout.began, history.now);
        lines.extend(wrap(&format!("{started}: "), &rollout.summary()));
        match output {
            _ if !rollout.has_failed => {}
            Some(output) => lines.extend(text::failed_output(output).into_iter().map(|line| format!("  {line}"))),
            None => lines.push("  To see the failed replica's output, run this command on a control node".to_owned()),
        }
    }
    if let Some(target) = history.rollback_target.filter(|target| *target != history.current) {
        lines.push(format!("To roll back to revision {target}: postroad workload rollback {}", history.name));
    }
    lines.join("\n")
}
