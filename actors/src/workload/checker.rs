//! The actor that checks the health of this node's replica of one workload, with or without a lease.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::{Name, Version},
    printable::cleaned,
    workload::{
        check::Probe,
        checker::{Checker, Effect, Event, Remedy},
        lease::{Epoch, keeper::Order},
        limits::END_BYTES_MAX,
        placement,
    },
};
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use super::{Workloads, readiness, replicas::RunningReplica};
use crate::addresses;

type Me = Handle<Checker>;

/// Carries out the effects of a checker.
#[derive(Clone)]
pub(super) struct CheckerHandler {
    workloads: Arc<Workloads>,
    workload: Name,
}

impl CheckerHandler {
    pub(super) fn new(workloads: &Arc<Workloads>, workload: &Name) -> Self {
        Self { workloads: Arc::clone(workloads), workload: workload.clone() }
    }

    /// The replica of this epoch, unless it is ending. The checker hears of that a moment later.
    fn replica(&self, epoch: Epoch) -> Option<RunningReplica> {
        self.workloads.replicas.get(&self.workload).filter(|replica| replica.epoch == epoch && !replica.is_ending)
    }

    fn check(&self, epoch: Epoch, probe: Probe, timeout: Duration, me: &Me) {
        let Some(replica) = self.replica(epoch) else { return };
        let (node, back) = (Arc::clone(&self.workloads.node), me.clone());
        let tell = move |result: Result<(), String>| {
            let _ = back.send(Event::Checked { epoch, failure: result.err().map(|why| cleaned(&why, END_BYTES_MAX)) });
        };
        me.spawn(async move {
            match probe {
                Probe::Http(http) => readiness::check(&node, http.port, Some(&http), timeout, tell).await,
                Probe::Tcp { port } => readiness::check(&node, port, None, timeout, tell).await,
                Probe::Command(command) => tell(replica.handle.check(command, timeout).await),
            }
        });
    }

    fn tell(&self, epoch: Epoch, serves: bool) {
        self.workloads.replicas.update(&self.workload, epoch, |replica| replica.serves = serves);
        if let Some(placed) = addresses::placement(&self.workloads.node.registry, &self.workload) {
            let _ = placed.send(placement::Event::Checked { epoch, accepts: serves });
        }
    }

    fn fail(&self, epoch: Epoch, reason: String, remedy: Remedy, me: &Me) {
        let (Some(replica), Self { workloads, workload }) = (self.replica(epoch), self.clone()) else { return };
        tracing::warn!(%workload, epoch = epoch.0, reason, "a replica of the workload is not healthy");
        me.spawn(async move {
            // First, so that the output ends with what led to the failure, and not with the stop.
            workloads.note_failure(&workload, &replica, reason.clone()).await;
            if remedy != Remedy::Wait {
                workloads.replicas.stop_unhealthy(&workload, &replica, &reason, remedy);
            }
        });
    }

    fn reload(&self, epoch: Epoch, order: Version, me: &Me) {
        let (Some(replica), Self { workloads, workload }) = (self.replica(epoch), self.clone()) else { return };
        // A replica of an earlier revision may have no such signal. Its successor starts after the order.
        let Some(signal) = replica.program.settings.reload_signal else { return };
        me.spawn(async move {
            if let Err(error) = replica.handle.reload(signal).await {
                return tracing::warn!(%workload, epoch = epoch.0, error, "a replica of the workload was not reloaded");
            }
            workloads.replicas.update(&workload, epoch, |replica| replica.reloaded = replica.reloaded.max(order));
            workloads.report_soon.notify_waiters();
        });
    }
}

impl EffectHandler<Checker> for CheckerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Check { epoch, probe, timeout } => self.check(epoch, probe, timeout, me),
            Effect::Tell { epoch, serves } => self.tell(epoch, serves),
            Effect::Fail { epoch, reason, remedy } => self.fail(epoch, reason, remedy, me),
            Effect::Stop { epoch } => {
                if let Some(replica) = self.replica(epoch) {
                    self.workloads.replicas.stop(&self.workload, &replica, Order::Stop);
                }
            }
            Effect::Reload { epoch, order } => self.reload(epoch, order, me),
            Effect::Report { epoch, health, is_news } => {
                self.workloads.replicas.update(&self.workload, epoch, |replica| replica.health = health);
                if is_news {
                    self.workloads.report_soon.notify_waiters();
                }
            }
            Effect::TimerAfter { number, after } => me.set_timer_after(after, 0, Event::Timer { number }),
        }
    }

    fn on_start(&mut self, _me: &Me) -> Option<Event> {
        Some(Event::Changed { replica: self.workloads.replicas.watched(&self.workload) })
    }
}
