//! Tests restoring a workload's data to a restore point. Every wait checks that each start after a restore finds either
//! that restore point or the previous files.

use postroad_cluster::{
    id::Role,
    workload::{
        WorkloadAction,
        archivist::view::KeptKind,
        data::TroubleKind,
        restore::{RestoreAction, RestoreOrder, RestoreResult, RestoreSource, Restored},
    },
};
use postroad_core::time::WallTime;
use postroad_simulations::{
    data::{Harm, Image},
    owners::name,
    world::host,
};

use super::{A, B, C, Shop, backups::LATE};
use crate::{
    support::{run, seconds, within},
    workload::change,
};

impl Shop {
    pub(super) async fn order_restore(&self, action: RestoreAction) {
        change(&self.world, WorkloadAction::Restore { name: name(), action }).await;
    }

    async fn begin_restore(&self, source: RestoreSource, taken: WallTime, image: &Image) {
        self.world.data.allow_restore(host(A), image.clone());
        self.order_restore(RestoreAction::Begin(RestoreOrder { taken, source, directory: None })).await;
    }

    pub(super) async fn restore_result(&mut self) -> RestoreResult {
        self.until("the restore ends", 120, |shop| shop.record().restores.current.is_none()).await;
        self.record().restores.outcome.expect("a restore has ended").result
    }

    /// Restores a restore point on `a`, and waits until the workload has started with exactly these files.
    pub(super) async fn restores(&mut self, source: RestoreSource, taken: WallTime, image: &Image) {
        let starts = self.starts();
        self.begin_restore(source, taken, image).await;
        assert_eq!(self.restore_result().await, Ok(Restored::default()));
        self.until("the workload restarts", 60, |shop| shop.starts() > starts).await;
        assert_eq!(self.world.data.starts(starts)[0].files.difference(image), "");
        self.stays("the workload keeps writing", 3, |shop| shop.runs_on(A)).await;
    }

    /// Starts to restore an earlier copy, and crashes the owner when it has written part of the copy.
    async fn crash_in_restore(&mut self) {
        let (taken, files) = self.await_copy(B, KeptKind::Earlier).await;
        let cut = self.world.data.cut_power_after_write(host(A), 10);
        self.begin_restore(RestoreSource::Copy { node: self.id(B) }, taken, &files).await;
        within("the restore writes", seconds(60), cut.notified()).await;
        self.world.crash(A);
    }
}

#[test]
fn standby_keeps_copies_of_the_configured_ages() {
    run(|| async {
        let mut shop = Shop::with(5_601, Role::Relay, |spec| spec.data.earlier_seconds = Some(vec![20])).await;
        shop.stays("the workload runs", 70, |shop| shop.runs_on(A)).await;
        let copies = shop.archivist(B).copies;
        let newest = copies.last().unwrap().taken;
        let oldest = copies.iter().find(|copy| copy.kind == KeptKind::Earlier).unwrap().taken;
        assert!((seconds(20)..seconds(55)).contains(&newest.since(oldest)), "{copies:?}");
    });
}

#[test]
fn a_copy_is_restored_the_restore_is_undone_and_the_held_copy_is_released() {
    run(|| async {
        let mut shop = Shop::new(5_602).await;
        let (taken, files) = shop.await_copy(B, KeptKind::Earlier).await;
        shop.restores(RestoreSource::Copy { node: shop.id(B) }, taken, &files).await;
        shop.settles(A, B).await;

        let (replaced, files) = shop.await_copy(A, KeptKind::BeforeRestore).await;
        shop.restores(RestoreSource::Copy { node: shop.id(A) }, replaced, &files).await;
        shop.order_restore(RestoreAction::Release([(shop.id(A), replaced)].into())).await;
        shop.until("the copy is deleted", 20, |shop| shop.check.listed.files(host(A), replaced).is_none()).await;
        shop.settles(A, B).await;
        assert_eq!(shop.archivist(A).copies.len(), 1, "the undo can be undone too");
    });
}

#[test]
fn a_copy_is_written_into_a_directory_while_the_workload_runs() {
    run(|| async {
        let mut shop = Shop::new(5_603).await;
        let (taken, files) = shop.await_copy(B, KeptKind::Earlier).await;
        let source = RestoreSource::Copy { node: shop.id(B) };
        let directory = Some("/srv/restored".to_owned());
        shop.order_restore(RestoreAction::Begin(RestoreOrder { taken, source, directory })).await;
        assert_eq!(shop.restore_result().await, Ok(Restored::default()));
        assert_eq!(shop.world.data.image_in(host(A), "/srv/restored").difference(&files), "");
        shop.settles(A, B).await;
        assert_eq!(shop.starts(), 1);
    });
}

#[test]
fn backup_is_restored_and_early_cancel_leaves_workload_running() {
    for has_standby in [true, false] {
        run(move || async move {
            let mut shop = if has_standby { Shop::new(5_604).await } else { Shop::on_one_host(5_605).await };
            shop.set_backups(LATE).await;
            let backup = shop.await_backup().await;
            let source = RestoreSource::Backup { snapshot: shop.backup_log().last.unwrap().made.snapshot };

            shop.begin_restore(source.clone(), backup.taken, &backup.files).await;
            shop.stays("the workload runs during the download", 5, |shop| shop.runs_on(A)).await;
            shop.order_restore(RestoreAction::Cancel).await;
            shop.stays("the workload keeps running", 20, |shop| shop.runs_on(A) && shop.starts() == 1).await;

            shop.restores(source, backup.taken, &backup.files).await;
        });
    }
}

#[test]
fn an_owner_that_has_lost_its_data_gets_it_back_from_the_standby() {
    for harm in [Harm::DiskReplaced, Harm::RootRemoved] {
        run(move || async move {
            println!("{harm:?}");
            let mut shop = Shop::new(5_606).await;
            shop.world.crash(A);
            shop.harm(A, harm);
            shop.world.start(A).await.unwrap();
            shop.until("the problem is reported", 40, |shop| shop.trouble(A) == Some(TroubleKind::Lost)).await;
            let (taken, files) = shop.await_copy(B, KeptKind::Newest).await;
            shop.restores(RestoreSource::Copy { node: shop.id(B) }, taken, &files).await;
            shop.settles(A, B).await;
        });
    }
}

#[test]
fn restore_cancelled_after_power_loss_leaves_no_mixed_files() {
    run(|| async {
        let mut shop = Shop::new(5_607).await;
        shop.crash_in_restore().await;
        shop.order_restore(RestoreAction::Cancel).await;
        assert!(shop.restore_result().await.is_err());
        shop.world.start(A).await.unwrap();
        shop.settles(A, B).await;
        assert_eq!(shop.losses(), 0);
    });
}

#[test]
fn promotion_aborts_restore_and_old_owner_reverts_to_its_own_files() {
    run(|| async {
        let mut shop = Shop::new(5_608).await;
        shop.crash_in_restore().await;
        shop.promote(B).await;
        assert!(shop.restore_result().await.is_err());
        shop.world.start(A).await.unwrap();
        shop.steps_down(A).await;
        let is_whole = |shop: &Shop| shop.world.data.moment_of(&shop.world.data.image(host(A))).is_ok();
        shop.until("the restore is undone", 20, |shop| !shop.archivist(A).is_half_restored && is_whole(shop)).await;
        shop.settles(B, C).await;
    });
}
