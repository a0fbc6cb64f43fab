//! The sending end of a lane: how much may be under way, when the lane ends, and what is sent again.

#[cfg(test)]
mod tests;

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{
    LaneEnd, Message, Violation,
    courtesy::{Courtesy, Messages},
    queue_limit::QueueLimit,
};
use crate::limits::{
    ACK_TIMEOUT_MIN, ACK_TIMEOUT_ROUND_TRIPS, LANE_AVOID_USELESS, LANE_EMPTY_MAX, LANE_IDLE_TICK, LANE_PAUSE,
    LANE_PROGRESS_BYTES, LANE_RATE_HYSTERESIS, LANE_RATE_INTERVAL, LANE_RECORD_BYTES_FULL, LANE_RECORD_BYTES_MIN,
    LANE_RECORD_DURATION, LANE_STALL_TIMEOUT, LANE_TICK, LANE_WINDOW_BYTES_MAX, LANE_WINDOW_BYTES_MIN,
    PATH_PROBE_TIMEOUT_MIN,
};

/// How much a flow without a lane has sent lately.
#[derive(Debug, Default)]
pub struct Burst {
    bytes: u64,
    since: MonotonicTime,
    pauses: u8,
}

impl Burst {
    /// No lane was to be had: counts nothing for a while, and for longer each time, since some flows never get one.
    pub fn pause(&mut self, now: MonotonicTime) {
        let pause = (LANE_PAUSE * (1 << self.pauses)).min(LANE_AVOID_USELESS);
        let pauses = self.pauses + u8::from(pause < LANE_AVOID_USELESS);
        *self = Self { bytes: 0, since: now.saturating_add(pause), pauses };
    }

    pub(super) fn is_paused(&self, now: MonotonicTime) -> bool {
        now < self.since
    }

    /// Counts some more, and returns how much that is within [`LANE_RATE_INTERVAL`].
    pub fn add(&mut self, now: MonotonicTime, bytes: usize) -> u64 {
        if self.is_paused(now) {
            return 0;
        }
        if now.duration_since(self.since) > LANE_RATE_INTERVAL {
            self.bytes = 0;
            self.since = now;
        }
        self.bytes += bytes as u64;
        self.bytes
    }
}

/// What the flow's circuit knows of the lane's relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelayState {
    /// Whether probes come back through it.
    pub answers: bool,
    pub drains: bool,
    /// Whether it carries the circuit too, though another one could take the lane.
    pub is_shared: bool,
}

/// What happens to the sending end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A record with so many bytes of the application was sealed.
    Sealed(usize),
    /// The application sends no more.
    ApplicationEnded,
    /// The other application has taken everything before this offset.
    Acknowledged(u64),
    /// A message on the control stream.
    Message(Message),
    /// The connection takes no more records.
    Broken,
    /// The time of [`Sender::next_due`] has come.
    Tick(RelayState),
}

/// What it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Writes to the control stream.
    Send(Message),
    /// Forgets the records before this offset.
    Release(u64),
    /// Asks for a window of so many bytes.
    Resize(usize),
    /// Has the circuit probe the relay.
    Probe,
    /// Resets the connection.
    Disconnect,
    /// Counts that the flow has stood still for so long, since the lane was lost.
    Stalled(LaneEnd, Duration),
    /// Writes the records from this offset on to the control stream, if there are any. That is the last effect.
    Resend(u64),
}

/// An offset, and when it was noted.
#[derive(Clone, Copy, Debug)]
struct Mark {
    offset: u64,
    at: MonotonicTime,
}

/// The sending end.
#[derive(Debug)]
pub struct Sender {
    round_trip: Duration,
    grace: Duration,
    /// With fewer bytes in [`LANE_RATE_INTERVAL`] the lane ends.
    rate_min: u64,
    sealed: u64,
    acknowledged: u64,
    record_bytes: usize,
    queue_limit: QueueLimit,
    courtesy: Courtesy,
    /// Until then the receiver takes what is under way on the flow's stream, however long that lasts.
    has_started: bool,
    /// When the receiver said last that its application takes nothing.
    busy: Option<MonotonicTime>,
    /// Since when an acknowledgement is awaited, or else since when nothing is under way.
    silent_since: MonotonicTime,
    /// When the relay was first probed in this silence.
    probed: Option<MonotonicTime>,
    /// What has to be acknowledged next, or the lane has stalled.
    milestone: Mark,
    /// What was acknowledged when the window was last sized.
    sized: Mark,
    /// What was acknowledged when this [`LANE_RATE_INTERVAL`] began.
    interval: Mark,
    /// What was sealed then.
    sealed_before: u64,
    ticked: MonotonicTime,
    end: Option<LaneEnd>,
    is_aborted: bool,
    /// Whether the receiver has said what it has.
    is_settled: bool,
    has_credit: bool,
}

impl Sender {
    /// A lane that begins at `offset`, for a flow that has earned it by `after_bytes` in [`LANE_RATE_INTERVAL`].
    pub fn new(
        now: MonotonicTime,
        offset: u64,
        round_trip: Duration,
        after_bytes: u64,
        effects: &mut Vec<Effect>,
    ) -> Self {
        effects.push(Effect::Send(Message::Begin(offset)));
        let mark = Mark { offset, at: now };
        Self {
            round_trip,
            grace: Duration::ZERO,
            rate_min: after_bytes / LANE_RATE_HYSTERESIS,
            sealed: offset,
            acknowledged: offset,
            record_bytes: LANE_RECORD_BYTES_MIN,
            queue_limit: QueueLimit::new(round_trip),
            courtesy: Courtesy::new(),
            has_started: false,
            busy: None,
            silent_since: now,
            probed: None,
            milestone: mark,
            sized: mark,
            interval: mark,
            sealed_before: offset,
            ticked: now,
            end: None,
            is_aborted: false,
            is_settled: false,
            has_credit: false,
        }
    }

    /// Says that credit bounds the flow on its stream too, so that a slow reader need not keep the lane.
    #[doc(hidden)]
    pub const fn rely_on_credit(&mut self) {
        self.has_credit = true;
    }

    /// More bytes are only held up, so the time until now does not count as idle.
    #[doc(hidden)]
    pub const fn expect_more(&mut self, now: MonotonicTime) {
        if self.acknowledged == self.sealed {
            self.interval = Mark { offset: self.acknowledged, at: now };
            self.sealed_before = self.sealed;
            self.silent_since = now;
        }
    }

    /// Extends the wait for acknowledgements by `grace`, because the node runs late.
    #[doc(hidden)]
    pub const fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    /// Takes what the circuit measures through the relay now. A lane that has opened in an overload must not keep the long
    /// waits of that time. Less than a halving is jitter, and a rise may be the lane's own queue.
    #[doc(hidden)]
    pub fn measured(&mut self, round_trip: Duration) {
        if round_trip < self.round_trip / 2 {
            self.round_trip = round_trip;
        }
    }

    /// Takes how the small messages between its two nodes have fared.
    #[doc(hidden)]
    pub fn count_messages(&mut self, messages: Messages) {
        self.courtesy.count(messages);
    }

    /// How much the next record may hold; nothing while too much is under way, and once the lane takes no more.
    #[must_use]
    pub fn record_bytes(&self) -> Option<usize> {
        (self.end.is_none() && self.queue_limit.allows(self.sealed - self.acknowledged)).then_some(self.record_bytes)
    }

    /// Why the lane ends, or `None` until the flow may continue on its stream. That needs `Started` from the receiver,
    /// which would otherwise mistake the next bytes for those before the lane. After an abort it needs `Received`,
    /// because only that answer distinguishes a lost lane from a flow that the receiver has reset.
    #[must_use]
    pub fn end(&self) -> Option<LaneEnd> {
        self.end.filter(|_| if self.is_aborted { self.is_settled } else { self.has_started })
    }

    /// When the next [`Event::Tick`] is due.
    #[must_use]
    pub fn next_due(&self) -> MonotonicTime {
        if self.is_aborted || !self.has_started {
            return MonotonicTime::NEVER;
        }
        self.ticked.saturating_add(if self.awaits_ack() { LANE_TICK } else { LANE_IDLE_TICK })
    }

    /// Handles one event and appends what is to be done to `effects`.
    pub fn on(&mut self, now: MonotonicTime, event: Event, effects: &mut Vec<Effect>) -> Result<(), Violation> {
        match event {
            Event::Sealed(bytes) => {
                let was_idle = self.sealed == self.acknowledged;
                self.sealed += bytes as u64;
                self.queue_limit.sealed(now, self.sealed, self.acknowledged);
                if was_idle {
                    self.restart_timeouts(now);
                }
            }
            Event::ApplicationEnded => self.close(LaneEnd::Finished, effects),
            Event::Acknowledged(offset) if offset > self.sealed => return Err(Violation),
            Event::Acknowledged(offset) => self.acknowledge(now, offset, effects),
            Event::Message(Message::Started) => self.start(now),
            Event::Message(Message::Busy) => {
                self.busy = Some(now);
                self.queue_limit.forget_timed();
                self.restart_timeouts(now);
            }
            Event::Message(Message::Received(offset))
                if self.has_started && (self.acknowledged..=self.sealed).contains(&offset) =>
            {
                if self.end.is_none() || offset < self.sealed {
                    self.abort(LaneEnd::Broken, effects);
                }
                if let Some(reason) = self.end
                    && offset < self.sealed
                    && self.awaits_ack()
                {
                    effects.push(Effect::Stalled(reason, now.duration_since(self.silent_since)));
                }
                self.is_settled = true;
                effects.push(Effect::Resend(offset));
            }
            Event::Message(_) => return Err(Violation),
            Event::Broken => self.abort(LaneEnd::Broken, effects),
            Event::Tick(relay) => self.tick(now, relay, effects),
        }
        Ok(())
    }

    fn start(&mut self, now: MonotonicTime) {
        if !self.has_started {
            self.has_started = true;
            self.queue_limit.start();
            self.sized.at = now;
            self.interval.at = now;
            self.ticked = now;
            self.sealed_before = self.sealed;
            self.restart_timeouts(now);
        }
    }

    /// Whether something is under way, and the receiver has not said since that it is busy.
    fn awaits_ack(&self) -> bool {
        self.acknowledged < self.sealed && self.busy.is_none_or(|busy| busy < self.silent_since)
    }

    fn restart_timeouts(&mut self, now: MonotonicTime) {
        self.silent_since = now;
        self.probed = None;
        self.milestone = Mark { offset: self.sealed.min(self.acknowledged + LANE_PROGRESS_BYTES), at: now };
    }

    fn acknowledge(&mut self, now: MonotonicTime, offset: u64, effects: &mut Vec<Effect>) {
        // A relay may repeat an old one.
        if offset <= self.acknowledged {
            return;
        }
        self.start(now);
        self.acknowledged = offset;
        self.silent_since = now;
        self.probed = None;
        if offset >= self.milestone.offset {
            self.restart_timeouts(now);
        }
        self.queue_limit.acknowledged(now, offset);
        effects.push(Effect::Release(offset));
        self.size(now, effects);
    }

    /// Sizes records and window by the rate. The window is for two round trips, so one that limits the rate doubles.
    fn size(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let elapsed = now.duration_since(self.sized.at);
        if elapsed < (self.round_trip * 2).max(LANE_RECORD_DURATION) {
            return;
        }
        let bytes = u128::from(self.acknowledged - self.sized.offset);
        let within = |duration: Duration| (bytes * duration.as_nanos() / elapsed.as_nanos()) as usize;
        self.record_bytes = within(LANE_RECORD_DURATION).clamp(LANE_RECORD_BYTES_MIN, LANE_RECORD_BYTES_FULL);
        let beyond = self.courtesy.allow(within(self.round_trip * 2));
        effects.push(Effect::Resize((LANE_WINDOW_BYTES_MIN + beyond).min(LANE_WINDOW_BYTES_MAX)));
        self.sized = Mark { offset: self.acknowledged, at: now };
    }

    fn tick(&mut self, now: MonotonicTime, relay: RelayState, effects: &mut Vec<Effect>) {
        self.ticked = now;
        let round_trips = self.round_trip * ACK_TIMEOUT_ROUND_TRIPS + self.grace;
        if self.awaits_ack() && now.duration_since(self.silent_since) >= round_trips.max(ACK_TIMEOUT_MIN) {
            // TCP falls silent for a lost packet too, so the circuit's probes decide.
            let probed = *self.probed.get_or_insert(now);
            if !relay.answers && now.duration_since(probed) >= PATH_PROBE_TIMEOUT_MIN {
                return self.abort(LaneEnd::Unreachable, effects);
            }
            effects.push(Effect::Probe);
        }
        if self.acknowledged < self.sealed && now.duration_since(self.milestone.at) >= LANE_STALL_TIMEOUT + round_trips
        {
            return self.abort(if relay.answers { LaneEnd::Stalled } else { LaneEnd::Unreachable }, effects);
        }
        if relay.drains {
            self.close(LaneEnd::Draining, effects);
        } else if relay.is_shared {
            self.close(LaneEnd::Moved, effects);
        } else if self.has_long_been_empty(now) {
            self.close(LaneEnd::Idle, effects);
        }
        self.check_rate(now, effects);
    }

    /// An empty lane waits for no answer, so it gets neither the grace nor the round trips of [`Self::check_rate`].
    fn has_long_been_empty(&self, now: MonotonicTime) -> bool {
        self.acknowledged == self.sealed && now.duration_since(self.silent_since) >= LANE_EMPTY_MAX
    }

    /// Ends a lane that carries little: small messages cost less on the circuit.
    fn check_rate(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        // On a long path TCP needs some round trips to gain speed.
        if now.duration_since(self.interval.at)
            < LANE_RATE_INTERVAL + self.round_trip * ACK_TIMEOUT_ROUND_TRIPS + self.grace
        {
            return;
        }
        // Without credit, the stream would hold a second window for an application that reads nothing.
        let was_busy = self.busy.is_some_and(|busy| busy >= self.interval.at);
        if self.acknowledged - self.interval.offset < self.rate_min && (!was_busy || self.has_credit) {
            if self.acknowledged < self.sealed_before && !was_busy {
                self.abort(LaneEnd::Slow, effects);
            } else {
                self.close(LaneEnd::Idle, effects);
            }
        }
        self.sealed_before = self.sealed;
        self.interval = Mark { offset: self.acknowledged, at: now };
    }

    /// Takes no more. What is under way still arrives over the lane.
    fn close(&mut self, reason: LaneEnd, effects: &mut Vec<Effect>) {
        if self.end.is_none() {
            self.end = Some(reason);
            effects.push(Effect::Send(Message::End(self.sealed)));
        }
    }

    fn abort(&mut self, reason: LaneEnd, effects: &mut Vec<Effect>) {
        if !self.is_aborted {
            self.close(reason, effects);
            self.end = Some(reason);
            self.is_aborted = true;
            effects.extend([Effect::Send(Message::Abort), Effect::Disconnect]);
        }
    }
}
