//! Describes which data and which revision a recovery will use, before the operator confirms it.

use postroad_core::time::WallTime;

use super::{LostHosts, steps::StepInputs};
use crate::{
    format::bytes,
    restore_points::{Objection, RestorePoints, Selector},
    status::workload::{
        WorkloadStatus,
        restore::{Moment, MomentKind},
    },
};

/// The most alternatives that the plan lists. `workload restore` lists all of them.
const ALTERNATIVES_MAX: usize = 5;

/// Describes the plan for one workload. Returns nothing if the lost hosts had neither its data nor the only copy of its
/// images.
#[must_use]
pub fn describe(status: &WorkloadStatus, lost: &LostHosts, now: WallTime) -> Vec<String> {
    let name = &status.name;
    let inputs = StepInputs { status, lost, backups: None, chosen: None, have_all_reported: true, now };
    if !status.has_data {
        return describe_images(inputs).into_iter().collect();
    }
    let owner = status.data.as_ref().map(|data| &data.owner);
    let Some(host) = owner.or_else(|| Some(&status.candidates.first()?.node)).filter(|host| lost.includes(host)) else {
        return Vec::new();
    };
    if lost.leaves_no_node(status) {
        return vec![format!("{name} stays down, because its data may be only on {host}, which gets no new host.")];
    }

    let points = inputs.points();
    let data = status.data.as_ref();
    let standby = data.and_then(|data| data.standby.as_deref()).filter(|standby| !lost.includes(standby));
    // The standby's copy may be unknown, because its report cannot arrive while there is no leader.
    let unreported = standby.filter(|standby| status.silent_hosts.iter().any(|unresponsive| unresponsive == standby));
    let Ok(point) = points.choose(&Selector::NewestGood) else {
        return vec![match unreported {
            Some(standby) => {
                format!("{name} will continue from its copy on {standby}, and lose everything written since.")
            }
            None if status.backup.is_some() => format!(
                "{name} will use the newest good backup in its repository, and lose everything written since. If its \
                 images or volumes have changed since that backup, it is rolled back to the revision that was running \
                 then. The cluster has no record of such a backup. If there is none, {name} stays down."
            ),
            None => format!("{name} stays down, because it has no copy and no backup."),
        }];
    };

    let used = describe_point(point);
    let revision = describe_revision(&points, point, lost);
    let mut sentences = vec![match unreported {
        Some(standby) => format!(
            "{name} will use the newest good copy on {standby} and the revision that wrote it, and lose everything \
             written since. Promoting the newest copy discards the earlier ones. If that copy is missing or older, \
             it will use the {used}. It will then run {revision}."
        ),
        None => format!("{name} will use the {used}, and lose everything written since. It will run {revision}."),
    }];
    sentences.extend(describe_unrecorded_backups(status, point));
    sentences.extend(describe_secrets(&points, point, lost));
    if let Some(objection) = points.objection(point) {
        sentences.push(format!("{name} has no better restore point, although this one {}.", objection.as_str()));
    }
    if let Some(standby) = inputs.full_standby()
        && let Some(last) = status.backup.as_ref().and_then(|backups| backups.last.as_ref())
        && last.taken > point.taken
    {
        sentences.push(format!(
            "{name} has a newer backup, taken {} ago, but {standby} has no disk space to restore it. To use that \
             backup, replace the host: --off {host}=TARGET",
            last.age()
        ));
    }
    sentences.extend(describe_alternatives(&points, point));
    sentences
}

/// Describes a workload without data, which needs its backup only if no surviving host has its images.
fn describe_images(inputs: StepInputs<'_>) -> Option<String> {
    let StepInputs { status, lost, .. } = inputs;
    let is_affected = status.candidates.iter().any(|host| lost.includes(&host.node));
    if !status.is_wanted() || status.replicas.iter().any(|replica| !lost.includes(&replica.node)) {
        return None;
    }
    let points = inputs.points();
    let point = points.choose(&Selector::NewestGood).ok().filter(|_| is_affected || status.candidates.is_empty())?;
    let mut sentences = vec![format!(
        "If no surviving host has its images, {} will load them from the {}. It will then run {}.",
        status.name,
        describe_point(point),
        describe_revision(&points, point, lost)
    )];
    sentences.extend(describe_unrecorded_backups(status, point));
    Some(sentences.join(" "))
}

/// The plan knows only the backups that the cluster has recorded. A cluster that is or was restored has no record of
/// the backups that were made after its own backup.
fn describe_unrecorded_backups(status: &WorkloadStatus, point: &Moment) -> Option<String> {
    (point.kind == MomentKind::Backup).then(|| {
        format!("If the repository of {} has a newer good backup, that backup and its revision are used.", status.name)
    })
}

fn describe_point(point: &Moment) -> String {
    let size = point.bytes.map_or_default(|size| format!(", {}", bytes(size)));
    format!("{} ({}, taken {} ago{size})", point.summary(), point.id, point.age())
}

fn describe_revision(points: &RestorePoints<'_>, point: &Moment, lost: &LostHosts) -> String {
    let current = points.status.revision.unwrap_or(1);
    match points.rollback_target(point) {
        Some(target) if lost.supports_takeover() => {
            format!("revision {target} with its configuration, instead of revision {current}")
        }
        Some(target) => format!("revision {current}, or revision {target} if the newer images are lost"),
        None => format!("revision {current}"),
    }
}

/// Lists the secrets that were changed after a restore point. The restored data may still expect the old value, such as
/// a database's password.
fn describe_secrets(points: &RestorePoints<'_>, point: &Moment, lost: &LostHosts) -> Option<String> {
    let name = &points.status.name;
    let changed = &points.status.restore_history.as_ref()?.revision(point.revision?)?.changed_secrets;
    let first = changed.first()?;
    let effect = if lost.supports_takeover() || points.rollback_target(point).is_none() {
        "It keeps their current values. If the restored data needs an earlier value, set that again"
    } else {
        "If it returns to the earlier revision, it gets their earlier values. To use a current value, set it again"
    };
    let names = changed.join(", ");
    Some(format!(
        "These secrets of {name} changed after that restore point: {names}. {effect}: postroad secret set {first}"
    ))
}

fn describe_alternatives(points: &RestorePoints<'_>, chosen: &Moment) -> Vec<String> {
    let name = &points.status.name;
    let is_promoted = points.choose(&Selector::StandbyCopy) == Ok(chosen);
    let is_discarded = |point: &&Moment| {
        let is_lost_on_promotion = point.kind == MomentKind::EarlierCopy || point.is_dropped_by_promotion;
        is_promoted && point.node == chosen.node && is_lost_on_promotion
    };
    let others = points.all.iter().filter(|point| *point != chosen);
    let mut sentences = Vec::new();
    for point in others.clone().filter(is_discarded) {
        sentences.push(format!(
            "The promotion discards the {}. To use that copy, cancel now and run: postroad workload restore {name} --at {}",
            describe_point(point),
            point.id
        ));
    }
    for point in others.clone().filter(|point| !is_discarded(point)).take(ALTERNATIVES_MAX) {
        let why = points.objection(point).map(|objection| format!(", which {}", objection.as_str()));
        sentences.push(format!("{name} also has the {}{}.", describe_point(point), why.unwrap_or_default()));
    }
    if others.clone().any(|point| points.objection(point) == Some(Objection::AfterDeletion)) {
        sentences.push(format!(
            "If the deletion in {name} was intended, cancel now and close its alert, so that the newest data is used: \
             postroad workload data {name} --release"
        ));
    }
    sentences
}

#[cfg(test)]
mod tests {
    use postroad_core::level::Level;
    use serde_json::json;

    use super::*;
    use crate::restore_points::tests::{copy, status};

    #[test]
    fn the_plan_names_the_revision_the_data_and_the_alternatives() {
        let lost = LostHosts { nodes: vec!["a".to_owned()], unreplaced: Vec::new(), level: Level(5) };
        let status = status(&json!({
            "data": { "owner": "a", "standby": "b", "copy": {}, "unreachable": ["a"] },
            "kept_copies": [copy("newest-copy", 5_000)],
            "backup": { "last": { "snapshot": "0123abcd", "taken": 10_000, "bytes": 9 } },
        }));
        let expected = [
            "shop will use the backup (0123abcd, taken 30 s ago), and lose everything written since. It will run \
             revision 1 with its configuration, instead of revision 3.",
            "If the repository of shop has a newer good backup, that backup and its revision are used.",
            "These secrets of shop changed after that restore point: token. It keeps their current values. If the \
             restored data needs an earlier value, set that again: postroad secret set token",
            "shop also has the newest copy on b (newest-copy, taken 1 s ago).",
        ];
        assert_eq!(describe(&status, &lost, WallTime(40_000)), expected);
    }

    #[test]
    fn the_plan_names_no_revision_if_it_does_not_know_the_backup() {
        let lost = LostHosts { nodes: vec!["a".to_owned()], unreplaced: Vec::new(), level: Level(5) };
        let status = status(&json!({ "data": { "owner": "a", "unreachable": ["a"] } }));
        let plan = describe(&status, &lost, WallTime(40_000)).join(" ");
        assert!(
            plan.contains("rolled back to the revision that was running") && !plan.contains("revision 3"),
            "{plan}"
        );
    }

    #[test]
    fn the_plan_says_which_copies_a_promotion_discards() {
        let lost = LostHosts { nodes: vec!["a".to_owned()], unreplaced: vec!["a".to_owned()], level: Level(5) };
        let status = status(&json!({
            "candidates": [{ "node": "a" }],
            "data": { "owner": "a", "standby": "b", "copy": {}, "unreachable": ["a"] },
            "kept_copies": [copy("newest-copy", 40_000), copy("earlier-copy", 36_000)],
        }));
        let plan = describe(&status, &lost, WallTime(50_000));
        assert!(plan[0].starts_with("shop will use the newest copy on b"), "{plan:?}");
        assert!(plan[1].starts_with("The promotion discards") && plan[1].ends_with("--at earlier-copy"), "{plan:?}");
    }
}
