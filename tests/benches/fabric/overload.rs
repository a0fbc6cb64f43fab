//! Measures whether a fleet recovers from overload automatically. The whole fleet joins within a minute, and then one
//! of its relays dies.

use std::{
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::{
    bench::{
        cost,
        figures::quantile,
        report::{Report, Table},
    },
    process::Process,
};
use serde_json::json;
use tokio::net::TcpStream;

use crate::{
    cluster::{GrowingCluster, Node},
    load,
    rest::Rest,
    steps::connections_max,
};

/// The interval between the starts of two joins, so that 200 start within a minute.
const JOIN_EVERY: Duration = Duration::from_millis(300);

/// A fleet is idle once it uses at most this many cores for [`QUIET`] and loses no session. This is the goal for 200
/// nodes.
const REST_CORES: f64 = 1.0;

const QUIET: Duration = Duration::from_secs(10);

/// A fleet that is not idle after this long has collapsed.
const GIVE_UP_AFTER: Duration = Duration::from_mins(3);

/// What a node logs when it loses a relay.
const SESSION_CLOSED: &str = "session closed";

pub(crate) fn measure(rest: &Rest<'_>, report: &mut Report) -> Result<(), String> {
    let &(count, relay_count) = rest.size.fleets.last().ok_or("no fleet size is configured")?;
    connections_max();
    let mut cluster = GrowingCluster::found(None)?;
    let relays = (1..relay_count).map(|_| cluster.add_relay()).collect::<Result<Vec<Node>, String>>()?;
    eprintln!("joining {count} nodes …");
    let began = Instant::now();
    let mut open = Vec::new();
    let mut seconds = Vec::new();
    for (process, flow, took) in join_all(rest, &cluster, count)? {
        cluster.adopt(process);
        open.extend(flow);
        seconds.push(took.as_secs_f64());
    }
    let all_joined = began.elapsed().as_secs_f64();
    let slowest = quantile(&seconds, 1.0);
    eprintln!("all have joined after {all_joined:.0} s, the slowest within {slowest:.1} s");
    let after_joins = until_rest(&cluster, Instant::now())?;
    let closed_by_joins = sessions_closed(&cluster);

    eprintln!("killing a relay …");
    cluster.kill(relays[0]);
    let killed = Instant::now();
    let answered = rest.runtime.block_on(load::use_each(&mut open));
    let answered =
        answered.map_err(|error| format!("a flow did not survive the loss of its relay: {error}"))?.as_secs_f64();
    let after_death = until_rest(&cluster, killed)?;
    rest.runtime.block_on(load::use_each(&mut open)).map_err(|error| format!("a flow broke later: {error}"))?;
    // Every other node had a session with the dead relay.
    let closed_by_death = (sessions_closed(&cluster) - closed_by_joins).saturating_sub(count + relay_count - 1);

    let mut table =
        Table::new(["", "time until all flows respond, s", "time until idle, s", "sessions lost with live relays"]);
    let rows = [
        (format!("{count} nodes join"), all_joined, all_joined + after_joins, closed_by_joins),
        (format!("one of {relay_count} relays dies"), answered, after_death, closed_by_death),
    ];
    let mut json = Vec::new();
    for (event, answered, rest, closed) in rows {
        json.push(json!({ "event": event, "flows_seconds": answered, "rest_seconds": rest, "sessions_lost": closed }));
        table.row([event, format!("{answered:.1}"), format!("{rest:.0}"), closed.to_string()]);
    }
    report.part("overload", "A fleet whose processes all have the same CPU priority", &table, json!(json));
    println!("  the slowest node took {slowest:.1} s from its token to its first response");
    report.goal("time until the fleet is idle after a relay dies", after_death, 60.0, " s");
    Ok(())
}

/// Joins `count` nodes concurrently. Each gets a link to the previous node, and a flow over that link. Returns each
/// node's process, flows and join time.
fn join_all(
    rest: &Rest<'_>,
    cluster: &GrowingCluster,
    count: usize,
) -> Result<Vec<(Process, Vec<TcpStream>, Duration)>, String> {
    let began = Instant::now();
    let first = cluster.next().0;
    let joined: Vec<OnceLock<()>> = (0..count).map(|_| OnceLock::new()).collect();
    let join = |index: usize| {
        let node = Node(first + index);
        let began = Instant::now();
        let process = cluster.join(node, "node");
        joined[index].get_or_init(|| ());
        let link = |before: usize| {
            joined[before].wait();
            rest.connect(cluster.link(node, Node(first + before), rest.target)?, 1)
        };
        // The process keeps running if its link fails, so that no other node fails as a result.
        let flow =
            process.as_ref().map_err(String::clone).and_then(|_| index.checked_sub(1).map_or(Ok(Vec::new()), link));
        (process, flow.inspect_err(|reason| eprintln!("  node {index}: {reason}")), began.elapsed())
    };
    let ended: Vec<_> = thread::scope(|scope| {
        let start = |index: usize| {
            thread::sleep((began + JOIN_EVERY * index as u32).saturating_duration_since(Instant::now()));
            scope.spawn(move || join(index))
        };
        let threads: Vec<_> = (0..count).map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("the join thread panicked")).collect()
    });
    let failed = ended.iter().filter(|(_, flow, _)| flow.is_err()).count();
    let all = ended.into_iter().map(|(process, flow, took)| Some((process.ok()?, flow.ok()?, took)));
    all.collect::<Option<_>>().ok_or_else(|| format!("{failed} of {count} nodes failed"))
}

/// Waits until the fleet is idle, and returns how many seconds after `since` the idle period started.
fn until_rest(cluster: &GrowingCluster, since: Instant) -> Result<f64, String> {
    let look = || (Instant::now(), cost::exact_cpu_seconds(&cluster.pids()), sessions_closed(cluster));
    let (mut began, mut cpu, mut closed) = look();
    while began.duration_since(since) < GIVE_UP_AFTER {
        thread::sleep(QUIET);
        let now = look();
        let cores = (now.1 - cpu) / now.0.duration_since(began).as_secs_f64();
        eprintln!("  {cores:.2} cores, {} sessions closed", now.2 - closed);
        if cores <= REST_CORES && now.2 == closed {
            return Ok(began.duration_since(since).as_secs_f64());
        }
        (began, cpu, closed) = now;
    }
    Err(format!("the fleet is not idle after {} s", GIVE_UP_AFTER.as_secs()))
}

fn sessions_closed(cluster: &GrowingCluster) -> usize {
    (0..cluster.next().0).map(|node| cluster.log(Node(node)).matches(SESSION_CLOSED).count()).sum()
}
