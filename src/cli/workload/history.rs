//! `postroad workload history`: shows a workload's revisions, its timeline, and the output of its failed rollouts.

use postroad_admin::{
    api::types::{RolloutRecord, WorkloadHistory, WorkloadRevision},
    console::{grid, prose::wrap},
};
use postroad_host::output::{format::relative_time, result::Style};

use super::text;

pub(super) fn show(history: &WorkloadHistory, style: Style) -> String {
    let change = |revision: &WorkloadRevision| grid::rollout::describe_revision(history, revision);
    // Revisions often differ only at the end of a long command, so the table is not truncated.
    let mut lines = vec![grid::rollout::revisions(history, "runs", change).whole().list(style)];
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

#[cfg(test)]
mod tests {
    use postroad_api::types::WorkloadSpec;
    use serde_json::json;

    use super::*;

    #[test]
    fn difference_at_the_end_of_a_long_command_is_shown() {
        let revision = |number: u32, last: &str| {
            let mut spec = WorkloadSpec::default();
            spec.program.command = vec![format!("/srv/{}", "a".repeat(100)), last.to_owned()];
            json!({ "number": number, "made": 0, "previous": number - 1, "spec": spec })
        };
        let revisions = [revision(1, "--workers=4"), revision(2, "--workers=8")];
        let history = json!({ "name": "api", "now": 0, "current": 2, "revisions": revisions, "rollouts": [] });
        let text = show(&serde_json::from_value(history).unwrap(), Style::default());
        assert!(text.contains("--workers=4") && text.contains("--workers=8"), "{text}");
    }
}
