//! Limits for the media table, its agent and its balancers.

use core::{ops::RangeInclusive, time::Duration};

/// The Media over QUIC drafts that balancers support, in order of preference.
pub const DRAFTS: [u8; 2] = [22, 18];

/// Maximum number of media relays in the media table. A client that lists namespaces needs a session with every relay.
pub const RELAYS_MAX: usize = 32;

/// Maximum number of balancers in the media table. Each balancer pings every media relay.
pub const BALANCERS_MAX: usize = 128;

/// Maximum number of pins in the media table, which is sent to every balancer with each confirmation.
pub const PINS_MAX: usize = 256;

/// Maximum number of fields in a namespace, as defined by the protocol.
pub const FIELDS_MAX: usize = 32;

/// Maximum length of a namespace in the media table or in a report, in bytes. Longer namespaces are placed by their
/// hash and are not listed.
pub const NAMESPACE_BYTES_MAX: usize = 128;

/// Maximum number of namespaces that a balancer reports, so that the report stays within the size limit. It reports the
/// namespaces with the most subscriptions.
pub const NAMESPACES_REPORTED_MAX: usize = 64;

/// Allowed range for the maximum age of a balancer's media table, in seconds. With a lower value, viewers would be
/// rejected during every leader election.
pub const MAX_AGE_SECONDS: RangeInclusive<u32> = 15..=86_400;

/// How many times the leader confirms the media table within its maximum age, so that a confirmation that is delayed by
/// an election still arrives in time.
pub const CONFIRMATIONS_PER_MAX_AGE: u32 = 4;

/// How many times a media balancer reports within the table's maximum age. The age is measured from the report that a
/// confirmation responds to.
pub const REPORTS_PER_MAX_AGE: u32 = 6;

/// Allowed range for the limit on a media relay's load, as a percentage of the average. With a limit close to 100, a
/// namespace would be moved for every few viewers.
pub const LOAD_MAX_PERCENT: RangeInclusive<u32> = 105..=10_000;

/// A media relay with fewer subscriptions than this is never considered overloaded, because every move of a namespace
/// is a risk.
pub const LOAD_MIN: u64 = 100;

/// Maximum number of namespaces that are moved off their media relay because of load. The largest namespaces are moved,
/// so a few are enough.
pub const OVERFLOW_MAX: usize = 64;

/// Maximum number of namespaces that one confirmation of the media table moves because of load.
pub const OVERFLOW_MOVES_MAX: usize = 8;

/// Number of published media tables that are kept and can be restored.
pub const TABLES_KEPT: usize = 16;

/// Number of automatic versions that are kept in the media table's history. They are counted separately, so that they
/// do not push out published tables.
pub const FINDINGS_KEPT: usize = 32;

/// How often the leader evaluates the reports of media balancers. Reports of the same incident result in one version.
pub const AGENT_TICK: Duration = Duration::from_millis(250);

/// Maximum number of early confirmations of the media table per minute. Each sends a snapshot to every node, and a
/// balancer may be compromised.
pub const EARLY_CONFIRMATIONS_MAX: u32 = 20;

/// How long a media relay that was down must keep responding before it gets its namespaces back.
pub const RETURN_AFTER: Duration = Duration::from_secs(5);

/// Number of subgroups per subscription whose media relay is tracked, so that they are not sent again after a move.
pub const SUBGROUPS_REMEMBERED: usize = 128;
