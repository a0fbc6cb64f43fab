//! Table and property tests of both ends of a circuit, through relays that crash, recover, drain and slow down.

mod grace;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::limits::{
    CIRCUIT_PACKET_BYTES, CIRCUIT_TICK, PATH_PROBE_BACKOFF_MAX, PATH_PROBE_BARE_BYTES, PATH_PROBE_SMALL_BYTES,
};

const A: usize = 0;
const B: usize = 1;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[derive(Clone, Copy, Debug)]
enum PacketKind {
    Data(u64),
    Ack(u64),
    Probe { sequence: u64, bytes: u32 },
    Echo { sequence: u64 },
}

#[derive(Clone, Copy, Debug)]
struct Packet {
    to: usize,
    relay: NodeId,
    path: Path,
    what: PacketKind,
}

#[derive(Clone, Debug)]
struct Relay {
    /// The delay from A to B and from B to A.
    delay: [Duration; 2],
    /// Whether it drops everything, by direction.
    dead: [bool; 2],
    /// The largest packet that it carries.
    bytes: u32,
    /// Drops every n-th probe of A.
    loses_probe: Option<u64>,
    /// Drops everything but probes and their echoes.
    probes_only: bool,
}

/// The random faults applied to every packet that passes through a relay.
#[derive(Clone, Copy, Debug, Default)]
struct Impairment {
    lost_per_thousand: u64,
    jitter: Duration,
}

/// An end's traffic pattern: it sends each message a fixed time after the last acknowledgement, and retransmits like
/// QUIC.
#[derive(Clone, Copy, Debug)]
struct TrafficPattern {
    pause: Duration,
    next: MonotonicTime,
    again: MonotonicTime,
    tries: u32,
}

struct End {
    circuit: Circuit,
    sends: bool,
    /// Makes the counters wrongly report data in flight, as happens after an ACK-only packet.
    miscounts: bool,
    talk: Option<TrafficPattern>,
    stamp: u64,
    acked: u64,
    acknowledged: u64,
    takes: Vec<(MonotonicTime, PathChange)>,
    resends: usize,
    stranded: usize,
    stalls: Vec<(MoveReason, Duration)>,
    /// When the circuit last failed over from each relay, and when the newest successful probe was sent.
    left: BTreeMap<NodeId, MonotonicTime>,
    sent: BTreeMap<u64, MonotonicTime>,
    returned_at: BTreeMap<NodeId, MonotonicTime>,
    /// The relay and size of each probe.
    probes: Vec<(u64, u32)>,
    received: Vec<MonotonicTime>,
}

/// Two ends, and relays between them.
struct Simulation {
    now: MonotonicTime,
    ends: [End; 2],
    relays: BTreeMap<NodeId, Relay>,
    in_transit: BTreeMap<(MonotonicTime, u64), Packet>,
    number: u64,
    impairment: Impairment,
    random: u64,
}

impl Simulation {
    fn new(relays: &[(u64, u64)]) -> Self {
        let end = |me: u64, peer: u64| End {
            circuit: Circuit::new(MonotonicTime::ZERO, NodeId(me), NodeId(peer), CIRCUIT_PACKET_BYTES),
            sends: false,
            miscounts: false,
            talk: None,
            stamp: 0,
            acked: 0,
            acknowledged: 0,
            takes: Vec::new(),
            resends: 0,
            stranded: 0,
            stalls: Vec::new(),
            left: BTreeMap::new(),
            sent: BTreeMap::new(),
            returned_at: BTreeMap::new(),
            probes: Vec::new(),
            received: Vec::new(),
        };
        let mut simulation = Self {
            now: MonotonicTime::ZERO,
            ends: [end(1, 2), end(2, 1)],
            relays: BTreeMap::new(),
            in_transit: BTreeMap::new(),
            number: 0,
            impairment: Impairment::default(),
            random: 88_172_645_463_325_252,
        };
        for (relay, way_ms) in relays {
            let delay = [ms(*way_ms); 2];
            let relay_new = Relay { delay, dead: [false; 2], bytes: u32::MAX, loses_probe: None, probes_only: false };
            simulation.relays.insert(NodeId(*relay), relay_new);
            for end in [A, B] {
                simulation.event(end, Event::ChannelAdded { relay: NodeId(*relay), shares: BTreeSet::new() });
            }
        }
        for end in [A, B] {
            simulation.event(end, Event::Connected);
        }
        simulation
    }

    fn relay(&mut self, relay: u64) -> &mut Relay {
        self.relays.get_mut(&NodeId(relay)).unwrap()
    }

    fn kill(&mut self, relay: u64) {
        self.relay(relay).dead = [true; 2];
    }

    fn on(&self, end: usize) -> u64 {
        self.ends[end].circuit.path().relay.map_or(0, |relay| relay.0)
    }

    fn event(&mut self, end: usize, event: Event) {
        let before = self.ends[end].circuit.path().generation;
        let candidates: BTreeSet<NodeId> =
            self.relays.keys().copied().filter(|relay| self.ends[end].circuit.candidate(*relay)).collect();
        let echoed = match event {
            Event::ProbeAnswered { relay, .. } => Some(relay),
            _ => None,
        };
        let mut effects = Vec::new();
        self.ends[end].circuit.on(self.now, event, &mut effects);
        assert!(self.ends[end].circuit.path().generation >= before, "the generation must never decrease");
        for effect in effects {
            match effect {
                Effect::Probe { relay, sequence, bytes } => {
                    self.ends[end].sent.insert(sequence, self.now);
                    self.ends[end].probes.push((relay.0, bytes));
                    let path = self.ends[end].circuit.path();
                    self.send(end, relay, path, PacketKind::Probe { sequence, bytes });
                }
                Effect::ChangePath(take) => self.take(end, take, &candidates, echoed),
                Effect::Resend { .. } => self.ends[end].resends += 1,
                Effect::NoRelay => {
                    self.ends[end].stranded += 1;
                    if let Some(relay) = self.ends[end].circuit.path().relay {
                        self.ends[end].left.insert(relay, self.now);
                    }
                }
                Effect::Stalled { reason, duration } => self.ends[end].stalls.push((reason, duration)),
                Effect::RelayUsable { .. } | Effect::RelaySuspected { .. } | Effect::CheckUdp { .. } => {}
            }
        }
    }

    fn take(&mut self, end: usize, take: PathChange, candidates: &BTreeSet<NodeId>, echoed: Option<NodeId>) {
        let now = self.now;
        let endpoint = &mut self.ends[end];
        let to = take.path.relay.unwrap();
        if !matches!(take.reason, MoveReason::First | MoveReason::Followed) {
            assert!(candidates.contains(&to) || echoed == Some(to), "{to} was not a candidate: {take:?}");
            // If the circuit failed over from this relay earlier, a probe must have succeeded since.
            let left = endpoint.left.get(&to);
            let returned_at = endpoint.returned_at.get(&to);
            assert!(
                left.is_none_or(|left| returned_at.is_some_and(|sent| sent >= left)),
                "{to} is not proven: {take:?}"
            );
        }
        // Losing a relay without a replacement also counts as leaving it at that time.
        if take.path.after_silence
            && take.reason != MoveReason::Recovered
            && let Some(from) = take.from.filter(|from| *from != to)
        {
            endpoint.left.insert(from, now);
        }
        endpoint.takes.push((now, take));
    }

    fn send(&mut self, from: usize, relay: NodeId, path: Path, what: PacketKind) {
        let Some(through) = self.relays.get(&relay) else { return };
        let too_large = matches!(what, PacketKind::Probe { bytes, .. } if bytes > through.bytes);
        let is_dropped = |sequence: u64| through.loses_probe.is_some_and(|nth| sequence.is_multiple_of(nth));
        let lost = matches!(what, PacketKind::Probe { sequence, .. } if from == A && is_dropped(sequence));
        let data = matches!(what, PacketKind::Data(_) | PacketKind::Ack(_));
        if through.dead[from] || too_large || lost || (data && through.probes_only) {
            return;
        }
        let delay = through.delay[from];
        // Two hops of the same kind.
        if self.draw(1_000_000) < 2 * 1_000 * self.impairment.lost_per_thousand {
            return;
        }
        let jitter = self.impairment.jitter.as_micros() as u64 + 1;
        let delay = delay + Duration::from_micros(self.draw(jitter) + self.draw(jitter));
        self.number += 1;
        let path = if path.relay == Some(relay) { path } else { Path { relay: Some(relay), ..Path::default() } };
        self.in_transit
            .insert((self.now.saturating_add(delay), self.number), Packet { to: 1 - from, relay, path, what });
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % below
    }

    fn talk(&mut self, end: usize, pause: Duration) {
        self.ends[end].talk = Some(TrafficPattern { pause, next: self.now, again: MonotonicTime::NEVER, tries: 0 });
    }

    /// Sends the next message, or the last one again.
    fn send_message(&mut self, end: usize) {
        let now = self.now;
        let endpoint = &mut self.ends[end];
        let Some(talk) = &mut endpoint.talk else { return };
        if endpoint.stamp == endpoint.acked && talk.again != MonotonicTime::NEVER {
            *talk = TrafficPattern { next: now.saturating_add(talk.pause), again: MonotonicTime::NEVER, ..*talk };
        }
        if talk.again <= now {
            talk.tries += 1;
        } else if talk.again == MonotonicTime::NEVER && talk.next <= now {
            talk.tries = 0;
        } else {
            return;
        }
        // Two round trips plus a delayed acknowledgement, doubling on each try.
        talk.again = now.saturating_add(ms(57) * (1 << talk.tries.min(6)));
        endpoint.stamp += 1;
        let stamp = endpoint.stamp;
        self.send_by_paths(end, PacketKind::Data(stamp));
    }

    fn send_by_paths(&mut self, from: usize, what: PacketKind) {
        let circuit = &self.ends[from].circuit;
        for path in [Some(circuit.path()), circuit.duplicate_path()].into_iter().flatten() {
            if let Some(relay) = path.relay {
                self.send(from, relay, path, what);
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let Packet { to, relay, path, what } = packet;
        // The relay may have died while the packet was in flight to it.
        if self.relays.get(&relay).is_none_or(|relay| relay.dead[1 - to]) {
            return;
        }
        if path.generation.0 > 0 {
            self.event(to, Event::PeerPath { path });
        }
        match what {
            PacketKind::Data(stamp) => {
                self.ends[to].received.push(self.now);
                self.send_by_paths(to, PacketKind::Ack(stamp));
            }
            PacketKind::Ack(stamp) => {
                let endpoint = &mut self.ends[to];
                if stamp > endpoint.acked {
                    endpoint.acked = stamp;
                    endpoint.acknowledged += 1;
                }
            }
            PacketKind::Probe { sequence, .. } => {
                let own = self.ends[to].circuit.path();
                self.send(to, relay, own, PacketKind::Echo { sequence });
            }
            PacketKind::Echo { sequence } => {
                if let Some(sent) = self.ends[to].sent.get(&sequence).copied() {
                    let newest = self.ends[to].returned_at.entry(relay).or_insert(sent);
                    *newest = (*newest).max(sent);
                }
                self.event(to, Event::ProbeAnswered { relay, sequence });
            }
        }
    }

    fn tick(&mut self, end: usize) {
        self.send_message(end);
        if self.ends[end].sends {
            self.ends[end].stamp += 1;
            self.send_by_paths(end, PacketKind::Data(self.ends[end].stamp));
        }
        let endpoint = &self.ends[end];
        let in_flight = endpoint.stamp > endpoint.acked || endpoint.miscounts;
        let acknowledged = endpoint.acknowledged;
        let traffic = endpoint.stamp + endpoint.received.len() as u64;
        let counters = TransportCounters {
            in_flight,
            acknowledged,
            sent: endpoint.stamp,
            traffic,
            has_large_packets: endpoint.sends,
            round_trip: None,
        };
        self.event(end, Event::Tick(counters));
    }

    fn run(&mut self, duration: Duration) {
        let until = self.now.saturating_add(duration);
        while self.now < until {
            let beat = self.now.saturating_add(CIRCUIT_TICK);
            while let Some(((at, number), packet)) =
                self.in_transit.iter().next().map(|(key, packet)| (*key, *packet)).filter(|((at, _), _)| *at <= beat)
            {
                self.in_transit.remove(&(at, number));
                self.now = self.now.max(at);
                self.deliver(packet);
            }
            self.now = beat;
            self.tick(A);
            self.tick(B);
        }
    }

    /// Returns the longest gap between packets that `end` received, starting at the last packet before `since`.
    fn stall(&self, end: usize, since: MonotonicTime) -> Duration {
        let times = &self.ends[end].received;
        let first = times.partition_point(|at| *at < since).saturating_sub(1);
        times[first..].windows(2).map(|pair| pair[1].duration_since(pair[0])).max().unwrap_or(Duration::MAX)
    }

    fn moves(&self, end: usize) -> usize {
        self.ends[end].takes.iter().filter(|(_, take)| take.reason != MoveReason::First).count()
    }
}

#[test]
fn killed_relay_stalls_traffic_briefly_and_both_ends_fail_over() {
    for delay in [0, 1, 5] {
        let mut simulation = Simulation::new(&[(7, delay), (8, delay), (9, delay)]);
        simulation.ends[A].sends = true;
        simulation.run(ms(2_000));
        assert_eq!((simulation.on(A), simulation.on(B)), (7, 7));
        let killed = simulation.now;
        simulation.kill(7);
        simulation.run(ms(1_000));
        assert_eq!(simulation.on(A), simulation.on(B));
        assert_ne!(simulation.on(A), 7);
        assert!(simulation.stall(B, killed) < ms(80), "delay {delay} ms: {:?}", simulation.stall(B, killed));
        assert_eq!(simulation.moves(A), 1, "expected exactly one move");
    }
}

#[test]
fn spare_relay_reported_down_is_used_only_if_it_responds_again() {
    for (is_dead, next) in [(true, 9), (false, 8)] {
        let mut simulation = Simulation::new(&[(7, 1), (8, 2), (9, 3)]);
        // Both relays die between two rounds of probes.
        simulation.run(ms(2_200));
        simulation.relay(8).dead = [is_dead; 2];
        simulation.event(A, Event::RelayDown { relay: NodeId(8) });
        simulation.run(ms(20));
        simulation.kill(7);
        simulation.event(A, Event::RelayDown { relay: NodeId(7) });
        assert_eq!((simulation.on(A), simulation.moves(A)), (next, 1), "dead: {is_dead}");
    }
}

// Packet loss and jitter must not move a circuit, idle or busy. The test runs for an hour with 1% loss on each of the
// two hops in each direction, and a round-trip time between 8 and 24 ms.
#[test]
fn packet_loss_and_jitter_cause_no_failover() {
    for (seed, pauses) in
        [(1, [Some(10), Some(35)]), (2, [Some(250), None]), (3, [None, None]), (4, [Some(1), Some(1)])]
    {
        let mut simulation = Simulation::new(&[(7, 4), (8, 4), (9, 4)]);
        simulation.random ^= seed;
        simulation.impairment = Impairment { lost_per_thousand: 10, jitter: ms(4) };
        simulation.run(ms(2_000));
        for (end, pause) in pauses.into_iter().enumerate() {
            if let Some(pause_ms) = pause {
                simulation.talk(end, ms(pause_ms));
            }
        }
        simulation.run(Duration::from_mins(15));
        for end in [A, B] {
            let endpoint = &simulation.ends[end];
            let moves: Vec<_> = endpoint.takes.iter().filter(|(_, take)| take.reason != MoveReason::First).collect();
            assert!(
                moves.is_empty() && endpoint.stranded == 0,
                "{pauses:?}, end {end}: {moves:?}, stranded {}",
                endpoint.stranded
            );
        }
    }
}

// One end loses its network for a while. It cannot tell that apart from a relay failure, so it must not move the
// circuit.
#[test]
fn brief_local_network_outage_causes_no_failover() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1), (9, 1)]);
    simulation.ends[A].sends = true;
    simulation.ends[B].sends = true;
    simulation.run(ms(2_000));
    for exclusion in [60, 90] {
        for relay in 7..10 {
            simulation.relay(relay).dead = [true; 2];
        }
        simulation.run(ms(exclusion));
        for relay in 7..10 {
            simulation.relay(relay).dead = [false; 2];
        }
        simulation.run(ms(3_000));
        assert_eq!((simulation.moves(A), simulation.moves(B)), (0, 0), "excluded for {exclusion} ms");
    }
}

#[test]
fn failover_is_almost_as_fast_on_lossy_paths_as_on_clean_ones() {
    for (delay_us, lost_per_thousand, most_ms) in [(250, 0, 60), (10_000, 0, 85), (250, 10, 75), (10_000, 10, 115)] {
        let mut stalls = Vec::new();
        for seed in 0..40 {
            let mut simulation = Simulation::new(&[(7, 1), (8, 1), (9, 1)]);
            for relay in 7..10 {
                simulation.relay(relay).delay = [Duration::from_micros(delay_us); 2];
            }
            simulation.random ^= seed;
            simulation.run(ms(3_000));
            simulation.impairment.lost_per_thousand = lost_per_thousand;
            simulation.ends[A].sends = true;
            simulation.run(ms(20_000 + seed));
            let from = simulation.on(A);
            let killed = simulation.now;
            simulation.kill(from);
            simulation.run(ms(1_500));
            assert_ne!(simulation.on(A), from);
            stalls.push(simulation.stall(B, killed));
        }
        stalls.sort_unstable();
        println!("{delay_us} us, {lost_per_thousand} lost: {:?} {:?} {:?}", stalls[20], stalls[36], stalls[39]);
        assert!(stalls[36] <= ms(most_ms), "{delay_us} us, {lost_per_thousand} lost: {stalls:?}");
    }
}

#[test]
fn high_latency_path_waits_three_round_trips_before_failover() {
    let mut simulation = Simulation::new(&[(7, 20), (8, 20)]);
    simulation.ends[A].sends = true;
    simulation.run(ms(2_000));
    let killed = simulation.now;
    simulation.kill(7);
    simulation.run(ms(1_000));
    let (at, take) = simulation.ends[A].takes.last().unwrap();
    assert_eq!((take.reason, take.path.relay), (MoveReason::AckTimeout, Some(NodeId(8))));
    // The last acknowledgement arrives 20 to 40 ms after the death.
    let waited = at.duration_since(killed);
    assert!(waited >= ms(120) && waited <= ms(175), "{waited:?}");
}

#[test]
fn one_way_packet_loss_is_detected_whichever_end_sends() {
    // The path through the relay drops all packets of one direction, without a reset.
    for direction in [A, B] {
        for sends in [[true, false], [false, true], [true, true]] {
            let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
            simulation.run(ms(2_000));
            simulation.ends[A].sends = sends[A];
            simulation.ends[B].sends = sends[B];
            simulation.run(ms(1_000));
            simulation.relay(7).dead[direction] = true;
            simulation.run(ms(1_000));
            assert_eq!((simulation.on(A), simulation.on(B)), (8, 8), "direction {direction}, {sends:?}");
            assert!(simulation.moves(A) <= 2 && simulation.moves(B) <= 2, "direction {direction}, {sends:?}");
        }
    }
}

#[test]
fn an_idle_circuit_leaves_a_dead_relay_before_it_is_needed() {
    // The circuit leaves a path that silently drops packets within 5 s.
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.run(ms(5_000));
    simulation.kill(7);
    simulation.run(ms(5_000));
    assert_eq!((simulation.on(A), simulation.on(B)), (8, 8));
    assert_eq!(simulation.ends[A].takes[1].1.reason, MoveReason::Unanswered);
    let status = simulation.ends[A].circuit.channels(simulation.now);
    assert!(!status[0].candidate && status[1].candidate, "a dead relay is not shown as up");
    assert_eq!(simulation.ends[A].stalls, [], "nothing was in flight");
}

// An end that had nothing to send must not report a stall that lasts until its next keepalive.
#[test]
fn end_that_miscounts_data_in_flight_reports_no_stall() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.run(ms(2_000));
    simulation.ends[A].miscounts = true;
    simulation.run(ms(5_000));
    simulation.kill(7);
    simulation.run(ms(10_000));
    simulation.ends[A].sends = true;
    simulation.run(ms(100));
    assert_eq!((simulation.on(A), &simulation.ends[A].stalls[..]), (8, &[][..]));
}

#[test]
fn failed_relay_is_not_a_candidate_until_a_later_probe_succeeds() {
    // The relays are killed in turn. The first must not be chosen again without a successful probe.
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.ends[A].sends = true;
    simulation.run(ms(2_000));
    simulation.kill(7);
    simulation.run(ms(500));
    assert_eq!(simulation.on(A), 8);
    simulation.kill(8);
    simulation.run(ms(2_000));
    assert_eq!(simulation.on(A), 8, "no other relay has passed a probe");
    assert!(simulation.ends[A].circuit.has_no_relay());
    assert_eq!(simulation.ends[A].stranded, 1, "should be reported only once");
    let back = simulation.now;
    simulation.relay(7).dead = [false; 2];
    simulation.run(ms(1_000));
    assert_eq!((simulation.on(A), simulation.on(B)), (7, 7));
    let (at, take) = simulation.ends[A].takes.last().unwrap();
    assert_eq!(take.reason, MoveReason::Recovered);
    assert!(take.path.after_silence, "the resend buffer is sent again");
    assert!(at.duration_since(back) < ms(300), "probes should be fast without a relay: {:?}", at.duration_since(back));
}

#[test]
fn current_relay_is_reused_without_a_move_when_it_recovers() {
    let mut simulation = Simulation::new(&[(7, 1)]);
    simulation.ends[A].sends = true;
    simulation.run(ms(2_000));
    simulation.kill(7);
    simulation.run(ms(10_000));
    simulation.relay(7).dead = [false; 2];
    simulation.run(ms(1_000));
    assert_eq!((simulation.moves(A), simulation.ends[A].resends), (0, 1));
    assert!(!simulation.ends[A].circuit.has_no_relay());
    // A stall ends when data is acknowledged, whether or not the circuit moved.
    let [(MoveReason::AckTimeout, duration)] = simulation.ends[A].stalls[..] else {
        panic!("{:?}", simulation.ends[A].stalls)
    };
    assert!(ms(10_000) <= duration && duration < ms(10_500), "{duration:?}");
}

#[test]
fn another_failure_domain_is_preferred() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1), (9, 5)]);
    let shares = BTreeSet::from([NodeId(8)]);
    simulation.event(A, Event::ChannelAdded { relay: NodeId(7), shares });
    simulation.ends[A].sends = true;
    simulation.run(ms(2_000));
    simulation.kill(7);
    simulation.run(ms(500));
    assert_eq!(simulation.on(A), 9, "8 is nearer but shares a domain with 7");
}

#[test]
fn lost_session_fails_over_immediately() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.run(ms(2_000));
    simulation.event(A, Event::SessionLost { relay: NodeId(7) });
    assert_eq!(simulation.on(A), 8);
    simulation.run(ms(10));
    assert_eq!(simulation.on(B), 8, "an idle circuit should also announce its move");
    assert_eq!(simulation.ends[B].takes.last().unwrap().1.reason, MoveReason::Followed);
}

#[test]
fn circuit_leaves_a_draining_relay_but_uses_it_as_a_last_resort() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 5)]);
    simulation.ends[A].sends = true;
    simulation.run(ms(2_000));
    simulation.event(A, Event::DrainChanged { relay: NodeId(7), avoided: true });
    let (_, take) = *simulation.ends[A].takes.last().unwrap();
    assert_eq!((take.reason, take.path.relay, take.path.after_silence), (MoveReason::Draining, Some(NodeId(8)), false));
    simulation.run(ms(2_000));
    assert_eq!((simulation.on(A), simulation.on(B)), (8, 8));
    simulation.kill(8);
    simulation.run(ms(500));
    assert_eq!(simulation.on(A), 7, "the relay should be used as a last resort");
}

#[test]
fn move_to_a_faster_path_holds_data_for_the_latency_difference() {
    let mut simulation = Simulation::new(&[(7, 20), (8, 5)]);
    simulation.run(ms(3_000));
    simulation.event(A, Event::MoveTo { relay: NodeId(8), reason: MoveReason::Assigned });
    let (_, take) = *simulation.ends[A].takes.last().unwrap();
    // Round trips of 40 ms and 10 ms differ by 15 ms one way, give or take a tick.
    assert!(take.hold >= ms(10) && take.hold <= ms(20), "{:?}", take.hold);
    simulation.run(ms(100));
    assert_eq!(simulation.on(B), 8);
    assert!(simulation.ends[B].takes.last().unwrap().1.hold >= ms(10), "both directions should hold data");
    simulation.event(A, Event::MoveTo { relay: NodeId(7), reason: MoveReason::Assigned });
    assert_eq!(simulation.ends[A].takes.last().unwrap().1.hold, Duration::ZERO);
}

#[test]
fn lost_probes_do_not_change_the_usual_round_trip() {
    let mut simulation = Simulation::new(&[(7, 10), (8, 9)]);
    simulation.relay(7).loses_probe = Some(10);
    simulation.talk(A, ms(500));
    simulation.run(ms(10_000));
    let usual = |simulation: &Simulation| simulation.ends[A].circuit.channels(simulation.now)[0].round_trip;
    let before = usual(&simulation);
    for _ in 0..60 {
        simulation.run(ms(1_000));
        assert_eq!((usual(&simulation), simulation.moves(A)), (before, 0));
    }
}

/// Returns two ends that have been idle for a minute, with their recorded probes cleared.
fn at_rest(relays: &[(u64, u64)]) -> Simulation {
    let mut simulation = Simulation::new(relays);
    simulation.run(Duration::from_mins(1));
    for end in &mut simulation.ends {
        end.probes.clear();
    }
    simulation
}

#[test]
fn idle_circuit_sends_nothing_and_needs_no_tick() {
    let mut simulation = at_rest(&[(7, 1), (8, 1), (9, 1)]);
    simulation.run(Duration::from_mins(1));
    for end in &simulation.ends {
        assert_eq!((end.probes.len(), end.circuit.next_due(simulation.now)), (0, MonotonicTime::NEVER));
        assert!(end.circuit.channels(simulation.now).iter().all(|channel| channel.candidate));
    }
}

#[test]
fn one_message_triggers_one_round_of_unpadded_probes_per_end() {
    let mut simulation = at_rest(&[(7, 1), (8, 1)]);
    simulation.talk(A, Duration::from_hours(1));
    simulation.run(Duration::from_mins(1));
    for end in &simulation.ends {
        assert_eq!(end.probes, [(7, PATH_PROBE_BARE_BYTES), (8, PATH_PROBE_BARE_BYTES)]);
    }
}

#[test]
fn idle_circuit_probes_only_a_suspect_relay_until_it_responds() {
    let mut simulation = at_rest(&[(7, 1), (8, 1)]);
    simulation.kill(8);
    simulation.event(A, Event::RelayInDoubt { relay: NodeId(8) });
    simulation.run(ms(5_000));
    assert!(!simulation.ends[A].circuit.candidate(NodeId(8)));
    simulation.relay(8).dead = [false; 2];
    simulation.run(ms(3_000));
    assert!(simulation.ends[A].circuit.can_move_to(NodeId(8)));
    assert!(simulation.ends[A].probes.iter().all(|(relay, _)| *relay == 8));
    assert_eq!(simulation.ends[A].circuit.next_due(simulation.now), MonotonicTime::NEVER);
}

#[test]
fn probes_back_off_for_a_dead_or_low_mtu_relay() {
    for (bytes, is_dead) in [(PATH_PROBE_SMALL_BYTES, false), (u32::MAX, true)] {
        let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
        simulation.relay(8).bytes = bytes;
        simulation.relay(8).dead = [is_dead; 2];
        simulation.run(Duration::from_mins(2));
        simulation.ends[A].probes.clear();
        simulation.run(PATH_PROBE_BACKOFF_MAX * 4);
        assert_eq!(simulation.ends[A].probes.len(), 4, "dead: {is_dead}");
        simulation.relay(8).bytes = u32::MAX;
        simulation.relay(8).dead = [false; 2];
        // Every other probe is small.
        simulation.run(PATH_PROBE_BACKOFF_MAX * 2 + ms(100));
        assert!(simulation.ends[A].circuit.can_move_to(NodeId(8)), "dead: {is_dead}");
    }
}

#[test]
fn idle_circuit_remeasures_relays_when_the_round_trip_changes() {
    let mut simulation = at_rest(&[(7, 1), (8, 2)]);
    simulation.relay(7).delay = [ms(20); 2];
    simulation.event(A, Event::RoundTripChanged);
    simulation.run(ms(10_000));
    assert!(simulation.ends[A].circuit.channels(simulation.now)[0].round_trip >= Some(ms(40)));
}

// No tick follows a keepalive, so the next one may bring an acknowledgement from long ago.
#[test]
fn an_old_acknowledgement_does_not_revive_a_lost_relay() {
    let mut simulation = at_rest(&[(7, 1)]);
    simulation.event(A, Event::SessionLost { relay: NodeId(7) });
    simulation.ends[A].acknowledged += 1;
    simulation.run(ms(100));
    assert!(simulation.ends[A].circuit.has_no_relay());
}

// With an even number of relays, each relay's probes have either only even or only odd sequence numbers.
#[test]
fn detects_a_low_mtu_on_either_of_two_relays() {
    for (index, relay) in [(0, 7), (1, 8)] {
        let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
        simulation.relay(relay).bytes = PATH_PROBE_SMALL_BYTES;
        simulation.run(Duration::from_secs(30));
        let channel = &simulation.ends[A].circuit.channels(simulation.now)[index];
        assert!(channel.too_small && channel.candidate, "{channel:?}");
        simulation.relay(relay).bytes = CIRCUIT_PACKET_BYTES;
        simulation.talk(A, ms(500));
        simulation.run(Duration::from_secs(5));
        assert!(!simulation.ends[A].circuit.channels(simulation.now)[index].too_small, "{relay} was repaired");
    }
}

#[test]
fn low_mtu_relay_is_a_last_resort() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1), (9, 5)]);
    simulation.relay(8).bytes = PATH_PROBE_SMALL_BYTES;
    simulation.ends[A].sends = true;
    simulation.run(Duration::from_secs(10));
    let channels = simulation.ends[A].circuit.channels(simulation.now);
    assert!(channels[1].too_small && channels[1].candidate, "small probes should succeed: {:?}", channels[1]);
    assert_eq!(channels[1].carried_bytes, PATH_PROBE_SMALL_BYTES);
    simulation.event(A, Event::MoveTo { relay: NodeId(8), reason: MoveReason::Assigned });
    assert_eq!(simulation.on(A), 7, "an assignment must not move to a low-MTU relay");
    simulation.kill(7);
    simulation.run(ms(500));
    assert_eq!(simulation.on(A), 9, "8 is nearer but its MTU is too low");
    simulation.kill(9);
    simulation.run(ms(500));
    assert_eq!(simulation.on(A), 8, "the relay should be used as a last resort");
}

#[test]
fn suspended_end_does_not_switch_relays_on_resume() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.ends[A].sends = true;
    simulation.run(ms(2_000));
    // Both are suspended for a second: nothing was delivered, no tick ran.
    simulation.now = simulation.now.saturating_add(ms(1_000));
    simulation.run(ms(1_000));
    assert_eq!(simulation.moves(A) + simulation.moves(B), 0);
}

#[test]
fn successful_probes_prevent_failover_after_a_missing_ack() {
    // The data was lost or its acknowledgement is late, but the relay works.
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.run(ms(2_000));
    simulation.ends[A].stamp += 1;
    simulation.run(ms(5_000));
    assert_eq!(simulation.moves(A), 0);
}

#[test]
fn relay_that_forwards_only_probes_is_abandoned_and_penalized() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 30)]);
    simulation.run(ms(2_000));
    simulation.ends[A].sends = true;
    simulation.relay(7).probes_only = true;
    simulation.run(ms(1_500));
    let reasons =
        |simulation: &Simulation| simulation.ends[A].takes.iter().map(|(_, take)| take.reason).collect::<Vec<_>>();
    assert_eq!((simulation.on(A), simulation.on(B)), (8, 8));
    assert_eq!(reasons(&simulation).last(), Some(&MoveReason::SelectiveDrop));
    // Its probes succeed, but the penalty still lasts for a minute.
    simulation.relay(7).probes_only = false;
    let is_penalized = |simulation: &Simulation| simulation.ends[A].circuit.channels(simulation.now)[0].is_penalized;
    simulation.run(ms(50_000));
    assert!(is_penalized(&simulation));
    simulation.run(ms(30_000));
    assert!(!is_penalized(&simulation), "the penalty should expire");
    // If there is no other relay, the circuit stays on the faulty one.
    let mut simulation = Simulation::new(&[(7, 1)]);
    simulation.run(ms(2_000));
    simulation.ends[A].sends = true;
    simulation.relay(7).probes_only = true;
    simulation.run(ms(5_000));
    assert_eq!((simulation.on(A), simulation.ends[A].stranded), (7, 0));
}

#[test]
fn simultaneous_moves_converge_on_the_choice_of_the_lower_node_id() {
    let mut simulation = Simulation::new(&[(7, 5), (8, 5), (9, 5)]);
    simulation.run(ms(2_000));
    simulation.event(A, Event::MoveTo { relay: NodeId(8), reason: MoveReason::Assigned });
    simulation.event(B, Event::MoveTo { relay: NodeId(9), reason: MoveReason::Assigned });
    assert_eq!((simulation.on(A), simulation.on(B)), (8, 9));
    simulation.run(ms(100));
    assert_eq!((simulation.on(A), simulation.on(B)), (8, 8));
    assert_eq!(simulation.ends[A].circuit.path().generation, simulation.ends[B].circuit.path().generation);
}

#[test]
fn failover_temporarily_duplicates_packets_to_the_old_relay() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.ends[A].sends = true;
    simulation.run(ms(2_000));
    // Only the return path is down, so duplicates sent through the old relay still arrive.
    simulation.relay(7).dead[B] = true;
    simulation.run(ms(60));
    assert_eq!(simulation.on(A), 8);
    simulation.run(ms(2_000));
    assert_eq!(simulation.ends[A].circuit.duplicate_path(), None, "duplication should stop");
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.run(ms(2_000));
    simulation.ends[A].sends = true;
    simulation.kill(7);
    while simulation.on(A) == 7 {
        simulation.run(CIRCUIT_TICK);
    }
    let double = simulation.ends[A].circuit.duplicate_path().unwrap();
    assert_eq!((simulation.on(A), double.relay, double.generation), (8, Some(NodeId(7)), Generation(0)));
}

#[test]
fn during_the_handshake_the_dialler_picks_the_relay_and_the_peer_follows() {
    let mut dialler = Circuit::new(MonotonicTime::ZERO, NodeId(1), NodeId(2), CIRCUIT_PACKET_BYTES);
    let mut other = Circuit::new(MonotonicTime::ZERO, NodeId(2), NodeId(1), CIRCUIT_PACKET_BYTES);
    let mut effects = Vec::new();
    for relay in [NodeId(7), NodeId(8)] {
        for circuit in [&mut dialler, &mut other] {
            circuit.on(MonotonicTime::ZERO, Event::ChannelAdded { relay, shares: BTreeSet::new() }, &mut effects);
        }
    }
    let mut now = MonotonicTime::ZERO;
    for _ in 0..70 {
        now = now.saturating_add(CIRCUIT_TICK);
        for circuit in [&mut dialler, &mut other] {
            circuit.on(
                now,
                Event::Tick(TransportCounters { in_flight: true, ..TransportCounters::default() }),
                &mut effects,
            );
        }
    }
    assert_eq!(dialler.path(), Path { relay: Some(NodeId(8)), generation: Generation(0), after_silence: true });
    assert_eq!(other.path().relay, Some(NodeId(7)));
    other.on(now, Event::PeerPath { path: Path { relay: Some(NodeId(8)), ..Path::default() } }, &mut effects);
    assert_eq!(other.path().relay, Some(NodeId(8)));
}

#[test]
fn invalid_and_stale_events_do_not_change_the_path() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.run(ms(2_000));
    let before = simulation.ends[A].circuit.path();
    let unknown = NodeId(99);
    let far = Path { relay: Some(unknown), generation: Generation(9), after_silence: true };
    for event in [
        Event::PeerPath { path: far },
        Event::PeerPath { path: Path { relay: None, generation: Generation(9), after_silence: true } },
        Event::PeerPath { path: Path { relay: Some(NodeId(8)), generation: Generation(0), after_silence: true } },
        Event::ProbeAnswered { relay: unknown, sequence: 1 },
        Event::ProbeAnswered { relay: NodeId(8), sequence: u64::MAX },
        Event::SessionLost { relay: unknown },
        Event::ChannelRemoved { relay: unknown },
        Event::MoveTo { relay: unknown, reason: MoveReason::Assigned },
        Event::MoveTo { relay: NodeId(7), reason: MoveReason::Assigned },
    ] {
        simulation.event(A, event);
    }
    assert_eq!(simulation.ends[A].circuit.path(), before);
}

#[test]
fn circuit_state_round_trips_through_json() {
    let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
    simulation.ends[A].sends = true;
    simulation.run(ms(500));
    let text = serde_json::to_string(&simulation.ends[A].circuit).unwrap();
    assert_eq!(serde_json::from_str::<Circuit>(&text).unwrap(), simulation.ends[A].circuit);
}

#[derive(Clone, Debug)]
enum Fault {
    Dead { relay: u64, direction: usize, dead: bool },
    Avoid { end: usize, relay: u64, avoided: bool },
    SessionLost { end: usize, relay: u64 },
    Move { end: usize, relay: u64 },
    Sends { end: usize, sends: bool },
    Run { ms: u64 },
}

fn fault() -> impl Strategy<Value = Fault> {
    let relay = 7_u64..10;
    prop_oneof![
        3 => (relay.clone(), 0_usize..2, any::<bool>())
            .prop_map(|(relay, direction, dead)| Fault::Dead { relay, direction, dead }),
        1 => (0_usize..2, relay.clone(), any::<bool>())
            .prop_map(|(end, relay, avoided)| Fault::Avoid { end, relay, avoided }),
        1 => (0_usize..2, relay.clone()).prop_map(|(end, relay)| Fault::SessionLost { end, relay }),
        2 => (0_usize..2, relay).prop_map(|(end, relay)| Fault::Move { end, relay }),
        2 => (0_usize..2, any::<bool>()).prop_map(|(end, sends)| Fault::Sends { end, sends }),
        6 => (5_u64..700).prop_map(|ms| Fault::Run { ms }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    // `Simulation` asserts the invariants at every step: generations only increase, and a relay is chosen only if a
    // probe has succeeded since the circuit last left it.
    #[test]
    fn both_ends_converge_on_one_relay_after_any_faults(faults in proptest::collection::vec(fault(), 1..40)) {
        let mut simulation = Simulation::new(&[(7, 1), (8, 3), (9, 10)]);
        simulation.run(ms(1_000));
        for fault in faults {
            match fault {
                Fault::Dead { relay, direction, dead } => simulation.relay(relay).dead[direction] = dead,
                Fault::Avoid { end, relay, avoided } => {
                    simulation.event(end, Event::DrainChanged { relay: NodeId(relay), avoided });
                }
                Fault::SessionLost { end, relay } => {
                    simulation.event(end, Event::SessionLost { relay: NodeId(relay) });
                    simulation.run(ms(50));
                    simulation.event(end, Event::ChannelAdded { relay: NodeId(relay), shares: BTreeSet::new() });
                }
                Fault::Move { end, relay } => {
                    simulation.event(end, Event::MoveTo { relay: NodeId(relay), reason: MoveReason::Assigned });
                }
                Fault::Sends { end, sends } => simulation.ends[end].sends = sends,
                Fault::Run { ms } => simulation.run(Duration::from_millis(ms)),
            }
        }
        for relay in 7..10 {
            simulation.relay(relay).dead = [false; 2];
            for end in [A, B] {
                simulation.event(end, Event::DrainChanged { relay: NodeId(relay), avoided: false });
            }
        }
        simulation.ends[A].sends = true;
        simulation.ends[B].sends = true;
        simulation.run(ms(3_000));
        prop_assert_eq!(simulation.on(A), simulation.on(B));
        prop_assert_eq!(simulation.ends[A].circuit.path().generation, simulation.ends[B].circuit.path().generation);
        prop_assert!(!simulation.ends[A].circuit.has_no_relay() && !simulation.ends[B].circuit.has_no_relay());
        let settled = (simulation.ends[A].takes.len(), simulation.ends[B].takes.len(), simulation.now);
        simulation.run(ms(3_000));
        let later = simulation.ends[A].takes[settled.0..].iter().chain(&simulation.ends[B].takes[settled.1..]);
        let later: Vec<MoveReason> = later.map(|(_, take)| take.reason).collect();
        prop_assert!(later.is_empty(), "{later:?}");
        prop_assert!(simulation.stall(A, settled.2) < ms(50) && simulation.stall(B, settled.2) < ms(50));
    }
}

#[test]
fn udp_is_checked_once_per_round_only_while_no_relay_works() {
    let relay = NodeId(10);
    let mut circuit = Circuit::new(MonotonicTime::ZERO, NodeId(1), NodeId(2), CIRCUIT_PACKET_BYTES);
    let mut now = MonotonicTime::ZERO;
    let mut effects = Vec::new();
    circuit.on(now, Event::ChannelAdded { relay, shares: BTreeSet::new() }, &mut effects);
    circuit.on(now, Event::Connected, &mut effects);
    let mut checks_in_ten_seconds = |bytes_max: u32| {
        let mut checks = 0;
        for _ in 0..1_000 {
            now = now.saturating_add(ms(10));
            for effect in core::mem::take(&mut effects) {
                match effect {
                    Effect::Probe { sequence, bytes, .. } if bytes <= bytes_max => {
                        circuit.on(now, Event::ProbeAnswered { relay, sequence }, &mut effects);
                    }
                    Effect::CheckUdp { .. } => checks += 1,
                    _ => {}
                }
            }
            circuit.on(now, Event::Tick(TransportCounters::default()), &mut effects);
        }
        checks
    };
    // The channel has never been a candidate, so there is no `RelaySuspected` that could start the TCP fallback.
    assert!(checks_in_ten_seconds(1_000) > 0);
    assert_eq!(checks_in_ten_seconds(1_000), 10);
    assert!(checks_in_ten_seconds(CIRCUIT_PACKET_BYTES) <= 2);
    assert_eq!(checks_in_ten_seconds(CIRCUIT_PACKET_BYTES), 0);
}
