//! A bounded mailbox in front of ractor's own queue, with a separate limit for each delivery class.
//!
//! Sending never blocks:
//!
//! - A state update (`Latest`) replaces the queued update with the same key.
//! - A request is rejected when the mailbox is full.
//! - Events that the actor itself asked for, such as timers and task results, have reserved capacity.

pub(crate) mod activity;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use postroad_core::{
    behavior::DeliveryClass,
    limits::{MAILBOX_REQUESTS_MAX, MAILBOX_RESERVED_MAX, MAILBOX_STATES_MAX},
    time::MonotonicTime,
    trace::TraceId,
};

use self::activity::Activity;

/// The maximum number of queued events in each delivery class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxLimits {
    /// Requests. Further requests are rejected as busy.
    pub requests: usize,
    /// State updates with distinct keys. Further keys are rejected as busy.
    pub states: usize,
    /// Timers, exits and results. Exceeding this limit fails the actor.
    pub reserved: usize,
}

impl Default for MailboxLimits {
    fn default() -> Self {
        Self { requests: MAILBOX_REQUESTS_MAX, states: MAILBOX_STATES_MAX, reserved: MAILBOX_RESERVED_MAX }
    }
}

/// Why an event was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MailboxError {
    /// The event's class is full. Holds the number of queued events in that class.
    Busy(usize),
    /// The reserved capacity is exhausted, which indicates a bug.
    Overflow(usize),
}

/// Identifies the timer that sent an event. `serial` distinguishes successive timers with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimerFiring {
    pub(crate) key: u64,
    pub(crate) serial: u64,
}

/// The sender and trace of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// The path of the sending actor, or a name if the sender is not an actor.
    pub(crate) sender: Arc<str>,
    /// The event's trace, or `None` if the event starts a new trace.
    pub(crate) trace: Option<TraceId>,
}

/// The properties of an event that the mailbox needs.
pub(crate) trait Classified {
    fn kind(&self) -> &'static str;
    fn class(&self) -> DeliveryClass;
}

/// An event in the queue.
#[derive(Debug)]
pub(crate) struct QueuedEvent<E> {
    pub(crate) event: E,
    /// `None` if instrumentation is disabled.
    pub(crate) envelope: Option<Envelope>,
    /// When the event was enqueued. A state update that replaces another inherits the older timestamp.
    pub(crate) since: MonotonicTime,
    /// When this event itself was sent.
    pub(crate) sent: MonotonicTime,
    pub(crate) fired: Option<TimerFiring>,
}

/// An event that has been removed from the queue.
#[derive(Debug)]
pub(crate) struct DequeuedEvent<E> {
    pub(crate) queued: QueuedEvent<E>,
    /// When the event was dequeued, or `None` if instrumentation is disabled.
    pub(crate) at: Option<MonotonicTime>,
}

/// A turn that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FinishedTurn {
    /// The number of its event.
    pub(crate) number: u64,
    /// When it ended.
    pub(crate) at: MonotonicTime,
    /// How long it took.
    pub(crate) took: Duration,
}

/// An actor's event queue, in order of arrival, and its statistics.
#[derive(Debug)]
pub(crate) struct Mailbox<E> {
    limits: MailboxLimits,
    queue: VecDeque<QueuedEvent<E>>,
    /// The queue position of the state update for each key, counted from the first event ever enqueued.
    states: BTreeMap<u64, u64>,
    taken: u64,
    requests: usize,
    reserved: usize,
    counting: bool,
    counters: Counters,
}

impl<E: Classified> Mailbox<E> {
    pub(crate) fn new(limits: MailboxLimits) -> Self {
        Self {
            limits,
            queue: VecDeque::new(),
            states: BTreeMap::new(),
            taken: 0,
            requests: 0,
            reserved: 0,
            counting: true,
            counters: Counters::default(),
        }
    }

    /// Enables or disables statistics for dequeued events.
    pub(crate) const fn counting(mut self, counting: bool) -> Self {
        self.counting = counting;
        self
    }

    pub(crate) fn set_limits(&mut self, limits: MailboxLimits) {
        self.limits = limits;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Enqueues an event, or returns why it was rejected and counts the rejection.
    pub(crate) fn enqueue(&mut self, queued: QueuedEvent<E>) -> Result<(), MailboxError> {
        let admitted = match queued.event.class() {
            DeliveryClass::Latest { key } => return self.enqueue_latest(key, queued),
            DeliveryClass::Request if self.requests >= self.limits.requests => Err(MailboxError::Busy(self.requests)),
            DeliveryClass::Request => {
                self.requests += 1;
                Ok(())
            }
            DeliveryClass::Internal if self.reserved >= self.limits.reserved => {
                Err(MailboxError::Overflow(self.reserved))
            }
            DeliveryClass::Internal => {
                self.reserved += 1;
                Ok(())
            }
        };
        self.counters.refused += u64::from(admitted.is_err());
        admitted?;
        self.push(queued);
        Ok(())
    }

    fn enqueue_latest(&mut self, key: u64, queued: QueuedEvent<E>) -> Result<(), MailboxError> {
        if let Some(index) = self.states.get(&key)
            && let Some(waiting) = self.queue.get_mut((index - self.taken) as usize)
        {
            // The new state keeps the older one's position and waiting time, so frequent updates cannot starve it.
            waiting.event = queued.event;
            waiting.envelope = queued.envelope;
            waiting.sent = queued.sent;
            self.counters.replaced += 1;
            return Ok(());
        }
        if self.states.len() >= self.limits.states {
            self.counters.refused += 1;
            return Err(MailboxError::Busy(self.states.len()));
        }
        self.states.insert(key, self.taken + self.queue.len() as u64);
        self.push(queued);
        Ok(())
    }

    fn push(&mut self, queued: QueuedEvent<E>) {
        self.queue.push_back(queued);
        self.counters.depth_max = self.counters.depth_max.max(self.queue.len());
    }

    /// Removes the next event. The actor counts as busy with it until [`Mailbox::done`] is called.
    ///
    /// `now` receives the time at which the event was sent. It must return a time between that and the current time.
    pub(crate) fn dequeue(&mut self, now: impl FnOnce(MonotonicTime) -> MonotonicTime) -> Option<DequeuedEvent<E>> {
        let queued = self.queue.pop_front()?;
        self.taken += 1;
        match queued.event.class() {
            DeliveryClass::Latest { key } => {
                self.states.remove(&key);
            }
            DeliveryClass::Request => self.requests -= 1,
            DeliveryClass::Internal => self.reserved -= 1,
        }
        let at = self.counting.then(|| now(queued.sent));
        if let (Some(now), Some(envelope)) = (at, &queued.envelope) {
            self.counters.waits.add(now, now.duration_since(queued.since));
            let sender = envelope.sender.clone();
            self.begin(queued.event.kind(), sender, now);
        }
        Some(DequeuedEvent { queued, at })
    }

    /// Marks the start of a turn for an event of the given kind.
    pub(crate) fn begin(&mut self, kind: &'static str, sender: Arc<str>, since: MonotonicTime) {
        self.counters.busy = Some(CurrentTurn { kind, sender, since });
    }

    /// Marks the end of the current turn.
    pub(crate) fn done(&mut self, finished: FinishedTurn) {
        let Some(CurrentTurn { kind, .. }) = self.counters.busy.take() else { return };
        self.counters.handled += 1;
        self.counters.last_kind = Some(kind);
        self.counters.last_turn = Some(finished);
        self.counters.activity.add(finished.at, finished.took);
    }

    /// The most recently finished turn.
    pub(crate) const fn last_turn(&self) -> Option<FinishedTurn> {
        self.counters.last_turn
    }

    /// Discards the dequeued event without counting it, because its timer was reset or canceled in the meantime.
    pub(crate) fn skip(&mut self) {
        self.counters.busy = None;
    }

    /// Clears the queue for the next incarnation, but keeps state updates because nobody will resend them. Pending
    /// requests have already failed by then, and reserved events belong to the old incarnation.
    pub(crate) fn keep_states(&mut self) {
        self.counters.busy = None;
        let queue = std::mem::take(&mut self.queue);
        self.taken += queue.len() as u64;
        self.states.clear();
        self.requests = 0;
        self.reserved = 0;
        for queued in queue {
            if let DeliveryClass::Latest { key } = queued.event.class() {
                self.states.insert(key, self.taken + self.queue.len() as u64);
                self.queue.push_back(queued);
            }
        }
    }

    /// Returns the statistics at `now`, with the wait times of the last `seconds`.
    pub(crate) fn stats(&self, now: MonotonicTime, seconds: usize) -> MailboxStats {
        let counters = &self.counters;
        let waits = counters.waits.over(now, seconds);
        MailboxStats {
            depth: self.queue.len(),
            depth_max: counters.depth_max,
            wait_p50_us: waits.quantile_us(50),
            wait_p99_us: waits.quantile_us(99),
            handled: counters.handled,
            refused: counters.refused,
            replaced: counters.replaced,
            last_kind: counters.last_kind,
            busy: counters.busy.clone(),
        }
    }

    /// Returns the turns per second and the busy fraction over the last `seconds`.
    pub(crate) fn load(&self, now: MonotonicTime, seconds: usize) -> (f64, f64) {
        self.counters.activity.load(now, seconds)
    }

    /// Adds the turn count of each recent second to `sums`, oldest first.
    pub(crate) fn add_turns(&self, now: MonotonicTime, sums: &mut [u32]) {
        self.counters.activity.add_to(now, sums);
    }

    /// Returns the turn count of each of the last `seconds`, oldest first.
    pub(crate) fn turns(&self, now: MonotonicTime, seconds: usize) -> Vec<u32> {
        self.counters.activity.turns(now, seconds)
    }
}

/// The turn that an actor is currently executing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CurrentTurn {
    /// The kind of its event.
    pub(crate) kind: &'static str,
    /// The sender of the event.
    pub(crate) sender: Arc<str>,
    pub(crate) since: MonotonicTime,
}

/// The statistics of a mailbox.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MailboxStats {
    pub(crate) depth: usize,
    pub(crate) depth_max: usize,
    pub(crate) wait_p50_us: u64,
    pub(crate) wait_p99_us: u64,
    pub(crate) handled: u64,
    pub(crate) refused: u64,
    pub(crate) replaced: u64,
    pub(crate) last_kind: Option<&'static str>,
    pub(crate) busy: Option<CurrentTurn>,
}

/// Wait times are counted in slices of this many seconds. The last [`SLICES`] slices cover one minute.
const SLICE_SECONDS: u64 = 5;
const SLICES: usize = 12;

#[derive(Clone, Debug, Default)]
struct Counters {
    depth_max: usize,
    handled: u64,
    refused: u64,
    replaced: u64,
    last_kind: Option<&'static str>,
    last_turn: Option<FinishedTurn>,
    busy: Option<CurrentTurn>,
    activity: Activity,
    waits: Waits,
}

/// How long events waited in the last minute.
#[derive(Clone, Copy, Debug, Default)]
struct Waits {
    /// The latest slice in which a wait was counted, numbered from the host's boot.
    newest: u64,
    slices: [Histogram; SLICES],
}

const fn slice(at: MonotonicTime) -> u64 {
    at.0 / (SLICE_SECONDS * 1_000_000_000)
}

impl Waits {
    fn add(&mut self, now: MonotonicTime, wait: Duration) {
        let now = slice(now);
        if now > self.newest {
            for gone in (self.newest + 1).max((now + 1).saturating_sub(SLICES as u64))..=now {
                self.slices[(gone % SLICES as u64) as usize] = Histogram::default();
            }
            self.newest = now;
        }
        self.slices[(self.newest % SLICES as u64) as usize].add(wait);
    }

    /// Returns the wait times of the last `seconds`. The result may include up to one slice of older data.
    fn over(&self, now: MonotonicTime, seconds: usize) -> Histogram {
        let now = slice(now);
        let before = (seconds as u64).div_ceil(SLICE_SECONDS).min(SLICES as u64 - 1);
        let mut waits = Histogram::default();
        for at in now.saturating_sub(before)..=now.min(self.newest) {
            if at + SLICES as u64 > self.newest {
                waits.merge(&self.slices[(at % SLICES as u64) as usize]);
            }
        }
        waits
    }
}

/// A histogram of durations in microseconds, with power-of-two buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Histogram([u32; 32]);

impl Histogram {
    fn add(&mut self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = us.bit_width().min(31) as usize;
        self.0[bucket] = self.0[bucket].saturating_add(1);
    }

    fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine = mine.saturating_add(theirs);
        }
    }

    /// Returns the given percentile in microseconds, rounded up to a power of two, or 0 if it is below 1 µs.
    fn quantile_us(&self, percent: u64) -> u64 {
        let total: u64 = self.0.iter().map(|count| u64::from(*count)).sum();
        let rank = (total * percent).div_ceil(100);
        let mut cumulative = 0;
        for (bucket, count) in self.0.iter().enumerate() {
            cumulative += u64::from(*count);
            if cumulative >= rank {
                return if bucket == 0 { 0 } else { 1 << bucket };
            }
        }
        0
    }
}

#[cfg(test)]
mod tests;
