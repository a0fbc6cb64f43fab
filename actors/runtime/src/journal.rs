//! The journal of an actor's recent events and their effects. It includes periodic checkpoints of the state, so the
//! state after any of these events can be replayed.

mod size;

use std::{
    collections::VecDeque,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use postroad_core::{
    behavior::{Behavior, Event, Turn},
    limits::{JOURNAL_BYTES_MAX, JOURNAL_CHECKPOINT_EVERY, JOURNAL_ENTRIES_MAX},
    recording::{RecordedTurn, Recording},
    time::{MonotonicTime, WallTime},
    trace::TraceId,
};

use crate::mailbox::FinishedTurn;

/// A checkpoint is due after this many bytes, so that the journal can evict its oldest events without losing all of
/// them.
const SEGMENT_BYTES: usize = JOURNAL_BYTES_MAX / (JOURNAL_ENTRIES_MAX / JOURNAL_CHECKPOINT_EVERY);

/// The fixed overhead of an entry, in addition to its event and effects.
const ENTRY_BYTES: usize = 64;

/// One event that an actor handled.
#[derive(Clone, Debug)]
pub struct Entry<B: Behavior> {
    /// The event's sequence number. It starts at 1 and continues across restarts.
    pub number: u64,
    /// The time and random bits that were passed with the event.
    pub turn: Turn,
    /// How the event was delivered.
    pub metadata: EventMetadata,
    /// The duration of the turn including its effects. `None` if the turn is still running or failed.
    pub took: Option<Duration>,
    pub event: B::Event,
    pub effects: Vec<B::Effect>,
    /// The error, if the behavior failed in this turn.
    pub failure: Option<String>,
}

/// How an event was delivered to its actor.
#[derive(Clone, Debug)]
pub struct EventMetadata {
    /// The path of the sending actor, or a name if the sender is not an actor.
    pub sender: Arc<str>,
    /// How long it waited in the mailbox.
    pub waited: Duration,
    /// The trace that the event belongs to.
    pub trace: TraceId,
    /// Whether both clocks were read together for this turn, the wall clock first. Otherwise the turn's monotonic time
    /// is the end of the previous turn, which is somewhat earlier than its wall time.
    pub at_once: bool,
}

impl EventMetadata {
    /// Metadata for an event that was not queued.
    #[cfg(test)]
    pub(crate) const fn unwaited(sender: Arc<str>) -> Self {
        Self { sender, waited: Duration::ZERO, trace: TraceId::unsampled(0), at_once: true }
    }
}

/// The stored form of an entry.
#[derive(Debug)]
struct EntryRecord<B: Behavior> {
    number: u64,
    turn: Turn,
    metadata: EventMetadata,
    took: Option<Duration>,
    event: B::Event,
    /// The end of its effects in the segment's list. They begin where the previous entry's effects end.
    effects_end: usize,
    failure: Option<String>,
}

#[derive(Debug)]
struct Segment<B: Behavior> {
    /// The state before the first entry.
    base: Arc<B>,
    /// The number of the event before the first entry.
    after: u64,
    /// Whether this segment starts an incarnation, in which case `base` does not follow from the previous segment.
    starts_incarnation: bool,
    entries: Vec<EntryRecord<B>>,
    /// The effects of all entries. They share one list, because a list per entry would cost an allocation per message.
    effects: Vec<B::Effect>,
    bytes: usize,
}

impl<B: Behavior> Segment<B> {
    fn stored(&self, at: usize) -> StoredEntry<'_, B> {
        let begin = at.checked_sub(1).map_or(0, |before| self.entries[before].effects_end);
        let kept = &self.entries[at];
        StoredEntry { kept, effects: &self.effects[begin..kept.effects_end] }
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = StoredEntry<'_, B>> {
        (0..self.entries.len()).map(|at| self.stored(at))
    }
}

/// A borrowed view of a stored entry.
pub(crate) struct StoredEntry<'a, B: Behavior> {
    kept: &'a EntryRecord<B>,
    effects: &'a [B::Effect],
}

impl<B: Behavior> StoredEntry<'_, B> {
    /// Returns the readings of both clocks, if they were read together.
    pub(crate) fn clocks(&self) -> Option<(MonotonicTime, WallTime)> {
        self.kept.metadata.at_once.then_some((self.kept.turn.now, self.kept.turn.wall))
    }

    pub(crate) const fn trace(&self) -> TraceId {
        self.kept.metadata.trace
    }

    /// Returns a copy of the entry. `last` is the most recently finished turn, whose duration is not written to the
    /// journal until the next turn.
    pub(crate) fn entry(&self, last: Option<FinishedTurn>) -> Entry<B> {
        let EntryRecord { number, turn, metadata, took, event, failure, .. } = self.kept;
        let ended = last.filter(|last| last.number == *number && failure.is_none());
        Entry {
            number: *number,
            turn: *turn,
            metadata: metadata.clone(),
            took: took.or(ended.map(|last| last.took)),
            event: event.clone(),
            effects: self.effects.to_vec(),
            failure: failure.clone(),
        }
    }

    fn recorded(&self) -> RecordedTurn<B> {
        RecordedTurn {
            number: self.kept.number,
            turn: self.kept.turn,
            sender: self.kept.metadata.sender.to_string(),
            event: self.kept.event.clone(),
            effects: self.effects.to_vec(),
            failure: self.kept.failure.clone(),
        }
    }
}

/// Why the state after an event cannot be computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayError {
    /// The event is not in the journal.
    Unknown {
        /// The requested event.
        number: u64,
        /// The first and last event whose state can be replayed.
        known: Option<(u64, u64)>,
    },
    /// The behavior failed on this event.
    Failed {
        /// The event's sequence number.
        number: u64,
        error: String,
    },
}

impl ReplayError {
    /// Returns the stable error code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Unknown { .. } => "JOURNAL_EVENT_UNKNOWN",
            Self::Failed { .. } => "JOURNAL_EVENT_FAILED",
        }
    }
}

impl fmt::Display for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown { number, known: Some((first, last)) } => {
                write!(f, "event {number} is not in the journal: choose an event from {first} to {last}")
            }
            Self::Unknown { number, known: None } => {
                write!(f, "event {number} is not in the journal: the actor has not started yet")
            }
            Self::Failed { number, error } => {
                write!(f, "the behavior failed on event {number}: {error}. Request the previous event")
            }
        }
    }
}

impl std::error::Error for ReplayError {}

/// The journal of one actor, bounded in entries and bytes. It survives the actor and its restarts.
#[derive(Debug)]
pub struct Journal<B: Behavior> {
    segments: VecDeque<Segment<B>>,
    number: u64,
}

impl<B: Behavior> Default for Journal<B> {
    fn default() -> Self {
        Self { segments: VecDeque::new(), number: 0 }
    }
}

impl<B: Behavior> Journal<B> {
    /// Marks the start of an incarnation whose initial state is `state`.
    pub(crate) fn begin(&mut self, state: Arc<B>) {
        self.open(state, true);
    }

    fn open(&mut self, base: Arc<B>, starts_incarnation: bool) {
        let after = self.number;
        let mut entries = Vec::new();
        let mut effects = Vec::new();
        while self.segments.len() >= JOURNAL_ENTRIES_MAX / JOURNAL_CHECKPOINT_EVERY {
            // The new segment reuses the buffers of the dropped one.
            if let Some(oldest) = self.segments.pop_front() {
                entries = oldest.entries;
                effects = oldest.effects;
                entries.clear();
                effects.clear();
            }
        }
        self.segments.push_back(Segment { base, after, starts_incarnation, entries, effects, bytes: 0 });
        self.enforce_byte_limit();
    }

    /// Records an event that led to `state`. Returns a checkpoint if one was due.
    pub(crate) fn record(
        &mut self,
        turn: Turn,
        metadata: EventMetadata,
        event: B::Event,
        effects: &[B::Effect],
        state: &B,
    ) -> Option<Arc<B>> {
        self.push(turn, metadata, event, effects, None);
        // Checkpoint more often when events are large. Otherwise a single eviction would drop the entire history.
        let full = self
            .segments
            .back()
            .is_none_or(|segment| segment.entries.len() >= JOURNAL_CHECKPOINT_EVERY || segment.bytes >= SEGMENT_BYTES);
        let crowded = self.enforce_byte_limit();
        (full || crowded).then(|| {
            let checkpoint = Arc::new(state.clone());
            self.open(checkpoint.clone(), false);
            checkpoint
        })
    }

    /// Records an event on which the behavior failed, and returns the state before it.
    pub(crate) fn record_failure(
        &mut self,
        turn: Turn,
        metadata: EventMetadata,
        event: B::Event,
        error: &str,
    ) -> Option<Arc<B>> {
        let before = self.replay(self.number).ok().map(Arc::new);
        self.push(turn, metadata, event, &[], Some(error.to_owned()));
        before
    }

    fn push(
        &mut self,
        turn: Turn,
        metadata: EventMetadata,
        event: B::Event,
        effects: &[B::Effect],
        failure: Option<String>,
    ) {
        self.number += 1;
        let number = self.number;
        if let Some(segment) = self.segments.back_mut() {
            segment.bytes += ENTRY_BYTES + size::bytes_of(&event) + size::bytes_of(&effects);
            segment.effects.extend_from_slice(effects);
            let effects_end = segment.effects.len();
            segment.entries.push(EntryRecord { number, turn, metadata, took: None, event, effects_end, failure });
        }
    }

    /// Records the duration of the previous turn. This is done together with the next event, to take the lock only
    /// once.
    pub(crate) fn finished(&mut self, finished: Option<FinishedTurn>) {
        let Some(finished) = finished else { return };
        // A checkpoint may have opened a segment since.
        let last = self.segments.iter_mut().rev().find_map(|segment| segment.entries.last_mut());
        if let Some(entry) = last.filter(|entry| entry.number == finished.number && entry.failure.is_none()) {
            entry.took = Some(finished.took);
        }
    }

    /// Drops the oldest segments until the journal fits its byte limit. Returns true if the last segment alone is too
    /// large.
    fn enforce_byte_limit(&mut self) -> bool {
        while self.bytes() > JOURNAL_BYTES_MAX {
            if self.segments.len() == 1 {
                return true;
            }
            self.segments.pop_front();
        }
        false
    }

    /// The total size of all entries, in bytes.
    fn bytes(&self) -> usize {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// The number of the last event.
    #[must_use]
    pub const fn last(&self) -> u64 {
        self.number
    }

    /// The entries that are kept, oldest first.
    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = StoredEntry<'_, B>> {
        self.segments.iter().flat_map(Segment::iter)
    }

    /// Returns the first and last event whose state can be replayed, or `None` if the actor has never started.
    #[must_use]
    pub fn replayable(&self) -> Option<(u64, u64)> {
        self.segments.front().map(|segment| (segment.after, self.number))
    }

    /// Returns a recording from the preceding checkpoint up to and including event `to`.
    pub fn recording(&self, to: u64) -> Result<Recording<B>, ReplayError> {
        // For the latest event, use the current incarnation's state, even if that has handled no event yet. Skip a
        // checkpoint that has no entries, because a recording from it would not show what led to the state.
        let starts = |segment: &&Segment<B>| segment.starts_incarnation || !segment.entries.is_empty();
        let found = if to == self.number {
            self.segments.iter().rev().find(starts).or_else(|| self.segments.back())
        } else {
            let inside = self.segments.iter().rev().find(|segment| segment.after < to);
            inside.or_else(|| self.segments.front().filter(|segment| segment.after == to))
        };
        let unknown = || ReplayError::Unknown { number: to, known: self.replayable() };
        let segment = found.filter(|_| to <= self.number).ok_or_else(unknown)?;
        let entries = segment.iter().take_while(|stored| stored.kept.number <= to);
        Ok(Recording { base: B::clone(&segment.base), turns: entries.map(|stored| stored.recorded()).collect() })
    }

    /// Replays from the preceding checkpoint and returns the state after event `to`.
    pub fn replay(&self, to: u64) -> Result<B, ReplayError> {
        replay_recording(&self.recording(to)?)
    }
}

/// The state at the end of a recording.
pub(crate) fn replay_recording<B: Behavior>(recording: &Recording<B>) -> Result<B, ReplayError> {
    if let Some((number, error)) = recording.turns.iter().find_map(|turn| Some((turn.number, turn.failure.clone()?))) {
        return Err(ReplayError::Failed { number, error });
    }
    let mut number = 0;
    let play = AssertUnwindSafe(|| {
        recording.replay(|turn, _, _| {
            number = turn.number;
            true
        })
    });
    catch_unwind(play).map_err(|panic| ReplayError::Failed { number: number + 1, error: panic_text(&*panic) })
}

impl<B: Behavior> Entry<B> {
    /// The kind of the event.
    pub fn kind(&self) -> &'static str {
        self.event.kind()
    }
}

/// The message of a panic.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "a panic without a message".to_owned()
    }
}

#[cfg(test)]
mod tests;
