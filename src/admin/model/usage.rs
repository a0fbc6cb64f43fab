//! The model for a workload's usage charts: requests, errors, latency, CPU and memory over the last hour.
//!
//! - [`history`]: each node's history of its own counters, and the usage report built from it
//! - [`merge`]: combines the reports from all nodes into the page

pub(crate) mod history;
pub(crate) mod merge;

use std::time::Duration;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// The time covered by one point. An hour then has about as many points as a small chart has pixels.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);

/// The number of points on a page, including the incomplete current point.
pub(crate) const POINTS: usize = 120;

/// The total time covered by the points.
pub(crate) const SPAN: Duration = Duration::from_secs(INTERVAL.as_secs() * POINTS as u64);

/// The placeholder for a latency above the last bound of the ingress's histogram.
pub(crate) const LATENCY_BEYOND_MS: u64 = 60_000;

/// The start of the interval that contains `time`. Intervals are aligned to the wall clock, so all nodes agree on them.
pub(crate) const fn interval_of(time: WallTime) -> WallTime {
    WallTime(time.0 - time.0 % INTERVAL.as_millis() as u64)
}

/// The usage page for one workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) now: WallTime,
    /// The selected node, if any. Latency always covers all placements.
    pub(crate) on: Option<String>,
    /// Whether the workload has an HTTP address, or had one in the last hour.
    pub(crate) has_http: bool,
    /// One point per interval, oldest first. The last point is the current value.
    pub(crate) points: Vec<Point>,
    /// The nodes that are not responding. The points include any data that they sent earlier.
    pub(crate) silent: Vec<String>,
    /// The nodes whose release keeps no history.
    pub(crate) outdated: Vec<String>,
    /// The nodes that started or reloaded in the last hour, and lost their earlier history.
    pub(crate) restarted: Vec<String>,
    /// The responding node, if it could not query the others.
    pub(crate) only_from: Option<String>,
}

/// One interval. A value is `None` if no node has data for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    /// The start of the interval.
    pub(crate) at: WallTime,
    pub(crate) requests_per_second: Option<f64>,
    /// The rate of 5xx responses.
    pub(crate) errors_per_second: Option<f64>,
    /// The p95 time to the start of a response, as the lowest histogram bound that covers it, or [`LATENCY_BEYOND_MS`].
    pub(crate) latency_ms: Option<u64>,
    /// CPU usage as a percentage of one core.
    pub(crate) cpu_percent: Option<f64>,
    /// Memory usage at the end of the interval.
    pub(crate) memory_bytes: Option<u64>,
}
