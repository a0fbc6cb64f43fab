//! Tests workloads with several replicas on complete nodes: replacement, rolling changes and load balancing.

use std::{collections::BTreeSet, time::Duration};

use postroad_actors::{control::status::leader_facts, problem::ProblemAges, status::status};
use postroad_cluster::{
    command::Action,
    workload::{WorkloadAction, change::ReplicaOrder, lease::Wanted, policy::Policy, record::WorkloadSpec},
};
use postroad_simulations::{
    checks::relays::relay_of,
    disk::Failure,
    network::Host,
    world::{World, host},
};

use tokio::time::Instant;

use crate::{
    support::{run, seconds, until, within},
    workload::{
        AMS, DB, FRA, INGRESS, PAR, PORT, WEB, answer, api, change, connect, cut, drain, next_byte, order, record,
        spec, world_with,
    },
};

fn places(world: &World) -> Vec<Host> {
    world.replicas.places(&api())
}

fn hosts(hosts: &[usize]) -> Vec<Host> {
    hosts.iter().map(|index| host(*index)).collect()
}

const TWO: Policy = Policy { replicas: 2, ..Policy::STRICT };

/// A workload with the replica count of `policy`. `on` lists the nodes that may run a replica.
async fn running(seed: u64, on: &[usize], policy: Policy) -> World {
    let world = world_with(seed, &[PAR, WEB, DB]).await;
    let consumers = [AMS, WEB].map(|index| (world.hosts[index].id.unwrap(), format!("0.0.0.0:{INGRESS}")));
    let spec = WorkloadSpec { port: Some(PORT), consumers: consumers.into(), policy, ..spec(&world, on, "one") };
    for index in [PAR, WEB, DB] {
        answer(&world, index);
    }
    change(&world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
    until("all replicas run", seconds(20), || places(&world).len() == policy.replicas as usize).await;
    tokio::time::sleep(seconds(10)).await;
    world
}

// A lost node's replica is replaced, and no surplus replica remains when the node returns.
#[test]
fn lost_replica_is_replaced_on_another_node() {
    run(|| async {
        let mut world = running(70, &[WEB, DB, PAR], TWO).await;
        assert_eq!(places(&world), hosts(&[WEB, DB]));
        world.kill(WEB);
        tokio::time::sleep(seconds(8)).await;
        world.start(WEB).await.unwrap();
        // The program is still listening, but the simulated network forgets the ports of all of the host's processes.
        answer(&world, WEB);
        tokio::time::sleep(seconds(30)).await;
        assert_eq!(
            (places(&world), world.replicas.started()),
            (hosts(&[WEB, DB]), 2),
            "a restart must not move replicas"
        );

        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        let took = until("a third replica starts", seconds(40), || places(&world).len() == 3).await;
        assert!(took > seconds(9), "expected a 15 s wait after the last report: {took:?}");
        cut(&world, WEB, &[AMS, FRA, PAR, DB], false);
        until("the extra replica stops", seconds(60), || places(&world).len() == 2).await;
        tokio::time::sleep(seconds(60)).await;
        assert_eq!(places(&world).len(), 2);
        assert_eq!(record(&world).placements.len(), 2, "{:?}", record(&world).placements);
    });
}

// AV-53: `web` loses only the control node, so its old replica could still be reached through the other relays.
#[test]
fn av53_replaced_replica_gets_no_connections_and_shows_unfenced_until_node_returns() {
    run(|| async {
        let world = running(87, &[WEB, DB], Policy::AVAILABLE).await;
        let warning = || {
            let ams = world.hosts[AMS].node.as_ref().unwrap();
            let seen = ProblemAges::default();
            let problems = status(ams.components(), leader_facts(ams.control(), &seen), &[], &seen).problems;
            problems.into_iter().find(|problem| problem.code == "WORKLOAD_UNFENCED").map(|problem| problem.message)
        };
        cut(&world, WEB, &[AMS], true);
        tokio::time::sleep(seconds(5)).await;
        assert_eq!((answers(&world, AMS, 1).await, warning()), (vec![WEB], None));
        tokio::time::sleep(seconds(25)).await;
        assert_eq!((places(&world), answers(&world, AMS, 6).await), (hosts(&[WEB, DB]), vec![DB; 6]));
        assert!(warning().unwrap().contains(" on web"));
        cut(&world, WEB, &[AMS], false);
        until("the old replica stops", seconds(60), || places(&world) == hosts(&[DB])).await;
        tokio::time::sleep(seconds(2)).await;
        assert_eq!(warning(), None);
    });
}

// AV-34
#[test]
fn relay_restart_moves_nothing_and_lost_node_is_unrouted_until_it_returns() {
    run(|| async {
        let mut world = running(88, &[WEB, DB], TWO).await;
        let is_online = |world: &World, index: usize| {
            let facts = leader_facts(world.hosts[AMS].node.as_ref().unwrap().control(), &ProblemAges::default());
            facts.unwrap().hears(world.hosts[index].id.unwrap())
        };
        world.crash(FRA);
        tokio::time::sleep(seconds(4)).await;
        world.start(FRA).await.unwrap();
        for _ in 0..80 {
            tokio::time::sleep(seconds(1) / 4).await;
            assert!([FRA, WEB, DB].iter().all(|index| is_online(&world, *index)));
        }
        assert!(world.replicas.started() == 2 && answers(&world, AMS, 2).await.contains(&WEB));
        world.crash(WEB);
        let web = world.hosts[WEB].id.unwrap();
        let has_session = || relay_of(&world.hosts[AMS]).unwrap().sessions.contains_key(&web);
        until("the node's session drops", seconds(10), || !has_session()).await;
        let took = until("the node is shown as offline", seconds(6), || !is_online(&world, WEB)).await;
        assert!(took > seconds(4), "{took:?}");
        assert_eq!(within("no attempt on the lost node", seconds(2), answers(&world, AMS, 4)).await, [DB; 4]);
        tokio::time::sleep(seconds(30)).await;
        world.start(WEB).await.unwrap();
        until("both replicas run again", seconds(3), || places(&world).len() == 2).await;
    });
}

// No snapshot arrives when disk space is freed, and no control node is left to request a report, so the node has to
// remember what it could not start.
#[test]
fn replica_blocked_by_full_disk_starts_once_space_is_freed() {
    run(|| async {
        let mut world = running(79, &[WEB, DB, PAR], TWO).await;
        world.hosts[PAR].disk.fail(Some(Failure::FullToTheLastBlock));
        set(&world, |spec| spec.policy.replicas = 3).await;
        tokio::time::sleep(seconds(4)).await;
        assert_eq!((record(&world).placements.len(), places(&world).len()), (3, 2));
        world.crash(AMS);
        tokio::time::sleep(seconds(30)).await;
        world.hosts[PAR].disk.fail(None);
        until("the third replica runs", seconds(12), || places(&world).len() == 3).await;
    });
}

#[test]
fn orphaned_replica_of_removed_workload_is_stopped_and_no_longer_reported() {
    run(|| async {
        let mut world = running(80, &[WEB, DB], TWO).await;
        world.replicas.set_ends_after(seconds(20));
        change(&world, WorkloadAction::Remove { name: api(), is_vouched: true }).await;
        tokio::time::sleep(seconds(2)).await;
        // The next process finds the replica, but has no actor for it.
        world.kill(DB);
        world.start(DB).await.unwrap();
        let own = || world.hosts[DB].node.as_ref().unwrap().components().workload.own();
        assert!(own()[&api()].is_some());
        until("the replicas stop", seconds(40), || places(&world).is_empty()).await;
        until("the node reports no replica", seconds(2), || own().values().all(Option::is_none)).await;
    });
}

// Replicas keep running while their node is isolated, even without any control node.
#[test]
fn partitioned_replica_keeps_running() {
    run(|| async {
        let mut world = running(71, &[WEB, DB], TWO).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        tokio::time::sleep(Duration::from_mins(10)).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], false);
        world.crash(AMS);
        tokio::time::sleep(Duration::from_mins(5)).await;
        assert_eq!((places(&world), world.replicas.started()), (hosts(&[WEB, DB]), 2));
        // The node starts its replica from its stored state while no control node responds.
        world.crash(DB);
        world.start(DB).await.unwrap();
        until("the replica is back", seconds(10), || places(&world).len() == 2).await;
        // Without its node's process, a replica keeps running for a limited time.
        world.kill(DB);
        tokio::time::sleep(Duration::from_mins(5)).await;
        assert_eq!(places(&world), hosts(&[WEB, DB]));
        tokio::time::sleep(Duration::from_mins(6)).await;
        assert_eq!(places(&world), hosts(&[WEB]));
    });
}

// Connections that wait while no replica runs are served, even if the replica count has changed by then.
#[test]
fn waiting_connections_survive_replica_count_change() {
    run(|| async {
        for (before, after) in [(TWO, Policy::default()), (Policy::default(), TWO)] {
            let world = running(78, &[WEB, DB], before).await;
            order(&world, ReplicaOrder::Stop).await;
            until("the workload has stopped", seconds(60), || record(&world).stopped.is_some()).await;
            let waiting = connect(&world, AMS);
            let change = async {
                tokio::time::sleep(seconds(5)).await;
                set(&world, |spec| spec.policy = after).await;
                tokio::time::sleep(seconds(5)).await;
                order(&world, ReplicaOrder::Start).await;
            };
            let (answered, ()) = tokio::join!(waiting, change);
            assert!(answered.is_some(), "{before:?}");
        }
    });
}

/// Changes the workload.
async fn set(world: &World, edit: impl FnOnce(&mut WorkloadSpec)) {
    let known = record(world);
    let mut spec = known.spec;
    edit(&mut spec);
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: Some(known.changed) }).await;
}

/// Waits until only this host runs a replica, and returns the lowest replica count seen in the meantime.
async fn alone_on(world: &World, index: usize) -> usize {
    let mut fewest = usize::MAX;
    until("the workload runs only on the target node", seconds(90), || {
        let found = places(world);
        fewest = fewest.min(found.len());
        found == hosts(&[index])
    })
    .await;
    fewest
}

// In available mode, a replica is always running during program changes, moves and network partitions.
#[test]
fn available_mode_starts_new_replica_before_stopping_old_one() {
    run(|| async {
        let world = running(84, &[WEB, DB], Policy::AVAILABLE).await;
        assert_eq!(places(&world), hosts(&[WEB]));
        let epoch = || world.replicas.running(&api()).unwrap().1;
        let first = epoch();
        order(&world, ReplicaOrder::Restart).await;
        assert_eq!(alone_on(&world, DB).await, 1);
        let second = epoch();
        order(&world, ReplicaOrder::MoveTo(world.hosts[WEB].id.unwrap())).await;
        assert_eq!(alone_on(&world, WEB).await, 1);
        // The epochs increase, so a service that takes the replica's writes can reject older replicas.
        assert!(first < second && second < epoch(), "{first:?} {second:?} {:?}", epoch());
        until("the move is over", seconds(30), || record(&world).lease.wanted == Wanted::Running).await;
        assert_eq!(answers(&world, AMS, 1).await, [WEB]);

        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        until("another replica starts", seconds(40), || places(&world) == hosts(&[WEB, DB])).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], false);
        until("one replica stops", seconds(60), || places(&world).len() == 1).await;
    });
}

// AV-27 is covered by two tests: the moves (here); the summary.
#[test]
fn av27_failback_follows_node_order_in_every_mode() {
    for policy in [Policy::STRICT, Policy::AVAILABLE, TWO] {
        run(move || async move {
            let world = running(27, &[WEB, PAR, DB], policy).await;
            let [web, par, db] = [WEB, PAR, DB].map(|index| world.hosts[index].id.unwrap());
            let is_on = |index| {
                let found = places(&world);
                found.len() == policy.replicas as usize && found.contains(&host(index))
            };
            set(&world, |spec| spec.on = vec![db, par, web]).await;
            tokio::time::sleep(seconds(70)).await;
            assert!(is_on(WEB) && !is_on(DB), "the node order alone must not cause a move: {policy:?}");
            set(&world, |spec| spec.policy.failback_delay_seconds = Some(0)).await;
            until("the workload is on the first node", seconds(60), || is_on(DB) && !is_on(WEB)).await;
            tokio::time::sleep(seconds(5)).await;
            set(&world, |spec| spec.on = vec![web, par, db]).await;
            until("the workload follows the new node order", seconds(60), || is_on(WEB) && !is_on(DB)).await;
        });
    }
}

// A workload that is restricted to one node keeps running there without a restart, regardless of who can reach it.
#[test]
fn workload_with_failover_disabled_stays_on_its_node() {
    run(|| async {
        for (seed, policy) in [(85, Policy::default()), (86, TWO)] {
            let world = running(seed, &[WEB, DB], policy).await;
            let before = world.replicas.running(&api());
            let survivor = world.hosts[WEB].id.unwrap();
            set(&world, |spec| {
                spec.on = vec![survivor];
                spec.policy = Policy::AVAILABLE;
            })
            .await;
            until("the workload has no lease", seconds(30), || !record(&world).has_lease()).await;
            until("only the original replica is left", seconds(30), || places(&world) == hosts(&[WEB])).await;
            cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
            tokio::time::sleep(Duration::from_mins(10)).await;
            assert_eq!(places(&world), hosts(&[WEB]));
            assert_eq!(world.replicas.running(&api()), before, "the replica must not restart");
        }
    });
}

/// Opens `count` connections from a host, and returns the hosts that respond.
async fn answers(world: &World, from: usize, count: usize) -> Vec<usize> {
    let mut answered = Vec::new();
    let mut open = Vec::new();
    for _ in 0..count {
        let (tcp, by) =
            within("a response", seconds(3), connect(world, from)).await.expect("the connection should be served");
        answered.push(by);
        open.push(tcp);
    }
    answered
}

// Connections are spread over the replicas, prefer the local replica, and immediately avoid a lost one.
// AV-40 is covered by three tests: new and open connections (here); the order; HTTP routes.
#[test]
fn av40_connections_are_spread_over_the_replicas() {
    run(|| async {
        let mut world = running(72, &[WEB, DB], TWO).await;
        let answered = answers(&world, AMS, 10).await;
        assert_eq!(answered.iter().filter(|by| **by == WEB).count(), 5, "{answered:?}");
        assert_eq!(answers(&world, WEB, 3).await, [WEB; 3]);

        let mut open = Vec::new();
        for _ in 0..2 {
            open.push(connect(&world, AMS).await.unwrap());
        }
        world.crash(WEB);
        assert_eq!(answers(&world, AMS, 6).await, [DB; 6]);
        let (old, _) = open.iter_mut().find(|(_, by)| *by == WEB).unwrap();
        assert_eq!(within("the old connection ends", seconds(15), next_byte(old)).await, None);
        let (other, _) = open.iter_mut().find(|(_, by)| *by == DB).unwrap();
        let is_open = tokio::time::timeout(seconds(20), next_byte(other)).await.is_err();
        assert!(is_open, "the other replica's connection continues");
    });
}

// AV-60: replicas are replaced one at a time, but stopped and started together.
#[test]
fn restart_replaces_replicas_one_at_a_time() {
    run(|| async {
        let world = running(73, &[WEB, DB], TWO).await;
        let before = world.replicas.started();
        order(&world, ReplicaOrder::Restart).await;
        let mut fewest = 2;
        until("both replicas are replaced", seconds(90), || {
            fewest = fewest.min(places(&world).len());
            world.replicas.started() == before + 2 && places(&world).len() == 2
        })
        .await;
        assert!(fewest > 0, "at least one replica must always run");

        order(&world, ReplicaOrder::Stop).await;
        until("the stop is confirmed", seconds(40), || record(&world).stopped.is_some()).await;
        assert_eq!(places(&world), []);
        tokio::time::sleep(seconds(60)).await;
        assert_eq!(places(&world), [], "a stopped workload must stay stopped");
        let ams = world.hosts[AMS].node.as_ref().unwrap();
        let seen = ProblemAges::default();
        let problems = status(ams.components(), leader_facts(ams.control(), &seen), &[], &seen).problems;
        assert!(
            !problems.iter().any(|problem| problem.code.starts_with("WORKLOAD_")),
            "a stop must not raise a problem: {problems:?}"
        );
        assert_eq!(record(&world).placements.len(), 2, "the placements are kept");
        order(&world, ReplicaOrder::Start).await;
        until("both replicas run", seconds(20), || places(&world) == hosts(&[WEB, DB])).await;
    });
}

// A node is drained in the middle of an update. Both operations finish, and a replica responds throughout.
#[test]
fn drain_during_update_keeps_workload_available() {
    run(|| async {
        let world = running(87, &[WEB, DB, PAR], TWO).await;
        order(&world, ReplicaOrder::Restart).await;
        tokio::time::sleep(seconds(2)).await;
        drain(&world, DB, true).await;
        for _ in 0..30 {
            answers(&world, AMS, 1).await;
            tokio::time::sleep(seconds(1)).await;
        }
        assert_eq!(places(&world), hosts(&[PAR, WEB]));
        let known = record(&world);
        assert!(known.placements.values().all(|placed| placed.replica_version == known.replica_version), "{known:?}");
    });
}

// Scaling up from one replica causes no downtime, and connections to that replica stay open.
#[test]
fn scaling_up_keeps_existing_replica_and_its_connections() {
    run(|| async {
        let world = running(75, &[WEB, DB], Policy { replicas: 1, ..Policy::default() }).await;
        assert_eq!(places(&world), hosts(&[WEB]));
        let before = world.replicas.running(&api());
        let (mut tcp, _) =
            within("a response", seconds(3), connect(&world, AMS)).await.expect("the connection should be served");
        set(&world, |spec| spec.policy = TWO).await;
        until("two replicas run", seconds(20), || places(&world).len() == 2).await;
        assert!(tokio::time::timeout(seconds(60), next_byte(&mut tcp)).await.is_err(), "the connection continues");
        assert_eq!((world.replicas.running(&api()), world.replicas.started()), (before, 2));
    });
}

// A leased replica keeps running if it only loses the control nodes. It may therefore still run after the workload has
// been scaled up and back down to one replica, so scaling down waits for its node.
#[test]
fn scaling_down_to_one_waits_for_partitioned_node() {
    run(|| async {
        let world = running(76, &[WEB, DB, PAR], Policy { replicas: 1, ..Policy::default() }).await;
        cut(&world, WEB, &[AMS], true);
        set(&world, |spec| spec.policy = TWO).await;
        let others = || places(&world).iter().filter(|place| **place != host(WEB)).count();
        until("the other nodes run the workload", seconds(40), || others() == 2).await;
        order(&world, ReplicaOrder::Stop).await;
        until("the other replicas stop", seconds(40), || others() == 0).await;
        tokio::time::sleep(seconds(60)).await;
        assert_eq!(record(&world).stopped, None, "the partitioned replica may still be running");
        set(&world, |spec| spec.policy = Policy::default()).await;
        tokio::time::sleep(seconds(60)).await;
        assert!(!record(&world).has_lease(), "a lease would allow a second replica to start");
        cut(&world, WEB, &[AMS], false);
        until("the workload has stopped", seconds(60), || {
            record(&world).stopped.is_some() && record(&world).has_lease()
        })
        .await;
        assert_eq!(places(&world), []);
        order(&world, ReplicaOrder::Start).await;
        until("one replica runs", seconds(30), || places(&world).len() == 1).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

// A removed node may have left a replica that runs for a while. Scaling down to one replica waits until it has stopped.
#[test]
fn scaling_down_to_one_waits_for_replica_on_removed_node() {
    run(|| async {
        let mut world = running(79, &[], TWO).await;
        let index = [PAR, DB].into_iter().find(|index| places(&world).contains(&host(*index))).unwrap();
        world.kill(index);
        world.propose(Action::NodeRemove { node: world.hosts[index].id.unwrap() }).await.unwrap();
        order(&world, ReplicaOrder::Stop).await;
        until("only the replica of the removed node runs", seconds(40), || places(&world) == [host(index)]).await;
        until("the workload has stopped", Duration::from_mins(15), || record(&world).stopped.is_some()).await;
        assert_eq!(places(&world), []);
    });
}

// The workload is scaled down to one replica without a stop command. The remaining replica gets a lease while it
// runs, and fails over once its node has confirmed that lease.
#[test]
fn scaling_down_to_one_adds_lease_without_downtime() {
    run(|| async {
        let mut world = running(83, &[WEB, DB, PAR], TWO).await;
        set(&world, |spec| spec.policy = Policy::default()).await;
        let mut longest = Duration::ZERO;
        while !record(&world).has_lease() || places(&world).is_empty() {
            let began = Instant::now();
            within("a response", seconds(20), connect(&world, AMS)).await.expect("the connection should be served");
            longest = longest.max(began.elapsed());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        println!("the longest answer took {longest:?}");
        assert!(longest < seconds(1), "{longest:?}");
        until("the lease is confirmed", seconds(60), || record(&world).unconfirmed().is_none()).await;
        tokio::time::sleep(seconds(20)).await;
        let [alone] = places(&world)[..] else { panic!("{:?}", places(&world)) };
        world.crash([WEB, DB, PAR].into_iter().find(|index| host(*index) == alone).unwrap());
        until("the workload fails over", seconds(11), || places(&world).len() == 1).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

// A stop that arrives before the nodes have started the workload keeps every replica stopped.
#[test]
fn stop_right_after_creation_keeps_all_replicas_stopped() {
    run(|| async {
        for policy in [TWO, Policy::default()] {
            let world = world_with(77, &[PAR, WEB, DB]).await;
            let spec = WorkloadSpec { policy, ..spec(&world, &[WEB, DB], "one") };
            change(&world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: None }).await;
            order(&world, ReplicaOrder::Stop).await;
            until("the stop is confirmed", seconds(60), || record(&world).stopped.is_some()).await;
            tokio::time::sleep(seconds(60)).await;
            assert_eq!(places(&world), []);
        }
    });
}

// Under any failure, each node runs at most one replica. Once things settle, the requested number is running.
#[test]
fn replica_count_converges_after_faults() {
    run(|| async {
        let mut world = running(74, &[], TWO).await;
        for round in 0..20 {
            let index = [PAR, WEB, DB][round % 3];
            match round % 4 {
                0 => world.crash(index),
                1 => world.kill(index),
                2 => cut(&world, index, &[AMS, FRA], true),
                _ => world.replicas.exit(&api()),
            }
            tokio::time::sleep(seconds(7 * (round as u64 % 5))).await;
            if world.hosts[index].node.is_none() {
                world.start(index).await.unwrap();
            }
            cut(&world, index, &[AMS, FRA], false);
        }
        tokio::time::sleep(Duration::from_mins(3)).await;
        let found = places(&world);
        let distinct: BTreeSet<&Host> = found.iter().collect();
        assert_eq!((found.len(), distinct.len()), (2, 2), "{found:?}");
        assert_eq!(record(&world).placements.len(), 2);
    });
}
