//! The custodian's calls of the copier.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    workload::{
        data::{
            CopyReport, DataRole, DataView, Generation,
            custodian::{Custodian, Event, Job, KnownCopy, Outcome, Recorded, Transfer},
        },
        record::ProgramSpec,
    },
};
use postroad_copier::{Ending, Error, Finished, Record, Role, Sending, Site};
use postroad_runtime::handle::Handle;
use tokio::sync::oneshot;

use super::writers::Writers;
use crate::{
    ports::{
        data::{DataHost, DataPurpose, OpenData, WantedData},
        sleep,
    },
    workload::{
        Workloads,
        replicas::{Arrival, Custody, trouble, wanted_data},
    },
};

/// How long each try of a move waits for one-offs before it has the replica stopped, which would break them off.
const ONE_OFFS_WAIT: Duration = Duration::from_mins(1);

/// A standby applies all changes since its last copy while the replica of a move is stopped. So with more data than it
/// writes in a second, the move begins with an ordinary copy.
const COPIED_BEFORE_MOVE_BYTES: u64 = 256 << 20;

#[derive(Clone)]
pub(super) struct Worker {
    pub(super) workloads: Arc<Workloads>,
    pub(super) workload: Name,
    pub(super) host: Arc<dyn DataHost>,
    pub(super) custody: Arc<Custody>,
}

const fn of_copier(Generation { term, counter }: Generation) -> postroad_copier::Generation {
    postroad_copier::Generation { term, counter }
}

fn known_copy(copy: &Finished) -> KnownCopy {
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

fn recorded(record: &Record) -> Recorded {
    let role = match record.role {
        Role::Owner { since } => DataRole::Owner { since },
        Role::Standby => DataRole::Standby,
        Role::Replaced => DataRole::Replaced,
    };
    Recorded { added: Version(record.workload), term: record.term, role, copy: record.copy.as_ref().map(known_copy) }
}

impl Worker {
    /// Carries out a job until it is `unwanted`. A move sends its rest only once it `may_finish`.
    pub(super) async fn run(
        &self,
        job: Job,
        view: Option<Box<DataView>>,
        (unwanted, may_finish): (oneshot::Receiver<()>, oneshot::Receiver<()>),
        back: &Handle<Custodian>,
    ) -> Outcome {
        let (Self { workloads, workload, custody, .. }, view) = (self, view.as_deref());
        let writers = Writers::new(workloads, workload, custody);
        let work = Box::pin(async {
            let mut site = custody.site.lock().await;
            let site = site.get_or_insert_with(|| Site::new(self.host.threads(), workloads.node.clock.clone()));
            match (job, view) {
                (Job::Send(transfer), Some(view)) => {
                    let last = custody.state().standing.record.and_then(|record| record.copy);
                    if transfer.for_move.is_some()
                        && last.is_some_and(|last| last.report.bytes > COPIED_BEFORE_MOVE_BYTES)
                        && let Err(error) = self.send(site, view, transfer, &writers, Ending::Freeze).await
                    {
                        tracing::info!(%workload, reason = trouble(&error).1, "the move goes on without a copy before it");
                    }
                    let ending = Self::ending(transfer, &writers, may_finish, back.clone());
                    self.send(site, view, transfer, &writers, ending).await.map(Some)
                }
                _ => self.call(site, job, view).await,
            }
        });
        let ended = tokio::select! {
            biased;
            _ = unwanted => None,
            ended = work => Some(ended),
        };
        writers.release().await;
        match ended {
            None => Outcome::Cancelled,
            Some(Ok(record)) => {
                match job {
                    Job::Read | Job::Confirm { .. } | Job::StandBy { moved: None, .. } => {}
                    Job::Send(Transfer { for_move: None, .. }) | Job::Receive { .. } => {
                        tracing::debug!(%workload, ?job, "a copy of the workload's data is complete");
                    }
                    _ => tracing::info!(%workload, ?job, "this host's part in the workload's data has changed"),
                }
                Outcome::Done { record: record.as_ref().map(recorded) }
            }
            Some(Err(error)) => {
                let (kind, reason) = trouble(&error);
                if custody.state().standing.trouble.as_ref().is_none_or(|known| known.reason != reason) {
                    tracing::warn!(%workload, ?job, reason, "a job on the workload's data has failed");
                }
                Outcome::Failed { kind, reason }
            }
        }
    }

    async fn open(&self, view: &DataView, purpose: DataPurpose) -> Result<OpenData, Error> {
        self.host.open(wanted_data(&self.workload, view, purpose)).await
    }

    /// The host's record alone, which needs no engine.
    async fn open_record(&self) -> Result<OpenData, Error> {
        let (workload, program) = (self.workload.clone(), ProgramSpec::default());
        self.host.open(WantedData { workload, roots: Vec::new(), program, purpose: DataPurpose::Look }).await
    }

    async fn call(&self, site: &mut Site, job: Job, view: Option<&DataView>) -> Result<Option<Record>, Error> {
        use DataPurpose::{Discard, Look, Receive};
        let record = match (job, view) {
            (Job::Found { since }, Some(view)) => {
                site.found(&self.open(view, Look).await?.files, view.added.0, since).await
            }
            (Job::TakeOver { of, since }, Some(view)) => {
                site.take_over(&self.open(view, Look).await?.files, of_copier(of), since).await
            }
            (Job::Confirm { term }, Some(view)) => site.confirm(&self.open(view, Look).await?.files, term).await,
            (Job::StandBy { term, moved }, Some(view)) => {
                site.stand_by(&self.open(view, Receive).await?.files, view.added.0, term, moved.map(of_copier)).await
            }
            (Job::StepDown { term }, _) => site.step_down(&self.open_record().await?.files, term).await,
            (Job::Discard, Some(view)) => return site.discard(&self.open(view, Discard).await?.files).await,
            (Job::Receive { .. }, Some(view)) => self.receive(site, view).await,
            (Job::Read | Job::Send(_), _) | (_, None) => return site.record(&self.open_record().await?.files).await,
        };
        record.map(Some)
    }

    async fn receive(&self, site: &mut Site, view: &DataView) -> Result<Record, Error> {
        let arrival = self.custody.state().arrival.take();
        let Arrival { mut stream, back } = arrival.ok_or_else(|| Error::Failed("the owner has hung up".to_owned()))?;
        let (received, refusal) = match self.open(view, DataPurpose::Receive).await {
            Ok(open) => (site.receive(&open.files, &mut stream, &open.platform).await, None),
            Err(error) => (Err(error.clone()), Some(error)),
        };
        let _ = back.send((stream, refusal));
        received
    }

    fn ending(
        transfer: Transfer,
        writers: &Writers,
        may_finish: oneshot::Receiver<()>,
        back: Handle<Custodian>,
    ) -> Ending {
        let (Some(id), writers) = (transfer.for_move, writers.clone()) else { return Ending::Freeze };
        let stopped = async move {
            tokio::select! {
                biased;
                () = writers.one_offs_ended() => {}
                () = sleep(&**back.clock(), ONE_OFFS_WAIT) => {
                    return Err("a one-off command of the workload still runs. Move it when that has ended".to_owned());
                }
            }
            let _ = back.send(Event::AwaitsStop);
            may_finish.await.map_err(|_| "the move was given up".to_owned())?;
            writers.stopped().await
        };
        Ending::Move { id: id.0, stopped: Box::pin(stopped) }
    }

    async fn send(
        &self,
        site: &mut Site,
        view: &DataView,
        Transfer { to, term, for_move, is_thorough }: Transfer,
        writers: &Writers,
        ending: Ending,
    ) -> Result<Record, Error> {
        writers.kept().await.map_err(Error::Failed)?;
        let _turn = self.workloads.copy_turns[usize::from(for_move.is_some())].acquire().await;
        let OpenData { files, platform } = self.open(view, DataPurpose::Send).await?;
        let mut stream = self.workloads.replicas.peers.open_copy(view.added, to).await.map_err(Error::Failed)?;
        let (freezer, progress) = (Arc::new(writers.clone()), Arc::clone(&self.custody.state().progress));
        let sending = Sending { term, platform, freezer, max_pause: view.max_pause, is_thorough, ending, progress };
        site.send(&files, &mut stream, sending).await
    }
}
