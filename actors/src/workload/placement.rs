//! The actor that runs this node's replica of a workload without a lease, or waits as a spare.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::Name,
    workload::{
        lease::keeper::{Deadline, Order},
        limits::{OUTLIVES_INTERVAL, OUTLIVES_NODE, STOP_GRACE},
        placement::{Effect, Event, Former, Placement},
        timeline::takeover_trace,
        view::PlacementView,
    },
};
use postroad_core::{context, time::MonotonicTime, trace::TraceId};
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use super::{Workloads, replicas::RequestedEpoch, spares};
use crate::ports::sleep;

type Me = Handle<Placement>;

/// How long killing a replica may take.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The deadline of a replica without a lease, which only its own node extends.
pub(super) const fn deadline(now: MonotonicTime) -> Deadline {
    Deadline { until: now.saturating_add(OUTLIVES_NODE), grace: STOP_GRACE, kill: KILL_TIMEOUT }
}

/// Executes the placement's effects.
pub(super) struct PlacementHandler {
    workloads: Arc<Workloads>,
    workload: Name,
}

impl PlacementHandler {
    /// Creates a placement from the state on the node's disk. `first` is the view to use if the snapshot has none.
    pub(super) fn begin(
        workloads: &Arc<Workloads>,
        workload: &Name,
        first: &PlacementView,
    ) -> Result<(Placement, Self), String> {
        let view = workloads.placement(workload).unwrap_or_else(|| first.clone());
        let last = RequestedEpoch::load(&workloads.node.store, workload).map_err(|error| error.to_string())?.epoch;
        let former = workloads.replicas.former(workload);
        let former =
            former.map(|former| Former { epoch: former.epoch, version: former.version, stands_by: !former.is_ending });
        Ok((
            Placement { former, is_barred: workloads.replicas.is_barred(workload), ..Placement::new(view, last) },
            Self { workloads: Arc::clone(workloads), workload: workload.clone() },
        ))
    }

    /// Extends the replica's deadline periodically, for as long as this actor runs.
    fn prolong(&self, me: &Me) {
        let workloads = Arc::clone(&self.workloads);
        let workload = self.workload.clone();
        me.spawn(async move {
            loop {
                workloads.replicas.order(&workload, Order::Extend(deadline(workloads.node.now())));
                sleep(&*workloads.node.clock, OUTLIVES_INTERVAL).await;
            }
        });
    }
}

impl EffectHandler<Placement> for PlacementHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        let Self { workloads, workload } = self;
        match effect {
            Effect::Write { epoch, version } => {
                workloads.write_epoch(workload, epoch, version, me, Event::Written { epoch });
            }
            Effect::Start { epoch, replica } => {
                if workloads.replicas.start(workload, epoch, *replica, deadline(workloads.node.now())) {
                    workloads.watch(workload, me, |epoch, _| Event::Gone { epoch });
                } else {
                    let _ = me.send(Event::Gone { epoch });
                }
            }
            Effect::Check { .. } => {}
            Effect::Stop => workloads.replicas.order(workload, Order::Stop),
            Effect::Report => workloads.report_soon.notify_waiters(),
            Effect::TimerAfter { number, after } => me.set_timer_after(after, 0, Event::Timer { number }),
            Effect::SetAside { epoch } => workloads.replicas.set_aside(workload, epoch),
            Effect::Close { epoch } => _ = workloads.replicas.release(workload, epoch),
            Effect::DrainedAfter { epoch, after } => {
                let closed = workloads.replicas.connections_closed_to(workload, epoch);
                me.spawn_for_event(after, Event::Drained { epoch }, async move {
                    closed.await;
                    Event::Drained { epoch }
                });
            }
            Effect::AwaitRound => {
                let node = Arc::clone(&workloads.node);
                let back = me.clone();
                me.spawn(async move {
                    spares::next_round(&node).await;
                    let _ = back.send(Event::RoundDue);
                });
            }
            Effect::AskVoters { voters, request } => {
                let workloads = Arc::clone(workloads);
                let workload = workload.clone();
                let back = me.clone();
                me.spawn_in_trace(async move {
                    let Workloads { node, relays, .. } = &*workloads;
                    let answers = spares::ask_voters(node, &**relays, &workload, &voters, request).await;
                    let _ = back.send(Event::VotersAnswered { answers });
                });
            }
            Effect::SteppedIn { lost } => {
                tracing::warn!(%workload, ?lost, "replacing a lost replica by relay vote because no leader has");
            }
            Effect::StopFormer => {
                if let Some(former) = workloads.replicas.former(workload) {
                    workloads.replicas.stop(workload, &former, Order::Stop);
                }
            }
        }
    }

    fn decision_trace(&self, effects: &[Effect]) -> Option<TraceId> {
        let epoch = effects.iter().find_map(|effect| match effect {
            Effect::Start { epoch, .. } => Some(*epoch),
            // If this event executes a decision of the leader or an operator, it stays in that decision's trace.
            Effect::Write { epoch, .. } if !context::trace_id().is_some_and(TraceId::is_sampled) => Some(*epoch),
            _ => None,
        })?;
        Some(takeover_trace(&self.workload, self.workloads.node.me, epoch))
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        self.prolong(me);
        let Self { workloads, workload } = self;
        workloads.replicas.notify_starter(workload);
        if let Some(former) = workloads.replicas.former(workload) {
            // Set the drain timer again. It was lost when this actor or the worker restarted.
            if former.is_ending {
                let after = workloads.placement(workload).map_or_default(|view| view.drain_time());
                me.set_timer_after(after, 1, Event::Drained { epoch: former.epoch });
            }
            workloads.watch_replica(workload, former, me, |epoch, _| Event::Gone { epoch });
        }
        // A stopping replica has no health checks, so report here that it does not accept connections.
        if let Some(ending) = workloads.replicas.get(workload).filter(|replica| replica.is_ending) {
            let _ = me.send(Event::Checked { epoch: ending.epoch, accepts: false });
        }
        // The replica may predate a restart of this actor or of the node.
        match workloads.watch(workload, me, |epoch, _| Event::Gone { epoch }) {
            Some(epoch) => Some(Event::Found { epoch, version: workloads.replicas.version(workload) }),
            None => Some(Event::Changed { view: Box::new(workloads.placement(workload)?) }),
        }
    }
}
