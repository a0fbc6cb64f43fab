//! Determines the next step in a workload's recovery. Each step follows from the current status, so an interrupted
//! recovery needs no special case.

use postroad_cluster::limits::REPORT_STALE;
use postroad_core::time::WallTime;

use super::{LostHosts, Order};
use crate::{
    restore_points::{RestorePoints, Selector},
    status::workload::{
        CandidateStatus, DataFault, DataStatus, WorkloadStatus,
        restore::{Moment, MomentKind},
    },
    types::backups::ListedBackup,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Done,
    /// The cluster brings the workload back without further orders.
    Wait,
    /// The data is changing owners, or the standby has not reported yet.
    WaitForOwner,
    WaitForRestore,
    ListBackups(String),
    Send(Order),
    /// The recovery cannot continue without the operator, for this reason.
    Blocked(String),
}

/// Everything that the next step depends on.
#[derive(Clone, Copy)]
pub(super) struct StepInputs<'a> {
    pub(super) status: &'a WorkloadStatus,
    pub(super) lost: &'a LostHosts,
    /// The repository's backups, once a host was asked for them.
    pub(super) backups: Option<&'a Result<Vec<ListedBackup>, String>>,
    /// The restore point that this recovery has already promoted or restored.
    pub(super) chosen: Option<&'a Moment>,
    /// Whether every surviving host has had time to report.
    pub(super) have_all_reported: bool,
    pub(super) now: WallTime,
}

impl Step {
    pub(super) const fn precedes_new_hosts(&self) -> bool {
        matches!(
            self,
            Self::WaitForOwner
                | Self::ListBackups(_)
                | Self::Send(Order::UseRevision(_) | Order::Promote { .. } | Order::Restore { takes_over: true, .. })
        )
    }
}

/// Whether a host has tried and failed to get the images.
fn cannot_get_images(host: &CandidateStatus) -> bool {
    host.is_stuck && host.engine_problem.is_none()
}

impl<'a> StepInputs<'a> {
    pub(super) fn next_step(self) -> Step {
        let status = self.status;
        if status.data.as_ref().is_some_and(|data| data.change.is_some()) {
            return Step::WaitForOwner;
        }
        if status.restore.is_some() {
            return Step::WaitForRestore;
        }
        if status.serving().next().is_some() {
            return Step::Done;
        }
        if self.lost.leaves_no_node(status) && status.is_wanted() {
            let node = &status.candidates[0].node;
            return Step::Blocked(format!(
                "none of the nodes that may run it has a host. Run this command again with: --off {node}=TARGET"
            ));
        }
        let step = match self.chosen {
            Some(point) => self.switch_revision_late(point),
            None => self.restore_data().or_else(|| self.restore_images()),
        };
        step.unwrap_or(if status.is_wanted() { Step::Wait } else { Step::Done })
    }

    /// Returns the restore points. If the repository was not listed, the backups come from the log's records.
    pub(super) fn points(self) -> RestorePoints<'a> {
        let mut points = RestorePoints::of_copies(self.status);
        match self.backups {
            Some(Ok(listed)) => points.add_listed_backups(listed, self.now),
            Some(Err(_)) | None => points.add_recorded_backups(self.now),
        }
        if self.full_standby().is_some() {
            points.all.retain(|point| point.kind != MomentKind::Backup);
        }
        points
    }

    /// Returns the standby if it is the last host that can store the data, but has no disk space to restore a backup.
    pub(super) fn full_standby(self) -> Option<&'a str> {
        let data = self.status.data.as_ref()?;
        let standby = data.promotable()?;
        let is_full = data.trouble_of(standby).is_some_and(|fault| fault.kind == DataFault::NoRoom);
        (is_full && self.lost.is_unreplaced(&data.owner)).then_some(standby)
    }

    /// Returns the next step in recovering the workload's data, or `None` if the data is not lost.
    fn restore_data(self) -> Option<Step> {
        let status = self.status;
        if let Some(data) = &status.data {
            return self.has_lost_owner(data).then(|| self.replace_owner(data));
        }
        if !status.awaits_restore || self.lost.leaves_no_node(status) {
            return None;
        }
        Some(self.reporting_host().map_or(Step::Wait, |host| self.restore_on(host)))
    }

    fn has_lost_owner(self, data: &DataStatus) -> bool {
        let owner = &data.owner;
        if data.is_doubted {
            return false;
        }
        if self.lost.includes(owner) {
            return data.is_unreachable(owner) || data.loss().is_some();
        }
        // The owner is not one of the lost hosts, so its data loss may be unrelated. Handle it only if an earlier
        // recovery made this node the owner.
        let has_lost_standby = data.standby.as_ref().is_some_and(|standby| self.lost.includes(standby));
        let has_own_copy = |copy: &Moment| copy.kind == MomentKind::NewestCopy && copy.node.as_ref() == Some(owner);
        let last_restore = self.status.last_restore.as_ref().map(|last| last.id);
        let has_failed_takeover = self.status.kept_copies.iter().any(has_own_copy)
            || data.outcome.as_ref().is_some_and(|outcome| Some(outcome.id) == last_restore);
        data.loss().is_some() && (has_lost_standby || has_failed_takeover)
    }

    fn replace_owner(self, data: &DataStatus) -> Step {
        let owner = &data.owner;
        let surviving_standby = data.standby.as_deref().filter(|standby| !self.lost.includes(standby));
        if let Some(standby) = surviving_standby
            && data.promotable().is_none()
        {
            if !self.have_all_reported {
                return Step::WaitForOwner;
            }
            if data.is_unreachable(standby) {
                return Step::Blocked(format!("its standby {standby} is unreachable, and may have the newest data"));
            }
        }
        let standby = data.promotable().or(surviving_standby);
        let host = if data.is_unreachable(owner) { standby } else { Some(owner.as_str()) };
        let Some(host) = host else { return self.choose_host(owner) };

        let points = self.points();
        let point = points.choose(&Selector::NewestGood).ok();
        let standby_copy = points.choose(&Selector::StandbyCopy).ok();
        // A fresh copy is newer than any backup, so a slow or unreachable repository must not delay its promotion.
        let is_settled = point.is_some() && point == standby_copy && !data.is_stale;
        if !is_settled && self.must_list_backups() {
            return Step::ListBackups(host.to_owned());
        }
        if let Some(standby) = data.promotable()
            && (point == standby_copy || standby_copy.is_none())
        {
            return self.with_revision(
                Order::Promote { standby: standby.to_owned(), copy: standby_copy.cloned() },
                standby_copy,
            );
        }
        let Some(point) = point else { return self.without_restore_points() };
        let takes_over = host != owner;
        let is_for_new_host = point.kind == MomentKind::Backup || !self.lost.supports_takeover();
        if takes_over && is_for_new_host && !self.lost.is_unreplaced(owner) {
            return Step::Wait;
        }
        if takes_over && !self.lost.supports_takeover() {
            let name = &self.status.name;
            return Step::Blocked(format!(
                "its newest good data is the {} {}, and a standby can restore that only from format level 5. Run \
                 postroad workload promote {name}, and then: postroad workload restore {name} --at {1}",
                point.summary(),
                point.id
            ));
        }
        self.with_revision(Order::Restore { point: point.clone(), host: host.to_owned(), takes_over }, Some(point))
    }

    /// Handles an unreachable owner without a standby.
    fn choose_host(self, owner: &str) -> Step {
        match self.reporting_host() {
            Some(_) if !self.lost.is_unreplaced(owner) => Step::Wait,
            Some(_) if self.status.backup.is_none() => self.without_restore_points(),
            Some(host) => Step::Send(Order::ChooseHost(host.to_owned())),
            None => Step::Wait,
        }
    }

    /// Restores the images of a workload without data, if neither a registry nor a surviving host has them.
    fn restore_images(self) -> Option<Step> {
        let status = self.status;
        let host = status.backup.as_ref()?.host.as_ref()?;
        let has_lost_images = self.have_all_reported && status.candidates.iter().any(cannot_get_images);
        let is_on_a_host = status.candidates.iter().any(|host| host.is_reporting && host.obstacle.is_none());
        let is_down = status.is_wanted() && status.replicas.is_empty();
        (!status.has_data && is_down && has_lost_images && !is_on_a_host).then(|| self.restore_on(host))
    }

    fn restore_on(self, host: &str) -> Step {
        if self.must_list_backups() {
            return Step::ListBackups(host.to_owned());
        }
        let points = self.points();
        let Ok(point) = points.choose(&Selector::NewestGood) else { return self.without_restore_points() };
        let order = Order::Restore { point: point.clone(), host: host.to_owned(), takes_over: false };
        self.with_revision(order, Some(point))
    }

    /// Sends an order for a restore point, after switching to the revision that wrote it.
    fn with_revision(self, order: Order, point: Option<&Moment>) -> Step {
        // An interrupted recovery may have just completed this restore. The host's report of lost data stays visible
        // for a short time afterwards, so wait instead of restoring again.
        let last = self.status.last_restore.as_deref();
        let last = last.filter(|last| last.failure.is_none() && last.directory.is_none());
        if let Order::Restore { host, .. } = &order
            && last.is_some_and(|last| last.node == *host && self.now.since(last.ended) < REPORT_STALE)
        {
            return Step::Wait;
        }
        let target = point.and_then(|point| self.points().rollback_target(point));
        match target {
            Some(revision) if self.lost.supports_takeover() => Step::Send(Order::UseRevision(revision)),
            _ => Step::Send(order),
        }
    }

    /// Switches revisions if a host has the data but cannot get the current revision's images. Below format level 5,
    /// this is the only place where a recovery switches revisions. From level 5, the switch normally happens before the
    /// restore, and this only rolls back an unproven revision to its predecessor.
    fn switch_revision_late(self, point: &Moment) -> Option<Step> {
        let status = self.status;
        let owner = status.data.as_ref().map(|data| &data.owner);
        let mut hosts = status.candidates.iter().filter(|host| owner.is_none_or(|owner| *owner == host.node));
        if !hosts.any(cannot_get_images) {
            return None;
        }
        let current = status.restore_history.as_ref()?.revision(status.revision?)?;
        let predecessor = current.rollback_target.filter(|number| *number != current.number && self.have_all_reported);
        let revision = self.points().rollback_target(point).or(predecessor)?;
        Some(Step::Send(Order::UseRevision(revision)))
    }

    const fn must_list_backups(self) -> bool {
        self.status.backup.is_some() && self.backups.is_none()
    }

    fn reporting_host(self) -> Option<&'a str> {
        let host = self.status.candidates.iter().find(|candidate| candidate.is_reporting)?;
        Some(&host.node)
    }

    fn without_restore_points(self) -> Step {
        let name = &self.status.name;
        Step::Blocked(match self.backups {
            Some(Err(failure)) => format!("its backups could not be listed: {failure}"),
            _ => format!("it has no usable copy or backup. For details: postroad workload restore {name}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use postroad_core::level::Level;
    use serde_json::{Value, json};

    use super::*;
    use crate::restore_points::tests::{backups, copy};

    /// A workload that is down. Of its nodes `a`, `b` and `c`, those in `reporting` are reachable.
    fn status(reporting: &str, changes: &Value) -> WorkloadStatus {
        let candidate = |node: &str| json!({ "node": node, "is_reporting": reporting.contains(node) });
        let mut changes = changes.clone();
        changes["candidates"] = json!(["a", "b", "c"].map(candidate));
        if let Some(data) = changes.get_mut("data").and_then(Value::as_object_mut) {
            let unreachable: Vec<&str> = ["a", "b", "c"].into_iter().filter(|node| !reporting.contains(node)).collect();
            data.insert("unreachable".to_owned(), json!(unreachable));
            data.entry("owner").or_insert_with(|| json!("a"));
            data.entry("standby").or_insert_with(|| json!("b"));
        }
        crate::restore_points::tests::status(&changes)
    }

    fn summary(step: Step) -> String {
        match step {
            Step::Send(Order::Restore { point, host, takes_over }) => {
                format!("restore {} on {host}{}", point.id, if takes_over { " as owner" } else { "" })
            }
            Step::Send(Order::Promote { standby, .. }) => format!("promote {standby}"),
            Step::Send(Order::ChooseHost(host)) => format!("choose {host}"),
            Step::Send(Order::UseRevision(revision)) => format!("revision {revision}"),
            Step::Blocked(_) => "Blocked".to_owned(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn recovery_picks_the_newest_good_data_and_a_host_that_can_restore_it() {
        let lost = |node: &str| json!([{ "node": node, "kind": "lost", "reason": "" }]);
        let copied = |copies: Value| json!({ "data": { "copy": {} }, "kept_copies": copies });
        let fresh = copied(json!([copy("newest-copy", 40_000)]));
        let outdated = copied(json!([copy("newest-copy", 26_000)]));
        let deleted = copied(json!([copy("newest-copy", 40_000), copy("before-deletion", 36_000)]));
        let deleted_before_deploy = copied(json!([copy("newest-copy", 40_000), copy("before-deletion", 20_000)]));
        let mut full = outdated.clone();
        full["data"]["troubles"] = json!([{ "node": "b", "kind": "no-room" }]);
        let uncopied = json!({ "data": {} });
        let emptied = json!({ "data": { "troubles": lost("a") } });
        let chosen = json!({ "data": { "owner": "c", "troubles": lost("c") } });
        let awaited = json!({ "awaits_restore": true });
        // The lost nodes, those without a new host, those that report, the status, and the format level.
        for (nodes, unreplaced, reporting, changes, level, expected) in [
            ("a", "", "bc", &fresh, 5, "promote b"),
            ("c", "", "b", &fresh, 5, "Wait"),
            ("a", "", "bc", &outdated, 5, "Wait"),
            ("a", "a", "bc", &outdated, 5, "restore 00030000 on b as owner"),
            ("a", "a", "bc", &outdated, 4, "Blocked"),
            ("a", "a", "bc", &full, 5, "promote b"),
            ("a", "", "bc", &deleted, 5, "restore before-deletion on b as owner"),
            ("a", "", "bc", &deleted, 4, "Wait"),
            ("a", "", "bc", &deleted_before_deploy, 5, "revision 1"),
            ("a", "", "abc", &emptied, 5, "restore 00030000 on a"),
            ("a", "", "ac", &emptied, 5, "Blocked"),
            ("c", "", "abc", &emptied, 5, "Wait"),
            ("ab", "", "abc", &emptied, 5, "restore 00030000 on a"),
            ("ab", "", "c", &uncopied, 5, "Wait"),
            ("ab", "ab", "c", &uncopied, 5, "choose c"),
            ("ab", "ab", "c", &chosen, 5, "restore 00030000 on c"),
            ("abc", "abc", "", &uncopied, 5, "Blocked"),
            ("a", "", "a", &awaited, 5, "restore 00030000 on a"),
            ("a", "", "a", &json!({ "state": "stopped" }), 5, "Done"),
        ] {
            let names = |letters: &str| letters.chars().map(String::from).collect();
            let inputs = StepInputs {
                status: &status(reporting, changes),
                lost: &LostHosts { nodes: names(nodes), unreplaced: names(unreplaced), level: Level(level) },
                backups: Some(&Ok(backups(&[30_000]))),
                chosen: None,
                have_all_reported: true,
                now: WallTime(100_000),
            };
            assert_eq!(summary(inputs.next_step()), expected, "{nodes} {unreplaced} {reporting} {changes} {level}");
        }
    }

    #[test]
    fn a_standby_gets_time_to_report_and_a_workload_without_backups_is_blocked() {
        let lost = LostHosts { nodes: vec!["a".to_owned()], unreplaced: Vec::new(), level: Level(5) };
        for (changes, expected) in [
            (json!({ "data": { "troubles": [{ "node": "a", "kind": "lost" }] } }), "WaitForOwner"),
            (json!({ "awaits_restore": true }), "ListBackups(\"a\")"),
            (json!({ "awaits_restore": true, "backup": null }), "Blocked"),
        ] {
            let status = &status("abc", &changes);
            let inputs = StepInputs {
                status,
                lost: &lost,
                backups: None,
                chosen: None,
                have_all_reported: false,
                now: WallTime(0),
            };
            assert_eq!(summary(inputs.next_step()), expected, "{changes}");
        }
    }
}
