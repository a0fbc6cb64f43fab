//! The moments of a workload's data: their list, and the choice of one.

use postroad_api::{
    Failure,
    format::{bytes, plural},
    status::workload::{
        WorkloadStatus,
        restore::{Moment, MomentKind},
    },
};
use postroad_client::{Client, plan::restore};
use postroad_cluster::{
    limits::CLOCK_OFF_MIN,
    refusal::{Refusal, code},
};
use postroad_core::time::WallTime;
use postroad_host::output::{format::now, result::Style, table::Table};

use super::when::{When, date};

pub(super) struct Moments<'a> {
    pub(super) status: &'a WorkloadStatus,
    /// The newest first.
    pub(super) all: Vec<Moment>,
    /// Why the backups are missing, although they are on and were asked for.
    backups_failure: Option<String>,
}

/// How large a moment is, as far as that is known.
pub(super) fn size(moment: &Moment) -> String {
    match (moment.bytes, moment.files) {
        (Some(size), Some(files)) => format!("{} in {}", bytes(size), plural(files, "file")),
        (Some(size), None) => bytes(size),
        (None, _) => String::new(),
    }
}

/// The files that the last restore has replaced. Where there were none, an older held copy must not stand in for them.
pub(super) fn last_replaced(status: &WorkloadStatus) -> Option<&Moment> {
    let newest = status.kept_copies.iter().find(|copy| copy.kind == MomentKind::BeforeRestore)?;
    // The copy has its host's time, and the restore the leader's.
    if let Some(last) = &status.last_restore
        && last.was_writing
        && last.failure.is_none()
        && newest.taken < last.began.before(CLOCK_OFF_MIN)
    {
        return None;
    }
    Some(newest)
}

impl<'a> Moments<'a> {
    pub(super) fn of_copies(status: &'a WorkloadStatus) -> Self {
        Self { status, all: status.kept_copies.clone(), backups_failure: None }
    }

    /// Asks the host of the data for the backups, if they are on.
    pub(super) fn add_backups(&mut self, client: &Client, host: &str) {
        let Some(status) = &self.status.backup else { return };
        if self.status.silent_hosts.iter().any(|silent| silent == host) {
            self.backups_failure = Some(format!("{host}, which would list them, does not answer"));
            return;
        }
        match restore::backups(client, &self.status.name, host, now()) {
            Ok(backups) => {
                for mut backup in backups {
                    backup.is_damaged = status.is_damaged(&backup.id);
                    self.all.push(backup);
                }
            }
            Err(failure) => self.backups_failure = Some(failure.message),
        }
        restore::sort(&mut self.all);
    }

    /// Which moments may be missing, and why.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.status.has_data {
            for node in &self.status.silent_hosts {
                warnings.push(format!("{node} does not answer, so any copies there are left out"));
            }
        }
        if let Some(failure) = &self.backups_failure {
            warnings.push(format!("the backups could not be listed, and are left out: {failure}"));
        }
        if let Some(damage) = self.status.backup.as_ref().and_then(|backup| backup.damage.as_ref()) {
            warnings.push(damage.summary(self.status.name.as_str()));
        }
        warnings
    }

    pub(super) fn list(&self, style: Style) -> String {
        let name = &self.status.name;
        let mut lines = Vec::new();
        if self.all.is_empty() {
            lines.push(format!("no copy and no backup of {name} can be restored now"));
        } else {
            let mut table = Table::new(["id", "taken", ">age", "what", "size"]);
            for moment in &self.all {
                table.row([moment.id.clone(), date(moment.taken), moment.age(), moment.summary(), size(moment)]);
            }
            lines.push(table.render_whole(style).trim_end().to_owned());
            let what =
                if self.status.has_data { "return to one" } else { "load the images of one, which is all they hold" };
            lines.push(format!("To {what}: postroad workload restore {name} --at ID"));
        }
        if self.all.is_empty() && self.status.backup.is_some() {
            lines.push(format!("To make a backup now: postroad backups run {name}"));
        }
        if let Some(restore) = &self.status.restore {
            lines.push(format!("Now {}", restore.summary()));
        }
        if self.status.has_data && self.status.data.is_none() {
            lines.push(format!("A standby would keep earlier copies: postroad workload set {name} --on NODE"));
        }
        if self.status.backup.is_none() {
            lines.push("Backups are off. To turn them on: postroad backups set LOCATION --key-file FILE".to_owned());
        }
        lines.join("\n")
    }

    pub(super) fn choose(&self, when: &When) -> Result<&Moment, Failure> {
        match when {
            When::Latest => self.latest_until(None),
            When::At(time) => self.latest_until(Some(*time)),
            When::Id(id) => self.with_id(id),
            When::Undo if !self.status.has_data => {
                Err(self.lacks(&format!("{} has no data, so its restores replace nothing", self.status.name)))
            }
            When::Undo => last_replaced(self.status).ok_or_else(|| {
                self.lacks(&format!("no copy of {} has the files that its last restore replaced", self.status.name))
            }),
        }
    }

    fn with_id(&self, id: &str) -> Result<&Moment, Failure> {
        let is_meant = |moment: &&Moment| {
            moment.id == id || moment.snapshot.as_ref().is_some_and(|snapshot| snapshot.starts_with(id))
        };
        let found = self.all.iter().find(is_meant);
        found.ok_or_else(|| self.lacks(&format!("{} has no moment {id}", self.status.name)))
    }

    /// The files that a restore has replaced are what the operator wanted to get away from, so a time never means them.
    /// It never means a damaged backup or that of another cluster either.
    fn latest_until(&self, time: Option<WallTime>) -> Result<&Moment, Failure> {
        let name = &self.status.name;
        let is_eligible =
            |moment: &&Moment| moment.kind != MomentKind::BeforeRestore && !moment.is_damaged && !moment.is_foreign;
        let timed: Vec<&Moment> = self.all.iter().filter(is_eligible).collect();
        if let Some(chosen) = timed.iter().copied().find(|moment| time.is_none_or(|time| moment.taken <= time)) {
            self.check_no_backup_is_closer(chosen)?;
            return Ok(chosen);
        }
        let Some(oldest) = timed.last() else {
            return Err(self.lacks(&format!("no copy and no backup of {name} can be restored now")));
        };
        let message = format!(
            "no moment of {name} is that old; the oldest is the {} of {}, {} ago",
            oldest.summary(),
            date(oldest.taken),
            oldest.age()
        );
        Err(self
            .lacks(&message)
            .hint(format!("To return to that: postroad workload restore {name} --at {}", oldest.id)))
    }

    /// Without the list of the backups, a copy is known to be the right moment only if the last backup is no newer.
    fn check_no_backup_is_closer(&self, copy: &Moment) -> Result<(), Failure> {
        let Some(failure) = &self.backups_failure else { return Ok(()) };
        let last = self.status.backup.as_ref().and_then(|backup| backup.last.as_ref());
        if last.is_some_and(|last| last.taken <= copy.taken) {
            return Ok(());
        }
        let name = &self.status.name;
        let message = format!("a backup may be closer to that time than any copy, and none could be listed: {failure}");
        let hint = format!(
            "Mend that; or take the {}, which is {} old: postroad workload restore {name} --at {}",
            copy.summary(),
            copy.age(),
            copy.id
        );
        Err(Refusal::new(code::BACKUP_REPOSITORY, message, hint).into())
    }

    /// The failure for a moment that was not found. It says which ones could not be seen.
    fn lacks(&self, found: &str) -> Failure {
        let mut parts = vec![found.to_owned()];
        parts.extend(self.warnings());
        let code = if self.backups_failure.is_some() { code::BACKUP_REPOSITORY } else { code::DATA_NO_COPY };
        let hint = format!("List the moments that exist: postroad workload restore {}", self.status.name);
        Refusal::new(code, parts.join("; "), hint).into()
    }
}

#[cfg(test)]
mod tests {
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

    fn backup(snapshot: &str, taken: u64) -> Moment {
        let id = Moment::id_of_backup(snapshot);
        let snapshot = Some(snapshot.to_owned());
        Moment { id, taken: WallTime(taken), kind: MomentKind::Backup, snapshot, ..Moment::default() }
    }

    /// The id of the chosen moment, or the code of the refusal.
    fn chosen(moments: &Moments<'_>, when: &When) -> String {
        moments.choose(when).map_or_else(|failure| failure.code.into_owned(), |moment| moment.id.clone())
    }

    fn at(ms: u64) -> When {
        When::At(WallTime(ms))
    }

    #[test]
    fn a_time_means_the_latest_moment_at_or_before_it() {
        let status = status(&json!({}));
        let mut moments = Moments::of_copies(&status);
        moments.all.insert(0, backup("aaaaaaaa11", 20_000));
        moments.all.extend([backup("bbbbbbbb22", 30_000), backup("cccccccc33", 10_000)]);
        restore::sort(&mut moments.all);
        for (when, expected) in [
            (When::Latest, "newest"),
            (at(60_000), "newest"),
            (at(39_999), "bbbbbbbb"),
            (at(30_000), "bbbbbbbb"),
            (at(20_000), "earlier"),
            (at(19_999), "cccccccc"),
            (at(9_999), "DATA_NO_COPY"),
            (When::Id("aaaaaaaa".to_owned()), "aaaaaaaa"),
            (When::Id("aaaaaaaa11".to_owned()), "aaaaaaaa"),
            (When::Id("replaced".to_owned()), "replaced"),
            (When::Id("dddddddd".to_owned()), "DATA_NO_COPY"),
            (When::Undo, "replaced"),
        ] {
            assert_eq!(chosen(&moments, &when), expected, "{when:?}");
        }
        let failure = moments.choose(&at(0)).unwrap_err();
        assert!(failure.message.contains("the oldest is the backup of 1970-01-01 00:00:10 UTC"), "{failure}");
        assert!(failure.hint.unwrap().ends_with("postroad workload restore shop --at cccccccc"));
    }

    #[test]
    fn a_damaged_backup_is_chosen_only_by_its_id() {
        let status = status(&json!({ "kept_copies": [] }));
        let mut moments = Moments::of_copies(&status);
        moments.all = vec![Moment { is_damaged: true, ..backup("bbbbbbbb22", 30_000) }, backup("cccccccc33", 10_000)];
        assert_eq!(chosen(&moments, &When::Latest), "cccccccc");
        assert_eq!(chosen(&moments, &When::Id("bbbbbbbb".to_owned())), "bbbbbbbb");
    }

    #[test]
    fn a_copy_is_not_chosen_where_an_unlisted_backup_may_be_closer() {
        for (last, when, expected) in [
            (json!({ "taken": 30_000 }), When::Latest, "newest"),
            (json!({ "taken": 30_000 }), at(35_000), "BACKUP_REPOSITORY"),
            (json!({ "taken": 30_000 }), at(5_000), "BACKUP_REPOSITORY"),
            (json!(null), When::Latest, "BACKUP_REPOSITORY"),
            (json!(null), When::Id("earlier".to_owned()), "earlier"),
        ] {
            let status = status(&json!({ "backup": { "last": last } }));
            let moments = Moments { backups_failure: Some("it is locked".to_owned()), ..Moments::of_copies(&status) };
            assert_eq!(chosen(&moments, &when), expected, "{last} {when:?}");
            assert!(moments.warnings()[0].ends_with("it is locked"));
        }
    }

    #[test]
    fn an_undo_never_returns_to_the_files_of_an_earlier_restore() {
        for (last, expected) in [
            (json!({ "began": 45_000, "was_writing": true }), "replaced"),
            (json!({ "began": 90_000, "was_writing": true }), "DATA_NO_COPY"),
            (json!({ "began": 90_000, "was_writing": true, "failure": "it was cancelled" }), "replaced"),
            (json!({ "began": 90_000, "directory": "/srv/restored" }), "replaced"),
        ] {
            let status = status(&json!({ "last_restore": last }));
            assert_eq!(chosen(&Moments::of_copies(&status), &When::Undo), expected, "{last}");
        }
    }

    #[test]
    fn a_list_without_moments_says_who_is_silent_and_how_to_get_some() {
        let status = status(&json!({ "kept_copies": [], "silent_hosts": ["b"] }));
        let moments = Moments::of_copies(&status);
        let text = moments.list(Style::default());
        assert!(text.contains("workload set shop --on NODE") && text.contains("backups set LOCATION"), "{text}");
        assert!(moments.choose(&When::Latest).unwrap_err().message.contains("b does not answer"));
    }
}
