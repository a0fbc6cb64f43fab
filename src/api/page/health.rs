//! The page of health checks.

use postroad_cluster::{health::server::VerdictEvent, vote::Rules};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

pub use self::past::Stretch;
use crate::status::health::{Moment, ServerHealth};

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
}
