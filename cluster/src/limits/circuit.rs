//! Limits for circuits: timeouts, probes, the resend buffer and the underlying socket.

use core::time::Duration;

/// Maximum size of a circuit's QUIC packet. This is the minimum that QUIC allows. With 40 bytes of IPv6 header, 8 of
/// UDP header and 16 of Postroad header, the packet fits an MTU of 1,280.
pub const CIRCUIT_PACKET_BYTES: u32 = 1_200;

/// How many consecutive turns a circuit's driver may run while it has more to send. quinn sends up to 20 datagrams per
/// turn, and one read from a flow fills 48. The datagrams go out in a single send, which holds 53 full datagrams.
pub const DRIVER_TURNS: usize = 3;

/// How long a removed circuit may keep sending, so that its connection close packet goes out.
pub const CIRCUIT_LINGER: Duration = Duration::from_millis(100);

/// Interval of a circuit's failover checks while data is in flight. This is a tenth of the minimum acknowledgement
/// timeout.
pub const CIRCUIT_TICK: Duration = Duration::from_millis(5);

/// Number of packets that a circuit's end may receive before it must acknowledge them immediately. QUIC's default is
/// one. Delaying the acknowledgement lets it travel with the application's response. If this number is raised, the
/// minimum congestion window must be raised too.
pub const CIRCUIT_UNACKNOWLEDGED_PACKETS_MAX: u32 = 3;

/// Minimum time without acknowledgements before a relay is suspected of failure. QUIC delays acknowledgements by up to
/// 25 ms, so a shorter timeout would cause flapping.
pub const ACK_TIMEOUT_MIN: Duration = Duration::from_millis(50);

/// Number of round trips without acknowledgements before a relay is suspected of failure. A value of 1.5 causes
/// flapping, and a higher value only prolongs the stall.
pub const ACK_TIMEOUT_ROUND_TRIPS: u32 = 3;

/// The round-trip time that is assumed until it has been measured.
pub const CIRCUIT_ROUND_TRIP_UNKNOWN: Duration = Duration::from_millis(100);

/// Minimum number of unanswered probes before a circuit fails over from an unresponsive relay.
///
/// With 1 % loss on each of the two hops in each direction, this many probes are all lost in one of 270 million silent
/// periods, and busy flows have several such periods per second. Measured loss never lowers the number, because the
/// sample of probes is too small. A relay with more loss gets more probes.
pub const FAILOVER_LOST_PROBES_MIN: u8 = 6;

/// Maximum number of unanswered probes before a failover, used at 10 % loss or more. Each additional probe prolongs the
/// stall after a real failure.
pub const FAILOVER_LOST_PROBES_MAX: u8 = 8;

/// Acceptable number of failovers from a working relay per billion silent periods. More probes are sent until the false
/// positive rate is below this.
pub const FAILOVER_FALSE_POSITIVES_PER_BILLION: u64 = 10;

/// Maximum number of probes through one relay during one silent period, regardless of its length.
pub const FAILOVER_PROBES_MAX: u8 = 32;

/// Number of other relays that are probed as replacements during a silent period. One is not enough, because it may
/// also be down.
pub const FAILOVER_CANDIDATES_PROBED: usize = 2;

/// Number of probes over which the loss rate is smoothed, which is about a minute of probes.
pub const PATH_PROBE_LOSS_SAMPLES: u64 = 64;

/// Maximum factor by which the acknowledgement timeout grows. The timeout doubles when probes return but
/// acknowledgements do not.
pub const FAILOVER_BACKOFF_MAX: u32 = 8;

/// How many times in a row probes may return without acknowledgements before the circuit leaves a relay that forwards
/// only probes. With a short round trip, this takes about 0.8 s, during which QUIC retransmits the same data at least
/// three times.
pub const FAILOVER_CONTRADICTIONS_MAX: u32 = 5;

/// Minimum number of frames that must be retransmitted during a silent period for it to count. Any data in flight would
/// be retransmitted.
pub const FAILOVER_RETRANSMISSIONS_MIN: u64 = 2;

/// Initial time for which a relay that forwarded probes but no data is used only as a last resort. The time doubles on
/// each repeat. The relay may have been repaired since, or it may be compromised.
pub const SELECTIVE_DROP_PENALTY_MIN: Duration = Duration::from_mins(1);

/// Maximum time for which a relay that drops data is used only as a last resort. An hour does no harm if there are
/// other relays.
pub const SELECTIVE_DROP_PENALTY_MAX: Duration = Duration::from_hours(1);

/// Maximum delay that lets packets on a slower path arrive before packets on a faster path. This is half the difference
/// between round-trip times around the world.
pub const REORDER_DELAY_MAX: Duration = Duration::from_millis(250);

/// Maximum time for which every packet is sent through both relays after a silent period.
pub const DUPLICATE_SEND_MAX: Duration = Duration::from_secs(1);

/// Maximum number of channels per circuit. A circuit never uses more relays at once than a link's spread (8) plus their
/// replacements.
pub const CIRCUIT_CHANNELS_MAX: usize = 16;

/// Maximum number of circuits per node. This allows 8 circuits to each of 500 nodes, with some headroom.
pub const CIRCUITS_MAX: usize = 4_096;

/// Percentage of the current round-trip time by which another relay must be faster to count as nearer (RP-12).
pub const NEARER_PERCENT: u32 = 30;

/// Absolute time by which another relay must also be faster to count as nearer (RP-12).
pub const NEARER_DURATION: Duration = Duration::from_millis(5);

/// Interval at which a circuit that carries traffic probes its channels. An idle circuit probes only the channels whose
/// state is uncertain.
pub const PATH_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Number of probe rounds after a circuit's channels or relay change, even without traffic. This is enough to take a
/// median ([`PATH_PROBE_PAIRS`]) only from rounds after the change has settled.
pub const PATH_PROBE_ROUNDS_AFTER_CHANGE: u8 = 16;

/// Number of probes that an idle circuit sends on an uncertain channel before exponential backoff starts. This is
/// enough to detect a relay that drops full-size packets.
pub const PATH_PROBES_BEFORE_BACKOFF: u32 = 8;

/// Maximum backoff between an idle circuit's probes. Traffic ends the backoff, and a relay that restarts gets a new
/// channel immediately.
pub const PATH_PROBE_BACKOFF_MAX: Duration = Duration::from_secs(32);

/// Size of a probe that only measures the round-trip time. It holds the probe's number and space for the peer's tag.
pub const PATH_PROBE_BARE_BYTES: u32 = 16;

/// Number of probes in a burst, which is sent on a channel that is new or has missed a probe.
pub const PATH_PROBE_BURST: u8 = 5;

/// A circuit without a relay skips burst probes while a channel has this many probes outstanding. The responses may be
/// queued on a slow uplink, and more probes would fill that queue.
pub const PATH_PROBES_AWAITED_MAX: usize = 3;

/// Interval between the probes of a burst.
pub const PATH_PROBE_BURST_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum probe timeout. Otherwise, a probe counts as lost after three round trips.
pub const PATH_PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Probe timeout while the round-trip time is unknown.
pub const PATH_PROBE_TIMEOUT_UNKNOWN: Duration = Duration::from_secs(1);

/// Maximum probe timeout, equal to three probe rounds. Later responses are ignored.
pub const PATH_PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// Number of answered probe rounds whose median is used as a relay's typical round-trip time.
pub const PATH_PROBE_PAIRS: usize = 7;

/// Number of consecutive lost probes after which a circuit leaves its relay. This happens about 0.6 s after the first
/// lost probe.
pub const PATH_PROBE_MISSES_MAX: u32 = 5;

/// Probe size for paths on which full-size probes never return. With our header, this is the size of a session's
/// packets.
pub const PATH_PROBE_SMALL_BYTES: u32 = 1_184;

/// Number of full-size probes that must be lost, while small probes return, to conclude that a relay cannot carry a
/// circuit's packets. One or two could be random loss.
pub const PATH_PROBE_FULL_MISSES: u8 = 3;

/// Maximum number of a peer's probes that are answered per channel per second. Regular rounds and bursts stay below
/// this rate.
pub const PATH_PROBE_ANSWERS_PER_SECOND: u32 = 400;

/// Maximum number of claims of a newer path that a circuit verifies per second. Each costs an HMAC, and a guess must
/// match 32 bits.
pub const PATH_CHECKS_PER_SECOND: u32 = 1_000;

/// Number of datagrams that a circuit's resend buffer keeps regardless of their age.
pub const RESEND_BUFFER_DATAGRAMS_MIN: usize = 64;

/// Maximum size of a circuit's resend buffer. This holds 60 ms of unacknowledged data at 1 Gbit/s.
pub const RESEND_BUFFER_BYTES_MAX: usize = 8 << 20;

/// How long a circuit's resend buffer keeps datagrams, in addition to four round trips.
pub const RESEND_BUFFER_AGE: Duration = Duration::from_millis(200);

/// Minimum number of datagrams that are resent per millisecond. This is about 190 Mbit/s, a burst that any network can
/// handle.
pub const RESEND_DATAGRAMS_PER_MS: usize = 20;

/// Maximum number of datagrams queued in a node's socket because one receive buffer contained packets for several
/// circuits.
pub const SOCKET_QUEUE_DATAGRAMS: usize = 1_024;

/// Maximum number of circuit events queued for the actors.
pub const CIRCUIT_EVENTS: usize = 1_024;

/// How long a socket pauses after a network error, to avoid a busy loop.
pub const SOCKET_RETRY: Duration = Duration::from_millis(10);

/// Maximum number of open application streams per circuit.
pub const FLOWS_PER_CIRCUIT: u32 = 20_000;

/// Maximum number of unacknowledged bytes per circuit, across all its flows.
pub const CIRCUIT_SEND_WINDOW_BYTES: u64 = 16 << 20;

/// A circuit's initial congestion window, which also applies after each move. This is about 55 packets, the amount that
/// large websites send at once.
pub const CIRCUIT_FIRST_WINDOW_BYTES: u64 = 64 << 10;

/// Queueing delay above which a transfer slows down. Some modems queue packets for seconds, which also delays session
/// pings. The queue has doubled by the time the delay is detected, and must still be too short to trigger a failover.
pub const QUEUE_DELAY_MAX: Duration = Duration::from_millis(250);

/// How long a transfer slows down without effect before it accepts the delay. At that point, either the path has become
/// longer, or other traffic is causing the queue.
pub const QUEUE_DELAY_ACCEPTED_AFTER: Duration = Duration::from_secs(10);

/// Maximum round-trip time that is accepted in this way, equal to that of a satellite link. Without a limit, circuits
/// that share an uplink would keep accepting each other's queues.
pub const ACCEPTED_ROUND_TRIP_MAX: Duration = Duration::from_millis(750);

/// Number of sends allowed beyond the initial window after a move, each in response to received packets. They
/// acknowledge resent data, and a 100 ms path needs a few per round trip.
pub const CIRCUIT_WINDOW_OVERSHOOT_MAX: u32 = 64;

/// Keepalive interval at the dialling end of an idle circuit. Keepalives prevent the idle timeout. They also detect a
/// relay that keeps its sessions but forwards nothing, so that `status` reports the link within 30 s.
pub const CIRCUIT_KEEPALIVE: Duration = Duration::from_secs(10);

/// Keepalive interval at the accepting end. It is longer, so that this end sends a keepalive only if the dialling end's
/// keepalive does not arrive.
pub const CIRCUIT_KEEPALIVE_ACCEPTING: Duration = Duration::from_secs(11);

/// Time that is added to the flows' wait for a relay to get a circuit's idle timeout.
pub const CIRCUIT_IDLE_EXTRA: Duration = Duration::from_secs(30);

/// A circuit does not slow down while its loss rate is below one divided by this number and no queue builds up. This is
/// 2 %, as in BBRv3.
#[doc(hidden)]
pub const RANDOM_LOSS_DIVISOR: u64 = 50;

/// Loss that is always tolerated, however small the window is. This is four packets.
#[doc(hidden)]
pub const RANDOM_LOSS_BYTES_MIN: u64 = 4 * CIRCUIT_PACKET_BYTES as u64;

/// Minimum increase in round-trip time that indicates a queue. The time must also have grown by a quarter. Smaller
/// increases are noise from busy hosts.
#[doc(hidden)]
pub const RANDOM_LOSS_QUEUE_MIN: Duration = Duration::from_millis(3);
