//! The health check page.

use std::time::Duration;

use postroad_cluster::{health::server::VerdictEvent, vote::Rules};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

pub use self::past::Stretch;
use crate::{
    format::{bytes, duration},
    status::health::{HostReport, IngressName, Moment, ServerHealth},
};

mod past;

/// The health check page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mesh {
    /// When the page was generated.
    pub now: WallTime,
    /// The control node that evaluated the probes. `None` if it did not respond, in which case only the verdicts are
    /// known.
    pub judged_by: Option<String>,
    /// The voting thresholds.
    pub rules: Rules,
    /// All servers, worst first.
    pub servers: Vec<ServerHealth>,
    /// The most recent verdict changes, newest first.
    pub events: Vec<VerdictEvent>,
    /// The history of problems, oldest first. It is only included on request.
    pub past: Vec<Moment>,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<IngressName>,
}

/// Formats a host's metrics for display, and returns a badge if they are stale (MH-24).
#[doc(hidden)]
pub fn describe_host(host: &HostReport) -> (String, Option<String>) {
    let free = bytes(host.figures.memory_free_bytes);
    let all = bytes(host.figures.memory_bytes);
    let badge = host.stale.then(|| format!("stale: {} old", duration(Duration::from_millis(host.age_ms))));
    let load = f64::from(host.figures.load_percent) / 100.0;
    (format!("load {load:.2} per core, {free} of {all} memory free"), badge)
}

/// Like [`describe_host`], but returns a single line.
#[doc(hidden)]
pub fn host_line(host: &HostReport) -> String {
    match describe_host(host) {
        (figures, Some(badge)) => format!("{figures} [{badge}]"),
        (figures, None) => figures,
    }
}
