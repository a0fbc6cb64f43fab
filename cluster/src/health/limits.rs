//! Every bound of mesh health and its reason.

use core::time::Duration;

pub use crate::deprecated::in_health_limits::*;

/// The most health-checked servers in a cluster. A checker probes all of them, and every node keeps their routes.
pub const SERVERS_MAX: usize = 1_000;

/// The most routes that one server belongs to. A web server has a route for each of its sites.
pub const ROUTES_PER_SERVER_MAX: usize = 256;

/// The most routes that one server belongs to while the cluster is at format level 1.
pub const ROUTES_PER_SERVER_AT_LEVEL_1_MAX: usize = 8;

/// The most entries of all routes together, where a server counts once for each of its routes. Every node's snapshot
/// lists them.
pub const ROUTE_ENTRIES_MAX: usize = 8_000;

/// Independent probers that must fail before DNS address records leave out a server that no prober reaches (MH-27). A
/// single prober could be compromised.
pub const UNREACHED_PROBERS_MIN: usize = 2;

/// The most addresses of one server that are judged each by itself: as many as a node keeps of a name (MH-28).
pub const ADDRESSES_PER_SERVER_MAX: usize = 16;

/// The most such addresses in a node's report, where they take up to 40 KiB. Further servers are judged as a whole.
pub const ADDRESSES_PER_REPORT_MAX: usize = 2_000;

/// Failures among a prober's last probes of a server from which that path counts as troubled. It is fewer than make a
/// mark, so a prober with a fault of its own is known before its first mark, and until after its last.
pub const TROUBLE_FAILURES_MIN: usize = 2;

/// The longest name, path or expected text of a probe, in bytes.
pub const PROBE_TEXT_BYTES_MAX: usize = 255;

/// Up to this many nodes, every node probes every server. In larger clusters each server has a sample of probers.
pub const EVERYONE_PROBES_MAX: usize = 30;

/// The probers of each server in larger clusters. A quorum remains when half of them are down.
pub const PROBERS: usize = 10;

/// The probers from each zone in a server's sample, enough to detect that the server is blocked in that zone.
pub const PROBERS_PER_ZONE: usize = 3;

/// A probe's timeout is the probe interval divided by this number. A client would have given up by then.
pub const PROBE_TIMEOUT_DIVISOR: u32 = 6;

/// How late a probe may begin and still count. On a host that is later, a timeout may be the host's own fault (MH-12).
pub const PROBE_LATE: Duration = Duration::from_secs(1);

/// Failed local checks in a row after which a node reports that its own service is down (MH-10).
pub const OWN_FAILURES: u32 = 3;

/// How soon a newly added server is first probed.
pub const FIRST_PROBE_WITHIN: Duration = Duration::from_secs(3);

/// How often the leader counts the probers' votes.
pub const JUDGE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a new verdict may wait for those of other servers that fail at the same moment, so that clients see a
/// single change. It is a percentage of the time for which a probe's result counts.
pub const VERDICT_HOLD_PERCENT: u32 = 66;

/// The window in which a server's removals from its routes are counted, to detect flapping.
pub const HIDDEN_WINDOW: Duration = Duration::from_hours(1);

/// The most removals from its routes that are counted for a flapping server. Each one lengthens the wait for its
/// return, up to the number of probes that are kept.
pub const HIDDEN_MAX: usize = 5;

/// How long a warning mark stays on a server after its cause has ended, so that a lossy path does not change the routes
/// with each probe.
pub const MARK_LASTS: Duration = Duration::from_mins(5);

/// How long minor changes of a server's health, such as marks, wait after the last change. Each change goes to the log
/// and to every node, and lossy paths cause many.
pub const DETAILS_INTERVAL: Duration = Duration::from_mins(1);

/// Changes of verdicts that are remembered with their evidence, at about 300 bytes each.
pub const EVENTS_MAX: usize = 500;

/// The longest text of evidence for a verdict or mark, in bytes.
pub const EVIDENCE_BYTES_MAX: usize = 600;

/// The longest error text that a prober reports for a probe, in bytes.
pub const PROBE_ERROR_BYTES_MAX: usize = 120;

/// A server's certificate that expires within this time is reported, which leaves time to renew it by hand.
pub const CERTIFICATE_ENDS_SOON: Duration = Duration::from_hours(14 * 24);

/// Bounds of the histograms of probes, in milliseconds: from a server in the same rack to one that is about to time out.
pub const PROBE_BOUNDS_MS: [u64; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000];

/// How often the state of the health vote is recorded for its history.
pub const FRAME_INTERVAL: Duration = Duration::from_secs(30);

/// The recorded states of the health vote that are kept: two hours of history. Unchanged states share their memory.
pub const FRAMES_MAX: usize = 240;

/// How often an ingress node is probed. Three failures, their report and the vote then take less than 40 s.
#[doc(hidden)]
pub const INGRESS_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The probers of an ingress node. Three that fail outweigh one that lies, and a node's cost does not grow with the fleet.
pub(crate) const INGRESS_PROBERS: usize = 5;

/// The most addresses of one ingress node: two of each family. It bounds what a node can make others probe.
#[doc(hidden)]
pub const NODE_ADDRESSES_MAX: usize = 4;

/// The most addresses of one name of the ingress. Providers limit the records of a name, and clients try only a few.
pub(crate) const NAME_ADDRESSES_MAX: usize = 64;

/// How often an ingress node looks for its own public addresses, which rarely change.
#[doc(hidden)]
pub const OWN_ADDRESSES_INTERVAL: Duration = Duration::from_mins(1);

/// How long `health.dns_command` may run. A new leader waits as long before its first run, and needs that time anyway to
/// find its predecessor dead.
#[doc(hidden)]
pub const DNS_COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// The pause before a failed `health.dns_command` is repeated with the same addresses. It spares the provider's rate limit.
pub(crate) const DNS_COMMAND_RETRY: Duration = Duration::from_secs(10);
