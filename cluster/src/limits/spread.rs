//! Limits for spreading the connections between two nodes over circuits and relays, and for backing off from relays
//! that reject them.

use core::time::Duration;

/// Maximum number of relays that a link's new connections are spread over (RP-10). Each relay requires a separate
/// circuit between the two nodes.
pub const SPREAD_MAX: u8 = 8;

/// Maximum number of circuits between two nodes, one for each relay that takes their new connections.
pub const CIRCUITS_OF_A_PAIR_MAX: usize = SPREAD_MAX as usize;

/// Maximum number of circuits that a node accepts from one peer. This is twice the normal maximum, because a restarted
/// peer opens new circuits before the old circuits close.
pub const CIRCUITS_TAKEN_MAX: usize = 2 * CIRCUITS_OF_A_PAIR_MAX;

/// Maximum number of channels that one circuit requests. With 8 circuits, this adds up to the limit of 64 channels per
/// pair of nodes.
pub const CHANNELS_OF_A_CIRCUIT_MAX: usize = 8;

/// Default number of relays that receive a link's new connections (RP-10).
pub const SPREAD_DEFAULT: u8 = 2;

/// The circuits between two nodes take turns accepting new flows if a flow has ended within this time. Flows that are
/// further apart would not share packets anyway.
pub const TURNS_WITHIN: Duration = Duration::from_millis(2);

/// Length of one circuit's turn. This is much longer than a short flow, and too short to be visible in a relay's load.
pub const TURN_DURATION: Duration = Duration::from_millis(100);

/// Maximum number of flows by which a circuit may get ahead of another circuit during its turn, so that a burst of
/// long-lived flows is still spread.
pub const TURN_FLOWS_AHEAD_MAX: u64 = 16;

/// Relays whose round-trip time is within this percentage of the nearest relay count as equally near (RP-12).
pub const PRIMARY_PERCENT: u32 = 20;

/// Relays whose round-trip time is within this margin of the nearest relay count as equally near (RP-12).
pub const PRIMARY_DURATION: Duration = Duration::from_millis(3);

/// Interval at which the dialling end checks which relays should take a pair's new connections, while conditions are
/// changing.
pub const SPREAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of consecutive checks that must agree before new connections move to other relays, so that a flapping relay
/// does not cause new circuits.
pub const SPREAD_CHECKS_STABLE: u32 = 3;

/// How many of a pair's most recent rebalancing moves `explain` shows. Automatic rebalancing moves a circuit at most
/// every 30 s, and far less often if a relay is unstable.
#[doc(hidden)]
pub const REBALANCES_KEPT_MAX: usize = 16;

/// How long a new assignment must be stable before it replaces a working relay (RP-16). A relay that failed must work
/// for the same time before it is assigned again.
pub const REBALANCE_AFTER: Duration = Duration::from_secs(30);

/// Maximum rebalancing delay, which doubles each time the relay fails or the move is deferred. A failed move is also
/// retried after this time (RP-17).
pub const REBALANCE_RETRY_MAX: Duration = Duration::from_mins(5);

/// Maximum number of relays that a node probes concurrently for moves, so that rebalancing many pairs does not cause a
/// burst (RP-16).
pub const REBALANCE_PROBES_MAX: usize = 2;

/// How long a relay must work after its backoff before its failure count is reset. Less frequent failures cause very
/// few moves.
pub const PROBATION_FORGOTTEN_AFTER: Duration = Duration::from_hours(1);

/// Initial delay before a circuit is reopened for a relay that did not open its channel.
pub const SPREAD_RETRY_MIN: Duration = Duration::from_secs(2);

/// Maximum delay before a circuit is reopened for a relay that did not open its channel. In the meantime, another
/// circuit takes the flows.
pub const SPREAD_RETRY_MAX: Duration = Duration::from_mins(1);

/// How long a circuit that is not needed for any relay stays open without flows. This is longer than most gaps between
/// two flows.
pub const CIRCUIT_IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeout for the other end to confirm that a circuit is closing. The circuit has no flows at that point, so it does
/// not wait for a lost path to recover.
pub const CIRCUIT_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Initial time for which a relay that rejected a link's tunnel is tried last for that link (RP-21).
pub const RELAY_BACKOFF_MIN: Duration = Duration::from_secs(30);

/// Maximum time for which a relay that keeps rejecting a link's tunnels is tried last (RP-21).
pub const RELAY_BACKOFF_MAX: Duration = Duration::from_mins(5);

/// Interval at which a relay that rejects tunnels is still tried for each link, so that service resumes soon after it
/// admits them again (RP-21).
pub const RELAY_BACKOFF_RETRY: Duration = Duration::from_secs(1);

/// Interval at which a node logs that a relay is still rejecting tunnels (RP-22).
pub const RELAY_BACKOFF_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Maximum number of rejections that are tracked, by relay and link. This allows 16 relays with 256 links each.
pub const RELAY_BACKOFFS_MAX: usize = 4_096;

/// Maximum number of circuits on which one flow is tried. The next circuit is tried only if the previous circuit
/// reported that it made no connection.
pub const OPEN_ATTEMPTS_MAX: usize = CIRCUITS_OF_A_PAIR_MAX;
