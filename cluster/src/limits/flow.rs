//! Flows: how they open, what they hold, and how they are measured.

use core::time::Duration;

use super::CIRCUITS_OF_A_PAIR_MAX;

/// How long a flow waits when no relay can be reached, unless its node's configuration says otherwise (RP-1).
pub const FLOW_WAIT_DEFAULT_SECONDS: u64 = 60;

/// The longest time that a flow can be set to wait for a relay. A waiting flow holds its buffers.
pub const FLOW_WAIT_SECONDS_MAX: u64 = 3_600;

/// Bytes that a flow may send before it is admitted, about the size of a request. They are buffered until the
/// admission.
pub const FLOW_EARLY_DATA_BYTES: usize = 16 << 10;

/// The most bytes that one flow has in flight: enough for 320 Mbit/s at a round trip of 100 ms.
pub const FLOW_WINDOW_BYTES: u32 = 4 << 20;

/// Bytes that one read of a flow's socket takes at most; the buffer exists only while there is something to read. It
/// fills 48 packets, which a circuit's driver sends at once.
pub const FLOW_READ_BYTES: usize = 55_808;

/// Reads smaller than this are copied, so that a small message does not hold a large buffer until it is acknowledged.
pub const FLOW_COPY_BYTES: usize = 16 << 10;

/// Verified grants that a node caches, about 1 MiB in all. A full cache is emptied.
pub const GRANTS_REMEMBERED_MAX: usize = 4_096;

/// How long the grants of a control node count after it has taken another role. Their holders may get new ones later than a
/// verifier hears of the change.
#[doc(hidden)]
pub const DEPARTED_SIGNER_GRACE: Duration = Duration::from_secs(10);

/// The length of a message of a link test: that of a small request.
pub const LINK_TEST_MESSAGE_BYTES: usize = 100;

/// The most messages of one link test. More would not improve its figures.
pub const LINK_TEST_MESSAGES_MAX: usize = 200_000;

/// How long one part of a link test may take: long enough to be reliable, short enough for others on the same path.
pub const LINK_TEST_DURATION_MAX: Duration = Duration::from_secs(30);

/// How long a link test drops a relay's packets: long enough for every failover, and shorter than the 3 s after which
/// the session is given up.
pub const LINK_TEST_BLOCK_DURATION: Duration = Duration::from_millis(2_500);

/// The most chunks that a flow writes to its socket in one call. A chunk is one packet's payload, and at most 45 arrive
/// together.
pub const FLOW_CHUNKS: usize = 48;

/// Bounds of the histogram of stalls, in milliseconds: around the goals of 150 and 300 ms after a relay's death, then
/// up to the time that flows wait by default.
pub const STALL_BOUNDS_MS: [u64; 12] = [25, 50, 75, 100, 150, 200, 300, 500, 1_000, 3_000, 10_000, 60_000];

/// How long refused connections with the same reason are counted before one log line reports them. A restarting service
/// refuses thousands within seconds.
pub const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How often a consumer tries again to listen on an address that it could not bind.
pub const LISTEN_RETRY: Duration = Duration::from_secs(5);

/// The most tunnels of one circuit that are admitted in advance and wait for their flows: enough for several busy
/// links.
pub const ADMISSION_CACHE_MAX: usize = 256;

/// The most tunnels that one request asks a relay to admit in advance. Such requests then cost almost nothing, and few
/// admissions are lost with a relay.
pub const ADMISSION_BATCH_MAX: usize = 32;

/// How long a tunnel that was admitted in advance stays usable. A relay's refusals take effect after this delay.
pub const ADMISSION_CACHE_TTL: Duration = Duration::from_secs(1);

/// The most unused admissions that a target keeps for one consumer: as many as all its circuits may request in advance.
pub const ADMISSIONS_PER_CONSUMER_MAX: usize = CIRCUITS_OF_A_PAIR_MAX * (ADMISSION_CACHE_MAX + TUNNELS_WAITING_MAX);

/// The most unused admissions that a target keeps from one relay, for all consumers together.
pub const ADMISSIONS_MAX: usize = 8 * ADMISSIONS_PER_CONSUMER_MAX;

/// How long an admission is kept: longer than a flow waits for a path to send its stream over.
pub const ADMISSION_TTL: Duration = Duration::from_mins(2);

/// How long after an admission the consumer's circuits are kept open, since a flow that was admitted in advance may be
/// on its way.
pub const ADMISSION_FRESH: Duration = Duration::from_secs(ADMISSION_CACHE_TTL.as_secs() + TUNNEL_TIMEOUT.as_secs());

/// The most streams of one circuit that wait for admission at the target, since each may hold a window of unread bytes.
/// More wait at the consumer.
pub const TUNNELS_WAITING_MAX: usize = 64;

/// How long a stream waits for its first frame and for its admission.
pub const TUNNEL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a consumer retries admission while relays refuse a tunnel or report that the target restarts (RP-34). The
/// target waits longer, so that the flow fails with the relays' reason.
pub const ADMISSION_TIMEOUT: Duration = Duration::from_secs(8);

/// How long one relay may take to admit a tunnel before the next is tried.
pub const ADMIT_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two rounds over all relays for one tunnel.
pub const ADMIT_PAUSE: Duration = Duration::from_millis(250);

/// The largest first frame of a stream, which holds a grant, the signature for its key, and four numbers.
pub const OPEN_FRAME_BYTES_MAX: usize = 4 << 10;

/// How long a target may take to accept a connection.
pub const TARGET_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connection attempt to a link's target counts as recent. Only applications' connections test a target, so
/// a problem with the target is shown for this long after the last attempt.
pub const TARGET_RECENT: Duration = Duration::from_mins(2);

/// Connections in a row that must fail before a target that was reached recently counts as failing.
pub const TARGET_FAILURES_MIN: u64 = 3;

/// How long a target waits for the snapshot that lists a new consumer, which may have got its own snapshot earlier. A
/// removed consumer is reset after the same wait. A consumer waits as long for the snapshot that its target has got earlier.
pub const NEW_CONSUMER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a connection that is ahead of its node's snapshot checks for a newer one.
pub const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The most flows (TCP connections over links) of one node. Each holds a task and two sockets.
pub const FLOWS_MAX: usize = 100_000;
