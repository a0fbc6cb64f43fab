//! What `workload check` concludes from the verdict on losses that the node has sent. It has no forecast of its own.

use postroad_api::{
    status::workload::{
        WorkloadStatus,
        verdict::{Forecast, Reason},
    },
    types::Workload,
};

/// Whether some loss would take the workload from its clients.
pub(super) fn has_outage(workload: &Workload) -> bool {
    let Some(status) = &workload.status else { return false };
    let Some(verdict) = &status.verdict else { return false };
    verdict.control_nodes.is_outage() || verdict.hosts.iter().chain(&verdict.sites).any(Forecast::is_outage)
}

/// Whether a replica could be lost with no node left to run it.
pub(super) fn lacks_spare(workload: &Workload, status: &WorkloadStatus) -> bool {
    if let Some(verdict) = &status.verdict {
        return verdict.applies_to_a_host(&Reason::NoOtherNode) || verdict.applies_to_a_host(&Reason::StandbyLost);
    }
    // Without a verdict, the node still says whether any node is next.
    let may_move = status.data.is_none() && !workload.has_no_failover();
    may_move && status.is_wanted() && status.next.is_none() && !status.awaits_spare()
}
