//! Circuits: timeouts, probes, the resend buffer, and the socket under them.

use core::time::Duration;

/// A circuit's QUIC packet at its largest: the least that QUIC allows. With 40 bytes of IPv6, 8 of UDP and 16 of
/// our header, it fits an MTU of 1,280.
pub const CIRCUIT_PACKET_BYTES: u32 = 1_200;

/// How often a circuit's driver may go on at once when it has more to send: quinn sends up to 20 datagrams a turn, and
/// one read of a flow fills 48. They leave as one send, which fits 53 full ones.
pub const DRIVER_TURNS: usize = 3;

/// How long a removed circuit may still send, so that its connection's close packet leaves.
pub const CIRCUIT_LINGER: Duration = Duration::from_millis(100);

/// The tick of a circuit's failover while data is in flight: a tenth of the shortest silence that counts.
pub const CIRCUIT_TICK: Duration = Duration::from_millis(5);

/// Packets that a circuit's end may receive before it acknowledges them at once; QUIC's default is one. Waiting lets the
/// acknowledgement travel with the application's answer. The smallest congestion window has to grow with this number.
pub const CIRCUIT_UNACKNOWLEDGED_PACKETS_MAX: u32 = 3;

/// The shortest silence that makes a relay suspect. QUIC delays acknowledgements by up to 25 ms, so a lower limit
/// flaps.
pub const ACK_TIMEOUT_MIN: Duration = Duration::from_millis(50);

/// A relay is suspect after this many round trips of silence: 1.5 flaps, more only prolongs the stall.
pub const ACK_TIMEOUT_ROUND_TRIPS: u32 = 3;

/// The round trip assumed while none is measured.
pub const CIRCUIT_ROUND_TRIP_UNKNOWN: Duration = Duration::from_millis(100);

/// Minimum of unanswered probes before a silent relay is left. With 1 % loss on each of two hops there and two back,
/// so many get lost together once in 270 million silences, of which busy flows have some each second. Measured loss
/// never lowers it, since so few probes prove too little; a relay with more loss gets more probes.
pub const FAILOVER_LOST_PROBES_MIN: u8 = 6;

/// The maximum, for a loss of 10 % and more: every further one prolongs the stall after a real failure.
pub const FAILOVER_LOST_PROBES_MAX: u8 = 8;

/// Of a billion silences, how many may accuse a working relay: more probes are sent until it is less than that.
pub const FAILOVER_FALSE_POSITIVES_PER_BILLION: u64 = 10;

/// Probes over one relay in one silence, whatever it lasts.
pub const FAILOVER_PROBES_MAX: u8 = 32;

/// Other relays that are probed during a silence as replacements: more than one, since one may be dead too.
pub const FAILOVER_CANDIDATES_PROBED: usize = 2;

/// Over how many probes the share of lost ones is smoothed: about a minute of them.
pub const PATH_PROBE_LOSS_SAMPLES: u64 = 64;

/// How often the timeout may be doubled when probes contradict a silence: they come back while acknowledgements do
/// not.
pub const FAILOVER_BACKOFF_MAX: u32 = 8;

/// How often in a row probes may contradict a silence before a relay that carries nothing but probes is left: about
/// 0.8 s with a short round trip, in which QUIC has sent the same data again at least three times.
pub const FAILOVER_CONTRADICTIONS_MAX: u32 = 5;

/// Frames that must have been sent again during a silence for it to count: whatever is under way is retransmitted.
pub const FAILOVER_RETRANSMISSIONS_MIN: u64 = 2;

/// How long a relay that carried probes but no data is a last resort, the first time; doubled every further time. It
/// may have been repaired, or it may be compromised.
pub const SELECTIVE_DROP_PENALTY_MIN: Duration = Duration::from_mins(1);

/// The longest time that a relay is a last resort for that: an hour does no harm where there are others.
pub const SELECTIVE_DROP_PENALTY_MAX: Duration = Duration::from_hours(1);

/// The longest wait that lets packets of a slower path arrive before those of a faster one: half the difference of
/// round trips around the earth.
pub const REORDER_DELAY_MAX: Duration = Duration::from_millis(250);

/// After a silence both relays get every packet, at most this long.
pub const DUPLICATE_SEND_MAX: Duration = Duration::from_secs(1);

/// Channels of one circuit: more relays than a link's spread (8) and their replacements are never in use at once.
pub const CIRCUIT_CHANNELS_MAX: usize = 16;

/// Circuits of one node: 500 nodes with 8 circuits each, and some more.
pub const CIRCUITS_MAX: usize = 4_096;

/// A nearer relay must be nearer by this part of the present round trip, in percent (RP-12).
pub const NEARER_PERCENT: u32 = 30;

/// A nearer relay must be nearer by this much too (RP-12).
pub const NEARER_DURATION: Duration = Duration::from_millis(5);

/// How often a circuit that carries traffic probes its channels. A circuit at rest probes only those in doubt.
pub const PATH_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Rounds of probes after a circuit's channels or relay have changed, with or without traffic: enough for a median
/// ([`PATH_PROBE_PAIRS`]) of rounds that all come after the change has settled.
pub const PATH_PROBE_ROUNDS_AFTER_CHANGE: u8 = 16;

/// How often a circuit at rest probes a channel in doubt before the pauses begin to double: enough to find out whether its
/// relay is too small.
pub const PATH_PROBES_BEFORE_BACKOFF: u32 = 8;

/// The longest pause between such probes. Traffic ends the pause, and a relay that restarts gets a new channel at once.
pub const PATH_PROBE_BACKOFF_MAX: Duration = Duration::from_secs(32);

/// The size of a probe that only measures the round trip: its number, and room for the peer's tag.
pub const PATH_PROBE_BARE_BYTES: u32 = 16;

/// Quick probes on a channel that is new or has missed one.
pub const PATH_PROBE_BURST: u8 = 5;

/// A circuit without a relay skips quick probes while a channel has this many under way. Their answers may be waiting in
/// the queue of a slow uplink, which further probes would fill.
pub const PATH_PROBES_AWAITED_MAX: usize = 3;

/// The distance between quick probes.
pub const PATH_PROBE_BURST_INTERVAL: Duration = Duration::from_millis(100);

/// A probe counts as lost after three round trips, and not before this.
pub const PATH_PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// A probe counts as lost after this while the round trip is unknown.
pub const PATH_PROBE_TIMEOUT_UNKNOWN: Duration = Duration::from_secs(1);

/// A probe counts as lost after this at the latest, and a later answer is ignored: three rounds.
pub const PATH_PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// Answered rounds of probes whose median is a relay's usual round trip.
pub const PATH_PROBE_PAIRS: usize = 7;

/// The circuit's relay is given up after this many lost probes in a row, about 0.6 s after the first of them.
pub const PATH_PROBE_MISSES_MAX: u32 = 5;

/// The size of probes where the circuit's own never comes back: with our header, that of a session's packets.
pub const PATH_PROBE_SMALL_BYTES: u32 = 1_184;

/// A relay is too small for a circuit's packets after this many probes of full size were lost while small ones came
/// back; one or two may just be lost.
pub const PATH_PROBE_FULL_MISSES: u8 = 3;

/// Probes of a peer answered over one channel in a second; its own rounds and bursts stay under it.
pub const PATH_PROBE_ANSWERS_PER_SECOND: u32 = 400;

/// Claims of a newer path checked in a second and circuit: each costs an HMAC, and a guess has 32 bits to hit.
pub const PATH_CHECKS_PER_SECOND: u32 = 1_000;

/// Datagrams that a circuit's resend buffer keeps whatever their age.
pub const RESEND_BUFFER_DATAGRAMS_MIN: usize = 64;

/// Bytes that a circuit's resend buffer keeps at most: what 1 Gbit/s sends in 60 ms of silence.
pub const RESEND_BUFFER_BYTES_MAX: usize = 8 << 20;

/// How long a circuit's resend buffer keeps datagrams beyond four round trips.
pub const RESEND_BUFFER_AGE: Duration = Duration::from_millis(200);

/// Minimum of datagrams sent again in a millisecond: about 190 Mbit/s, a burst that every network can handle.
pub const RESEND_DATAGRAMS_PER_MS: usize = 20;

/// Datagrams that wait inside a node's socket because one received buffer held packets of several circuits.
pub const SOCKET_QUEUE_DATAGRAMS: usize = 1_024;

/// Events of circuits that wait for the actors.
pub const CIRCUIT_EVENTS: usize = 1_024;

/// How long a socket pauses after an error of the network, so that a failing one does not spin.
pub const SOCKET_RETRY: Duration = Duration::from_millis(10);

/// Open application streams of one circuit.
pub const FLOWS_PER_CIRCUIT: u32 = 20_000;

/// Bytes that one circuit may have sent and not yet acknowledged, over all its flows.
pub const CIRCUIT_SEND_WINDOW_BYTES: u64 = 16 << 20;

/// The first congestion window of a circuit and after each move: some 55 packets, what large sites send at once.
pub const CIRCUIT_FIRST_WINDOW_BYTES: u64 = 64 << 10;

/// A transfer slows down where its packets wait in queues for longer. Some modems queue for seconds, and the pings of sessions
/// wait there too. The queue has doubled by the time that shows, and must still be shorter than what makes a circuit leave its relay.
pub const QUEUE_DELAY_MAX: Duration = Duration::from_millis(250);

/// Where slowing down has not helped for this long, the path itself has become longer, or the queue is somebody else's.
pub const QUEUE_DELAY_ACCEPTED_AFTER: Duration = Duration::from_secs(10);

/// The longest round trip that is accepted so: that over a satellite. Circuits on one uplink would accept each other's queues for ever.
pub const ACCEPTED_ROUND_TRIP_MAX: Duration = Duration::from_millis(750);

/// Sends beyond the first window after a move, each for packets that arrived: acknowledgements of what is sent again, of
/// which a path of 100 ms needs a few for each round trip.
pub const CIRCUIT_WINDOW_OVERSHOOT_MAX: u32 = 64;

/// The dialling end of a circuit at rest sends a keepalive this often. It prevents the idle timeout, and finds a relay that
/// keeps its sessions and forwards nothing in time for `status` to name the link within 30 s.
pub const CIRCUIT_KEEPALIVE: Duration = Duration::from_secs(10);

/// The accepting end waits longer, so that it sends a keepalive of its own only when the dialling end's stays away.
pub const CIRCUIT_KEEPALIVE_ACCEPTING: Duration = Duration::from_secs(11);

/// A circuit's idle timeout beyond the wait of its flows.
pub const CIRCUIT_IDLE_EXTRA: Duration = Duration::from_secs(30);

/// A circuit does not slow down while it loses less than this part of its bytes and no queue builds up: 2 %, as in BBRv3.
#[doc(hidden)]
pub const RANDOM_LOSS_DIVISOR: u64 = 50;

/// So much may be lost at once however small the window is: four packets.
#[doc(hidden)]
pub const RANDOM_LOSS_BYTES_MIN: u64 = 4 * CIRCUIT_PACKET_BYTES as u64;

/// A round trip shows a queue once it has grown by a quarter, and by this much. Less is the noise of busy hosts.
#[doc(hidden)]
pub const RANDOM_LOSS_QUEUE_MIN: Duration = Duration::from_millis(3);
