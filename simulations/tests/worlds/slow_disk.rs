//! Tests disks that stall or become slow, and then recover. Whatever does not need the disk keeps working meanwhile.

use postroad_actors::ports::handover::Stragglers;
use postroad_cluster::workload::{WorkloadAction, lease::Wanted};
use postroad_simulations::{
    faults::Fault,
    network::PathCondition,
    run::run as run_scenario,
    scenario::Scenario,
    world::{World, host},
};
use tokio::time::sleep;

use crate::{
    full_disk::{assert_no_advice_to_replace_a_host, codes, control_status},
    support::{Fleet, cases, run, seconds, until, until_slowly},
    workload::{self, AMS, FRA, PAR, api, change, moved, place, record, spec, three_controls},
};

/// Stalls the disks until [`recover`] is called.
fn stall(world: &World, hosts: &[usize]) {
    for index in hosts {
        world.hosts[*index].disk.delay_commits(Some(seconds(86_400)));
    }
}

fn recover(world: &World) {
    for host in &world.hosts {
        host.disk.delay_commits(None);
    }
}

/// A simulated disk cannot delay a blocking write. Any sync during a stall would therefore have blocked a real thread.
fn syncs(world: &World) -> u64 {
    world.hosts.iter().map(|host| host.disk.counts().syncs).sum()
}

async fn with_workload(seed: u64) -> World {
    let world = three_controls(seed, ["ams", "fra", "par"]).await;
    let spec = Box::new(spec(&world, &[PAR, FRA], "one"));
    change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
    moved(&world, PAR, seconds(20)).await;
    until("another node may take over", seconds(20), || record(&world).lease.wanted == Wanted::Running).await;
    sleep(seconds(15)).await;
    world
}

async fn until_ok(world: &World) {
    let is_ok = || world.leader().is_some_and(|leader| control_status(world, leader).problems.is_empty());
    until_slowly("the status is ok", seconds(30), is_ok).await;
}

#[test]
fn replica_keeps_its_lease_while_all_disks_stall_and_fails_over_normally_afterwards() {
    run(|| async {
        let mut world = with_workload(81).await;
        let replica = world.replicas.running(&api());
        stall(&world, &[AMS, FRA, PAR]);
        let syncs_before = syncs(&world);
        sleep(seconds(95)).await;
        assert_eq!(syncs(&world), syncs_before, "a write has blocked a thread");
        assert_eq!(world.replicas.running(&api()), replica);
        for index in [AMS, FRA, PAR] {
            let status = control_status(&world, index);
            let subject = format!("node {}", world.hosts[index].name);
            assert!(codes(&status).contains(&("STORE_UNWRITABLE", &subject)), "{:#?}", status.problems);
            assert_no_advice_to_replace_a_host(&status);
        }

        recover(&world);
        until_ok(&world).await;
        assert_eq!(world.replicas.running(&api()), replica);
        world.crash(PAR);
        moved(&world, FRA, seconds(11)).await;
    });
}

#[test]
fn one_stalled_control_node_does_not_block_changes_and_is_reported_with_the_cause() {
    for stalled in [AMS, FRA] {
        run(move || async move {
            let world = with_workload(82).await;
            stall(&world, &[stalled]);
            for port in 5_000..5_005 {
                world.link(&format!("to-{port}"), &[FRA], port, PAR, port).await.unwrap();
                sleep(seconds(19)).await;
            }
            let status = control_status(&world, world.leader().unwrap());
            let subject = format!("node {}", world.hosts[stalled].name);
            assert!(codes(&status).contains(&("STORE_UNWRITABLE", &subject)), "{:#?}", status.problems);
            assert_no_advice_to_replace_a_host(&status);
            assert_eq!(place(&world), Some(host(PAR)));
            recover(&world);
            until_ok(&world).await;
        });
    }
}

#[test]
fn voters_on_stalled_disks_grant_no_new_lease_until_their_promises_are_durable() {
    run(|| async {
        let mut world = workload::running(83).await;
        stall(&world, &[FRA, PAR]);
        world.crash(workload::WEB);
        sleep(seconds(60)).await;
        assert_eq!(place(&world), None);
        recover(&world);
        moved(&world, workload::DB, seconds(15)).await;
    });
}

#[test]
fn links_work_and_reloads_are_deferred_while_all_disks_stall() {
    run(|| async {
        let mut fleet = Fleet::new(84, PathCondition::default(), 1).await;
        let web = fleet.web;
        let mut flow = fleet.open().await;
        stall(&fleet.world, &[0, 1, web, fleet.db]);
        let syncs_before = syncs(&fleet.world);
        for _ in 0..5 {
            sleep(seconds(19)).await;
            flow.echo().await;
            fleet.open().await.echo().await;
        }
        fleet.world.hand_over(&[web], Stragglers::Reset).await.remove(0).expect_err("the handover is deferred");
        assert_eq!(syncs(&fleet.world), syncs_before, "a write has blocked a thread");
        flow.echo().await;

        recover(&fleet.world);
        fleet.world.reload(web).await.unwrap();
        flow.echo().await;
    });
}

#[test]
fn time_reset_on_a_stalled_disk_blocks_no_thread_and_can_be_repeated() {
    run(|| async {
        let fleet = Fleet::new(85, PathCondition::default(), 1).await;
        let node = fleet.node(fleet.web);
        let disk = &fleet.world.hosts[fleet.web].disk;
        stall(&fleet.world, &[fleet.web]);
        let syncs_before = disk.counts().syncs;
        assert_eq!(node.reset_time().await.unwrap_err().code.as_str(), "STORE_BUSY");
        assert_eq!(disk.counts().syncs, syncs_before, "a write has blocked a thread");
        recover(&fleet.world);
        node.reset_time().await.unwrap();
    });
}

#[test]
fn random_disk_faults_keep_invariants() {
    let has_slow_disk =
        |scenario: &Scenario| scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::SlowDisk { .. }));
    let drawn = (1..).map(|seed| Scenario { flows: 3, ..Scenario::draw(seed, None) });
    for scenario in drawn.filter(has_slow_disk).take(cases(1, 10)) {
        let report = run_scenario(&scenario, false);
        assert!(report.is_good(), "{report}");
    }
}
