//! The status of sent and pending alerts, and the result of an alert test.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::alert::message::{AlertKind, Integration, Problem};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// All alerts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alerts {
    /// When the response was generated.
    pub now: WallTime,
    /// The open alerts, worst first.
    pub open: Vec<AlertDetails>,
    /// Alert messages that some integration has not delivered yet, oldest first.
    pub waiting: Vec<Waiting>,
    /// The number of dropped alert messages that have not been reported in a later message yet.
    pub lost: u32,
    /// Problems that have no alert because too many alerts are open. Empty if the leader did not respond.
    #[serde(default)]
    pub omitted: Vec<OmittedProblems>,
    /// The last delivery error of each integration. Empty if the leader did not respond.
    pub failures: BTreeMap<Integration, String>,
    /// The integrations that are configured on the leader. `None` if the leader did not respond.
    pub integrations: Option<BTreeSet<Integration>>,
}

/// A problem for which a notification has been sent or is pending.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertDetails {
    /// The problem as it was at the time of the notification.
    pub problem: Problem,
    /// When the notification was sent. `None` while the alert message is pending.
    pub notified: Option<WallTime>,
    /// The node that sent the notification.
    pub by: Option<String>,
    /// Whether the problem is gone. The alert is resolved if the problem does not recur within the grace period.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_clearing: bool,
}

/// Problems that have no alert because too many alerts are open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedProblems {
    /// The only node that reports these problems. `None` for cluster-wide problems.
    pub node: Option<String>,
    pub count: usize,
}

/// An alert message that some integration has not delivered yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// The message ID.
    pub id: u64,
    pub kind: AlertKind,
    /// When the message was created.
    pub at: WallTime,
    /// The number of problems that the message covers.
    pub count: u32,
}

/// The result of testing one integration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestResult {
    pub integration: Integration,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    /// Why it failed, if it did.
    pub error: Option<String>,
}
