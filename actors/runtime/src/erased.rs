//! Type-erased events, states and journals. The actor loop, the mailbox and the inspection code use these types, so
//! they are compiled once instead of once per behavior.

use std::{any::Any, sync::Arc};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Event},
    recording::{RecordedTurn, Recording},
    trace::TraceId,
};

use crate::{
    clock_offset::ClockOffset,
    inspect::{JournalEntryView, to_json},
    journal::{Entry, Journal, ReplayError, replay_recording},
    mailbox::{Classified, FinishedTurn},
};

const OWN_TYPE: &str = "a handle's types should match its actor's types";

/// An event of any behavior.
pub(crate) struct AnyEvent {
    kind: &'static str,
    class: DeliveryClass,
    event: Box<dyn Any + Send>,
}

impl AnyEvent {
    pub(crate) fn new<E: Event>(event: E) -> Self {
        Self { kind: Event::kind(&event), class: Event::class(&event), event: Box::new(event) }
    }

    pub(crate) fn into_event<E: Event>(self) -> E {
        *self.event.downcast().expect(OWN_TYPE)
    }
}

impl Classified for AnyEvent {
    fn kind(&self) -> &'static str {
        self.kind
    }

    fn class(&self) -> DeliveryClass {
        self.class
    }
}

/// The state of any behavior.
pub(crate) trait AnyState: Any + Send + Sync {
    fn to_json(&self) -> serde_json::Value;
}

impl<B: Behavior> AnyState for B {
    fn to_json(&self) -> serde_json::Value {
        to_json(self)
    }
}

pub(crate) fn typed_state<B: Behavior>(state: Arc<dyn AnyState>) -> Arc<B> {
    (state as Arc<dyn Any + Send + Sync>).downcast().expect(OWN_TYPE)
}

/// A copy of a journal entry. It is converted to JSON after the journal's lock is released, so the actor is not
/// blocked.
pub(crate) trait AnyEntry {
    fn view(&self) -> JournalEntryView;
}

impl<B: Behavior> AnyEntry for Entry<B> {
    fn view(&self) -> JournalEntryView {
        JournalEntryView::from_entry(self)
    }
}

/// A recording of any behavior. Like an entry, it is used after the journal's lock is released.
pub(crate) trait AnyRecording {
    /// Returns the state at the end of the recording.
    fn last_state(&self) -> Result<Arc<dyn AnyState>, ReplayError>;
    /// The numbers of its first and last event, if it has any.
    fn numbers(&self) -> Option<(u64, u64)>;
    fn bytes(&self) -> Vec<u8>;
}

impl<B: Behavior> AnyRecording for Recording<B> {
    fn last_state(&self) -> Result<Arc<dyn AnyState>, ReplayError> {
        Ok(Arc::new(replay_recording(self)?))
    }

    fn numbers(&self) -> Option<(u64, u64)> {
        let number = |turn: &RecordedTurn<B>| turn.number;
        self.turns.first().map(number).zip(self.turns.last().map(number))
    }

    fn bytes(&self) -> Vec<u8> {
        self.to_bytes()
    }
}

/// The journal of any behavior. In these methods, `last` is the most recently finished turn.
pub(crate) trait AnyJournal: Any + Send {
    /// Marks the start of an incarnation whose initial state is `state`.
    fn begin_incarnation(&mut self, last: Option<FinishedTurn>, state: Arc<dyn AnyState>);
    fn last_event(&self) -> u64;
    /// The first and last event whose state can be replayed.
    fn replayable_range(&self) -> Option<(u64, u64)>;
    /// At most `max` entries, newest first.
    fn newest(&self, max: usize, last: Option<FinishedTurn>) -> Vec<Box<dyn AnyEntry>>;
    /// Returns at most `max` entries of a trace, oldest first. The clock readings of all entries are added to `times`.
    fn traced(
        &self,
        trace: TraceId,
        max: usize,
        last: Option<FinishedTurn>,
        times: &mut ClockOffset,
    ) -> Vec<Box<dyn AnyEntry>>;
    fn any_recording(&self, to: u64) -> Result<Box<dyn AnyRecording>, ReplayError>;
}

impl<B: Behavior> AnyJournal for Journal<B> {
    fn begin_incarnation(&mut self, last: Option<FinishedTurn>, state: Arc<dyn AnyState>) {
        self.finished(last);
        self.begin(typed_state(state));
    }

    fn last_event(&self) -> u64 {
        self.last()
    }

    fn replayable_range(&self) -> Option<(u64, u64)> {
        self.replayable()
    }

    fn newest(&self, max: usize, last: Option<FinishedTurn>) -> Vec<Box<dyn AnyEntry>> {
        let mut found: Vec<Box<dyn AnyEntry>> = Vec::new();
        for stored in self.entries().rev().take(max) {
            found.push(Box::new(stored.entry(last)));
        }
        found
    }

    fn traced(
        &self,
        trace: TraceId,
        max: usize,
        last: Option<FinishedTurn>,
        times: &mut ClockOffset,
    ) -> Vec<Box<dyn AnyEntry>> {
        let mut found: Vec<Box<dyn AnyEntry>> = Vec::new();
        for stored in self.entries() {
            if let Some((now, wall)) = stored.clocks() {
                times.note(now, wall);
            }
            if stored.trace() == trace && found.len() < max {
                found.push(Box::new(stored.entry(last)));
            }
        }
        found
    }

    fn any_recording(&self, to: u64) -> Result<Box<dyn AnyRecording>, ReplayError> {
        Ok(Box::new(self.recording(to)?))
    }
}

pub(crate) fn typed_journal<B: Behavior>(journal: &mut dyn AnyJournal) -> &mut Journal<B> {
    (journal as &mut dyn Any).downcast_mut().expect(OWN_TYPE)
}

/// A reply of any actor.
pub(crate) type AnyReply = Box<dyn Any + Send>;

pub(crate) fn typed_reply<R: 'static>(reply: AnyReply) -> R {
    *reply.downcast().expect(OWN_TYPE)
}
