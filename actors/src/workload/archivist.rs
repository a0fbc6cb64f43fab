//! The actor that backs up and restores one workload's data on this host. It executes the effects of an [`Archivist`],
//! and shares the copier with the custodian (the replication agent).
//!
//! The `backup` and `restore` modules implement its tasks (`Errand`).

mod backup;
mod restore;

use std::{collections::BTreeMap, sync::Arc};

use postroad_cluster::{
    id::{Name, Version},
    workload::archivist::{
        Archivist, Effect, Event,
        view::{ArchivistReport, ArchivistView, DroppedCopies, Errand, ErrandState, KeptCopy, KeptKind, Task},
    },
};
use postroad_copier::{EarlierCopy, Error, Hold, undo_restore};
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use tokio::sync::oneshot;

use super::{
    Workloads,
    data::{JobRunner, Writers},
    replicas::{Custody, describe_error},
};
use crate::ports::data::{DataHost, DataPurpose, DataRequest};

/// The key of the actor's only timer.
const TIMER: u64 = 0;

/// Executes the effects of an archivist.
pub(super) struct ArchivistHandler {
    runner: JobRunner,
    /// Dropping this cancels the running task.
    keep_running: Option<oneshot::Sender<()>>,
    allow_writing: Option<oneshot::Sender<()>>,
}

/// The context of one backup or restore task.
struct TaskRunner {
    runner: JobRunner,
    /// The log entry that started the task.
    id: Version,
    /// The workload's settings when the task started. The leader aborts the task if the data's volumes or paths change.
    view: ArchivistView,
    writers: Writers,
    archivist: Handle<Archivist>,
}

impl TaskRunner {
    fn wanted(&self, purpose: DataPurpose) -> DataRequest {
        desired_data(&self.runner.workload, &self.view, purpose)
    }

    fn announce(&self, state: ErrandState) {
        let _ = self.archivist.send(Event::Progressed { state });
    }

    async fn run(&self, errand: Errand, writing_allowed: oneshot::Receiver<()>) -> ErrandState {
        match errand.task {
            Task::BackUpData => self.back_up_data().await,
            Task::BackUpCopy => self.back_up_copy().await,
            Task::Restore { order, .. } => self.restore(errand.id, &order, writing_allowed).await,
        }
    }
}

fn desired_data(workload: &Name, view: &ArchivistView, purpose: DataPurpose) -> DataRequest {
    DataRequest { workload: workload.clone(), roots: view.roots.clone(), program: view.program.clone(), purpose }
}

impl ArchivistHandler {
    /// Creates an archivist and its handler. This is called each time the actor starts.
    pub(super) fn begin(
        workloads: &Arc<Workloads>,
        workload: &Name,
        host: &Arc<dyn DataHost>,
        custody: &Arc<Custody>,
    ) -> (Archivist, Self) {
        custody.state().errand = None;
        let runner = JobRunner::new(workloads, workload, host, custody);
        (Archivist::default(), Self { runner, keep_running: None, allow_writing: None })
    }

    /// Spawns a task that notifies the archivist whenever a snapshot changes its instructions.
    fn watch_views(&self, me: &Handle<Archivist>) {
        let JobRunner { workloads, workload, .. } = self.runner.clone();
        let archivist = me.clone();
        me.spawn(async move {
            let mut last_sent = (None, Vec::new());
            loop {
                // Subscribe before reading the snapshot, so that no change is missed.
                let next = workloads.node.next_snapshot();
                let wanted = workloads.archivist_view(&workload).map(|view| (view.errand, view.released));
                let wanted = wanted.unwrap_or_default();
                if wanted != last_sent {
                    let (errand, released) = wanted.clone();
                    let _ = archivist.send(Event::ViewChanged { errand, released });
                    last_sent = wanted;
                }
                next.await;
            }
        });
    }

    fn start_task(&mut self, errand: Errand, me: &Handle<Archivist>) {
        let (keep_running, cancelled) = oneshot::channel();
        let (allow_writing, writing_allowed) = oneshot::channel();
        self.keep_running = Some(keep_running);
        self.allow_writing = Some(allow_writing);
        let runner = self.runner.clone();
        let archivist = me.clone();
        me.spawn_on(&self.runner.workloads.node.io_runtime, async move {
            // If the snapshot no longer has this workload, the task is obsolete. Wait for the archivist to learn that
            // and cancel it.
            let Some(view) = runner.workloads.archivist_view(&runner.workload) else {
                let _ = cancelled.await;
                let _ = archivist.send(Event::ErrandEnded { state: None });
                return;
            };
            let writers = Writers::new(&runner.workloads, &runner.workload, &runner.custody);
            let task_runner = TaskRunner { runner, id: errand.id, view, writers, archivist };
            let state = tokio::select! {
                biased;
                _ = cancelled => None,
                state = Box::pin(task_runner.run(errand, writing_allowed)) => Some(state),
            };
            task_runner.writers.release().await;
            let _ = task_runner.archivist.send(Event::ErrandEnded { state });
        });
    }

    fn start_cleanup(&self, me: &Handle<Archivist>) {
        let runner = self.runner.clone();
        let archivist = me.clone();
        me.spawn_on(&self.runner.workloads.node.io_runtime, async move {
            let failure = Box::pin(run_cleanup(&runner)).await.err().map(|error| describe_error(&error).1);
            let _ = archivist.send(Event::Tidied { failure });
        });
    }
}

/// Deletes scratch files and copies that are no longer needed, and rolls back an interrupted restore.
async fn run_cleanup(runner: &JobRunner) -> Result<(), Error> {
    let JobRunner { workloads, workload, host, .. } = runner;
    let cleared = host.clear_scratch(workload.clone()).await;
    let mut site = runner.lock_site().await;
    let Some(view) = workloads.archivist_view(workload) else { return cleared };
    let cleanup = async {
        let own = runner.open_record().await?.files;
        if site.kept(&own).await?.is_half_restored {
            let data = host.open(desired_data(workload, &view, DataPurpose::Receive)).await?;
            undo_restore(&mut site, &data.files).await?;
            tracing::warn!(%workload, "rolled back an interrupted restore");
        }
        site.tidy(&own, view.released.clone()).await
    };
    let cleanup_result = cleanup.await;
    runner.read_kept(&mut site).await;
    cleanup_result.and(cleared)
}

impl EffectHandler<Archivist> for ArchivistHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Archivist>) {
        match effect {
            Effect::Tidy => self.start_cleanup(me),
            Effect::Start { errand } => self.start_task(errand, me),
            Effect::AllowWriting => {
                if let Some(allow_writing) = self.allow_writing.take() {
                    let _ = allow_writing.send(());
                }
            }
            Effect::Cancel => self.keep_running = None,
            Effect::Publish { report, trouble } => {
                let mut state = self.runner.custody.state();
                state.errand = report;
                state.archivist_error = trouble;
                drop(state);
                self.runner.workloads.report_soon.notify_waiters();
            }
            Effect::WakeAt { at } => me.set_timer(at, TIMER, Event::Timer),
        }
    }

    fn on_start(&mut self, me: &Handle<Archivist>) -> Option<Event> {
        self.watch_views(me);
        Some(Event::Timer)
    }
}

impl Workloads {
    pub(super) fn archivist_view(&self, workload: &Name) -> Option<ArchivistView> {
        self.node.snapshot()?.content.workloads.archivists.get(workload).cloned()
    }

    /// Builds this host's report on the copies, backups and restores of each workload.
    pub(super) fn archivist_reports(&self) -> BTreeMap<Name, ArchivistReport> {
        let mut reports = BTreeMap::new();
        let Some(snapshot) = self.node.snapshot() else { return reports };
        for (workload, custody) in self.replicas.custodies() {
            let Some(view) = snapshot.content.workloads.archivists.get(&workload) else { continue };
            let state = custody.state();
            let mut copies: Vec<KeptCopy> = state.kept.earlier.iter().map(to_kept_copy).collect();
            copies.extend(state.kept.newest.map(|copy| KeptCopy { kind: KeptKind::Newest, ..to_kept_copy(&copy) }));
            // If the standby's files are missing, report only the copies that are on hold. The other copies are
            // unusable, because they take most of their blocks from those files.
            if state.missing_copy.is_some() {
                copies.retain(|copy| copy.kind.is_held());
            }
            let report = ArchivistReport {
                added: view.added,
                copies,
                earlier_bytes: state.kept.bytes,
                is_half_restored: state.kept.is_half_restored,
                restored: state.kept.restored.map(Version),
                set_back_since: state.kept.set_back_since,
                stray_links: state.stray_links.clone(),
                errand: state.errand.clone(),
                trouble: state.archivist_error.clone(),
                dropped: DroppedCopies {
                    for_space: state.kept.dropped_for_space,
                    at_limit: state.kept.dropped_at_limit,
                    incomplete: state.kept.dropped_incomplete,
                },
                dropped_by_promotion: state.dropped_by_promotion.clone(),
                restore_space: state.restore_space,
            };
            reports.insert(workload, report);
        }
        reports
    }
}

const fn to_kept_copy(copy: &EarlierCopy) -> KeptCopy {
    let kind = match copy.hold {
        None => KeptKind::Earlier,
        Some(Hold::Deletion) => KeptKind::BeforeDeletion,
        Some(Hold::SetBack) => KeptKind::BeforeSetBack,
        Some(Hold::Restore) => KeptKind::BeforeRestore,
    };
    KeptCopy { taken: copy.taken, files: copy.files, bytes: copy.bytes, kind }
}
