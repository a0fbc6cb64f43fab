//! Brings each workload back after a loss: from its standby's copy if there is one, and otherwise from its backups.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use postroad_api::{
    endpoint,
    status::workload::{DataStatus, WorkloadStatus},
    types::{
        WorkloadDataOrder,
        backups::{MomentSource, WorkloadRestoreOrder},
    },
};
use postroad_client::{Client, plan::restore};
use postroad_cluster::{id::Name, limits::REPORT_STALE, printable::some, refusal::code};
use postroad_host::output::{errors::Failure, format::now};
use serde::Serialize;

use super::plan::RecoveryPlan;
use crate::cli::setup::{shell::say, steps::patiently};

/// How long a workload may take after the last thing that was done for it. The longest lease, a pull and the recovery of
/// a database fit. A restore that is under way is not limited, since it takes as long as its data needs.
const PATIENCE: Duration = Duration::from_mins(4);

/// How long an order is repeated. A new host needs some seconds for its snapshot and the keys of the backups.
const ORDER_PATIENCE: Duration = Duration::from_mins(1);

const POLL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    /// Only standbys are promoted. A new host that came first would count as a former owner with files of its own.
    BeforeHosts,
    Last,
}

/// What has become of a workload.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    name: Name,
    runs_on: Vec<String>,
    /// Why it does not run although it should.
    pub(super) obstacle: Option<String>,
}

impl Outcome {
    pub(super) fn describe(&self) -> String {
        let name = &self.name;
        match &self.obstacle {
            Some(obstacle) => format!("{name} does not run: {obstacle}"),
            None if self.runs_on.is_empty() => format!("{name} is stopped"),
            None => format!("{name} runs on {}", some(&self.runs_on)),
        }
    }
}

/// What a workload needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    /// The cluster brings it back by itself.
    Time,
    /// Its data is changing its owner, or its standby has yet to report.
    OwnerChange,
    /// Its data or its images are being restored.
    EndOfRestore,
    Order(Order),
    /// This command cannot help, for this reason.
    Operator(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Order {
    Promote(String),
    /// Make this node the host of the data, in the place of an owner that gets no new host.
    ChooseHost(String),
    /// Restore the latest backup on this node.
    Restore(String),
}

/// `could_all_report` says that a surviving standby has had time to report its copy.
fn need(status: &WorkloadStatus, recovery: &RecoveryPlan, could_all_report: bool) -> Need {
    if status.restore.is_some() {
        return Need::EndOfRestore;
    }
    if status.serving().next().is_some() && status.data.as_ref().is_none_or(|data| data.change.is_none()) {
        return Need::Nothing;
    }
    if recovery.leaves_no_node(status) && status.is_wanted() {
        return Need::Operator("each node that may run it is without a host".to_owned());
    }
    if let Some(data) = &status.data
        && let Some(need) = need_of_owned_data(status, data, recovery, could_all_report)
    {
        return need;
    }
    let reporting = status.candidates.iter().find(|candidate| candidate.is_reporting);
    if status.awaits_restore && !recovery.leaves_no_node(status) {
        return reporting.map_or(Need::Time, |host| restore_on(status, &host.node));
    }
    if !status.is_wanted() {
        return Need::Nothing;
    }
    // Images that no registry has are only in the backups.
    let lacks_images = status.candidates.iter().any(|candidate| candidate.is_stuck || candidate.is_preparing);
    let image_host = status.backup.as_ref().and_then(|backup| backup.host.as_ref());
    match image_host {
        Some(host) if !status.has_data && lacks_images && status.replicas.is_empty() => restore_on(status, host),
        _ => Need::Time,
    }
}

/// Nothing if the owner still has the data.
fn need_of_owned_data(
    status: &WorkloadStatus,
    data: &DataStatus,
    recovery: &RecoveryPlan,
    could_all_report: bool,
) -> Option<Need> {
    if data.change.is_some() {
        return Some(Need::OwnerChange);
    }
    let owner = &data.owner;
    let is_lost = recovery.is_named(owner) && data.is_unreachable(owner) || data.loss().is_some();
    if data.is_doubted || !is_lost {
        return None;
    }
    // The owner's trouble may have nothing to do with this loss. Only a place that this command has chosen is empty.
    let has_lost_standby = data.standby.as_ref().is_some_and(|standby| recovery.is_named(standby));
    if !recovery.is_named(owner) && !has_lost_standby {
        return None;
    }
    if let Some(standby) = data.promotable() {
        return Some(Need::Order(Order::Promote(standby.to_owned())));
    }
    if !has_lost_standby && let Some(standby) = &data.standby {
        if !could_all_report {
            return Some(Need::OwnerChange);
        }
        // Its copy is newer than any backup.
        if data.is_unreachable(standby) {
            return Some(Need::Operator(format!("its standby {standby} does not answer, and may have a copy")));
        }
    }
    if !data.is_unreachable(owner) {
        return Some(restore_on(status, owner));
    }
    if !recovery.is_vacant(owner) {
        return Some(Need::Time);
    }
    let host = status.candidates.iter().find(|candidate| candidate.is_reporting);
    Some(match host {
        Some(_) if status.backup.is_none() => without_backups(status),
        Some(host) => Need::Order(Order::ChooseHost(host.node.clone())),
        None => Need::Time,
    })
}

fn restore_on(status: &WorkloadStatus, host: &str) -> Need {
    if status.backup.is_none() {
        return without_backups(status);
    }
    // A host's report of its loss outlasts the restore by a moment.
    let last = status.last_restore.as_deref().filter(|last| last.failure.is_none() && last.directory.is_none());
    if last.is_some_and(|last| last.node == host && now().since(last.ended) < REPORT_STALE) {
        return Need::Time;
    }
    Need::Order(Order::Restore(host.to_owned()))
}

fn without_backups(status: &WorkloadStatus) -> Need {
    Need::Operator(format!("its data has no copy and no backup; see: postroad workload show {}", status.name))
}

/// What the command has done for one workload.
struct Progress {
    /// The orders that the cluster has accepted, each with its log entry.
    given: Vec<(Order, u64)>,
    /// When the last order was accepted, or a restore was seen under way.
    since: Instant,
    /// Since when the next order is refused.
    refused_since: Option<Instant>,
    /// Set once nothing more is done for it, with the obstacle if there is one.
    end: Option<Result<(), String>>,
}

impl Progress {
    fn advance(&mut self, client: &Client, status: &WorkloadStatus, need: Need, round: Round) {
        let is_for_later = !matches!(need, Need::OwnerChange | Need::Order(Order::Promote(_)));
        match need {
            _ if round == Round::BeforeHosts && is_for_later => self.end = Some(Ok(())),
            Need::Nothing => self.end = Some(Ok(())),
            Need::Operator(obstacle) => self.end = Some(Err(obstacle)),
            Need::EndOfRestore => self.since = Instant::now(),
            Need::Order(order) => self.give(client, status, order),
            Need::Time | Need::OwnerChange => {}
        }
        if self.end.is_none() && self.since.elapsed() > PATIENCE {
            self.end = Some(Err(status.reason.clone().unwrap_or_else(|| format!("it is {}", status.state.as_str()))));
        }
    }

    /// Gives each order once.
    fn give(&mut self, client: &Client, status: &WorkloadStatus, order: Order) {
        if let Some((_, entry)) = self.given.iter().find(|(given, _)| *given == order) {
            if let Some(failure) = failure_since(status, *entry) {
                self.end = Some(Err(failure));
            }
            return;
        }
        match send(client, status, &order) {
            Ok(entry) => {
                self.given.push((order, entry));
                self.since = Instant::now();
                self.refused_since = None;
            }
            Err(failure) if self.refused_since.get_or_insert_with(Instant::now).elapsed() > ORDER_PATIENCE => {
                let hint = failure.hint.map(|hint| format!(". {hint}")).unwrap_or_default();
                self.end = Some(Err(format!("{}{hint}", failure.message)));
            }
            Err(_) => {}
        }
    }
}

/// Why a promotion or a restore has failed that began with this log entry or later.
fn failure_since(status: &WorkloadStatus, entry: u64) -> Option<String> {
    if let Some(restore) = status.last_restore.as_deref().filter(|restore| restore.id >= entry)
        && let Some(failure) = &restore.failure
    {
        return Some(format!("its restore has failed: {failure}"));
    }
    let outcome = status.data.as_ref()?.outcome.as_ref().filter(|outcome| outcome.id >= entry)?;
    Some(format!("the promotion of {} has failed: {}", outcome.to, outcome.failure.as_ref()?))
}

/// Returns the log entry of the order.
fn send(client: &Client, status: &WorkloadStatus, order: &Order) -> Result<u64, Failure> {
    let name = &status.name;
    let (request, doing) = match order {
        Order::Promote(node) => {
            let copy = status.data.as_ref().and_then(|data| data.copy);
            let age = copy.map(|copy| format!(", whose copy is {} old", copy.age())).unwrap_or_default();
            let order = WorkloadDataOrder::Promote { node: Some(node.clone()) };
            (endpoint::WORKLOAD_DATA_ORDER.with(name, &order), format!("promoting {node}{age}"))
        }
        Order::ChooseHost(node) => {
            let order = WorkloadRestoreOrder::ChooseHost { node: node.clone() };
            (endpoint::WORKLOAD_RESTORE.with(name, &order), format!("choosing {node} for its data"))
        }
        Order::Restore(host) => {
            let backups = restore::backups(client, name, host, now())?;
            let latest = backups.into_iter().max_by_key(|moment| moment.taken);
            let Some((snapshot, moment)) = latest.and_then(|moment| Some((moment.snapshot.clone()?, moment))) else {
                return Err(Failure::refused(code::DATA_NO_COPY.as_str(), "it has no backup yet"));
            };
            let source = MomentSource::Backup { snapshot, taken: moment.taken };
            let order = WorkloadRestoreOrder::Begin { source, directory: None };
            let doing = format!("restoring its backup of {} ago on {host}", moment.age());
            (endpoint::WORKLOAD_RESTORE.with(name, &order), doing)
        }
    };
    let (accepted, _) = client.call(request)?;
    say(&format!("{name}: {doing}"));
    Ok(accepted.entry.unwrap_or(accepted.as_of))
}

/// Does for each workload what it needs in this round, and waits until it needs no more.
pub(super) fn bring_back(client: &Client, recovery: &RecoveryPlan, round: Round) -> Result<Vec<Outcome>, Failure> {
    if round == Round::Last {
        say("waiting until the workloads run");
    }
    let began = Instant::now();
    let mut all: BTreeMap<Name, Progress> = BTreeMap::new();
    loop {
        let (page, _) = patiently(|| client.call(endpoint::WORKLOAD_PAGE.request()))?;
        let mut outcomes = Vec::new();
        for status in &page.workloads {
            let new = || Progress { given: Vec::new(), since: began, refused_since: None, end: None };
            let progress = all.entry(status.name.clone()).or_insert_with(new);
            if progress.end.is_none() {
                progress.advance(client, status, need(status, recovery, began.elapsed() > REPORT_STALE), round);
            }
            if let Some(end) = progress.end.clone() {
                let runs_on = status.serving().map(|replica| replica.node.clone()).collect();
                outcomes.push(Outcome { name: status.name.clone(), runs_on, obstacle: end.err() });
            }
        }
        if outcomes.len() == page.workloads.len() {
            return Ok(outcomes);
        }
        thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{super::plan::tests::recovery, *};

    /// A workload that is down, with backups. Of its nodes `a`, `b` and `c`, those in `reporting` report.
    fn status(reporting: &str, changes: &Value) -> WorkloadStatus {
        let candidate = |node: &str| json!({ "node": node, "is_reporting": reporting.contains(node) });
        let mut status = json!({
            "name": "shop", "state": "down", "copies": [], "wanted": 1, "failover": "calm", "voters": [],
            "candidates": (["a", "b", "c"].map(candidate)), "has_data": true, "backup": {},
        });
        status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        if let Some(data) = status["data"].as_object_mut() {
            let silent: Vec<&str> = ["a", "b", "c"].into_iter().filter(|node| !reporting.contains(node)).collect();
            data.insert("unreachable".to_owned(), json!(silent));
            data.entry("owner").or_insert_with(|| json!("a"));
            data.entry("standby").or_insert_with(|| json!("b"));
        }
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn a_backup_is_restored_only_where_no_copy_can_be_left() {
        let lost = |node: &str| json!([{ "node": node, "kind": "lost", "reason": "" }]);
        let copied = json!({ "data": { "copy": {} } });
        let uncopied = json!({ "data": {} });
        let emptied = json!({ "data": { "troubles": lost("a") } });
        let chosen = json!({ "data": { "owner": "c", "troubles": lost("c") } });
        let order = |order: fn(String) -> Order, node: &str| Need::Order(order(node.to_owned()));
        let operator = Need::Operator(String::new());
        // The nodes that are named, and that get no host; those that report, the status, and whether all could report.
        for (named, vacant, reporting, changes, is_late, expected) in [
            (&["a"][..], &[][..], "bc", &copied, false, order(Order::Promote, "b")),
            (&["c"], &[], "b", &copied, true, Need::Time),
            (&["a"], &[], "abc", &emptied, false, Need::OwnerChange),
            (&["a"], &[], "abc", &emptied, true, order(Order::Restore, "a")),
            (&["a"], &[], "ac", &emptied, true, operator.clone()),
            (&["c"], &[], "abc", &emptied, true, Need::Time),
            (&["a", "b"], &[], "abc", &emptied, false, order(Order::Restore, "a")),
            (&["a", "b"], &[], "c", &uncopied, false, Need::Time),
            (&["a", "b"], &["a", "b"], "c", &uncopied, false, order(Order::ChooseHost, "c")),
            (&["a", "b"], &["a", "b"], "c", &chosen, false, order(Order::Restore, "c")),
            (&["a", "b", "c"], &["a", "b", "c"], "", &uncopied, true, operator.clone()),
            (&["a"], &[], "a", &json!({ "awaits_restore": true }), false, order(Order::Restore, "a")),
            (&["a"], &[], "a", &json!({ "awaits_restore": true, "backup": null }), false, operator.clone()),
            (&["a"], &[], "a", &json!({ "state": "stopped" }), false, Need::Nothing),
        ] {
            let found = match need(&status(reporting, changes), &recovery(named, vacant), is_late) {
                Need::Operator(_) => operator.clone(),
                found => found,
            };
            assert_eq!(found, expected, "{named:?} {vacant:?} {reporting} {changes}");
        }
    }
}
