//! Simulates common accidents on complete nodes. None of them may destroy the good copy.

use postroad_cluster::workload::{
    WorkloadAction, archivist::view::KeptKind, change::ReplicaOrder, data::DataOrder, restore::RestoreSource,
};
use postroad_simulations::{
    data::Edit,
    faults::{Fault, ScheduledFault},
    owners::{self, Accident, DataEvent, name},
    run,
    scenario::Scenario,
    world::host,
};
use tokio::time::Instant;

use super::{A, B, C, Shop};
use crate::{support::run, workload::change};

#[test]
fn copy_from_before_deletion_is_held_and_can_be_restored() {
    run(|| async {
        let mut shop = Shop::new(5_401).await;
        shop.until("the workload is not frozen", 2, |shop| !shop.world.data.is_frozen(host(A))).await;
        let emptied = Instant::now();
        shop.check.note_accident(&shop.world, false);
        shop.world.data.edit(host(A), &[Edit::RemoveAll]);
        let (taken, files) = shop.await_copy(B, KeptKind::BeforeDeletion).await;
        assert!(shop.world.data.moment_of(&files).unwrap() <= emptied);
        shop.settles(A, B).await;

        shop.restores(RestoreSource::Copy { node: shop.id(B) }, taken, &files).await;
        shop.settles(A, B).await;
    });
}

#[test]
fn rolled_back_owner_starts_and_overwrites_nothing_until_operator_decides() {
    for chosen in [A, B] {
        run(move || async move {
            let mut shop = Shop::new(5_402).await;
            shop.world.data.take_snapshot(host(A));
            shop.stays("the standby gets newer copies", 25, |shop| shop.runs_on(A)).await;
            shop.check.note_accident(&shop.world, true);
            shop.world.crash(A);
            shop.world.data.set_back(host(A));
            let starts = shop.world.data.starts(0).len();
            shop.world.start(A).await.unwrap();
            shop.until("the standby reports the rollback", 90, |shop| shop.archivist(B).set_back_since.is_some()).await;
            let newer = shop.world.data.image(host(B));
            shop.stays("the owner keeps failing", 45, |shop| shop.world.data.image(host(B)) == newer).await;
            assert_eq!(shop.world.data.starts(starts).len(), 0, "the workload started on the older files");

            shop.order(DataOrder::Promote(shop.id(chosen))).await;
            assert_eq!(shop.failure().await, None);
            if chosen == A {
                shop.settles(A, B).await;
                let (_, held) = shop.await_copy(B, KeptKind::BeforeSetBack).await;
                assert_eq!(held.difference(&newer), "");
            } else {
                shop.settles(B, C).await;
                assert_eq!(shop.world.data.starts(0).pop().unwrap().files.difference(&newer), "");
            }
        });
    }
}

#[test]
fn rebooted_owner_starts_although_its_standby_is_down() {
    run(|| async {
        let mut shop = Shop::new(5_404).await;
        shop.world.crash(B);
        shop.world.crash(A);
        let starts = shop.world.data.starts(0).len();
        shop.world.start(A).await.unwrap();
        shop.until("the workload starts", 60, |shop| !shop.world.data.starts(starts).is_empty()).await;
    });
}

#[test]
fn pruned_directory_or_failing_standby_loses_no_restore_point() {
    let failing = Accident::FailingCalls { error: 0, after_calls: 300, for_ms: 20_000 };
    for accident in [Accident::OwnerPruned, Accident::StandbyPruned, failing] {
        let faults = vec![ScheduledFault { at_ms: 15_000, fault: Fault::Data(DataEvent::Accident(accident)) }];
        let report = run::run(&Scenario { flows: 0, faults, ..Scenario::without_faults(3, 45) }, false);
        assert!(report.is_good(), "{accident:?}: {report}");
    }
}

#[test]
fn a_workload_that_is_added_again_starts_on_its_last_owner_and_keeps_the_standbys_copies() {
    run(|| async {
        let mut shop = Shop::new(5_403).await;
        shop.begin_move(B).await;
        shop.settles(B, A).await;
        let (taken, files) = shop.await_copy(A, KeptKind::Earlier).await;
        change(&shop.world, WorkloadAction::Order { name: name(), order: ReplicaOrder::Stop }).await;
        shop.until("the stop is confirmed", 40, |shop| shop.record().stopped.is_some()).await;
        change(&shop.world, WorkloadAction::Remove { name: name(), is_vouched: false }).await;
        shop.stays("nothing runs", 5, |shop| shop.world.data.place().is_none()).await;

        let spec = Box::new(owners::spec(&shop.world, &[A, B, C], false));
        change(&shop.world, WorkloadAction::Put { name: name(), spec, changed: None }).await;
        shop.settles(B, A).await;
        assert_eq!(shop.losses(), 0);
        assert_eq!(shop.check.listed.files(host(A), taken), Some(&files));
    });
}
