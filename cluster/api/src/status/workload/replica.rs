//! The status of one replica.

use std::{fmt, time::Duration};

use postroad_cluster::workload::{
    lease::keeper::Phase,
    report::{STRANGER, ServiceReport},
    view::{KillReason, ReplicaUsage},
};
use postroad_core::time::{MonotonicTime, WallTime};
use serde::{Deserialize, Serialize};

/// The reason why a replica that is no longer wanted receives no connections. This text must not change, because
/// commands of release 0.3.0 match it.
#[doc(hidden)]
pub const ABOUT_TO_STOP: &str = "it is about to stop";

/// The start of the failure of a program that could not be executed. Released nodes report this cause only as text.
#[doc(hidden)]
pub const NOT_EXECUTED: &str = "could not run ";

/// A running replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The name of its node.
    pub node: String,
    pub epoch: u64,
    pub since: WallTime,
    /// The strict mode guarantee that its host cannot provide, if there is one.
    pub gap: Option<String>,
    /// Why it does not count as healthy, if it does not.
    pub obstacle: Option<String>,
    /// Whether it runs an earlier version of the workload and is due to be replaced.
    pub is_old: bool,
    /// Its resource usage on the host.
    pub usage: ReplicaUsage,
    /// The revision that it runs. This is unknown once its node has been told to replace it.
    #[serde(default)]
    pub revision: Option<u32>,
    /// Why its latest health check failed, if it did.
    #[serde(default)]
    pub failed_check: Option<String>,
    /// The log index of the latest reload that requires no further action from this replica.
    #[serde(default)]
    pub reloaded: u64,
    /// The progress of its successor while a deployment's old slot or a service's old container still receives the
    /// connections.
    #[serde(default)]
    pub next_slot: Option<String>,
    /// Whether its latest health check got a redirect, which passes the check but proves little.
    #[serde(default)]
    pub is_check_redirected: bool,
    /// The services of a Compose project.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceReport>,
}

impl ReplicaStatus {
    /// Returns whether the replica is stopping or about to be stopped.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        // Released nodes report this only as text, so the text is part of the protocol.
        self.obstacle.as_deref() == Some(ABOUT_TO_STOP)
    }

    /// Returns why its latest check failed, if the cause was another program holding its port.
    #[doc(hidden)]
    #[must_use]
    pub fn port_conflict(&self) -> Option<&str> {
        // Released nodes report this cause only as text, so the prefix is part of the protocol.
        self.failed_check.as_deref().filter(|why| why.starts_with(STRANGER))
    }
}

/// A planned stop that ended in a kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopKill {
    /// How long the replica was given to stop.
    pub after: Duration,
    /// Whether that was the full stop timeout. If not, the replica's deadline came first.
    pub is_timeout: bool,
}

impl StopKill {
    /// Returns the kill if this change in the keeper's phase ended a planned stop by killing the replica.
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
