//! Tests nodes that are short of CPU. They run late, but do not declare others dead because of it, and do not extend
//! any lease.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{id::Role, workload::WorkloadAction};
use postroad_core::time::Clock as _;
use postroad_simulations::{
    checks::relays::session_of,
    faults::Fault,
    mutation::{self, Mutation},
    network::{PathCondition, Processor},
    scale::{self, Size},
    scenario::Scenario,
    world::{World, host},
};
use postroad_transport::network::{Network as _, TcpStream};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    support::{FAR_PORT, Fleet, Flow, NEAR_PORT, listen, ms, receive, run, seconds, send, until, within},
    workload::{AMS, DB, FRA, PAR, WEB, api, change, cut, moved, place, running, spec, three_controls},
};

/// The CPU that all nodes of the overloaded fleet share. With 400 millicores, a relay crash does not starve any
/// node. With 320, the grace period starts too late for some nodes, and they lose their sessions.
const CROWDED: Processor = Processor { number: 0, millicores: 360, wait_ms: (0, 0) };

/// When the relay dies, within the second in which each flow is used once. A reconnection storm either sustains itself
/// or never starts, and any code change may avoid it at one particular time, so several times are tried.
const DEATHS_AFTER: [Duration; 3] = [ms(0), ms(333), ms(667)];

/// Losing this many sessions counts as a storm. A single node has three sessions with the other relays.
const STORM_SESSIONS: u64 = 10;

/// Makes other programs occupy a host's CPU for 100 to 500 ms at a time.
fn make_late(world: &World, index: usize) {
    world.fabric.set_processor(host(index), Some(Processor { number: index, millicores: 1_000, wait_ms: (100, 500) }));
}

fn grace(world: &World, index: usize) -> Duration {
    world.hosts[index].node.as_ref().unwrap().context().clock.grace()
}

/// The number of sessions that these relays and all plain nodes have opened with these relays so far.
fn sessions_begun(world: &World, relays: &[usize]) -> u64 {
    let ids = || relays.iter().map(|relay| world.hosts[*relay].id.unwrap());
    let hosts =
        world.hosts.iter().enumerate().filter(|(index, host)| host.role == Role::Node || relays.contains(index));
    let sessions = hosts.flat_map(|(_, host)| ids().filter_map(move |relay| session_of(host, relay)));
    // The upper half of the generation counts node starts. A closed session counts as if its successor had opened.
    sessions.map(|session| u64::from(session.generation.0 as u32) + u64::from(!session.is_up())).sum()
}

/// Echoes one byte per second until that fails.
async fn keep_using(mut flow: TcpStream, echoes: Arc<AtomicU64>) {
    while send(&mut *flow.write, 1, 0, 1).await.is_ok() && receive(&mut *flow.read, 1, 0, 1).await.is_ok() {
        echoes.fetch_add(1, Ordering::Relaxed);
        sleep(seconds(1)).await;
    }
}

/// The state of a fleet that shares one small CPU after a relay has died.
struct FleetAfterFailure {
    flows_lost: usize,
    /// Sessions lost with the other relays.
    sessions_lost: u64,
    /// When flow latency and datagram rate returned to their previous levels, if that took less than a minute.
    at_rest_after: Option<Duration>,
}

async fn kill_a_relay_of_a_crowded_fleet(after: Duration) -> FleetAfterFailure {
    const WINDOW: Duration = seconds(5);
    let size = Size { nodes: 30, relays: 4, links: 53 };
    let mut fleet = scale::fleet::Fleet::start(size).await.unwrap();
    let victim = size.relays - 1;
    sleep(seconds(5)).await;
    let mut flows = JoinSet::new();
    let echoes = Arc::new(AtomicU64::new(0));
    for link in 0..size.links - 1 {
        flows.spawn(keep_using(fleet.connect(link).await.unwrap(), Arc::clone(&echoes)));
    }
    sleep(seconds(20)).await;

    let world = &mut fleet.world;
    let datagrams = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&datagrams);
    world.fabric.observe(Box::new(move |_, _, _, _, _| _ = counted.fetch_add(1, Ordering::Relaxed)));
    let count_window = async || {
        for count in [&echoes, &datagrams] {
            count.store(0, Ordering::Relaxed);
        }
        sleep(WINDOW).await;
        [&echoes, &datagrams].map(|count| count.load(Ordering::Relaxed))
    };
    let others: Vec<_> = (0..victim).collect();
    let sessions = sessions_begun(world, &others);
    for index in 0..size.nodes {
        world.fabric.set_processor(host(index), Some(CROWDED));
    }
    let [usual_echoes, usual_datagrams] = count_window().await;
    let keeps_pace = usual_echoes >= flows.len() as u64 * (WINDOW.as_secs() - 1);
    assert!(keeps_pace && sessions_begun(world, &others) == sessions, "the CPU should not be overloaded when idle");

    sleep(after).await;
    world.kill(victim);
    let killed = Instant::now();
    let mut at_rest_after = None;
    while at_rest_after.is_none() && killed.elapsed() < seconds(60) {
        let [echoes, datagrams] = count_window().await;
        let is_as_before = echoes >= usual_echoes * 9 / 10 && datagrams <= usual_datagrams * 5 / 4;
        at_rest_after = is_as_before.then(|| killed.elapsed());
    }
    let flows_lost = std::iter::from_fn(|| flows.try_join_next()).count();
    FleetAfterFailure { flows_lost, sessions_lost: sessions_begun(world, &others) - sessions, at_rest_after }
}

fn assert_nothing_is_lost(after: Duration) {
    let aftermath = run(move || kill_a_relay_of_a_crowded_fleet(after));
    assert_eq!((aftermath.flows_lost, aftermath.sessions_lost), (0, 0), "the relay died after {after:?}");
    assert!(aftermath.at_rest_after.is_some(), "still busy a minute after the crash at {after:?}");
}

#[test]
fn overloaded_fleet_stabilizes_after_relay_crash() {
    assert_nothing_is_lost(Duration::ZERO);
}

// A stable fleet is only meaningful if the same scenario causes a storm without the grace period.
#[test]
fn overloaded_fleet_loses_sessions_without_grace_period() {
    let is_storm = |&after: &Duration| {
        let aftermath = run(move || {
            mutation::apply(Some(Mutation::LatenessIgnored));
            kill_a_relay_of_a_crowded_fleet(after)
        });
        aftermath.sessions_lost >= STORM_SESSIONS
    };
    let after = DEATHS_AFTER.into_iter().find(is_storm);
    assert_nothing_is_lost(after.expect("no relay failure triggered a storm"));
}

// A node whose pings time out before five of them have returned late gets no grace period, and loses its sessions.
#[test]
fn relay_crash_at_other_times_loses_no_flows_and_causes_no_reconnect_storm() {
    for &after in &DEATHS_AFTER[1..] {
        let aftermath = run(move || kill_a_relay_of_a_crowded_fleet(after));
        assert_eq!(aftermath.flows_lost, 0, "the relay died after {after:?}");
        assert!(aftermath.sessions_lost < STORM_SESSIONS, "{} sessions after {after:?}", aftermath.sessions_lost);
        assert!(aftermath.at_rest_after.is_some(), "still busy a minute after the crash at {after:?}");
    }
}

#[test]
fn three_overloaded_hosts_keep_flows_and_strict_replica() {
    run(|| async {
        let world = three_controls(510, ["ams", "fra", "par"]).await;
        let all = [AMS, FRA, PAR];
        world.link("sql", &[FRA], NEAR_PORT, PAR, FAR_PORT).await.unwrap();
        let spec = Box::new(spec(&world, &all, "one"));
        let target = listen(&world, PAR, FAR_PORT);
        change(&world, WorkloadAction::Put { name: api(), spec, changed: None }).await;
        moved(&world, AMS, seconds(20)).await;
        sleep(seconds(15)).await;
        let open = async || {
            let near = world.hosts[FRA].applications.tcp_connect((host(FRA).ip(), NEAR_PORT).into()).await.unwrap();
            Flow { near, far: within("a flow opens", seconds(10), target.accept()).await.unwrap(), number: 1 }
        };
        let mut flows = vec![open().await];
        let sessions = sessions_begun(&world, &all);

        for index in all {
            make_late(&world, index);
        }
        // The older flows are idle meanwhile.
        for _ in 0..6 {
            let mut flow = open().await;
            flow.busy(seconds(30)).await;
            flows.push(flow);
        }
        assert!(all.iter().all(|index| !grace(&world, *index).is_zero()), "every node should detect the overload");
        for flow in &mut flows {
            within("an echo comes back", seconds(20), flow.echo()).await;
        }
        assert_eq!((place(&world), world.replicas.started()), (Some(host(AMS)), 1));
        assert_eq!(sessions_begun(&world, &all), sessions);
    });
}

/// Cuts off a lease holder after `cut_after`, and returns how long its replica keeps running. Another node takes over.
async fn runs_on_for(is_late: bool, cut_after: Duration) -> Duration {
    let world = running(511).await;
    if is_late {
        make_late(&world, WEB);
    }
    sleep(cut_after).await;
    assert_eq!((place(&world), grace(&world, WEB) >= ms(400)), (Some(host(WEB)), is_late));
    cut(&world, WEB, &[AMS, FRA, PAR, DB], true);
    let ran = until("the replica stops", seconds(20), || place(&world) != Some(host(WEB))).await;
    moved(&world, DB, seconds(11)).await;
    assert_eq!(world.replicas.doubles(), Vec::<String>::new());
    ran
}

#[test]
fn partitioned_lease_holder_stops_no_later_when_overloaded() {
    // The result depends on the time since the last renewal, so the cuts are spread over one renewal interval.
    const STEP: Duration = ms(250);
    run(|| async {
        let mut longest = [Duration::ZERO; 2];
        for (is_late, step) in (0..4).flat_map(|step| [(false, step), (true, step)]) {
            let ran = runs_on_for(is_late, seconds(10) + STEP * step).await;
            longest[usize::from(is_late)] = ran.max(longest[usize::from(is_late)]);
        }
        let [idle, late] = longest;
        assert!(late <= idle + STEP, "{late:?} when late, {idle:?} when idle");
    });
}

#[test]
fn slow_relay_does_not_delay_failover_from_dead_relay() {
    run(|| async {
        let mut pauses = Vec::new();
        for is_slow in [false, true] {
            let mut fleet = Fleet::new(512, PathCondition::default(), 2).await;
            let mut flow = fleet.open().await;
            let current = fleet.current_relay();
            if is_slow {
                make_late(&fleet.world, (current + 1) % 3);
            }
            sleep(seconds(10)).await;
            flow.busy(seconds(1)).await;
            assert_eq!(fleet.current_relay(), current);
            fleet.crash(current);
            pauses.push(flow.busy(seconds(5)).await);
            assert_eq!([fleet.web, fleet.db].map(|end| grace(&fleet.world, end)), [Duration::ZERO; 2]);
        }
        assert!(pauses[1] <= pauses[0] + ms(30), "{pauses:?}");
    });
}

#[test]
fn random_overload_simulations_keep_invariants() {
    let seeds = std::env::var("OVERLOAD_SEEDS").map_or(1, |count| count.parse().unwrap());
    let has_overload =
        |scenario: &Scenario| scenario.faults.iter().any(|timed| matches!(timed.fault, Fault::Overload { .. }));
    let scenarios = (1..).map(|seed| Scenario::draw(seed, None)).filter(has_overload).take(seeds);
    let reports = scenarios.map(|scenario| postroad_simulations::run::run(&scenario, false));
    let bad: Vec<String> = reports.filter(|report| !report.is_good()).map(|report| report.to_string()).collect();
    assert!(bad.is_empty(), "{}", bad.join("\n"));
}
