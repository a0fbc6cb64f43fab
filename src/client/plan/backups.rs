//! Follows requested backups until they finish. The request is stored in the cluster's log, so it depends on neither
//! this client nor the current leader.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_api::{
    Failure, Output, endpoint,
    status::workload::backup::{BackupStatus, LastBackupStatus},
    types::{
        Task,
        backups::{BackupPage, ListedBackup},
    },
};
use postroad_cluster::{
    id::Name,
    refusal::{Kind, code},
    workload::backup::is_same_snapshot,
};
use postroad_core::time::WallTime;

use super::{jobs, outcome::Outcome};
use crate::{Client, answer::read};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the command waits while no workload backup is running or no node responds. The leader starts the next
/// backup within seconds, unless it has to wait for a move or a restore.
const IDLE_MAX: Duration = Duration::from_mins(3);

/// How long `backups list` waits for the repositories. Listing one takes a second or two, unless its storage is down.
const LISTING_MAX: Duration = Duration::from_secs(15);

/// Compares each last backup in the page with its repository, and corrects the page if the backup was deleted
/// externally. Returns a warning for each such backup, and for each repository that could not be read.
pub fn compare_with_repositories(client: &Client, page: &mut BackupPage) -> Result<Vec<String>, Failure> {
    let mut owners = Vec::new();
    let mut tasks = Vec::new();
    for (workload, backup) in asked_for(page, Scope::All) {
        let Some(last) = &backup.last else { continue };
        let task = workload.map_or(Task::ListClusterBackups, |name| Task::ListBackups { workload: name.clone() });
        tasks.push((backup.host.as_deref().unwrap_or(&last.node), task));
        owners.push(workload.cloned());
    }
    let results = jobs::run_each_within(client, &tasks, LISTING_MAX)?;

    let mut warnings = Vec::new();
    for (workload, result) in owners.into_iter().zip(results) {
        let (backup, subject, argument) = match &workload {
            Some(name) => (page.workloads.get_mut(name), format!("workload {name}"), format!(" {name}")),
            None => (page.cluster.as_mut(), "the cluster".to_owned(), String::new()),
        };
        let Some(backup) = backup else { continue };
        match result.and_then(|output| read::<Vec<ListedBackup>>(&output)) {
            Ok(listed) if replace_missing_last(backup, &listed, page.now) => warnings.push(format!(
                "the last backup of {subject} is no longer in its repository. Create a new one: postroad backups \
                 run{argument}"
            )),
            Ok(_) => {}
            Err(failure) => warnings.extend(unreadable_warning(&subject, &failure)),
        }
    }
    Ok(warnings)
}

/// The warning for an unreadable repository. There is none if the node is only too old to list it, because that says
/// nothing about the backups.
fn unreadable_warning(subject: &str, failure: &Failure) -> Option<String> {
    if jobs::is_too_old(failure) {
        return None;
    }
    // After a recovery, the last backup may come from a node that was lost. Only its ID is still known.
    if failure.code == code::NODE_UNKNOWN.as_str() {
        return Some(format!(
            "the last backup of {subject} was not checked, because the node that created it is no longer in the cluster"
        ));
    }
    Some(format!(
        "the last backup of {subject} may no longer exist, because its repository could not be read: {}",
        failure.message
    ))
}

/// If the last backup is missing from the repository, replaces it with the newest one there and returns `true`.
fn replace_missing_last(backup: &mut BackupStatus, listed: &[ListedBackup], now: WallTime) -> bool {
    let Some(last) = &backup.last else { return false };
    if listed.iter().any(|listed| is_same_snapshot(&listed.snapshot, &last.snapshot)) {
        return false;
    }
    backup.last = listed.iter().rfind(|listed| !listed.is_foreign).map(|newest| LastBackupStatus {
        snapshot: newest.snapshot.clone(),
        taken: newest.taken,
        age_seconds: now.since(newest.taken).as_secs(),
        bytes: newest.bytes.unwrap_or_default(),
        ..LastBackupStatus::default()
    });
    true
}

/// The backups that a command applies to. The backup of the cluster state is always included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    All,
    Cluster,
    Workload(&'a Name),
}

/// Returns the backups in a scope, each with its workload's name, or `None` for the cluster state.
pub fn asked_for<'a>(page: &'a BackupPage, scope: Scope<'_>) -> Vec<(Option<&'a Name>, &'a BackupStatus)> {
    let mut found = Vec::new();
    if let Some(cluster) = &page.cluster {
        found.push((None, cluster));
    }
    for (name, backup) in &page.workloads {
        if scope == Scope::All || scope == Scope::Workload(name) {
            found.push((Some(name), backup));
        }
    }
    found
}

/// Returns the outcome of the backups that the log entry `entry` requested, or `None` until all of them have finished.
fn verdict(page: &BackupPage, entry: u64, scope: Scope<'_>) -> Option<Outcome> {
    let backups = asked_for(page, scope);
    if page.as_of < entry || backups.iter().any(|(_, backup)| backup.is_requested) {
        return None;
    }
    if backups.is_empty() || matches!(scope, Scope::Workload(name) if !page.workloads.contains_key(name)) {
        return Some(Outcome::Superseded);
    }
    let has_failed = backups.iter().any(|(_, backup)| backup.failure.is_some() || backup.damage.is_some());
    Some(if has_failed { Outcome::Failed } else { Outcome::Done })
}

/// Waits until the requested backups have finished. `first` is the response to the request. The result includes the
/// last response.
pub fn follow(
    client: &Client,
    first: Output,
    scope: Scope<'_>,
    report: &mut dyn FnMut(&BackupPage, &Output),
) -> Result<(Outcome, BackupPage, Output), Failure> {
    let mut page: BackupPage = read(&first)?;
    let entry = page.entry.unwrap_or(page.as_of);
    let mut response = first;
    let mut progressed = Instant::now();
    let mut is_unreachable = false;
    let outcome = loop {
        if let Some(outcome) = verdict(&page, entry, scope) {
            break outcome;
        }
        if progressed.elapsed() >= IDLE_MAX {
            break if is_unreachable { Outcome::Unknown } else { Outcome::TimedOut };
        }
        report(&page, &response);
        sleep(POLL_INTERVAL);
        match client.call(endpoint::BACKUPS_PAGE.request()) {
            Ok((newer, newer_response)) => {
                is_unreachable = false;
                // The only possible warning for this page is that the leader did not confirm it.
                if newer_response.warnings.is_empty() {
                    // A backup may be queued behind those of other workloads.
                    if newer.workloads.values().any(|backup| backup.running.is_some()) {
                        progressed = Instant::now();
                    }
                    page = newer;
                    response = newer_response;
                }
            }
            Err(failure) if failure.kind.may_help_elsewhere() => is_unreachable = failure.kind == Kind::Unreachable,
            Err(failure) => return Err(failure),
        }
    };
    Ok((outcome, page, response))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deleted_last_backup_falls_back_to_newest_in_repository() {
        for (ids, expected) in
            [(&["aaaaaaaa11", "bbbbbbbb22"][..], Some("bbbbbbbb")), (&["aaaaaaaa11"], Some("aaaaaaaa11")), (&[], None)]
        {
            let mut backup: BackupStatus =
                serde_json::from_value(json!({ "last": { "snapshot": "bbbbbbbb" } })).unwrap();
            let listed: Vec<ListedBackup> =
                ids.iter().map(|id| ListedBackup { snapshot: (*id).to_owned(), ..ListedBackup::default() }).collect();
            assert_eq!(replace_missing_last(&mut backup, &listed, WallTime(0)), ids.len() < 2);
            assert_eq!(backup.last.as_ref().map(|last| last.snapshot.as_str()), expected);
        }
    }

    #[test]
    fn no_backup_warning_when_node_is_too_old_to_list_backups() {
        for (code, has_warning) in [("NODE_TOO_OLD", false), ("LEVEL_TOO_LOW", false), ("BACKUP_REPOSITORY", true)] {
            assert_eq!(unreadable_warning("the cluster", &Failure::refused(code, "")).is_some(), has_warning, "{code}");
        }
    }

    #[test]
    fn a_lost_node_casts_no_doubt_on_its_backups() {
        let failure = Failure::refused("NODE_UNKNOWN", "n2: there is no node \"n2\"");
        let warning = unreadable_warning("workload shop", &failure).unwrap();
        assert!(warning.contains("was not checked") && !warning.contains("n2"), "{warning}");
    }

    #[test]
    fn only_requested_backups_decide_the_outcome() {
        let page = json!({
            "as_of": 7, "cluster": {},
            "workloads": { "done": {}, "damaged": { "damage": {} },
                "failed": { "failure": {} }, "waiting": { "is_requested": true, "failure": {} } },
        });
        let mut page: BackupPage = serde_json::from_value(page).unwrap();
        for (entry, workload, expected) in [
            (7, "done", Some(Outcome::Done)),
            (8, "done", None),
            (7, "failed", Some(Outcome::Failed)),
            (7, "damaged", Some(Outcome::Failed)),
            (7, "waiting", None),
            (7, "removed", Some(Outcome::Superseded)),
        ] {
            assert_eq!(
                verdict(&page, entry, Scope::Workload(&workload.parse().unwrap())),
                expected,
                "{entry} {workload}"
            );
        }
        assert_eq!(verdict(&page, 7, Scope::All), None);
        page.cluster.as_mut().unwrap().is_requested = true;
        assert_eq!(verdict(&page, 7, Scope::Workload(&"done".parse().unwrap())), None);
        page.cluster.as_mut().unwrap().is_requested = false;
        page.workloads.retain(|_, backup| !backup.is_requested);
        assert_eq!(verdict(&page, 7, Scope::All), Some(Outcome::Failed));
    }
}
