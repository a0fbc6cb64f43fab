//! Follows backups that were asked for to their end. The request is in the cluster's log, so it needs neither this
//! client nor the present leader.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_api::{Failure, Output, endpoint, status::workload::backup::BackupStatus, types::backups::BackupPage};
use postroad_cluster::{id::Name, refusal::Kind};

use super::outcome::Outcome;
use crate::{Client, answer::read};

const ASK_EVERY: Duration = Duration::from_millis(500);

/// How long the command waits while no backup of a workload runs, or no node answers. The leader begins the next one
/// within seconds, unless that waits for a move or a restore.
const IDLE_MAX: Duration = Duration::from_mins(3);

/// The backups that were asked for: that of the cluster, and those of one workload or else of all. The cluster's own
/// has no name.
pub fn asked_for<'a>(page: &'a BackupPage, workload: Option<&Name>) -> Vec<(Option<&'a Name>, &'a BackupStatus)> {
    let mut found = Vec::new();
    if let Some(cluster) = &page.cluster {
        found.push((None, cluster));
    }
    for (name, backup) in &page.workloads {
        if workload.is_none_or(|wanted| wanted == name) {
            found.push((Some(name), backup));
        }
    }
    found
}

/// How the backups that the log entry `entry` has asked for have ended, if all of them have.
fn verdict(page: &BackupPage, entry: u64, workload: Option<&Name>) -> Option<Outcome> {
    let backups = asked_for(page, workload);
    if page.as_of < entry || backups.iter().any(|(_, backup)| backup.is_requested) {
        return None;
    }
    if backups.is_empty() || workload.is_some_and(|name| !page.workloads.contains_key(name)) {
        return Some(Outcome::Superseded);
    }
    let has_failed = backups.iter().any(|(_, backup)| backup.failure.is_some());
    Some(if has_failed { Outcome::Failed } else { Outcome::Done })
}

/// Waits until those backups have ended. `first` is the answer to the request, and the last answer is returned.
pub fn follow(
    client: &Client,
    first: Output,
    workload: Option<&Name>,
    report: &mut dyn FnMut(&BackupPage, &Output),
) -> Result<(Outcome, BackupPage, Output), Failure> {
    let mut page: BackupPage = read(&first)?;
    let entry = page.entry.unwrap_or(page.as_of);
    let mut answer = first;
    let mut progressed = Instant::now();
    let mut is_unreachable = false;
    let outcome = loop {
        if let Some(outcome) = verdict(&page, entry, workload) {
            break outcome;
        }
        if progressed.elapsed() >= IDLE_MAX {
            break if is_unreachable { Outcome::Unknown } else { Outcome::TimedOut };
        }
        report(&page, &answer);
        sleep(ASK_EVERY);
        match client.call(endpoint::BACKUPS_PAGE.request()) {
            Ok((newer, newer_answer)) => {
                is_unreachable = false;
                // The only warning of this page is that the leader did not confirm it.
                if newer_answer.warnings.is_empty() {
                    // A backup may be queued behind those of other workloads.
                    if newer.workloads.values().any(|backup| backup.running.is_some()) {
                        progressed = Instant::now();
                    }
                    page = newer;
                    answer = newer_answer;
                }
            }
            Err(failure) if failure.kind.may_help_elsewhere() => is_unreachable = failure.kind == Kind::Unreachable,
            Err(failure) => return Err(failure),
        }
    };
    Ok((outcome, page, answer))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_backups_that_were_asked_for_decide_the_outcome() {
        let page = json!({
            "as_of": 7, "cluster": {},
            "workloads": { "done": {}, "failed": { "failure": {} }, "waiting": { "is_requested": true, "failure": {} } },
        });
        let mut page: BackupPage = serde_json::from_value(page).unwrap();
        for (entry, workload, expected) in [
            (7, "done", Some(Outcome::Done)),
            (8, "done", None),
            (7, "failed", Some(Outcome::Failed)),
            (7, "waiting", None),
            (7, "removed", Some(Outcome::Superseded)),
        ] {
            assert_eq!(verdict(&page, entry, Some(&workload.parse().unwrap())), expected, "{entry} {workload}");
        }
        assert_eq!(verdict(&page, 7, None), None);
        page.cluster.as_mut().unwrap().is_requested = true;
        assert_eq!(verdict(&page, 7, Some(&"done".parse().unwrap())), None);
        page.cluster.as_mut().unwrap().is_requested = false;
        page.workloads.retain(|_, backup| !backup.is_requested);
        assert_eq!(verdict(&page, 7, None), Some(Outcome::Failed));
    }
}
