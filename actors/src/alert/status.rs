//! Builds the alert status for users: open alerts, notification times and delivery failures.

use std::collections::{BTreeMap, BTreeSet};

pub use postroad_api::status::alert::{AlertDetails, Alerts, OmittedProblems, TestResult, Waiting};
use postroad_cluster::{
    alert::{message::Integration, notifier::Notifier, record::OpenAlert},
    id::NodeId,
    state::ClusterState,
};
use postroad_core::{collect::StableSort, time::WallTime};

/// The state of the alerts on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertSummary {
    /// The integrations that are configured; on control nodes.
    pub integrations: BTreeSet<Integration>,
    /// Why the last attempt failed, by integration.
    pub failures: BTreeMap<Integration, String>,
}

/// The prefix of the reason for a deliberately withheld heartbeat. The missing heartbeat is the alert, so this is not a
/// failure. The released `Event::HeartbeatDone` carries only text, so the prefix is what identifies this case.
pub(super) const HEARTBEAT_WITHHELD: &str = "this node cannot confirm that the cluster is working";

/// Why the last attempt failed, by integration.
pub(super) fn failures(notifier: &Notifier) -> BTreeMap<Integration, String> {
    let messages =
        notifier.deliveries.queues().filter_map(|(integration, queue)| Some((integration, queue.error.clone()?)));
    let heartbeat = notifier.heartbeat_error.clone().filter(|error| !error.starts_with(HEARTBEAT_WITHHELD));
    messages.chain(heartbeat.map(|error| (Integration::Heartbeat, error))).collect()
}

pub(super) fn alerts(state: &ClusterState, notifier: Option<&Notifier>, now: WallTime) -> Alerts {
    let name = |node: NodeId| state.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.to_string());
    let details = |open: &OpenAlert| AlertDetails {
        problem: open.problem.clone(),
        notified: open.notified.map(|(at, _)| at),
        by: open.notified.map(|(_, by)| name(by)),
        is_clearing: notifier.is_some_and(|notifier| notifier.is_clearing(&open.problem)),
    };
    let records = &state.alerts;
    let mut open: Vec<AlertDetails> = records.open.values().map(details).collect();
    open.stable_sort_by_key(|open| (std::cmp::Reverse(open.problem.severity), open.problem.since));
    let waiting = records.outbox.iter().map(|(id, message)| Waiting {
        id: id.0,
        kind: message.kind,
        at: message.at,
        count: message.count,
    });
    let omitted = notifier.map_or_default(Notifier::omitted).into_iter();
    Alerts {
        now,
        open,
        waiting: waiting.collect(),
        lost: records.lost,
        omitted: omitted.map(|(node, count)| OmittedProblems { node, count }).collect(),
        failures: notifier.map_or_default(failures),
        integrations: notifier.map(|notifier| notifier.integrations.clone()),
    }
}
