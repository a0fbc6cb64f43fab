//! Describes earlier copies and backups for `workload data`, `show` and `remove`, and releases held copies.

use postroad_api::{
    Failure, Output, endpoint,
    format::{bytes, plural, relative_time},
    status::workload::{
        WorkloadStatus,
        backup::{BackupStatus, HeldBackupStatus},
        restore::{Moment, MomentKind},
    },
    types::{Workload, backups::WorkloadRestoreOrder},
};
use postroad_client::plan::{outcome::Outcome, present};
use postroad_cluster::{id::Name, printable::some};
use postroad_core::collect::Collect as _;
use postroad_host::output::{format::now, progress::ProgressOutput, result::Style};
use serde_json::{Value, json};

use crate::cli::{Context, confirm_by, read};

/// The fields of a workload's status that are also included in the JSON output of `workload data`.
const FIELDS: [&str; 7] =
    ["backup", "kept_copies", "earlier_bytes", "silent_hosts", "restore", "last_restore", "cleanups"];

/// Copies [`FIELDS`] from `status` to `data`.
pub(super) fn with_fields(mut data: Value, status: &Value) -> Value {
    for field in FIELDS {
        data[field] = status[field].clone();
    }
    data
}

fn describe_held(copy: &Moment) -> String {
    format!("the {}, {} old, {}", copy.summary(), copy.age(), bytes(copy.bytes.unwrap_or_default()))
}

/// Prints the lines that are shared with `workload show`.
pub(in crate::cli::workload) fn describe(status: &WorkloadStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    let name = &status.name;
    if let Some(backup) = &status.backup {
        describe_backup(name, backup, style, line);
    }
    for copy in status.held_copies() {
        line("held", format!("{}: {}", copy.id, describe_held(copy)));
    }
    if status.held_copies().next().is_some() {
        line(
            "next",
            format!(
                "When you no longer need the held copies, free their disk space: postroad workload data {name} \
                 --release"
            ),
        );
    }
    for cleanup in &status.cleanups {
        let node = &cleanup.node;
        if cleanup.is_half_restored {
            line("problem", style.warning(format!("{node} has not yet rolled back an interrupted restore")));
        }
        if let Some(failure) = &cleanup.failure {
            line("problem", style.warning(format!("{node}: {failure}")));
        }
    }
}

fn describe_backup(name: &Name, backup: &BackupStatus, style: Style, line: &mut impl FnMut(&str, String)) {
    let last = match &backup.last {
        Some(last) if last.is_future_dated => style.bad("dated in the future"),
        Some(last) if backup.is_stale => style.bad(format!("{} old (stale)", last.age())),
        Some(last) => format!("{} old: {}, made on {}", last.age(), bytes(last.bytes), last.node),
        None => style.warning("none yet"),
    };
    let next = match (&backup.running, &backup.obstacle, backup.next) {
        (Some(running), ..) => format!("; a backup is in progress: {}", running.waits_for),
        (None, Some(obstacle), _) => format!("; the next backup is delayed because {obstacle}"),
        (None, None, Some(next)) => format!("; the next backup is due {}", relative_time(next, now())),
        (None, None, None) => String::new(),
    };
    line("backup", last + &next);
    if let Some(warning) = backup.last.as_ref().and_then(|last| last.warning.as_ref()) {
        line("note", warning.clone());
    }
    if let Some(held) = &backup.held {
        line("problem", style.warning(held.summary(name)));
        line("next", held.remedy(name));
    }
    if let Some(damage) = &backup.damage {
        line("problem", style.warning(damage.summary(name.as_str())));
    }
    if let Some(failure) = &backup.failure {
        line("problem", style.warning(format!("the backup failed on {}: {}", failure.node, failure.reason)));
    }
    if let Some(remedy) = backup.remedy(Some(name)) {
        line("next", remedy);
    }
}

/// Prints all lines of `workload data` about earlier copies, backups and restores.
pub(super) fn describe_all(workload: &Workload, style: Style, line: &mut impl FnMut(&str, String)) {
    let Some(status) = workload.status.as_ref().filter(|status| status.has_data || status.backup.is_some()) else {
        return;
    };
    let name = &status.name;
    let earlier = status.kept_copies.iter().filter(|copy| copy.kind == MomentKind::EarlierCopy);
    let ages: Vec<String> = earlier.map(Moment::age).collect();
    if !ages.is_empty() {
        line("earlier", format!("copies from {} ago", ages.join(", ")));
    }
    if status.earlier_bytes > 0 {
        line("space", format!("{} used by earlier and held copies", bytes(status.earlier_bytes)));
    }
    if status.has_data && !status.silent_hosts.is_empty() {
        line("note", format!("copies on unreachable hosts are not listed: {}", some(&status.silent_hosts)));
    }
    if status.backup.is_none() {
        line("backup", "disabled. To enable backups: postroad backups set LOCATION --key-file FILE".to_owned());
    }
    describe(status, style, line);
    if let Some(restore) = &status.restore {
        line("now", restore.summary());
    }
    if let Some(last) = &status.last_restore {
        line("restore", format!("{}: {}", relative_time(last.ended, now()), last.summary()));
    }
    if !status.kept_copies.is_empty() || status.backup.is_some() {
        line("next", format!("To list or use restore points: postroad workload restore {name}"));
    }
}

/// Describes what else remains of a removed workload, and what can be deleted. Never suggests deleting the newest data.
pub(super) fn describe_leftovers(status: &WorkloadStatus) -> Vec<String> {
    let mut lines = Vec::new();
    let holders = status.held_copies().filter_map(|copy| copy.node.as_ref()).collect_set();
    if !holders.is_empty() {
        lines.push(format!(
            "Held copies remain in the data directory of {}. To restore or release them, add the workload again",
            some(&holders)
        ));
    }
    if status.backup.is_some() {
        lines.push(
            "Its backups are kept and no longer expire. A workload with the same name can restore them".to_owned(),
        );
    }
    let Some(data) = &status.data else { return lines };
    let owner = &data.owner;
    if data.is_doubted || data.loss().is_some() || data.is_unreachable(owner) {
        lines.push(format!(
            "Another host may have newer data than {owner}. Compare the hosts before you delete anything"
        ));
        return lines;
    }
    lines.push(format!("{owner} has the newest data. Keep it for as long as you might need it"));
    // A held copy shares most of its blocks with the standby's files.
    if let Some(standby) = data.promotable()
        && holders.is_empty()
    {
        lines.push(format!("To free the disk space of the older copy, use docker volume rm or rm on {standby}"));
    }
    lines
}

pub(in crate::cli::workload) fn release(context: &Context, name: &Name, yes: bool) -> Result<Output, Failure> {
    let client = context.client()?;
    let response = present::settled_workload(&client, name)?;
    let workload: Workload = read(&response)?;
    let mut held = Vec::new();
    let mut warnings = Vec::new();
    if let Some(status) = &workload.status {
        held.extend(status.held_copies());
        for node in &status.silent_hosts {
            warnings.push(format!("held copies on {node}, if any, are not released, because it is unreachable"));
        }
    }
    let backup = workload.status.as_ref().and_then(|status| status.backup.as_ref()?.held.as_ref());
    let mut ids: Vec<String> = held.iter().map(|copy| copy.id.clone()).collect();
    ids.extend(backup.map(HeldBackupStatus::id));
    let mut output = if ids.is_empty() {
        Output { human: format!("{name} has no held copies"), ..response }
    } else {
        let progress = ProgressOutput::new(context.style, context.global.json);
        for copy in &held {
            progress.line(format!("{}: {}", copy.id, describe_held(copy)));
        }
        if let Some(backup) = backup {
            progress.line(format!("{}: the last full backup, which will expire normally", backup.id()));
        }
        let count = plural(ids.len() as u64, "held restore point");
        confirm_by(
            name.as_str(),
            yes,
            &format!("{name} will permanently lose {count}, including any data that exists only there"),
        )?;
        // List the copies explicitly, so that only the copies that were shown are released.
        let order = WorkloadRestoreOrder::Release { copies: ids.clone() };
        let response = client.send(endpoint::WORKLOAD_RESTORE.with(name, &order))?;
        let freed = if held.is_empty() { "" } else { "; the hosts will free the disk space shortly" };
        Output { human: format!("released {count} of {name}{freed}"), ..response }
    };
    output.data = json!({ "released": ids });
    Ok(Outcome::Done.mark(output).warn(warnings))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(more: &Value) -> Workload {
        let mut status = json!({
            "name": "shop", "state": "stopped", "copies": [], "wanted": 1, "failover": "calm", "candidates": [],
            "voters": [], "has_data": true,
        });
        status.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(json!({ "name": "shop", "spec": {}, "made": 0, "changed": 1, "status": status }))
            .unwrap()
    }

    #[test]
    fn single_host_workload_shows_backup_status_or_how_to_enable_backups() {
        let last = json!({ "age_seconds": 7_200, "bytes": 9, "node": "a" });
        for (more, expected) in [
            (json!({}), "backup disabled. To enable backups: postroad backups set"),
            (json!({ "backup": { "last": last } }), "backup 2 h old: 9 B, made on a"),
            (json!({ "backup": { "failure": { "cause": "no-restic", "node": "a" } } }), "next Install restic on a"),
            (json!({ "kept_copies": [{ "kind": "before-restore" }] }), "postroad workload data shop --release"),
        ] {
            let mut lines = Vec::new();
            describe_all(&workload(&more), Style::default(), &mut |word: &str, value: String| {
                lines.push(format!("{word} {value}"));
            });
            assert!(lines.iter().any(|line| line.contains(expected)), "{expected} is not in {lines:?}");
        }
    }

    #[test]
    fn suggests_deleting_older_copy_only_when_it_is_not_needed() {
        let sound = json!({ "owner": "a", "standby": "b", "copy": {} });
        let lost = json!({ "owner": "a", "standby": "b", "copy": {}, "troubles": [{ "node": "a", "kind": "lost" }] });
        let held = json!([{ "kind": "before-deletion", "node": "b" }]);
        for (more, expected, names_deletion) in [
            (json!({ "data": sound }), "the older copy, use docker volume rm or rm on b", true),
            (json!({ "data": lost }), "may have newer data than a", false),
            (json!({ "data": sound, "kept_copies": held }), "Held copies remain in the data directory of b", false),
            (json!({ "backup": {} }), "Its backups are kept", false),
        ] {
            let text = describe_leftovers(&workload(&more).status.unwrap()).join("\n");
            assert!(text.contains(expected), "{text}");
            assert_eq!(text.contains("docker volume rm"), names_deletion, "{text}");
        }
    }
}
