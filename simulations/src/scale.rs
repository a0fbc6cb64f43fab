//! Measures the costs of a fleet of any size: when idle, when a link is added, and when a relay dies or is removed.
//!
//! - [`fleet`]: the nodes, links and flows
//! - `meter`: counts datagrams
//! - [`table`]: the measurements and their goals

pub mod fleet;
mod meter;
pub mod table;

use std::{collections::VecDeque, net::SocketAddr, time::Duration};

use postroad_actors::{
    control::{SnapshotCounts, status::leader_facts},
    problem::{ProblemAges, Severity},
    status::status,
};
use postroad_cluster::{
    command::Action,
    limits::{HANDSHAKES_MAX, POLICY_LEASE_RENEW_INTERVAL, SESSION_RETRY_MAX},
    relays::{service::Relay, wire::session::NodeResponse},
};
use postroad_core::codec;
use postroad_transport::network::Network as _;
use tokio::time::{Instant, sleep, sleep_until};

pub use self::fleet::Size;
use self::{
    fleet::{Fleet, until},
    meter::Meter,
    table::{Column, Goal},
};
use crate::world::{CONTROLS, PORT};

/// How long the fleet takes to become idle, because circuits keep probing for a while after startup. This covers the
/// first lease renewal, the first seven pings of the least active sessions, and any probes that those trigger.
const SETTLE_TIME: Duration = Duration::from_secs(100);

/// How long the relay stays down, which is long enough for every node to notice.
const DEAD_FOR: Duration = Duration::from_secs(15);

/// How long the connections to a removed relay may take to close.
const CLOSE_WITHIN: Duration = Duration::from_secs(3);

const SECOND: Duration = Duration::from_secs(1);

/// The stack size of a run's thread. Debug builds of the handshake libraries need more than the default.
const STACK_BYTES: usize = 16 << 20;

/// Runs a fleet of this size on a dedicated thread, and returns its measurements.
///
/// # Errors
/// Fails if a step did not work at all.
pub fn measure(size: Size) -> Result<Column, String> {
    let world = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.map_err(|error| error.to_string())?.block_on(live(size))
    });
    let ended = world.map_err(|error| error.to_string())?.join().map_err(|_| "the simulation panicked".to_owned())?;
    ended.map_err(|error| format!("{} nodes: {error}", size.nodes))
}

async fn live(size: Size) -> Result<Column, String> {
    let mut column = Column::new(size);
    let mut fleet = Fleet::start(size).await?;
    progress("started");
    fleet.open_flows().await?;
    progress("flows are open");
    sleep(SETTLE_TIME).await;
    progress("at rest");
    let meter = Meter::on(&fleet.world.fabric);
    rest(&fleet, &meter, &mut column).await?;
    progress("idle traffic is measured");
    add_link(&fleet, &mut column).await?;
    lose_relay(&mut fleet, &mut column).await?;
    progress("the relay is back");
    remove_relay(&mut fleet, &meter, &mut column).await?;
    progress("a relay is removed");
    Ok(column)
}

fn progress(step: &str) {
    tracing::info!(step, cpu_seconds = cpu_time().as_secs_f64(), "scale");
}

fn cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Sums the snapshot work of all control nodes, because a race decides which of them serves a node.
fn snapshot_work(fleet: &Fleet) -> [u64; 3] {
    let services = (0..CONTROLS).filter_map(|control| fleet.node(control).service());
    services.map(|service| service.snapshot_counts()).fold([0; 3], |sum, counts| {
        let SnapshotCounts { drafted, built, signatures } = counts;
        [sum[0] + drafted, sum[1] + built, sum[2] + signatures]
    })
}

fn work_since(fleet: &Fleet, before: [u64; 3]) -> [u64; 3] {
    let now = snapshot_work(fleet);
    std::array::from_fn(|at| now[at] - before[at])
}

/// Measures the idle fleet for one lease renewal interval.
async fn rest(fleet: &Fleet, meter: &Meter, column: &mut Column) -> Result<(), String> {
    let size = fleet.size;
    let work = snapshot_work(fleet);
    let seconds = POLICY_LEASE_RENEW_INTERVAL.as_secs();
    meter.take();
    for _ in 0..6 {
        sleep(POLICY_LEASE_RENEW_INTERVAL / 6).await;
        tracing::debug!(lengths = ?meter.take_lengths(), "datagrams at rest");
    }
    let traffic = meter.take();
    let [drafted, built, signatures] = work_since(fleet, work);
    let host_traffic = |index: usize| traffic.get(&fleet.world.hosts[index].host).copied().unwrap_or_default();
    let nodes = || size.plain_nodes().map(host_traffic);
    let mean = |sum: u64| sum / size.plain_nodes().len() as u64;
    column.add(
        "at rest: a node sends, B/s",
        mean(nodes().map(|traffic| traffic.sent.bytes).sum()) / seconds,
        Goal::Flat,
    );
    column.add("  packets a minute", mean(nodes().map(|traffic| traffic.sent.packets).sum()), Goal::Flat);
    column.add("  and receives, B/s", mean(nodes().map(|traffic| traffic.received.bytes).sum()) / seconds, Goal::Flat);
    let busiest = size.plain_nodes().max_by_key(|node| host_traffic(*node).sent.bytes).ok_or("all nodes are relays")?;
    column.add("the busiest node sends, B/s", host_traffic(busiest).sent.bytes / seconds, Goal::AtMost(2_000));
    let relay = (CONTROLS..size.relays).map(|relay| host_traffic(relay).sent.bytes).max().unwrap_or_default();
    column.add("the busiest relay sends, B/s", relay / seconds, Goal::Linear);
    let leader = fleet.world.leader().ok_or("there is no leader")?;
    let sent = host_traffic(leader).sent;
    let received = host_traffic(leader).received;
    column.add("the leader sends and receives, B/s", (sent.bytes + received.bytes) / seconds, Goal::Linear);
    column.add("  packets a second", (sent.packets + received.packets) / seconds, Goal::Linear);
    column.add("snapshots drafted or built in a minute", drafted + built, Goal::AtMost(0));
    column.add("signatures in a minute", signatures, Goal::AtMost(size.nodes as u64));

    let node = fleet.node(leader);
    let seen = ProblemAges::default();
    let began = cpu_time();
    let found = status(node.components(), leader_facts(node.control(), &seen), &[], &seen);
    let took = cpu_time().saturating_sub(began);
    let reports = leader_facts(node.control(), &seen).ok_or("the leader has no reports")?.reports;
    let state = fleet.state()?;
    let reports: usize = reports.values().map(|report| codec::encode_at(state.level, report).len()).sum();
    column.add("the leader's state and reports, bytes", (codec::encode(&*state).len() + reports) as u64, Goal::Linear);
    column.add("CPU time of the leader's status, us", took.as_micros() as u64, Goal::None);
    match found.problems.iter().find(|problem| problem.severity > Severity::AtRisk) {
        Some(problem) => Err(format!("status reports a problem while idle: {}", problem.message)),
        None => Ok(()),
    }
}

/// Adds the last link, between two renewals of the leases.
async fn add_link(fleet: &Fleet, column: &mut Column) -> Result<(), String> {
    let size = fleet.size;
    let is_between = || {
        let age = fleet.state().map(|state| fleet.node(0).context().wall().since(state.time));
        age.is_ok_and(|age| (2 * SECOND..POLICY_LEASE_RENEW_INTERVAL / 10 * 9).contains(&age))
    };
    until("the leases are renewed", POLICY_LEASE_RENEW_INTERVAL, is_between).await?;
    let sample = |index: usize| {
        let node = fleet.node(index);
        let received: u64 =
            node.control().connections().values().map(|connection| connection.quinn().stats().udp_rx.bytes).sum();
        (node.context().snapshot().map(|snapshot| snapshot.header.version), received)
    };
    let before: Vec<_> = (0..size.nodes).map(sample).collect();
    let work = snapshot_work(fleet);
    let began = Instant::now();
    let link = size.links - 1;
    fleet.world.propose(fleet.link(link)?).await.map_err(|refusal| refusal.to_string())?;
    fleet.connect(link).await?;
    column.add("link add: until a message has crossed it, ms", began.elapsed().as_millis() as u64, Goal::AtMost(999));
    sleep_until(began + SECOND).await;
    let after: Vec<_> = (0..size.nodes).map(sample).collect();
    let (consumer, target) = size.ends(link);
    let others = size.plain_nodes().filter(|node| ![consumer, target].contains(node));
    let disturbed = others.filter(|node| after[*node].0 != before[*node].0).count();
    column.add("nodes that get a snapshot, beside ends and relays", disturbed as u64, Goal::AtMost(0));
    let received = |node: usize| after[node].1.saturating_sub(before[node].1);
    let end_received = received(consumer).max(received(target));
    column.add("bytes from control nodes to an end", end_received, Goal::AtMost(4_000));
    column.add("  to a relay", (0..size.relays).map(received).max().unwrap_or_default(), Goal::AtMost(2_500));
    let [drafted, built, signatures] = work_since(fleet, work);
    let concerned = size.relays as u64 + 2;
    column.add("snapshots drafted", drafted, Goal::AtMost(2 * concerned));
    column.add("snapshots built", built, Goal::AtMost(concerned));
    column.add("signatures", signatures, Goal::AtMost(concerned + 2));
    Ok(())
}

/// The sessions that a relay has accepted since its start.
fn handshakes(fleet: &Fleet, relay: usize) -> u64 {
    let service = fleet.node(relay).registry().find::<Relay, NodeResponse>("node/relay");
    service.and_then(|service| service.published()).map_or(0, |(service, _)| service.counters.welcomed)
}

/// Silently kills a relay's host, and sends a message on every flow at the same instant.
async fn lose_relay(fleet: &mut Fleet, column: &mut Column) -> Result<(), String> {
    let size = fleet.size;
    let relay = CONTROLS;
    let died = Instant::now();
    let at_others = |fleet: &Fleet| -> u64 {
        (0..size.relays).filter(|other| *other != relay).map(|other| handshakes(fleet, other)).sum()
    };
    let before = at_others(fleet);
    let id = fleet.id(relay)?;
    fleet.world.crash(relay);
    let mut waits = fleet.echo_all().await?;
    waits.sort_unstable();
    let ms = |at: usize| waits.get(at).map_or(0, |wait| wait.as_millis() as u64);
    column.add("a relay dies: until all flows have moved, ms", ms(waits.len().saturating_sub(1)), Goal::AtMost(5_000));
    column.add("  99 % of them", ms(waits.len() * 99 / 100), Goal::None);
    sleep_until(died + DEAD_FOR).await;
    fleet.world.start(relay).await?;
    // `until` polls ten times per second.
    let mut counts = VecDeque::from([0; 10]);
    let mut peak = 0;
    let is_back = || {
        let count = handshakes(fleet, relay);
        peak = peak.max(count - counts.pop_front().unwrap_or_default());
        counts.push_back(count);
        count >= size.nodes as u64 && (0..size.nodes).all(|node| fleet.node(node).relays().session(id).is_some())
    };
    let took = until("every node has a session with the relay again", 2 * SESSION_RETRY_MAX, is_back).await?;
    column.add("it returns: until all nodes have a session, ms", took.as_millis() as u64, Goal::None);
    // The relay's own node restarted, and reconnected to each of the other relays.
    let elsewhere = (at_others(fleet) - before).saturating_sub(size.relays as u64 - 1);
    column.add("handshakes at that relay", handshakes(fleet, relay), Goal::AtMost(size.nodes as u64));
    column.add("  in its busiest second", peak, Goal::AtMost(HANDSHAKES_MAX as u64));
    column.add("handshakes of other nodes at other relays", elsewhere, Goal::AtMost(0));
    Ok(())
}

/// Kills and removes a relay. Any node that still dials it would do so within a session's longest retry interval.
async fn remove_relay(fleet: &mut Fleet, meter: &Meter, column: &mut Column) -> Result<(), String> {
    let relay = CONTROLS + 1;
    let node = fleet.id(relay)?;
    let host = fleet.world.hosts[relay].host;
    fleet.world.crash(relay);
    fleet.world.propose(Action::NodeRemove { node }).await.map_err(|refusal| refusal.to_string())?;
    sleep(CLOSE_WITHIN).await;
    let listener = fleet.world.fabric.boot(host).tcp_listen(SocketAddr::new(host.ip(), PORT));
    let listener = listener.map_err(|error| error.to_string())?;
    meter.take();
    let end = Instant::now() + SESSION_RETRY_MAX;
    let mut connections = 0;
    while let Ok(Ok(_)) = tokio::time::timeout_at(end, listener.accept()).await {
        connections += 1;
    }
    let packets = meter.take().get(&host).map_or(0, |traffic| traffic.received.packets);
    column.add("a relay is removed: packets and connections to it", packets + connections, Goal::AtMost(0));
    fleet.echo_all().await.map(drop)
}
