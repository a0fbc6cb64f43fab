//! The update order in a node's snapshot, and the node's report on its binary and its progress.

use core::time::Duration;
use std::collections::BTreeSet;

use postroad_core::{
    codec::{Message, Since},
    level::Level,
};
use serde::{Deserialize, Serialize};

use super::{
    limits::{RESTARTS_MIN, RESTARTS_QUIET_MIN, RESTARTS_WINDOW},
    record::{Phase, Run},
};
use crate::{
    archive::Archive,
    id::{NodeId, Version},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateView {
    /// Whether a run is in progress anywhere in the cluster.
    pub is_active: bool,
    /// Set only while it is this node's turn.
    pub order: Option<Box<Order>>,
    /// While a relay rejoins, the leader waits for reports that were made after this entry.
    pub report_after: Option<Version>,
}

impl Message for UpdateView {
    const NAME: &'static str = "view of updates";
    const SINCE: Level = Level(2);
}

impl UpdateView {
    pub(super) fn for_node(run: &Run, node: NodeId) -> Self {
        let step = run.steps.get(&node).filter(|step| step.phase.is_under_way());
        let order = step.map(|step| Order {
            attempt: step.attempt,
            version: run.goal(step).to_owned(),
            archives: (!run.is_restore).then(|| run.target.archives.clone()),
            replaces: step.phase.is_committed() || step.phase == Phase::Observing,
            force: run.options.force,
        });
        let rejoining = run.steps.values().filter(|step| step.phase == Phase::Rejoining);
        let report_after = rejoining.map(|step| step.entry).max();
        Self { is_active: run.is_active(), order: order.map(Box::new), report_after }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub attempt: Version,
    /// The version that the node should run.
    pub version: String,
    /// The archives of that version. If `None`, the node rolls back to its previous binary.
    pub archives: Option<Vec<Archive>>,
    /// Whether the node should replace its binary now. Until then, it only prepares.
    pub replaces: bool,
    pub force: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateReport {
    /// `None` if the node cannot install releases.
    pub program: Option<Program>,
    /// The attempt that the node's order belongs to, and the node's progress.
    pub progress: Option<(Version, Progress)>,
    /// The number of flows that a handover would reset, because the release at their other end cannot keep them open.
    pub flows_without_handover: u64,
    #[serde(default, with = "Since::<3>")]
    pub restarts: Option<Restarts>,
}

/// Recent worker exits on a node that were not part of a handover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// The number of exits within [`RESTARTS_WINDOW`].
    pub count: u32,
    /// How long ago the last worker exited. `reason` says why.
    pub age: Duration,
    pub reason: String,
}

impl Restarts {
    /// Summarizes the ages of worker exits. Returns `None` if none is recent, or if a crash loop has ended.
    ///
    /// A loop has ended once the worker has run for twice the longest interval between the exits, and for at least
    /// three minutes. The status thus recovers soon after a short burst, and does not flap between slow crashes.
    #[must_use]
    pub fn of(ages: impl Iterator<Item = Duration>, reason: String) -> Option<Self> {
        let mut ages: Vec<Duration> = ages.filter(|age| *age < RESTARTS_WINDOW).collect();
        ages.sort_unstable();
        let count = ages.len() as u32;
        let age = *ages.first()?;
        let longest_interval = ages.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or_default();
        let has_ended = count >= RESTARTS_MIN && age >= RESTARTS_QUIET_MIN.max(2 * longest_interval);
        (!has_ended).then_some(Self { count, age, reason })
    }
}

impl Message for UpdateReport {
    const NAME: &'static str = "report of updates";
    const SINCE: Level = Level(2);
}

/// The binary that a node runs, and the architecture and keys that determine which archives it accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub version: String,
    pub architecture: String,
    /// The ids of the keys that the node trusts.
    pub keys: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    Preparing,
    Prepared,
    Replacing,
    /// The ordered version runs and is healthy.
    Replaced,
    /// The previous binary is still running or was restored, for this reason.
    Failed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_loop_is_reported_until_the_worker_has_outlasted_it() {
        for (ages, expected) in [
            (&[][..], None),
            (&[900], None),
            (&[600, 601], Some(2)),
            (&[181, 179, 180], Some(3)),
            (&[182, 180, 181], None),
            (&[300, 500, 700], Some(3)),
            (&[400, 600, 800], None),
            (&[0, 400, 401, 402], Some(4)),
        ] {
            let restarts = Restarts::of(ages.iter().copied().map(Duration::from_secs), String::new());
            assert_eq!(restarts.map(|restarts| restarts.count), expected, "{ages:?}");
        }
    }
}
