//! The last hour of a workload: its requests, errors, latency, CPU and memory.
//!
//! - [`history`]: what a node keeps of its own counters, and its part of the page
//! - [`merge`]: the page, from the parts of all nodes

pub(crate) mod history;
pub(crate) mod merge;

use std::time::Duration;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// The time that one point stands for. An hour of them is about as wide as a small chart has pixels.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);

/// The points of a page, with the unfinished one.
pub(crate) const POINTS: usize = 120;

/// How far back the points reach.
pub(crate) const SPAN: Duration = Duration::from_secs(INTERVAL.as_secs() * POINTS as u64);

/// Stands for a latency beyond the last bound of the ingress's histogram.
pub(crate) const LATENCY_BEYOND_MS: u64 = 60_000;

/// The start of the interval that `time` is in. Intervals follow the wall clock, so that all nodes have the same ones.
pub(crate) const fn interval_of(time: WallTime) -> WallTime {
    WallTime(time.0 - time.0 % INTERVAL.as_millis() as u64)
}

/// The page of one workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) now: WallTime,
    /// The node whose placement is picked. Latency is always that of all placements.
    pub(crate) on: Option<String>,
    /// Whether the workload has an HTTP address, or had one within the hour.
    pub(crate) has_http: bool,
    /// One for each interval, the oldest first. The last one is the present.
    pub(crate) points: Vec<Point>,
    /// The nodes that do not answer. The points have what they sent earlier, if anything.
    pub(crate) silent: Vec<String>,
    /// The nodes whose release keeps no history.
    pub(crate) outdated: Vec<String>,
    /// The nodes that were started or reloaded within the hour, and have lost what was before.
    pub(crate) restarted: Vec<String>,
    /// The node that has answered, if it could not ask the others.
    pub(crate) only_from: Option<String>,
}

/// One interval. A value is missing where no node knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    /// When the interval begins.
    pub(crate) at: WallTime,
    pub(crate) requests_per_second: Option<f64>,
    /// Answers with a status of 500 to 599.
    pub(crate) errors_per_second: Option<f64>,
    /// The lowest bound of the histogram within which 95 % of the answers began, or [`LATENCY_BEYOND_MS`].
    pub(crate) latency_ms: Option<u64>,
    /// In hundredths of one core.
    pub(crate) cpu_percent: Option<f64>,
    /// At the end of the interval.
    pub(crate) memory_bytes: Option<u64>,
}
