//! The life cycle of a simulated replica: its keeper (a watchdog process), and the kernel timer that kills a frozen
//! keeper.

use std::time::Duration;

use postroad_cluster::workload::lease::{
    Epoch,
    claimant::{self, Cause},
    keeper::{self, Deadline, Keeper},
};
use postroad_core::{behavior::Behavior as _, time::MonotonicTime};
use rand::RngExt as _;

use super::{
    Defect,
    world::{MS, Work, World},
};

impl World {
    pub(super) fn launch(&mut self, node: usize, epoch: Epoch, mut deadline: Deadline) {
        let now = self.clock(self.nodes[node].machine);
        if self.nodes[node].replica.as_ref().is_none_or(|replica| replica.epoch != epoch) {
            return;
        }
        if self.plan.defect == Some(Defect::StopBegunLate) {
            deadline.until = deadline.until.saturating_add(deadline.grace + deadline.kill);
        }
        let keeper = Keeper::new(now, deadline);
        if keeper.is_none() {
            self.nodes[node].replica = None;
            return self.send_to_agent(node, claimant::Event::Gone { epoch, cause: Cause::Kept });
        }
        self.outcome.starts += 1;
        self.check_start(node, epoch);
        if let Some(replica) = &mut self.nodes[node].replica {
            replica.keeper = keeper;
        }
        // Some stops outlast two changes of the voters.
        let longest = if self.rng.random_bool(0.2) { 60_000 } else { 6_000 };
        let timeout = Duration::from_nanos(self.below_ms(longest));
        self.keeper(node, epoch, None, keeper::Event::StopTimeoutSet { timeout });
    }

    pub(super) fn keeper(&mut self, node: usize, epoch: Epoch, timer: Option<u64>, mut event: keeper::Event) {
        let machine = self.nodes[node].machine;
        let mut turn = self.turn(machine);
        if self.plan.defect == Some(Defect::WallClock) {
            turn.now = MonotonicTime(turn.now.0.saturating_sub(self.chaos.wall_error));
        }
        let Some(replica) = self.nodes[node].replica.as_mut().filter(|replica| replica.epoch == epoch) else { return };
        if let Some(backlog) = &mut replica.backlog {
            return backlog.push(Work::Keeper { node, epoch, timer, event });
        }
        let is_old = timer.is_some_and(|timer| timer != replica.timer);
        let skips_keeper_timer = self.plan.defect == Some(Defect::NoKeeper) && event == keeper::Event::Timer;
        if is_old || skips_keeper_timer {
            return;
        }
        let Some(keeper) = replica.keeper.as_mut() else { return };
        if let (Some(Defect::StopBegunLate), keeper::Event::Extended { deadline }) = (self.plan.defect, &mut event) {
            deadline.until = deadline.until.saturating_add(deadline.grace + deadline.kill);
        }
        let mut effects = Vec::new();
        keeper.on(turn, event, &mut effects);
        if let (Some(Defect::StopOutlastsLease), keeper::Phase::Stopping { by, .. }) = (self.plan.defect, keeper.phase)
        {
            keeper.deadline.until = keeper.deadline.until.max(by);
        }
        replica.kill_timer = keeper.killed_at(turn.now);
        for effect in effects {
            let Some(replica) = &mut self.nodes[node].replica else { return };
            match effect {
                keeper::Effect::Terminate if replica.stops_gracefully => {
                    let after = self.below_ms(3_000);
                    self.plan_on(machine, after, Work::Exit { node, epoch });
                }
                keeper::Effect::Kill if !replica.is_dying => {
                    replica.is_dying = true;
                    let after = self.below_ms(150);
                    self.plan_on(machine, after, Work::Exit { node, epoch });
                }
                keeper::Effect::WakeAt { at } => {
                    replica.timer += 1;
                    let timer = Some(replica.timer);
                    let late = self.below_ms(20);
                    let at = MonotonicTime(at.0.saturating_add(self.wall_error()));
                    let after =
                        self.machines[machine].clock.when(at).saturating_sub(self.now).min(3_600_000 * MS) + late;
                    self.plan_on(machine, after, Work::Keeper { node, epoch, timer, event: keeper::Event::Timer });
                }
                keeper::Effect::Terminate | keeper::Effect::Kill | keeper::Effect::Confirm(_) => {}
            }
        }
    }

    /// Sends SIGSTOP to a replica's keeper, or SIGCONT if it is already stopped.
    pub(super) fn stop_or_continue_keeper(&mut self, node: usize) {
        let machine = self.nodes[node].machine;
        let Some(replica) = self.nodes[node].replica.as_mut().filter(|replica| replica.runs()) else { return };
        if let Some(backlog) = replica.backlog.take() {
            for work in backlog {
                self.plan_on(machine, 0, work);
            }
            return;
        }
        replica.backlog = Some(Vec::new());
        let epoch = replica.epoch;
        self.plan_on(machine, 0, Work::KillTimer { node, epoch });
    }

    /// Checks the kill timer of a stopped keeper. Running keepers always rearm their timers in time.
    pub(super) fn kill_timer(&mut self, node: usize, epoch: Epoch) {
        let machine = self.nodes[node].machine;
        let stopped =
            self.nodes[node].replica.as_ref().filter(|replica| replica.epoch == epoch && replica.backlog.is_some());
        let Some(at) = stopped.map(|replica| replica.kill_timer) else { return };
        if self.clock(machine) < at {
            // The clock may change its speed meanwhile.
            let after = self.machines[machine].clock.when(at).saturating_sub(self.now).min(500 * MS);
            self.plan_on(machine, after, Work::KillTimer { node, epoch });
        } else if self.plan.defect != Some(Defect::NoKillTimer) {
            let after = self.below_ms(150);
            self.plan_on(machine, after, Work::Exit { node, epoch });
        }
    }

    fn wall_error(&self) -> u64 {
        if self.plan.defect == Some(Defect::WallClock) { self.chaos.wall_error } else { 0 }
    }

    /// Removes a replica whose processes have all exited, for any reason.
    pub(super) fn exit(&mut self, node: usize, epoch: Epoch) {
        let Some(replica) = self.nodes[node].replica.take_if(|replica| replica.epoch == epoch) else { return };
        let was_asked = replica.keeper.is_some_and(|keeper| keeper.phase > keeper::Phase::Running);
        let cause = if was_asked || replica.backlog.is_some() { Cause::Kept } else { Cause::Exited };
        self.send_to_agent(node, claimant::Event::Gone { epoch, cause });
    }
}
