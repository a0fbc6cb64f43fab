//! A workload's restore points: one list of its copies and backups, and the function that chooses from it.
//!
//! `workload restore`, `workload promote` and `recover` all use this list.

use std::cmp::Reverse;

use postroad_cluster::{
    limits::CLOCK_OFF_MIN,
    mutation::{RecoveryFault, has_recovery_fault},
    workload::backup::{is_same_snapshot, is_snapshot_id},
};
use postroad_core::{collect::StableSort as _, time::WallTime};

use crate::{
    status::workload::{
        WorkloadStatus,
        restore::{Moment, MomentKind},
        restore_history::RevisionSummary,
    },
    types::backups::ListedBackup,
};

#[derive(Clone, Debug)]
pub struct RestorePoints<'a> {
    pub status: &'a WorkloadStatus,
    /// Sorted newest first. A copy comes before a backup with the same timestamp, because it needs no download.
    pub all: Vec<Moment>,
    /// Why the repository's backups could not be listed.
    pub backups_failure: Option<String>,
}

/// Which restore point is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    Latest,
    /// The latest restore point at or before this time.
    At(WallTime),
    /// The id of a copy, or a prefix of a backup's id.
    Id(String),
    /// The files that the last restore replaced.
    Undo,
    /// The newest restore point that is not affected by an open deletion or damage alert. If all are affected, the one
    /// with the least serious [`Objection`].
    NewestGood,
    /// The copy on which a promoted standby would start.
    StandbyCopy,
}

/// Why a restore point is avoided, from the least to the most serious reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Objection {
    /// A check found damage in the repository, and could not tell which backups it affects.
    MaybeDamaged,
    /// It was taken after a deletion whose alert is still open.
    AfterDeletion,
    /// It has the files that the operator chose to replace with a restore.
    Replaced,
    Foreign,
    Damaged,
}

/// Why no restore point matches a [`Selector`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoMatch<'a> {
    /// No restore point is eligible.
    Empty,
    UnknownId,
    NothingToUndo,
    TooEarly {
        oldest: &'a Moment,
    },
    /// The backups could not be listed, and one of them may be closer to the wanted time than this copy.
    BackupMayBeCloser {
        copy: &'a Moment,
    },
}

impl Objection {
    /// Whether this objection excludes the restore point from automatic selection. It can still be chosen by its id.
    const fn excludes(self) -> bool {
        matches!(self, Self::Replaced | Self::Foreign | Self::Damaged)
    }

    /// Completes a sentence about the restore point.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::MaybeDamaged => "may be damaged",
            Self::AfterDeletion => "was taken after a deletion",
            Self::Replaced => "was replaced by a restore",
            Self::Foreign => "was written by another cluster",
            Self::Damaged => "cannot be restored",
        }
    }
}

impl<'a> RestorePoints<'a> {
    /// The copies that the workload's hosts report.
    #[must_use]
    pub fn of_copies(status: &'a WorkloadStatus) -> Self {
        let mut points = Self { status, all: Vec::new(), backups_failure: None };
        let cluster = status.restore_history.as_ref().map(|history| history.cluster.clone());
        for copy in &status.kept_copies {
            points.insert(Moment { cluster: cluster.clone(), ..copy.clone() });
        }
        points
    }

    /// Adds the backups that a host has listed from the repository.
    pub fn add_listed_backups(&mut self, listed: &[ListedBackup], now: WallTime) {
        for backup in listed {
            self.add_backup(backup.clone(), now);
        }
    }

    /// Adds the backups that are recorded in the log: the last backup, the held backup, and the newest undamaged
    /// backup. This is the fallback if the repository cannot be listed.
    pub fn add_recorded_backups(&mut self, now: WallTime) {
        let status = self.status;
        let Some(backups) = &status.backup else { return };
        let history = status.restore_history.as_deref();
        let recorded = history.map_or(&[][..], |history| &history.backups);
        let last = backups.last.as_ref().map(|last| (&last.snapshot, last.taken));
        let held = backups.held.as_ref().map(|held| (&held.snapshot, held.taken));
        let intact = recorded.iter().rfind(|backup| !backups.is_damaged(&backup.id));
        for (snapshot, taken) in [last, held, intact.map(|backup| (&backup.id, backup.taken))].into_iter().flatten() {
            let bytes =
                recorded.iter().find(|backup| is_same_snapshot(&backup.id, snapshot)).map(|backup| backup.bytes);
            if self.all.iter().all(|point| !is_same_snapshot(&point.id, snapshot)) {
                let cluster = history.map(|history| history.cluster.clone());
                let snapshot = snapshot.clone();
                self.add_backup(ListedBackup { snapshot, taken, bytes, cluster, ..ListedBackup::default() }, now);
            }
        }
    }

    fn add_backup(&mut self, backup: ListedBackup, now: WallTime) {
        let ListedBackup { snapshot, taken, bytes, files, is_foreign, cluster } = backup;
        // The cluster would reject any other id, and every listed restore point must be restorable.
        if !is_snapshot_id(&snapshot) {
            return;
        }
        let is_damaged = self.status.backup.as_ref().is_some_and(|backups| backups.is_damaged(&snapshot));
        self.insert(Moment {
            id: Moment::id_of_backup(&snapshot),
            taken,
            age_seconds: now.since(taken).as_secs(),
            kind: MomentKind::Backup,
            snapshot: Some(snapshot),
            bytes,
            files,
            is_damaged: is_damaged && !has_recovery_fault(RecoveryFault::DamageIgnored),
            is_foreign,
            cluster,
            ..Moment::default()
        });
    }

    fn insert(&mut self, mut point: Moment) {
        if let Some(history) = &self.status.restore_history {
            point.revision = history.revision_of(&point);
            let revision = point.revision.and_then(|number| history.revision(number));
            point.images = revision.map_or_default(|revision| revision.images.clone());
        }
        self.all.push(point);
        self.all.stable_sort_by_key(|point| (Reverse(point.taken), point.kind == MomentKind::Backup));
    }

    pub fn choose(&self, selector: &Selector) -> Result<&Moment, NoMatch<'_>> {
        match selector {
            Selector::Latest => self.latest_until(WallTime(u64::MAX)),
            Selector::At(time) => self.latest_until(*time),
            Selector::Id(id) => {
                let has_prefix = |point: &Moment| point.snapshot.as_ref().is_some_and(|full| full.starts_with(id));
                self.all.iter().find(|point| point.id == *id || has_prefix(point)).ok_or(NoMatch::UnknownId)
            }
            Selector::Undo => self.last_replaced().ok_or(NoMatch::NothingToUndo),
            Selector::NewestGood if has_recovery_fault(RecoveryFault::CopyPreferred) => {
                self.choose(&Selector::StandbyCopy).or_else(|_| self.choose(&Selector::Latest))
            }
            Selector::NewestGood => self.eligible().min_by_key(|point| self.objection(point)).ok_or(NoMatch::Empty),
            Selector::StandbyCopy => {
                let standby = self.status.data.as_ref().and_then(|data| data.promotable()).ok_or(NoMatch::Empty)?;
                self.eligible().find(|point| point.node.as_deref() == Some(standby)).ok_or(NoMatch::Empty)
            }
        }
    }

    /// The most serious reason to avoid a restore point.
    #[must_use]
    pub fn objection(&self, point: &Moment) -> Option<Objection> {
        let damage = self.status.backup.as_ref().and_then(|backups| backups.damage.as_ref());
        if point.is_damaged {
            Some(Objection::Damaged)
        } else if point.is_foreign {
            Some(Objection::Foreign)
        } else if point.kind == MomentKind::BeforeRestore {
            Some(Objection::Replaced)
        } else if self.is_after_deletion(point) {
            Some(Objection::AfterDeletion)
        } else if point.kind == MomentKind::Backup && damage.is_some_and(|damage| !damage.is_located) {
            Some(Objection::MaybeDamaged)
        } else {
            None
        }
    }

    /// Returns the revision to roll back to for a restore point. This is the revision that wrote the data or, if that
    /// revision was never proven, its predecessor. Returns `None` if the current revision has the same images and
    /// volumes, because it is then compatible with the data too.
    #[must_use]
    pub fn rollback_target(&self, point: &Moment) -> Option<u32> {
        let history = self.status.restore_history.as_ref()?;
        let current = history.revision(self.status.revision?)?;
        let writer = history.revision(point.revision?)?;
        let target = history.revision(writer.rollback_target?)?;
        let fits = |revision: &RevisionSummary| revision.images == current.images && revision.data == current.data;
        (!fits(writer) && !fits(target)).then_some(target.number)
    }

    /// Why a host cannot start the workload, if it has failed to get the images.
    #[must_use]
    pub fn missing_images(&self, host: &str) -> Option<&'a str> {
        let host = self.status.candidates.iter().find(|candidate| candidate.node == host)?;
        host.obstacle.as_deref().filter(|_| host.is_stuck && host.engine_problem.is_none())
    }

    /// The [`Self::rollback_target`] for the data of the last restore.
    #[must_use]
    pub fn rollback_target_of_last_restore(&self) -> Option<u32> {
        let last = self.status.last_restore.as_ref()?;
        let kind = if is_snapshot_id(&last.moment) { MomentKind::Backup } else { MomentKind::EarlierCopy };
        let point = Moment { id: last.moment.clone(), taken: last.taken, kind, ..Moment::default() };
        let revision = self.status.restore_history.as_ref()?.revision_of(&point);
        self.rollback_target(&Moment { revision, ..point })
    }

    /// Whether a restore point is missing data because of a deletion whose alert is still open.
    fn is_after_deletion(&self, point: &Moment) -> bool {
        let status = self.status;
        let time = point.taken;
        let held_copies = status.kept_copies.iter().filter(|copy| copy.kind == MomentKind::BeforeDeletion);
        // Each deletion is a pair of times: when the data was last intact, and by when it had been deleted.
        let mut deletions: Vec<(WallTime, WallTime)> = held_copies.map(|copy| (copy.taken, copy.taken)).collect();
        // If a held copy and the held backup show the same deletion, use the copy, because its time is more precise.
        if let Some(held) = status.backup.as_ref().and_then(|backups| backups.held.as_ref())
            && !deletions.iter().any(|(good, _)| (held.taken..=held.since).contains(good))
        {
            // If the standby's copies all predate the backup that revealed the deletion, the standby has already
            // checked each of them for deletions. In that case, this deletion applies only to backups.
            let found = status.when_deletion_was_found(held);
            if point.kind == MomentKind::Backup || status.kept_copies.iter().any(|copy| copy.taken >= found) {
                deletions.push((held.taken, found));
            }
        }
        let is_missing = |(good, found): (WallTime, WallTime)| {
            time > good && status.when_deletion_was_undone(good, found).is_none_or(|restored| time < restored)
        };
        deletions.into_iter().any(is_missing)
    }

    fn eligible(&self) -> impl Iterator<Item = &Moment> {
        self.all.iter().filter(|point| !self.objection(point).is_some_and(Objection::excludes))
    }

    fn latest_until(&self, time: WallTime) -> Result<&Moment, NoMatch<'_>> {
        let Some(chosen) = self.eligible().find(|point| point.taken <= time) else {
            return Err(self.eligible().last().map_or(NoMatch::Empty, |oldest| NoMatch::TooEarly { oldest }));
        };
        let last = self.status.backup.as_ref().and_then(|backups| backups.last.as_ref());
        if self.backups_failure.is_some() && last.is_none_or(|last| last.taken > chosen.taken) {
            return Err(NoMatch::BackupMayBeCloser { copy: chosen });
        }
        Ok(chosen)
    }

    /// Returns the copy of the files that the last restore replaced. If that restore replaced nothing, returns `None`
    /// instead of the copy from an earlier restore.
    fn last_replaced(&self) -> Option<&Moment> {
        let newest = self.all.iter().find(|copy| copy.kind == MomentKind::BeforeRestore)?;
        let status = self.status;
        let is_from_last_restore = match &status.last_restore {
            // Allow for clock skew, because the copy's time comes from its host and the restore's time from the leader.
            Some(last) if last.was_writing && last.failure.is_none() => {
                newest.taken >= last.began.before(CLOCK_OFF_MIN)
            }
            // A restore into a directory or a failed restore has replaced the record of the restore to undo. An
            // unreachable owner may have a newer copy than those that are listed.
            _ => !status.data.as_ref().is_some_and(|data| status.silent_hosts.contains(&data.owner)),
        };
        is_from_last_restore.then_some(newest)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: WallTime = WallTime(100_000);

    /// A workload that is down, with its data on `a`. Revisions 1 and 3 have different images, and 2 has those of 3.
    pub(crate) fn status(changes: &Value) -> WorkloadStatus {
        let mut status = json!({
            "name": "shop", "state": "down", "copies": [], "wanted": 1, "failover": "calm", "candidates": [],
            "voters": [], "has_data": true, "revision": 3, "backup": {},
            "restore_history": {
                "cluster": "own",
                "timeline": [[0, 1], [25_000, 2], [35_000, 3]],
                "revisions": [
                    { "number": 1, "images": ["web@1"], "rollback_target": 1, "changed_secrets": ["token"] },
                    { "number": 2, "images": ["web@3"], "rollback_target": 2 },
                    { "number": 3, "images": ["web@3"], "rollback_target": 3 },
                ],
            },
        });
        status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        serde_json::from_value(status).unwrap()
    }

    pub(crate) fn copy(kind: &str, taken: u64) -> Value {
        json!({ "id": kind, "taken": taken, "kind": kind, "node": "b" })
    }

    pub(crate) fn backups(times: &[u64]) -> Vec<ListedBackup> {
        let backup = |taken: &u64| ListedBackup {
            snapshot: format!("{taken:08}"),
            taken: WallTime(*taken),
            ..ListedBackup::default()
        };
        times.iter().map(backup).collect()
    }

    #[test]
    fn the_newest_restore_point_without_an_open_alert_is_proposed() {
        let newest = json!([copy("newest-copy", 40_000)]);
        let deleted = json!([copy("newest-copy", 40_000), copy("before-deletion", 20_000)]);
        let held = json!({ "snapshot": "00010000", "taken": 10_000, "since": 31_000 });
        let damage = |incomplete: &str, is_located: bool| json!({ "damage": { "incomplete": [incomplete], "is_located": is_located } });
        let rewound = json!({ "taken": 10_000, "began": 32_000, "ended": 33_000, "was_writing": true });
        let rewound_earlier = json!({ "taken": 10_000, "began": 12_000, "ended": 13_000, "was_writing": true });
        for (changes, expected) in [
            (json!({ "backup": { "held": held }, "last_restore": rewound_earlier }), "00010000"),
            (json!({ "kept_copies": newest }), "newest-copy"),
            (json!({ "kept_copies": [copy("newest-copy", 20_000)] }), "00030000"),
            (json!({ "kept_copies": [copy("before-restore", 40_000)] }), "00030000"),
            (json!({ "kept_copies": deleted }), "before-deletion"),
            (json!({ "kept_copies": deleted, "backup": { "held": held } }), "before-deletion"),
            (json!({ "kept_copies": newest, "backup": { "held": held } }), "00010000"),
            (json!({ "kept_copies": [copy("newest-copy", 20_000)], "backup": { "held": held } }), "newest-copy"),
            (json!({ "kept_copies": deleted, "last_restore": rewound }), "newest-copy"),
            (json!({ "backup": damage("00030000", true) }), "00010000"),
            (json!({ "backup": damage("", false), "kept_copies": [copy("newest-copy", 5_000)] }), "newest-copy"),
            (json!({ "backup": damage("", false) }), "00030000"),
        ] {
            let status = status(&changes);
            let mut points = RestorePoints::of_copies(&status);
            points.add_listed_backups(&backups(&[10_000, 30_000]), NOW);
            assert_eq!(points.choose(&Selector::NewestGood).unwrap().id, expected, "{changes}");
        }
    }

    #[test]
    fn undo_does_not_guess_while_the_copies_of_the_owner_are_unknown() {
        let in_place = json!({ "began": 40_000, "was_writing": true });
        let elsewhere = json!({ "began": 90_000, "directory": "/srv/restored" });
        let cases = [(&elsewhere, "a", false), (&elsewhere, "c", true), (&in_place, "a", true)];
        for (last, unreachable, can_undo) in cases {
            let status = status(&json!({
                "data": { "owner": "a" }, "kept_copies": [copy("before-restore", 40_000)],
                "last_restore": last, "silent_hosts": [unreachable],
            }));
            let points = RestorePoints::of_copies(&status);
            assert_eq!(points.choose(&Selector::Undo).is_ok(), can_undo, "{last} {unreachable}");
        }
    }

    #[test]
    fn revision_comes_from_the_log_and_is_rolled_back_to_only_if_images_differ() {
        let mut status = status(&json!({}));
        let recorded = json!([{ "id": "00040000", "taken": 40_000, "bytes": 1, "revision": 1 }]);
        status.restore_history.as_mut().unwrap().backups = serde_json::from_value(recorded).unwrap();
        let mut listed = backups(&[10_000, 30_000, 40_000, 50_000]);
        listed[3].is_foreign = true;
        let mut points = RestorePoints::of_copies(&status);
        points.add_listed_backups(&listed, NOW);
        let found: Vec<_> = points.all.iter().map(|point| (point.revision, points.rollback_target(point))).collect();
        assert_eq!(found, [(None, None), (Some(1), Some(1)), (Some(2), None), (Some(1), Some(1))]);
        assert_eq!(points.all[1].images, ["web@1"]);
    }

    #[test]
    fn restore_rolls_back_for_data_from_before_a_trial_or_a_volume_rename() {
        let on_trial = json!({ "number": 3, "images": ["web@3"], "rollback_target": 2 });
        let renamed = json!({ "number": 3, "images": ["web@2"], "data": ["volume new"], "rollback_target": 3 });
        for (current, taken, expected) in
            [(&on_trial, 40_000, None), (&on_trial, 30_000, Some(2)), (&renamed, 30_000, Some(2))]
        {
            let revisions = json!([{ "number": 2, "images": ["web@2"], "rollback_target": 2 }, current]);
            let history = json!({ "timeline": [[0, 2], [35_000, 3]], "revisions": revisions });
            let status = status(&json!({ "restore_history": history, "kept_copies": [copy("newest-copy", taken)] }));
            let points = RestorePoints::of_copies(&status);
            assert_eq!(points.rollback_target(&points.all[0]), expected, "{current} {taken}");
        }
    }
}
