//! Explains why a standby that has a copy still could not recover the workload: either it cannot start a replica, or
//! the copy is missing a mount. The verdict, the problems, `check` and `promote` all use this module.

use postroad_cluster::printable::some;

use super::{DataStatus, WorkloadStatus};

impl DataStatus {
    /// Lists the mounts or directories that are missing from the standby's copy, as a sentence without a full stop.
    #[doc(hidden)]
    #[must_use]
    pub fn why_copy_is_incomplete(&self) -> Option<String> {
        if self.uncopied.is_empty() {
            return None;
        }
        Some(format!(
            "the copy is missing {}, which was added to the workload's data after the copy was taken",
            some(&self.uncopied)
        ))
    }
}

impl WorkloadStatus {
    /// Explains why a node could not currently start a replica if it owned the data. A drain does not count as a
    /// reason.
    #[doc(hidden)]
    #[must_use]
    pub fn why_host_cannot_start(&self, node: &str) -> Option<String> {
        let host = self.candidates.iter().find(|candidate| candidate.node == node)?;
        if host.obstacle.is_some() && !host.is_drained {
            return host.obstacle.clone();
        }
        let data = self.data.as_ref()?;
        if data.standby.as_deref() == Some(node) { data.start_obstacle.clone() } else { None }
    }

    /// Explains why the standby could not start a replica with all of the data, even though it is reachable and has a
    /// copy.
    #[doc(hidden)]
    #[must_use]
    pub fn why_standby_cannot_start(&self) -> Option<String> {
        let data = self.data.as_ref()?;
        let standby = data.promotable()?;
        self.why_host_cannot_start(standby).or_else(|| data.why_copy_is_incomplete())
    }

    /// Like `why_standby_cannot_start`, but returns a complete sentence and a hint.
    #[doc(hidden)]
    #[must_use]
    pub fn unfit_standby(&self) -> Option<(String, String)> {
        let why = self.why_standby_cannot_start()?;
        let name = &self.name;
        let standby = self.data.as_ref()?.promotable()?;
        let hint = if self.why_host_cannot_start(standby).is_some() {
            format!(
                "Fix the problem on {standby}, which rechecks automatically. To see the result: postroad workload \
                 show {name}"
            )
        } else {
            format!("The next copy will fix this. Check its progress: postroad workload data {name}")
        };
        Some((format!("its standby {standby} would not be able to start it after a promotion: {why}"), hint))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds a workload whose standby `b` has a copy and may be promoted automatically. The arguments supply
    /// additional fields.
    fn status(mut host: Value, mut data: Value) -> WorkloadStatus {
        host["node"] = json!("b");
        data["owner"] = json!("a");
        data["standby"] = json!("b");
        data["copy"] = json!({ "age_seconds": 5 });
        data["promote_after_seconds"] = json!(120);
        data["max_loss_seconds"] = json!(900);
        let status = json!({
            "name": "db", "state": "running", "copies": [], "wanted": 1, "failover": "fast",
            "candidates": [{ "node": "a" }, host], "voters": [], "data": data,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn standby_that_cannot_start_shows_the_reason_and_is_not_a_successor() {
        for (host, data, why, hint) in [
            (
                json!({ "obstacle": "it is getting the images" }),
                json!({}),
                "it is getting the images",
                "Fix the problem",
            ),
            (json!({}), json!({ "start_obstacle": "it lacks a key" }), "it lacks a key", "Fix the problem"),
            (
                json!({}),
                json!({ "uncopied": ["the volume new"] }),
                "the copy is missing the volume new",
                "The next copy",
            ),
        ] {
            let status = status(host, data);
            let found = status.unfit_standby().unwrap();
            assert!(found.0.contains(why) && found.1.starts_with(hint), "{found:?}");
            assert_eq!(status.automatic_successor(), None, "{why}");
        }
    }

    #[test]
    fn drained_unreachable_or_older_standby_is_not_reported_as_unfit() {
        assert_eq!(status(json!({}), json!({})).automatic_successor(), Some("b"));
        for (host, data) in [
            (json!({}), json!({})),
            (json!({ "obstacle": "it is drained", "is_drained": true }), json!({})),
            (json!({ "obstacle": "it is unreachable" }), json!({ "unreachable": ["b"] })),
        ] {
            assert_eq!(status(host, data).unfit_standby(), None);
        }
    }
}
