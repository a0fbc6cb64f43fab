//! The state machine for the sending end of a lane. It limits the bytes in flight, decides when the lane ends, and
//! resends lost records.

#[cfg(test)]
mod tests;

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{
    LaneEnd, Message, Violation,
    courtesy::{Messages, WindowThrottle},
    path_delay::PathDelay,
    queue_limit::QueueLimit,
};
use crate::limits::{
    ACK_TIMEOUT_MIN, ACK_TIMEOUT_ROUND_TRIPS, LANE_AVOID_USELESS, LANE_EMPTY_MAX, LANE_IDLE_TICK, LANE_PAUSE,
    LANE_PROGRESS_BYTES, LANE_RATE_HYSTERESIS, LANE_RATE_INTERVAL, LANE_RECORD_BYTES_FULL, LANE_RECORD_BYTES_MIN,
    LANE_RECORD_DURATION, LANE_STALL_TIMEOUT, LANE_TICK, LANE_WINDOW_BYTES_MAX, LANE_WINDOW_BYTES_MIN,
    PATH_PROBE_TIMEOUT_MIN,
};

/// Measures the recent throughput of a flow that has no lane.
#[derive(Debug, Default)]
pub struct Burst {
    bytes: u64,
    since: MonotonicTime,
    pauses: u8,
}

impl Burst {
    /// Pauses counting after a lane could not be opened. The pause grows each time, because some flows can never get a
    /// lane.
    pub fn pause(&mut self, now: MonotonicTime) {
        let pause = (LANE_PAUSE * (1 << self.pauses)).min(LANE_AVOID_USELESS);
        let pauses = self.pauses + u8::from(pause < LANE_AVOID_USELESS);
        *self = Self { bytes: 0, since: now.saturating_add(pause), pauses };
    }

    pub(super) fn is_paused(&self, now: MonotonicTime) -> bool {
        now < self.since
    }

    /// Adds `bytes` and returns the total for the current [`LANE_RATE_INTERVAL`].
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

/// The state of the lane's relay, as seen by the flow's circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelayState {
    /// Whether probes through the relay succeed.
    pub answers: bool,
    pub drains: bool,
    /// Whether the relay also carries the circuit, although another relay could take the lane.
    pub is_shared: bool,
}

/// The inputs of the sending end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A record with this many bytes of application data was sealed.
    Sealed(usize),
    /// The application has finished sending.
    ApplicationEnded,
    /// The receiving application has consumed everything before this offset.
    Acknowledged(u64),
    /// A message on the control stream.
    Message(Message),
    /// The connection no longer accepts records.
    Broken,
    /// The time from [`Sender::next_due`] was reached.
    Tick(RelayState),
}

/// The actions of the sending end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Writes to the control stream.
    Send(Message),
    /// Frees the records before this offset.
    Release(u64),
    /// Requests a window of this many bytes.
    Resize(usize),
    /// Asks the circuit to probe the relay.
    Probe,
    /// Resets the connection.
    Disconnect,
    /// Records that the flow stalled for this long because the lane was lost.
    Stalled(LaneEnd, Duration),
    /// Writes any records from this offset onward to the control stream. This is always the last effect.
    Resend(u64),
}

/// An offset and the time at which it was recorded.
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
    /// The lane ends if it carries fewer bytes than this per [`LANE_RATE_INTERVAL`].
    rate_min: u64,
    sealed: u64,
    acknowledged: u64,
    record_bytes: usize,
    path_delay: PathDelay,
    queue_limit: QueueLimit,
    courtesy: WindowThrottle,
    /// Whether the receiver has started on the lane. Until then it is still reading the flow's stream, which may take
    /// any amount of time.
    has_started: bool,
    /// When the receiver last reported that its application is not reading.
    busy: Option<MonotonicTime>,
    /// When the wait for an acknowledgement started, or when the lane became empty.
    idle_since: MonotonicTime,
    /// When the relay was first probed during this wait.
    probed: Option<MonotonicTime>,
    /// The next offset that must be acknowledged for the lane not to count as stalled.
    milestone: Mark,
    /// The acknowledged offset when the window was last resized.
    sized: Mark,
    /// The acknowledged offset at the start of the current [`LANE_RATE_INTERVAL`].
    interval: Mark,
    /// The sealed offset at the start of that interval.
    sealed_before: u64,
    ticked: MonotonicTime,
    end: Option<LaneEnd>,
    is_aborted: bool,
    /// Whether the receiver has reported its final offset.
    is_settled: bool,
    has_credit: bool,
}

impl Sender {
    /// Creates a sender for a lane that starts at `offset`. The flow qualified for the lane by sending `after_bytes`
    /// within [`LANE_RATE_INTERVAL`].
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
            path_delay: PathDelay::default(),
            queue_limit: QueueLimit::new(round_trip),
            courtesy: WindowThrottle::new(),
            has_started: false,
            busy: None,
            idle_since: now,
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

    /// Declares that credit also limits the flow on its stream, so a flow with a slow reader does not need to keep the
    /// lane.
    #[doc(hidden)]
    pub const fn rely_on_credit(&mut self) {
        self.has_credit = true;
    }

    /// Notes that more bytes are coming but were held up, so the time until now does not count as idle.
    #[doc(hidden)]
    pub const fn expect_more(&mut self, now: MonotonicTime) {
        if self.acknowledged == self.sealed {
            self.interval = Mark { offset: self.acknowledged, at: now };
            self.sealed_before = self.sealed;
            self.idle_since = now;
        }
    }

    /// Extends the acknowledgement timeout by `grace` because the node is lagging.
    #[doc(hidden)]
    pub const fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    /// Updates the round-trip time from the circuit's current measurement through the relay.
    ///
    /// A lane that opened during an overload must not keep the long timeouts from that period. Only a drop of more than
    /// half is applied: a smaller drop is jitter. An increase may come from the lane's own queue, so it is checked first.
    #[doc(hidden)]
    pub fn measured(&mut self, round_trip: Duration) {
        if round_trip < self.round_trip / 2 {
            self.round_trip = round_trip;
        }
        self.path_delay.compare(self.round_trip, round_trip);
    }

    /// Updates the counts of small messages between the lane's two nodes.
    #[doc(hidden)]
    pub fn count_messages(&mut self, messages: Messages) {
        self.courtesy.count(messages);
    }

    /// Returns the maximum size of the next record, or `None` if too much is in flight or the lane is closed.
    #[must_use]
    pub fn record_bytes(&self) -> Option<usize> {
        let in_flight = self.sealed - self.acknowledged;
        let is_draining = self.path_delay.is_draining() && in_flight > 0;
        (self.end.is_none() && !is_draining && self.queue_limit.allows(in_flight)).then_some(self.record_bytes)
    }

    /// Returns why the lane ended, or `None` until the flow can continue on its stream.
    ///
    /// Continuing requires `Started` from the receiver, which would otherwise mistake the next bytes for bytes that
    /// precede the lane. After an abort it requires `Received`, because only that reply distinguishes a lost lane from
    /// a flow that the receiver reset.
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

    /// Handles one event and appends the resulting actions to `effects`.
    pub fn on(&mut self, now: MonotonicTime, event: Event, effects: &mut Vec<Effect>) -> Result<(), Violation> {
        match event {
            Event::Sealed(bytes) => {
                let was_idle = self.sealed == self.acknowledged;
                self.sealed += bytes as u64;
                self.queue_limit.sealed(now, self.sealed, self.acknowledged);
                if was_idle {
                    self.path_delay.sealed_first(now);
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
                    effects.push(Effect::Stalled(reason, now.duration_since(self.idle_since)));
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

    /// Whether data is in flight and the receiver has not since reported that it is busy.
    fn awaits_ack(&self) -> bool {
        self.acknowledged < self.sealed && self.busy.is_none_or(|busy| busy < self.idle_since)
    }

    fn restart_timeouts(&mut self, now: MonotonicTime) {
        self.idle_since = now;
        self.probed = None;
        self.milestone = Mark { offset: self.sealed.min(self.acknowledged + LANE_PROGRESS_BYTES), at: now };
    }

    fn acknowledge(&mut self, now: MonotonicTime, offset: u64, effects: &mut Vec<Effect>) {
        // A relay could replay an old acknowledgement.
        if offset <= self.acknowledged {
            return;
        }
        self.start(now);
        self.acknowledged = offset;
        self.idle_since = now;
        self.probed = None;
        if offset >= self.milestone.offset {
            self.restart_timeouts(now);
        }
        if let Some(longer) = self.path_delay.acknowledged(now).filter(|found| *found > self.round_trip) {
            self.round_trip = longer;
            self.queue_limit.set_round_trip(longer);
        }
        self.queue_limit.acknowledged(now, offset);
        effects.push(Effect::Release(offset));
        self.size(now, effects);
    }

    /// Sizes the records and the window from the measured rate. The window covers two round trips, so it doubles when
    /// it is the bottleneck.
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
        if self.awaits_ack() && now.duration_since(self.idle_since) >= round_trips.max(ACK_TIMEOUT_MIN) {
            // A single lost packet also stalls TCP, so let the circuit's probes decide whether the relay is down.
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

    /// An empty lane is not waiting for a reply, so this timeout includes neither the grace nor the round trips that
    /// [`Self::check_rate`] adds.
    fn has_long_been_empty(&self, now: MonotonicTime) -> bool {
        self.acknowledged == self.sealed && now.duration_since(self.idle_since) >= LANE_EMPTY_MAX
    }

    /// Ends a lane with low throughput, because small messages are cheaper on the circuit.
    fn check_rate(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        // On a high-latency path, TCP needs a few round trips to ramp up.
        if now.duration_since(self.interval.at)
            < LANE_RATE_INTERVAL + self.round_trip * ACK_TIMEOUT_ROUND_TRIPS + self.grace
        {
            return;
        }
        // Without credit, the stream would buffer a second window for an application that is not reading.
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

    /// Stops accepting data. Records in flight still arrive over the lane.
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
