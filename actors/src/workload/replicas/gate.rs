//! The gate through which everything starts that may write a workload's data.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use postroad_cluster::{
    id::{Name, Version},
    printable::shortened,
    workload::{
        data::{
            DataView, TroubleKind,
            custodian::{Event, Standing},
        },
        limits::DATA_REASON_BYTES_MAX,
        view::WorkloadView,
    },
};
use postroad_copier::{Error, Progress, Site};
use postroad_core::{
    collect::Collect,
    time::{Clock as _, MonotonicTime},
};
use postroad_runtime::locks::lock;
use tokio::sync::{Notify, oneshot};

use super::{Replicas, running::wanted};
use crate::{
    addresses,
    ports::{
        data::{DataHost, DataPurpose, WantedData},
        links::PeerStream,
    },
};

/// The data of one workload on this host. It outlives the custodian's actor, as the copier's threads may.
#[derive(Default)]
pub(crate) struct Custody {
    /// A job holds it.
    pub(crate) site: tokio::sync::Mutex<Option<Site>>,
    state: Mutex<CustodyState>,
    pub(crate) changed: Notify,
}

#[derive(Default)]
pub(crate) struct CustodyState {
    pub(crate) standing: Standing,
    /// Whether the roots have failed the latest check before a start.
    has_failed_check: bool,
    /// How many are passing the gate, and how many ever have.
    pub(crate) passing: usize,
    pub(crate) passed: u64,
    /// How many moves are reading the data as it was left.
    pub(crate) holds: usize,
    /// When the latest freeze has ended, or will at the latest.
    pub(crate) paused_until: MonotonicTime,
    /// That of the latest copy that this host has sent.
    pub(crate) progress: Arc<Progress>,
    pub(crate) arrival: Option<Arrival>,
}

/// A stream of the owner that waits for the custodian.
pub(crate) struct Arrival {
    pub(crate) stream: Box<dyn PeerStream>,
    /// Takes the stream back, with the reason if no copy is taken.
    pub(crate) back: oneshot::Sender<(Box<dyn PeerStream>, Option<Error>)>,
}

/// Leave to start something. It is dropped once that is listed among the node's replicas or one-offs.
pub(crate) struct Pass(Option<Arc<Custody>>);

impl Drop for Pass {
    fn drop(&mut self) {
        if let Some(custody) = &self.0 {
            custody.change(|state| state.passing -= 1);
        }
    }
}

impl Custody {
    pub(crate) fn state(&self) -> MutexGuard<'_, CustodyState> {
        lock(&self.state)
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut CustodyState)) {
        change(&mut self.state());
        self.changed.notify_waiters();
    }
}

pub(super) fn custodies(recorded: Vec<Name>) -> Mutex<BTreeMap<Name, Arc<Custody>>> {
    Mutex::new(recorded.into_iter().map(|workload| (workload, Arc::default())).collect_map())
}

/// The entry that added a workload whose data this node may have or use.
pub(crate) fn added(view: &WorkloadView, workload: &Name) -> Option<Version> {
    let of_data = view.data.get(workload).map(|data| data.added);
    of_data.or_else(|| Some(wanted(view, workload)?.added)).or_else(|| Some(view.originals.get(workload)?.added))
}

pub(crate) fn wanted_data(workload: &Name, view: &DataView, purpose: DataPurpose) -> WantedData {
    WantedData { workload: workload.clone(), roots: view.roots.clone(), program: view.program.clone(), purpose }
}

/// An error of the copier as it is reported. Its text may come from another host.
pub(crate) fn trouble(error: &Error) -> (TroubleKind, String) {
    let kind = match error {
        Error::Lost(_) => TroubleKind::Lost,
        Error::Occupied(_) => TroubleKind::Occupied,
        Error::Superseded(_) => TroubleKind::Superseded,
        Error::Unsound(_) => TroubleKind::Unsound,
        Error::NoRoom(_) => TroubleKind::NoRoom,
        Error::PauseTooShort(_) => TroubleKind::PauseTooShort,
        Error::Failed(_) => TroubleKind::Failed,
    };
    (kind, shortened(&error.to_string(), DATA_REASON_BYTES_MAX))
}

impl Replicas {
    pub(in crate::workload) fn data(&self) -> Option<Arc<dyn DataHost>> {
        self.runner.as_ref()?.data()
    }

    /// Nothing unless the host has a record of the workload's data, or has had a view of it.
    pub(in crate::workload) fn custody(&self, workload: &Name) -> Option<Arc<Custody>> {
        let has_view = self.node.snapshot().is_some_and(|it| it.content.workloads.data.contains_key(workload));
        let mut all = lock(&self.custodies);
        if has_view { Some(Arc::clone(all.entry(workload.clone()).or_default())) } else { all.get(workload).cloned() }
    }

    pub(in crate::workload) fn custodies(&self) -> Vec<(Name, Arc<Custody>)> {
        lock(&self.custodies).iter().map(|(workload, custody)| (workload.clone(), Arc::clone(custody))).collect()
    }

    /// It goes by the newest snapshot, so the gate closes before the custodian has heard why.
    fn obstacle(&self, workload: &Name, state: &CustodyState, passes: bool) -> Option<&'static str> {
        let accepted = self.node.snapshot()?;
        let view = &accepted.content.workloads;
        let held = (state.holds > 0).then_some("the last copy of a move is being read");
        state.standing.obstacle(self.node.me, added(view, workload)?, view.data.get(workload), passes).or(held)
    }

    /// Whether it is of no use to try a start, or to stop a replica for its successor.
    pub(in crate::workload) fn is_barred(&self, workload: &Name) -> bool {
        self.custody(workload).is_some_and(|custody| self.obstacle(workload, &custody.state(), true).is_some())
    }

    /// Looks whether the roots are still the recorded ones, for the [`Replicas::pass`] that follows.
    pub(in crate::workload) async fn check_roots(&self, workload: &Name) {
        let view = self.node.snapshot().and_then(|it| it.content.workloads.data.get(workload).cloned());
        let (Some(view), Some(host), Some(custody)) = (view, self.data(), self.custody(workload)) else { return };
        if self.is_barred(workload) {
            return;
        }
        let checked = match host.open(wanted_data(workload, &view, DataPurpose::Look)).await {
            Ok(open) => postroad_copier::check_roots(&open.files, &*host.threads()).await,
            Err(error) => Err(error),
        };
        custody.state().has_failed_check = checked.is_err();
        if let (Err(error), Some(custodian)) = (checked, addresses::custodian(&self.node.registry, workload)) {
            let (kind, reason) = trouble(&error);
            let _ = custodian.send(Event::CheckFailed { kind, reason });
        }
    }

    /// Lets something start, or says why it may not.
    pub(in crate::workload) fn pass(&self, workload: &Name) -> Result<Pass, &'static str> {
        let Some(custody) = self.custody(workload) else { return Ok(Pass(None)) };
        let mut state = custody.state();
        if let Some(obstacle) = self.obstacle(workload, &state, !state.has_failed_check) {
            return Err(obstacle);
        }
        (state.passing, state.passed) = (state.passing + 1, state.passed + 1);
        drop(state);
        Ok(Pass(Some(custody)))
    }

    pub(in crate::workload) async fn check_and_pass(&self, workload: &Name) -> Result<Pass, &'static str> {
        self.check_roots(workload).await;
        self.pass(workload)
    }

    /// Whether a copy has frozen the workload since that moment.
    pub(in crate::workload) fn was_paused(&self, workload: &Name, since: MonotonicTime) -> bool {
        self.custody(workload).is_some_and(|custody| custody.state().paused_until > since)
    }

    /// Completes when no copy keeps the workload frozen.
    pub(in crate::workload) async fn thawed(&self, workload: &Name) {
        let Some(custody) = self.custody(workload) else { return };
        loop {
            let changed = custody.changed.notified();
            let until = custody.state().paused_until;
            tokio::select! {
                biased;
                () = self.node.clock.sleep_until(until) => return,
                () = changed => {}
            }
        }
    }
}
