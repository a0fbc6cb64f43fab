//! The state of one replica.

use std::{fmt, time::Duration};

use postroad_cluster::workload::{
    lease::keeper::Phase,
    report::{STRANGER, ServiceReport},
    view::{KillReason, ReplicaUsage},
};
use postroad_core::time::{MonotonicTime, WallTime};
use serde::{Deserialize, Serialize};

/// Why a replica that is not wanted gets no connections. Commands of release 0.3.0 recognise these words, so they stay.
#[doc(hidden)]
pub const ABOUT_TO_STOP: &str = "it is about to stop";

/// A replica that runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The name of its node.
    pub node: String,
    pub epoch: u64,
    pub since: WallTime,
    /// What its host cannot promise of it.
    pub gap: Option<String>,
    /// Why it does not count as healthy, if so.
    pub obstacle: Option<String>,
    /// Whether it runs what the workload did before, and is to be replaced.
    pub is_old: bool,
    /// What it uses of its host.
    pub usage: ReplicaUsage,
    /// The revision that it runs. That is unknown once its node has been told to replace it.
    #[serde(default)]
    pub revision: Option<u32>,
    /// Why its latest health check failed, if it did.
    #[serde(default)]
    pub failed_check: Option<String>,
    /// The index of the log entry of the latest reload that needs nothing more from this replica.
    #[serde(default)]
    pub reloaded: u64,
    /// How far its successor has come, while a deployment's old slot or a service's old container gets the connections.
    #[serde(default)]
    pub next_slot: Option<String>,
    /// Whether its latest health check was answered with a redirect, which passes and says little.
    #[serde(default)]
    pub is_check_redirected: bool,
    /// The services of a Compose project.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceReport>,
}

impl ReplicaStatus {
    /// Whether it is being stopped, or is going to be.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.obstacle.as_deref() == Some(ABOUT_TO_STOP)
    }

    /// Why its latest check failed, if that was because another program holds its port.
    #[doc(hidden)]
    #[must_use]
    pub fn port_conflict(&self) -> Option<&str> {
        self.failed_check.as_deref().filter(|why| why.starts_with(STRANGER))
    }
}

/// A planned stop that ended in a kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopKill {
    /// How long the replica had.
    pub after: Duration,
    /// Whether that was its whole stop timeout. Otherwise its deadline came first.
    pub is_timeout: bool,
}

impl StopKill {
    /// The kill that a keeper has decided on by this change of its phase, if that ended a planned stop.
    #[must_use]
    pub fn of(before: Phase, after: Phase, now: MonotonicTime) -> Option<Self> {
        let Phase::Stopping { since, by } = before else { return None };
        (after == Phase::Killing).then(|| Self { after: now.min(by).duration_since(since), is_timeout: now >= by })
    }
}

impl fmt::Display for StopKill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&KillReason { after: self.after, is_timeout: self.is_timeout }, f)
    }
}
