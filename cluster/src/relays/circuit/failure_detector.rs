//! Detects missing acknowledgements, and decides which relays to probe and when to fail over.
//!
//! A *silence* is a period in which data is in flight but nothing is acknowledged. Halfway through the timeout, `check`
//! probes the circuit's relay and a few others. If the circuit's relay responds, `contradicted` doubles the timeout.
//! Otherwise `judge` fails over once the timeout expires.

use core::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::{Circuit, Effect, MoveReason, TransportCounters};
use crate::{
    id::NodeId,
    limits::{
        ACK_TIMEOUT_MIN, ACK_TIMEOUT_ROUND_TRIPS, CIRCUIT_ROUND_TRIP_UNKNOWN, CIRCUIT_TICK, FAILOVER_BACKOFF_MAX,
        FAILOVER_CANDIDATES_PROBED, FAILOVER_CONTRADICTIONS_MAX, FAILOVER_PROBES_MAX, FAILOVER_RETRANSMISSIONS_MIN,
    },
};

/// The state of the current silence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FailureDetector {
    /// The length of the silence so far. Only time during which ticks ran on schedule counts, so an end that was itself
    /// suspended does not blame the relay.
    pub(super) waited: Duration,
    pub(super) last_tick: MonotonicTime,
    pub(super) since: MonotonicTime,
    pub(super) acknowledged: u64,
    pub(super) in_flight: bool,
    /// The number of probes sent through the circuit's relay since half the timeout passed.
    pub(super) checks: u8,
    /// How long the silence must last before enough of those probes are overdue to rule out random loss. `None` until
    /// they are sent.
    pub(super) checked_after: Option<Duration>,
    /// The number of ack-eliciting frames sent so far, and the number sent before the silence.
    pub(super) sent: u64,
    pub(super) sent_before: u64,
    /// When the last acknowledgement arrived, or when data was first in flight.
    pub(super) progress: MonotonicTime,
    /// The first reason why the circuit left or lost its relay since then.
    pub(super) stalled: Option<MoveReason>,
    /// How many times a probe succeeded during the silence. Each success doubles the timeout, up to a limit.
    #[serde(rename = "patience")]
    pub(super) timeout_doublings: u32,
}

impl Circuit {
    /// The tick interval while data is in flight, which is a tenth of the minimum timeout.
    pub(super) fn tick_interval(&self) -> Duration {
        CIRCUIT_TICK + self.grace / 10
    }

    pub(super) fn detect_failure(
        &mut self,
        now: MonotonicTime,
        counters: TransportCounters,
        effects: &mut Vec<Effect>,
    ) {
        let gap = now.duration_since(self.failure_detector.last_tick).min(self.tick_interval() * 2);
        let was_in_flight = self.failure_detector.in_flight;
        self.watch_stall(now, counters, effects);
        self.failure_detector.last_tick = now;
        self.failure_detector.in_flight = counters.in_flight;
        self.failure_detector.sent = counters.sent;
        if counters.acknowledged != self.failure_detector.acknowledged {
            let has_timed_out = self.has_timed_out(self.ack_timeout(counters.round_trip));
            self.failure_detector.acknowledged = counters.acknowledged;
            self.failure_detector.timeout_doublings = 0;
            // No tick follows a keepalive, so its acknowledgement may be older than the loss of the relay.
            if let Some(relay) = self.path.relay
                && self.has_no_relay
                && was_in_flight
            {
                self.has_no_relay = false;
                effects.push(Effect::Resend { relay });
            }
            if self.duplicate.is_some() && self.moved < now {
                self.duplicate = None;
            }
            // Probes lost during the silence count against the relay until a later probe succeeds, so send one now. A
            // lagging node postpones its rounds, and probes are infrequent after the timeout.
            let are_probes_rare = !self.grace.is_zero() || has_timed_out;
            if let Some(relay) = self.path.relay
                && self.failure_detector.checks > 0
                && are_probes_rare
            {
                self.probe(now, relay, None, effects);
            }
            self.time_without_acks(now);
            return;
        }
        if !counters.in_flight
            || !was_in_flight
            || self.has_no_relay
            || self.path.relay.is_none()
            || !self.may_choose_relay()
        {
            return self.time_without_acks(now);
        }
        self.failure_detector.waited += gap;
        let limit = self.ack_timeout(counters.round_trip);
        if self.has_timed_out(limit) {
            let pause = (limit / 2).as_nanos();
            let is_probe_due = self.failure_detector.waited.as_nanos() % pause < gap.as_nanos();
            self.judge(now, is_probe_due, effects);
        } else if self.failure_detector.waited * 2 >= limit {
            self.check(now, limit, effects);
        }
    }

    /// Whether the silence has lasted for `limit`, and the probes that rule out random loss are overdue.
    fn has_timed_out(&self, limit: Duration) -> bool {
        let waited = self.failure_detector.waited;
        waited >= limit && self.failure_detector.checked_after.is_some_and(|checked_after| waited >= checked_after)
    }

    /// Reports the duration of a stall once data is acknowledged again after a move.
    fn watch_stall(&mut self, now: MonotonicTime, counters: TransportCounters, effects: &mut Vec<Effect>) {
        let acknowledged = counters.acknowledged != self.failure_detector.acknowledged;
        if let Some(reason) = self.failure_detector.stalled.take_if(|_| acknowledged || !counters.in_flight)
            && acknowledged
        {
            effects.push(Effect::Stalled { reason, duration: now.duration_since(self.failure_detector.progress) });
        }
        if acknowledged || !counters.in_flight || !self.failure_detector.in_flight {
            self.failure_detector.progress = now;
        }
    }

    /// Records a stall if data is in flight when the circuit leaves or loses its relay.
    pub(super) fn stalls(&mut self, reason: MoveReason) {
        if self.failure_detector.in_flight {
            self.failure_detector.stalled.get_or_insert(reason);
        }
    }

    pub(super) fn time_without_acks(&mut self, now: MonotonicTime) {
        self.failure_detector.waited = Duration::ZERO;
        self.failure_detector.checks = 0;
        self.failure_detector.checked_after = None;
        self.failure_detector.since = now;
    }

    /// Returns how long a silence must last to trigger a failover.
    pub(super) fn ack_timeout(&self, measured: Option<Duration>) -> Duration {
        let probed = self.path.relay.and_then(|relay| self.channels.get(&relay)).and_then(|channel| channel.round_trip);
        let round_trip = probed.max(measured).unwrap_or(CIRCUIT_ROUND_TRIP_UNKNOWN);
        (round_trip * ACK_TIMEOUT_ROUND_TRIPS).max(ACK_TIMEOUT_MIN)
            * (1 << self.failure_detector.timeout_doublings.min(FAILOVER_BACKOFF_MAX.ilog2()))
            + self.grace
    }

    /// Runs once half of the timeout has passed. Probes the current relay often enough to rule out random loss,
    /// spreading the probes over the rest of the timeout. Also probes relays that could take over.
    fn check(&mut self, now: MonotonicTime, limit: Duration, effects: &mut Vec<Effect>) {
        let Some((relay, channel)) = self.path.relay.and_then(|relay| Some((relay, self.channels.get(&relay)?))) else {
            self.failure_detector.checked_after = Some(limit);
            return;
        };
        let needed = channel.lost_probes_needed();
        let within = channel.reply_timeout();
        if self.failure_detector.checks >= needed {
            return;
        }
        let tick = self.tick_interval();
        let left = limit.saturating_sub(limit / 2 + within) + tick;
        let burst_size = (tick * u32::from(needed)).as_nanos().div_ceil(left.as_nanos());
        for _ in 0..burst_size.min(u128::from(needed - self.failure_detector.checks)) {
            self.probe_current_relay(now, relay, effects);
        }
        if self.failure_detector.checks >= needed {
            self.failure_detector.checked_after = Some(self.failure_detector.waited + within);
        }
        self.probe_other_relays(now, relay, effects);
    }

    /// Probes the circuit's relay.
    fn probe_current_relay(&mut self, now: MonotonicTime, relay: NodeId, effects: &mut Vec<Effect>) {
        if self.failure_detector.checks < FAILOVER_PROBES_MAX {
            self.failure_detector.checks += 1;
            self.probe(now, relay, None, effects);
        }
    }

    /// Probes the best of the other relays that have not responded during this silence.
    fn probe_other_relays(&mut self, now: MonotonicTime, relay: NodeId, effects: &mut Vec<Effect>) {
        if self.failure_detector.checks >= FAILOVER_PROBES_MAX {
            return;
        }
        let mut others = self.candidates(now, Some(relay));
        others.retain(|rank| rank.silent);
        for other in others.into_iter().take(FAILOVER_CANDIDATES_PROBED) {
            self.probe(now, other.relay, None, effects);
        }
    }

    /// Handles a timeout during which the relay did not respond. The circuit fails over if another relay responded, or
    /// if there is no other relay. If all the others are unresponsive too, this end has lost its own network, and keeps
    /// probing.
    fn judge(&mut self, now: MonotonicTime, is_probe_due: bool, effects: &mut Vec<Effect>) {
        let others = self.candidates(now, self.path.relay);
        if !self.connected || others.is_empty() || others.iter().any(|other| !other.silent) {
            return self.fail_over(now, MoveReason::AckTimeout, effects);
        }
        // This state is temporary: each other relay either responds or times out and stops being a candidate. The
        // relays may all be unresponsive because they are overloaded, and probing on every tick would keep them so.
        if is_probe_due && let Some(relay) = self.path.relay {
            self.probe_current_relay(now, relay, effects);
            self.probe_other_relays(now, relay, effects);
        }
    }

    /// Discards the probe results of the circuit's unresponsive relay, and moves to another relay if one is available.
    pub(super) fn fail_over(&mut self, now: MonotonicTime, reason: MoveReason, effects: &mut Vec<Effect>) {
        let Some(relay) = self.path.relay else { return };
        let to = self.best(now, Some(relay));
        if let Some(channel) = self.channels.get_mut(&relay) {
            channel.invalidate_proofs(now);
        }
        match to {
            Some(to) => self.initiate_move(now, to, reason, effects),
            None => self.mark_no_relay(now, reason, effects),
        }
    }

    /// Handles a successful probe through the circuit's relay while nothing is being acknowledged.
    ///
    /// The relay works, so either the data was lost or its acknowledgement is late, and the timeout is doubled. If this
    /// happens repeatedly, the relay is forwarding probes but no data, and the circuit leaves it.
    pub(super) fn on_probe_success_without_acks(
        &mut self,
        now: MonotonicTime,
        relay: NodeId,
        effects: &mut Vec<Effect>,
    ) {
        if self.failure_detector.timeout_doublings == 0 {
            self.failure_detector.sent_before = self.failure_detector.sent;
        } else if self.failure_detector.sent == self.failure_detector.sent_before {
            // QUIC retransmits anything that is really in flight. It has retransmitted nothing, so there is no stall,
            // despite the counters.
            self.failure_detector.progress = now;
            self.failure_detector.stalled = None;
        }
        let sent_again = self.failure_detector.sent >= self.failure_detector.sent_before + FAILOVER_RETRANSMISSIONS_MIN;
        if self.failure_detector.timeout_doublings >= FAILOVER_CONTRADICTIONS_MAX
            && sent_again
            && let Some(to) = self.best_regular(now, relay)
        {
            if let Some(channel) = self.channels.get_mut(&relay) {
                channel.penalize(now);
            }
            return self.initiate_move(now, to, MoveReason::SelectiveDrop, effects);
        }
        self.failure_detector.timeout_doublings =
            (self.failure_detector.timeout_doublings + 1).min(FAILOVER_CONTRADICTIONS_MAX);
        self.time_without_acks(now);
    }
}
