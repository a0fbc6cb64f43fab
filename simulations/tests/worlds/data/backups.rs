//! Tests that backups are consistent, continue through cluster changes, and do not affect the workload when they fail.

use postroad_actors::control::secrets;
use postroad_cluster::{
    id::Role,
    workload::{
        WorkloadAction,
        archivist::view::ErrandState,
        backup::{BackupAction, BackupCause, BackupLog, BackupTarget},
        change::ReplicaOrder,
    },
};
use postroad_simulations::{
    clock::WORLD_BEGINS,
    data::{Harm, SimBackup},
    owners::{self, name},
    world::{World, host},
};
use postroad_trust::SecretValue;
use tokio::time::Instant;

use super::{A, AMS, B, Shop};
use crate::{
    support::{run, seconds},
    workload::change,
};

/// A minute of the day that no simulation run reaches.
pub(crate) const LATE: u32 = 120;

/// Sets the backup location, which also requests a backup of everything.
pub(crate) async fn set_backups(world: &World, minute_of_day: u32) {
    let control = world.control().expect("a control node runs").control();
    let variables = secrets::seal(control, &SecretValue::new(b"{}".to_vec())).await.unwrap();
    let key = secrets::seal(control, &SecretValue::new(vec![b'k'; 32])).await.unwrap();
    let target = BackupTarget { location: "/mnt/backups".to_owned(), variables, key, minute_of_day, verify_days: None };
    change(world, WorkloadAction::Backup(BackupAction::Set(Box::new(target)))).await;
}

impl Shop {
    pub(super) async fn set_backups(&self, minute_of_day: u32) {
        set_backups(&self.world, minute_of_day).await;
    }

    pub(super) async fn request_backup(&self) {
        change(&self.world, WorkloadAction::Backup(BackupAction::Request { workload: Some(name()) })).await;
    }

    pub(super) fn backup_log(&self) -> BackupLog {
        self.record().backups.log
    }

    fn backup_failure(&self) -> Option<BackupCause> {
        self.backup_log().failure.map(|failure| failure.error.cause)
    }

    /// Waits until the log records the next backup, and returns the stored backup.
    pub(super) async fn await_backup(&mut self) -> SimBackup {
        let before = self.backup_log().last;
        self.until("a backup is recorded", 180, |shop| shop.backup_log().last != before).await;
        assert_eq!(self.backup_failure(), None);
        self.world.data.backups(Some(&name())).pop().expect("the backup should be in storage")
    }

    /// Waits for the next backup, and checks that this host uploads it and that it was taken after this call.
    async fn backs_up_from(&mut self, index: usize) {
        let began = Instant::now();
        let backup = self.await_backup().await;
        assert_eq!(backup.host, host(index));
        assert!(self.world.data.moment_of(&backup.files).unwrap() >= began, "the backup shows an old copy");
    }

    async fn remove_workload(&mut self) {
        change(&self.world, WorkloadAction::Order { name: name(), order: ReplicaOrder::Stop }).await;
        self.until("the stop is confirmed", 60, |shop| shop.record().stopped.is_some()).await;
        change(&self.world, WorkloadAction::Remove { name: name(), is_vouched: false }).await;
    }

    async fn add_workload_again(&self) {
        let spec = Box::new(owners::spec(&self.world, &[A], false));
        change(&self.world, WorkloadAction::Put { name: name(), spec, changed: None }).await;
    }

    async fn await_upload(&mut self, index: usize) {
        let is_uploading =
            |shop: &Self| shop.archivist(index).errand.is_some_and(|errand| errand.state == ErrandState::Uploading);
        self.until("the upload begins", 60, is_uploading).await;
        self.stays("the upload continues", 3, is_uploading).await;
    }
}

#[test]
fn data_and_cluster_state_are_backed_up_immediately_and_then_nightly() {
    for uploader in [B, A] {
        run(move || async move {
            let mut shop = if uploader == B { Shop::new(5_501).await } else { Shop::on_one_host(5_502).await };
            // Only simulated workload hosts have restic, and the leader needs it to back up the cluster state.
            shop.world.crash(AMS);
            shop.world.run_workloads(AMS);
            shop.world.start(AMS).await.unwrap();
            shop.stays("the leader is re-elected", 15, |_| true).await;
            let minute = shop.world.age().as_secs() / 60 + 2;
            shop.set_backups(minute as u32).await;
            shop.backs_up_from(uploader).await;
            shop.backs_up_from(uploader).await;
            assert!(shop.backup_log().last.unwrap().began >= WORLD_BEGINS.after(seconds(minute * 60)));
            shop.stays("no further backup starts", 25, |shop| shop.record().backups.run.is_none()).await;
            assert_eq!(shop.world.data.backups(Some(&name())).len(), 2);
            assert_eq!(shop.world.data.backups(None).len(), 2);
            assert_eq!(shop.starts(), 1);
        });
    }
}

#[test]
fn the_owner_backs_up_while_its_standby_is_dead() {
    run(|| async {
        let mut shop = Shop::new(5_503).await;
        shop.world.crash(B);
        shop.set_backups(LATE).await;
        shop.backs_up_from(A).await;
        assert_eq!(shop.starts(), 1);
    });
}

#[test]
fn backup_restarts_after_move_and_continues_under_new_leader() {
    run(|| async {
        let mut shop = Shop::with(5_504, Role::Control, |_| {}).await;
        shop.set_backups(LATE).await;
        shop.await_upload(B).await;
        shop.begin_move(B).await;
        shop.backs_up_from(A).await;

        shop.request_backup().await;
        shop.await_upload(A).await;
        let leader = shop.world.leader().unwrap();
        shop.world.crash(leader);
        shop.await_backup().await;
        assert_eq!(shop.world.data.backups(Some(&name())).len(), 2);
    });
}

#[test]
fn repository_failure_reports_cause_and_never_stops_workload() {
    run(|| async {
        let mut shop = Shop::on_one_host(5_505).await;
        shop.set_backups(LATE).await;
        shop.backs_up_from(A).await;
        let freezes = shop.world.data.freezes().len();
        for cause in [
            BackupCause::Absent,
            BackupCause::Locked,
            BackupCause::WrongPassword,
            BackupCause::Unreachable,
            BackupCause::Full,
        ] {
            // A full storage is detected only during the upload, so the last attempt pauses the workload as a copy
            // does.
            assert_eq!(shop.world.data.freezes().len(), freezes, "the workload was paused before {cause:?}");
            shop.world.data.fail_backups(Some(cause));
            shop.request_backup().await;
            shop.until("the cause is recorded", 60, |shop| shop.backup_failure() == Some(cause)).await;
        }
        shop.world.data.fail_backups(None);
        shop.request_backup().await;
        shop.backs_up_from(A).await;
        assert_eq!(shop.starts(), 1);
        assert!(shop.runs_on(A));
    });
}

#[test]
fn backup_is_discarded_if_files_change_during_upload() {
    run(|| async {
        let mut shop = Shop::new(5_506).await;
        shop.set_backups(LATE).await;
        shop.await_backup().await;
        shop.request_backup().await;
        shop.await_upload(B).await;
        shop.harm(B, Harm::FileEdited);
        shop.until("the backup fails", 60, |shop| shop.backup_failure() == Some(BackupCause::Data)).await;
        assert_eq!(shop.world.data.backups(Some(&name())).len(), 1);
    });
}

#[test]
fn lost_pack_fails_backup_and_only_repair_deletes_damaged_backups() {
    run(|| async {
        let mut shop = Shop::on_one_host(5_507).await;
        let incomplete = |shop: &Shop| -> Vec<bool> {
            shop.world.data.backups(Some(&name())).iter().map(|backup| backup.is_incomplete).collect()
        };
        shop.set_backups(LATE).await;
        shop.await_backup().await;
        let first = shop.backup_log();
        assert!(first.verification.passed.is_some());

        shop.world.data.lose_pack(Some(&name()));
        shop.request_backup().await;
        shop.until("the backup fails", 90, |shop| shop.backup_failure().is_some()).await;
        assert_eq!(shop.backup_log().last, first.last);

        shop.request_backup().await;
        shop.await_backup().await;
        assert_eq!(incomplete(&shop), [true, true, false]);
        assert_eq!(shop.backup_log().verification.damage.unwrap().damage.incomplete.len(), 2);

        change(&shop.world, WorkloadAction::Backup(BackupAction::Repair { workload: Some(name()) })).await;
        shop.await_backup().await;
        assert_eq!(incomplete(&shop), [false, false]);
        let verification = shop.backup_log().verification;
        assert!(verification.damage.is_none() && !verification.is_repair_requested, "{verification:?}");
    });
}

#[test]
fn copies_continue_during_check_and_skipped_check_does_not_fail_backup() {
    run(|| async {
        let mut shop = Shop::new(5_508).await;
        shop.world.data.fail_checks(Some(BackupCause::Locked));
        shop.set_backups(LATE).await;
        let is_checking =
            |shop: &Shop| shop.archivist(B).errand.is_some_and(|errand| errand.state == ErrandState::Checking);
        let newest_copy = |shop: &Shop| shop.archivist(B).copies.last().map(|copy| copy.taken);
        shop.until("the check starts", 90, is_checking).await;
        let before = newest_copy(&shop);
        shop.until("a copy arrives", 14, |shop| newest_copy(shop) > before).await;
        assert!(is_checking(&shop));

        shop.await_backup().await;
        let verification = shop.backup_log().verification;
        assert!(verification.skipped.is_some() && verification.passed.is_none(), "{verification:?}");
    });
}

#[test]
fn first_backup_follows_the_first_proven_revision_unless_earlier_backups_could_be_restored() {
    run(|| async {
        let mut shop = Shop::on_one_host(5_590).await;
        // Only simulated workload hosts have restic, and the leader needs it to look into the repository.
        shop.world.crash(AMS);
        shop.world.run_workloads(AMS);
        shop.world.start(AMS).await.unwrap();
        shop.stays("the leader is re-elected", 15, |_| true).await;
        shop.remove_workload().await;
        shop.set_backups(LATE).await;
        shop.add_workload_again().await;
        shop.until("the backup is requested", 180, |shop| shop.backup_log().requested.is_some()).await;
        assert!(shop.record().history.last_proven().is_some());
        shop.backs_up_from(A).await;

        shop.remove_workload().await;
        shop.add_workload_again().await;
        shop.until("the new workload is proven", 180, |shop| shop.record().history.last_proven().is_some()).await;
        shop.stays("the old backup stays the latest", 60, |shop| shop.backup_log() == BackupLog::default()).await;
    });
}
