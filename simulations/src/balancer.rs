//! A separate simulation of two database balancers in front of five database nodes, with failovers, isolated old
//! primaries and writers that keep connecting. The balancers' actors and connection handling are the production code.

mod databases;
mod events;
pub mod role;

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use postroad_actors::{
    balancer::{self, BalancerConfig, BalancerHandle, Options},
    ports::handover::NoSuccessor,
};
use postroad_cluster::balancer::{
    database::settings::{Language, Protocol, Settings},
    proxy_header::TrustedSources,
};
use postroad_transport::network::{Network, TcpStream};
use rand::{SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use self::{
    databases::{Cluster, NODES, SimProbes, name, serve},
    events::DatabaseEvents,
};
use crate::{
    checks::{Findings, balancer::BalancerCheck},
    clock::{SimClock, SimEntropy, Skew},
    event_log::EventLog,
    network::{Host, PathCondition, SimNetwork, VirtualNetwork},
};

/// The number of balancers. They share no state.
const BALANCERS: usize = 2;
/// The host numbers of the balancers and their clients do not overlap with those of the database nodes.
const FIRST_BALANCER: u16 = 21;
const CLIENTS: Host = Host(31);
const RW_PORT: u16 = 6432;
const RO_PORT: u16 = 6433;

/// How long faults are injected, and how long the system then has to recover.
const FAULTS_DURATION: Duration = Duration::from_mins(1);
const QUIET_DURATION: Duration = Duration::from_secs(15);
/// How often the checks run.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The outcome of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcomes {
    /// The violations that the checks found. Empty if the run passed.
    pub findings: Vec<String>,
    /// A hash of all events. The same random seed always gives the same hash.
    pub hash: u64,
    /// Changes of the primary.
    pub failovers: u64,
    /// Connections of writers that reached a node.
    pub reached: u64,
    /// Connections of writers that were refused.
    pub refused: u64,
    /// Writer connections that a balancer or a node closed.
    pub ended: u64,
}

/// Runs the simulation for `seed`. `settings` are the defaults, except in tests of the check itself.
#[must_use]
pub fn run(seed: u64, settings: Settings) -> Outcomes {
    let world = std::thread::Builder::new().name(format!("balancers-{seed}")).spawn(move || {
        let builder = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        builder.map_err(|error| error.to_string()).map(|runtime| runtime.block_on(live(seed, settings)))
    });
    let ended = world
        .map_err(|error| error.to_string())
        .and_then(|world| world.join().unwrap_or_else(|_| Err("the simulation panicked".to_owned())));
    ended.unwrap_or_else(|error| Outcomes {
        findings: vec![error],
        hash: 0,
        failovers: 0,
        reached: 0,
        refused: 0,
        ended: 0,
    })
}

async fn live(seed: u64, settings: Settings) -> Outcomes {
    let log = EventLog::new(false);
    let findings = Findings::new(log.clone());
    let check = BalancerCheck::new(BALANCERS, findings.clone());
    let fabric = VirtualNetwork::new(seed, PathCondition::default());
    tokio::spawn(fabric.clone().run());
    let cluster = Cluster::new(seed);
    for node in 0..NODES {
        serve(&fabric, &cluster, node);
    }
    let mut balancers = Vec::new();
    for number in 0..BALANCERS {
        match start(seed, number, &fabric, &cluster, &check, settings.clone()).await {
            Ok(balancer) => balancers.push(Arc::new(balancer)),
            Err(error) => findings.add("balancer", error),
        }
    }
    let counts = Arc::new(Mutex::new(Counts::default()));
    let clients = fabric.boot(CLIENTS);
    for number in 0..BALANCERS {
        for writer in 0..2 {
            let pause_ms = 37 + 20 * writer;
            tokio::spawn(write(clients.clone(), number, pause_ms, check.clone(), Arc::clone(&counts)));
        }
    }
    let mut events =
        DatabaseEvents { fabric, cluster, log: log.clone(), rng: StdRng::seed_from_u64(seed), failovers: 0 };
    let began = Instant::now();
    let mut next = began + Duration::from_secs(5);
    while began.elapsed() < FAULTS_DURATION {
        if Instant::now() >= next {
            let wait_ms = events.trigger_next();
            next = Instant::now() + Duration::from_millis(wait_ms);
        }
        sleep(CHECK_INTERVAL).await;
        check_connections(&balancers, &check);
    }
    events.heal();
    let calm = Instant::now();
    while calm.elapsed() < QUIET_DURATION {
        sleep(CHECK_INTERVAL).await;
        check_connections(&balancers, &check);
    }
    let primaries = events.cluster.lock().primaries();
    for (number, balancer) in balancers.iter().enumerate() {
        healthy(number, balancer, &primaries, &check).await;
    }
    let counts = *counts.lock().unwrap_or_else(PoisonError::into_inner);
    log.note(format_args!("{counts:?}"));
    Outcomes {
        findings: findings.all().iter().map(ToString::to_string).collect(),
        hash: log.traced().hash,
        failovers: events.failovers,
        reached: counts.reached,
        refused: counts.refused,
        ended: counts.ended,
    }
}

async fn start(
    seed: u64,
    number: usize,
    fabric: &VirtualNetwork,
    cluster: &Cluster,
    check: &BalancerCheck,
    settings: Settings,
) -> Result<BalancerHandle, String> {
    let host = Host(FIRST_BALANCER + number as u16);
    // The clocks are slightly offset, and one of them runs fast.
    let rate_ppm = if number == 0 { 0 } else { 200 };
    let skew = Skew { boot_offset_ns: (1 + number as u64) * 1_000_000_000, wall_offset_ms: 0, rate_ppm };
    let probes = SimProbes { balancer: number, cluster: cluster.clone(), check: check.clone() };
    let options = Options {
        clock: Arc::new(SimClock::new(Instant::now(), skew)),
        entropy: Arc::new(SimEntropy::new(seed.wrapping_add(number as u64))),
        network: Arc::new(fabric.boot(host)),
        config: setup(host, probes, settings),
        nodes: databases::listed(NODES),
        store: None,
    };
    balancer::start_after(options, &NoSuccessor).await.map_err(|error| error.to_string())
}

/// A balancer with its ports on `host`.
fn setup(host: Host, probes: SimProbes, settings: Settings) -> BalancerConfig {
    BalancerConfig {
        probes: Arc::new(probes),
        settings,
        rw: SocketAddr::new(host.ip(), RW_PORT),
        ro: Some(SocketAddr::new(host.ip(), RO_PORT)),
        source: None,
        proxy_protocol: false,
        proxy_protocol_from: TrustedSources::default(),
        stale_grace: None,
        protocol: Protocol::Mysql,
        language: Language::En,
        capacity: 1_000,
    }
}

fn check_connections(balancers: &[Arc<BalancerHandle>], check: &BalancerCheck) {
    for (number, balancer) in balancers.iter().enumerate() {
        check.check(number, balancer.connections());
    }
}

/// After recovery, both balancers route writes to the one primary, and reads to its followers.
async fn healthy(number: usize, balancer: &BalancerHandle, primaries: &[usize], check: &BalancerCheck) {
    let status = match balancer.status().await {
        Ok(status) => status,
        Err(error) => return check.found(format!("balancer {number} does not respond: {error}")),
    };
    let [primary] = primaries else {
        return check.found(format!("expected one primary at the end of the run, found {primaries:?}"));
    };
    if status.primary != Some(name(*primary)) {
        let reason = status.no_primary.unwrap_or_default();
        check.found(format!(
            "balancer {number} routes writes to {:?} ({reason}) and not to db-{primary}",
            status.primary
        ));
    }
    let readers = status.nodes.iter().filter(|node| node.report.reads).count();
    if readers != NODES - 1 {
        check.found(format!("balancer {number} routes reads to {readers} nodes: {:?}", status.nodes));
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    reached: u64,
    refused: u64,
    ended: u64,
}

/// A writer: it connects, learns which node it reached, stays for a while, and connects again.
async fn write(network: SimNetwork, balancer: usize, pause_ms: u64, check: BalancerCheck, counts: Arc<Mutex<Counts>>) {
    let address = SocketAddr::new(Host(FIRST_BALANCER + balancer as u16).ip(), RW_PORT);
    let count = |what: fn(&mut Counts)| what(&mut counts.lock().unwrap_or_else(PoisonError::into_inner));
    let mut round = 0_u64;
    loop {
        round += 1;
        sleep(Duration::from_millis(pause_ms)).await;
        let seen = check.newest(balancer);
        let Ok(mut stream) = network.tcp_connect(address).await else { continue };
        let Some(epoch) = greeting(&mut stream).await else {
            count(|counts| counts.refused += 1);
            continue;
        };
        count(|counts| counts.reached += 1);
        check.reached(balancer, seen, epoch);
        // Every third connection stays open for a long time, so that failovers happen while connections are open.
        let stay = if round.is_multiple_of(3) { 9_000 } else { 50 };
        tokio::select! {
            biased;
            () = poll_fn(|context| stream.write.poll_closed(context)) => count(|counts| counts.ended += 1),
            () = sleep(Duration::from_millis(stay)) => {}
        }
    }
}

/// Reads the epoch of the node that was reached. Returns `None` if the balancer rejected the connection.
async fn greeting(stream: &mut TcpStream) -> Option<u64> {
    let mut bytes = [0; 8];
    let mut length = 0;
    while length < bytes.len() {
        match stream.read.try_read(&mut bytes[length..]) {
            Ok(0) => return None,
            Ok(count) => length += count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                poll_fn(|context| stream.read.poll_readable(context)).await.ok()?;
            }
            Err(_) => return None,
        }
    }
    // A refusal is an error packet, whose fifth byte is 255.
    (bytes[4] != 0xff).then(|| u64::from_be_bytes(bytes))
}
