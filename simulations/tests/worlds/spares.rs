//! Tests spares on complete nodes. They replace lost replicas while there is no leader, and a returning leader adopts
//! the replacements.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use postroad_actors::{
    control::status::leader_facts, problem::ProblemAges, status::status, workload::status::WorkloadStatus,
};
use postroad_cluster::{
    id::Role,
    workload::{WorkloadAction, change::ReplicaOrder, container::ContainerKind, policy::Policy, record::WorkloadSpec},
};
use postroad_core::level::Level;
use postroad_simulations::{
    deploys::defining,
    network::PathCondition,
    replicas::SimProgram,
    run::run as run_scenario,
    scenario::{SECONDS, Scenario},
    world::{HostPlan, World},
};
use tokio::time::sleep;

use crate::{
    support::{run, seconds, until, within},
    workload::{AMS, DB, FRA, INGRESS, PAR, PORT, WEB, answer, api, change, connect, cut, drain, order, record, spec},
};

/// The hosts that follow `web` and `db`. Programs on `par` connect to the workload.
const ONE: usize = 5;
const TWO: usize = 6;

const PAIR: Policy = Policy { replicas: 2, ..Policy::STRICT };

/// The time for the relays to detect an unreachable node, plus `--replace-after` and a few rounds.
const REPLACED_WITHIN: u64 = 26;

/// A cluster whose first three hosts have these roles.
async fn cluster(seed: u64, roles: [Role; 3], prepare: impl Fn(&mut World, usize)) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    let roles = roles.into_iter().chain([Role::Node; 4]);
    for (name, role) in ["ams", "fra", "par", "web", "db", "one", "two"].into_iter().zip(roles) {
        world.add(HostPlan { name, role });
    }
    (WEB..=TWO).for_each(|index| prepare(&mut world, index));
    world.init_cluster(AMS).await.unwrap();
    for index in FRA..=TWO {
        world.join(index).await.unwrap();
    }
    sleep(seconds(5)).await;
    world
}

const RELAYS: [Role; 3] = [Role::Control, Role::Relay, Role::Relay];

fn reached(world: &World, on: &[usize], policy: Policy) -> WorkloadSpec {
    let consumers = [(world.hosts[PAR].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into();
    WorkloadSpec { port: Some(PORT), consumers, policy, prove_after_seconds: Some(5), ..spec(world, on, "one") }
}

async fn add(world: &World, on: &[usize], policy: Policy) {
    for index in on {
        answer(world, *index);
    }
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(reached(world, on, policy)), changed: None }).await;
    sleep(seconds(15)).await;
}

/// A workload whose spares are `one` and `two`.
async fn running(seed: u64, policy: Policy) -> World {
    let world = cluster(seed, RELAYS, World::run_workloads).await;
    add(&world, if policy == PAIR { &[WEB, DB, ONE, TWO] } else { &[WEB, ONE, TWO] }, policy).await;
    assert_eq!(shown(&world).would_step_in, ["one", "two"]);
    world
}

async fn set(world: &World, edit: impl FnOnce(&mut WorkloadSpec)) {
    let known = record(world);
    let mut spec = known.spec;
    edit(&mut spec);
    change(world, WorkloadAction::Put { name: api(), spec: Box::new(spec), changed: Some(known.changed) }).await;
}

pub(crate) fn shown(world: &World) -> WorkloadStatus {
    let ams = world.hosts[AMS].node.as_ref().unwrap();
    let seen = ProblemAges::default();
    status(ams.components(), leader_facts(ams.control(), &seen), &[], &seen).workloads.remove(0)
}

/// The hosts on which a replica runs.
fn places(world: &World) -> Vec<usize> {
    let all = world.replicas.all(&api()).into_iter().chain(world.engines.all(&api()));
    let hosts: Vec<_> = all.map(|replica| replica.host).collect();
    (0..world.hosts.len()).filter(|index| hosts.contains(&world.hosts[*index].host)).collect()
}

async fn runs_on(world: &World, hosts: &[usize], limit: u64) -> u64 {
    until(&format!("the workload runs on {hosts:?}"), seconds(limit), || places(world) == hosts).await.as_secs()
}

/// The hosts that respond to the consumer, once it has had time to query the voters.
async fn answering(world: &World) -> Vec<usize> {
    let mut open = Vec::new();
    let mut hosts = BTreeSet::new();
    for _ in 0..6 {
        let (tcp, by) =
            within("a response", seconds(4), connect(world, PAR)).await.expect("the connection should be served");
        open.push(tcp);
        hosts.insert(by);
        sleep(seconds(1) / 2).await;
    }
    hosts.into_iter().collect()
}

// AV-50
#[test]
fn av50_one_spare_steps_in_for_each_lost_replica_and_the_next_leader_keeps_it() {
    run(|| async {
        let mut world = running(1, PAIR).await;
        world.crash(AMS);
        sleep(seconds(10)).await;
        world.crash(WEB);
        assert!(runs_on(&world, &[DB, ONE], REPLACED_WITHIN).await >= 15, "the node may come back");
        sleep(seconds(20)).await;
        assert_eq!((places(&world), answering(&world).await), (vec![DB, ONE], vec![DB, ONE]));

        world.reload(ONE).await.unwrap();
        world.crash(DB);
        assert!(runs_on(&world, &[ONE, TWO], REPLACED_WITHIN + 3).await >= 15);
        assert_eq!((answering(&world).await, world.replicas.started()), (vec![ONE, TWO], 4));

        world.start(AMS).await.unwrap();
        until("the lost replicas are abandoned", seconds(40), || shown(&world).unfenced == ["web", "db"]).await;
        assert_eq!((shown(&world).serving().count(), answering(&world).await), (2, vec![ONE, TWO]));
        assert_eq!(world.replicas.started(), 4, "no spare should restart");
    });
}

// AV-50, AV-52
#[test]
fn av50_the_only_replica_is_replaced_when_it_dies_with_the_control_plane() {
    run(|| async {
        let mut world = running(2, Policy::AVAILABLE).await;
        let epoch = |world: &World| world.replicas.running(&api()).unwrap().1;
        let first = epoch(&world);
        world.crash(AMS);
        world.crash(WEB);
        let waiting =
            within("the connection gets a response", seconds(REPLACED_WITHIN + 2), connect(&world, PAR)).await;
        assert!(waiting.is_some_and(|(_, by)| by == ONE) && epoch(&world) > first);

        world.crash(ONE);
        world.start(ONE).await.unwrap();
        assert_eq!(runs_on(&world, &[ONE], 5).await, 0, "a rebooted spare needs no new vote");
        sleep(seconds(3)).await;
        world.crash(ONE);
        assert!(
            runs_on(&world, &[TWO], REPLACED_WITHIN + 3).await >= 15,
            "an active spare is replaced like any replica"
        );

        world.start(WEB).await.unwrap();
        answer(&world, WEB);
        runs_on(&world, &[WEB, TWO], 5).await;
        world.start(AMS).await.unwrap();
        for _ in 0..12 {
            answering(&world).await;
        }
        assert_eq!(places(&world).len(), 1, "the leader should retire one replica without downtime");
    });
}

#[test]
fn replacing_replica_requires_relay_quorum_and_does_not_stop_old_one() {
    run(|| async {
        let mut world = running(3, Policy::AVAILABLE).await;
        world.crash(AMS);
        cut(&world, WEB, &[FRA], true);
        cut(&world, ONE, &[FRA, PAR], true);
        sleep(seconds(40)).await;
        cut(&world, ONE, &[FRA, PAR], false);
        sleep(seconds(20)).await;
        assert_eq!(world.replicas.started(), 1, "a spare must not start without a quorum of relays");
        cut(&world, WEB, &[PAR], true);
        runs_on(&world, &[WEB, ONE], REPLACED_WITHIN).await;
        sleep(seconds(20)).await;
        assert_eq!((places(&world), answering(&world).await), (vec![WEB, ONE], vec![ONE]));
    });
}

#[test]
fn leader_without_quorum_does_not_block_spare() {
    run(|| async {
        let mut world = cluster(4, [Role::Control, Role::Control, Role::Relay], World::run_workloads).await;
        world.promote(FRA).await.unwrap();
        add(&world, &[WEB, ONE], Policy::AVAILABLE).await;
        let why = shown(&world).needs_control.unwrap();
        assert_eq!(why, "without them a spare would have no quorum (1 of 3 voting relays left, 2 required)");
        world.crash(if world.leader() == Some(AMS) { FRA } else { AMS });
        world.crash(WEB);
        runs_on(&world, &[ONE], REPLACED_WITHIN + 6).await;
    });
}

// AV-51, AV-64: the voters can prove that an unreachable spare runs nothing. That is impossible once it has stepped in.
#[test]
fn stop_waits_for_active_spare_but_not_idle_spare() {
    run(|| async {
        let mut world = running(5, Policy::AVAILABLE).await;
        cut(&world, ONE, &[AMS], true);
        order(&world, ReplicaOrder::Stop).await;
        until("the workload has stopped", seconds(12), || record(&world).stopped.is_some()).await;
        sleep(seconds(2)).await;
        world.crash(AMS);
        world.kill(WEB);
        sleep(seconds(30)).await;
        assert_eq!(places(&world), [0; 0], "a spare that missed the stop must get no votes");

        let mut world = running(6, Policy::AVAILABLE).await;
        world.crash(AMS);
        world.crash(WEB);
        runs_on(&world, &[ONE], REPLACED_WITHIN).await;
        cut(&world, ONE, &[AMS], true);
        for index in [AMS, WEB] {
            world.start(index).await.unwrap();
        }
        sleep(seconds(5)).await;
        order(&world, ReplicaOrder::Stop).await;
        set(&world, |spec| spec.policy = Policy::STRICT).await;
        sleep(seconds(40)).await;
        assert!(places(&world) == [ONE] && record(&world).stopped.is_none() && !record(&world).has_lease());
        cut(&world, ONE, &[AMS], false);
        until("the workload has stopped", seconds(40), || record(&world).stopped.is_some()).await;
        assert_eq!(places(&world), [0; 0]);
    });
}

#[test]
fn stop_completes_despite_dead_spare_once_voters_have_quorum() {
    run(|| async {
        let mut world = running(7, Policy::AVAILABLE).await;
        for index in [FRA, PAR, ONE] {
            world.crash(index);
        }
        order(&world, ReplicaOrder::Stop).await;
        sleep(seconds(30)).await;
        assert!(record(&world).stopped.is_none());
        world.start(FRA).await.unwrap();
        until("the workload has stopped", seconds(20), || record(&world).stopped.is_some()).await;
    });
}

#[test]
fn drained_node_is_not_used_as_spare_and_spare_starts_proven_revision() {
    run(|| async {
        let mut world = running(7, PAIR).await;
        drain(&world, ONE, true).await;
        set(&world, |spec| {
            spec.program.command[1] = "two".to_owned();
            spec.prove_after_seconds = Some(600);
        })
        .await;
        sleep(seconds(12)).await;
        let on_trial = world.replicas.all(&api()).into_iter().find(|replica| replica.command[1] == "two").unwrap().host;
        let (lost, left) = if on_trial == world.hosts[WEB].host { (WEB, DB) } else { (DB, WEB) };
        world.crash(AMS);
        world.crash(lost);
        runs_on(&world, &[left, TWO], REPLACED_WITHIN).await;
        assert!(world.replicas.all(&api()).iter().all(|replica| replica.command[1] == "one"));
    });
}

// AV-5, AV-35: the definition is encrypted like a secret, so the spare must also have received its key.
#[test]
fn a_spare_has_the_images_and_the_secrets_of_containers() {
    run(|| async {
        let mut world = cluster(8, RELAYS, World::run_containers).await;
        let program = SimProgram::good("v1", Some(PORT)).contained(ContainerKind::Compose);
        let spec = WorkloadSpec { program, ..reached(&world, &[], Policy::AVAILABLE) };
        world.propose(defining(&world, api(), spec, None).await.unwrap()).await.unwrap();
        until("the workload has spares", seconds(40), || shown(&world).would_step_in.len() == 2).await;
        sleep(seconds(10)).await;
        let lost = places(&world)[0];
        world.crash(AMS);
        world.crash(lost);
        until("a spare takes over", seconds(REPLACED_WITHIN + 3), || places(&world).len() == 1).await;
        let stand_in = world.engines.all(&api())[0].epoch;
        world.start(AMS).await.unwrap();
        until("the leader keeps the spare", seconds(40), || shown(&world).unfenced.len() == 1).await;
        assert_eq!((world.engines.all(&api())[0].epoch, shown(&world).serving().count()), (stand_in, 1));
        assert_eq!(world.engines.unprepared_starts(), Vec::<String>::new());
    });
}

#[test]
fn with_two_relays_or_an_older_level_the_leader_replaces_a_replica() {
    run(|| async {
        for (third, level, why) in [
            (Role::Node, Level::NEWEST, "the cluster has fewer than 3 relays"),
            (Role::Relay, Level(2), "the cluster's format level is below 3"),
        ] {
            let prepare = |world: &mut World, index| {
                world.run_workloads(index);
                world.install(index, level);
            };
            let mut world = cluster(9, [Role::Control, Role::Relay, third], prepare).await;
            add(&world, &[WEB, ONE], Policy::AVAILABLE).await;
            assert_eq!(shown(&world).needs_control.as_deref(), Some(why));
            world.crash(WEB);
            runs_on(&world, &[ONE], 20).await;
        }
    });
}

// The goal for one end of an idle link is 1,200 B/s.
#[test]
fn idle_spare_sends_no_more_traffic_than_replica_node() {
    run(|| async {
        let world = running(10, PAIR).await;
        sleep(seconds(40)).await;
        let addresses = [WEB, ONE].map(|index| world.hosts[index].host.ip());
        let sent = Arc::new(Mutex::new([0; 2]));
        let counting = Arc::clone(&sent);
        world.fabric.observe(Box::new(move |_, from, _, bytes, _| {
            if let Some(position) = addresses.iter().position(|address| *address == from.ip()) {
                // Include the IPv4 and UDP headers.
                counting.lock().unwrap()[position] += bytes + 28;
            }
        }));
        sleep(seconds(60)).await;
        let [replica, spare] = sent.lock().unwrap().map(|bytes| bytes / 60);
        println!("a replica's node sends {replica} B/s, and a spare {spare} B/s");
        assert!(spare <= (replica + 100).min(1_200), "{replica} and {spare} B/s");
    });
}

// AV-50: random faults and updates, and then two of three control nodes are down for a minute.
#[test]
fn random_simulations_recover_without_control_plane() {
    let seeds = std::env::var("ROLLOUT_SEEDS").map_or(1, |count| count.parse().unwrap());
    let drawn = (1..).map(|seed| Scenario { flows: 0, ..Scenario::draw(seed, None) });
    for scenario in drawn.filter(|scenario| scenario.seconds > SECONDS).take(seeds) {
        let report = run_scenario(&scenario, false);
        assert!(report.is_good(), "{report}");
    }
}
