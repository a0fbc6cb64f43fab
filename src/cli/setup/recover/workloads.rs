//! Recovers the workloads after hosts are lost. [`WorkloadRecovery`] makes the decisions, and this module executes
//! them.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use postroad_api::{
    endpoint,
    recovery::{Action, LostHosts, Now, Order, Phase, WorkloadRecovery},
    status::workload::{WorkloadStatus, restore::Moment},
    types::{WorkloadDataOrder, WorkloadRollback, backups::WorkloadRestoreOrder},
};
use postroad_client::{Client, plan::restore};
use postroad_cluster::{id::Name, printable::some};
use postroad_host::output::{errors::Failure, format::now};
use serde::Serialize;

use crate::cli::setup::{shell::print_progress, steps::retry};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The state of a workload after the recovery.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    name: Name,
    runs_on: Vec<String>,
    revision: Option<u32>,
    /// The copy or the backup that was used.
    restore_point: Option<Moment>,
    /// Why it is not running although it should be.
    pub(super) obstacle: Option<String>,
}

impl Outcome {
    pub(super) fn describe(&self) -> String {
        let name = &self.name;
        let state = match &self.obstacle {
            Some(obstacle) => return format!("{name} is not running: {obstacle}"),
            None if self.runs_on.is_empty() => format!("{name} is stopped"),
            None => format!("{name} is running on {}", some(&self.runs_on)),
        };
        match (&self.restore_point, self.revision) {
            (Some(point), Some(revision)) => {
                format!("{state}, with revision {revision} and the {} ({})", point.summary(), point.id)
            }
            _ => state,
        }
    }
}

/// The recovery of all workloads, which continues across both phases.
pub(super) struct Workloads<'a> {
    client: &'a Client,
    lost: LostHosts,
    recoveries: BTreeMap<Name, WorkloadRecovery>,
}

impl<'a> Workloads<'a> {
    pub(super) const fn new(client: &'a Client, lost: LostHosts) -> Self {
        Self { client, lost, recoveries: BTreeMap::new() }
    }

    /// Runs this phase for each workload, and waits until all workloads have finished it.
    pub(super) fn recover(&mut self, phase: Phase) -> Result<Vec<Outcome>, Failure> {
        if phase == Phase::AfterNewHosts {
            print_progress("waiting for the workloads to start");
        }
        self.recoveries.values_mut().for_each(WorkloadRecovery::start_phase);
        let started = Instant::now();
        let mut ended: BTreeMap<Name, Option<String>> = BTreeMap::new();
        loop {
            let (page, _) = retry(|| self.client.call(endpoint::WORKLOAD_PAGE.request()))?;
            let mut outcomes = Vec::new();
            for status in &page.workloads {
                let name = &status.name;
                if !ended.contains_key(name)
                    && let Some(result) = self.advance(status, phase, started)
                {
                    ended.insert(name.clone(), result.err());
                }
                let Some(obstacle) = ended.get(name).cloned() else { continue };
                let point = self.recoveries.get(name).and_then(WorkloadRecovery::restore_point);
                outcomes.push(Outcome {
                    name: name.clone(),
                    runs_on: status.serving().map(|replica| replica.node.clone()).collect(),
                    revision: status.revision,
                    restore_point: point.cloned(),
                    obstacle,
                });
            }
            if outcomes.len() == page.workloads.len() {
                return Ok(outcomes);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Performs one step. Returns the result once the workload needs no further steps.
    fn advance(&mut self, status: &WorkloadStatus, phase: Phase, started: Instant) -> Option<Result<(), String>> {
        let name = &status.name;
        let time = || Now { wall: now(), elapsed: started.elapsed() };
        let recovery = self.recoveries.entry(name.clone()).or_default();
        match recovery.advance(status, &self.lost, phase, time()) {
            Action::Done => return Some(Ok(())),
            Action::Failed(reason) => return Some(Err(reason)),
            Action::Wait => {}
            Action::ListBackups(host) => {
                let listed = restore::backups(self.client, name, &host).map_err(|failure| failure.message);
                recovery.listed(listed, time());
            }
            Action::Send(order) => match send(self.client, &self.lost, status, &order) {
                Ok(entry) => recovery.accepted(order, entry, time()),
                Err(failure) => {
                    let hint = failure.hint.map_or_default(|hint| format!(". {hint}"));
                    recovery.rejected(format!("{}{hint}", failure.message), time());
                }
            },
        }
        None
    }
}

/// Sends an order, and returns the index of its log entry.
fn send(client: &Client, lost: &LostHosts, status: &WorkloadStatus, order: &Order) -> Result<u64, Failure> {
    let name = &status.name;
    let (request, doing) = match order {
        Order::UseRevision(revision) => {
            let request = if lost.supports_takeover() {
                endpoint::WORKLOAD_RESTORE.with(name, &WorkloadRestoreOrder::UseRevision { revision: *revision })
            } else {
                endpoint::WORKLOAD_ROLLBACK.with(name, &WorkloadRollback { revision: Some(*revision) })
            };
            (request, format!("rolling back to revision {revision} to match the restore point"))
        }
        Order::Promote { standby, .. } => {
            let copy = status.data.as_ref().and_then(|data| data.copy);
            let age = copy.map_or_default(|copy| format!(", whose copy is {} old", copy.age()));
            let order = WorkloadDataOrder::Promote { node: Some(standby.clone()) };
            (endpoint::WORKLOAD_DATA_ORDER.with(name, &order), format!("promoting {standby}{age}"))
        }
        Order::ChooseHost(node) => {
            let order = WorkloadRestoreOrder::ChooseHost { node: node.clone() };
            (endpoint::WORKLOAD_RESTORE.with(name, &order), format!("choosing {node} for its data"))
        }
        Order::Restore { point, host, takes_over } => {
            let source = restore::source(point);
            let order = if *takes_over {
                WorkloadRestoreOrder::BeginOnStandby { node: host.clone(), source }
            } else {
                WorkloadRestoreOrder::Begin { source, directory: None }
            };
            let doing =
                format!("restoring its {} {}, taken {} ago, on {host}", point.kind.as_str(), point.id, point.age());
            (endpoint::WORKLOAD_RESTORE.with(name, &order), doing)
        }
    };
    let (accepted, _) = client.call(request)?;
    print_progress(&format!("{name}: {doing}"));
    Ok(accepted.entry.unwrap_or(accepted.as_of))
}
