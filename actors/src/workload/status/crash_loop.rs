//! Describes a workload that is serving, but whose program keeps failing and being restarted.

use postroad_api::status::workload::{WorkloadState, WorkloadStatus};
use postroad_cluster::{printable::cleaned, workload::limits::END_BYTES_MAX};

use crate::component::StatusInput;

/// Describes the crash loop with the latest failure, as a predicate. Returns `None` for a workload that is down,
/// because its state already has a reason.
pub(in crate::workload) fn describe_crash_loop(input: &StatusInput<'_>, status: &WorkloadStatus) -> Option<String> {
    if !matches!(status.state, WorkloadState::Running | WorkloadState::Degraded) {
        return None;
    }
    let name = &status.name;
    let record = input.agreed.as_ref()?.workloads.workloads.get(name)?;
    // Only the nodes that may run the workload are trusted.
    let loops = record.targets().filter_map(|node| {
        let report = &input.reports.get(&node)?.workloads;
        Some((node, *report.crash_loops.get(name)?, report.conditions.get(name)?.failure.as_ref()?))
    });
    let (node, count, failure) = loops.max_by_key(|(.., failure)| failure.at)?;
    let reason = cleaned(&failure.reason, END_BYTES_MAX);
    Some(format!("keeps failing ({count} times on {}); last failure: {reason}", input.name(node)))
}
