//! Tests three control nodes that run a strict workload, when one node is reinstalled or two are lost.

use postroad_actors::{
    control::status::leader_facts,
    problem::ProblemAges,
    status::{Status, status},
};
use postroad_cluster::{id::Role, workload::WorkloadAction};
use postroad_simulations::world::{HostPlan, World};
use tokio::time::sleep;

use crate::{
    restore::state,
    support::{run, seconds, until, until_slowly},
    workload::{api, change, moved, place, record, spec, three_controls},
};

const AMS: usize = 0;
const BER: usize = 1;
const CPH: usize = 2;

async fn world(seed: u64) -> World {
    let world = three_controls(seed, ["ams", "ber", "cph"]).await;
    world.link("sql", &[AMS], 5_000, BER, 5_001).await.unwrap();
    let spec = Box::new(spec(&world, &[BER, CPH], "one"));
    change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
    moved(&world, BER, seconds(20)).await;
    sleep(seconds(5)).await;
    world
}

/// The status of a host, after its problems have persisted long enough to be reported.
async fn settled_status(world: &World, index: usize) -> Status {
    let node = world.hosts[index].node.as_ref().unwrap();
    let seen = ProblemAges::default();
    let look = || status(node.components(), leader_facts(node.control(), &seen), &[], &seen);
    look();
    sleep(seconds(12)).await;
    look()
}

#[track_caller]
fn hint<'a>(status: &'a Status, code: &str) -> &'a str {
    let found = status.problems.iter().find(|problem| problem.code == code);
    &found.unwrap_or_else(|| panic!("no {code}: {:#?}", status.problems)).hint
}

async fn reinstall(world: &mut World, index: usize) {
    let node = state(world).node_by_name(&world.hosts[index].name).unwrap().0;
    let invitation = world.reenrolment(node, None).await.unwrap();
    world.hosts[index].disk.replace();
    world.reenrol(index, invitation).await.unwrap();
    world.start(index).await.unwrap();
    world.promote(index).await.unwrap();
}

#[test]
fn a_reinstalled_control_node_returns_with_its_name_links_and_workloads() {
    run(|| async {
        let mut world = world(72).await;
        let old = world.hosts[BER].id.unwrap();
        let early = world.reenrolment(old, None).await.unwrap();
        let other = world.add(HostPlan { name: "other", role: Role::Control });
        assert_eq!(
            world.reenrol(other, early).await.unwrap_err().code(),
            "REENROLL_CONTROL",
            "the old node is still running"
        );
        let own = world.reenrolment(old, None).await.unwrap();
        assert_eq!(
            world.reenrol(BER, own).await.unwrap_err().code(),
            "REENROLL_CONTROL",
            "the host still has its old keys"
        );
        world.crash(BER);
        moved(&world, CPH, seconds(20)).await;
        reinstall(&mut world, BER).await;

        let new = world.hosts[BER].id.unwrap();
        let now = state(&world);
        assert!(now.revoked_nodes.contains(&old) && now.issuers.contains_key(&new));
        assert_eq!(now.links.values().map(|link| link.spec.target).collect::<Vec<_>>(), [new]);
        assert!(record(&world).spec.on.contains(&new));
        let group = world.control().unwrap().control().group().unwrap().clone();
        until("the old node is no longer a voter", seconds(10), || !group.status().voters.contains_key(&old)).await;
        let votes = || record(&world).lease.voters.iter().map(|voter| voter.relay()).eq(now.issuers.keys().copied());
        until_slowly("the node is a lease voter", seconds(150), votes).await;
        sleep(seconds(5)).await;
        world.crash(CPH);
        moved(&world, BER, seconds(20)).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

#[test]
fn lost_control_nodes_are_rejected_with_reason_when_they_return() {
    run(|| async {
        let mut world = world(73).await;
        for index in [AMS, BER, CPH] {
            world.crash(index);
        }
        world.go_on_alone(CPH, &["ams", "ber"]).await.unwrap();
        for index in [AMS, BER, CPH] {
            world.start(index).await.unwrap();
        }
        let group = world.hosts[CPH].node.as_ref().unwrap().control().group().unwrap().clone();
        until("the node is the leader", seconds(10), || group.is_leader()).await;
        let term = group.status().term;
        sleep(seconds(30)).await;
        assert_eq!((group.is_leader(), group.status().term), (true, term));
        for index in [AMS, BER] {
            assert!(hint(&settled_status(&world, index).await, "CONTROL_DISOWNED").contains("control recover"));
        }
        assert!(hint(&settled_status(&world, CPH).await, "CONTROL_REMOVED_RUNS").contains("Shut it down"));
        world.crash(BER);
        sleep(seconds(20)).await;
        assert!(hint(&settled_status(&world, AMS).await, "CONTROL_NO_LEADER").ends_with("shut this node down"));
    });
}

#[test]
fn status_without_quorum_excludes_lost_relays_and_its_hints_recover_workload() {
    run(|| async {
        let mut world = world(74).await;
        world.crash(AMS);
        world.crash(BER);
        sleep(seconds(20)).await;
        let alone = settled_status(&world, CPH).await;
        assert_eq!((alone.relays.ready, alone.can_lose.relays), (1, 0));
        assert!(hint(&alone, "CONTROL_NO_LEADER").contains("postroad control recover --lost ams --lost ber"));
        assert!(hint(&alone, "CONTROL_NO_LEADER").contains(" --off ams --off ber;"));

        world.crash(CPH);
        world.go_on_alone(CPH, &["ams", "ber"]).await.unwrap();
        world.start(CPH).await.unwrap();
        sleep(seconds(5)).await;
        let recovered = settled_status(&world, CPH).await;
        assert!(
            recovered.problems.iter().all(|problem| !problem.hint.contains("promote")),
            "{:#?}",
            recovered.problems
        );
        assert!(hint(&recovered, "WORKLOAD_VOTERS_LOST").contains("postroad node re-enroll ams"));
        assert_eq!(place(&world), None);
        for index in [AMS, BER] {
            reinstall(&mut world, index).await;
        }
        until("the workload runs", seconds(120), || place(&world).is_some()).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}
