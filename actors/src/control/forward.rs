//! Forwards reports to the leader in batches, one call at a time.
//!
//! One call per report would exhaust the connection's request limit whenever the whole fleet reports together, and
//! commands and votes would fail.

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::{
    control::wire::{
        control::{ControlRequest, ControlResponse},
        update::ForwardedReport,
    },
    delta::DeltaEncoder,
    id::NodeId,
};
use postroad_core::level::Level;
use postroad_raft::Consensus;

use super::{ControlContext, client::LEADER_TIMEOUT, reports::QueuedReport};

/// Forwards queued reports for as long as the future is polled.
pub(super) async fn forward_reports(context: Arc<ControlContext>, consensus: Consensus) {
    let mut leadership = consensus.leadership();
    let mut encoders = BTreeMap::new();
    let mut term = 0;
    loop {
        let batch = context.reports.take().await;
        let leading = leadership.get();
        let Some(leader) = leading.leader else { continue };
        if std::mem::replace(&mut term, leading.term) != term {
            encoders.clear();
        }
        // A dead leader must not delay the reports for its successor.
        let is_delivered = tokio::select! {
            biased;
            is_delivered = send(&context, leader, &mut encoders, &batch) => is_delivered,
            _ = leadership.changed() => false,
        };
        for report in batch.into_iter().filter(|_| is_delivered) {
            let _ = report.delivered.send(());
        }
    }
}

/// Returns whether the leader accepted the reports.
async fn send(
    context: &ControlContext,
    leader: NodeId,
    encoders: &mut BTreeMap<NodeId, DeltaEncoder>,
    batch: &[QueuedReport],
) -> bool {
    // The second attempt sends full reports, for a leader that does not have the previous ones.
    for _ in 0..2 {
        let forwarded = |queued: &QueuedReport| ForwardedReport {
            from: queued.from,
            release: queued.release.clone(),
            report: encoders.entry(queued.from).or_insert_with(DeltaEncoder::fine).encode(&queued.bytes),
        };
        let request = ControlRequest::ReportsForward(batch.iter().map(forwarded).collect());
        let choose = |level| (level > Level::FIRST).then_some(request);
        match context.client.call_with(leader, choose, LEADER_TIMEOUT).await {
            Ok(ControlResponse::Refused(_)) => encoders.clear(),
            response => return matches!(response, Ok(ControlResponse::Done)),
        }
    }
    false
}
