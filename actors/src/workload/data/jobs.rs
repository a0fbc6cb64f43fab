//! Executes a custodian's jobs by calling the copier.

use std::{mem, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    workload::{
        archivist::view::StrayLink,
        data::{
            CopyReport, DataRole, DataRoot, DataView, Generation, Origin,
            custodian::{Custodian, Event, Job, KnownCopy, Outcome, Recorded, Transfer},
        },
        limits::STRAY_LINKS_MAX,
        record::ProgramSpec,
    },
};
use postroad_copier::{CompletionCost, Ending, Error, Finished, Keeping, OutwardLink, Record, Role, Sending, Site};
use postroad_core::{collect::StableSort as _, level::Level, time::WallTime};
use postroad_runtime::handle::Handle;
use tokio::sync::{MappedMutexGuard, MutexGuard, oneshot};

use super::{rollback_check::OwnedData, writers::Writers};
use crate::{
    ports::{
        data::{DataHost, DataPurpose, DataRequest, OpenData},
        sleep,
    },
    workload::{
        Workloads,
        replicas::{Arrival, Custody, RollbackCheck, describe_error, desired_data},
    },
};

/// How long each attempt at a move waits for one-off commands to finish. Stopping the replica would abort them.
const ONE_OFFS_WAIT: Duration = Duration::from_mins(1);

/// A move of more data than this starts with a regular copy, to shorten the downtime. The standby applies all changes
/// since its last copy while the replica is stopped, and it writes about this much per second.
const COPIED_BEFORE_MOVE_BYTES: u64 = 256 << 20;

/// The context for jobs on one workload's data.
#[derive(Clone)]
pub(in crate::workload) struct JobRunner {
    pub(in crate::workload) workloads: Arc<Workloads>,
    pub(in crate::workload) workload: Name,
    pub(in crate::workload) host: Arc<dyn DataHost>,
    pub(in crate::workload) custody: Arc<Custody>,
}

/// The custodian's signals to a running job.
pub(super) struct Signals {
    /// Completes when the job must abort.
    pub(super) cancelled: oneshot::Receiver<()>,
    /// Completes when a move may send its final changes.
    pub(super) rest_allowed: oneshot::Receiver<()>,
}

impl JobRunner {
    pub(in crate::workload) fn new(
        workloads: &Arc<Workloads>,
        workload: &Name,
        host: &Arc<dyn DataHost>,
        custody: &Arc<Custody>,
    ) -> Self {
        Self {
            workloads: Arc::clone(workloads),
            workload: workload.clone(),
            host: Arc::clone(host),
            custody: Arc::clone(custody),
        }
    }

    /// Waits for exclusive use of the copier, and configures it with the earlier copies that the newest snapshot wants
    /// to keep.
    pub(in crate::workload) async fn lock_site(&self) -> MappedMutexGuard<'_, Site> {
        let new_site = || Site::new(self.host.threads(), self.workloads.node.clock.clone());
        let mut site = MutexGuard::map(self.custody.site.lock().await, |site| site.get_or_insert_with(new_site));
        // The archivist's view exists only from format level 4.
        let ages = self.workloads.archivist_view(&self.workload).map(|view| view.earlier_ages);
        site.set_keeping(Keeping {
            tells_counter: ages.is_some(),
            ages: ages.unwrap_or_default(),
            owner_since: self.workloads.data_view(&self.workload).map(|view| view.ownership.since),
        });
        site
    }

    /// Reads which copies can be restored from this host, for use in its reports and its pre-start check. On failure,
    /// the previous values are kept. The archivist hits the same failure and reports it.
    pub(in crate::workload) async fn read_kept(&self, site: &mut Site) {
        let Ok(own) = self.open_record().await else { return };
        let Ok(kept) = site.kept(&own.files).await else { return };
        if let Some(dropped) = self.find_dropped_by_promotion(&kept.completion_costs).await {
            self.custody.state().dropped_by_promotion = dropped;
        }
        let before = mem::replace(&mut self.custody.state().kept, kept.clone());
        if before.is_half_restored != kept.is_half_restored {
            self.workloads.replicas.notify_starter(&self.workload);
        }
        if before != kept {
            self.workloads.report_soon.notify_waiters();
        }
    }

    /// The copies on hold that would be dropped if this standby were promoted now. `None` if the disk cannot be
    /// measured.
    pub(super) async fn find_dropped_by_promotion(&self, costs: &[CompletionCost]) -> Option<Vec<WallTime>> {
        if costs.is_empty() {
            return Some(Vec::new());
        }
        let own = self.open_record().await.ok()?;
        postroad_copier::dropped_by_promotion(&own.files, &*self.host.threads(), costs).await.ok()
    }

    /// Runs a job until it finishes or is canceled.
    pub(super) async fn run(
        &self,
        job: Job,
        view: Option<&DataView>,
        signals: Signals,
        custodian: &Handle<Custodian>,
    ) -> Outcome {
        let Signals { cancelled, rest_allowed } = signals;
        let writers = Writers::new(&self.workloads, &self.workload, &self.custody);
        let work = Box::pin(async {
            let mut site = self.lock_site().await;
            let result = self.execute(&mut site, job, view, &writers, rest_allowed, custodian).await;
            // Sending a copy does not change any earlier copy, and the end of a move must not be delayed.
            if !matches!(job, Job::Send(_)) {
                self.read_kept(&mut site).await;
            }
            result
        });
        let result = tokio::select! {
            biased;
            _ = cancelled => None,
            result = work => Some(result),
        };
        writers.release().await;
        match result {
            None => Outcome::Cancelled,
            Some(Ok(record)) => {
                self.log_success(job);
                Outcome::Done { record: record.as_ref().map(to_recorded) }
            }
            Some(Err(error)) => {
                let (kind, reason) = describe_error(&error);
                self.log_failure(job, &reason);
                Outcome::Failed { kind, reason }
            }
        }
    }

    async fn execute(
        &self,
        site: &mut Site,
        job: Job,
        view: Option<&DataView>,
        writers: &Writers,
        rest_allowed: oneshot::Receiver<()>,
        custodian: &Handle<Custodian>,
    ) -> Result<Option<Record>, Error> {
        let (Job::Send(transfer), Some(view)) = (job, view) else {
            return self.call_copier(site, job, view).await;
        };
        let ending = match transfer.for_move {
            Some(id) => {
                // Wait for one-off commands before opening the stream. If the standby restarted while the stream was
                // idle, that would not be noticed immediately, and the replica would be stopped for a copy that cannot
                // finish.
                wait_for_one_offs(writers, custodian).await.map_err(Error::Failed)?;
                // The standby's files become the live data, and would later overwrite the owner's intact files.
                site.verify_standby_in_next_copy();
                self.send_copy_before_move(site, view, transfer, writers).await;
                let stopped = stop_for_move(writers.clone(), rest_allowed, custodian.clone());
                Ending::Move { id: id.0, stopped: Box::pin(stopped) }
            }
            None => Ending::Freeze,
        };
        self.send_copy(site, view, transfer, writers, ending).await.map(Some)
    }

    /// Runs any job except sending a copy, and returns the resulting record. A job that needs a view but has none only
    /// reads the record.
    async fn call_copier(&self, site: &mut Site, job: Job, view: Option<&DataView>) -> Result<Option<Record>, Error> {
        // A new owner starts with the files that the cluster chose.
        if matches!(job, Job::CreateOwnerRecord { .. } | Job::TakeOver { .. }) {
            self.custody.state().rollback_check = RollbackCheck::Passed;
        }
        match (job, view) {
            (Job::CreateOwnerRecord { since }, Some(view)) => {
                let data = self.open_data(view, DataPurpose::Inspect).await?;
                site.found(&data.files, view.added.0, since).await.map(Some)
            }
            (Job::TakeOver { copy, since }, Some(view)) => {
                let data = self.open_data(view, DataPurpose::Inspect).await?;
                let generation = to_copier_generation(copy);
                if view.ownership.origin == Origin::PromotedIncomplete(copy) {
                    return site.take_over_incomplete(&data.files, generation, since).await.map(Some);
                }
                site.take_over(&data.files, generation, since).await.map(Some)
            }
            (Job::ConfirmOwner { term }, Some(view)) => {
                let data = self.open_data(view, DataPurpose::Inspect).await?;
                let record = site.confirm(&data.files, term).await?;
                let owned =
                    OwnedData { workloads: &self.workloads, workload: &self.workload, host: &*self.host, site, view };
                Box::pin(owned.reject_rollback(&self.custody)).await?;
                Ok(Some(record))
            }
            (Job::StandBy { term, sent_for_move }, Some(view)) => {
                let data = self.open_data(view, DataPurpose::Receive).await?;
                if let Some(predecessor) = view.predecessor {
                    site.pass_on(&data.files, predecessor.0, view.added.0).await?;
                }
                let sent_for_move = sent_for_move.map(to_copier_generation);
                site.stand_by(&data.files, view.added.0, term, sent_for_move).await.map(Some)
            }
            (Job::StepDown { term }, _) => {
                let data = self.open_record().await?;
                site.step_down(&data.files, term).await.map(Some)
            }
            (Job::Discard, Some(view)) => {
                let data = self.open_data(view, DataPurpose::Discard).await?;
                site.discard(&data.files).await
            }
            (Job::Receive { .. }, Some(view)) => self.receive_copy(site, view).await.map(Some),
            (Job::ReadRecord | Job::Send(_), _) | (_, None) => {
                let data = self.open_record().await?;
                site.record(&data.files).await
            }
        }
    }

    /// Receives a copy on the waiting stream, and returns the stream to be closed.
    async fn receive_copy(&self, site: &mut Site, view: &DataView) -> Result<Record, Error> {
        let arrival = self.custody.state().arrival.take();
        let Some(Arrival { mut stream, back }) = arrival else {
            return Err(Error::Failed("the owner closed the connection".to_owned()));
        };
        let data = match self.open_data(view, DataPurpose::Receive).await {
            Ok(data) => data,
            Err(error) => {
                let _ = back.send((stream, Some(error.clone())));
                return Err(error);
            }
        };
        let received = site.receive(&data.files, &mut stream, &data.platform).await;
        drop(data);
        // The copier has already reported any failure to the owner.
        let _ = back.send((stream, None));
        received
    }

    /// Sends a regular copy first if the data is large, which shortens the downtime of the move.
    async fn send_copy_before_move(&self, site: &mut Site, view: &DataView, transfer: Transfer, writers: &Writers) {
        let last_copy = self.custody.state().standing.record.and_then(|record| record.copy);
        let is_large = last_copy.is_some_and(|copy| copy.report.bytes > COPIED_BEFORE_MOVE_BYTES);
        if !is_large {
            return;
        }
        if let Err(error) = self.send_copy(site, view, transfer, writers, Ending::Freeze).await {
            let workload = &self.workload;
            let (_, reason) = describe_error(&error);
            tracing::info!(%workload, reason, "continuing the move without a preliminary copy");
        }
    }

    pub(in crate::workload) async fn send_copy(
        &self,
        site: &mut Site,
        view: &DataView,
        transfer: Transfer,
        writers: &Writers,
        ending: Ending,
    ) -> Result<Record, Error> {
        writers.wait_for_keepers().await.map_err(|error| Error::Failed(error.to_string()))?;

        // Moves have separate permits, so that they never wait behind regular copies.
        let [ordinary_turns, move_turns] = &self.workloads.copy_turns;
        let turns = if transfer.for_move.is_some() { move_turns } else { ordinary_turns };
        let _turn = turns.acquire().await;

        let OpenData { files, platform, .. } = self.open_data(view, DataPurpose::Send).await?;
        let mut stray = self.host.uncopied_journals(desired_data(&self.workload, view, DataPurpose::Inspect)).await;
        let peers = &self.workloads.replicas.peers;
        let mut stream = peers.open_copy(view.added, transfer.to).await.map_err(Error::Failed)?;
        let freezer = Arc::new(writers.clone());
        let progress = Arc::clone(&self.custody.state().progress);
        let sending = Sending {
            term: transfer.term,
            platform,
            freezer,
            max_pause: view.max_pause,
            is_thorough: transfer.is_thorough,
            ending,
            progress,
        };
        let record = site.send(&files, &mut stream, sending).await?;
        // A leader of release 0.4.0 would report a journal or volatile data as a symbolic link.
        if self.workloads.node.snapshot().is_none_or(|snapshot| snapshot.content.level < Level(5)) {
            stray.clear();
        }
        stray.extend(stray_links(site.outward_links(), &view.roots, &view.program));
        // Volatile data must not displace a finding that raises an alert.
        stray.stable_sort_by_key(StrayLink::is_volatile);
        stray.truncate(STRAY_LINKS_MAX);
        self.custody.state().stray_links = stray;
        Ok(record)
    }

    async fn open_data(&self, view: &DataView, purpose: DataPurpose) -> Result<OpenData, Error> {
        self.host.open(desired_data(&self.workload, view, purpose)).await
    }

    /// Opens only the host's data record, without the volumes and directories. That works even while the container
    /// engine is down.
    pub(in crate::workload) async fn open_record(&self) -> Result<OpenData, Error> {
        let wanted = DataRequest {
            workload: self.workload.clone(),
            roots: Vec::new(),
            program: ProgramSpec::default(),
            purpose: DataPurpose::Inspect,
        };
        self.host.open(wanted).await
    }

    fn log_success(&self, job: Job) {
        let workload = &self.workload;
        match job {
            Job::ReadRecord | Job::ConfirmOwner { .. } | Job::StandBy { sent_for_move: None, .. } => {}
            Job::Send(Transfer { for_move: None, .. }) | Job::Receive { .. } => {
                tracing::debug!(%workload, ?job, "data copy completed");
            }
            _ => tracing::info!(%workload, ?job, "this host's role for the workload's data changed"),
        }
    }

    /// Logs a failure, unless the host already reports the same reason.
    fn log_failure(&self, job: Job, reason: &str) {
        let workload = &self.workload;
        let is_known = self.custody.state().standing.trouble.as_ref().is_some_and(|known| known.reason == reason);
        if !is_known {
            tracing::warn!(%workload, ?job, reason, "data job failed");
        }
    }
}

/// Requests that the replica stop, and completes when all processes that use the data have exited. The copier awaits
/// this after it has sent what it can while the replica runs.
async fn stop_for_move(
    writers: Writers,
    rest_allowed: oneshot::Receiver<()>,
    custodian: Handle<Custodian>,
) -> Result<(), String> {
    // Another command may have started during the copy.
    wait_for_one_offs(&writers, &custodian).await?;
    let _ = custodian.send(Event::AwaitsStop);
    if rest_allowed.await.is_err() {
        return Err("the move was aborted".to_owned());
    }
    writers.close_gate_and_wait().await.map_err(|error| error.to_string())
}

async fn wait_for_one_offs(writers: &Writers, custodian: &Handle<Custodian>) -> Result<(), String> {
    tokio::select! {
        biased;
        () = writers.wait_for_one_offs() => Ok(()),
        () = sleep(&**custodian.clock(), ONE_OFFS_WAIT) => {
            Err("a one-off command of the workload is still running. Move the workload after it has finished".to_owned())
        }
    }
}

/// A bounded list of the symlinks that point to files outside the copied data.
fn stray_links(outward: &[OutwardLink], roots: &[DataRoot], program: &ProgramSpec) -> Vec<StrayLink> {
    let mut stray = Vec::new();
    for OutwardLink { root, path, target } in outward {
        let Some(root) = roots.get(*root) else { continue };
        let link = StrayLink { root: root.clone(), path: path.clone(), target: target.clone() };
        if stray.len() < STRAY_LINKS_MAX && link.leaves_data(program, roots) {
            stray.push(link);
        }
    }
    stray
}

const fn to_copier_generation(Generation { term, counter }: Generation) -> postroad_copier::Generation {
    postroad_copier::Generation { term, counter }
}

fn to_recorded(record: &Record) -> Recorded {
    let role = match record.role {
        Role::Owner { since } => DataRole::Owner { since },
        Role::Standby => DataRole::Standby,
        Role::Replaced => DataRole::Replaced,
    };
    let copy = record.copy.as_ref().map(to_known_copy);
    Recorded { added: Version(record.workload), term: record.term, role, copy }
}

/// Converts the copier's result. The custodian later fills in the time at which it first saw the copy.
fn to_known_copy(copy: &Finished) -> KnownCopy {
    let report = CopyReport {
        generation: Generation { term: copy.generation.term, counter: copy.generation.counter },
        age_seconds: 0,
        ends_move: copy.ends_move.map(Version),
        files: copy.files,
        bytes: copy.bytes,
        sent_bytes: copy.sent,
        pause_ms: copy.pause.as_millis().try_into().unwrap_or(u32::MAX),
        differences: copy.differences,
    };
    KnownCopy { report, taken: copy.taken, ..KnownCopy::default() }
}
