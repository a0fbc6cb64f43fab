//! Tracks the health of a node's replica of one workload, with or without a lease (AV-30, AV-31).
//!
//! A replica receives traffic once it passes a check. It is stopped if it fails several consecutive checks, or passes
//! none within its start period. A replica whose revision is on trial is checked every second until the revision is
//! proven.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, Turn},
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

pub use self::{
    event::{Effect, Event, Remedy, Watched},
    progress::Progress,
};
use super::{
    check_plan::{PERIOD_SECONDS_MAX, Probe, START_PERIOD_SECONDS},
    report::ReplicaHealth,
};
use crate::{id::Version, workload::lease::Epoch};

mod event;
mod progress;

/// The check interval for a replica that has just started. It increases by this amount every ten seconds, up to
/// [`START_INTERVAL_MAX`].
const START_INTERVAL: Duration = Duration::from_millis(250);
const START_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The maximum check interval for a replica on trial. With the default threshold and timeout, a replica is declared
/// unhealthy at most 3 s after its first failed check, which leaves 2 s to start the rollback.
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive checks that a replica must pass if its predecessor was unhealthy (AV-31).
const PASSES_TO_RECOVER: u32 = 2;

/// How long a strict replica drains before it is stopped for an update, so that in-flight requests complete. The time
/// is short because no other replica serves in the meantime.
const STRICT_DRAIN: Duration = Duration::from_millis(500);

/// How long to wait for the engine to start a strict replica that another node could run. Most engines restart faster.
const ENGINE_START_WAIT: Duration = Duration::from_secs(20);

/// The check interval for a replica that is not healthy yet, while the engine is unresponsive.
const NO_RESPONSE_INTERVAL: Duration = Duration::from_secs(1);

/// The health of a node's replicas of one workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Checker {
    /// The current replica.
    pub watch: Option<Watch>,
    /// The outcomes of the previous replicas.
    pub earlier: Earlier,
    /// The number of the latest timer. Earlier timers are ignored.
    pub timer: u64,
}

/// The outcomes of a version's replicas since the last healthy replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Earlier {
    pub version: Version,
    /// The number of replicas that exceeded their start period.
    pub late: u32,
    /// Whether any replica became unhealthy.
    pub was_unhealthy: bool,
}

/// A replica and the results of its checks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Watch {
    pub replica: Watched,
    pub stage: Stage,
    /// When the replica was started or found. Once it is healthy, the time at which it became healthy.
    pub since: MonotonicTime,
    /// The number of consecutive checks that contradict the stage: passes before the replica is healthy, and failures
    /// after.
    pub streak: u32,
    /// Why the latest check failed, if it did.
    pub failed_check: Option<String>,
    /// Whether a check is in progress.
    pub is_checking: bool,
    /// The latest reload order that was forwarded.
    pub reload_sent: Version,
    /// When the engine began to delay the replica's start.
    pub delayed_since: Option<MonotonicTime>,
}

/// The stage of a replica, from its start to its stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The replica was already running when the node started. It keeps receiving traffic unless its first check fails.
    Found,
    /// It has not passed its check yet.
    Starting,
    /// The start period has expired, but the replica is left running because it cannot move elsewhere.
    Late,
    Healthy {
        since: WallTime,
        has_proved: bool,
    },
    /// The replica receives no new traffic and is about to be replaced.
    Draining,
    /// It is being stopped.
    Ending,
}

impl Watch {
    fn serves(&self) -> bool {
        match self.stage {
            Stage::Found | Stage::Healthy { .. } => true,
            // If the only replica's check is just a TCP connect, let clients try before the check has passed. A
            // client's connection tests the same thing, and a waiting client retries sooner than the checker does.
            Stage::Starting | Stage::Late => {
                let probe = self.replica.check.as_ref().map(|check| &check.probe);
                self.replica.has_lease && matches!(probe, Some(Probe::Tcp { .. }))
            }
            Stage::Draining | Stage::Ending => false,
        }
    }

    /// The part of the health state whose changes are reported immediately.
    const fn urgent_state(&self) -> (Epoch, Stage, bool) {
        (self.replica.epoch, self.stage, self.failed_check.is_some())
    }
}

impl Checker {
    /// The health of the current replica, unless it is being stopped.
    #[must_use]
    pub fn health(&self) -> Option<ReplicaHealth> {
        let watch = self.watch.as_ref()?;
        let (healthy_since, has_proved) = match watch.stage {
            Stage::Healthy { since, has_proved } => (Some(since), has_proved),
            Stage::Found | Stage::Starting | Stage::Late => (None, false),
            Stage::Draining | Stage::Ending => return None,
        };
        let Watched { version, reloaded, .. } = watch.replica;
        let failed_check = watch.failed_check.clone();
        Some(ReplicaHealth { version, healthy_since, has_proved, failed_check, reloaded, ..ReplicaHealth::default() })
    }

    fn verdict(&self) -> Option<(Epoch, bool)> {
        self.watch.as_ref().map(|watch| (watch.replica.epoch, watch.serves()))
    }

    fn wake_after(&mut self, after: Duration, effects: &mut Vec<Effect>) {
        self.timer += 1;
        effects.push(Effect::TimerAfter { number: self.timer, after });
    }

    fn update_replica(&mut self, turn: Turn, replica: Watched, effects: &mut Vec<Effect>) {
        let is_same = |watch: &&mut Watch| (watch.replica.epoch, watch.replica.run) == (replica.epoch, replica.run);
        let is_due = if let Some(watch) = self.watch.as_mut().filter(is_same) {
            let before = core::mem::replace(&mut watch.replica, replica);
            before.check != watch.replica.check || before.prove_after != watch.replica.prove_after
        } else {
            self.start_watch(turn.now, replica);
            true
        };
        let Some(watch) = &mut self.watch else { return };
        match watch.stage {
            Stage::Draining | Stage::Ending => {}
            Stage::Found | Stage::Healthy { .. } if watch.replica.is_outdated && watch.replica.check.is_some() => {
                watch.stage = Stage::Draining;
                self.wake_after(STRICT_DRAIN, effects);
            }
            _ if watch.replica.is_outdated => {
                watch.stage = Stage::Ending;
                effects.push(Effect::Stop { epoch: watch.replica.epoch });
            }
            _ if is_due => self.check(turn, effects),
            _ => {}
        }
    }

    fn start_watch(&mut self, now: MonotonicTime, replica: Watched) {
        if self.earlier.version != replica.version {
            self.earlier = Earlier { version: replica.version, ..Earlier::default() };
        }
        let stage = if replica.is_found { Stage::Found } else { Stage::Starting };
        let reload_sent = replica.reloaded;
        self.watch = Some(Watch {
            replica,
            stage,
            since: now,
            streak: 0,
            failed_check: None,
            is_checking: false,
            reload_sent,
            delayed_since: None,
        });
    }

    fn check(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let Some(watch) = self.watch.as_mut().filter(|watch| !watch.is_checking) else { return };
        self.timer += 1;
        let Some(check) = &watch.replica.check else { return self.record_pass(turn, effects) };
        watch.is_checking = true;
        effects.push(Effect::Check { epoch: watch.replica.epoch, probe: check.probe.clone(), timeout: check.timeout });
    }

    fn record_pass(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let Some(watch) = &mut self.watch else { return };
        watch.failed_check = None;
        if !matches!(watch.stage, Stage::Healthy { .. }) {
            watch.streak += 1;
            if self.earlier.was_unhealthy && watch.replica.check.is_some() && watch.streak < PASSES_TO_RECOVER {
                return self.wake_after(START_INTERVAL, effects);
            }
            watch.stage = Stage::Healthy { since: turn.wall, has_proved: false };
            watch.since = turn.now;
            self.earlier.late = 0;
            self.earlier.was_unhealthy = false;
        }
        watch.streak = 0;
        if let (Stage::Healthy { has_proved, .. }, Some(after)) = (&mut watch.stage, watch.replica.prove_after) {
            *has_proved |= turn.now.duration_since(watch.since) >= after;
        }
        self.schedule_next_check(turn.now, effects);
    }

    /// Sets the timer for a healthy replica's next check, or for the end of its trial if it has no check.
    fn schedule_next_check(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let Some(watch) = &self.watch else { return };
        let is_unproved = matches!(watch.stage, Stage::Healthy { has_proved: false, .. });
        let trial = if is_unproved { watch.replica.prove_after } else { None };
        let after = match (&watch.replica.check, trial) {
            (Some(check), Some(_)) => check.interval.min(TRIAL_INTERVAL),
            (Some(check), None) => check.interval,
            (None, Some(trial)) => trial.saturating_sub(now.duration_since(watch.since)),
            (None, None) => return,
        };
        self.wake_after(after, effects);
    }

    fn record_failure(&mut self, now: MonotonicTime, why: String, effects: &mut Vec<Effect>) {
        let Some(watch) = &mut self.watch else { return };
        let reason = format!("it failed its health check: {why}");
        watch.failed_check = Some(why);
        if !matches!(watch.stage, Stage::Healthy { .. }) {
            return self.record_startup_failure(now, effects);
        }
        watch.streak += 1;
        if watch.replica.check.as_ref().is_none_or(|check| watch.streak < check.threshold) {
            return self.schedule_next_check(now, effects);
        }
        watch.stage = Stage::Ending;
        self.earlier.was_unhealthy = true;
        effects.push(Effect::Fail { epoch: watch.replica.epoch, reason, remedy: Remedy::Restart });
    }

    fn record_startup_failure(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let Some(watch) = &mut self.watch else { return };
        let chosen = watch.replica.check.as_ref().and_then(|check| check.start_period);
        // The default period doubles each time a replica exceeds it, so that a program that is merely slow does not
        // move between nodes forever.
        let default = (START_PERIOD_SECONDS << self.earlier.late.min(5)).min(PERIOD_SECONDS_MAX);
        let period = chosen.unwrap_or_else(|| Duration::from_secs(default.into()));
        let waited = now.duration_since(watch.since);
        let remedy = match (watch.replica.may_move, chosen) {
            // Keep an adopted container running. It may have been serving all along, and a replacement would fail the
            // same check.
            _ if watch.replica.is_adopted => Remedy::Wait,
            (true, _) => Remedy::Move,
            (false, Some(_)) => Remedy::Restart,
            (false, None) => Remedy::Wait,
        };
        let stage = match remedy {
            _ if waited < period => Stage::Starting,
            Remedy::Wait => Stage::Late,
            Remedy::Move | Remedy::Restart => Stage::Ending,
        };
        if stage != Stage::Starting && stage != watch.stage {
            let why = watch.failed_check.as_deref().unwrap_or_default();
            let reason = format!("it was not healthy within its start period of {} s: {why}", period.as_secs());
            effects.push(Effect::Fail { epoch: watch.replica.epoch, reason, remedy });
        }
        watch.stage = stage;
        watch.streak = 0;
        if stage == Stage::Ending {
            self.earlier.late = self.earlier.late.saturating_add(1);
            return;
        }
        let tens = u32::try_from(waited.as_secs() / 10).unwrap_or(u32::MAX);
        self.wake_after(START_INTERVAL.saturating_mul(tens.saturating_add(1)).min(START_INTERVAL_MAX), effects);
    }

    fn record_result(&mut self, turn: Turn, epoch: Epoch, failure: Option<String>, effects: &mut Vec<Effect>) {
        let Some(watch) = self.watch.as_mut().filter(|watch| watch.replica.epoch == epoch) else { return };
        watch.is_checking = false;
        match failure {
            _ if matches!(watch.stage, Stage::Draining | Stage::Ending) => {}
            Some(why) if watch.replica.check.is_some() => self.record_failure(turn.now, why, effects),
            // The check passed, or it has since been removed, in which case its failure is ignored.
            _ => self.record_pass(turn, effects),
        }
    }

    /// Handles a check that got no response from the engine. That reveals nothing about the program, so the replica
    /// neither fails nor is proven (AV-33).
    fn record_unresponsive_engine(
        &mut self,
        turn: Turn,
        epoch: Epoch,
        reason: String,
        is_started: bool,
        effects: &mut Vec<Effect>,
    ) {
        let Some(watch) = self.watch.as_mut().filter(|watch| watch.replica.epoch == epoch) else { return };
        watch.is_checking = false;
        match watch.stage {
            Stage::Draining | Stage::Ending => return,
            Stage::Found if is_started => return self.record_pass(turn, effects),
            Stage::Healthy { .. } => {
                watch.failed_check = Some(reason);
                return self.schedule_next_check(turn.now, effects);
            }
            Stage::Found | Stage::Starting => {
                watch.stage = Stage::Starting;
                watch.since = turn.now;
            }
            Stage::Late => {}
        }
        watch.delayed_since = (!is_started).then(|| watch.delayed_since.unwrap_or(turn.now));
        let has_waited = watch.delayed_since.is_some_and(|since| turn.now.duration_since(since) >= ENGINE_START_WAIT);
        if has_waited && watch.replica.may_move {
            watch.stage = Stage::Ending;
            return effects.push(Effect::GiveWay { epoch, reason });
        }
        watch.failed_check = Some(reason);
        self.wake_after(NO_RESPONSE_INTERVAL, effects);
    }

    /// Handles a check that is waiting for a Compose project's own startup order and health checks. The start period
    /// begins only after those waits are over.
    fn record_wait(&mut self, turn: Turn, epoch: Epoch, reason: String, effects: &mut Vec<Effect>) {
        let Some(watch) = self.watch.as_mut().filter(|watch| watch.replica.epoch == epoch) else { return };
        match watch.stage {
            Stage::Found | Stage::Starting => {
                watch.stage = Stage::Starting;
                watch.since = turn.now;
            }
            _ => return self.record_result(turn, epoch, Some(reason), effects),
        }
        watch.is_checking = false;
        watch.failed_check = Some(reason);
        self.wake_after(START_INTERVAL, effects);
    }

    fn on_timer(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let Some(watch) = &mut self.watch else { return };
        match watch.stage {
            Stage::Draining => {
                watch.stage = Stage::Ending;
                effects.push(Effect::Stop { epoch: watch.replica.epoch });
            }
            Stage::Ending => {}
            _ => self.check(turn, effects),
        }
    }

    /// Forwards a reload order once the replica is healthy. Any earlier, the signal could kill a program that has not
    /// installed its handler yet.
    fn reload(&mut self, effects: &mut Vec<Effect>) {
        let Some(watch) = &mut self.watch else { return };
        if matches!(watch.stage, Stage::Healthy { .. }) && watch.replica.reload > watch.reload_sent {
            watch.reload_sent = watch.replica.reload;
            effects.push(Effect::Reload { epoch: watch.replica.epoch, order: watch.reload_sent });
        }
    }
}

impl Behavior for Checker {
    const NAME: &'static str = "checker";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let verdict_before = self.verdict();
        let health_before = self.health();
        let urgent_before = self.watch.as_ref().map(Watch::urgent_state);
        // `Changed` always repeats the verdict, because the actor that runs the replica may have restarted and
        // forgotten it.
        let should_resend = matches!(event, Event::Changed { .. });
        let first = effects.len();
        match event {
            Event::Changed { replica: Some(replica) } => self.update_replica(turn, *replica, effects),
            Event::Changed { replica: None } => self.watch = None,
            Event::Checked { epoch, failure } => self.record_result(turn, epoch, failure, effects),
            Event::Timer { number } if number == self.timer => self.on_timer(turn, effects),
            Event::Timer { .. } => {}
            Event::Waiting { epoch, reason } => self.record_wait(turn, epoch, reason, effects),
            Event::Unanswered { epoch, reason, is_started } => {
                self.record_unresponsive_engine(turn, epoch, reason, is_started, effects);
            }
        }
        self.reload(effects);
        let verdict = self.verdict();
        if let Some((epoch, serves)) = verdict
            && (should_resend || verdict != verdict_before)
        {
            // Insert this effect first, so that a replica stops receiving traffic before it is stopped.
            effects.insert(first, Effect::Tell { epoch, serves });
        }
        if let Some(watch) = &self.watch {
            let is_news = Some(watch.urgent_state()) != urgent_before;
            let health = self.health();
            if is_news || health != health_before {
                effects.push(Effect::Report { epoch: watch.replica.epoch, health, is_news });
            }
        }
    }
}

#[cfg(test)]
mod tests;
