//! Applies actions to the alert records. Every action is idempotent, so successive leaders may propose the same action.

use std::collections::BTreeMap;

use postroad_core::collect::StableSort;

use super::{
    limits::{ALERT_PROBLEMS_MAX, OPEN_MAX, OPEN_PER_NODE_MAX, OUTBOX_MAX},
    message::{AlertItem, AlertKind, AlertMessage, Problem},
    record::{AlertRecords, OpenAlert},
};
use crate::{
    capability::{ClusterInfo, Entry, holds},
    id::{NodeId, Version},
};

/// Opens alerts for problems that are new or more severe than last reported. Returns whether there were any.
pub(super) fn begin(records: &mut AlertRecords, entry: Entry, problems: Vec<Problem>) -> bool {
    let items = open(&mut records.open, entry.version, problems);
    notify(records, entry, AlertKind::Begin, items)
}

/// Opens alerts for problems that are new or more severe than last reported, as far as the limits allow.
pub(super) fn open(
    alerts: &mut BTreeMap<String, OpenAlert>,
    message: Version,
    problems: Vec<Problem>,
) -> Vec<AlertItem> {
    let mut items = Vec::new();
    for problem in problems.into_iter().filter(Problem::is_bounded) {
        let key = problem.key();
        let was = alerts.get(&key).map(|open| open.problem.severity);
        if was.is_some_and(|was| was >= problem.severity) || (was.is_none() && !evict_excess(alerts, &problem)) {
            continue;
        }
        alerts.insert(key, OpenAlert { problem: problem.clone(), message, notified: None });
        items.push(AlertItem { problem, was });
    }
    items
}

/// Returns whether an alert for `problem` fits within the limits. At a limit, the least severe alert is evicted if it
/// is less severe than `problem`, so that many harmless problems cannot hide a serious one. If the reporting node is at
/// its own limit, only that node's alerts can be evicted.
fn evict_excess(alerts: &mut BTreeMap<String, OpenAlert>, problem: &Problem) -> bool {
    let reporter = problem.reporter();
    let has_same_reporter = |open: &OpenAlert| reporter.is_some() && open.problem.reporter() == reporter;
    let is_node_full = alerts.values().filter(|open| has_same_reporter(open)).count() >= OPEN_PER_NODE_MAX;
    if !is_node_full && alerts.len() < OPEN_MAX {
        return true;
    }
    let eviction_candidates = alerts.iter().filter(|(_, open)| !is_node_full || has_same_reporter(open));
    let least_severe = eviction_candidates.min_by_key(|(_, open)| open.problem.severity);
    let Some((key, _)) = least_severe.filter(|(_, open)| open.problem.severity < problem.severity) else {
        return false;
    };
    let key = key.clone();
    alerts.remove(&key);
    true
}

/// Closes alerts. Returns whether any of them was open.
pub(super) fn end(records: &mut AlertRecords, entry: Entry, keys: &[String]) -> bool {
    let ended = keys.iter().filter_map(|key| records.open.remove(key));
    let items = ended.map(|open| AlertItem { was: Some(open.problem.severity), problem: open.problem }).collect();
    notify(records, entry, AlertKind::End, items)
}

/// Queues an alert message. If the outbox is full, a message is dropped and the loss is reported in a later message.
fn notify(records: &mut AlertRecords, entry: Entry, kind: AlertKind, mut items: Vec<AlertItem>) -> bool {
    if items.is_empty() {
        return false;
    }
    let count = items.len() as u32;
    items.stable_sort_by_key(|item| core::cmp::Reverse(item.problem.severity));
    items.truncate(ALERT_PROBLEMS_MAX);
    while records.outbox.len() >= OUTBOX_MAX {
        let surplus = message_to_evict(&records.outbox).and_then(|id| records.outbox.remove(&id));
        count_lost_message(records, surplus);
    }
    let lost = core::mem::take(&mut records.lost);
    records.outbox.insert(entry.version, AlertMessage { kind, at: entry.at, count, items, lost });
    true
}

/// Picks the message to drop from a full outbox: the oldest message of the reporter with the most pending messages.
/// This keeps one node from displacing messages about other nodes.
fn message_to_evict(outbox: &BTreeMap<Version, AlertMessage>) -> Option<Version> {
    let mut waiting: BTreeMap<Option<&str>, Vec<Version>> = BTreeMap::new();
    for (id, message) in outbox {
        waiting.entry(message.reporter()).or_default().push(*id);
    }
    waiting.into_values().max_by_key(Vec::len)?.first().copied()
}

/// Counts a lost message, plus the earlier losses that it would have reported.
fn count_lost_message(records: &mut AlertRecords, message: Option<AlertMessage>) {
    let lost = message.map_or(0, |message| message.lost.saturating_add(1));
    records.lost = records.lost.saturating_add(lost);
}

/// Takes an alert message out of the outbox. Returns whether it was there.
pub(super) fn delivery_done(
    records: &mut AlertRecords,
    entry: Entry,
    message: Version,
    by: NodeId,
    is_lost: bool,
) -> bool {
    let Some(sent) = records.outbox.remove(&message) else { return false };
    if is_lost {
        count_lost_message(records, Some(sent));
    } else {
        for open in records.open.values_mut().filter(|open| open.message == message) {
            open.notified = Some((entry.at, by));
        }
    }
    true
}

/// Checks that the records are consistent with each other and with the state.
pub(super) fn check(records: &AlertRecords, cluster: &dyn ClusterInfo) -> Result<(), String> {
    let bounded = records.open.len() <= OPEN_MAX && records.outbox.len() <= OUTBOX_MAX;
    holds(bounded, || "there are too many open alerts, or alert messages".to_owned())?;
    let newest = records.outbox.keys().chain(records.open.values().map(|open| &open.message)).max();
    holds(newest.is_none_or(|newest| *newest <= cluster.version()), || {
        "an alert message is newer than the state".to_owned()
    })?;
    let named = records.open.iter().all(|(key, open)| *key == open.problem.key());
    holds(named, || "an alert has the key of another problem".to_owned())
}
