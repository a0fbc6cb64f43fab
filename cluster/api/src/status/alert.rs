//! The alerts that were sent or wait, and the result of a test.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::alert::message::{AlertKind, Integration, Problem};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// All alerts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alerts {
    /// The time of the answer.
    pub now: WallTime,
    /// The open ones, the worst first.
    pub open: Vec<AlertDetails>,
    /// Alert messages that some integration has not delivered yet, oldest first.
    pub waiting: Vec<Waiting>,
    /// Alert messages that were given up, since the last one that reported this.
    pub lost: u32,
    /// Problems without an alert, since too many are open; nothing where the leader did not answer.
    #[serde(default)]
    pub omitted: Vec<OmittedProblems>,
    /// Why the last attempt failed, by integration; nothing where the leader did not answer.
    pub failures: BTreeMap<Integration, String>,
    /// The integrations of the node that leads; nothing where it did not answer.
    pub integrations: Option<BTreeSet<Integration>>,
}

/// A problem of which people were notified, or are about to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertDetails {
    /// The problem as it was then.
    pub problem: Problem,
    /// When that was; nothing while the alert message waits.
    pub notified: Option<WallTime>,
    /// The node that has notified them.
    pub by: Option<String>,
}

/// Problems without an alert, since too many are open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedProblems {
    /// The node that alone reports them; nothing for those that are known of the fleet.
    pub node: Option<String>,
    pub count: usize,
}

/// An alert message that some integration has not delivered yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// Its number.
    pub id: u64,
    pub kind: AlertKind,
    /// When it was made.
    pub at: WallTime,
    /// How many problems it is about.
    pub count: u32,
}

/// The result of a test of one integration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestResult {
    pub integration: Integration,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    /// Why it failed, if it did.
    pub error: Option<String>,
}
