//! The type-erased interface through which the registry, supervisors and inspection tools access an actor.

use std::{any::Any, sync::Arc, time::Duration};

use postroad_core::{
    context,
    limits::RESTART_HISTORY_MAX,
    recording::RecordingFile,
    supervision::Exit,
    time::{MonotonicTime, WallTime},
    trace::TraceId,
};

use super::{ActorEntry, Lifecycle};
use crate::{
    clock_offset::ClockOffset,
    inspect::{ActorRow, ActorView, JournalEntryView, ROWS_SECONDS, RestartView, StateView, Status, state_text},
    journal::ReplayError,
    locks::lock,
    mailbox::{Envelope, activity::SECONDS},
    registry::{AnyActor, TreePosition},
};

impl ActorEntry {
    fn status(&self, life: &Lifecycle, busy: bool) -> Status {
        let up = lock(&self.gate).cell.is_some();
        match &life.exit {
            _ if up && busy => Status::Busy,
            _ if up => Status::Alive,
            _ if life.restarting_at.is_some() && !self.is_halted() => Status::Restarting,
            None => Status::Starting,
            Some(Exit::Normal) => Status::Stopped,
            Some(Exit::Killed) => Status::Killed,
            Some(Exit::Failed(_)) => Status::Failed,
        }
    }
}

impl AnyActor for ActorEntry {
    fn path(&self) -> &Arc<str> {
        &self.path
    }

    fn view(&self, place: &TreePosition) -> ActorView {
        let now = self.clock.now();
        let (stats, (_, busy_share), (rate, _), seconds) = {
            let gate = lock(&self.gate);
            let mailbox = &gate.mailbox;
            let stats = mailbox.stats(now, ROWS_SECONDS);
            (stats, mailbox.load(now, SECONDS), mailbox.load(now, ROWS_SECONDS), mailbox.turns(now, SECONDS))
        };
        let published = lock(&self.published).as_ref().map(|published| now.duration_since(published.at));
        let (tasks, timers) = {
            let work = lock(&self.work);
            (work.tasks.len(), work.timers.len())
        };
        let askers = lock(&self.asks).1.len();
        let events = self.last_event();
        let life = lock(&self.life);
        ActorView {
            path: self.path.to_string(),
            kind: self.actor_type.behavior.to_owned(),
            status: self.status(&life, stats.busy.is_some()),
            supervisor: place.supervisor.as_ref().map(ToString::to_string),
            children: place.children.values().map(ToString::to_string).collect(),
            depth: stats.depth,
            depth_max: stats.depth_max,
            wait_p50_us: stats.wait_p50_us,
            wait_p99_us: stats.wait_p99_us,
            events_per_second: rate,
            handled: stats.handled,
            refused: stats.refused,
            replaced: stats.replaced,
            last_kind: stats.last_kind.map(str::to_owned),
            busy_kind: stats.busy.as_ref().map(|busy| busy.kind.to_owned()),
            busy_from: stats.busy.as_ref().map(|busy| busy.sender.to_string()),
            busy_for_ms: stats.busy.map(|busy| now.duration_since(busy.since).as_millis() as u64),
            busy_share,
            seconds,
            events,
            tasks,
            timers,
            askers,
            state_age_ms: published.map(|age| age.as_millis() as u64),
            restarts: life.restarts,
            restart_in_ms: life.restarting_at.map(|at| at.duration_since(now).as_millis() as u64),
            error: match &life.exit {
                Some(Exit::Failed(error)) => Some(error.clone()),
                _ => None,
            },
            history: life.history.iter().cloned().collect(),
        }
    }

    fn row(&self, supervisor: Option<Arc<str>>, children: usize, seconds: usize) -> ActorRow {
        let now = self.clock.now();
        let (stats, (rate, busy_share)) = {
            let gate = lock(&self.gate);
            (gate.mailbox.stats(now, seconds), gate.mailbox.load(now, seconds))
        };
        let life = lock(&self.life);
        ActorRow {
            path: self.path.clone(),
            kind: self.actor_type.behavior.into(),
            status: self.status(&life, stats.busy.is_some()),
            supervisor,
            children,
            depth: stats.depth,
            wait_p99_us: stats.wait_p99_us,
            rate,
            busy_share,
            busy_for_ms: stats.busy.map(|busy| now.duration_since(busy.since).as_millis() as u64),
            restarts: life.restarts,
            refused: stats.refused,
            handled: stats.handled,
        }
    }

    fn state(&self) -> Option<StateView> {
        // Serialize after releasing the lock. States can be large, and inspection must not block the actor.
        let (state, after, stats, at) = {
            let published = lock(&self.published);
            let published = published.as_ref()?;
            (published.state.clone(), published.after, published.stats.clone(), published.at)
        };
        let age_ms = self.clock.now().duration_since(at).as_millis() as u64;
        Some(StateView { path: self.path.to_string(), age_ms, after, state: state.to_json(), stats })
    }

    fn state_at(&self, number: u64) -> Result<serde_json::Value, ReplayError> {
        self.replay(number).map(|state| state.to_json())
    }

    fn journal(&self, max: usize) -> Vec<JournalEntryView> {
        // Read the last turn before the journal, so that a turn that ends between the two reads is not missed.
        let last = lock(&self.gate).mailbox.last_turn();
        // Convert to JSON after releasing the lock, so that inspection does not block the actor.
        let entries = lock(&self.journal).newest(max, last);
        entries.iter().rev().map(|entry| entry.view()).collect()
    }

    fn traced(&self, trace: TraceId, max: usize, times: &mut ClockOffset) -> Vec<JournalEntryView> {
        let last = lock(&self.gate).mailbox.last_turn();
        let entries = lock(&self.journal).traced(trace, max, last, times);
        entries.iter().map(|entry| entry.view()).collect()
    }

    fn replayable_range(&self) -> Option<(u64, u64)> {
        lock(&self.journal).replayable_range()
    }

    fn recording(&self, to: u64) -> Result<RecordingFile, ReplayError> {
        let recording = lock(&self.journal).any_recording(to)?;
        let (first, last) = recording.numbers().unwrap_or((to, to));
        Ok(RecordingFile {
            recording: RecordingFile::VERSION,
            behavior: self.actor_type.behavior.to_owned(),
            node: self.node.to_string(),
            path: self.path.to_string(),
            first,
            last,
            bytes: RecordingFile::to_hex(&recording.bytes()),
        })
    }

    fn add_turns(&self, sums: &mut [u32]) {
        lock(&self.gate).mailbox.add_turns(self.clock.now(), sums);
    }

    fn exit(&self) -> Option<Exit> {
        lock(&self.life).exit.clone()
    }

    fn ask_to_stop(&self) {
        let stop_event = lock(&self.gate).stop_event.take();
        let envelope = Envelope { sender: "supervisor".into(), trace: context::trace_id() };
        let is_delivered = stop_event.is_some_and(|event| self.deliver(None, event, Some(envelope), None).is_ok());
        if !is_delivered {
            self.stop(None);
        }
    }

    fn fail(&self, reason: &str) -> bool {
        let up = self.is_up(None);
        ActorEntry::fail(self, None, reason.to_owned());
        up
    }

    fn kill(&self) {
        let (incarnation, cell) = {
            let gate = lock(&self.gate);
            (gate.incarnation, gate.cell.clone())
        };
        self.close(incarnation, Exit::Killed);
        if let Some(cell) = cell {
            cell.kill();
        }
    }

    fn note_restart(&self, exit: &Exit, backoff: Duration) {
        let now: MonotonicTime = self.clock.now();
        let wall: WallTime = self.clock.wall();
        let failure = lock(&self.life).failure.take().unwrap_or_default();
        // If the actor failed outside a turn, for example through `AnyActor::fail`, use its last published state.
        let published = || lock(&self.published).as_ref().map(|published| published.state.clone());
        let published_text = || Some(state_text(&published()?.to_json()));
        let state_before = failure.state_before.or_else(published_text);
        let mut life = lock(&self.life);
        life.restarts += 1;
        life.restarting_at = Some(now.saturating_add(backoff));
        if life.history.len() >= RESTART_HISTORY_MAX {
            life.history.pop_front();
        }
        life.history.push_back(RestartView {
            wall_ms: wall.0,
            error: match exit {
                Exit::Normal => "exited unexpectedly".to_owned(),
                Exit::Killed => "was killed".to_owned(),
                Exit::Failed(error) => error.clone(),
            },
            event: failure.event.map(|(number, _)| number),
            kind: failure.event.map(|(_, kind)| kind.to_owned()),
            state_before,
            backoff_ms: backoff.as_millis() as u64,
        });
    }

    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }
}
