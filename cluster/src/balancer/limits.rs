//! The limits for the database balancer, and the reasons for them.

use core::{ops::RangeInclusive, time::Duration};

/// Allowed range of the probe interval for a database node, in milliseconds. A shorter interval would put load on the
/// databases, and a longer interval would delay every failover by over a minute.
pub const PERIOD_MS: RangeInclusive<u64> = 100..=60_000;

/// A probe starts early by the period divided by this number, so that its result arrives within the period even if the
/// timer is late (DB-20).
pub const PROBE_EARLY_SHARE: u32 = 50;

/// Number of probes that reuse a connection before a new connection is opened. A login costs more than a query, but a
/// server that refuses new clients may still serve existing connections.
pub const PROBES_PER_CONNECTION: u32 = 5;

/// Range of the backoff after a database node rejects a login. The backoff is half the time since the first rejection,
/// so a persistent failure adds only 12 lines per hour to the server's log.
pub const LOGIN_PAUSE: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_mins(5);

/// A probe's DNS lookup gets the probe timeout divided by this number. After that, the probe uses the last known
/// addresses.
pub const LOOKUP_WAIT_SHARE: u32 = 10;

/// How long the balancer waits for a PostgreSQL client's first bytes, to detect a cancel request. Clients send them
/// immediately. A slower client is routed like any other.
pub const FIRST_MESSAGE_WAIT: Duration = Duration::from_millis(500);

/// Allowed range of the database probe timeout, in milliseconds. A busy server would miss a shorter timeout, and a
/// longer timeout proves nothing.
pub const TIMEOUT_MS: RangeInclusive<u64> = 50..=60_000;

/// Allowed range for the number of consecutive failed probes after which a database node is excluded.
pub const UNHEALTHY_AFTER: RangeInclusive<u64> = 1..=100;

/// Allowed range for the limit on a read replica's lag, in bytes. 0 means no limit.
pub const LAG_BYTES: RangeInclusive<u64> = 0..=1 << 50;

/// Allowed range for the limit on a read replica's lag, in seconds. 0 means no limit. The history of log positions
/// covers the same period.
pub const LAG_SECONDS: RangeInclusive<u64> = 0..=86_400;

/// Allowed range for the weight of an active session relative to an open connection, when reads are balanced.
pub const ACTIVE_WEIGHT: RangeInclusive<u64> = 0..=1_000;

/// Allowed range for the number of connections to a database node that reads must leave free.
pub const CONNECTION_RESERVE: RangeInclusive<u64> = 0..=10_000;

/// Maximum number of database nodes per balancer. Each database node needs a probe and a connection.
pub const NODES_MAX: usize = 64;

/// Maximum number of database balancers in a cluster. Each database cluster needs one balancer.
pub const BALANCERS_MAX: usize = 64;

/// Maximum number of database nodes across all balancers, so that the cluster state fits in one message.
pub const BALANCER_DATABASES_MAX: usize = 512;

/// Maximum number of nodes that run one database balancer. A typical setup uses two nodes, or every application host.
pub const BALANCER_RUNNERS_MAX: usize = 32;

/// Maximum number of database balancers per node. Each balancer needs its own ports, probes and file descriptors.
pub const BALANCERS_PER_NODE_MAX: usize = 8;

/// Maximum length of a balancer error in a node's report, in characters.
pub const ERROR_CHARACTERS_MAX: usize = 300;

/// Maximum length of a database node's ID, in bytes. PostgreSQL truncates names to this length.
pub const NODE_ID_BYTES_MAX: usize = 63;

/// Maximum length of the stored error for a database probe, in characters.
pub const PROBE_ERROR_CHARACTERS_MAX: usize = 300;

/// Maximum number of read replicas that are read from a primary's list. This allows for the balancer's nodes and as
/// many other replicas, such as backups.
pub const REPLICAS_MAX: usize = 2 * NODES_MAX;

/// Maximum number of a primary's log positions that are kept. Above this, every second position is dropped.
pub const POSITIONS_MAX: usize = 1_024;

/// Timeout for connecting to a database node, after which the next node is tried or the client is rejected. This allows
/// for one lost packet, which is retransmitted after a second.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Maximum number of database nodes that are tried for one client connection.
pub const CONNECT_TRIES_MAX: usize = 4;

/// Delay after a failure to accept a connection. It prevents a busy loop, and is too short for clients to notice.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often a balancer logs that it is out of connection slots or file descriptors.
pub const SHORTAGE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long a starting balancer leaves clients in its backlog while it waits for every database node to be probed.
/// After this time, the balancer rejects clients with an error until it has identified the primary.
pub const FIRST_DECISION_WAIT: Duration = Duration::from_secs(2);

/// Maximum duration of a handover after which a balancer still trusts its predecessor's choice of primary. This equals
/// the default probe interval. After a longer reload, write connections wait until every database node has been probed.
pub const HANDOVER_TRUSTED_FOR: Duration = Duration::from_secs(1);

/// How long Patroni's session may be idle before Patroni counts as hung. By default, Patroni runs a query every 10 s,
/// and its lock expires no sooner than 20 s after the last query.
pub const PATRONI_IDLE_MAX: Duration = Duration::from_secs(15);

/// The default port of Patroni's REST API, where a probe looks if `monitor.patroni_port` is unset.
pub const PATRONI_PORT_DEFAULT: u16 = 8008;

/// How long a probe waits before it looks for Patroni's REST API again. A firewall that drops the attempt delays that
/// probe's result by half of its timeout.
pub const PATRONI_SEARCH_INTERVAL: Duration = Duration::from_mins(1);
