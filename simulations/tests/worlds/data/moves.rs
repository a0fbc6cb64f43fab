//! Tests that a move loses no data, and that a failed move leaves the workload where it was.

use postroad_actors::{control::status::leader_facts, problem::ProblemAges};
use postroad_cluster::{
    control::wire::control::{ControlRequest, ControlResponse},
    id::Role,
    limits::CALL_TIMEOUT,
    workload::{
        WorkloadAction,
        change::ReplicaOrder,
        data::{ChangeCause, ChangeStep, CopyReport, DataOrder, DataReport, DataRole, Generation},
        record::FailoverSpeed,
    },
};
use postroad_simulations::{
    owners::{self, name},
    replicas::SimEngines,
    world::host,
};
use tokio::time::sleep;

use super::{A, B, C, Outage, Shop};
use crate::{
    support::{cases, ms, run, seconds},
    workload::{AMS, change, drain},
};

/// The points during a move at which a fault is injected.
#[derive(Clone, Copy, Debug)]
enum FaultPoint {
    Ordered,
    Sending,
    Closed,
    Stopped,
    Committed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Owner,
    Target,
    Leader,
}

impl Shop {
    /// Moves the workload, and checks the downtime.
    async fn moves_quickly(&mut self, from: usize, to: usize) {
        self.begin_move(to).await;
        self.until("the workload stops", 30, |shop| !shop.runs_on(from)).await;
        let gap = self.until("the workload runs on the other host", 60, |shop| shop.runs_on(to)).await;
        assert!(gap < seconds(10), "the downtime was {gap:?}");
        self.settles(to, from).await;
        assert_eq!((self.failure().await, self.losses()), (None, 0));
    }

    async fn reach(&mut self, fault_point: FaultPoint) {
        let is_reached = |shop: &Self| match fault_point {
            FaultPoint::Ordered => true,
            FaultPoint::Sending => shop.world.data.is_frozen(host(A)) || shop.step() != Some(ChangeStep::Copying),
            FaultPoint::Closed => shop.step() == Some(ChangeStep::Stopping),
            FaultPoint::Stopped => !shop.runs_on(A),
            FaultPoint::Committed => shop.ownership().owner == shop.id(B),
        };
        self.catch(&format!("the move is {fault_point:?}"), 30, is_reached).await;
    }
}

#[test]
fn a_process_moves_to_its_standby_back_and_to_a_third_node() {
    run(|| async {
        let mut shop = Shop::with(5_101, Role::Relay, |spec| spec.failover = FailoverSpeed::Slow).await;
        shop.moves_quickly(A, B).await;
        shop.moves_quickly(B, A).await;
        shop.moves_quickly(A, C).await;
        shop.moves_quickly(C, B).await;
        assert_eq!(shop.starts(), 5);
    });
}

#[test]
fn containers_move_with_their_volume_and_their_bind_mount() {
    run(|| async {
        let mut shop = Shop::empty(5_102, Role::Relay).await;
        owners::add(&shop.world, owners::spec(&shop.world, &[A, B], true)).await.unwrap();
        shop.settles(A, B).await;
        shop.moves_quickly(A, B).await;
        assert_eq!((shop.starts(), shop.world.engines.unprepared_starts()), (2, vec![]));
    });
}

#[test]
fn a_stopped_workload_moves_and_stays_stopped() {
    run(|| async {
        let mut shop = Shop::new(5_103).await;
        change(&shop.world, WorkloadAction::Order { name: name(), order: ReplicaOrder::Stop }).await;
        shop.until("the workload stops", 20, |shop| !shop.runs_on(A)).await;
        shop.begin_move(B).await;
        assert_eq!(shop.failure().await, None);
        shop.stays("the workload stays stopped", 15, |shop| shop.starts() == 1).await;
        change(&shop.world, WorkloadAction::Order { name: name(), order: ReplicaOrder::Start }).await;
        shop.settles(B, A).await;
        assert_eq!(shop.losses(), 0);
    });
}

#[test]
fn cancelled_move_leaves_workload_on_its_owner() {
    run(|| async {
        let mut shop = Shop::new(5_104).await;
        for fault_point in [FaultPoint::Ordered, FaultPoint::Sending, FaultPoint::Closed] {
            shop.begin_move(B).await;
            shop.reach(fault_point).await;
            shop.order(DataOrder::Cancel).await;
            assert!(shop.failure().await.is_some(), "{fault_point:?}");
            shop.settles(A, B).await;
        }
        shop.moves_quickly(A, B).await;
    });
}

#[test]
fn a_drain_moves_the_data_and_finds_another_standby() {
    run(|| async {
        let mut shop = Shop::new(5_105).await;
        drain(&shop.world, A, true).await;
        shop.settles(B, C).await;
        assert_eq!((shop.ownership().outcome.unwrap().change.cause, shop.losses()), (ChangeCause::Drain, 0));
    });
}

#[test]
fn move_to_host_with_full_disk_is_aborted() {
    run(|| async {
        let mut shop = Shop::new(5_106).await;
        shop.world.data.leave_free(host(C), Some(1_000));
        shop.begin_move(C).await;
        assert!(shop.failure().await.is_some());
        shop.settles(A, B).await;
        assert_eq!(shop.starts(), 1);
    });
}

fn survives(victim: Victim) {
    let fault_points =
        [FaultPoint::Ordered, FaultPoint::Sending, FaultPoint::Closed, FaultPoint::Stopped, FaultPoint::Committed];
    for (number, fault_point) in fault_points.into_iter().enumerate() {
        let mut outages = [Outage::Crash, Outage::Cut];
        outages.rotate_left((number + victim as usize) % 2);
        for outage in outages.into_iter().take(cases(1, 2)) {
            run(move || async move {
                println!("{victim:?}: {outage:?} when the move is {fault_point:?}");
                let relays = if victim == Victim::Leader { Role::Control } else { Role::Relay };
                let mut shop = Shop::with(5_110 + number as u64, relays, |_| {}).await;
                shop.begin_move(B).await;
                shop.reach(fault_point).await;
                let index = [A, B, shop.world.leader().unwrap()][victim as usize];
                shop.interrupt(index, outage).await;
                // The workload runs again without the failed host, unless that host owns the data.
                let is_over = |shop: &Shop| {
                    shop.step().is_none()
                        && (shop.world.data.place().is_some() || shop.ownership().owner == shop.id(index))
                };
                shop.until("the move ends without the failed host", 120, is_over).await;
                shop.end_outage(index, outage).await;
                shop.settles_anywhere().await;
                assert_eq!(shop.losses(), 0);
            });
        }
    }
}

#[test]
fn survives_owner_failure_at_each_step_of_move() {
    survives(Victim::Owner);
}

#[test]
fn survives_target_failure_at_each_step_of_move() {
    survives(Victim::Target);
}

#[test]
fn survives_leader_failure_at_each_step_of_move() {
    survives(Victim::Leader);
}

/// The third node claims to have the final copy of a move to another node, and then claims to own the data.
#[test]
fn false_reports_from_third_node_do_not_change_owner() {
    run(|| async {
        let mut shop = Shop::new(5_107).await;
        // All of its claims are false.
        shop.check.excuse(C);
        shop.begin_move(B).await;
        shop.reach(FaultPoint::Closed).await;
        shop.cut_off(B, true);
        let ownership = shop.ownership();
        let added = shop.report(A).added;
        let generation = Generation { term: ownership.term, counter: 1_000 };
        let copy = Some(CopyReport {
            generation,
            ends_move: ownership.change.map(|change| change.id),
            ..CopyReport::default()
        });
        let later = ownership.term + 1_000;
        for (term, role) in [(ownership.term, DataRole::Standby), (later, DataRole::Owner { since: later })] {
            for _ in 0..20 {
                let [leader, liar] = [AMS, C].map(|index| shop.world.hosts[index].node.as_ref().unwrap().control());
                let mut report =
                    leader_facts(leader, &ProblemAges::default()).unwrap().reports.remove(&shop.id(C)).unwrap();
                let lie = DataReport { added, term, role: Some(role), copy, ..DataReport::default() };
                report.workloads.data.insert(name(), lie);
                let request = ControlRequest::AnnouncedReport {
                    release: leader.announced()[&shop.id(C)].release.clone(),
                    report,
                };
                let connection = liar.connections().into_values().next().unwrap();
                let response = connection.call_at(liar.level(), &request, CALL_TIMEOUT).await.unwrap();
                assert!(matches!(response, ControlResponse::Done), "{response:?}");
                sleep(ms(250)).await;
            }
        }
        assert!(shop.failure().await.is_some());
        shop.cut_off(B, false);
        shop.settles(A, B).await;
        assert_eq!((shop.ownership().term, shop.losses()), (ownership.term, 0));
    });
}

#[test]
fn finished_seed_service_does_not_rerun_after_move() {
    run(|| async {
        let mut shop = Shop::empty(5_166, Role::Relay).await;
        let mut spec = owners::spec(&shop.world, &[A, B], true);
        SimEngines::add_seed(&mut spec.program);
        owners::add(&shop.world, spec).await.unwrap();
        shop.until("the workload runs", 60, |shop| shop.runs_on(A)).await;
        shop.stays("the seed finishes", 5, |shop| shop.runs_on(A)).await;
        shop.settles(A, B).await;
        for (from, to) in [(A, B), (B, A)] {
            shop.moves_quickly(from, to).await;
            assert_eq!(shop.world.engines.seedings(), 1);
        }
    });
}
