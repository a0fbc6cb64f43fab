//! The part of `workload show` about the failures that a workload survives, and the relays that vote on its lease.

use postroad_admin::model::losses;
use postroad_api::{
    status::workload::{WorkloadState, WorkloadStatus},
    types::{Workload, WorkloadSpec},
};
use postroad_cluster::{printable::printable, workload::record::FailoverSpeed};
use postroad_host::output::result::Style;

use crate::cli::workload::check::promises;

pub(super) fn describe(workload: &Workload, verbose: bool, style: Style, line: &mut impl FnMut(&str, String)) {
    let Some(status) = &workload.status else { return };
    if let Some(weakness) = status.weakness() {
        line("weakness", style.warning(printable(&weakness)));
    }
    if status.verdict.is_some() {
        let sentences = if verbose { promises(workload) } else { losses::lines(status) };
        for sentence in sentences {
            line("failover", printable(&sentence).into_owned());
        }
    } else {
        describe_without_verdict(&workload.spec, status, style, line);
    }
    describe_voters(status, verbose, style, line);
}

/// The fallback for a stopped workload, which has no verdict, and for older nodes, which do not send one.
fn describe_without_verdict(
    spec: &WorkloadSpec,
    status: &WorkloadStatus,
    style: Style,
    line: &mut impl FnMut(&str, String),
) {
    if let Some(failover) = failover(spec, status, style) {
        line("failover", failover);
    }
    if let Some(without_control) = status.without_control() {
        line("spares", without_control);
    }
    for (node, left) in &status.single_points {
        line("failover", style.warning(format!("none from {node}: if its host fails, {left}")));
    }
}

fn failover(spec: &WorkloadSpec, status: &WorkloadStatus, style: Style) -> Option<String> {
    if spec.is_unmoved() || status.only_node.is_some() {
        let node = status.only_node.clone().unwrap_or_else(|| spec.on.join(", "));
        return Some(format!("none, it stays on {node}"));
    }
    if status.data.is_some() {
        let name = &status.name;
        return Some(format!(
            "none: it waits for the owner of its data or for a promotion. For details: postroad workload data {name}"
        ));
    }
    match (&status.next, status.state) {
        // The lines about single points of failure explain this case.
        (Some(_), _) if status.lacks_majority_for_takeover() => None,
        (Some(next), WorkloadState::Running | WorkloadState::Degraded) if !status.needs_lease() => {
            let after = spec.policy.replace_after_seconds;
            Some(format!("a replica is replaced on {next} after its node has been unreachable for {after} s"))
        }
        (None, WorkloadState::Running | WorkloadState::Degraded) if !status.needs_lease() => {
            Some("no other node can currently run another replica".to_owned())
        }
        (Some(next), WorkloadState::Running) => {
            let after = match status.failover {
                FailoverSpeed::Fast => 8,
                FailoverSpeed::Normal => 15,
                FailoverSpeed::Slow => 40,
            };
            Some(format!("{next} takes over about {after} s after its node fails"))
        }
        (None, WorkloadState::Running) => Some(style.warning("no other node can currently take over")),
        _ => None,
    }
}

/// A relay with a missing vote is always shown, because the hint for `WORKLOAD_FEW_VOTERS` points here.
fn describe_voters(status: &WorkloadStatus, verbose: bool, style: Style, line: &mut impl FnMut(&str, String)) {
    let holds_lease = status.spare_votes().is_some();
    for voter in &status.voters {
        let vote = format!("{}: {}", voter.relay, voter.vote());
        if voter.obstacle.is_some() || (holds_lease && voter.supports.is_none()) {
            line("relay", style.warning(vote));
        } else if verbose {
            line("relay", vote);
        }
    }
}
