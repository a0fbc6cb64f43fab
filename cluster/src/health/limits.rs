//! The limits for mesh health checks, and the reasons for them.

use core::time::Duration;

pub use crate::deprecated::in_health_limits::*;

/// Maximum number of health-checked servers in a cluster. A checker probes all servers, and every node stores their
/// routes.
pub const SERVERS_MAX: usize = 1_000;

/// Maximum number of routes per server. A web server has one route for each of its sites.
pub const ROUTES_PER_SERVER_MAX: usize = 256;

/// Maximum number of routes per server while the cluster is at format level 1.
pub const ROUTES_PER_SERVER_AT_LEVEL_1_MAX: usize = 8;

/// Maximum number of entries across all routes, where a server counts once for each of its routes. The entries are
/// included in every node's snapshot.
pub const ROUTE_ENTRIES_MAX: usize = 8_000;

/// Number of independent probers that must fail before a server that no prober can reach is omitted from DNS address
/// records (MH-27). A single prober could be compromised.
pub const UNREACHED_PROBERS_MIN: usize = 2;

/// Maximum number of addresses per server whose health is evaluated individually. This is as many addresses as a node
/// keeps for one name (MH-28).
pub const ADDRESSES_PER_SERVER_MAX: usize = 16;

/// Maximum number of individually evaluated addresses in a node's report, where they take up to 40 KiB. Additional
/// servers are evaluated as a whole.
pub const ADDRESSES_PER_REPORT_MAX: usize = 2_000;

/// Number of failures among a prober's recent probes of a server at which that path is considered unreliable. This is
/// below the threshold for a mark, so a faulty prober is recognized from before its first mark until after its last
/// mark.
pub const TROUBLE_FAILURES_MIN: usize = 2;

/// Maximum length of a probe's name, path or expected text, in bytes.
pub const PROBE_TEXT_BYTES_MAX: usize = 255;

/// Maximum cluster size at which every node probes every server. In larger clusters, each server is probed by a sample
/// of nodes.
pub const EVERYONE_PROBES_MAX: usize = 30;

/// Number of probers per server in larger clusters. A quorum remains even if half of the probers are down.
pub const PROBERS: usize = 10;

/// Number of probers from each zone in a server's sample. This is enough to detect that the server is blocked in that
/// zone.
pub const PROBERS_PER_ZONE: usize = 3;

/// A probe's timeout is the probe interval divided by this number. A client would have timed out by then.
pub const PROBE_TIMEOUT_DIVISOR: u32 = 6;

/// How late a probe may start and still count. If a host lags more than this, a timeout may be the host's own fault
/// (MH-12).
pub const PROBE_LATE: Duration = Duration::from_secs(1);

/// Number of consecutive failed local checks after which a node reports that its own service is down (MH-10).
pub const OWN_FAILURES: u32 = 3;

/// How soon a newly added server is first probed.
pub const FIRST_PROBE_WITHIN: Duration = Duration::from_secs(3);

/// How often the leader counts the probers' votes.
pub const JUDGE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a new verdict may wait for the verdicts on other servers that fail at the same time, so that clients see a
/// single change. It is a percentage of the time for which a probe result is valid.
pub const VERDICT_HOLD_PERCENT: u32 = 66;

/// The window in which a server's removals from its routes are counted, to detect flapping.
pub const HIDDEN_WINDOW: Duration = Duration::from_hours(1);

/// Maximum number of removals from its routes that are counted for a flapping server. Each removal lengthens the wait
/// before the server is added back, up to the number of probes that are kept.
pub const HIDDEN_MAX: usize = 5;

/// How long a warning mark stays on a server after its cause has ended, so that a lossy path does not change the routes
/// with each probe.
pub const MARK_LASTS: Duration = Duration::from_mins(5);

/// Minimum time after the last change before a minor change in a server's health, such as a mark, is published. Each
/// change goes to the log and to every node, and lossy paths cause many changes.
pub const DETAILS_INTERVAL: Duration = Duration::from_mins(1);

/// Number of verdict changes that are kept with their evidence, at about 300 bytes each.
pub const EVENTS_MAX: usize = 500;

/// Maximum length of the evidence for a verdict or mark, in bytes.
pub const EVIDENCE_BYTES_MAX: usize = 600;

/// Maximum length of the error that a prober reports for a probe, in bytes.
pub const PROBE_ERROR_BYTES_MAX: usize = 120;

/// A server's certificate is reported if it expires within this time, which leaves time to renew it manually.
pub const CERTIFICATE_ENDS_SOON: Duration = Duration::from_hours(14 * 24);

/// Bucket boundaries of the probe histograms, in milliseconds. They range from a server in the same rack to a server
/// that is about to time out.
pub const PROBE_BOUNDS_MS: [u64; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000];

/// How often the state of the health vote is recorded for its history.
pub const FRAME_INTERVAL: Duration = Duration::from_secs(30);

/// Number of recorded states of the health vote that are kept, which is two hours of history. Unchanged states share
/// their memory.
pub const FRAMES_MAX: usize = 240;

/// Probe interval for an ingress node. At this interval, three failures, their report and the vote take less than 40 s.
#[doc(hidden)]
pub const INGRESS_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Number of probers per ingress node. Three probers that report a failure outvote one that lies, and the cost per node
/// does not grow with the cluster.
pub(crate) const INGRESS_PROBERS: usize = 5;

/// Maximum number of addresses per ingress node, two for each address family. This limits what a node can make other
/// nodes probe.
#[doc(hidden)]
pub const NODE_ADDRESSES_MAX: usize = 4;

/// Maximum number of addresses per ingress host name. DNS providers limit the number of records per name, and clients
/// try only a few.
pub(crate) const NAME_ADDRESSES_MAX: usize = 64;

/// Interval at which an ingress node detects its own public addresses, which rarely change.
#[doc(hidden)]
pub const OWN_ADDRESSES_INTERVAL: Duration = Duration::from_mins(1);

/// Timeout for `health.dns_command`. A new leader waits this long before it first runs the command, and needs that time
/// anyway to detect that the previous leader is down.
#[doc(hidden)]
pub const DNS_COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// Delay before a failed `health.dns_command` is retried with the same addresses, to stay within the provider's rate
/// limit.
pub(crate) const DNS_COMMAND_RETRY: Duration = Duration::from_secs(10);
