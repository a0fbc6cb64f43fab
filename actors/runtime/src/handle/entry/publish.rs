//! Publishes an actor's state, journal and last failure for inspection.

use std::sync::{Arc, MutexGuard};

use postroad_core::time::MonotonicTime;

use super::{ActorEntry, Failure, Published, Task};
use crate::{
    erased::{AnyJournal, AnyState},
    inspect::state_text,
    journal::ReplayError,
    locks::lock,
};

impl ActorEntry {
    /// Spawns the task that reminds the actor loop to publish. It does not count toward the actor's task limit.
    pub(crate) fn publish_later(&self, reminder: Task) {
        let mut work = lock(&self.work);
        if let Some(old) = work.reminder.replace(tokio::spawn(reminder).abort_handle()) {
            old.abort();
        }
    }

    /// Publishes `state`, which is the state after event `after`.
    pub(crate) fn publish(
        &self,
        state: Arc<dyn AnyState>,
        after: Option<u64>,
        stats: serde_json::Value,
    ) -> MonotonicTime {
        let at = self.clock.now();
        *lock(&self.published) = Some(Published { state, after, stats, at });
        at
    }

    pub(crate) fn published(&self) -> Option<(Arc<dyn AnyState>, MonotonicTime)> {
        lock(&self.published).as_ref().map(|published| (published.state.clone(), published.at))
    }

    pub(crate) fn lock_journal(&self) -> MutexGuard<'_, Box<dyn AnyJournal>> {
        lock(&self.journal)
    }

    pub(crate) fn replay(&self, to: u64) -> Result<Arc<dyn AnyState>, ReplayError> {
        // Replay after releasing the lock, so that inspection does not block the actor.
        let recording = lock(&self.journal).any_recording(to)?;
        recording.last_state()
    }

    pub(crate) fn last_event(&self) -> u64 {
        lock(&self.journal).last_event()
    }

    /// Records the event on which the incarnation failed and the state `before` it. Also publishes that state as the
    /// state after event `after`.
    pub(crate) fn record_failure(&self, kind: &'static str, before: Option<Arc<dyn AnyState>>, after: Option<u64>) {
        let number = self.last_event();
        let state_before = before.as_ref().map(|state| state_text(&state.to_json()));
        lock(&self.life).failure = Some(Failure { event: Some((number, kind)), state_before });
        if let Some(state) = before {
            self.publish(state, after, serde_json::Value::Null);
        }
    }
}
