//! The actor that replicates one workload's data on this host. It executes the effects of a [`Custodian`].
//!
//! - `jobs`: calls the copier
//! - `copy_check`: detects that a standby's copy was deleted
//! - `rollback_check`: detects that the owner's disk was rolled back
//! - `space_check`: detects that a promotion or a restore would be short of disk space
//! - `start_check`: detects that a standby could not start the program
//! - `writers`: freezes the processes that write the data for a copy, and waits for them to exit for a move

mod copy_check;
mod jobs;
mod rollback_check;
mod space_check;
mod start_check;
mod writers;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use postroad_cluster::{
    id::Name,
    workload::{
        archivist::view::{Errand, Task},
        data::{
            ChangeStep, DataReport, DataTrouble, DataView, TroubleKind,
            custodian::{Custodian, Effect, Event, Job, Standing},
        },
        view::WorkloadView,
    },
};
use postroad_copier::Error;
use postroad_core::level::Level;
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use tokio::sync::oneshot;

use self::jobs::Signals;
pub(super) use self::{jobs::JobRunner, writers::Writers};
use super::{
    Workloads,
    replicas::{Arrival, Custody, added},
};
use crate::ports::data::DataHost;

/// The key of the actor's only timer.
const TIMER: u64 = 0;

/// Executes the custodian's effects.
pub(super) struct CustodianHandler {
    runner: JobRunner,
    /// Dropping this cancels the running job.
    keep_running: Option<oneshot::Sender<()>>,
    /// Allows a move to send its final changes.
    allow_rest: Option<oneshot::Sender<()>>,
}

impl CustodianHandler {
    /// Creates a custodian and its handler each time the actor starts.
    pub(super) fn begin(
        workloads: &Arc<Workloads>,
        workload: &Name,
        host: &Arc<dyn DataHost>,
        custody: &Arc<Custody>,
    ) -> (Custodian, Self) {
        // Reset the state, which blocks starts until the new custodian has read this host's data record.
        custody.state().standing = Standing::default();
        let runner = JobRunner::new(workloads, workload, host, custody);
        let handler = Self { runner, keep_running: None, allow_rest: None };
        (Custodian::new(workloads.node.me), handler)
    }

    /// Starts the task that passes each new [`DataView`] to the custodian, once its snapshot is on the node's disk.
    fn watch_views(&self, me: &Handle<Custodian>) {
        let node = Arc::clone(&self.runner.workloads.node);
        let workload = self.runner.workload.clone();
        let custodian = me.clone();
        me.spawn(async move {
            let mut last_sent = None;
            loop {
                // Subscribe before reading the snapshot, so that no change is missed.
                let next_accepted = node.next_snapshot();
                let next_stored = node.next_stored_snapshot();
                let view = node.snapshot().and_then(|snapshot| snapshot.content.workloads.data.get(&workload).cloned());
                let is_stored = view.as_ref().is_none_or(|view| view.revision <= node.stored_version().0);
                if is_stored && last_sent.as_ref() != Some(&view) {
                    let _ = custodian.send(Event::ViewChanged { view: view.clone().map(Box::new) });
                    last_sent = Some(view);
                }
                tokio::select! {
                    biased;
                    () = next_accepted => {}
                    () = next_stored, if !is_stored => {}
                }
            }
        });
    }

    fn start_job(&mut self, job: Job, view: Option<Box<DataView>>, me: &Handle<Custodian>) {
        let (keep_running, cancelled) = oneshot::channel();
        let (allow_rest, rest_allowed) = oneshot::channel();
        self.keep_running = Some(keep_running);
        self.allow_rest = Some(allow_rest);
        self.runner.custody.state().progress = Arc::default();

        let signals = Signals { cancelled, rest_allowed };
        let runner = self.runner.clone();
        let custodian = me.clone();
        me.spawn_on(&self.runner.workloads.node.io_runtime, async move {
            let outcome = runner.run(job, view.as_deref(), signals, &custodian).await;
            let _ = custodian.send(Event::JobEnded { outcome });
        });
    }

    fn send_rest(&mut self) {
        if let Some(allow_rest) = self.allow_rest.take() {
            let _ = allow_rest.send(());
        }
    }

    fn publish(&self, standing: Standing, is_news: bool) {
        let JobRunner { workloads, workload, custody, .. } = &self.runner;
        custody.state().standing = standing;
        if is_news {
            workloads.replicas.notify_starter(workload);
            workloads.replicas.notify_checker(workload);
            workloads.report_soon.notify_waiters();
        }
    }

    /// Rejects the copy that the owner is offering. The waiting stream is handed back with the error to send to the
    /// owner.
    fn refuse_offer(&self, DataTrouble { kind, reason, .. }: DataTrouble) {
        let mut state = self.runner.custody.state();
        let Some(Arrival { stream, back }) = state.arrival.take() else { return };
        let recorded_term = state.standing.record.map_or(0, |record| record.term);
        drop(state);

        let error = match kind {
            TroubleKind::Superseded => Error::Superseded(recorded_term),
            // Send `Lost` as `Occupied`, because the owner would take `Lost` to mean that its own data is lost.
            TroubleKind::Lost | TroubleKind::Occupied => Error::Occupied(reason),
            TroubleKind::Unsound => Error::Unsound(reason),
            TroubleKind::NoRoom => Error::NoRoom(reason),
            TroubleKind::PauseTooShort | TroubleKind::Failed => Error::Failed(reason),
        };
        let _ = back.send((stream, Some(error)));
    }
}

impl EffectHandler<Custodian> for CustodianHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Custodian>) {
        match effect {
            Effect::StartJob { job, view } => self.start_job(job, view, me),
            Effect::CancelJob => self.keep_running = None,
            Effect::SendRest => self.send_rest(),
            Effect::RefuseOffer { trouble } => self.refuse_offer(trouble),
            Effect::Publish { standing, is_news } => self.publish(*standing, is_news),
            Effect::WakeAt { at: Some(at) } => me.set_timer(at, TIMER, Event::Timer),
            Effect::WakeAt { at: None } => me.cancel_timer(TIMER),
        }
    }

    fn on_start(&mut self, me: &Handle<Custodian>) -> Option<Event> {
        self.watch_views(me);
        me.spawn(copy_check::repeat(self.runner.clone(), me.clone()));
        me.spawn(start_check::repeat(self.runner.clone()));
        me.spawn(space_check::repeat_for_promotion(self.runner.clone()));
        me.spawn(space_check::repeat_for_restore(self.runner.clone()));
        // This event makes the custodian read its record. It cannot rely on receiving a view, because none arrives
        // while the node is unable to store its snapshot.
        Some(Event::Timer)
    }
}

impl Workloads {
    pub(super) fn data_view(&self, workload: &Name) -> Option<DataView> {
        self.node.snapshot()?.content.workloads.data.get(workload).cloned()
    }

    /// The data that needs a custodian, because it has a standby or backups, or because the host has a record that may
    /// forbid a start.
    pub(super) fn kept_data(&self, view: &WorkloadView) -> BTreeMap<Name, Arc<Custody>> {
        let mut kept = BTreeMap::new();
        for workload in view.data.keys().chain(view.archivists.keys()) {
            if let Some(custody) = self.replicas.custody(workload) {
                kept.insert(workload.clone(), custody);
            }
        }
        for (workload, custody) in self.replicas.custodies() {
            if added(view, &workload).is_some() {
                kept.insert(workload, custody);
            }
        }
        kept
    }

    /// This host's data report for each workload.
    pub(super) fn data_reports(&self) -> BTreeMap<Name, DataReport> {
        let mut reports = BTreeMap::new();
        let Some(snapshot) = self.node.snapshot() else { return reports };
        let level = snapshot.content.level;
        for (workload, custody) in self.replicas.custodies() {
            if let Some(report) = self.data_report(&snapshot.content.workloads, level, &workload, &custody) {
                reports.insert(workload, report);
            }
        }
        reports
    }

    fn data_report(&self, view: &WorkloadView, level: Level, workload: &Name, custody: &Custody) -> Option<DataReport> {
        let node = &self.node;
        let added = added(view, workload)?;
        let state = custody.state();
        let mut report = state.standing.report(node.me, added, view.data.get(workload), node.now(), node.wall())?;
        if report.copy.is_some_and(|copy| Some(copy.generation) == state.missing_copy) {
            report.copy = None;
        }
        report.start_obstacle.clone_from(&state.start_obstacle);
        // An empty list means that the roots of the copy could not be read.
        let copied = &state.kept.roots;
        if let Some(data) = view.data.get(workload)
            && level >= Level(4)
            && report.copy.is_some()
            && !copied.is_empty()
        {
            report.uncopied_roots.clone_from(&data.roots);
            report.uncopied_roots.retain(|root| !copied.contains(&root.to_string()));
        }
        if let Some(sending) = &mut report.sending {
            sending.total_bytes = state.progress.total.load(Ordering::Relaxed);
            sending.read_bytes = state.progress.read.load(Ordering::Relaxed);
            sending.sent_bytes = state.progress.sent.load(Ordering::Relaxed);
        }
        Some(report)
    }

    /// A workload that is stopped for a move, and whose final changes this host is sending or receiving.
    pub(super) fn stopped_for_move(&self) -> Option<Name> {
        let snapshot = self.node.snapshot()?;
        for (workload, view) in &snapshot.content.workloads.data {
            let is_stopping = view.ownership.change.is_some_and(|change| change.step == ChangeStep::Stopping);
            if is_stopping && self.has_running_data_job(workload) {
                return Some(workload.clone());
            }
        }
        None
    }

    /// A workload that is stopped for a restore, and whose files this host is writing.
    pub(super) fn stopped_for_restore(&self) -> Option<Name> {
        let snapshot = self.node.snapshot()?;
        for (workload, view) in &snapshot.content.workloads.archivists {
            let is_writing = matches!(view.errand, Some(Errand { task: Task::Restore { may_write: true, .. }, .. }));
            if is_writing && self.has_running_data_job(workload) {
                return Some(workload.clone());
            }
        }
        None
    }

    /// Whether a job is running on the workload's data. A job holds the `site` lock for as long as it runs.
    fn has_running_data_job(&self, workload: &Name) -> bool {
        self.replicas.custody(workload).is_some_and(|custody| custody.site.try_lock().is_err())
    }

    /// A workload that is frozen for a copy.
    pub(super) fn paused(&self) -> Option<Name> {
        for (workload, custody) in self.replicas.custodies() {
            if custody.state().paused_until > self.node.now() {
                return Some(workload);
            }
        }
        None
    }
}
