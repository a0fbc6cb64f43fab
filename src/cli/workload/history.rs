//! `postroad workload history`: shows a workload's revisions and the results of its rollouts.

use postroad_admin::{
    api::types::{RolloutRecord, WorkloadHistory, WorkloadRevision},
    console::grid,
};
use postroad_cluster::printable::printable;
use postroad_host::output::{format::relative_time, result::Style};

use super::text;

pub(super) fn show(history: &WorkloadHistory, style: Style) -> String {
    let change = |revision: &WorkloadRevision| grid::rollout::describe_revision(history, revision);
    let mut lines = vec![grid::rollout::revisions(history, "runs", change).list(style)];
    for RolloutRecord { rollout, output, .. } in history.rollouts.iter().rev() {
        let started = relative_time(rollout.began, history.now);
        lines.push(printable(&format!("{started}: {}", rollout.summary())).into_owned());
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
