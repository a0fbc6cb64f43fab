//! Formats the output of the `postroad backups` subcommands.

use std::{path::Path, time::Duration};

use postroad_api::{
    format::{bytes, duration, relative_time},
    status::workload::{backup::BackupStatus, restore::Moment},
    types::backups::BackupPage,
};
use postroad_client::plan::{
    backups::{Scope, asked_for},
    outcome::Outcome,
};
use postroad_cluster::id::Name;
use postroad_host::output::{
    result::Style,
    shell::{quoted, quoted_path},
    table::Table,
};

/// Names what a backup covers: a workload, or the cluster state if there is no workload.
fn subject(workload: Option<&Name>) -> String {
    workload.map_or_else(|| "the cluster".to_owned(), |name| format!("workload {name}"))
}

/// Describes the backup location and schedule.
pub(super) fn schedule(page: &BackupPage) -> String {
    match (&page.location, &page.at) {
        (Some(location), Some(at)) => format!("Backups run every night at {at} UTC and are stored in {location}"),
        _ => "Backups are disabled. To enable them: postroad backups set LOCATION --key-file FILE".to_owned(),
    }
}

pub(super) fn list(page: &BackupPage, style: Style) -> String {
    let mut lines = vec![schedule(page)];
    let mut table = Table::new(["backup of", "last", ">size", ">added", "made on", "verified", "next"]);
    let mut remarks = Vec::new();
    for (workload, backup) in asked_for(page, Scope::All) {
        let subject = subject(workload);
        let next = match (&backup.running, &backup.obstacle, backup.next) {
            (Some(_), ..) => "in progress".to_owned(),
            (None, None, Some(next)) => relative_time(next, page.now),
            (None, ..) => "waits".to_owned(),
        };
        let verified = match backup.verified {
            _ if backup.damage.is_some() => "damaged".to_owned(),
            Some(time) => relative_time(time, page.now),
            None if page.verify_days.is_none() => "unknown".to_owned(),
            None => "never".to_owned(),
        };
        if let Some(last) = &backup.last {
            let age = if last.is_future_dated {
                "dated in the future".to_owned()
            } else {
                format!("{} ago{}", last.age(), if backup.is_stale { ", stale" } else { "" })
            };
            table.row([
                subject.clone(),
                age,
                bytes(last.bytes),
                bytes(last.added_bytes),
                last.node.clone(),
                verified,
                next,
            ]);
        } else {
            table.row([subject.as_str(), "none yet", "", "", "", "", next.as_str()]);
        }
        if let Some(running) = &backup.running {
            remarks.push(format!("{subject}: {}", running.waits_for));
        }
        if let Some(obstacle) = &backup.obstacle {
            remarks.push(format!("{subject}: the backup cannot start, because {obstacle}"));
        }
        remarks.extend(problems(workload, backup));
    }
    if !table.is_empty() {
        lines.push(table.render_whole(style).trim_end().to_owned());
    }
    if page.location.is_some() && page.verify_days.is_none() {
        lines.push(
            "Verification results are only recorded at format level 5 or later. To see the current level: \
             postroad node list"
                .to_owned(),
        );
    }
    lines.extend(remarks);
    lines.extend(warnings(page, Scope::All));
    lines.join("\n")
}

/// Describes why the latest attempt failed and any damage that a check found. The last line says what to do.
fn problems(workload: Option<&Name>, backup: &BackupStatus) -> Vec<String> {
    let subject = subject(workload);
    let mut lines = Vec::new();
    if let Some(failure) = &backup.failure {
        lines.push(format!("the backup of {subject} failed on {}: {}", failure.node, failure.reason));
    }
    lines.extend(backup.damage.as_ref().map(|damage| damage.summary(&subject)));
    lines.extend(backup.remedy(workload).map(|remedy| format!("  {remedy}")));
    lines
}

/// Returns the confirmation prompt of `backups repair`.
pub(super) fn repair_question(workload: Option<&Name>, backup: &BackupStatus) -> String {
    let subject = subject(workload);
    let mut question = format!("backups of {subject} that are still damaged after a new backup will be deleted");
    if let Some(damage) = backup.damage.as_ref().filter(|damage| damage.is_located && !damage.incomplete.is_empty()) {
        let ids: Vec<String> = damage.incomplete.iter().map(|snapshot| Moment::id_of_backup(snapshot)).collect();
        question = format!("{question} (currently {})", ids.join(", "));
    }
    format!("{question}, including any intact files in them")
}

/// Returns the warnings of the latest backups, which succeeded despite them.
pub(super) fn warnings(page: &BackupPage, scope: Scope<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (workload, backup) in asked_for(page, scope) {
        if let Some(warning) = backup.last.as_ref().and_then(|last| last.warning.as_ref()) {
            warnings.push(format!("in the last backup of {}, {warning}", subject(workload)));
        }
        if let (Some(name), Some(held)) = (workload, &backup.held) {
            warnings.push(format!("{}\n  {}", held.summary(name), held.remedy(name)));
        }
        if let Some(name) = workload {
            for link in backup.stray_links.iter().filter(|link| link.is_volatile()) {
                warnings.push(format!("workload {name}: {}\n  {}", link.summary(), link.remedy(name.as_str(), false)));
            }
        }
        if let Some(reason) = &backup.verification_skipped {
            warnings.push(format!("the last backup of {} was not verified: {reason}", subject(workload)));
        }
    }
    warnings
}

/// Describes the current step of each requested backup.
pub(super) fn steps(page: &BackupPage, scope: Scope<'_>) -> Vec<String> {
    let mut steps = Vec::new();
    for (workload, backup) in asked_for(page, scope) {
        let subject = subject(workload);
        if let Some(running) = &backup.running {
            steps.push(format!("backing up {subject}: {}", running.waits_for));
        } else if let Some(obstacle) = &backup.obstacle {
            steps.push(format!("the backup of {subject} is waiting, because {obstacle}"));
        }
    }
    steps
}

/// Describes the result of each requested backup.
pub(super) fn results(page: &BackupPage, scope: Scope<'_>, outcome: Outcome) -> String {
    let mut lines = Vec::new();
    for (workload, backup) in asked_for(page, scope) {
        let subject = subject(workload);
        if backup.is_requested {
            let why = backup.obstacle.as_ref().map_or_default(|obstacle| format!(", because {obstacle}"));
            lines.push(format!("the backup of {subject} has not finished yet{why}"));
            // The recorded failure belongs to an earlier attempt.
            lines.extend(problems(workload, &BackupStatus { failure: None, ..backup.clone() }));
            continue;
        }
        if let Some(last) = &backup.last
            && backup.failure.is_none()
            && backup.damage.as_ref().is_none_or(|damage| damage.is_located)
        {
            let took = duration(Duration::from_secs(last.took_seconds.max(1)));
            let sizes = format!("{} ({} added to the repository)", bytes(last.bytes), bytes(last.added_bytes));
            lines.push(format!("backed up {subject}: {sizes} on {} in {took}", last.node));
        }
        lines.extend(problems(workload, backup));
    }
    let why = match outcome {
        Outcome::Superseded => Some("Another command disabled backups or removed the workload"),
        Outcome::Unknown => Some("The result is unknown, because the node stopped responding"),
        Outcome::TimedOut => Some("Timed out waiting, but the backup is still requested"),
        _ => None,
    };
    lines.extend(why.map(|why| format!("{why}. To check the status: postroad backups list")));
    lines.join("\n")
}

/// Returns the last part of the `backups set` output, which lists what to keep safe. It starts with an empty line.
pub(super) fn what_to_keep(location: &str, key_file: &Path, env_file: Option<&Path>) -> String {
    let variables = match env_file {
        Some(file) => format!("its variables in {}", quoted_path(file)),
        None => "its variables, if any".to_owned(),
    };
    format!(
        "\n\nStore these outside the cluster and outside the backup location. You need all three if every server is \
         lost:\n\
         \x20 the key file {}, which decrypts every backup\n\
         \x20 the location {location}, with {variables}\n\
         \x20 the cluster's authority file, with its passphrase",
        quoted_path(key_file)
    )
}

/// Returns the output of `backups disable`. `location` is the previous backup location.
pub(super) fn disabled(location: Option<&str>) -> String {
    let Some(location) = location else { return "backups are already disabled".to_owned() };
    format!(
        "backups are disabled. Nothing in {location} was deleted. Keep the key file, because you need it to read \
         those backups\n\
         To undo (add --env-file if the location needs variables): postroad backups set {} --key-file FILE",
        quoted(location)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn page() -> BackupPage {
        let last = json!({ "age_seconds": 7_200, "bytes": 2_048, "added_bytes": 9, "node": "a", "took_seconds": 3 });
        let failure = json!({ "cause": "full", "reason": "no space left", "node": "b" });
        let page = json!({
            "location": "/mnt/backups", "at": "02:00", "verify_days": 30,
            "cluster": { "last": last, "next": 3_600_000 },
            "workloads": {
                "mail": { "is_requested": true, "obstacle": "its data is being restored" },
                "shop": { "last": last, "failure": failure, "next": 600_000 },
            },
        });
        serde_json::from_value(page).unwrap()
    }

    #[test]
    fn list_shows_backup_ages_and_failures_with_next_step() {
        let text = list(&page(), Style::default());
        let lines: Vec<String> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        for expected in [
            "Backups run every night at 02:00 UTC and are stored in /mnt/backups",
            "the cluster 2 h ago 2 KiB 9 B a never in 1 h",
            "workload mail none yet waits",
            "the backup of workload shop failed on b: no space left",
            "Free up space on b or in the storage, whichever is full, and try again: postroad backups run shop",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{expected} is not in\n{text}");
        }
        assert!(list(&BackupPage::default(), Style::default()).ends_with("backups set LOCATION --key-file FILE"));
    }

    #[test]
    fn a_cluster_that_cannot_record_checks_does_not_claim_that_none_has_run() {
        let text = list(&BackupPage { verify_days: None, ..page() }, Style::default());
        assert!(!text.contains("never") && text.contains("format level 5"), "{text}");
    }

    #[test]
    fn a_failed_repair_recommends_one_command() {
        for cause in ["other", "full"] {
            let backup = json!({ "failure": { "cause": cause }, "damage": { "is_located": false } });
            let page = serde_json::from_value(json!({ "workloads": { "shop": backup } })).unwrap();
            let text = results(&page, Scope::All, Outcome::Failed);
            assert!(text.matches("postroad ").count() == 1 && text.ends_with("backups repair shop"), "{text}");
        }
    }

    #[test]
    fn an_earlier_backup_is_never_reported_as_the_new_one() {
        let text = results(&page(), Scope::All, Outcome::TimedOut);
        assert!(text.starts_with("backed up the cluster: 2 KiB (9 B added to the repository) on a in 3 s\n"));
        assert!(text.contains("workload mail has not finished yet, because its data is being restored"), "{text}");
        assert!(text.contains("workload shop failed") && !text.contains("backed up workload shop"), "{text}");
    }

    #[test]
    fn backup_with_unlogged_tables_has_a_warning() {
        let backup = json!({ "stray_links": [{ "place": "/srv/db", "path": "unlogged-tables" }] });
        let page = serde_json::from_value(json!({ "workloads": { "shop": backup } })).unwrap();
        let text = warnings(&page, Scope::All).concat();
        assert!(text.contains("loses all rows of unlogged tables") && text.contains("SET LOGGED"), "{text}");
    }
}
