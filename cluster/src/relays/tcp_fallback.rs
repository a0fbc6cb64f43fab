//! Falls back from UDP to TCP for an address whose network blocks UDP, based on which replies arrive.
//!
//! The usual order of the phases is `Udp`, `Connecting`, `Comparing`, `Tcp`, `Returning`, and `Udp` again. A reply over
//! UDP during `Connecting` or `Comparing` cancels the fallback. In `Tcp`, only a reply to a probe switches back.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use crate::limits::{
    DIAL_RETRY_MAX, DIAL_RETRY_MIN, FALLBACK_ACK_WITHIN, FALLBACK_TICK, TCP_LINGER, TCP_SILENCE_MAX,
    TCP_STREAM_IDLE_MAX, UDP_FLAPS_WITHIN, UDP_PROBE_INTERVAL_MAX, UDP_PROBE_INTERVAL_MIN, UDP_PROBE_TIMEOUT,
    UDP_SILENCE_MAX,
};

/// The fallback state for one address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpFallback {
    phase: Phase,
    /// When the oldest packet without a reply was sent.
    unanswered: Option<MonotonicTime>,
    /// When the last packet was sent.
    sent: MonotonicTime,
    /// Until this time, an outgoing packet may be just an ACK of the last received packet, and needs no reply.
    acknowledges_until: MonotonicTime,
    /// Whether only a probe reply counts, because a firewall that blocks outbound UDP may still allow inbound UDP.
    is_suspected: bool,
    /// Set from the time UDP is abandoned until it works again.
    blocked: Option<Blocked>,
    /// The number of consecutive failed TCP connections.
    failures: u32,
    /// Whether a packet was sent, or the address was suspected, since the last TCP attempt started. Without this
    /// condition, ticks would keep dialing a relay that was removed.
    is_used: bool,
    /// When the next connection over TCP may be tried.
    connects_from: MonotonicTime,
    /// When UDP last recovered.
    returned: Option<MonotonicTime>,
    probe_interval: Duration,
    grace: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Blocked {
    since: MonotonicTime,
    /// When the first packet arrived over TCP. A firewall cannot be assumed before then, because the kernel of a frozen
    /// relay also accepts connections.
    tcp_answered: Option<MonotonicTime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Udp,
    /// UDP gets no replies, so TCP is being tried.
    Connecting,
    /// TCP connected, so the host is up. UDP is blocked if a probe still gets no reply.
    Comparing { until: MonotonicTime },
    Tcp {
        /// When UDP is tried again.
        probes_at: MonotonicTime,
    },
    /// UDP works again. Channel packets stay on TCP briefly, because a relay forwards them only from a known address
    /// and has to learn the new address from the session first.
    Returning { until: MonotonicTime },
}

/// The inputs of [`TcpFallback`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A packet is sent.
    Sent,
    /// Some time has passed.
    Tick,
    /// Circuit probes or session pings to this address are not getting through.
    Suspected {
        /// How long they have been failing.
        silence: Duration,
    },
    /// A packet arrived over UDP.
    ReceivedUdp,
    /// A packet arrived over TCP.
    ReceivedTcp,
    /// A reply to a UDP probe arrived.
    ProbeAnswered,
    /// TCP has connected.
    Connected,
    /// The TCP connection ended, or the attempt timed out.
    Disconnected,
}

/// The actions that the socket performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Connect over TCP, replacing any existing connection.
    Connect,
    /// Like `Connect`, after a connection that carried packets has ended. Circuits should leave that relay, because it
    /// has either died or does not know the new connection yet.
    Reconnect,
    /// Close the TCP connection.
    Disconnect,
    /// Send a probe over UDP.
    Probe,
    /// Resend the initial packets of a connection, because they can get through now and their next retransmission is
    /// seconds away.
    Repeat,
    /// Make the session announce this node's UDP address to the relay now. Its next ping might come only after TCP is
    /// closed.
    Announce,
}

impl TcpFallback {
    /// Extends the timeouts by `grace` because the node is lagging.
    #[doc(hidden)]
    pub const fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    /// Whether a packet travels over TCP now.
    #[must_use]
    pub const fn uses_tcp(&self, is_of_channel: bool) -> bool {
        match self.phase {
            Phase::Tcp { .. } => true,
            // If UDP was only slow, the relay still knows the session by its UDP address.
            Phase::Returning { .. } => is_of_channel && self.blocked.is_some(),
            _ => false,
        }
    }

    /// Returns when the fallback started, if all packets use TCP and replies are arriving.
    #[must_use]
    pub fn blocked_since(&self) -> Option<MonotonicTime> {
        let blocked = self.blocked?;
        if !matches!(self.phase, Phase::Tcp { .. }) {
            return None;
        }
        blocked.tcp_answered.map(|_| blocked.since)
    }

    /// Whether the address uses UDP and no fallback is in progress.
    #[must_use]
    pub const fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Udp) && self.blocked.is_none()
    }

    /// Whether [`Event::Tick`] is needed. A single packet without a reply needs no tick, because QUIC retransmits
    /// anything important.
    #[must_use]
    pub fn needs_ticks(&self) -> bool {
        self.is_overdue() || self.is_suspected || !matches!(self.phase, Phase::Udp | Phase::Tcp { .. })
    }

    /// Whether more packets were sent well after the first one that got no reply.
    fn is_overdue(&self) -> bool {
        self.unanswered.is_some_and(|since| self.sent.duration_since(since) >= FALLBACK_TICK)
    }

    /// Handles an event and returns the resulting effect, if any.
    pub fn on(&mut self, now: MonotonicTime, event: Event) -> Option<Effect> {
        let unused = now.duration_since(self.sent);
        match event {
            Event::Sent => {
                // A packet that was never retransmitted did not need a reply.
                if unused > TCP_SILENCE_MAX && !self.is_overdue() {
                    self.unanswered = None;
                }
                self.sent = now;
                self.is_used = true;
                if now >= self.acknowledges_until {
                    self.unanswered.get_or_insert(now);
                }
                self.follow(now)
            }
            // Otherwise an address that the node no longer uses would need ticks forever.
            Event::Tick | Event::Disconnected if unused >= TCP_STREAM_IDLE_MAX => {
                (core::mem::take(self).phase != Phase::Udp).then_some(Effect::Disconnect)
            }
            Event::Tick => self.follow(now).or_else(|| self.is_suspected.then_some(Effect::Probe)),
            Event::Suspected { silence } if self.is_idle() => {
                let since = MonotonicTime(now.0.saturating_sub(silence.as_nanos() as u64));
                self.unanswered = Some(self.unanswered.map_or(since, |unanswered| unanswered.min(since)));
                self.is_suspected = true;
                self.is_used = true;
                self.follow(now)
            }
            Event::Suspected { .. } => None,
            Event::ReceivedUdp if self.is_suspected => None,
            Event::ProbeAnswered if matches!(self.phase, Phase::Tcp { .. }) => {
                self.return_to_udp(now);
                Some(Effect::Announce)
            }
            Event::ReceivedUdp | Event::ProbeAnswered => self.heard_over_udp(now),
            Event::ReceivedTcp => self.heard_over_tcp(now),
            Event::Connected => Some(self.connected(now)),
            Event::Disconnected => self.disconnected(now),
        }
    }

    /// Handles expired timeouts.
    fn follow(&mut self, now: MonotonicTime) -> Option<Effect> {
        let silence = now.duration_since(self.unanswered.unwrap_or(now)).saturating_sub(self.grace);
        match self.phase {
            Phase::Udp if self.is_used && silence >= UDP_SILENCE_MAX && now >= self.connects_from => {
                Some(self.connect())
            }
            Phase::Comparing { until } if now >= until => Some(self.give_up_udp(now)),
            Phase::Tcp { .. } if silence >= TCP_SILENCE_MAX => Some(self.connect()),
            Phase::Tcp { probes_at } if now >= probes_at => {
                self.phase = Phase::Tcp { probes_at: now.saturating_add(self.probe_interval) };
                Some(Effect::Probe)
            }
            Phase::Returning { .. } if silence >= UDP_SILENCE_MAX && self.blocked.is_some() => {
                Some(self.give_up_udp(now))
            }
            Phase::Returning { until } if now >= until => {
                self.phase = Phase::Udp;
                self.blocked = None;
                Some(Effect::Disconnect)
            }
            _ => None,
        }
    }

    const fn connect(&mut self) -> Effect {
        self.phase = Phase::Connecting;
        self.is_used = false;
        Effect::Connect
    }

    /// Switches to TCP. If UDP recovered only recently, the probe interval doubles.
    fn give_up_udp(&mut self, now: MonotonicTime) -> Effect {
        let flaps = self.returned.is_some_and(|at| now.duration_since(at) < UDP_FLAPS_WITHIN);
        let next_interval = if flaps { self.probe_interval * 2 } else { UDP_PROBE_INTERVAL_MIN };
        self.probe_interval = next_interval.min(UDP_PROBE_INTERVAL_MAX);
        self.blocked.get_or_insert(Blocked { since: now, tcp_answered: None });
        self.unanswered = None;
        self.is_suspected = false;
        self.phase = Phase::Tcp { probes_at: now.saturating_add(self.probe_interval) };
        Effect::Repeat
    }

    /// Starts switching back to UDP. If UDP replies about as soon as TCP did, the host itself was down, so the outage
    /// does not count as blocked UDP.
    fn return_to_udp(&mut self, now: MonotonicTime) {
        self.phase = Phase::Returning { until: now.saturating_add(TCP_LINGER) };
        self.unanswered = None;
        self.acknowledges_until = now;
        match self.blocked.and_then(|blocked| blocked.tcp_answered) {
            Some(answered) if now.duration_since(answered) > UDP_PROBE_TIMEOUT => self.returned = Some(now),
            _ => self.blocked = None,
        }
    }

    /// The first TCP reply shows that the host is running, so UDP is probed once more.
    fn heard_over_tcp(&mut self, now: MonotonicTime) -> Option<Effect> {
        let blocked = self.blocked.as_mut()?;
        if !matches!(self.phase, Phase::Tcp { .. }) {
            return None;
        }
        self.unanswered = None;
        self.failures = 0;
        self.acknowledges_until = now.saturating_add(FALLBACK_ACK_WITHIN);
        let is_first = blocked.tcp_answered.is_none();
        blocked.tcp_answered.get_or_insert(now);
        is_first.then_some(Effect::Probe)
    }

    fn heard_over_udp(&mut self, now: MonotonicTime) -> Option<Effect> {
        if !matches!(self.phase, Phase::Tcp { .. }) {
            self.acknowledges_until = now.saturating_add(FALLBACK_ACK_WITHIN);
        }
        match self.phase {
            // UDP may work only in the inbound direction.
            Phase::Tcp { .. } => None,
            Phase::Returning { .. } => {
                self.unanswered = None;
                None
            }
            Phase::Udp | Phase::Connecting | Phase::Comparing { .. } => {
                let was_comparing = matches!(self.phase, Phase::Comparing { .. });
                self.phase = Phase::Udp;
                self.unanswered = None;
                self.blocked = None;
                self.failures = 0;
                self.is_suspected = false;
                was_comparing.then_some(Effect::Disconnect)
            }
        }
    }

    fn connected(&mut self, now: MonotonicTime) -> Effect {
        if self.phase != Phase::Connecting {
            return Effect::Disconnect;
        }
        if self.blocked.is_some() {
            self.phase = Phase::Tcp { probes_at: now };
            self.unanswered = None;
            return Effect::Repeat;
        }
        self.phase = Phase::Comparing { until: now.saturating_add(UDP_PROBE_TIMEOUT + self.grace) };
        Effect::Probe
    }

    fn disconnected(&mut self, now: MonotonicTime) -> Option<Effect> {
        match self.phase {
            // Reconnect immediately only if the connection delivered a reply, because a proxy in front of a dead relay
            // accepts every connection.
            Phase::Tcp { .. } if self.failures == 0 => {
                self.phase = Phase::Connecting;
                self.failures = 1;
                Some(Effect::Reconnect)
            }
            Phase::Tcp { .. } | Phase::Connecting | Phase::Comparing { .. } => {
                let wait = (DIAL_RETRY_MIN * (1 << self.failures.min(6))).min(DIAL_RETRY_MAX);
                self.phase = Phase::Udp;
                self.connects_from = now.saturating_add(wait);
                self.failures = self.failures.saturating_add(1);
                self.is_suspected = false;
                None
            }
            Phase::Returning { .. } => {
                self.phase = Phase::Udp;
                self.blocked = None;
                None
            }
            Phase::Udp => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a list of steps, each with a time in milliseconds, an event and the expected effect.
    #[track_caller]
    fn play(fallback: &mut TcpFallback, steps: &[(u64, Event, Option<Effect>)]) {
        for (ms, event, expected) in steps {
            let found = fallback.on(MonotonicTime(ms * 1_000_000), *event);
            assert_eq!(found, *expected, "{event:?} after {ms} ms: {fallback:?}");
        }
    }

    fn blocked() -> TcpFallback {
        let mut fallback = TcpFallback::default();
        play(
            &mut fallback,
            &[
                (0, Event::Sent, None),
                (900, Event::Sent, None),
                (1_000, Event::Tick, Some(Effect::Connect)),
                (1_020, Event::Connected, Some(Effect::Probe)),
                (1_100, Event::Sent, None),
                (2_000, Event::Tick, Some(Effect::Repeat)),
                (2_000, Event::ReceivedTcp, Some(Effect::Probe)),
            ],
        );
        assert!(fallback.uses_tcp(false) && fallback.blocked_since().is_some(), "{fallback:?}");
        fallback
    }

    #[test]
    fn falls_back_to_tcp_when_only_udp_is_unresponsive() {
        blocked();
        // A host that is down replies on neither protocol, and is retried with backoff.
        let mut fallback = TcpFallback::default();
        play(
            &mut fallback,
            &[
                (0, Event::Sent, None),
                (1_000, Event::Sent, Some(Effect::Connect)),
                (1_001, Event::Disconnected, None),
                (1_100, Event::Sent, None),
                (1_201, Event::Sent, Some(Effect::Connect)),
                (1_202, Event::Disconnected, None),
                (1_600, Event::Sent, None),
                (1_602, Event::Sent, Some(Effect::Connect)),
            ],
        );
        // A host that has just come back replies on both.
        play(
            &mut fallback,
            &[
                (1_610, Event::Connected, Some(Effect::Probe)),
                (1_611, Event::ProbeAnswered, Some(Effect::Disconnect)),
                (5_000, Event::Sent, None),
            ],
        );
        assert!(!fallback.uses_tcp(true) && fallback.is_idle());
    }

    #[test]
    fn after_an_overdue_ping_only_a_probe_response_keeps_udp() {
        let answered = (1_100, Event::ProbeAnswered, Some(Effect::Disconnect));
        for (last, uses_tcp) in [((1_520, Event::Tick, Some(Effect::Repeat)), true), (answered, false)] {
            let mut fallback = TcpFallback::default();
            let steps = [
                (900, Event::ReceivedUdp, None),
                (1_000, Event::Suspected { silence: UDP_SILENCE_MAX }, Some(Effect::Connect)),
                (1_020, Event::Connected, Some(Effect::Probe)),
                (1_030, Event::ReceivedUdp, None),
                last,
            ];
            play(&mut fallback, &steps);
            assert_eq!(fallback.uses_tcp(false), uses_tcp);
        }
    }

    #[test]
    fn frozen_host_is_not_mistaken_for_blocked_udp() {
        let mut fallback = TcpFallback::default();
        for start in [0, 20_000, 40_000] {
            let frozen = [
                (start, Event::Sent, None),
                (start + 1_000, Event::Tick, Some(Effect::Connect)),
                (start + 1_020, Event::Connected, Some(Effect::Probe)),
                (start + 1_520, Event::Tick, Some(Effect::Repeat)),
            ];
            play(&mut fallback, &frozen);
            assert_eq!((fallback.blocked_since(), fallback.probe_interval), (None, UDP_PROBE_INTERVAL_MIN));
            let woken = [
                (start + 4_000, Event::ReceivedTcp, Some(Effect::Probe)),
                (start + 4_020, Event::ProbeAnswered, Some(Effect::Announce)),
                (start + 7_020, Event::Tick, Some(Effect::Disconnect)),
            ];
            play(&mut fallback, &woken);
            assert!(fallback.is_idle(), "{fallback:?}");
        }
    }

    #[test]
    fn channel_packets_return_immediately_if_udp_was_only_slow() {
        let mut fallback = blocked();
        play(&mut fallback, &[(2_020, Event::ProbeAnswered, Some(Effect::Announce))]);
        assert!(!fallback.uses_tcp(true) && !fallback.uses_tcp(false));
    }

    #[test]
    fn switches_back_to_udp_once_it_responds() {
        let mut fallback = blocked();
        play(
            &mut fallback,
            &[
                (2_010, Event::ReceivedTcp, None),
                (2_020, Event::ReceivedUdp, None),
                (17_000, Event::Sent, Some(Effect::Probe)),
                (17_010, Event::ProbeAnswered, Some(Effect::Announce)),
            ],
        );
        assert!(fallback.uses_tcp(true) && !fallback.uses_tcp(false), "the relay does not know the new address yet");
        play(
            &mut fallback,
            &[
                (17_020, Event::Sent, None),
                (17_030, Event::ReceivedUdp, None),
                (20_020, Event::Sent, Some(Effect::Disconnect)),
                (20_030, Event::ReceivedUdp, None),
            ],
        );
        assert!(fallback.is_idle());
    }

    #[test]
    fn udp_retries_back_off_if_only_probes_get_through() {
        let mut fallback = blocked();
        let mut now = 2_000;
        for seconds in [15, 30, 60, 120] {
            play(
                &mut fallback,
                &[
                    (now + 1, Event::Sent, None),
                    (now + 2, Event::ReceivedTcp, None),
                    (now + seconds * 1_000 - 1, Event::Sent, None),
                    (now + seconds * 1_000 - 1, Event::ReceivedTcp, None),
                    (now + seconds * 1_000, Event::Sent, Some(Effect::Probe)),
                    (now + seconds * 1_000, Event::ProbeAnswered, Some(Effect::Announce)),
                    (now + seconds * 1_000, Event::Sent, None),
                ],
            );
            now += seconds * 1_000 + 1_000;
            play(&mut fallback, &[(now, Event::Tick, Some(Effect::Repeat))]);
            assert!(fallback.uses_tcp(false));
        }
    }

    #[test]
    fn acknowledged_pings_need_no_tick_or_tcp_fallback() {
        for (mut fallback, received) in [(TcpFallback::default(), Event::ReceivedUdp), (blocked(), Event::ReceivedTcp)]
        {
            // The ACK of each pong gets no reply for more than a second.
            for start in [3_000, 4_100, 5_200] {
                for (after, event) in [(0, Event::Sent), (10, received), (35, Event::Sent)] {
                    play(&mut fallback, &[(start + after, event, None)]);
                    assert!(!fallback.needs_ticks(), "{fallback:?}");
                }
            }
            play(&mut fallback, &[(6_300, Event::Sent, None), (6_600, Event::Sent, None)]);
            assert!(fallback.needs_ticks(), "a packet was repeated: {fallback:?}");
        }
    }

    #[test]
    fn an_address_that_is_no_longer_used_is_not_dialled() {
        let mut dead = TcpFallback::default();
        let steps = [
            (0, Event::Sent, None),
            (1_000, Event::Sent, Some(Effect::Connect)),
            (1_001, Event::Disconnected, None),
            (4_000, Event::Tick, None),
            (21_000, Event::Tick, None),
        ];
        play(&mut dead, &steps);
        let mut behind_firewall = blocked();
        play(&mut behind_firewall, &[(22_000, Event::Disconnected, Some(Effect::Disconnect))]);
        assert_eq!([dead, behind_firewall], [TcpFallback::default(); 2]);
    }

    #[test]
    fn lost_tcp_connection_reconnects_immediately() {
        let mut fallback = blocked();
        play(
            &mut fallback,
            &[
                (2_100, Event::Disconnected, Some(Effect::Reconnect)),
                (2_110, Event::Connected, Some(Effect::Repeat)),
                (2_120, Event::Sent, Some(Effect::Probe)),
                (5_120, Event::Sent, Some(Effect::Connect)),
                // It does not keep reconnecting immediately if no connection delivers a reply.
                (5_130, Event::Connected, Some(Effect::Repeat)),
                (5_140, Event::Disconnected, None),
            ],
        );
    }
}
