//! Limits for opening, buffering and measuring flows.

use core::time::Duration;

use super::CIRCUITS_OF_A_PAIR_MAX;

/// Default time that a flow waits when no relay is reachable, unless the node's configuration overrides it (RP-1).
pub const FLOW_WAIT_DEFAULT_SECONDS: u64 = 60;

/// Maximum configurable time that a flow waits for a relay. A waiting flow keeps its buffers allocated.
pub const FLOW_WAIT_SECONDS_MAX: u64 = 3_600;

/// Amount of data that a flow may send before it is admitted, about the size of a request. The data is buffered until
/// the flow is admitted.
pub const FLOW_EARLY_DATA_BYTES: usize = 16 << 10;

/// Maximum data in flight per flow. This is enough for 320 Mbit/s at a round-trip time of 100 ms.
pub const FLOW_WINDOW_BYTES: u32 = 4 << 20;

/// Maximum size of one read from a flow's socket. The buffer is allocated only while there is data to read. A full read
/// fills 48 packets, which a circuit's driver sends together.
pub const FLOW_READ_BYTES: usize = 55_808;

/// Reads smaller than this are copied, so that a small message does not hold a large buffer until it is acknowledged.
pub const FLOW_COPY_BYTES: usize = 16 << 10;

/// Maximum number of verified grants that a node caches, about 1 MiB in total. The cache is cleared when it is full.
pub const GRANTS_REMEMBERED_MAX: usize = 4_096;

/// How long grants signed by a control node stay valid after that node changes its role. A verifier may learn of the
/// change before the holders receive new grants.
#[doc(hidden)]
pub const DEPARTED_SIGNER_GRACE: Duration = Duration::from_secs(10);

/// Size of a link test message, which matches a small request.
pub const LINK_TEST_MESSAGE_BYTES: usize = 100;

/// Maximum number of messages in one link test. More messages would not make the results more accurate.
pub const LINK_TEST_MESSAGES_MAX: usize = 200_000;

/// Maximum duration of one part of a link test. This is long enough for reliable results, and short enough for other
/// traffic on the same path.
pub const LINK_TEST_DURATION_MAX: Duration = Duration::from_secs(30);

/// How long a link test drops a relay's packets. This is long enough for any failover, and shorter than the 3 s after
/// which the session times out.
pub const LINK_TEST_BLOCK_DURATION: Duration = Duration::from_millis(2_500);

/// Maximum number of chunks that a flow writes to its socket in one call. A chunk is one packet's payload, and at most
/// 45 arrive together.
pub const FLOW_CHUNKS: usize = 48;

/// Bucket boundaries of the stall histogram, in milliseconds. They are concentrated around the failover targets of 150
/// and 300 ms, and extend to the default time that flows wait.
pub const STALL_BOUNDS_MS: [u64; 12] = [25, 50, 75, 100, 150, 200, 300, 500, 1_000, 3_000, 10_000, 60_000];

/// Interval over which connections that were refused for the same reason are aggregated into one log line. A restarting
/// service refuses thousands within seconds.
pub const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a consumer retries listening on an address that it could not bind.
pub const LISTEN_RETRY: Duration = Duration::from_secs(5);

/// Maximum number of pre-admitted tunnels per circuit that are waiting for a flow. This is enough for several busy
/// links.
pub const ADMISSION_CACHE_MAX: usize = 256;

/// Maximum number of tunnels that one request asks a relay to pre-admit. At this batch size, the requests cost almost
/// nothing, and few admissions are lost if a relay fails.
pub const ADMISSION_BATCH_MAX: usize = 32;

/// How long a pre-admitted tunnel stays usable. When a relay starts to reject tunnels, that takes effect after this
/// delay.
pub const ADMISSION_CACHE_TTL: Duration = Duration::from_secs(1);

/// Maximum number of unused admissions that a target keeps per consumer. This is as many as all of the consumer's
/// circuits may request in advance.
pub const ADMISSIONS_PER_CONSUMER_MAX: usize = CIRCUITS_OF_A_PAIR_MAX * (ADMISSION_CACHE_MAX + TUNNELS_WAITING_MAX);

/// Maximum number of unused admissions that a target keeps from one relay, across all consumers.
pub const ADMISSIONS_MAX: usize = 8 * ADMISSIONS_PER_CONSUMER_MAX;

/// How long an admission is kept. This is longer than a flow waits for a path for its stream.
pub const ADMISSION_TTL: Duration = Duration::from_mins(2);

/// How long a consumer's circuits are kept open after an admission, because a pre-admitted flow may still arrive.
pub const ADMISSION_FRESH: Duration = Duration::from_secs(ADMISSION_CACHE_TTL.as_secs() + TUNNEL_TIMEOUT.as_secs());

/// Maximum number of streams per circuit that wait for admission at the target, because each may hold a window of
/// unread data. Additional streams wait at the consumer.
pub const TUNNELS_WAITING_MAX: usize = 64;

/// How long a stream waits for its first frame and for its admission.
pub const TUNNEL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a consumer retries admission while relays reject a tunnel or report that the target is restarting (RP-34).
/// The target has a longer timeout, so that the flow fails with the reason that the relays gave.
pub const ADMISSION_TIMEOUT: Duration = Duration::from_secs(8);

/// Timeout for one relay to admit a tunnel before the next relay is tried.
pub const ADMIT_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay between two rounds of asking all relays to admit a tunnel.
pub const ADMIT_PAUSE: Duration = Duration::from_millis(250);

/// Maximum size of a stream's first frame, which contains a grant, the signature for its key, and four numbers.
pub const OPEN_FRAME_BYTES_MAX: usize = 4 << 10;

/// Timeout for connecting to a link's target.
pub const TARGET_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a successful connection to a link's target counts as recent. Without a recent success, a single failed
/// connection is reported as a problem.
pub const TARGET_RECENT: Duration = Duration::from_mins(2);

/// Number of consecutive failed connections after which a recently reachable target is considered failing.
pub const TARGET_FAILURES_MIN: u64 = 3;

/// How long a target waits for the snapshot that lists a new consumer, which may have received its own snapshot first.
/// A removed consumer is reset after the same time. A consumer waits equally long for a snapshot that its target
/// received first.
pub const NEW_CONSUMER_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a connection that is ahead of its node's snapshot checks for a newer snapshot.
pub const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of flows (TCP connections over links) per node. Each flow uses a task and two sockets.
pub const FLOWS_MAX: usize = 100_000;
