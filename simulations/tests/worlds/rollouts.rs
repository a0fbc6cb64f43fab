//! Tests rollouts on complete nodes while a client sends ten requests per second. A good update loses no request, and a
//! bad one is rolled back.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    future::poll_fn,
    io::{ErrorKind, IoSlice},
    net::SocketAddr,
    time::Duration,
};

use postroad_cluster::{
    id::Role,
    workload::{
        WorkloadAction,
        policy::Policy,
        record::{ProgramSpec, WorkloadSpec},
        rollout::{FailureKind, Rollout, RolloutState},
    },
};
use postroad_core::level::Level;
use postroad_simulations::{
    network::{Host, PathCondition, SimNetwork},
    replicas::{Defect, SeenReplica, SimProgram},
    world::{HostPlan, World, host},
};
use postroad_transport::network::Network as _;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    support::{ms, run, seconds, until},
    workload::{INGRESS, PORT, api, change, record},
};

mod before_rollout;
mod waiting;

/// The hosts that follow the three control nodes: the client's host, and the hosts that run replicas.
const EDGE: usize = 3;
const HOSTS: [usize; 3] = [4, 5, 6];

const THREE: Policy = Policy { replicas: 3, ..Policy::STRICT };

fn program(program: &SimProgram) -> ProgramSpec {
    ProgramSpec { command: program.command(), ..ProgramSpec::default() }
}

fn second() -> SimProgram {
    SimProgram::good("v2", Some(PORT))
}

fn rollout(world: &World) -> Rollout {
    record(world).history.rollout().unwrap().clone()
}

fn replicas(world: &World) -> Vec<SeenReplica> {
    world.replicas.all(&api())
}

fn versions(world: &World) -> Vec<String> {
    replicas(world).into_iter().map(|replica| replica.command[1].clone()).collect()
}

/// A workload that runs `v1`, which is proven if the format level supports that.
async fn running(seed: u64, policy: Policy, level: Level) -> World {
    let mut world = World::new(seed, PathCondition::default(), None);
    let controls = ["ams", "fra", "par"].map(|name| (name, Role::Control));
    for (name, role) in controls.into_iter().chain(["edge", "a", "b", "c"].map(|name| (name, Role::Node))) {
        let index = world.add(HostPlan { name, role });
        world.install(index, level);
    }
    for index in HOSTS {
        world.run_workloads(index);
    }
    world.init_cluster(0).await.unwrap();
    for index in 1..world.hosts.len() {
        world.join(index).await.unwrap();
        if index < EDGE {
            world.promote(index).await.unwrap();
        }
    }
    let spec = Box::new(WorkloadSpec {
        program: program(&SimProgram::good("v1", Some(PORT))),
        on: HOSTS.map(|index| world.hosts[index].id.unwrap()).into(),
        port: Some(PORT),
        consumers: [(world.hosts[EDGE].id.unwrap(), format!("0.0.0.0:{INGRESS}"))].into(),
        policy,
        health: Some("/up".to_owned()),
        prove_after_seconds: (level > Level::FIRST).then_some(3),
        ..WorkloadSpec::default()
    });
    change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
    until("the first revision is proven everywhere", seconds(30), || {
        let is_done = record(&world).history.rollout().is_none_or(|rollout| rollout.state == RolloutState::Done);
        is_done && replicas(&world).len() == policy.replicas as usize
    })
    .await;
    // Wait until the client's node has its circuits.
    sleep(seconds(5)).await;
    world
}

/// Changes the program, and resets the trial period to its default.
async fn set(world: &World, next: &SimProgram) {
    let known = record(world);
    let spec = Box::new(WorkloadSpec { program: program(next), prove_after_seconds: None, ..known.spec });
    change(world, WorkloadAction::Put { name: api(), spec, changed: Some(known.changed) }).await;
}

/// Sends one request, and returns as much of the response as arrived.
pub(crate) async fn ask(network: SimNetwork) -> Option<String> {
    let mut tcp = network.tcp_connect(SocketAddr::new(host(EDGE).ip(), INGRESS)).await.ok()?;
    poll_fn(|waker| tcp.write.poll_write(waker, &[IoSlice::new(b"GET / HTTP/1.1\r\n\r\n")])).await.ok()?;
    let mut response = String::new();
    let mut bytes = [0; 256];
    loop {
        poll_fn(|waker| tcp.read.poll_readable(waker)).await.ok()?;
        match tcp.read.try_read(&mut bytes) {
            Ok(0) => return Some(response),
            Ok(count) => response.push_str(&String::from_utf8_lossy(&bytes[..count])),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
    }
}

/// Sends ten requests per second during `work`, and returns the unsuccessful responses.
pub(crate) async fn unanswered(network: SimNetwork, work: impl Future<Output = ()>) -> Vec<Option<String>> {
    let requests = RefCell::new(JoinSet::new());
    let client = async {
        loop {
            let asking = timeout(seconds(10), ask(network.clone()));
            requests.borrow_mut().spawn(async move { asking.await.ok().flatten() });
            sleep(ms(100)).await;
        }
    };
    tokio::select! {
        biased;
        () = work => {}
        () = client => {}
    }
    let mut lost = requests.into_inner().join_all().await;
    lost.retain(|response| !response.as_ref().is_some_and(|response| response.starts_with("HTTP/1.1 200")));
    lost
}

/// What happened during an update.
#[derive(Debug)]
struct Outcome {
    rollout: Rollout,
    /// The unsuccessful responses. `None` means that there was no response.
    lost: Vec<Option<String>>,
    /// The hosts on which the new program was seen.
    reached: BTreeSet<Host>,
    fewest_healthy: usize,
    /// The time until the rollout left the proving state.
    proving: Duration,
}

/// Updates the workload, and sends requests until the rollout finishes. With `kills`, the leader dies when the new
/// program starts, and the next leader dies when the rollout leaves its first state.
async fn update(world: &mut World, next: &SimProgram, kills: bool) -> Outcome {
    let network = world.hosts[EDGE].applications.clone();
    let mut reached = BTreeSet::new();
    let mut fewest_healthy = usize::MAX;
    let mut proving = None;
    let watching = async {
        let began = Instant::now();
        let started = world.replicas.started();
        let mut dead = Vec::new();
        set(world, next).await;
        until("the update is applied", seconds(5), || rollout(world).revision > 1).await;
        while rollout(world).state.is_under_way() {
            assert!(began.elapsed() < seconds(200), "{next:?} did not end: {:#?}", record(world));
            let now = replicas(world);
            reached.extend(now.iter().filter(|replica| replica.command[1] == "v2").map(|replica| replica.host));
            fewest_healthy = fewest_healthy.min(now.iter().filter(|replica| replica.is_well).count());
            if rollout(world).state != RolloutState::Proving {
                proving.get_or_insert_with(|| began.elapsed());
            }
            let due = usize::from(world.replicas.started() > started) + usize::from(proving.is_some());
            if let Some(leader) = world.leader().filter(|_| kills && dead.len() < due) {
                world.kill(leader);
                if let Some(earlier) = dead.last() {
                    world.start(*earlier).await.unwrap();
                }
                dead.push(leader);
            }
            sleep(ms(50)).await;
        }
        assert!(!kills || dead.len() == 2, "{dead:?}");
        sleep(seconds(2)).await;
    };
    let lost = unanswered(network, Box::pin(watching)).await;
    assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    Outcome { rollout: rollout(world), lost, reached, fewest_healthy, proving: proving.unwrap() }
}

/// Rolls out a bad update to three replicas, with and without losing leaders. `judge` makes additional assertions.
fn is_rolled_back(seed: u64, next: &SimProgram, judge: fn(&Outcome)) {
    for kills in [false, true] {
        let next = next.clone();
        run(move || async move {
            let mut world = running(seed, THREE, Level::NEWEST).await;
            let before = replicas(&world);
            let outcome = update(&mut world, &next, kills).await;
            let rollout = &outcome.rollout;
            let after = replicas(&world);
            assert_eq!((rollout.state, versions(&world)), (RolloutState::RolledBack, vec!["v1".to_owned(); 3]));
            let untouched = before.iter().filter(|replica| after.contains(replica)).count();
            assert_eq!((untouched, outcome.fewest_healthy), (2, 2), "{outcome:?}");
            let [failure] = &rollout.failures[..] else { panic!("{outcome:?}") };
            assert!(failure.kind == FailureKind::Replica && rollout.output.contains("v2 starts"), "{outcome:?}");
            // The clocks of two hosts differ by up to a second.
            let took = rollout.rollback_began.unwrap().since(failure.at);
            println!("{next:?}, kills: {kills}: rollback after {took:?}, {} requests lost", outcome.lost.len());
            assert!(took < seconds(4), "{took:?}: {outcome:?}");
            judge(&outcome);
        });
    }
}

#[test]
fn version_that_crashes_immediately_loses_no_requests() {
    is_rolled_back(100, &second().with(Defect::Crash, Duration::ZERO), |outcome| {
        assert!(outcome.lost.is_empty() && outcome.rollout.output.contains("v2 crashes"), "{outcome:?}");
    });
}

#[test]
fn version_that_turns_unhealthy_fails_only_requests_it_serves() {
    is_rolled_back(101, &second().with(Defect::Unhealthy, seconds(40)), |outcome| {
        let is_own = |response: &Option<String>| response.as_ref().is_some_and(|response| response.contains("v2 "));
        assert!(outcome.lost.len() <= 30 && outcome.lost.iter().all(is_own), "{outcome:?}");
        assert!(outcome.reached.len() == 1 && outcome.proving > seconds(40), "{outcome:?}");
    });
}

#[test]
fn a_version_that_hangs_is_rolled_back() {
    is_rolled_back(102, &second().with(Defect::Hang, seconds(10)), |outcome| {
        assert!(outcome.lost.len() <= 30 && outcome.reached.len() == 1, "{outcome:?}");
    });
}

// AV-25
#[test]
fn av25_a_good_version_loses_no_request() {
    for kills in [false, true] {
        run(move || async move {
            let mut world = running(103, THREE, Level::NEWEST).await;
            let outcome = update(&mut world, &second(), kills).await;
            let all = vec!["v2".to_owned(); 3];
            assert_eq!((outcome.rollout.state, versions(&world)), (RolloutState::Done, all), "{outcome:?}");
            assert!(outcome.lost.is_empty() && outcome.rollout.failures.is_empty(), "{outcome:?}");
            assert!(outcome.fewest_healthy >= 2, "{outcome:?}");
            assert!((seconds(60)..seconds(80)).contains(&outcome.proving), "{outcome:?}");
        });
    }
}

#[test]
fn a_single_replica_is_rolled_back_too() {
    for (policy, defect, after) in [
        (Policy::STRICT, Defect::Crash, 0),
        (Policy::STRICT, Defect::Unhealthy, 8),
        (Policy::AVAILABLE, Defect::Crash, 8),
    ] {
        run(move || async move {
            let mut world = running(104, policy, Level::NEWEST).await;
            let before = replicas(&world);
            let outcome = update(&mut world, &second().with(defect, seconds(after)), after > 0).await;
            assert_eq!(outcome.rollout.state, RolloutState::RolledBack, "{outcome:?}");
            assert_eq!(versions(&world), ["v1"], "{outcome:?}");
            assert_eq!(replicas(&world) == before, policy.available_mode, "only strict mode stops the old replica");
        });
    }
}

// The old replicas exit during a bad update of a workload from format level 1, and restart with their old revision.
#[test]
fn a_workload_from_level_1_restarts_with_its_first_revision() {
    run(|| async {
        let mut world = running(105, THREE, Level::FIRST).await;
        for index in 0..world.hosts.len() {
            world.stop(index).await;
            world.install(index, Level::NEWEST);
            world.start(index).await.unwrap();
            sleep(seconds(3)).await;
        }
        let has_risen = |world: &World| {
            world.hosts.iter().flat_map(|host| &host.node).all(|node| node.control().level() > Level::FIRST)
        };
        until("the level has risen", seconds(60), || has_risen(&world)).await;
        set(&world, &second().with(Defect::Unhealthy, seconds(20))).await;
        until("the first replica", seconds(30), || versions(&world).contains(&"v2".to_owned())).await;
        let before = versions(&world);
        let started = world.replicas.started();
        for old in replicas(&world).into_iter().filter(|replica| replica.command[1] == "v1") {
            world.replicas.afflict(&api(), old.host, Some(Defect::Crash));
        }
        until("both replicas restart", seconds(10), || world.replicas.started() == started + 2).await;
        assert_eq!(versions(&world), before);
        until("the rollback", seconds(60), || rollout(&world).state == RolloutState::RolledBack).await;
        assert_eq!(versions(&world), ["v1"; 3]);
    });
}
