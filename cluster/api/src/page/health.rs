//! The page of health checks.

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

/// The page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mesh {
    /// The time of the page.
    pub now: WallTime,
    /// The control node that has judged; nothing where it did not answer, and only verdicts are known.
    pub judged_by: Option<String>,
    /// The thresholds of the vote.
    pub rules: Rules,
    /// Every server, the worst first.
    pub servers: Vec<ServerHealth>,
    /// The last changes of verdicts, newest first.
    pub events: Vec<VerdictEvent>,
    /// What was wrong at earlier moments, oldest first; where it was asked for.
    pub past: Vec<Moment>,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<IngressName>,
}

/// A host's figures for people, and the badge of stale ones (MH-24).
#[doc(hidden)]
pub fn describe_host(host: &HostReport) -> (String, Option<String>) {
    let free = bytes(host.figures.memory_free_bytes);
    let all = bytes(host.figures.memory_bytes);
    let badge = host.stale.then(|| format!("stale: {} old", duration(Duration::from_millis(host.age_ms))));
    (format!("load {} %, {free} of {all} memory free", host.figures.load_percent), badge)
}

/// The same as one line.
#[doc(hidden)]
pub fn host_line(host: &HostReport) -> String {
    match describe_host(host) {
        (figures, Some(badge)) => format!("{figures} [{badge}]"),
        (figures, None) => figures,
    }
}
