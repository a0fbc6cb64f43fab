//! The keeper of a simulated process, which runs the real keeper's logic.

use postroad_actors::ports::replica::StopKill;
use postroad_cluster::{
    id::Name,
    workload::lease::{
        claimant::Cause,
        keeper::{Effect, Event, Keeper, Order, Phase},
    },
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::{Clock as _, MonotonicTime},
};
use tokio::sync::mpsc;

use super::{Defect, ENDS_AFTER, Signal, SimReplica, SimReplicaRunner, lock};

impl SimReplicaRunner {
    /// The keeper's process.
    pub(super) async fn keep(
        self,
        workload: Name,
        replica: SimReplica,
        mut keeper: Keeper,
        mut heard: mpsc::UnboundedReceiver<Signal>,
    ) {
        let mut due = self.clock.now();
        let mut ends = replica.crashes_at();
        let mut effects = Vec::new();
        let mut was_asked = false;
        let mut kill_timer = keeper.killed_at(due);
        let mut is_suspended = false;
        let mut kill = None;
        let mut is_old = false;
        while self.clock.now() < ends {
            let event = tokio::select! {
                biased;
                signal = heard.recv() => match signal {
                    Some(Signal::Order(Order::Shorten { .. })) if is_old => continue,
                    Some(Signal::Order(order)) => order.into(),
                    Some(Signal::AgeKeeper) => {
                        is_old = true;
                        continue;
                    }
                    Some(Signal::StopKeeper) => {
                        is_suspended = true;
                        was_asked = true;
                        due = MonotonicTime::NEVER;
                        ends = ends.min(kill_timer);
                        continue;
                    }
                    Some(Signal::Exit) | None => break,
                    Some(Signal::Crash) => return,
                },
                () = self.clock.sleep_until(due.min(ends)) => Event::Timer,
            };
            let before = keeper.phase;
            let now = self.clock.now();
            if is_suspended || now >= ends {
                continue;
            }
            keeper.on(Turn { now, ..Turn::default() }, event, &mut effects);
            kill = StopKill::of(before, keeper.phase, now);
            kill_timer = keeper.killed_at(now);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Terminate if replica.defect() == Some(Defect::Hang) => {}
                    Effect::Terminate => {
                        ends = ends.min(now.saturating_add(self.replicas.truth().ends_after.unwrap_or(ENDS_AFTER)));
                    }
                    Effect::Kill => {
                        ends = now;
                        self.replicas.truth().killed += 1;
                    }
                    Effect::WakeAt { at } => due = at,
                    Effect::Confirm(shortened) => {
                        *lock(&replica.0.shortened) = Some(shortened);
                        // From now on, its requests are checked as for any leased replica.
                        let mut lease_ends = lock(&replica.0.lease_ends);
                        if *lease_ends == MonotonicTime::NEVER {
                            *lease_ends = keeper.deadline.ends_from();
                        }
                    }
                }
            }
            was_asked = keeper.phase > Phase::Running;
            if was_asked {
                self.replicas.truth().data.terminate(self.host, &workload);
            }
        }
        self.replicas.truth().data.stop(self.host, &workload);
        self.write(&workload, &replica, if was_asked { "stops" } else { "crashes" });
        self.replicas.truth().running.remove(&(self.host, workload));
        if was_asked {
            replica.end(Cause::Kept, None, kill);
        } else {
            replica.end(Cause::Exited, Some("exit status 1"), None);
        }
    }
}
