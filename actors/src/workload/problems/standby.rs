//! Detects standbys that have a fresh copy but still could not bring the workload back.

use std::time::Duration;

use postroad_api::status::workload::{StrayLinkStatus, WorkloadStatus};

use crate::problem::{Kind, Severity, persistent};

/// How long a standby may take after a deploy to get the new images, and a copy with the new mounts.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn cannot_start(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let (message, hint) = workload.unfit_standby()?;
    if !workload.is_wanted() {
        return None;
    }
    let kind = persistent(Severity::AtRisk, "WORKLOAD_UNPREPARED").after(CATCH_UP_TIMEOUT);
    Some((kind, format!("workload {}: {message}", workload.name), hint))
}

pub(super) fn stray_links(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let mut links = workload.data.as_ref()?.stray_links.clone();
    links.retain(|link| !link.is_volatile());
    if links.is_empty() {
        return None;
    }
    let name = &workload.name;
    let summaries: Vec<String> = links.iter().map(StrayLinkStatus::summary).collect();
    let message =
        format!("workload {name} may lose data or fail to start after a move or a promotion: {}", summaries.join("; "));
    let hint = links.first()?.remedy(name.as_str(), workload.kind.is_some());
    Some((persistent(Severity::AtRisk, "WORKLOAD_COPY_INCOMPLETE"), message, hint))
}

#[cfg(test)]
mod tests {
    use postroad_core::time::WallTime;
    use serde_json::json;

    use super::*;
    use crate::{
        problem::{ProblemAges, ProblemCollector},
        workload::problems::find,
    };

    #[test]
    fn stray_symlink_is_reported_soon_and_missing_mount_after_a_deploy_grace_period() {
        let data = json!({
            "owner": "a", "standby": "b", "copy": { "age_seconds": 5 }, "uncopied": ["/srv/new"],
            "stray_links": [{ "place": "/srv/db", "path": "pg_wal", "target": "/mnt/wal" }],
        });
        let status = json!({
            "name": "db", "state": "running", "copies": [], "wanted": 1, "failover": "fast",
            "candidates": [{ "node": "a" }, { "node": "b" }], "voters": [], "data": data,
        });
        let workloads: [WorkloadStatus; 1] = [serde_json::from_value(status).unwrap()];
        let ages = ProblemAges::default();
        let link = "pg_wal in /srv/db is a symbolic link to /mnt/wal";
        let mount = "its standby b would not be able to start it after a promotion: the copy is missing /srv/new";
        for (seconds, expected) in [(0, vec![]), (59, vec![link]), (60, vec![link, mount])] {
            let now = WallTime(seconds * 1_000);
            let mut collector = ProblemCollector::new(&ages, now);
            find(&workloads, now, &mut collector);
            let problems = collector.finish();
            assert_eq!(problems.len(), expected.len(), "{problems:?}");
            for words in expected {
                assert!(problems.iter().any(|problem| problem.message.contains(words)), "{problems:?}");
            }
        }
    }
}
