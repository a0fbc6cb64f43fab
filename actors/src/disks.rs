//! Watches the disks that this node depends on. It measures their free space, detects stalled writes, and retries the
//! writes that are waiting for space.

mod problems;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    disks::{self, DiskUsage},
    id::NodeId,
    limits::{DISK_MEASURE_INTERVAL, STORE_RETRY_INTERVAL, STORE_STALLED_AFTER},
    report::FleetReport,
    snapshot::ActiveSnapshot,
};
use postroad_core::time::MonotonicTime;
use postroad_raft::Consensus;
use postroad_runtime::{locks::lock, supervisor::ChildSpec};
use postroad_store::StoreError;

pub(crate) use self::problems::explain_outages;
use crate::{
    component::{Component, StatusInput},
    context::NodeContext,
    ports::{disks::watched_data, sleep},
    problem::ProblemCollector,
};

/// The state of this node's disks.
pub struct Disks {
    node: Arc<NodeContext>,
    consensus: Option<Consensus>,
    usage: Mutex<Vec<DiskUsage>>,
    /// The oldest pending write of the node's database and of the Raft log.
    pending: Mutex<[Option<PendingWrite>; 2]>,
}

#[derive(Clone, Copy)]
struct PendingWrite {
    number: u64,
    first_seen: MonotonicTime,
}

pub(crate) struct DisksStatus {
    pub(crate) usage: Vec<DiskUsage>,
    store_failure: Option<String>,
}

impl Disks {
    pub(crate) fn new(node: Arc<NodeContext>, consensus: Option<Consensus>) -> Arc<Self> {
        if let Some(consensus) = &consensus {
            consensus.wait_while_disk_is_full();
        }
        Arc::new(Self { node, consensus, usage: Mutex::default(), pending: Mutex::default() })
    }

    /// Runs as a task of the node's own actor.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut next_measurement = MonotonicTime::ZERO;
        loop {
            let now = self.node.now();
            if now >= next_measurement {
                next_measurement = now.saturating_add(DISK_MEASURE_INTERVAL);
                self.measure().await;
            }
            sleep(&*self.node.clock, STORE_RETRY_INTERVAL).await;
            self.note_pending_writes();
            self.node.store.retry();
            if let Some(consensus) = &self.consensus {
                consensus.retry_writes();
            }
        }
    }

    async fn measure(&self) {
        let Some(meter) = &self.node.settings.disks else { return };
        let data = self.node.snapshot().map_or_default(|snapshot| watched_data(&snapshot.content.workloads));
        let measured = meter.measure(data).await;
        *lock(&self.usage) = disks::bounded(&measured);
    }

    fn oldest_pending_writes(&self) -> [Option<u64>; 2] {
        [self.node.store.oldest_pending_write(), self.consensus.as_ref().and_then(Consensus::oldest_pending_write)]
    }

    fn note_pending_writes(&self) {
        let first_seen = self.node.now();
        let oldest = self.oldest_pending_writes();
        for (known, oldest) in lock(&self.pending).iter_mut().zip(oldest) {
            if known.map(|write| write.number) != oldest {
                *known = oldest.map(|number| PendingWrite { number, first_seen });
            }
        }
    }

    fn is_stalled(&self) -> bool {
        let now = self.node.now();
        let known = *lock(&self.pending);
        known.into_iter().zip(self.oldest_pending_writes()).any(|(known, oldest)| {
            known.is_some_and(|write| {
                Some(write.number) == oldest && now.duration_since(write.first_seen) >= STORE_STALLED_AFTER
            })
        })
    }

    /// The error that currently prevents writes to one of the node's databases.
    pub(crate) fn store_error(&self) -> Option<StoreError> {
        self.node.store.failure().or_else(|| self.consensus.as_ref()?.full_disk())
    }

    fn store_failure(&self) -> Option<String> {
        if let Some(error) = self.store_error() {
            return Some(error.to_string());
        }
        let seconds = STORE_STALLED_AFTER.as_secs();
        self.is_stalled().then(|| format!("the disk is stalled: a write has been pending for more than {seconds} s"))
    }
}

impl Component for Disks {
    type Status = DisksStatus;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        Vec::new()
    }

    fn apply(self: &Arc<Self>, _before: Option<&ActiveSnapshot>, _after: &ActiveSnapshot) {}

    fn report(&self, report: &mut FleetReport) {
        report.store_failure = self.store_failure();
        report.disks.clone_from(&lock(&self.usage));
        let is_short = report.disks.iter().any(|disk| disk.is_needed_by_all_replicas() && !disk.is_healthy());
        report.workloads.has_disk_problem = report.workloads.is_host && (is_short || report.store_failure.is_some());
    }

    fn status(&self, _input: &StatusInput<'_>) -> DisksStatus {
        let usage = lock(&self.usage).clone();
        DisksStatus { usage, store_failure: self.store_failure() }
    }

    fn problems(status: &DisksStatus, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(status, input, collector);
    }
}

/// Why nodes could not write, according to their last reports. The reports may be old.
pub(crate) fn last_failures(reports: &BTreeMap<NodeId, FleetReport>) -> BTreeMap<NodeId, String> {
    let failure = |(node, report): (&NodeId, &FleetReport)| Some((*node, problems::write_failure(report)?));
    reports.iter().filter_map(failure).collect()
}
