//! The actor that looks after the data of one workload on this host.
//!
//! - `jobs`: its calls of the copier
//! - `writers`: how the processes that write the data are frozen for a copy, and awaited for a move

mod jobs;
mod writers;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use postroad_cluster::{
    id::Name,
    workload::{
        data::{
            ChangeStep, DataReport, DataTrouble, TroubleKind,
            custodian::{Custodian, Effect, Event, Standing},
        },
        view::WorkloadView,
    },
};
use postroad_copier::Error;
use postroad_core::collect::Collect;
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use tokio::sync::oneshot;

use self::jobs::Worker;
use super::{
    Workloads,
    replicas::{Arrival, Custody, added},
};
use crate::ports::data::DataHost;

type Me = Handle<Custodian>;

/// Carries out the effects of a custodian.
pub(super) struct CustodianHandler {
    worker: Worker,
    /// The present job is broken off when this is dropped.
    wanted: Option<oneshot::Sender<()>>,
    finish: Option<oneshot::Sender<()>>,
}

impl CustodianHandler {
    pub(super) fn begin(
        workloads: &Arc<Workloads>,
        workload: &Name,
        host: &Arc<dyn DataHost>,
        custody: &Arc<Custody>,
    ) -> (Custodian, Self) {
        custody.state().standing = Standing::default();
        let worker = Worker {
            workloads: Arc::clone(workloads),
            workload: workload.clone(),
            host: Arc::clone(host),
            custody: Arc::clone(custody),
        };
        (Custodian::new(workloads.node.me), Self { worker, wanted: None, finish: None })
    }

    /// Tells the actor of each view once that is on the node's disk.
    fn follow_views(&self, me: &Me) {
        let (node, workload, back) =
            (Arc::clone(&self.worker.workloads.node), self.worker.workload.clone(), me.clone());
        me.spawn(async move {
            let mut told = None;
            loop {
                let (accepted, stored) = (node.next_snapshot(), node.next_stored_snapshot());
                let view = node.snapshot().and_then(|it| it.content.workloads.data.get(&workload).cloned());
                let is_stored = view.as_ref().is_none_or(|view| view.revision <= node.stored_version().0);
                if is_stored && told.as_ref() != Some(&view) {
                    let _ = back.send(Event::Changed { view: view.clone().map(Box::new) });
                    told = Some(view);
                }
                tokio::select! {
                    biased;
                    () = accepted => {}
                    () = stored, if !is_stored => {}
                }
            }
        });
    }

    fn publish(&self, standing: Standing, is_news: bool) {
        let Worker { workloads, workload, custody, .. } = &self.worker;
        custody.state().standing = standing;
        if is_news {
            workloads.replicas.inform_starter(workload);
            workloads.replicas.inform_checker(workload);
            workloads.report_soon.notify_waiters();
        }
    }

    fn refuse(&self, DataTrouble { kind, reason, .. }: DataTrouble) {
        let (arrival, record) = {
            let mut state = self.worker.custody.state();
            (state.arrival.take(), state.standing.record)
        };
        let why = match kind {
            TroubleKind::Superseded => Error::Superseded(record.map_or(0, |record| record.term)),
            // To the owner, `Lost` would mean its own data.
            TroubleKind::Lost | TroubleKind::Occupied => Error::Occupied(reason),
            TroubleKind::Unsound => Error::Unsound(reason),
            TroubleKind::NoRoom => Error::NoRoom(reason),
            TroubleKind::PauseTooShort | TroubleKind::Failed => Error::Failed(reason),
        };
        if let Some(Arrival { stream, back }) = arrival {
            let _ = back.send((stream, Some(why)));
        }
    }
}

impl EffectHandler<Custodian> for CustodianHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Begin { job, view } => {
                let ((wanted, unwanted), (finish, may_finish)) = (oneshot::channel(), oneshot::channel());
                (self.wanted, self.finish) = (Some(wanted), Some(finish));
                self.worker.custody.state().progress = Arc::default();
                let (worker, back) = (self.worker.clone(), me.clone());
                me.spawn_on(&self.worker.workloads.node.io_runtime, async move {
                    let outcome = worker.run(job, view, (unwanted, may_finish), &back).await;
                    let _ = back.send(Event::Ended { outcome });
                });
            }
            Effect::Cancel => self.wanted = None,
            Effect::Finish => _ = self.finish.take().map(|finish| finish.send(())),
            Effect::Refuse { trouble } => self.refuse(trouble),
            Effect::Publish { standing, is_news } => self.publish(*standing, is_news),
            Effect::WakeAt { at: Some(at) } => me.set_timer(at, 0, Event::Timer),
            Effect::WakeAt { at: None } => me.cancel_timer(0),
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        self.follow_views(me);
        // The record is read also while no view can be stored.
        Some(Event::Timer)
    }
}

impl Workloads {
    /// The data that needs a custodian: the node has a view of it, or a record that may forbid a start.
    pub(super) fn kept_data(&self, view: &WorkloadView) -> BTreeMap<Name, Arc<Custody>> {
        let seen = view.data.keys().filter_map(|workload| Some((workload.clone(), self.replicas.custody(workload)?)));
        let recorded = self.replicas.custodies().into_iter().filter(|(workload, _)| added(view, workload).is_some());
        seen.chain(recorded).collect_map()
    }

    pub(super) fn data_reports(&self) -> BTreeMap<Name, DataReport> {
        let Some(accepted) = self.node.snapshot() else { return BTreeMap::new() };
        let view = &accepted.content.workloads;
        let reports = self.replicas.custodies().into_iter().filter_map(|(workload, custody)| {
            let of = (self.node.me, added(view, &workload)?, view.data.get(&workload));
            let state = custody.state();
            let mut report = state.standing.report(of, self.node.now(), self.node.wall())?;
            if let Some(sending) = &mut report.sending {
                sending.total_bytes = state.progress.total.load(Ordering::Relaxed);
                sending.read_bytes = state.progress.read.load(Ordering::Relaxed);
                sending.sent_bytes = state.progress.sent.load(Ordering::Relaxed);
            }
            Some((workload, report))
        });
        reports.collect_map()
    }

    /// A workload that is stopped for a move, and whose rest this host is sending or taking.
    pub(super) fn stopped_for_move(&self) -> Option<Name> {
        let accepted = self.node.snapshot()?;
        let is_busy = |workload: &Name| self.replicas.custody(workload).is_some_and(|it| it.site.try_lock().is_err());
        let mut all = accepted.content.workloads.data.iter();
        let stopped = all.find(|(workload, view)| {
            view.ownership.change.is_some_and(|change| change.step == ChangeStep::Stopping) && is_busy(workload)
        });
        stopped.map(|(workload, _)| workload.clone())
    }

    /// A workload that a copy keeps frozen.
    pub(super) fn paused(&self) -> Option<Name> {
        let mut all = self.replicas.custodies().into_iter();
        all.find(|(_, custody)| custody.state().paused_until > self.node.now()).map(|(workload, _)| workload)
    }
}
