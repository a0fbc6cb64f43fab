//! Messages that explain why a restore keeps a workload from running, and that recommend a restore when it would help.

use postroad_cluster::refusal::{Refusal, code};
use postroad_core::time::WallTime;

use super::{
    REPLACED_WITHIN, WorkloadStatus,
    backup::HeldBackupStatus,
    restore::{CleanupStatus, Moment},
};

impl WorkloadStatus {
    /// Whether the replica is missing only because a restore stopped it. This does not count as an outage, unless the
    /// host becomes unreachable or the replica fails to start.
    #[doc(hidden)]
    #[must_use]
    pub fn is_paused_by_restore(&self, now: WallTime) -> bool {
        if let Some(restore) = &self.restore
            && restore.is_writing
        {
            return !self.silent_hosts.contains(&restore.node);
        }
        let Some(last) = &self.last_restore else { return false };
        let has_lost_data = self.data.as_ref().is_some_and(|data| data.loss().is_some());
        let can_start = !has_lost_data && self.half_restored().is_none() && !self.silent_hosts.contains(&last.node);
        let is_stuck = self.candidates.iter().any(|host| host.node == last.node && host.is_stuck);
        last.was_writing
            && can_start
            && !is_stuck
            && self.blocking_drain().is_none()
            && now.since(last.ended) <= REPLACED_WITHIN
            && self.last_failure().is_none_or(|at| at < last.ended)
    }

    /// The host on which an interrupted restore left a mix of old and restored files.
    #[doc(hidden)]
    #[must_use]
    pub fn half_restored(&self) -> Option<&CleanupStatus> {
        self.cleanups.iter().find(|cleanup| cleanup.is_half_restored)
    }

    /// The copies that are held until the operator releases them, newest first.
    #[doc(hidden)]
    pub fn held_copies(&self) -> impl Iterator<Item = &Moment> {
        self.kept_copies.iter().filter(|copy| copy.kind.is_held())
    }

    /// Returns when the last restore ended, if that restore undid a deletion. `good` is when the data was last intact,
    /// and `found` is when it was first seen to be missing.
    #[doc(hidden)]
    #[must_use]
    pub fn when_deletion_was_undone(&self, good: WallTime, found: WallTime) -> Option<WallTime> {
        let last = self.last_restore.as_ref().filter(|last| last.was_writing && last.failure.is_none())?;
        (last.taken <= good && found < last.ended).then_some(last.ended)
    }

    /// Returns the time of the first backup after the held backup, which is when the data was first seen to be missing.
    #[doc(hidden)]
    #[must_use]
    pub fn when_deletion_was_found(&self, held: &HeldBackupStatus) -> WallTime {
        let mut backups = self.restore_history.iter().flat_map(|history| &history.backups);
        backups.find(|backup| backup.taken > held.taken).map_or(held.since, |backup| backup.taken.min(held.since))
    }

    /// Returns the standby if it is reachable and the owner is not. A restore then makes the standby the owner.
    #[doc(hidden)]
    #[must_use]
    pub fn standby_for_restore(&self) -> Option<&str> {
        let data = self.data.as_ref().filter(|data| data.is_unreachable(&data.owner) && !data.is_doubted)?;
        data.standby.as_deref().filter(|standby| !data.is_unreachable(standby))
    }

    /// Rejects a restore that the data's host could not perform.
    ///
    /// # Errors
    /// Returns `DATA_OWNER_UNCERTAIN`, with a hint on how to proceed.
    #[doc(hidden)]
    pub fn check_host_for_restore(&self, host: &str) -> Result<(), Refusal> {
        let name = &self.name;
        let part = if self.has_data { "has the data" } else { "backs up the images" };
        let refuse = |why: &str, hint: String| {
            let message = format!("cannot restore on {host}, which {part} of {name}, because it {why}");
            Err(Refusal::new(code::DATA_OWNER_UNCERTAIN, message, hint))
        };
        // An owner that was removed from the cluster is no longer one of the workload's hosts, but is still
        // unreachable.
        let is_gone = self.data.as_ref().is_some_and(|data| data.is_unreachable(host));
        if is_gone || self.silent_hosts.iter().any(|unresponsive| unresponsive == host) {
            let instead = if !self.has_data {
                "try again in a minute, after another node has taken over".to_owned()
            } else if self.data.as_ref().is_some_and(|data| data.promotable().is_some()) {
                format!(
                    "promote the standby, which loses all writes since its copy: postroad workload promote {name}, \
                     or restore without --to"
                )
            } else {
                format!(
                    "bring its host back. If it is lost, replace it, which restores the last backup and loses all \
                     later writes: postroad recover CLUSTER --off {host}=TARGET. If you have no new host, remove the \
                     workload with --force and add it on another node under the same name, which keeps its backups"
                )
            };
            return refuse("is unreachable", format!("Bring {host} back, or {instead}"));
        }
        if self.candidates.iter().any(|candidate| candidate.node == host && !candidate.is_reporting) {
            let hint = "Set run = \"on\" under [workload] in its postroad.toml, and restart the node";
            return refuse("does not accept workloads", hint.to_owned());
        }
        Ok(())
    }

    /// Why a restore is keeping the workload from running, if one is.
    pub(super) fn why_restoring(&self) -> Option<String> {
        if !self.is_wanted() {
            return None;
        }
        if let Some(restore) = &self.restore
            && restore.is_writing
        {
            return Some(restore.summary());
        }
        if self.awaits_restore {
            let name = &self.name;
            return Some(format!(
                "the only host with its data was lost. Restore the data on the new host: postroad workload restore \
                 {name}. To start it with whatever files that host has instead: postroad workload start {name}"
            ));
        }
        let CleanupStatus { node, failure, .. } = self.half_restored()?;
        let waits = format!("a restore was interrupted, and it will start once {node} has put the previous files back");
        Some(match failure {
            Some(failure) => format!("{waits}; {node} reports: {failure}"),
            None => waits,
        })
    }

    /// The reason to show between the end of a restore and the first healthy replica.
    pub(super) fn why_starting_after_restore(&self, now: WallTime) -> Option<String> {
        let last = self.last_restore.as_ref()?;
        if !self.is_paused_by_restore(now) {
            return None;
        }
        Some(format!("it is starting on {}; {}", last.node, last.summary()))
    }

    /// Why the standby is not receiving copies, if a backup or a restore is the cause.
    pub(super) fn why_copies_wait(&self, standby: &str) -> Option<String> {
        if self.restore.is_some() {
            return Some("copies are paused while its data is being restored".to_owned());
        }
        let running = self.backup.as_ref()?.running.as_ref()?;
        if running.node != standby {
            return None;
        }
        Some(format!("copies are paused while {standby} backs up its current copy"))
    }

    /// Returns a hint to append to other advice on lost data, if a restore point may exist. Enabled backups are enough,
    /// because a new cluster has no record of the backups that its location may already contain.
    pub(super) fn restore_advice(&self) -> String {
        if self.kept_copies.is_empty() && self.backup.is_none() {
            return String::new();
        }
        format!("; or list the older copies and backups: postroad workload restore {}", self.name)
    }

    /// Returns the message and hint for when the standby has detected that the owner's disk was rolled back. The hint
    /// offers the two ways to continue.
    pub(super) fn rollback_advice(&self) -> Option<(String, String)> {
        let data = self.data.as_ref().filter(|data| data.is_set_back)?;
        let name = &self.name;
        let owner = &data.owner;
        let message = format!("its data on {owner} is outdated: {}; {}", data.loss()?.reason, data.copy_summary());
        let hint = format!(
            "Continue from the standby's newer copy: postroad workload promote {name}; or accept the older files and \
             lose all later writes: postroad workload promote {name} {owner}{}",
            self.restore_advice()
        );
        Some((message, hint))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: WallTime = WallTime(1_000_000);

    /// A workload without a replica, whose data is on node `a`.
    fn workload(more: &Value) -> WorkloadStatus {
        let mut status = json!({
            "name": "shop", "state": "down", "copies": [], "wanted": 1, "failover": "calm", "has_data": true,
            "candidates": [{ "node": "a" }], "voters": [{ "relay": "c" }],
        });
        status.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn stop_for_a_restore_is_not_an_outage_unless_it_is_stuck() {
        let writing = json!({ "moment": "m", "node": "a", "is_writing": true, "waits_for": "x" });
        let ended = |ago: u64| json!({ "moment": "m", "node": "a", "was_writing": true, "ended": NOW.0 - ago });
        let half = json!([{ "node": "a", "is_half_restored": true, "failure": "the disk is full" }]);
        let drained = json!({
            "last_restore": ended(2_000), "available_mode": true, "voters": [],
            "candidates": [{ "node": "a", "obstacle": "it is drained", "is_drained": true }],
        });
        for (more, is_planned, expected) in [
            (json!({ "restore": writing }), true, "its data is being restored from restore point m: x"),
            (json!({ "restore": writing, "silent_hosts": ["a"] }), false, "its data is being restored"),
            (json!({ "restore": { "node": "a" } }), false, "a node is about to start it"),
            (json!({ "last_restore": ended(2_000) }), true, "it is starting on a; its data was restored"),
            (drained, false, "a: it is drained"),
            (json!({ "last_restore": ended(61_000) }), false, "a node is about to start it"),
            (json!({ "last_restore": ended(2_000), "cleanups": half }), false, "back; a reports: the disk is full"),
        ] {
            let status = workload(&more);
            let reason = status.why(NOW).unwrap();
            assert!(reason.contains(expected), "{more}: {reason}");
            assert_eq!(status.is_changing(NOW), is_planned, "{more}");
        }
    }

    #[test]
    fn host_that_cannot_restore_is_rejected_with_a_hint() {
        let sound = json!({ "silent_hosts": ["b"], "candidates": [{ "node": "a", "is_reporting": true }] });
        assert_eq!(workload(&sound).check_host_for_restore("a"), Ok(()));
        let with_copy = json!({ "owner": "a", "standby": "b", "copy": {}, "unreachable": ["a"] });
        for (more, expected) in [
            (json!({ "silent_hosts": ["a"] }), "add it on another node under the same name"),
            (json!({ "data": with_copy }), "postroad workload promote shop"),
            (json!({}), "under [workload]"),
        ] {
            let hint = workload(&more).check_host_for_restore("a").unwrap_err().hint;
            assert!(hint.contains(expected), "{more}: {hint}");
        }
    }

    #[test]
    fn hint_for_outdated_owner_data_offers_both_promotions() {
        let troubles = json!([{ "node": "a", "kind": "lost", "reason": "so it says" }]);
        let data = json!({ "owner": "a", "standby": "b", "copy": {}, "troubles": troubles, "is_set_back": true });
        let (message, hint) = workload(&json!({ "data": data })).lost_data().unwrap();
        assert!(message.starts_with("its data on a is outdated: so it says"), "{message}");
        assert!(hint.contains("postroad workload promote shop;"), "{hint}");
        assert!(hint.ends_with("postroad workload promote shop a") && !hint.contains("Remount"), "{hint}");
    }

    #[test]
    fn lost_data_hint_suggests_restore_only_if_a_restore_point_may_exist() {
        let data = json!({ "owner": "a", "troubles": [{ "node": "a", "kind": "lost" }] });
        for (more, is_named) in [
            (json!({ "data": data }), false),
            (json!({ "data": data, "kept_copies": [{ "kind": "earlier-copy" }] }), true),
            (json!({ "data": data, "backup": {} }), true),
        ] {
            let (_, hint) = workload(&more).lost_data().unwrap();
            assert_eq!(hint.ends_with("postroad workload restore shop"), is_named, "{hint}");
        }
    }

    #[test]
    fn stale_copy_message_mentions_a_backup_running_on_the_standby() {
        let data = json!({ "owner": "a", "standby": "b", "copy": {}, "is_stale": true });
        for (node, is_shown) in [("b", true), ("a", false)] {
            let status = workload(&json!({ "data": data, "backup": { "running": { "node": node } } }));
            let (message, _) = status.stale_copy().unwrap();
            assert_eq!(message.ends_with("copies are paused while b backs up its current copy"), is_shown, "{message}");
        }
    }
}
