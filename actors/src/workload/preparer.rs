//! The actor that keeps this host ready to start containers. It runs only on hosts that have a container engine.

use std::{pin::Pin, sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    limits::REASON_BYTES_MAX,
    printable::shortened,
    workload::{
        container::{
            EngineReport, PinnedImage,
            original::{OriginalOrder, OriginalReport},
        },
        preparer::{Duties, Effect, Event, Job, Outcome, Preparer, VolumeClaims},
        view::WorkloadView,
    },
};
use postroad_core::collect::{Collect, StableSort};
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use super::Workloads;
use crate::ports::{
    driver::ContainerDriver,
    engine::{EngineError, EngineErrorKind},
    links::ImagePeers,
    sleep,
};

type Me = Handle<Preparer>;

/// The minimum time between two reactions to engine events, which are frequent on a busy host.
const EVENTS_PAUSE: Duration = Duration::from_secs(1);

/// Executes the preparer's effects.
#[derive(Clone)]
pub(super) struct PreparerHandler {
    pub(super) workloads: Arc<Workloads>,
    pub(super) driver: Arc<dyn ContainerDriver>,
}

fn short(text: &str) -> String {
    shortened(text, REASON_BYTES_MAX)
}

/// The error for a job that belongs to an earlier snapshot. The preparer is about to receive the current snapshot.
fn outdated() -> EngineError {
    EngineError::unavailable("the workload has just changed")
}

impl PreparerHandler {
    async fn run(&self, job: &Job, may_pull: bool) -> Result<Outcome, EngineError> {
        let accepted = self.workloads.node.snapshot().ok_or_else(outdated)?;
        let view = &accepted.content.workloads;
        // Handing adopted containers back to the user needs a pass from the data gate, because they then start and may
        // write the data, either immediately or when the engine next starts.
        let is_being_released = |workload| {
            view.originals
                .get(workload)
                .is_some_and(|original| matches!(original.order, OriginalOrder::GiveBack { .. }))
        };
        let _pass = match job {
            Job::Original { workload, .. } if is_being_released(workload) => {
                Some(self.workloads.replicas.check_and_pass(workload).await.map_err(EngineError::unavailable)?)
            }
            _ => None,
        };
        // A pull may take minutes, and must not keep a whole snapshot alive.
        let work: Pin<Box<dyn Future<Output = _> + Send + '_>> = match job {
            Job::Engine => Box::pin(self.query_engine()),
            Job::Original { workload, added } => Box::pin(self.tend(view, workload, *added)?),
            Job::Revision { workload, added, number } => {
                let known = view.preparations.get(workload).filter(|known| known.added == *added);
                let program = known.and_then(|known| known.revisions.get(number)).ok_or_else(outdated)?;
                let preparation = self.workloads.replicas.preparation(view, workload, program, may_pull);
                let preparing = self.driver.prepare(preparation.map_err(EngineError::unavailable)?);
                Box::pin(async move {
                    match preparing.await {
                        Err(error) if error.kind == EngineErrorKind::Missing && !may_pull => Ok(Outcome::Lacking),
                        result => result.map(|()| Outcome::Done),
                    }
                })
            }
            Job::Mirror { workload, added } => {
                let known = view.preparations.get(workload).filter(|known| known.added == *added);
                let images = known.ok_or_else(outdated)?.mirrored.iter().cloned().collect();
                Box::pin(self.mirror(images, may_pull.then(|| self.workloads.replicas.image_peers(workload))))
            }
            Job::CleanUp => {
                let images = view.preparations.values().flat_map(|known| known.images.iter().cloned()).collect_set();
                // The adopted containers of a removed workload are released only after its replica has stopped.
                let originals = view.originals.keys().cloned().chain(self.workloads.replicas.running()).collect_set();
                // Keep the persistent containers of workloads that are placed here, which includes stopped workloads.
                // Spares are excluded, because they have a placement but run nothing.
                let placed = view.placements.iter().filter(|(_, placement)| placement.spare.is_none());
                let removing = self.driver.remove_lasting(placed.map(|(name, _)| name.clone()).collect_set());
                let cleaning = self.driver.clean_up(images, originals);
                let current = view.preparations.iter().filter(|(_, preparation)| !preparation.is_former_host);
                let hosted =
                    current.map(|(name, _)| name.clone()).chain(self.workloads.replicas.running()).collect_set();
                let unblocking = self.driver.engine().foreign().map(|engine| engine.release_others(hosted));
                // Containers are removed before the images that they use.
                let cleaning = async move {
                    let cleaned = removing.await.and(cleaning.await);
                    let Some(unblocking) = unblocking else { return cleaned };
                    cleaned.and(unblocking.await)
                };
                let claims = VolumeClaims::from_view(view);
                if claims.is_empty() {
                    let releasing = self.driver.engine().keep_volumes(claims);
                    Box::pin(async move { releasing.await.and(cleaning.await).map(|()| Outcome::Done) })
                } else {
                    Box::pin(async move { cleaning.await.map(|()| Outcome::Done) })
                }
            }
            Job::HoldVolumes => {
                let holding = self.driver.engine().keep_volumes(VolumeClaims::from_view(view));
                Box::pin(async move { holding.await.map(|()| Outcome::Done) })
            }
        };
        drop(accepted);
        work.await
    }

    /// Fetches the images that are missing. An image that cannot be fetched does not hold up the others.
    async fn mirror(
        &self,
        mut images: Vec<PinnedImage>,
        peers: Option<Arc<dyn ImagePeers>>,
    ) -> Result<Outcome, EngineError> {
        // The containerd store leaves a pulled image incomplete if another host has already sent one of its layers.
        images.stable_sort_by_key(|image| image.upstream.is_none());
        let mut result = Ok(Outcome::Done);
        for image in images {
            let fetching = self.driver.engine().fetch_image(image, peers.clone());
            match fetching.await {
                Err(error) if error.kind == EngineErrorKind::Missing && peers.is_none() => return Ok(Outcome::Lacking),
                Err(error) => result = Err(error),
                Ok(()) => {}
            }
        }
        result
    }

    async fn query_engine(&self) -> Result<Outcome, EngineError> {
        let pending_request = self.driver.engine().info();
        let info = pending_request.await?;
        let problem = self.driver.obstacle().map(|obstacle| short(&obstacle));
        Ok(Outcome::Engine(EngineReport { version: short(&info.version), platform: short(&info.platform), problem }))
    }

    fn tend(
        &self,
        view: &WorkloadView,
        workload: &Name,
        added: Version,
    ) -> Result<impl Future<Output = Result<Outcome, EngineError>> + Send + use<>, EngineError> {
        let original = view.originals.get(workload).filter(|original| original.added == added).ok_or_else(outdated)?;
        if matches!(original.order, OriginalOrder::GiveBack { .. }) && self.workloads.replicas.stop_clones(workload) {
            return Err(EngineError::unavailable("its clone is stopping"));
        }
        let reconciling = self.driver.tend(workload, original.clone());
        Ok(async move {
            let report = reconciling.await?;
            Ok(Outcome::Original(OriginalReport { problem: report.problem.as_deref().map(short), ..report }))
        })
    }

    fn begin(&self, job: Job, may_pull: bool, me: &Me) {
        let handler = self.clone();
        let back = me.clone();
        me.spawn(async move {
            let outcome = handler.run(&job, may_pull).await.unwrap_or_else(|error| {
                // The errors of the other jobs appear in the reports.
                if job == Job::CleanUp && !error.is_transient() {
                    tracing::warn!(%error, "failed to remove unused containers or images");
                }
                if job == Job::HoldVolumes && !error.is_transient() {
                    tracing::warn!(%error, "workload volumes are not protected from docker system prune");
                }
                if let Job::Mirror { workload, .. } = &job {
                    tracing::info!(%workload, %error, "could not fetch an image that a rollback may need");
                }
                tracing::debug!(?job, %error, "preparer job failed");
                let reason = short(&error.message);
                if error.is_transient() { Outcome::Delayed { reason } } else { Outcome::Failed { reason } }
            });
            let _ = back.send(Event::Ended { job, outcome });
        });
    }

    fn watch_engine(&self, me: &Me) {
        let engine = self.driver.engine();
        let node = Arc::clone(&self.workloads.node);
        let back = me.clone();
        me.spawn(async move {
            let mut changed = engine.changed();
            loop {
                changed.await;
                // Subscribe again before the event causes an inspection, so that no later change is missed.
                changed = engine.changed();
                let _ = back.send(Event::EngineChanged);
                sleep(&*node.clock, EVENTS_PAUSE).await;
            }
        });
    }
}

impl EffectHandler<Preparer> for PreparerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Begin { job, may_pull } => self.begin(job, may_pull, me),
            Effect::Report { findings } => {
                let had = self.workloads.replicas.findings();
                let has = &findings.engine.problem;
                match has {
                    _ if *has == had.engine.problem => {}
                    Some(problem) => tracing::warn!(problem, "no container can start on this host"),
                    None => tracing::info!("containers can start on this host again"),
                }
                self.workloads.replicas.set_findings(*findings);
                self.workloads.report_soon.notify_waiters();
            }
            Effect::WakeAt { at } => me.set_timer(at, 0, Event::Timer),
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        self.watch_engine(me);
        let accepted = self.workloads.node.snapshot()?;
        let duties = Duties::of(&accepted.content.workloads, self.workloads.replicas.is_host());
        Some(Event::Changed { duties: Box::new(duties) })
    }
}
