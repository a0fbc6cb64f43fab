//! Shows a workload's restore points, and explains why none matches what the operator asked for.

use postroad_api::{
    Failure,
    format::{bytes, plural},
    restore_points::{NoMatch, RestorePoints, Selector},
    status::workload::restore::Moment,
};
use postroad_client::{Client, plan::restore};
use postroad_cluster::refusal::{Refusal, code};
use postroad_host::output::{format::now, result::Style, table::Table};

use super::when::date;

/// Describes the size of a restore point, if known.
pub(super) fn size(point: &Moment) -> String {
    match (point.bytes, point.files) {
        (Some(size), Some(files)) => format!("{} in {}", bytes(size), plural(files, "file")),
        (Some(size), None) => bytes(size),
        (None, _) => String::new(),
    }
}

/// Fetches the list of backups from a host, if backups are enabled.
pub(super) fn add_backups(points: &mut RestorePoints<'_>, client: &Client, host: &str) {
    let status = points.status;
    if status.backup.is_none() {
        return;
    }
    if status.silent_hosts.iter().any(|unreachable| unreachable == host) {
        points.backups_failure = Some(format!("{host}, which lists them, is unreachable"));
        return;
    }
    match restore::backups(client, &status.name, host) {
        Ok(listed) => points.add_listed_backups(&listed, now()),
        Err(failure) => points.backups_failure = Some(failure.message),
    }
}

/// Returns warnings about the restore points that may be missing from the list, and why.
pub(super) fn warnings(points: &RestorePoints<'_>) -> Vec<String> {
    let status = points.status;
    let mut warnings = Vec::new();
    if status.has_data {
        for node in &status.silent_hosts {
            warnings.push(format!("copies on {node} are not listed, because it is unreachable"));
        }
    }
    if let Some(failure) = &points.backups_failure {
        let has_recorded = points.all.iter().any(|point| point.snapshot.is_some());
        let effect = if has_recorded { "so only the last recorded backups are shown" } else { "so none are shown" };
        warnings.push(format!("could not list the backups, {effect}: {failure}"));
    }
    if let Some(damage) = status.backup.as_ref().and_then(|backup| backup.damage.as_ref()) {
        warnings.push(damage.summary(status.name.as_str()));
    }
    warnings
}

pub(super) fn list(points: &RestorePoints<'_>, style: Style) -> String {
    let status = points.status;
    let name = &status.name;
    let mut lines = Vec::new();
    if points.all.is_empty() {
        lines.push(format!("{name} currently has no copy or backup to restore"));
    } else {
        let mut table = Table::new(["id", "taken", ">age", "what", ">revision", "size"]);
        for point in &points.all {
            let revision = point.revision.map_or_default(|number| number.to_string());
            table.row([point.id.clone(), date(point.taken), point.age(), point.summary(), revision, size(point)]);
        }
        lines.push(table.render_whole(style).trim_end().to_owned());
        let what = if status.has_data {
            "restore one"
        } else {
            "load the images from one (these backups contain only images)"
        };
        lines.push(format!("To {what}: postroad workload restore {name} --at ID"));
    }
    if points.all.is_empty() && status.backup.is_some() && points.backups_failure.is_none() {
        lines.push(format!("To create a backup now: postroad backups run {name}"));
    }
    if let Some(restore) = &status.restore {
        lines.push(format!("In progress: {}", restore.summary()));
    }
    if status.has_data && status.data.is_none() {
        lines.push(format!("To keep earlier copies, add a standby: postroad workload set {name} --on NODE"));
    }
    if status.backup.is_none() {
        lines.push("Backups are disabled. To enable them: postroad backups set LOCATION --key-file FILE".to_owned());
    }
    lines.join("\n")
}

pub(super) fn choose<'a>(points: &'a RestorePoints<'_>, selector: &Selector) -> Result<&'a Moment, Failure> {
    let name = &points.status.name;
    points.choose(selector).map_err(|no_match| match (no_match, selector) {
        (NoMatch::UnknownId, Selector::Id(id)) => not_found(points, &format!("{name} has no restore point {id}")),
        (NoMatch::Empty | NoMatch::UnknownId, _) => {
            not_found(points, &format!("{name} currently has no copy or backup to restore"))
        }
        (NoMatch::NothingToUndo, _) if !points.status.has_data => {
            not_found(points, &format!("there is nothing to undo, because {name} has no data for a restore to replace"))
        }
        (NoMatch::NothingToUndo, _) => not_found(
            points,
            &format!(
                "there is nothing to undo, because no copy of {name} has the files that its last restore replaced"
            ),
        ),
        (NoMatch::TooEarly { oldest }, _) => {
            let message = format!(
                "{name} has no restore point that old. The oldest is the {} from {}, {} ago",
                oldest.summary(),
                date(oldest.taken),
                oldest.age()
            );
            not_found(points, &message)
                .hint(format!("To restore it: postroad workload restore {name} --at {}", oldest.id))
        }
        (NoMatch::BackupMayBeCloser { copy }, _) => {
            let failure = points.backups_failure.as_deref().unwrap_or_default();
            let message = format!(
                "a backup may be closer to that time than any copy, but the backups could not be listed: {failure}"
            );
            let hint = format!(
                "Fix the cause, or use the {}, which is {} old: postroad workload restore {name} --at {}",
                copy.summary(),
                copy.age(),
                copy.id
            );
            Refusal::new(code::BACKUP_REPOSITORY, message, hint).into()
        }
    })
}

/// Builds the error for a restore point that was not found. It mentions any restore points that could not be listed.
fn not_found(points: &RestorePoints<'_>, message: &str) -> Failure {
    let mut parts = vec![message.to_owned()];
    parts.extend(warnings(points));
    let code = if points.backups_failure.is_some() { code::BACKUP_REPOSITORY } else { code::DATA_NO_COPY };
    let hint = format!("List the restore points: postroad workload restore {}", points.status.name);
    Refusal::new(code, parts.join("; "), hint).into()
}

#[cfg(test)]
mod tests {
    use postroad_api::{status::workload::WorkloadStatus, types::backups::ListedBackup};
    use postroad_core::time::WallTime;
    use serde_json::{Value, json};

    use super::*;

    fn status(more: &Value) -> WorkloadStatus {
        let copies = json!([
            { "id": "replaced", "taken": 50_000, "kind": "before-restore", "node": "a" },
            { "id": "newest", "taken": 40_000, "kind": "newest-copy", "node": "b" },
            { "id": "earlier", "taken": 20_000, "kind": "earlier-copy", "node": "b" },
        ]);
        let mut status = json!({
            "name": "shop", "state": "running", "copies": [], "wanted": 1, "failover": "calm", "candidates": [],
            "voters": [], "kept_copies": copies, "has_data": true,
        });
        status.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(status).unwrap()
    }

    fn add(points: &mut RestorePoints<'_>, snapshot: &str, taken: u64) {
        let backup = ListedBackup { snapshot: snapshot.to_owned(), taken: WallTime(taken), ..ListedBackup::default() };
        points.add_listed_backups(&[backup], WallTime(taken));
    }

    /// Returns the ID of the chosen restore point, or the error code.
    fn chosen(points: &RestorePoints<'_>, when: &Selector) -> String {
        choose(points, when).map_or_else(|failure| failure.code.into_owned(), |point| point.id.clone())
    }

    fn at(ms: u64) -> Selector {
        Selector::At(WallTime(ms))
    }

    #[test]
    fn time_selects_latest_restore_point_at_or_before_it() {
        let status = status(&json!({}));
        let mut points = RestorePoints::of_copies(&status);
        add(&mut points, "aaaaaaaa11", 20_000);
        add(&mut points, "bbbbbbbb22", 30_000);
        add(&mut points, "cccccccc33", 10_000);
        for (when, expected) in [
            (Selector::Latest, "newest"),
            (at(60_000), "newest"),
            (at(39_999), "bbbbbbbb"),
            (at(30_000), "bbbbbbbb"),
            (at(20_000), "earlier"),
            (at(19_999), "cccccccc"),
            (at(9_999), "DATA_NO_COPY"),
            (Selector::Id("aaaaaaaa".to_owned()), "aaaaaaaa"),
            (Selector::Id("aaaaaaaa11".to_owned()), "aaaaaaaa"),
            (Selector::Id("replaced".to_owned()), "replaced"),
            (Selector::Id("dddddddd".to_owned()), "DATA_NO_COPY"),
            (Selector::Undo, "replaced"),
        ] {
            assert_eq!(chosen(&points, &when), expected, "{when:?}");
        }
        let failure = choose(&points, &at(0)).unwrap_err();
        assert!(failure.message.contains("The oldest is the backup from 1970-01-01 00:00:10 UTC"), "{failure}");
        assert!(failure.hint.unwrap().ends_with("postroad workload restore shop --at cccccccc"));
    }

    #[test]
    fn a_damaged_backup_is_chosen_only_by_its_id() {
        let status = status(&json!({ "kept_copies": [], "backup": { "damage": { "incomplete": ["bbbbbbbb"] } } }));
        let mut points = RestorePoints::of_copies(&status);
        add(&mut points, "bbbbbbbb22", 30_000);
        add(&mut points, "cccccccc33", 10_000);
        assert_eq!(chosen(&points, &Selector::Latest), "cccccccc");
        assert_eq!(chosen(&points, &Selector::Id("bbbbbbbb".to_owned())), "bbbbbbbb");
    }

    #[test]
    fn does_not_select_a_copy_if_an_unlisted_backup_may_be_closer() {
        for (last, when, expected) in [
            (json!({ "taken": 30_000 }), Selector::Latest, "newest"),
            (json!({ "taken": 30_000 }), at(35_000), "BACKUP_REPOSITORY"),
            (json!({ "taken": 30_000 }), at(5_000), "BACKUP_REPOSITORY"),
            (json!(null), Selector::Latest, "BACKUP_REPOSITORY"),
            (json!(null), Selector::Id("earlier".to_owned()), "earlier"),
        ] {
            let status = status(&json!({ "backup": { "last": last } }));
            let points =
                RestorePoints { backups_failure: Some("it is locked".to_owned()), ..RestorePoints::of_copies(&status) };
            assert_eq!(chosen(&points, &when), expected, "{last} {when:?}");
            assert!(warnings(&points)[0].ends_with("it is locked"));
        }
    }

    #[test]
    fn undo_never_selects_files_from_an_earlier_restore() {
        for (last, expected) in [
            (json!({ "began": 45_000, "was_writing": true }), "replaced"),
            (json!({ "began": 90_000, "was_writing": true }), "DATA_NO_COPY"),
            (json!({ "began": 90_000, "was_writing": true, "failure": "it was cancelled" }), "replaced"),
            (json!({ "began": 90_000, "directory": "/srv/restored" }), "replaced"),
        ] {
            let status = status(&json!({ "last_restore": last }));
            assert_eq!(chosen(&RestorePoints::of_copies(&status), &Selector::Undo), expected, "{last}");
        }
    }

    #[test]
    fn empty_list_reports_unreachable_hosts_and_how_to_get_restore_points() {
        let status = status(&json!({ "kept_copies": [], "silent_hosts": ["b"] }));
        let points = RestorePoints::of_copies(&status);
        let text = list(&points, Style::default());
        assert!(text.contains("workload set shop --on NODE") && text.contains("backups set LOCATION"), "{text}");
        assert!(
            choose(&points, &Selector::Latest)
                .unwrap_err()
                .message
                .contains("on b are not listed, because it is unreachable")
        );
    }
}
