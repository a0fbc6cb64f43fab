//! Tests copies to the standby, and events that must not disturb the owner.

use postroad_cluster::{
    id::Role,
    workload::{WorkloadAction, change::ReplicaOrder, data::TroubleKind},
};
use postroad_simulations::{
    data::Harm,
    mutation::Mutation,
    owners::{self, COPY_EVERY_SECONDS, name},
    run,
    scenario::Scenario,
    world::host,
};

use super::{A, B, C, Outage, Shop};
use crate::{
    support::{cases, run, seconds},
    workload::change,
};

#[test]
fn standby_gets_a_copy_every_interval_even_if_keeper_thaws_early() {
    run(|| async {
        let mut shop = Shop::new(5_001).await;
        let is_fresh = |shop: &Shop| shop.check.copy_of(B).unwrap().elapsed() < seconds(COPY_EVERY_SECONDS as u64 + 5);
        shop.stays("the copy is fresh", 40, is_fresh).await;
        assert!(shop.world.data.image(host(C)).is_empty(), "only the standby gets copies");
        shop.world.data.thaw_early(0.5);
        shop.stays("the workload runs", 40, |shop| shop.runs_on(A)).await;
        shop.world.data.thaw_early(0.0);
        shop.settles(A, B).await;
        assert_eq!((shop.starts(), shop.world.data.expired_freezes()), (1, 0));
    });
}

#[test]
fn standby_can_be_added_to_a_running_workload() {
    run(|| async {
        let mut shop = Shop::empty(5_002, Role::Relay).await;
        owners::add(&shop.world, owners::spec(&shop.world, &[A], false)).await.unwrap();
        shop.until("the workload runs", 20, |shop| shop.runs_on(A)).await;
        shop.stays("nothing is copied", 25, |shop| shop.world.data.calls(host(A)) == 0).await;
        // The first node in the list is not the node that has the data.
        let on = vec![shop.id(B), shop.id(A)];
        shop.set(|spec| spec.on = on).await;
        shop.settles(A, B).await;
        shop.begin_move(B).await;
        shop.settles(B, A).await;
        assert_eq!(shop.losses(), 0);
    });
}

#[test]
fn full_or_unreachable_standby_does_not_stop_the_owner() {
    run(|| async {
        let mut shop = Shop::new(5_003).await;
        shop.world.data.leave_free(host(B), Some(0));
        shop.until("the owner reports the reason", 40, |shop| shop.trouble(A) == Some(TroubleKind::NoRoom)).await;
        shop.world.data.leave_free(host(B), None);
        shop.settles(A, B).await;
        for outage in [Outage::Cut, Outage::Crash] {
            shop.catch("a copy freezes the workload", 30, |shop| shop.world.data.is_frozen(host(A))).await;
            shop.begin_outage(B, outage);
            shop.stays("the workload runs", 40, |shop| shop.runs_on(A)).await;
            shop.end_outage(B, outage).await;
            shop.settles(A, B).await;
        }
        shop.world.data.leave_free(host(A), Some(5_000));
        shop.stays("the workload runs with low disk space", 25, |shop| shop.runs_on(A)).await;
        assert_eq!((shop.starts(), shop.world.data.expired_freezes()), (1, 0));
    });
}

#[test]
fn workload_thaws_if_node_dies_during_freeze() {
    run(|| async {
        let mut shop = Shop::new(5_004).await;
        shop.catch("a copy freezes the workload", 30, |shop| shop.world.data.is_frozen(host(A))).await;
        shop.world.kill(A);
        shop.until("the workload thaws", 2, |shop| !shop.world.data.is_frozen(host(A))).await;
        shop.world.start(A).await.unwrap();
        shop.settles(A, B).await;
        assert_eq!(shop.losses(), 0);
    });
}

#[test]
fn modified_standby_gets_a_correct_copy_again() {
    run(|| async {
        let mut shop = Shop::new(5_005).await;
        for harm in [Harm::FileEdited, Harm::RootEmptied, Harm::RootReplaced, Harm::DiskReplaced] {
            shop.world.stop(B).await;
            shop.harm(B, harm);
            shop.world.start(B).await.unwrap();
            shop.settles(A, B).await;
        }
    });
}

#[test]
fn removing_a_workload_keeps_its_data() {
    run(|| async {
        let mut shop = Shop::new(5_006).await;
        change(&shop.world, WorkloadAction::Order { name: name(), order: ReplicaOrder::Stop }).await;
        shop.until("the stop is confirmed", 40, |shop| owners::record(&shop.world).unwrap().stopped.is_some()).await;
        change(&shop.world, WorkloadAction::Remove { name: name(), is_vouched: false }).await;
        let left = shop.world.data.image(host(A));
        shop.stays("the data is kept", 30, |shop| shop.world.data.image(host(A)) == left).await;
        assert!(!left.is_empty() && shop.check.copy_of(B).is_some());
    });
}

/// Generates scenarios without flows, which account for most of the run time.
fn random_worlds(mutation: Option<Mutation>) -> impl Iterator<Item = Scenario> {
    let all = (1..).map(move |seed| Scenario { flows: 0, orders: None, ..Scenario::draw(seed, mutation) });
    all.filter(|scenario| scenario.data_in_containers().is_some())
}

#[test]
fn random_runs_have_no_silent_data_loss() {
    let seeds = std::env::var("DATA_SEEDS").map_or_else(|_| cases(3, 60), |text| text.parse().unwrap());
    let reports = random_worlds(None).take(seeds).map(|scenario| run::run(&scenario, false));
    let failed: Vec<_> =
        reports.filter(|report| !report.is_good()).map(|report| (report.scenario.seed, report.findings)).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}
