//! Holds the reports on a control node: the previous reports that deltas are based on, and the reports waiting to be
//! forwarded.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::{
    control::releases::Release,
    delta::Delta,
    id::NodeId,
    limits::{REPORT_BATCH_BYTES_MAX, REPORT_BYTES_MAX},
    refusal::{Refusal, code},
    report::FleetReport,
};
use postroad_core::codec;
use postroad_runtime::locks::lock;
use tokio::sync::{Notify, oneshot};

/// The last encoded report from each node on one connection.
#[derive(Debug, Default)]
pub(super) struct PreviousReports(Mutex<BTreeMap<NodeId, Vec<u8>>>);

impl PreviousReports {
    /// Applies a delta to produce a node's next report.
    ///
    /// # Errors
    ///
    /// Fails if the delta does not produce a valid report within the size limit. The sender then resends the full
    /// report.
    pub(super) fn next(&self, node: NodeId, delta: &Delta) -> Result<FleetReport, Refusal> {
        let mut all = lock(&self.0);
        let bytes = delta.apply(&all.remove(&node).unwrap_or_default(), REPORT_BYTES_MAX);
        let Some((report, bytes)) = bytes.and_then(|bytes| Some((codec::decode(&bytes).ok()?, bytes))) else {
            let found = format!("the report from {node} is out of sequence or too large");
            return Err(Refusal::new(code::OTHER, found, "Check that both nodes run the same release"));
        };
        all.insert(node, bytes);
        Ok(report)
    }
}

/// A report waiting to be forwarded to the leader.
pub(super) struct QueuedReport {
    pub(super) from: NodeId,
    pub(super) release: Release,
    pub(super) bytes: Vec<u8>,
    /// Signaled once the leader has the report.
    pub(super) delivered: oneshot::Sender<()>,
}

/// The reports waiting to be forwarded. Only each node's newest report is kept, so the fleet's size bounds the queue.
#[derive(Default)]
pub(super) struct ReportQueue {
    waiting: Mutex<BTreeMap<NodeId, QueuedReport>>,
    added: Notify,
}

impl ReportQueue {
    /// Queues a report. It is not forwarded once the returned receiver is dropped, because the leader would mistake the
    /// old report for a fresh one.
    pub(super) fn add(&self, from: NodeId, release: Release, bytes: Vec<u8>) -> oneshot::Receiver<()> {
        let (delivered, receiver) = oneshot::channel();
        lock(&self.waiting).insert(from, QueuedReport { from, release, bytes, delivered });
        self.added.notify_one();
        receiver
    }

    /// Waits for reports, and takes as many as one message should carry.
    pub(super) async fn take(&self) -> Vec<QueuedReport> {
        loop {
            let batch = self.take_waiting();
            if !batch.is_empty() {
                return batch;
            }
            self.added.notified().await;
        }
    }

    fn take_waiting(&self) -> Vec<QueuedReport> {
        let mut waiting = lock(&self.waiting);
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < REPORT_BATCH_BYTES_MAX
            && let Some((_, report)) = waiting.pop_first()
        {
            if !report.delivered.is_closed() {
                bytes += report.bytes.len();
                batch.push(report);
            }
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::delta::DeltaEncoder;

    use super::*;

    #[test]
    fn batch_takes_the_newest_awaited_report_per_node_up_to_the_size_limit() {
        let queue = ReportQueue::default();
        let add = |node, bytes| queue.add(NodeId(node), Release::unannounced(), vec![0; bytes]);
        let _awaited = [add(1, 5), add(1, 6), add(3, REPORT_BATCH_BYTES_MAX), add(4, 7)];
        drop(add(2, 5));
        let take = || queue.take_waiting().iter().map(|report| (report.from.0, report.bytes.len())).collect::<Vec<_>>();
        assert_eq!(take(), [(1, 6), (3, REPORT_BATCH_BYTES_MAX)]);
        assert_eq!(take(), [(4, 7)]);
        assert_eq!(take(), []);
    }

    #[test]
    fn rejects_delta_after_a_lost_report_until_a_full_report_arrives() {
        let previous = PreviousReports::default();
        let mut encoder = DeltaEncoder::fine();
        let relays = (0..30).map(|relay| (NodeId(relay), Ok(relay * 977))).collect();
        let report = FleetReport { relays, ..FleetReport::default() };
        let bytes = codec::encode(&report);
        encoder.encode(&bytes);
        assert!(previous.next(NodeId(1), &encoder.encode(&bytes)).is_err());
        encoder.reset();
        for _ in 0..2 {
            assert_eq!(previous.next(NodeId(1), &encoder.encode(&bytes)).as_ref(), Ok(&report));
        }
    }
}
