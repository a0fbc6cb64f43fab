//! `postroad workload restore`: lists a workload's restore points, and restores one after showing what will be lost.

mod follow;
mod moments;
mod revision;
mod spellings;
mod when;

use clap::Args;
use postroad_api::{
    Failure, Output, endpoint,
    restore_points::{RestorePoints, Selector},
    status::workload::{
        StrayLinkStatus, WorkloadState, WorkloadStatus,
        restore::{Moment, MomentKind, RestoreStatus},
    },
    types::{Workload, backups::WorkloadRestoreOrder},
};
use postroad_client::plan::{data, present, restore};
use postroad_cluster::{
    id::Name,
    refusal::{Refusal, code},
};
use postroad_host::output::{format::now, progress::ProgressOutput, shell::quoted};
use serde_json::json;

use self::{moments::size, revision::SkippedData, when::date};
use crate::cli::{Context, confirm_by, read};

#[derive(Debug, Args)]
pub(super) struct Restore {
    /// The workload's name
    workload: Name,
    /// Use the latest restore point at or before this time, which is in UTC unless it has an offset. Accepts latest,
    /// "1 hour ago", 90m, 9:47, yesterday, 2026-03-01T10:00+01:00, a timestamp from a log, or an ID from the list
    #[arg(long, value_name = "WHEN", group = "moment")]
    at: Option<String>,
    /// Undo the last restore, by returning to the files that it replaced
    #[arg(long, group = "moment")]
    undo: bool,
    /// Write the files to this new directory on the host that has the data, without affecting the workload
    #[arg(long, value_name = "DIR", requires = "moment")]
    pub(super) to: Option<String>,
    /// Cancel the restore that is in progress
    #[arg(long, conflicts_with_all = ["at", "undo", "to", "detach"])]
    cancel: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Return as soon as the cluster has accepted the restore, without showing progress
    #[arg(long, requires = "moment")]
    detach: bool,
}

impl Restore {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        if self.cancel {
            return follow::cancel(context, &self.workload);
        }
        let when = match &self.at {
            Some(text) => Some(when::parse(text, now())?),
            None if self.undo => Some(Selector::Undo),
            None => None,
        };
        if let Some(Selector::At(time)) = when {
            let progress = ProgressOutput::new(context.style, context.global.json);
            progress.line(format!("Looking for the latest restore point at or before {}", when::exact_date(time)));
        }
        let client = context.client()?;
        let response = present::settled_workload(&client, &self.workload)?;
        let workload: Workload = read(&response)?;
        let (status, host) = restore_host(&workload)?;
        let standby = status.standby_for_restore();
        let mut points = RestorePoints::of_copies(status);
        let Some(when) = when else {
            moments::add_backups(&mut points, &client, standby.unwrap_or(host));
            if status.silent_hosts.iter().any(|unreachable| unreachable == standby.unwrap_or(host)) {
                points.add_recorded_backups(now());
            }
            let data = json!({ "moments": points.all, "silent_hosts": status.silent_hosts });
            let human = moments::list(&points, context.style);
            return Ok(Output { data, human, ..response }.warn(moments::warnings(&points)));
        };
        super::data::promote::require_leader(&response, &format!("{} cannot be restored", self.workload))?;
        // If the command is repeated, follow the restore in progress. Its restore point may no longer be listed.
        if let Some(restore) = &status.restore
            && when == Selector::Id(restore.moment.clone())
            && restore.directory == self.to
        {
            return follow::follow(context, response, status, restore.id, self.to.as_deref(), self.detach);
        }
        let standby = standby.filter(|_| self.to.is_none());
        status.check_host_for_restore(standby.unwrap_or(host))?;
        if when::may_mean_backup(&when) {
            moments::add_backups(&mut points, &client, standby.unwrap_or(host));
        }
        // A restore on an owner that has become unreachable ends when the standby takes over.
        if let Some(restore) = status.restore.as_ref().filter(|restore| standby.is_none_or(|node| node == restore.node))
        {
            if !self.is_same_restore(restore, &when, &points) {
                return Err(in_progress(&self.workload, restore));
            }
            return follow::follow(context, response, status, restore.id, self.to.as_deref(), self.detach);
        }
        let point = moments::choose(&points, &when)?;
        // A promotion gives the same data, and needs no disk space.
        if standby.is_some() && points.choose(&Selector::StandbyCopy) == Ok(point) {
            return super::data::promote::promote(context, &self.workload, standby, self.yes, self.detach);
        }
        self.start(context, &points, point, host, standby)
    }

    /// Whether this command asks for the restore that is in progress.
    fn is_same_restore(&self, restore: &RestoreStatus, when: &Selector, points: &RestorePoints<'_>) -> bool {
        let is_same_point = match when {
            // Once an undo starts writing, it has made its own held copy, which is newer than the copy that it
            // restores.
            Selector::Undo => {
                points.all.iter().any(|point| point.id == restore.moment && point.kind == MomentKind::BeforeRestore)
            }
            _ => points.choose(when).is_ok_and(|point| point.id == restore.moment),
        };
        is_same_point && restore.directory == self.to
    }

    /// If `standby` is set, that node replaces the unreachable `owner` first.
    fn start(
        &self,
        context: &Context,
        points: &RestorePoints<'_>,
        point: &Moment,
        owner: &str,
        standby: Option<&str>,
    ) -> Result<Output, Failure> {
        let name = &self.workload;
        let status = points.status;
        let progress = ProgressOutput::new(context.style, context.global.json);
        for line in moments::warnings(points) {
            progress.line(progress.style().warning(line));
        }
        for line in describe(status, point) {
            progress.line(line);
        }
        let skipped = if self.to.is_none() { SkippedData::find(points, point) } else { None };
        // Loading images replaces nothing, so there is nothing to confirm.
        if self.to.is_none() && status.has_data {
            let host = standby.unwrap_or(owner);
            let mut loss = loss(name, point);
            let mut lines = Vec::new();
            if let Some(SkippedData { places, advice }) = &skipped {
                lines.extend(advice.lines().map(str::to_owned));
                loss = format!("{loss}. The restore skips {places}");
            } else {
                lines.extend(revision::describe_other_images(points, point, host));
            }
            lines.extend(volatile_losses(status, point));
            if standby.is_some() {
                lines.push(format!(
                    "The owner {owner} is unreachable. If it comes back before the restore, {name} starts there and \
                     nothing is restored"
                ));
                lines.push(format!("{owner} keeps its files, but will not start {name} again. Nothing is merged"));
                loss = format!("{host} becomes the owner, {loss}");
            }
            for line in lines.into_iter().chain(consequences(status, host)) {
                progress.line(line);
            }
            confirm_by(name.as_str(), self.yes, &loss)?;
            if self.yes {
                progress.line(&loss);
            }
        }
        let source = restore::source(point);
        let order = match standby {
            Some(node) => WorkloadRestoreOrder::BeginOnStandby { node: node.to_owned(), source },
            None => WorkloadRestoreOrder::Begin { source, directory: self.to.clone() },
        };
        let (accepted, response) = context.call(endpoint::WORKLOAD_RESTORE.with(name, &order))?;
        let running = accepted.status.as_ref().and_then(|status| status.restore.as_ref());
        let id = running.map(|restore| restore.id).or(accepted.entry).unwrap_or(accepted.as_of);
        let mut output = follow::follow(context, response, status, id, self.to.as_deref(), self.detach)?;
        output.data["moment"] = json!(point);
        output.warnings.extend(volatile_losses(status, point));
        output.warnings.extend(skipped.map(|skipped| skipped.advice));
        // Without `--json`, the warnings were printed before the confirmation.
        Ok(if context.global.json { output.warn(moments::warnings(points)) } else { output })
    }
}

/// Describes the data that a restore point does not preserve if it was taken while the workload was running. The files
/// that a restore replaced are exempt, because they were saved after the workload had stopped.
fn volatile_losses(status: &WorkloadStatus, point: &Moment) -> Vec<String> {
    if point.kind == MomentKind::BeforeRestore {
        return Vec::new();
    }
    let in_copy = status.data.iter().flat_map(|data| &data.stray_links);
    let in_backup = status.backup.iter().flat_map(|backup| &backup.stray_links);
    let journal = in_copy.chain(in_backup).find(|link| link.is_journal());
    status.volatile_data().into_iter().chain(journal).map(StrayLinkStatus::summary).collect()
}

/// Returns a workload's status, and the host that restores its data or images.
fn restore_host(workload: &Workload) -> Result<(&WorkloadStatus, &str), Failure> {
    if let (Some(status), Some(host)) = (&workload.status, data::owner(workload))
        && status.has_data
    {
        return Ok((status, host.as_str()));
    }
    if let Some(status) = &workload.status
        && let Some(backup) = &status.backup
    {
        let name = &status.name;
        let Some(host) = &backup.host else {
            let message = format!("the cluster has not yet chosen a node to load the images of {name}");
            let hint =
                format!("Try again in a few seconds. To see which nodes can run it: postroad workload explain {name}");
            return Err(Refusal::new(code::DATA_OWNER_UNCERTAIN, message, hint).into());
        };
        return Ok((status, host));
    }
    let (message, hint) = super::data::describe_missing_standby(workload);
    Err(Refusal::new(code::DATA_NO_COPY, message, hint).into())
}

fn in_progress(name: &Name, restore: &RestoreStatus) -> Failure {
    let to = restore.directory.as_ref().map_or_default(|directory| format!(" --to {}", quoted(directory)));
    let hint = format!(
        "To follow it: postroad workload restore {name} --at {}{to}. To cancel it: postroad workload restore {name} \
         --cancel",
        restore.moment
    );
    let message = format!("another restore of {name} is in progress: {}", restore.summary());
    Refusal::new(code::DATA_CHANGE_IN_PROGRESS, message, hint).into()
}

/// Describes a restore point and where it is stored.
fn describe(status: &WorkloadStatus, point: &Moment) -> Vec<String> {
    let taken = date(point.taken);
    let mut line =
        format!("Restore point {} is the {}, taken at {taken}, {} ago", point.id, point.summary(), point.age());
    if point.bytes.is_some() {
        line = format!("{line}: {}", size(point));
    }
    let mut lines = vec![line];
    if point.kind == MomentKind::NewestCopy {
        lines.push("It is only available until the next copy replaces it".to_owned());
    }
    let is_before_deletion = |copy: &&Moment| copy.kind == MomentKind::BeforeDeletion && copy.taken < point.taken;
    if let Some(held) = status.kept_copies.iter().find(is_before_deletion) {
        lines.push(format!(
            "Most of the data was deleted before this restore point. The copy from before the deletion is {}: {}",
            held.id,
            size(held)
        ));
    } else if let Some(held) = status.backup.as_ref().and_then(|backup| backup.held.as_ref())
        && held.taken < point.taken
    {
        lines.push(format!("It may be missing data: {}. The last full backup is {}", held.reason, held.id()));
    }
    lines
}

/// Describes the effect of restoring a workload's files in place, and how to undo it.
fn consequences(status: &WorkloadStatus, host: &str) -> [String; 2] {
    let name = &status.name;
    let stop = if status.state == WorkloadState::Down {
        format!("{host} will fetch and verify the files before it writes them")
    } else if status.is_wanted() {
        format!(
            "{host} will fetch and verify the files first. {name} then stops briefly, and restarts with the restored \
             files"
        )
    } else {
        format!("{host} will fetch and verify the files first. {name} is stopped, and will remain stopped")
    };
    let undo = format!(
        "Any current files are kept on {host} as a held copy. To return to them: postroad workload restore {name} \
         --undo"
    );
    [stop, undo]
}

/// Returns the loss that the operator is asked to confirm.
fn loss(name: &Name, point: &Moment) -> String {
    format!(
        "{name} reverts to its data from {}, and everything written in the {} since then is set aside",
        date(point.taken),
        point.age()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: &str) -> WorkloadStatus {
        let held = json!({
            "id": "c2-a", "taken": 60_000, "age_seconds": 3_600, "kind": "before-deletion", "node": "b", "bytes": 9,
            "files": 2,
        });
        let copies = json!([{ "id": "c2-b", "taken": 90_000, "kind": "newest-copy", "node": "b" }, held]);
        let status = json!({
            "name": "shop", "state": state, "copies": [], "wanted": 1, "failover": "calm", "candidates": [],
            "voters": [], "kept_copies": copies,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn confirmation_describes_restore_point_and_data_set_aside() {
        let status = status("running");
        let held = &status.kept_copies[1];
        let expected = "Restore point c2-a is the copy from before a deletion on b, taken at 1970-01-01 00:01:00 UTC, \
                        1 h ago: 9 B in 2 files";
        assert_eq!(describe(&status, held), [expected]);
        let question = loss(&status.name, held);
        assert!(question.ends_with("00:01:00 UTC, and everything written in the 1 h since then is set aside"));
        let [stop, undo] = consequences(&status, "a");
        assert!(stop.contains("stops briefly") && undo.ends_with("postroad workload restore shop --undo"));
    }

    #[test]
    fn restore_point_after_a_deletion_refers_to_the_held_copy() {
        let status = status("stopped");
        let lines = describe(&status, &status.kept_copies[0]);
        assert!(lines[1].contains("until the next copy"), "{lines:?}");
        assert!(lines[2].ends_with("before the deletion is c2-a: 9 B in 2 files"), "{lines:?}");
        assert!(consequences(&status, "a")[0].ends_with("is stopped, and will remain stopped"));
    }

    #[test]
    fn restore_warns_about_unlogged_tables_except_for_an_undo() {
        let mut status = status("running");
        let backup = json!({ "stray_links": [{ "place": "/srv/db", "path": "unlogged-tables" }] });
        status.backup = serde_json::from_value(backup).unwrap();
        for (kind, expected) in [(MomentKind::Backup, true), (MomentKind::BeforeRestore, false)] {
            let text = volatile_losses(&status, &Moment { kind, ..Moment::default() }).concat();
            assert_eq!(text.contains("/srv/db has unlogged PostgreSQL tables"), expected, "{text}");
        }
    }
}
