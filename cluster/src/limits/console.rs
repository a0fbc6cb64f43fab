//! Limits for the console, traces and configuration.

use core::time::Duration;

/// Maximum size of a configuration file. A complete configuration is about 3 KiB, so a file above the limit was
/// specified by mistake.
pub const CONFIG_BYTES_MAX: u64 = 256 << 10;

/// Maximum number of configuration errors that are shown at once.
pub const CONFIG_ERRORS_MAX: usize = 20;

/// Timeout for a node to send a console page to another node, so that a fleet-wide view does not wait for nodes that
/// are down.
pub const PAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of concurrent console requests from one control node to other nodes. This is enough for a few
/// browsers.
pub const PAGE_REQUESTS_MAX: usize = 32;

/// Maximum number of console pages that one node fetches concurrently through a control node. Additional pages wait. A
/// fleet-wide page queries eight nodes at once, so a quarter of [`PAGE_REQUESTS_MAX`] stays free.
pub const PAGES_PER_NODE_MAX: usize = 3;

/// Maximum number of Raft entries for which a control node keeps a trace. A trace is needed only for a few seconds,
/// until the nodes have fetched the resulting snapshots.
pub const TRACED_ENTRIES_MAX: usize = 256;

/// Maximum number of steps that a node reports for one trace, counted from the start.
pub const TRACE_SHOWN_MAX: usize = 500;

/// Maximum number of steps that a console page shows for one trace. This is enough for full reports from eight nodes.
pub const TRACE_PAGE_STEPS_MAX: usize = 8 * TRACE_SHOWN_MAX;

/// Maximum size of one node's part of a fleet-wide console page. 256 circuits with 8 channels each take about 400 KiB,
/// and the whole page must fit in one message.
pub const PAGE_PART_BYTES_MAX: usize = 1 << 20;

/// Timeout for an action that was requested from another node's console.
pub const REMOTE_ACTION_TIMEOUT: Duration = Duration::from_secs(3);
