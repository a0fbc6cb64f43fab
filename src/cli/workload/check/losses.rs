//! Interprets the node's failure forecast for `workload check`. The CLI does not compute a forecast of its own.

use postroad_api::{
    status::workload::{
        WorkloadStatus,
        verdict::{Forecast, Reason},
    },
    types::Workload,
};

/// Returns whether any forecast failure would cause an outage.
pub(super) fn has_outage(workload: &Workload) -> bool {
    let Some(status) = &workload.status else { return false };
    let Some(verdict) = &status.verdict else { return false };
    verdict.control_nodes.is_outage() || verdict.hosts.iter().chain(&verdict.sites).any(Forecast::is_outage)
}

/// Returns whether a replica could be lost with no other node available to run it.
pub(super) fn has_no_spare(workload: &Workload, status: &WorkloadStatus) -> bool {
    if let Some(verdict) = &status.verdict {
        return verdict.applies_to_a_host(&Reason::NoOtherNode) || verdict.applies_to_a_host(&Reason::StandbyLost);
    }
    // Without a verdict, the status still shows whether there is a next node.
    let may_move = status.data.is_none() && !workload.has_no_failover();
    may_move && status.is_wanted() && status.next.is_none() && !status.awaits_spare()
}
