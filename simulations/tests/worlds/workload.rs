//! Tests workloads on complete nodes. A replica moves when its node dies, and two replicas never run at the same time.

use std::{
    future::poll_fn,
    io::{ErrorKind, IoSlice},
    net::SocketAddr,
    time::Duration,
};

use postroad_cluster::{
    capabilities::CapabilityAction,
    command::Action,
    id::{Name, Role},
    refusal::code,
    workload::{
        WorkloadAction,
        change::ReplicaOrder,
        lease::{Epoch, Wanted},
        record::{ProgramSpec, WorkloadRecord, WorkloadSpec},
    },
};
use postroad_simulations::{
    network::{Host, PathCondition},
    world::{HostPlan, World, host},
};
use postroad_transport::network::{Network as _, TcpStream};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::Instant;

use crate::support::{run, seconds, until, within};

pub(crate) const AMS: usize = 0;
pub(crate) const FRA: usize = 1;
pub(crate) const PAR: usize = 2;
pub(crate) const WEB: usize = 3;
pub(crate) const DB: usize = 4;

/// The port of the program, and the one at which nodes accept connections to it.
pub(crate) const PORT: u16 = 8_080;
pub(crate) const INGRESS: u16 = 9_000;

/// The time for the voters' promises to a dead node to expire, and for another node to start the replica.
const MOVED_WITHIN: Duration = seconds(11);

pub(crate) fn api() -> Name {
    "api".parse().unwrap()
}

pub(crate) fn spec(world: &World, on: &[usize], argument: &str) -> WorkloadSpec {
    let command = vec!["/srv/api".to_owned(), argument.to_owned()];
    WorkloadSpec {
        program: ProgramSpec { command, ..ProgramSpec::default() },
        on: on.iter().map(|index| world.hosts[*index].id.unwrap()).collect(),
        ..WorkloadSpec::default()
    }
}

pub(crate) async fn change(world: &World, action: WorkloadAction) {
    world.propose(Action::Capability(CapabilityAction::Workload(action))).await.unwrap();
}

pub(crate) async fn order(world: &World, order: ReplicaOrder) {
    change(world, WorkloadAction::Order { name: api(), order }).await;
}

pub(crate) async fn drain(world: &World, index: usize, is_drained: bool) {
    change(world, WorkloadAction::Drain { node: world.hosts[index].id.unwrap(), is_drained }).await;
}

pub(crate) fn record(world: &World) -> WorkloadRecord {
    let controls = world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.clone());
    let state = controls.map(|consensus| consensus.state()).max_by_key(|state| state.version).unwrap();
    state.workloads.workloads[&api()].clone()
}

pub(crate) fn place(world: &World) -> Option<Host> {
    world.replicas.running(&api()).map(|(host, ..)| host)
}

pub(crate) async fn moved(world: &World, to: usize, within: Duration) -> Duration {
    until(&format!("the replica runs on host {to}"), within, || place(world) == Some(host(to))).await
}

/// Three hosts that all vote and run workloads.
pub(crate) async fn three_controls(seed: u64, names: [&'static str; 3]) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    for name in names {
        let index = world.add(HostPlan { name, role: Role::Control });
        world.run_workloads(index);
    }
    world.init_cluster(0).await.unwrap();
    for index in [1, 2] {
        world.join(index).await.unwrap();
        world.promote(index).await.unwrap();
    }
    world
}

/// A control node, two more relays and two nodes that run workloads.
async fn world(seed: u64) -> World {
    world_with(seed, &[WEB, DB]).await
}

/// Like [`world`], but the hosts in `on` run workloads.
pub(crate) async fn world_with(seed: u64, on: &[usize]) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    for (name, role) in
        [("ams", Role::Control), ("fra", Role::Relay), ("par", Role::Relay), ("web", Role::Node), ("db", Role::Node)]
    {
        world.add(HostPlan { name, role });
    }
    for host in on {
        world.run_workloads(*host);
    }
    world.init_cluster(AMS).await.unwrap();
    for index in [FRA, PAR, WEB, DB] {
        world.join(index).await.unwrap();
    }
    world
}

/// Like [`world`], with a workload running on `web`.
pub(crate) async fn running(seed: u64) -> World {
    let world = world(seed).await;
    let spec = Box::new(spec(&world, &[WEB, DB], "one"));
    change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
    moved(&world, WEB, seconds(10)).await;
    // The workload starts on the preferred node. After that, any node may take it over.
    until("failover is enabled", seconds(10), || record(&world).lease.wanted == Wanted::Running).await;
    tokio::time::sleep(seconds(2)).await;
    world
}

pub(crate) fn cut(world: &World, one: usize, others: &[usize], cut: bool) {
    for other in others {
        for (from, to) in [(host(one), host(*other)), (host(*other), host(one))] {
            world.fabric.set(from, to, PathCondition { cut, ..PathCondition::default() });
        }
    }
}

// AV-50: a replica moves when its node dies, even while the control plane is down.
#[test]
fn av50_replica_fails_over_while_all_control_nodes_are_down() {
    run(|| async {
        let mut world = running(50).await;
        world.crash(AMS);
        tokio::time::sleep(seconds(30)).await;
        assert_eq!(place(&world), Some(host(WEB)), "a replica needs no control node");
        world.crash(WEB);
        let took = moved(&world, DB, MOVED_WITHIN).await;
        assert!(took > seconds(5), "the dead node's promises must expire first: {took:?}");
        world.start(WEB).await.unwrap();
        world.start(AMS).await.unwrap();
        tokio::time::sleep(seconds(30)).await;
        assert_eq!(place(&world), Some(host(DB)), "a running replica should not move");
        assert_eq!((world.replicas.started(), world.replicas.doubles()), (2, vec![]));
    });
}

// AV-51: a node that is cut off stops its replica before the voters' promises expire, and another node starts it within
// the 9 s that `workload check` shows.
// AV-54 is covered by three tests: the time (here); what `check` shows; the rejection.
#[test]
fn av51_a_cut_off_node_stops_its_replica_first() {
    run(|| async {
        let world = running(51).await;
        cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
        let ended = until("the replica stops", seconds(7), || place(&world).is_none()).await;
        let took = ended + moved(&world, DB, MOVED_WITHIN).await;
        assert!((seconds(7)..=seconds(9)).contains(&took), "{took:?}");
        cut(&world, WEB, &[AMS, FRA, PAR, DB], false);
        tokio::time::sleep(seconds(30)).await;
        assert_eq!((place(&world), world.replicas.doubles()), (Some(host(DB)), vec![]));
    });
}

// The node's requests arrive, and only the voters' responses are lost. The voters keep extending their promises, but
// the node still stops its replica.
#[test]
fn node_stops_replica_when_voter_responses_are_lost() {
    run(|| async {
        let world = running(54).await;
        for relay in [AMS, FRA, PAR] {
            let lost = PathCondition { cut: true, ..PathCondition::default() };
            world.fabric.set(host(relay), host(WEB), lost);
        }
        let took = until("the replica stops", seconds(8), || place(&world).is_none()).await;
        assert!(took > seconds(2), "a brief outage must not end the lease: {took:?}");
        moved(&world, DB, seconds(20)).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

// A drained node stops its replica and reports that, and the next node starts it immediately. If no other node is
// available, the drained node keeps the replica.
#[test]
fn a_drained_node_hands_its_replica_over() {
    run(|| async {
        let mut world = running(56).await;
        drain(&world, WEB, true).await;
        until("the replica stops", seconds(5), || place(&world) != Some(host(WEB))).await;
        println!("no replica ran for {:?}", moved(&world, DB, seconds(3)).await);

        order(&world, ReplicaOrder::Restart).await;
        drain(&world, WEB, false).await;
        drain(&world, DB, true).await;
        moved(&world, WEB, seconds(6)).await;

        drain(&world, DB, false).await;
        world.crash(DB);
        tokio::time::sleep(seconds(16)).await;
        let before = world.replicas.running(&api());
        drain(&world, WEB, true).await;
        tokio::time::sleep(seconds(10)).await;
        assert_eq!(world.replicas.running(&api()), before);
        world.start(DB).await.unwrap();
        moved(&world, DB, seconds(20)).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

// Without any relay, the only replica stops on time. It restarts automatically when the relays return.
#[test]
fn replica_restarts_when_relays_return() {
    run(|| async {
        let mut world = running(55).await;
        for relay in [AMS, FRA, PAR] {
            world.crash(relay);
        }
        until("the replica stops", seconds(8), || place(&world).is_none()).await;
        tokio::time::sleep(Duration::from_mins(5)).await;
        assert_eq!(place(&world), None);
        for relay in [AMS, FRA, PAR] {
            world.start(relay).await.unwrap();
        }
        until("a replica", seconds(60), || place(&world).is_some()).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

// A replica survives its node's process. The next process adopts it, and replaces it only if it is out of date.
#[test]
fn a_restarted_node_keeps_its_replica() {
    run(|| async {
        let mut world = running(52).await;
        let before = world.replicas.running(&api());
        world.kill(WEB);
        tokio::time::sleep(seconds(2)).await;
        world.start(WEB).await.unwrap();
        tokio::time::sleep(seconds(30)).await;
        assert_eq!(world.replicas.running(&api()), before);
        assert_eq!(world.replicas.started(), 1);

        world.kill(WEB);
        let changed = record(&world).changed;
        let spec = Box::new(spec(&world, &[WEB, DB], "two"));
        change(&world, WorkloadAction::Put { name: api(), spec, changed: Some(changed) }).await;
        world.start(WEB).await.unwrap();
        let runs_new = || world.replicas.running(&api()).is_some_and(|(_, _, command)| command[1] == "two");
        until("the new program runs", seconds(15), runs_new).await;
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

// AV-60: a workload is manually moved, restarted, stopped and started. It never runs twice, and its epoch increases
// each time.
// AV-52 is covered by five tests: increasing epochs (here); no connection to an older epoch; no request to one either;
// the variable of a process; the variable of a container.
#[test]
fn av60_a_stopped_workload_runs_nowhere_and_starts_where_it_ran() {
    run(|| async {
        let world = running(60).await;
        let mut last = Epoch(0);
        let mut has_grown = |world: &World| {
            let (_, epoch, _) = world.replicas.running(&api()).unwrap();
            assert!(epoch > last, "{epoch:?} after {last:?}");
            last = epoch;
        };
        has_grown(&world);
        order(&world, ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap())).await;
        let took = moved(&world, DB, seconds(5)).await;
        assert!(took < seconds(3), "released promises must not delay the move: {took:?}");
        has_grown(&world);

        let before = world.replicas.started();
        order(&world, ReplicaOrder::Restart).await;
        until("a new replica", seconds(5), || world.replicas.started() > before && place(&world).is_some()).await;
        assert_eq!(place(&world), Some(host(DB)), "the replica should restart on the same node");
        has_grown(&world);

        order(&world, ReplicaOrder::Stop).await;
        until("the stop is confirmed", seconds(30), || record(&world).stopped.is_some()).await;
        assert_eq!(place(&world), None);
        tokio::time::sleep(seconds(30)).await;
        assert_eq!(place(&world), None, "a stopped workload must stay stopped");

        order(&world, ReplicaOrder::Start).await;
        moved(&world, DB, seconds(5)).await;
        has_grown(&world);
        assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    });
}

// A program that exits is restarted on its node, and moves to another node if it keeps failing.
#[test]
fn repeatedly_failing_program_moves_to_another_node() {
    run(|| async {
        let world = running(61).await;
        for _ in 0..2 {
            let before = world.replicas.started();
            world.replicas.exit(&api());
            let took = until("a new replica", seconds(3), || world.replicas.started() > before).await;
            assert!(took < seconds(1), "{took:?}");
            assert_eq!(place(&world), Some(host(WEB)));
        }
        world.replicas.exit(&api());
        moved(&world, DB, seconds(5)).await;
    });
}

// A drained relay's vote passes to another relay, after which it can be removed.
#[test]
fn a_drained_relay_is_replaced_as_a_voter() {
    run(|| async {
        let mut world = running(62).await;
        let more = world.add(HostPlan { name: "ber", role: Role::Relay });
        let fra = world.hosts[FRA].id.unwrap();
        world.join(more).await.unwrap();
        let refusal = world.propose(Action::NodeRemove { node: fra }).await.unwrap_err();
        assert_eq!(refusal.code, code::NODE_VOTES, "{refusal}");
        world.propose(Action::RelayDrain { relay: fra, draining: true }).await.unwrap();
        let votes = || record(&world).lease.voters.iter().map(|voter| voter.relay()).collect::<Vec<_>>();
        let took = until("another relay votes", Duration::from_mins(3), || !votes().contains(&fra)).await;
        assert_eq!(votes().len(), 3, "after {took:?}");
        world.propose(Action::NodeRemove { node: fra }).await.unwrap();
        tokio::time::sleep(seconds(30)).await;
        assert_eq!((place(&world), world.replicas.started()), (Some(host(WEB)), 1), "the replica should be unaffected");
    });
}

/// Makes a host send its number on every connection to the program's port, whether or not the replica runs there. Only
/// the node that runs the replica may forward connections to that port. Aborting the task closes the port.
pub(crate) fn answer(world: &World, index: usize) -> tokio::task::JoinHandle<()> {
    let host = &world.hosts[index];
    let listener = host.applications.tcp_listen(SocketAddr::new(host.host.ip(), PORT)).unwrap();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok(mut tcp) = listener.accept().await {
            let _ = poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(&[index as u8])])).await;
            open.push(tcp);
        }
    })
}

/// Connects from a host to the workload. Returns the connection and the responding host, or `None` after a reset.
pub(crate) async fn connect(world: &World, from: usize) -> Option<(TcpStream, usize)> {
    let host = &world.hosts[from];
    let mut tcp = host.applications.tcp_connect(SocketAddr::new(host.host.ip(), INGRESS)).await.ok()?;
    let response = next_byte(&mut tcp).await?;
    Some((tcp, response.into()))
}

pub(crate) async fn next_byte(tcp: &mut TcpStream) -> Option<u8> {
    let mut byte = [0];
    loop {
        poll_fn(|waker| tcp.read.poll_readable(waker)).await.ok()?;
        match tcp.read.try_read(&mut byte) {
            Ok(count) => return (count > 0).then_some(byte[0]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
    }
}

// Connections reach the replica wherever it runs, and wait while it is not running. Connections to a lost node are
// closed once the replica runs elsewhere, even if no new connection is made.
#[test]
fn connections_reach_the_replica_wherever_it_runs() {
    run(|| async {
        let mut world = world(40).await;
        let consumers = [AMS, WEB].map(|index| (world.hosts[index].id.unwrap(), format!("0.0.0.0:{INGRESS}")));
        let spec =
            Box::new(WorkloadSpec { port: Some(PORT), consumers: consumers.into(), ..spec(&world, &[WEB, DB], "one") });
        change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        moved(&world, WEB, seconds(10)).await;
        answer(&world, WEB);
        answer(&world, DB);
        tokio::time::sleep(seconds(5)).await;
        for from in [AMS, WEB] {
            let (_, answered) =
                within("a response", seconds(1), connect(&world, from)).await.expect("the connection should be served");
            assert_eq!(answered, WEB, "from {from}");
        }

        let (mut old, _) = connect(&world, AMS).await.unwrap();
        world.crash(WEB);
        let began = Instant::now();
        let (mut next, answered) = within("a response", seconds(14), connect(&world, AMS))
            .await
            .expect("the connection should wait for the replica");
        println!("served again after {:?}", began.elapsed());
        assert_eq!(answered, DB);
        assert_eq!(within("the old connection ends", seconds(1), next_byte(&mut old)).await, None);

        world.start(WEB).await.unwrap();
        answer(&world, WEB);
        tokio::time::sleep(seconds(20)).await;
        let (_, answered) =
            within("a response", seconds(2), connect(&world, WEB)).await.expect("the connection should be served");
        assert_eq!(answered, DB, "an idle candidate should also reach the replica");
        world.crash(DB);
        let ends = within("a connection to the lost node ends", seconds(25), next_byte(&mut next)).await;
        assert_eq!(ends, None);
        assert_eq!(place(&world), Some(host(WEB)));
    });
}

/// Injects a random fault or operator change.
async fn inject_fault(world: &mut World, rng: &mut StdRng) {
    let index = rng.random_range(0..5);
    let relays = [AMS, FRA, PAR];
    let is_up = world.hosts[index].node.is_some();
    match rng.random_range(0..9) {
        0 | 1 if is_up => world.crash(index),
        2 | 3 if is_up => world.kill(index),
        4 => cut(world, rng.random_range(WEB..=DB), &relays[..rng.random_range(1..=3)], true),
        5 => world.replicas.exit(&api()),
        6 | 7 => {
            let orders = [
                ReplicaOrder::Stop,
                ReplicaOrder::Start,
                ReplicaOrder::Restart,
                ReplicaOrder::MoveTo(world.hosts[DB].id.unwrap()),
            ];
            let action = WorkloadAction::Order { name: api(), order: orders[rng.random_range(0..4)] };
            // The proposal is rejected if there is no quorum, or if it is not valid in this state.
            let proposal = world.propose(Action::Capability(CapabilityAction::Workload(action)));
            let _ = tokio::time::timeout(seconds(2), proposal).await;
        }
        8 if rng.random_bool(0.5) => world.replicas.stop_keepers(&api()),
        _ => world.replicas.set_ends_after(Duration::from_millis(rng.random_range(0..20_000))),
    }
    tokio::time::sleep(Duration::from_millis(rng.random_range(0..6_000))).await;
    for index in 0..5 {
        if world.hosts[index].node.is_none() && rng.random_bool(0.5) {
            world.start(index).await.unwrap();
        }
    }
    if rng.random_bool(0.3) {
        cut(world, WEB, &relays, false);
        cut(world, DB, &relays, false);
    }
}

// Two replicas never run under any failure, and one replica runs once things settle.
#[test]
fn two_replicas_never_run() {
    for seed in 0..5 {
        run(move || async move {
            let mut world = running(seed).await;
            let mut rng = StdRng::seed_from_u64(seed);
            for _ in 0..60 {
                inject_fault(&mut world, &mut rng).await;
                assert_eq!(world.replicas.doubles(), Vec::<String>::new(), "seed {seed}");
            }
            cut(&world, WEB, &[AMS, FRA, PAR], false);
            cut(&world, DB, &[AMS, FRA, PAR], false);
            for index in 0..5 {
                if world.hosts[index].node.is_none() {
                    world.start(index).await.unwrap();
                }
            }
            until("a leader is elected", seconds(60), || world.leader().is_some()).await;
            order(&world, ReplicaOrder::Start).await;
            until("a replica", seconds(60), || place(&world).is_some()).await;
            tokio::time::sleep(seconds(60)).await;
            assert_eq!((place(&world).is_some(), world.replicas.doubles()), (true, vec![]), "seed {seed}");
        });
    }
}
