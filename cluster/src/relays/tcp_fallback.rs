//! Whether packets to an address travel over UDP, or over TCP where a network blocks UDP. The answers that arrive
//! decide.
//!
//! The usual order of the phases is `Udp`, `Connecting`, `Comparing`, `Tcp`, `Returning`, and `Udp` again. An answer
//! over UDP during `Connecting` or `Comparing` ends the attempt. In `Tcp`, only the answer to a probe leads back.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use crate::limits::{
    DIAL_RETRY_MAX, DIAL_RETRY_MIN, FALLBACK_ACK_WITHIN, FALLBACK_TICK, TCP_LINGER, TCP_SILENCE_MAX,
    TCP_STREAM_IDLE_MAX, UDP_FLAPS_WITHIN, UDP_PROBE_INTERVAL_MAX, UDP_PROBE_INTERVAL_MIN, UDP_PROBE_TIMEOUT,
    UDP_SILENCE_MAX,
};

/// How one address is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpFallback {
    phase: Phase,
    /// Since when nothing has come back of what was sent.
    unanswered: Option<MonotonicTime>,
    /// When the last packet was sent.
    sent: MonotonicTime,
    /// Until when a packet may be a bare acknowledgement of the last one that came back.
    acknowledges_until: MonotonicTime,
    /// Whether only the answer to a probe counts: a firewall that lets no UDP out may still let it in.
    is_suspected: bool,
    /// From when UDP is given up until it works again.
    blocked: Option<Blocked>,
    /// How many connections over TCP have failed in a row.
    failures: u32,
    /// Whether a packet was sent, or the address was suspected, since the last attempt over TCP began. Without this
    /// condition, ticks would go on dialling a relay that was removed.
    is_used: bool,
    /// When the next connection over TCP may be tried.
    connects_from: MonotonicTime,
    /// When UDP has worked again last.
    returned: Option<MonotonicTime>,
    probe_interval: Duration,
    grace: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Blocked {
    since: MonotonicTime,
    /// When the first packet came back over TCP. Until then no firewall is to blame: the kernel of a frozen relay accepts
    /// connections too.
    tcp_answered: Option<MonotonicTime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Udp,
    /// UDP is silent, and TCP is tried.
    Connecting,
    /// TCP has connected, so the host is there. UDP is blocked if a probe is not answered either.
    Comparing { until: MonotonicTime },
    Tcp {
        /// When UDP is tried again.
        probes_at: MonotonicTime,
    },
    /// UDP works again. A relay forwards packets of channels only from an address that it knows, and learns the new one from
    /// the session, so they stay on TCP for a moment.
    Returning { until: MonotonicTime },
}

/// What happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A packet is sent.
    Sent,
    /// Some time has passed.
    Tick,
    /// Probes of a circuit or pings of a session do not get through there.
    Suspected {
        /// For how long that is known.
        silence: Duration,
    },
    /// A packet has come back over UDP.
    ReceivedUdp,
    /// One has come back over TCP.
    ReceivedTcp,
    /// A probe over UDP was answered.
    ProbeAnswered,
    /// TCP has connected.
    Connected,
    /// That connection has ended, or there was none in time.
    Disconnected,
}

/// What the socket is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Connect over TCP, in place of a connection that there may be.
    Connect,
    /// The same after one that carried packets has ended. Circuits are to leave that relay: it has died, or does not know the
    /// next connection yet.
    Reconnect,
    /// End that connection.
    Disconnect,
    /// Ask for an answer over UDP.
    Probe,
    /// Resend the packets that began a connection, because they get through now and their next repetition is seconds
    /// away.
    Repeat,
    /// Have the session show the relay this node's UDP address now. Its next ping may come after TCP is closed.
    Announce,
}

impl TcpFallback {
    /// Extends the timeouts by `grace`, because the node runs late.
    #[doc(hidden)]
    pub const fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    /// Whether a packet travels over TCP now.
    #[must_use]
    pub const fn uses_tcp(&self, is_of_channel: bool) -> bool {
        match self.phase {
            Phase::Tcp { .. } => true,
            Phase::Returning { .. } => is_of_channel,
            _ => false,
        }
    }

    /// Since when everything travels over TCP, if it does and is answered.
    #[must_use]
    pub fn blocked_since(&self) -> Option<MonotonicTime> {
        let blocked = self.blocked?;
        if !matches!(self.phase, Phase::Tcp { .. }) {
            return None;
        }
        blocked.tcp_answered.map(|_| blocked.since)
    }

    /// Whether the address is reached over UDP, and no fallback is under way.
    #[must_use]
    pub const fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Udp) && self.blocked.is_none()
    }

    /// Whether [`Event::Tick`] is needed. One unanswered packet needs none, because QUIC repeats whatever matters.
    #[must_use]
    pub fn needs_ticks(&self) -> bool {
        self.is_overdue() || self.is_suspected || !matches!(self.phase, Phase::Udp | Phase::Tcp { .. })
    }

    /// Whether packets were still sent well after the first unanswered one.
    fn is_overdue(&self) -> bool {
        self.unanswered.is_some_and(|since| self.sent.duration_since(since) >= FALLBACK_TICK)
    }

    /// Takes an event, and returns what follows from it.
    pub fn on(&mut self, now: MonotonicTime, event: Event) -> Option<Effect> {
        let unused = now.duration_since(self.sent);
        match event {
            Event::Sent => {
                // A packet that was never repeated has needed no answer.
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
            // Otherwise an address that the node no longer uses would need ticks for ever.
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

    /// Does what is due.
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

    /// Switches to TCP. If UDP has returned only lately, the interval between its probes doubles.
    fn give_up_udp(&mut self, now: MonotonicTime) -> Effect {
        let flaps = self.returned.is_some_and(|at| now.duration_since(at) < UDP_FLAPS_WITHIN);
        let longer = if flaps { self.probe_interval * 2 } else { UDP_PROBE_INTERVAL_MIN };
        self.probe_interval = longer.min(UDP_PROBE_INTERVAL_MAX);
        self.blocked.get_or_insert(Blocked { since: now, tcp_answered: None });
        self.unanswered = None;
        self.is_suspected = false;
        self.phase = Phase::Tcp { probes_at: now.saturating_add(self.probe_interval) };
        Effect::Repeat
    }

    /// Begins the return to UDP. If UDP answers about as soon as TCP did, the host itself was silent, so the outage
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

    /// The first answer shows that the host is awake, so UDP is asked once more.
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
            // Perhaps only the other direction works.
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
            // Reconnects at once only if the connection has answered, because a proxy in front of a dead relay accepts
            // every one.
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

    /// What happens at which millisecond, with what follows.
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
    fn tcp_takes_over_where_only_udp_is_silent() {
        blocked();
        // A host that is gone answers on neither, and is asked for less and less.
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
        // One that has just come back answers on both.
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
    fn after_an_overdue_ping_only_the_answer_to_a_probe_keeps_udp() {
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
    fn a_host_that_was_frozen_is_not_behind_a_firewall() {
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
    fn udp_is_used_again_once_it_answers() {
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
    fn a_network_that_only_answers_probes_is_tried_less_and_less() {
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
    fn pings_that_are_answered_need_no_tick_and_no_tcp() {
        for (mut fallback, received) in [(TcpFallback::default(), Event::ReceivedUdp), (blocked(), Event::ReceivedTcp)]
        {
            // The acknowledgement of each pong stays unanswered for more than a second.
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
    fn a_lost_connection_is_replaced_at_once() {
        let mut fallback = blocked();
        play(
            &mut fallback,
            &[
                (2_100, Event::Disconnected, Some(Effect::Reconnect)),
                (2_110, Event::Connected, Some(Effect::Repeat)),
                (2_120, Event::Sent, Some(Effect::Probe)),
                (5_120, Event::Sent, Some(Effect::Connect)),
                // But not one after the other, if none answers.
                (5_130, Event::Connected, Some(Effect::Repeat)),
                (5_140, Event::Disconnected, None),
            ],
        );
    }
}
