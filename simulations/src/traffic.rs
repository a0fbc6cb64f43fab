//! Simulated applications, which open, half-close and reset flows at both ends. Each byte is determined by its
//! position, so the receiver can verify it.
//!
//! - [`flow`]: the plan and state of one flow
//! - `ends`: the two ends, which write, read and verify

pub mod flow;

mod ends;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_transport::network::Network;
use rand::{SeedableRng, rngs::StdRng};
use tokio::{sync::Notify, task::AbortHandle, time::Instant};

use self::flow::{Ending, Flow, Plan};
use crate::{event_log::EventLog, network::SimNetwork, world::host};

/// A link in the simulation, with its consumer and target.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The link's name.
    pub name: &'static str,
    /// The consumer's host.
    pub consumer: usize,
    /// The target's host.
    pub target: usize,
    /// The consumer's port.
    pub listen: u16,
    /// The target's port.
    pub port: u16,
}

/// The links of every run. Each kind of host is an end, and two links join the same nodes in opposite directions.
pub const ROUTES: [Route; 5] = [
    Route { name: "sql", consumer: 4, target: 0, listen: 5_000, port: 6_000 },
    Route { name: "web", consumer: 4, target: 3, listen: 5_001, port: 6_001 },
    Route { name: "logs", consumer: 1, target: 4, listen: 5_002, port: 6_002 },
    Route { name: "mail", consumer: 3, target: 2, listen: 5_003, port: 6_003 },
    Route { name: "back", consumer: 3, target: 4, listen: 5_004, port: 6_004 },
];

/// How long an application waits before it connects again.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// One in this many seeds has readers that pause for minutes. Those runs last twice as long.
const LATE_READERS_EVERY: u64 = 4;

/// One in this many seeds has a slow subscriber on one link. The number is odd, so that it hits both kinds of host.
const SLOW_READERS_EVERY: u64 = 3;

struct Shared {
    seed: u64,
    log: EventLog,
    slots: usize,
    flows: Mutex<BTreeMap<u64, Arc<Flow>>>,
    opened: AtomicU64,
    stopping: AtomicBool,
    stopped: Notify,
}

/// The applications of a run.
pub struct Traffic {
    shared: Arc<Shared>,
    tasks: BTreeMap<usize, Vec<AbortHandle>>,
    /// The hosts that have been up at least once.
    begun: BTreeSet<usize>,
    /// The link of a slow subscriber that has not begun yet.
    slow_route: Option<Route>,
}

fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Traffic {
    /// Creates applications that keep `slots` flows open. They run on the hosts passed to [`Traffic::host_up`].
    #[must_use]
    pub fn new(seed: u64, slots: usize, log: EventLog) -> Self {
        let shared = Shared {
            seed,
            log,
            slots,
            flows: Mutex::default(),
            opened: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            stopped: Notify::new(),
        };
        Self { shared: Arc::new(shared), tasks: BTreeMap::new(), begun: BTreeSet::new(), slow_route: None }
    }

    /// Adds a slow subscriber if the seed has one. It needs flow credit, because otherwise it would break the circuit.
    pub(crate) fn with_slow_reader(mut self, has_credit: bool) -> Self {
        let Shared { seed, slots, .. } = *self.shared;
        if has_credit && slots > 0 && seed.is_multiple_of(SLOW_READERS_EVERY) {
            self.slow_route = Some(ROUTES[seed as usize % ROUTES.len()]);
        }
        self
    }

    /// Starts the applications of a host that runs.
    pub fn host_up(&mut self, index: usize, network: &SimNetwork) {
        let is_first = self.begun.insert(index);
        let tasks = self.tasks.entry(index).or_default();
        for route in ROUTES.iter().filter(|route| route.target == index) {
            let address = SocketAddr::new(host(index).ip(), route.port);
            let listening = listen(Arc::clone(&self.shared), network.clone(), address);
            tasks.push(tokio::spawn(listening).abort_handle());
        }
        for slot in 0..self.shared.slots {
            let route = ROUTES[slot % ROUTES.len()];
            if route.consumer == index {
                let using = use_slot(Arc::clone(&self.shared), network.clone(), slot, route);
                tasks.push(tokio::spawn(using).abort_handle());
            }
        }
        if let Some(route) = self.slow_route.take_if(|route| route.consumer == index) {
            let shared = Arc::clone(&self.shared);
            let network = network.clone();
            let slot = shared.slots + ROUTES.len();
            tasks.push(tokio::spawn(async move { run_flow(&shared, &network, slot, route).await }).abort_handle());
        }
        if is_first && self.shared.slots > 0 && self.shared.seed % LATE_READERS_EVERY == LATE_READERS_EVERY - 1 {
            for (number, route) in ROUTES.into_iter().enumerate().filter(|(_, route)| route.consumer == index) {
                let shared = Arc::clone(&self.shared);
                let network = network.clone();
                let slot = shared.slots + number;
                tasks.push(tokio::spawn(async move { run_flow(&shared, &network, slot, route).await }).abort_handle());
            }
        }
    }

    /// Ends the applications of a host that is down, which breaks their flows.
    pub fn host_down(&mut self, index: usize) {
        for task in self.tasks.remove(&index).unwrap_or_default() {
            task.abort();
        }
        self.break_flows(index);
    }

    /// Marks a host's flows as broken when its node stops while its applications keep running.
    pub fn break_flows(&self, index: usize) {
        for flow in lock(&self.shared.flows).values() {
            if flow.route.consumer == index || flow.route.target == index {
                flow.with(|state| {
                    state.broken.get_or_insert_with(Instant::now);
                    if flow.route.consumer == index {
                        state.client_gone = true;
                    } else {
                        state.server_gone = true;
                    }
                });
            }
        }
    }

    /// Allows a host's flows to be reset. The applications at both ends keep running, and must see the reset.
    pub fn excuse_flows(&self, index: usize) {
        for flow in lock(&self.shared.flows).values() {
            if flow.route.consumer == index || flow.route.target == index {
                flow.with(|state| _ = state.broken.get_or_insert_with(Instant::now));
            }
        }
    }

    /// Ends every flow: each consumer closes its half.
    pub fn stop(&self) {
        self.shared.stopping.store(true, Ordering::SeqCst);
        self.shared.stopped.notify_waiters();
    }

    /// Returns when the last paused or slow reader resumes.
    pub(crate) fn pauses_end(&self) -> Option<Instant> {
        let end = |flow: &Arc<Flow>| match flow.plan.ending {
            Ending::ReadLate(_, pause) | Ending::ReadSlowly(_, pause) => Some(flow.began + pause),
            _ => None,
        };
        lock(&self.shared.flows).values().filter_map(end).max()
    }

    /// How many flows it keeps open.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.shared.slots
    }

    /// Every flow so far.
    #[must_use]
    pub fn flows(&self) -> Vec<Arc<Flow>> {
        lock(&self.shared.flows).values().cloned().collect()
    }
}

impl Shared {
    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Waits until `until`, or until the traffic stops.
    async fn wait(&self, until: Instant) {
        let stopped = self.stopped.notified();
        tokio::pin!(stopped);
        stopped.as_mut().enable();
        if self.is_stopping() {
            return;
        }
        tokio::select! {
            biased;
            () = stopped => {}
            () = tokio::time::sleep_until(until) => {}
        }
    }

    fn flow(&self, number: u64) -> Option<Arc<Flow>> {
        lock(&self.flows).get(&number).cloned()
    }
}

/// Keeps one flow open at all times, by opening a new flow whenever the previous one ends.
async fn use_slot(shared: Arc<Shared>, network: SimNetwork, slot: usize, route: Route) {
    while !shared.is_stopping() {
        run_flow(&shared, &network, slot, route).await;
        shared.wait(Instant::now() + RETRY_DELAY).await;
    }
}

/// Runs the consumer of one flow. The regular slots are followed by one slot per link for a pausing reader, and then a
/// slot for the slow reader.
async fn run_flow(shared: &Arc<Shared>, network: &SimNetwork, slot: usize, route: Route) {
    let address = SocketAddr::new(host(route.consumer).ip(), route.listen);
    let Ok(stream) = network.tcp_connect(address).await else { return };
    let number = shared.opened.fetch_add(1, Ordering::SeqCst) + 1;
    let rng = &mut StdRng::seed_from_u64(shared.seed ^ number.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    let plan = if slot < shared.slots {
        Plan::draw(slot, rng)
    } else if slot < shared.slots + ROUTES.len() {
        Plan::draw_late_reader(rng)
    } else {
        Plan::draw_slow_reader(rng)
    };
    let flow = Arc::new(Flow::new(number, slot, route, plan));
    lock(&shared.flows).insert(number, Arc::clone(&flow));
    shared.log.note(format_args!("flow {number} of {} opens: {}", route.name, flow.plan.ending.as_str()));
    ends::client(shared, &flow, stream).await;
    let [up, down] = flow.with(|state| state.got);
    shared.log.note(format_args!("flow {number} finished at its consumer: {up} bytes up, {down} bytes down"));
}

/// Accepts the connections of one target.
async fn listen(shared: Arc<Shared>, network: SimNetwork, address: SocketAddr) {
    let Ok(listener) = network.tcp_listen(address) else {
        return shared.log.note(format_args!("cannot listen on {address}"));
    };
    let mut serving = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = serving.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(stream) => { serving.spawn(ends::server(Arc::clone(&shared), stream)); }
                Err(_) => return,
            },
        }
    }
}
