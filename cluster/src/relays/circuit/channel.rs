//! Tracks the probes on one channel of a circuit, and decides from their results whether the channel's relay can carry
//! the circuit.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::StableSort, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use crate::{
    id::NodeId,
    limits::{
        CIRCUIT_TICK, FAILOVER_FALSE_POSITIVES_PER_BILLION, FAILOVER_LOST_PROBES_MAX, FAILOVER_LOST_PROBES_MIN,
        PATH_PROBE_BACKOFF_MAX, PATH_PROBE_BARE_BYTES, PATH_PROBE_BURST, PATH_PROBE_BURST_INTERVAL,
        PATH_PROBE_FULL_MISSES, PATH_PROBE_INTERVAL, PATH_PROBE_LOSS_SAMPLES, PATH_PROBE_PAIRS, PATH_PROBE_SMALL_BYTES,
        PATH_PROBE_TIMEOUT_MAX, PATH_PROBE_TIMEOUT_MIN, PATH_PROBE_TIMEOUT_UNKNOWN, PATH_PROBES_BEFORE_BACKOFF,
        PROBE_GRACE_WITHIN, SELECTIVE_DROP_PENALTY_MAX, SELECTIVE_DROP_PENALTY_MIN,
    },
};

/// A probe in flight.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sent {
    at: MonotonicTime,
    bytes: u32,
    round: Option<u64>,
    overdue: bool,
}

/// A channel of a circuit through one relay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Channel {
    /// Relays of this circuit that share a failure domain with this one.
    pub(super) shares: BTreeSet<NodeId>,
    /// Whether the session to the relay is up.
    pub(super) connected: bool,
    /// Whether the relay is draining, which makes it a last resort.
    pub(super) avoided: bool,
    /// The smoothed round-trip time of probes through the relay to the peer.
    pub(super) round_trip: Option<Duration>,
    /// The median of the most recent rounds. The smoothed value would retain an outlier for as long as the circuit is
    /// idle.
    median_round_trip: Option<Duration>,
    /// The round trip of the last probe.
    #[serde(default)]
    last_round_trip: Duration,
    /// The smoothed deviation of the probes' round-trip times.
    variation: Duration,
    /// The recent probe loss rate, in parts per million.
    #[serde(rename = "lost_of_million")]
    loss_ppm: u64,
    samples: BTreeMap<u64, Duration>,
    outstanding: BTreeMap<u64, Sent>,
    /// The send time of the newest successful probe.
    proven: Option<MonotonicTime>,
    /// The send time of the newest lost probe.
    missing: Option<MonotonicTime>,
    /// When the relay became unresponsive. Only a probe sent after this time makes it a candidate again.
    distrusted: Option<MonotonicTime>,
    /// The size of the largest successful probe, excluding our header.
    pub(super) carried_bytes: u32,
    missed_in_row: u32,
    /// The send time of the first successful small probe since the last successful full-size probe.
    small_since: Option<MonotonicTime>,
    /// The number of full-size probes lost since then.
    full_missing: u8,
    last_probe_bytes: u32,
    /// The sequence number of the newest full-size probe, until its reply arrives.
    size_in_doubt: Option<u64>,
    /// The number of idle-time probes since the channel became suspect, and when the next one is due.
    rechecks: u32,
    recheck_at: MonotonicTime,
    /// Whether the relay carries small packets only.
    pub(super) too_small: bool,
    burst_left: u8,
    burst_at: MonotonicTime,
    /// How many times the relay forwarded probes but no data, and when the resulting penalty ends.
    penalties: u32,
    #[serde(rename = "betrayed_until")]
    penalized_until: MonotonicTime,
    /// Whether the relay was last reported as a candidate.
    #[serde(rename = "told")]
    pub(super) is_reported: bool,
    /// The circuit's grace, which is extra time added to response timeouts.
    #[serde(skip)]
    pub(super) grace: Duration,
}

impl Channel {
    /// Creates a channel. It starts with a burst of probes so that it quickly becomes a candidate.
    pub(super) fn new(now: MonotonicTime, shares: BTreeSet<NodeId>) -> Self {
        Self { shares, connected: true, burst_left: PATH_PROBE_BURST, burst_at: now, ..Self::default() }
    }

    pub(super) fn with_grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Whether the relay can carry the circuit. Its session must be up, and a successful probe must have been sent
    /// after the last lost probe and the last timeout. The result does not expire, because the sessions of both ends
    /// monitor the relay while the circuit is idle.
    pub(super) fn candidate(&self) -> bool {
        self.connected
            && self.proven.is_some_and(|proven| {
                self.distrusted.is_none_or(|since| proven >= since)
                    && self.missing.is_none_or(|missing| proven > missing)
            })
    }

    /// Whether the channel has yet to prove that it carries full-size packets. Such a channel is probed even when idle.
    fn is_in_doubt(&self) -> bool {
        self.connected && (!self.candidate() || self.size_in_doubt.is_some() || self.too_small)
    }

    /// Returns when an idle circuit should next probe the channel.
    pub(super) fn next_recheck(&self) -> MonotonicTime {
        if self.is_in_doubt() { self.recheck_at } else { MonotonicTime::NEVER }
    }

    /// Returns whether an idle-time probe is due, and counts it if so.
    pub(super) fn recheck_due(&mut self, now: MonotonicTime) -> bool {
        if self.next_recheck() > now {
            return false;
        }
        self.rechecks = self.rechecks.saturating_add(1);
        if let Some(doublings) = self.rechecks.checked_sub(PATH_PROBES_BEFORE_BACKOFF) {
            let pause = PATH_PROBE_INTERVAL.saturating_mul(2 << doublings.min(16));
            self.recheck_at = now.saturating_add(pause.min(PATH_PROBE_BACKOFF_MAX));
        }
        true
    }

    /// The typical round-trip time, used for long-term choices and for display.
    pub(super) fn usual_round_trip(&self) -> Option<Duration> {
        self.median_round_trip.or(self.round_trip)
    }

    /// The send time of the newest successful probe.
    pub(super) const fn proven(&self) -> Option<MonotonicTime> {
        self.proven
    }

    /// The number of probes that are in flight and not yet overdue.
    pub(super) fn awaited(&self) -> usize {
        self.outstanding.values().filter(|sent| !sent.overdue).count()
    }

    /// The number of probes lost since the last successful one.
    pub(super) const fn missed_in_row(&self) -> u32 {
        self.missed_in_row
    }

    /// Discards the results of all probes sent before `now`.
    pub(super) fn invalidate_proofs(&mut self, now: MonotonicTime) {
        self.distrusted = Some(now);
        self.start_burst(now);
    }

    /// Penalizes a relay that forwarded probes but no data. It becomes a last resort for a minute, and the duration
    /// doubles each time.
    pub(super) fn penalize(&mut self, now: MonotonicTime) {
        let duration =
            SELECTIVE_DROP_PENALTY_MIN.saturating_mul(1 << self.penalties.min(16)).min(SELECTIVE_DROP_PENALTY_MAX);
        self.penalties = self.penalties.saturating_add(1);
        self.penalized_until = now.saturating_add(duration);
    }

    /// Whether a penalty is in effect.
    pub(super) fn is_penalized(&self, now: MonotonicTime) -> bool {
        self.penalized_until > now
    }

    /// Returns how much longer than usual the last successful probe took.
    pub(super) fn last_delay(&self) -> Duration {
        self.median_round_trip.map_or(Duration::ZERO, |usual| self.last_round_trip.saturating_sub(usual))
    }

    pub(super) fn just_became_unresponsive(&self, now: MonotonicTime) -> bool {
        !self.candidate() && self.proven.is_some_and(|proven| now.duration_since(proven) <= PROBE_GRACE_WITHIN)
    }

    /// Starts a burst of probes, unless one is already in progress.
    pub(super) fn start_burst(&mut self, now: MonotonicTime) {
        if self.burst_left == 0 && self.connected {
            self.burst_left = PATH_PROBE_BURST;
            self.burst_at = self.burst_at.saturating_add(PATH_PROBE_BURST_INTERVAL).max(now);
        }
    }

    /// Returns how long to wait for the reply to a probe sent now before treating it as lost.
    pub(super) fn reply_timeout(&self) -> Duration {
        self.round_trip.map_or(PATH_PROBE_TIMEOUT_MIN, |round_trip| round_trip + (self.variation * 4).max(CIRCUIT_TICK))
    }

    /// Returns how many consecutive probes must be lost to rule out this channel's normal packet loss.
    pub(super) fn lost_probes_needed(&self) -> u8 {
        let mut random = 1_000_000_000_u64;
        let mut checks = 0;
        while (random > FAILOVER_FALSE_POSITIVES_PER_BILLION && checks < FAILOVER_LOST_PROBES_MAX)
            || checks < FAILOVER_LOST_PROBES_MIN
        {
            random = random * self.loss_ppm / 1_000_000;
            checks += 1;
        }
        checks
    }

    fn count(&mut self, lost: bool) {
        let sample = if lost { 1_000_000 } else { 0 };
        self.loss_ppm = (self.loss_ppm * (PATH_PROBE_LOSS_SAMPLES - 1) + sample) / PATH_PROBE_LOSS_SAMPLES;
    }

    /// Handles the loss of the session, which invalidates all earlier probe results.
    pub(super) fn disconnect(&mut self, now: MonotonicTime) {
        self.connected = false;
        self.distrusted = Some(now);
        self.outstanding.clear();
        self.burst_left = 0;
    }

    /// Records a probe that is sent now, and returns its size.
    pub(super) fn send(
        &mut self,
        now: MonotonicTime,
        sequence: u64,
        packet_bytes: u32,
        round: Option<u64>,
        may_skip_padding: bool,
    ) -> u32 {
        let is_latency_only = may_skip_padding && !self.is_in_doubt();
        let bytes = if is_latency_only { PATH_PROBE_BARE_BYTES } else { self.probe_bytes(packet_bytes) };
        if bytes == packet_bytes {
            self.size_in_doubt = Some(sequence);
        }
        self.last_probe_bytes = bytes;
        self.outstanding.insert(sequence, Sent { at: now, bytes, round, overdue: false });
        bytes
    }

    /// Returns whether a burst probe is due, and counts it if so.
    pub(super) fn burst_due(&mut self, now: MonotonicTime) -> bool {
        if self.burst_left == 0 || !self.connected || self.burst_at > now {
            return false;
        }
        self.burst_left -= 1;
        self.burst_at = now.saturating_add(PATH_PROBE_BURST_INTERVAL + self.grace);
        true
    }

    /// Records a probe reply. Returns `false` if the probe is unknown (forged, duplicated or far too late).
    pub(super) fn on_probe_reply(&mut self, now: MonotonicTime, sequence: u64, packet_bytes: u32) -> bool {
        let Some(sent) = self.outstanding.remove(&sequence) else { return false };
        let took = now.duration_since(sent.at);
        if self.proven.is_none_or(|proven| proven <= sent.at) {
            self.proven = Some(sent.at);
            self.missed_in_row = 0;
        }
        self.carried_bytes = self.carried_bytes.max(sent.bytes);
        if sent.bytes >= packet_bytes {
            self.small_since = None;
            self.full_missing = 0;
            self.too_small = false;
            self.size_in_doubt = self.size_in_doubt.filter(|newest| *newest > sequence);
        } else if self.small_since.is_none() && sent.bytes >= PATH_PROBE_SMALL_BYTES {
            self.small_since = Some(sent.at);
        }
        if !self.is_in_doubt() {
            self.rechecks = 0;
            self.recheck_at = MonotonicTime::ZERO;
        }
        self.variation = match self.round_trip {
            Some(smooth) => (self.variation * 3 + smooth.abs_diff(took)) / 4,
            None => took / 2,
        };
        self.last_round_trip = took;
        self.round_trip = Some(self.round_trip.map_or(took, |smooth| (smooth * 7 + took) / 8));
        if !sent.overdue {
            self.count(false);
        }
        if let Some(round) = sent.round {
            self.samples.insert(round, took);
            while self.samples.len() > PATH_PROBE_PAIRS {
                self.samples.pop_first();
            }
            self.median_round_trip = self.median();
        }
        true
    }

    /// Marks overdue probes as lost. Returns whether any probe was lost.
    pub(super) fn expire(&mut self, now: MonotonicTime, packet_bytes: u32, data_round_trip: Duration) -> bool {
        let timeout = self.probe_timeout(data_round_trip);
        let mut lost = false;
        let mut gone = 0;
        for sent in self.outstanding.values_mut().filter(|sent| !sent.overdue && now.duration_since(sent.at) > timeout)
        {
            sent.overdue = true;
            if sent.bytes >= packet_bytes && self.small_since.is_some_and(|since| sent.at > since) {
                self.full_missing = self.full_missing.saturating_add(1);
                if self.full_missing >= PATH_PROBE_FULL_MISSES {
                    self.too_small = true;
                    self.carried_bytes = PATH_PROBE_SMALL_BYTES;
                }
            }
            if sent.bytes >= packet_bytes && self.too_small {
                continue;
            }
            lost = true;
            gone += 1;
            self.missing = self.missing.max(Some(sent.at));
            // Ignore losses that precede a successful probe.
            if self.proven.is_none_or(|proven| proven <= sent.at) {
                self.missed_in_row += 1;
            }
        }
        for _ in 0..gone {
            self.count(true);
        }
        // Keep overdue probes for a while, because a late reply is still a valid measurement.
        self.outstanding.retain(|_, sent| now.duration_since(sent.at) <= PATH_PROBE_TIMEOUT_MAX + self.grace);
        if lost && self.missed_in_row == 1 {
            self.start_burst(now);
        }
        lost
    }

    /// Returns the size of the next probe, which is normally the circuit's packet size. While full-size probes are
    /// being lost, every second probe is small.
    fn probe_bytes(&self, packet_bytes: u32) -> u32 {
        let stuck = self.missed_in_row > u32::from(PATH_PROBE_BURST) || self.small_since.is_some();
        if stuck && self.last_probe_bytes == packet_bytes {
            PATH_PROBE_SMALL_BYTES.min(packet_bytes)
        } else {
            packet_bytes
        }
    }

    /// Returns the probe timeout. A filling queue raises the round-trip time faster than the smoothed value can follow,
    /// and data in the same queue shows the increase before any probe does.
    fn probe_timeout(&self, data_round_trip: Duration) -> Duration {
        let round_trip = self.round_trip.map(|smooth| smooth.max(self.last_round_trip).max(data_round_trip));
        // A probe must be overdue before it is forgotten.
        let bounded = |round_trip: Duration| (round_trip * 3).clamp(PATH_PROBE_TIMEOUT_MIN, PATH_PROBE_TIMEOUT_MAX);
        round_trip.map_or(PATH_PROBE_TIMEOUT_UNKNOWN, bounded) + self.grace
    }

    /// Returns when the next burst probe is due or an outstanding probe times out.
    pub(super) fn next_due(&self, data_round_trip: Duration) -> MonotonicTime {
        let burst = if self.burst_left > 0 && self.connected { self.burst_at } else { MonotonicTime::NEVER };
        let timeout = self.probe_timeout(data_round_trip);
        let overdue =
            self.outstanding.values().filter(|sent| !sent.overdue).map(|sent| sent.at.saturating_add(timeout)).min();
        // Add one nanosecond, because a probe is overdue only strictly after its timeout.
        burst.min(overdue.map_or(MonotonicTime::NEVER, |moment| moment.saturating_add(Duration::from_nanos(1))))
    }

    /// Returns the median of the most recent successful rounds, once there are enough. Lost probes do not count as slow
    /// samples.
    fn median(&self) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.samples.values().copied().collect();
        sorted.stable_sort();
        (sorted.len() >= PATH_PROBE_PAIRS).then(|| sorted[sorted.len() / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_timeout_scales_with_probe_and_data_round_trips_up_to_a_limit() {
        let ms = Duration::from_millis;
        let at = |ms: u64| MonotonicTime(ms * 1_000_000);
        for (last_ms, data_ms, overdue_ms) in [(1, 0, 100), (200, 0, 600), (1, 300, 900), (2_500, 0, 3_000)] {
            let mut channel = Channel::new(at(0), BTreeSet::new());
            for (sequence, took_ms) in [(1, 1), (2, last_ms)] {
                channel.send(at(0), sequence, 1_200, None, false);
                channel.on_probe_reply(at(took_ms), sequence, 1_200);
            }
            channel.send(at(5_000), 3, 1_200, None, false);
            let is_lost = [0, 1].map(|more| channel.expire(at(5_000 + overdue_ms + more), 1_200, ms(data_ms)));
            assert_eq!(is_lost, [false, true], "after {last_ms} ms, with data at {data_ms} ms");
        }
    }
}
