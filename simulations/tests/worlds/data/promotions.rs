//! Tests that only a promotion loses writes, and that the replaced owner never restarts the workload automatically.

use postroad_cluster::{
    id::Role,
    workload::{
        data::{ChangeCause, ChangeStep, DataOrder, TroubleKind},
        record::WorkloadSpec,
    },
};
use postroad_simulations::{
    data::Harm,
    mutation::{self, Mutation},
    owners,
    world::host,
};
use tokio::time::{Instant, sleep};

use super::{A, B, C, Outage, Shop};
use crate::{
    support::{cases, run, seconds},
    workload::{AMS, cut},
};

const PROMOTE_AFTER: u64 = 120;
const MAX_LOSS: u64 = 40;

const fn automatic(spec: &mut WorkloadSpec) {
    spec.data.promote_after_seconds = Some(PROMOTE_AFTER as u32);
    spec.data.max_loss_seconds = Some(MAX_LOSS as u32);
}

#[test]
fn returning_old_owner_keeps_its_data_until_discarded() {
    for outage in [Outage::Crash, Outage::Cut] {
        run(move || async move {
            let mut shop = Shop::new(5_201).await;
            shop.begin_outage(A, outage);
            shop.promote(B).await;
            shop.settles(B, C).await;
            let kept = shop.world.data.image(host(A));
            let starts = shop.starts();
            shop.end_outage(A, outage).await;
            shop.steps_down(A).await;
            shop.stays("the old owner's data is untouched", 15, |shop| shop.world.data.image(host(A)) == kept).await;
            assert_eq!((shop.starts(), shop.losses()), (starts, 1));
            for refused in [owners::moving(shop.id(A)), owners::ordering(DataOrder::Discard(shop.id(B)))] {
                assert_eq!(shop.world.propose(refused).await.unwrap_err().code.as_str(), "DATA_IN_THE_WAY");
            }
            shop.discard(A).await;
            assert!(shop.ownership().replaced.is_empty() && shop.world.data.image(host(A)) != kept);
            shop.begin_move(A).await;
            shop.settles(A, B).await;
            assert_eq!(shop.losses(), 1);
        });
    }
}

#[test]
fn the_old_owner_returns_as_a_new_host_with_an_empty_disk() {
    run(|| async {
        let mut shop = Shop::new(5_202).await;
        shop.world.crash(A);
        shop.harm(A, Harm::DiskReplaced);
        shop.world.hosts[A].disk.replace();
        shop.promote(B).await;
        let invitation = shop.world.reenrolment(shop.id(A), None).await.unwrap();
        shop.world.reenrol(A, invitation).await.unwrap();
        shop.world.start(A).await.unwrap();
        shop.settles(B, C).await;
        shop.discard(A).await;
        shop.begin_move(A).await;
        shop.settles(A, B).await;
        assert_eq!((shop.starts(), shop.losses()), (3, 1));
    });
}

/// The owner must not send its files either, because that would empty the standby. A root that is merely emptied is not
/// tested, because a host cannot distinguish that from the workload's own deletions, which are copied.
#[test]
fn an_owner_that_has_lost_its_data_does_not_start_and_the_standby_can_be_promoted() {
    for harm in [Harm::DiskReplaced, Harm::RootRemoved, Harm::RootReplaced] {
        run(move || async move {
            println!("{harm:?}");
            let mut shop = Shop::new(5_203).await;
            shop.world.crash(A);
            shop.harm(A, harm);
            shop.world.start(A).await.unwrap();
            shop.until("the problem is reported", 40, |shop| shop.trouble(A) == Some(TroubleKind::Lost)).await;
            shop.promote(B).await;
            assert_eq!(shop.starts(), 2);
        });
    }
}

#[test]
fn detects_owner_starting_on_empty_disk() {
    run(|| async {
        mutation::apply(Some(Mutation::LostDataForgotten));
        let mut shop = Shop::new(5_203).await;
        shop.world.crash(A);
        shop.harm(A, Harm::DiskReplaced);
        shop.world.start(A).await.unwrap();
        sleep(seconds(40)).await;
        let findings = shop.check.look(&shop.world).await;
        assert!(findings.iter().any(|(check, _)| *check == "data-start"), "{findings:?}");
    });
}

#[test]
fn operator_can_accept_the_owners_current_files() {
    run(|| async {
        let mut shop = Shop::new(5_204).await;
        shop.world.crash(A);
        shop.harm(A, Harm::RootReplaced);
        shop.world.start(A).await.unwrap();
        shop.until("the problem is reported", 40, |shop| shop.trouble(A) == Some(TroubleKind::Lost)).await;
        shop.order(DataOrder::Promote(shop.id(A))).await;
        shop.settles(A, B).await;
    });
}

#[test]
fn reboot_loses_no_data_and_long_outage_promotes_standby() {
    run(|| async {
        let mut shop = Shop::with(5_205, Role::Relay, automatic).await;
        shop.world.crash(A);
        shop.stays("no standby is promoted", PROMOTE_AFTER - 30, |shop| shop.step().is_none()).await;
        shop.world.start(A).await.unwrap();
        shop.settles(A, B).await;
        assert_eq!((shop.losses(), shop.ownership().outcome), (0, None));

        shop.world.crash(A);
        let crashed = Instant::now();
        // The leader counts from the last report, which arrived a few seconds earlier.
        shop.stays("no standby is promoted", PROMOTE_AFTER - 6, |shop| shop.step().is_none()).await;
        let copied = shop.check.copy_of(B).unwrap();
        shop.until("the workload runs on the standby", 60, |shop| shop.runs_on(B)).await;
        assert!(crashed - copied <= seconds(MAX_LOSS));
        assert_eq!(shop.ownership().outcome.unwrap().change.cause, ChangeCause::AutomaticPromotion);
    });
}

/// The standby reboots in the meantime, and that must not make its copy appear newer.
#[test]
fn a_copy_that_is_too_old_is_not_promoted_automatically() {
    run(|| async {
        let mut shop = Shop::with(5_206, Role::Relay, automatic).await;
        shop.world.crash(B);
        shop.until("the copy is too old", 60, |shop| shop.check.copy_of(B).unwrap().elapsed() > seconds(MAX_LOSS + 7))
            .await;
        shop.world.crash(A);
        shop.world.start(B).await.unwrap();
        shop.stays("no standby is promoted", PROMOTE_AFTER + 40, |shop| shop.step().is_none() && shop.starts() == 1)
            .await;
        shop.promote(B).await;
    });
}

/// The owner keeps its lease through the other relays, and continues to write and send copies. It therefore does not
/// count as unreachable.
#[test]
fn owner_cut_off_only_from_control_nodes_runs_until_manual_promotion() {
    run(|| async {
        let mut shop = Shop::with(5_207, Role::Relay, automatic).await;
        cut(&shop.world, A, &[AMS], true);
        shop.stays("the workload stays on its host", PROMOTE_AFTER + 40, |shop| {
            shop.runs_on(A) && shop.step().is_none()
        })
        .await;
        shop.promote(B).await;
        shop.stays("the workload runs on the new owner", 25, |shop| shop.runs_on(B)).await;
        cut(&shop.world, A, &[AMS], false);
        shop.steps_down(A).await;
        shop.settles(B, C).await;
    });
}

/// Whether the promotion completes or is aborted, the workload runs again, and loses no more than the promotion
/// reports.
fn survives(victim: Option<usize>) {
    for (number, step) in [Some(ChangeStep::Closing), Some(ChangeStep::Fencing), None].into_iter().enumerate() {
        let mut outages = [Outage::Crash, Outage::Cut];
        outages.rotate_left(number % 2);
        for outage in outages.into_iter().take(cases(1, 2)) {
            run(move || async move {
                println!("{outage:?} at {step:?}");
                let relays = if victim.is_none() { Role::Control } else { Role::Relay };
                let mut shop = Shop::with(5_210 + number as u64, relays, |_| {}).await;
                shop.begin_outage(A, outage);
                shop.begin_promotion(B).await;
                shop.catch("the promotion begins", 5, |shop| shop.step().is_some()).await;
                shop.catch("the step is reached", 60, |shop| shop.step() == step).await;
                let index = victim.or_else(|| shop.world.leader()).unwrap();
                if index != A {
                    shop.interrupt(index, outage).await;
                    shop.failure().await;
                    shop.end_outage(index, outage).await;
                }
                shop.end_outage(A, outage).await;
                shop.failure().await;
                shop.settles_anywhere().await;
                assert!(shop.losses() <= usize::from(shop.runs_on(B)));
            });
        }
    }
}

#[test]
fn survives_owner_returning_at_each_step_of_promotion() {
    survives(Some(A));
}

#[test]
fn survives_standby_failure_at_each_step_of_promotion() {
    survives(Some(B));
}

#[test]
fn survives_leader_failure_at_each_step_of_promotion() {
    survives(None);
}
