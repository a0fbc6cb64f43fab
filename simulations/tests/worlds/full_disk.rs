//! Tests disks that fill up and are freed again, and a disk that is rolled back to an earlier state.

use std::sync::{Arc, Mutex};

use postroad_actors::{
    control::status::leader_facts,
    ports::handover::Stragglers,
    problem::{ProblemAges, Severity},
    status::{Status, status},
};
use postroad_cluster::id::Role;
use postroad_simulations::{
    disk::{Failure, SimDisk},
    network::PathCondition,
    world::{HostPlan, World},
};
use postroad_store::{Databases, KeyWrite, Table, WriteMode};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::sleep;

use crate::support::{Fleet, run, seconds, until, within};

fn put(key: u8, value: u8) -> Vec<KeyWrite> {
    vec![KeyWrite { table: Table::Promise, key: vec![key], value: Some(vec![value; 1 << 19]) }]
}

#[test]
fn writes_rejected_by_full_disk_are_applied_in_order_once_space_is_freed() {
    for (seed, failure) in (0..2).flat_map(|seed| [(seed, Failure::Full), (seed, Failure::FullToTheLastBlock)]) {
        let disk = SimDisk::new();
        let store = Databases::open(&disk, WriteMode::Inline).unwrap().node;
        disk.fail(Some(failure));
        let heard = Arc::new(Mutex::new(Vec::new()));
        for value in 1..=2 {
            let heard = Arc::clone(&heard);
            let done = Box::new(move |result: Result<(), _>| heard.lock().unwrap().push((value, result.is_ok())));
            let puts = (1..=8).flat_map(|key| put(key, value)).collect();
            assert!(store.write_when_possible(puts, done).unwrap_err().is_full());
        }
        assert!(store.write(put(9, 9)).unwrap_err().is_full());
        store.retry();
        assert!(store.failure().is_some() && store.get(Table::Promise, &[1]).is_err());
        assert_eq!(*heard.lock().unwrap(), [], "only durable writes may be acknowledged");

        disk.fail(None);
        store.retry();
        assert_eq!((store.failure(), heard.lock().unwrap().clone()), (None, vec![(1, true), (2, true)]));
        disk.crash(&mut StdRng::seed_from_u64(seed));
        let store = Databases::open(&disk.restarted(), WriteMode::Inline).unwrap().node;
        let first_byte = |key| store.get(Table::Promise, &[key]).unwrap().map(|value| value[0]);
        assert_eq!([first_byte(1), first_byte(9)], [Some(2), Some(9)], "{failure:?}, seed {seed}");
    }
}

#[test]
fn store_stays_closed_after_disk_errors_other_than_full() {
    let disk = SimDisk::new();
    let store = Databases::open(&disk, WriteMode::Inline).unwrap().node;
    disk.fail(Some(Failure::Syncs));
    assert_eq!(store.write(put(1, 1)).unwrap_err().code().as_str(), "STORE_DISK_FAILED");
    disk.fail(None);
    store.retry();
    assert_eq!(store.write(put(1, 1)).unwrap_err().code().as_str(), "STORE_CLOSED");
    assert!(store.failure().is_some());
}

/// The next worker could not start, so the node would be down until disk space is freed.
#[test]
fn a_worker_does_not_hand_over_while_its_disk_is_full() {
    run(|| async {
        let mut fleet = Fleet::new(73, PathCondition::default(), 1).await;
        let web = fleet.web;
        let mut flow = fleet.open().await;
        fleet.world.hosts[web].disk.fail(Some(Failure::FullToTheLastBlock));
        for stragglers in [Stragglers::Defer, Stragglers::Reset] {
            let outcome = fleet.world.hand_over(&[web], stragglers).await.remove(0);
            let reason = outcome.expect_err("the handover is deferred").0;
            assert!(reason.contains("free up space"), "{reason}");
            flow.echo().await;
        }

        fleet.world.hosts[web].disk.fail(None);
        assert_eq!(fleet.world.reload(web).await.unwrap().kept, 1);
        flow.echo().await;
    });
}

pub(crate) fn codes(status: &Status) -> Vec<(&str, &str)> {
    status.problems.iter().map(|problem| (problem.code.as_str(), problem.subject.as_str())).collect()
}

#[test]
fn full_disk_is_reported_cluster_wide_until_node_recovers_automatically() {
    for is_relay in [false, true] {
        run(move || async move {
            let mut fleet = Fleet::new(71, PathCondition::default(), 1).await;
            let full = if is_relay { *fleet.relays.last().unwrap() } else { fleet.web };
            let subject = format!("node {}", fleet.world.hosts[full].name);
            fleet.world.hosts[full].disk.fail(Some(Failure::FullToTheLastBlock));
            let link = fleet.world.link("new", &[fleet.web], 5_001, fleet.db, 6_001).await.unwrap();
            for _ in 0..15 {
                sleep(seconds(6)).await;
                let status = fleet.fleet_status();
                assert!(!status.problems.iter().any(|problem| problem.hint.contains("firewall")), "{status:#?}");
            }
            for status in [fleet.fleet_status(), fleet.status(full)] {
                assert!(codes(&status).contains(&("STORE_UNWRITABLE", &subject)), "{:#?}", status.problems);
            }
            fleet.open().await.echo().await;

            fleet.world.hosts[full].disk.fail(None);
            let is_named = |status: Status| codes(&status).contains(&("STORE_UNWRITABLE", &subject));
            until("the problem is resolved", seconds(12), || !is_named(fleet.fleet_status())).await;
            let held = fleet.node(full).context().snapshot().unwrap().header.version;
            fleet.crash(0);
            fleet.crash(full);
            fleet.start(full).await;
            let stored = fleet.node(full).context().snapshot().unwrap();
            assert_eq!(stored.header.version, held);
            assert!(is_relay || stored.content.links.contains_key(&link));
        });
    }
}

#[test]
fn control_node_keeps_running_on_full_disk_and_catches_up_once_space_is_freed() {
    for full in [0, 2] {
        run(move || async move {
            let mut world = three_control_nodes(73).await;
            assert_eq!(world.leader(), Some(0));
            let subject = format!("node {}", world.hosts[full].name);
            world.hosts[full].disk.fail(Some(Failure::FullToTheLastBlock));
            for port in 5_000..5_005 {
                world
                    .link(&format!("to-{port}"), &[1], port, 2, port)
                    .await
                    .expect("the other two nodes form a quorum");
                sleep(seconds(20)).await;
            }
            for index in [world.leader().unwrap(), full] {
                let status = control_status(&world, index);
                for code in ["STORE_UNWRITABLE", "DISK_SPACE_LOW"] {
                    assert!(codes(&status).contains(&(code, &subject)), "{:#?}", status.problems);
                }
                assert_no_advice_to_replace_a_host(&status);
            }

            world.hosts[full].disk.fail(None);
            let member = |index: usize| world.hosts[index].node.as_ref().unwrap().control().consensus.clone().unwrap();
            until("the node has caught up", seconds(30), || member(full).state().links.len() == 5).await;
            sleep(seconds(20)).await;
            assert_eq!(codes(&control_status(&world, world.leader().unwrap())), []);
            world.crash(1);
            sleep(seconds(10)).await;
            world.link("later", &[0], 6_000, 2, 6_000).await.expect("the node should be part of the quorum again");
        });
    }
}

pub(crate) fn assert_no_advice_to_replace_a_host(status: &Status) {
    for command in ["postroad recover", "control recover", "re-enroll"] {
        assert!(status.problems.iter().all(|problem| !problem.hint.contains(command)), "{:#?}", status.problems);
    }
}

#[test]
fn control_node_that_stopped_on_a_full_disk_is_reported_with_that_cause() {
    run(|| async {
        let mut world = three_control_nodes(74).await;
        world.hosts[2].disk.fail(Some(Failure::FullToTheLastBlock));
        world.link("first", &[0], 5_000, 1, 5_000).await.unwrap();
        sleep(seconds(20)).await;
        within("a full disk does not block a stop", seconds(15), world.stop(2)).await;
        assert!(world.start(2).await.is_err());
        sleep(seconds(30)).await;
        let status = control_status(&world, 0);
        let silent = status.problems.iter().find(|problem| problem.code == "CONTROL_SILENT").unwrap();
        assert!(silent.message.contains("free up space"), "{silent:?}");

        world.hosts[2].disk.fail(None);
        world.start(2).await.unwrap();
        sleep(seconds(30)).await;
        assert_eq!(codes(&control_status(&world, world.leader().unwrap())), []);
    });
}

#[test]
fn nearly_full_disk_is_a_warning_until_space_is_freed() {
    run(|| async {
        let fleet = Fleet::new(75, PathCondition::default(), 1).await;
        let warning = |status: &Status| {
            let found = status.problems.iter().find(|problem| problem.code == "DISK_SPACE_LOW");
            found.map(|problem| (problem.subject.clone(), problem.severity))
        };
        for (percent, severity) in [(98, Some(Severity::AtRisk)), (100, Some(Severity::Degraded)), (90, None)] {
            fleet.world.hosts[fleet.web].disk.set_used_percent(percent);
            sleep(seconds(25)).await;
            let expected = severity.map(|severity| ("node web".to_owned(), severity));
            let own = fleet.status(fleet.web);
            let all = fleet.fleet_status();
            assert_eq!([warning(&own), warning(&all)], [expected.clone(), expected]);
            let web = all.nodes.iter().find(|node| node.name.as_str() == "web").unwrap();
            assert_eq!([own.disks[0].used_percent(), web.disks[0].used_percent()], [percent; 2]);
        }
    });
}

pub(crate) fn control_status(world: &World, index: usize) -> Status {
    let node = world.hosts[index].node.as_ref().unwrap();
    let seen = ProblemAges::default();
    status(node.components(), leader_facts(node.control(), &seen), &[], &seen)
}

async fn three_control_nodes(seed: u64) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    for name in ["ams", "fra", "par"] {
        world.add(HostPlan { name, role: Role::Control });
    }
    world.init_cluster(0).await.unwrap();
    for index in 1..3 {
        world.join(index).await.unwrap();
        world.promote(index).await.unwrap();
    }
    world
}

#[test]
fn reports_control_node_restored_from_disk_copy() {
    run(|| async {
        let mut world = three_control_nodes(72).await;
        let files = ["log.redb", "state.redb", "node.redb"];
        let mut copy = None;
        for (port, restores) in [(5_000, false), (5_001, true)] {
            world.link(&format!("to-{port}"), &[0], port, 1, port).await.unwrap();
            sleep(seconds(5)).await;
            world.stop(2).await;
            let disk = &world.hosts[2].disk;
            let copy = copy.get_or_insert_with(|| files.map(|file| disk.content(file).unwrap()));
            for (file, bytes) in files.iter().zip(copy) {
                disk.overwrite(file, bytes.clone());
            }
            world.start(2).await.unwrap();
            sleep(seconds(10)).await;
            let status = control_status(&world, 0);
            let is_named = codes(&status).contains(&("CONTROL_LOG_REVERTED", "control par"));
            assert_eq!(is_named, restores, "{:#?}", status.problems);
        }
    });
}
