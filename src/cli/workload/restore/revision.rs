//! Explains how to get the application version that belongs to a restore point. A restore changes only the data, and
//! writes only the volumes and directories that are currently in use.

use postroad_api::{
    restore_points::RestorePoints,
    status::workload::{restore::Moment, restore_history::RestoreHistory},
};
use postroad_cluster::printable::{printable, some};

/// Warns if the restore point belongs to a revision with other images. The rollback may follow the restore only if
/// there is no [`SkippedData`].
pub(super) fn describe_other_images(points: &RestorePoints<'_>, point: &Moment, host: &str) -> Vec<String> {
    let name = &points.status.name;
    let Some(target) = points.rollback_target(point) else { return Vec::new() };
    let Some(current) = points.status.revision else { return Vec::new() };
    let effect = if points.missing_images(host).is_some() {
        format!("cannot start afterwards, because {host} does not have the images of revision {current}")
    } else {
        format!("stays on revision {current}")
    };
    vec![
        format!("This data was written by revision {target}. {name} {effect}"),
        format!(
            "To roll back to that revision, run this after the restore: postroad workload rollback {name} {target}"
        ),
    ]
}

/// The volumes and directories of a restore point that a restore skips, because the workload no longer uses them.
pub(super) struct SkippedData {
    /// Their names, for use in a sentence.
    pub(super) places: String,
    /// The cause, and the commands that restore everything.
    pub(super) advice: String,
}

impl SkippedData {
    /// Returns `None` if nothing is skipped, or if the cluster no longer knows the restore point's revision.
    pub(super) fn find(points: &RestorePoints<'_>, point: &Moment) -> Option<Self> {
        let name = &points.status.name;
        let history = points.status.restore_history.as_deref()?;
        let current = history.revision(points.status.revision?)?;
        let writer = history.revision(point.revision?)?;
        // While a revision is unproven, the data of its predecessor is still in use.
        let is_in_use = |place: &String| current.data.contains(place) || uses(history, current.rollback_target, place);
        let skipped: Vec<&String> = writer.data.iter().filter(|place| !is_in_use(place)).collect();
        if skipped.is_empty() {
            return None;
        }
        let target = writer.rollback_target.and_then(|number| history.revision(number));
        let switch = match target {
            Some(target) if !target.is_data_left_behind && skipped.iter().all(|place| target.data.contains(place)) => {
                format!("postroad workload rollback {name} {}", target.number)
            }
            _ => format!(
                "postroad workload set {name} ...    # with the Compose file, or the image and mounts, of revision {}",
                writer.number
            ),
        };
        let places = printable(&some(skipped)).into_owned();
        let advice = [
            format!(
                "This restore skips {places}, which revision {} used and revision {} does not. A rollback afterwards \
                 does not restore that data",
                writer.number, current.number
            ),
            "To restore all of the data, change the revision first:".to_owned(),
            format!("  postroad workload stop {name}"),
            format!("  {switch}"),
            format!("  postroad workload restore {name} --at {}", point.id),
            format!("  postroad workload start {name}"),
        ];
        Some(Self { places, advice: advice.join("\n") })
    }
}

fn uses(history: &RestoreHistory, revision: Option<u32>, place: &str) -> bool {
    let revision = revision.and_then(|number| history.revision(number));
    revision.is_some_and(|revision| revision.data.iter().any(|used| used == place))
}

#[cfg(test)]
mod tests {
    use postroad_api::status::workload::WorkloadStatus;
    use serde_json::json;

    use super::*;

    #[test]
    fn revision_is_changed_before_the_restore_if_a_volume_was_replaced() {
        for (volume, is_proven, is_data_left_behind, expected) in [
            ("pg15", true, false, None),
            ("pg17", false, false, None),
            ("pg17", true, false, Some("postroad workload rollback shop 1")),
            ("pg17", true, true, Some("postroad workload set shop")),
        ] {
            let old = json!({
                "number": 1, "data": ["pg15", "uploads"], "rollback_target": 1,
                "is_data_left_behind": is_data_left_behind,
            });
            let target = if is_proven { 2 } else { 1 };
            let current = json!({ "number": 2, "data": [volume, "uploads"], "rollback_target": target });
            let status = json!({
                "name": "shop", "state": "running", "copies": [], "wanted": 1, "failover": "calm", "candidates": [],
                "voters": [], "revision": 2, "restore_history": { "revisions": [old, current] },
            });
            let status: WorkloadStatus = serde_json::from_value(status).unwrap();
            let point = Moment { id: "0123abcd".to_owned(), revision: Some(1), ..Moment::default() };
            let skipped = SkippedData::find(&RestorePoints::of_copies(&status), &point);
            assert_eq!(skipped.is_some(), expected.is_some(), "{volume} {is_proven}");
            if let Some((skipped, switch)) = skipped.zip(expected) {
                assert_eq!(skipped.places, "pg15");
                let (_, after_switch) = skipped.advice.split_once(switch).unwrap();
                assert!(after_switch.contains("postroad workload restore shop --at 0123abcd"), "{}", skipped.advice);
            }
        }
    }
}
