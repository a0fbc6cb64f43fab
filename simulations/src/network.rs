//! The simulated network: hosts with addresses, the conditions of the paths between them, and UDP and TCP sockets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{sync::Notify, time::Instant};

mod address;
mod binding;
mod condition;
mod host;
mod mtu;
mod processor;
pub mod tcp;
pub mod udp;
mod workers;

pub use self::{address::Host, condition::PathCondition, host::SimNetwork, processor::Processor};
use self::{
    binding::{Bound, bound},
    mtu::PathMtus,
    processor::{Processes, Work},
};

/// Ephemeral ports are allocated above this number.
const FREE_PORTS_ABOVE: u16 = 40_000;

/// A batch of equal-sized datagram segments in flight, which were sent in one call.
pub(crate) struct Packet {
    from: SocketAddr,
    to: SocketAddr,
    bytes: Vec<u8>,
    stride: usize,
}

/// Something that is scheduled to arrive.
enum InFlight {
    Datagrams(Packet),
    /// The ICMP error for a packet that was sent to a closed port.
    Refused {
        sender: SocketAddr,
        quoted: Vec<u8>,
    },
    /// Bytes of a TCP connection, which are kept in its pipe.
    Bytes {
        path: (Host, Host),
        pipe: tcp::WeakPipe,
    },
    /// The busy CPUs process their next time slice.
    Tick,
}

pub(crate) struct Inner {
    rng: StdRng,
    default: PathCondition,
    /// Per-path MTUs, which override the default and are not reset when faults end.
    mtus: Option<PathMtus>,
    conditions: BTreeMap<(Host, Host), PathCondition>,
    path_free_at: BTreeMap<(Host, Host), Instant>,
    /// Like `path_free_at`, for TCP. TCP gets its own bandwidth, because real senders back off before they starve other
    /// traffic.
    tcp_free_at: BTreeMap<(Host, Host), Instant>,
    paused_until: BTreeMap<Host, Instant>,
    processes: Processes,
    incarnations: BTreeMap<Host, u64>,
    /// How many workers have exited on each host.
    workers_ended: BTreeMap<Host, u64>,
    in_flight: BTreeMap<(Instant, u64), InFlight>,
    sent: u64,
    /// When the delivery task wakes up next.
    wakes_at: Option<Instant>,
    udp: BTreeMap<SocketAddr, Bound<udp::Port>>,
    tcp: BTreeMap<SocketAddr, Bound<tcp::AcceptQueue>>,
    pipes: BTreeMap<Host, Vec<tcp::WeakPipe>>,
    next_port: BTreeMap<Host, u16>,
    names: BTreeMap<String, Vec<IpAddr>>,
    /// The hosts whose resolver fails every lookup.
    without_resolver: BTreeSet<Host>,
    observer: Option<Observer>,
    filter: Option<PacketFilter>,
    pub(crate) tap: Option<tcp::Tap>,
}

/// Observes every datagram that is sent: its addresses, its length and whether it was lost.
pub type Observer = Box<dyn FnMut(Instant, SocketAddr, SocketAddr, usize, bool) + Send>;

/// One datagram, as an attacker who controls a host or a path sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// The source address, which may be forged.
    pub from: SocketAddr,
    /// The destination address.
    pub to: SocketAddr,
    /// The UDP payload.
    pub bytes: Vec<u8>,
    /// How much later than usual it arrives.
    pub late: Duration,
}

/// Decides what happens to a datagram: it may be passed on unchanged, altered, late, elsewhere, several times or not at
/// all.
pub type PacketFilter = Box<dyn FnMut(Datagram) -> Vec<Datagram> + Send>;

/// The simulated network. Clones share their state.
#[derive(Clone)]
pub struct VirtualNetwork {
    inner: Arc<Mutex<Inner>>,
    posted: Arc<Notify>,
}

impl fmt::Debug for VirtualNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VirtualNetwork")
    }
}

impl VirtualNetwork {
    /// A network whose randomness comes from `seed`. [`VirtualNetwork::run`] must be polled for anything to arrive.
    #[must_use]
    pub fn new(seed: u64, default: PathCondition) -> Self {
        let inner = Inner {
            rng: StdRng::seed_from_u64(seed),
            default,
            mtus: None,
            conditions: BTreeMap::new(),
            path_free_at: BTreeMap::new(),
            tcp_free_at: BTreeMap::new(),
            paused_until: BTreeMap::new(),
            processes: Processes::new(seed),
            incarnations: BTreeMap::new(),
            workers_ended: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sent: 0,
            wakes_at: None,
            udp: BTreeMap::new(),
            tcp: BTreeMap::new(),
            pipes: BTreeMap::new(),
            next_port: BTreeMap::new(),
            names: BTreeMap::new(),
            without_resolver: BTreeSet::new(),
            observer: None,
            filter: None,
            tap: None,
        };
        Self { inner: Arc::new(Mutex::new(inner)), posted: Arc::new(Notify::new()) }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows every datagram to `observer`.
    pub fn observe(&self, observer: Observer) {
        self.lock().observer = Some(observer);
    }

    /// Sets or clears a filter for every datagram. The filter's output is still subject to the path's conditions.
    pub fn tamper(&self, filter: Option<PacketFilter>) {
        self.lock().filter = filter;
    }

    /// Injects a datagram with an arbitrary source address, without a socket.
    pub fn inject(&self, datagram: Datagram) {
        let mut inner = self.lock();
        inner.carry(datagram);
        drop(inner);
        self.posted.notify_one();
    }

    /// Gives a host a name that hosts can resolve.
    pub fn name(&self, name: &str, host: Host) {
        self.name_addresses(name, &[host.ip()]);
    }

    /// Makes a name resolve to these addresses, in this order.
    pub fn name_addresses(&self, name: &str, addresses: &[IpAddr]) {
        self.lock().names.insert(name.to_owned(), addresses.to_vec());
    }

    /// Sets whether every name lookup on a host fails.
    pub fn fail_resolver(&self, host: Host, fails: bool) {
        let hosts = &mut self.lock().without_resolver;
        if fails {
            hosts.insert(host);
        } else {
            hosts.remove(&host);
        }
    }

    /// Sets the condition from one host to another, in this direction only.
    pub fn set(&self, from: Host, to: Host, condition: PathCondition) {
        self.lock().conditions.insert((from, to), condition);
    }

    /// The condition from one host to another.
    #[must_use]
    pub fn condition(&self, from: Host, to: Host) -> PathCondition {
        self.lock().condition(from, to)
    }

    /// Gives each direction of each path an MTU of its own.
    pub(crate) fn draw_mtus(&self, seed: u64) {
        self.lock().mtus = Some(PathMtus::draw(seed));
    }

    /// Resets every condition to the default.
    pub fn heal(&self) {
        self.lock().conditions.clear();
    }

    /// Holds all packets from and to the host until `end`, as after a SIGSTOP.
    pub fn pause_until(&self, host: Host, end: Instant) {
        self.lock().paused_until.insert(host, end);
    }

    /// Starts a new incarnation of the host and returns its network port. Sockets of earlier incarnations fail from now
    /// on.
    #[must_use]
    pub fn boot(&self, host: Host) -> SimNetwork {
        let incarnation = self.fence(host);
        SimNetwork { fabric: self.clone(), host, incarnation, worker: None }
    }

    /// Crashes the host: its sockets fail, and its connections are reset.
    pub fn crash(&self, host: Host) {
        self.fence(host);
    }

    fn fence(&self, host: Host) -> u64 {
        let mut inner = self.lock();
        let incarnation = inner.incarnations.entry(host).or_default();
        *incarnation += 1;
        let incarnation = *incarnation;
        let ours = |address: &SocketAddr| Host::of(address.ip()) == Some(host);
        let ports: Vec<SocketAddr> = inner.udp.keys().filter(|address| ours(address)).copied().collect();
        let wakers: Vec<_> = ports
            .iter()
            .filter_map(|address| inner.udp.remove(address))
            .filter_map(|port| port.socket.close())
            .collect();
        let listeners: Vec<_> = inner.tcp.extract_if(.., |address, _| ours(address)).collect();
        let pipes = inner.pipes.remove(&host).unwrap_or_default();
        drop(inner);
        // The connections in their backlogs take the lock when they close.
        drop(listeners);
        for pipe in pipes {
            pipe.reset();
        }
        for waker in wakers {
            waker.wake();
        }
        incarnation
    }

    /// Delivers packets for as long as it is polled.
    pub async fn run(self) {
        loop {
            let next = {
                let mut inner = self.lock();
                inner.wakes_at = inner.in_flight.keys().next().map(|(due, _)| *due);
                inner.wakes_at
            };
            tokio::select! {
                biased;
                () = self.posted.notified() => {}
                () = sleep_until(next) => self.deliver(),
            }
        }
    }

    /// Returns the arrival time of TCP bytes that are sent now.
    pub(crate) fn arrival(&self, from: Host, to: Host, bytes: usize) -> Instant {
        let condition = self.condition(from, to);
        let now = Instant::now();
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(condition.bytes_per_second) else {
            return now + condition.delay;
        };
        let mut inner = self.lock();
        let free_at = inner.tcp_free_at.entry((from, to)).or_insert(now);
        *free_at = now.max(*free_at) + Duration::from_nanos(nanos);
        *free_at + condition.delay
    }

    /// Schedules a wake-up for a pipe's reader at `due`.
    pub(crate) fn wake_reader(&self, due: Instant, path: (Host, Host), pipe: tcp::WeakPipe) {
        self.lock().put(due, InFlight::Bytes { path, pipe });
        self.posted.notify_one();
    }

    fn deliver(&self) {
        let now = Instant::now();
        let mut wakers = Vec::new();
        let mut arrived = Vec::new();
        let mut done = Vec::new();
        let mut inner = self.lock();
        while let Some(entry) = inner.in_flight.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let held = |inner: &Inner, host| inner.paused_until.get(&host).copied().filter(|end| *end > now);
            match entry.remove() {
                InFlight::Bytes { path, pipe } => {
                    let again = inner.condition(path.0, path.1).cut.then(|| now + tcp::RETRANSMIT_AFTER);
                    match again.or_else(|| held(&inner, path.1)) {
                        Some(later) => inner.put(later, InFlight::Bytes { path, pipe }),
                        None => done.extend(inner.schedule(path.1, Work::Bytes(pipe, now))),
                    }
                }
                InFlight::Datagrams(parcel) => {
                    let host = Host::of(parcel.to.ip());
                    if let Some(end) = host.and_then(|host| held(&inner, host)) {
                        inner.put(end, InFlight::Datagrams(parcel));
                    } else if let Some(host) = host.filter(|_| bound(&mut inner.udp, parcel.to).is_some()) {
                        done.extend(inner.schedule(host, Work::Datagrams(parcel)));
                    } else {
                        inner.refuse(now, parcel);
                    }
                }
                InFlight::Refused { sender, quoted } => {
                    wakers.extend(bound(&mut inner.udp, sender).and_then(|port| port.refuse(quoted)));
                }
                InFlight::Tick => done.extend(inner.tick(now)),
            }
            for work in done.drain(..) {
                match work {
                    Work::Datagrams(parcel) => {
                        wakers.extend(bound(&mut inner.udp, parcel.to).and_then(|port| port.receive(parcel)));
                    }
                    Work::Bytes(pipe, by) => arrived.push((pipe, by)),
                    Work::Timers(timers) => drop(timers),
                }
            }
        }
        drop(inner);
        for (pipe, by) in arrived {
            pipe.arrive(by);
        }
        for waker in wakers {
            waker.wake();
        }
    }
}

async fn sleep_until(next: Option<Instant>) {
    match next {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

impl Inner {
    fn condition(&self, from: Host, to: Host) -> PathCondition {
        self.conditions.get(&(from, to)).copied().unwrap_or(if from == to {
            PathCondition { delay: Duration::ZERO, jitter: Duration::ZERO, ..PathCondition::default() }
        } else if let Some(mtus) = &self.mtus {
            PathCondition { payload_bytes_max: mtus.payload_bytes_max(from, to), ..self.default }
        } else {
            self.default
        })
    }

    fn put(&mut self, due: Instant, what: InFlight) {
        self.sent += 1;
        self.in_flight.insert((due, self.sent), what);
    }

    /// Sends an ICMP port unreachable error to the sender, if the path allows it.
    fn refuse(&mut self, now: Instant, parcel: Packet) {
        let (Some(source), Some(target)) = (Host::of(parcel.from.ip()), Host::of(parcel.to.ip())) else { return };
        let back = self.condition(target, source);
        if back.icmp && !back.cut {
            self.put(now + back.delay, InFlight::Refused { sender: parcel.from, quoted: parcel.bytes });
        }
    }

    /// Sends a single datagram, subject to the conditions of its path.
    fn carry(&mut self, datagram: Datagram) {
        let Datagram { from, to, bytes, late } = datagram;
        let (Some(source), Some(target)) = (Host::of(from.ip()), Host::of(to.ip())) else { return };
        let condition = self.condition(source, target);
        let dropped = condition.drops(bytes.len());
        let lost = dropped || (condition.loss > 0.0 && self.rng.random_bool(condition.loss));
        if !lost {
            let stride = bytes.len().max(1);
            self.dispatch(Instant::now() + late, &condition, (source, target), from, to, &bytes, stride);
        }
    }

    /// Sends a batch of equal-sized segments. Those that are not lost travel together. Returns whether the delivery
    /// task must wake up earlier than planned.
    fn send(&mut self, from: SocketAddr, to: SocketAddr, contents: &[u8], stride: usize) -> bool {
        if let Some(mut filter) = self.filter.take() {
            for segment in contents.chunks(stride) {
                let datagram = Datagram { from, to, bytes: segment.to_vec(), late: Duration::ZERO };
                for changed in filter(datagram) {
                    self.carry(changed);
                }
            }
            self.filter = Some(filter);
            return true;
        }
        let (Some(source), Some(target)) = (Host::of(from.ip()), Host::of(to.ip())) else { return false };
        let condition = self.condition(source, target);
        let now = Instant::now();
        let begin = self.paused_until.get(&source).copied().filter(|end| *end > now).unwrap_or(now);
        let mut survivors: Vec<u8> = Vec::with_capacity(contents.len());
        for segment in contents.chunks(stride) {
            let dropped = condition.drops(segment.len());
            let lost = dropped || (condition.loss > 0.0 && self.rng.random_bool(condition.loss));
            if let Some(observer) = &mut self.observer {
                observer(now, from, to, segment.len(), lost);
            }
            if lost {
                // Only the last segment of a buffer may be short, so a buffer ends where one is missing.
                self.dispatch(begin, &condition, (source, target), from, to, &survivors, stride);
                survivors.clear();
            } else {
                survivors.extend_from_slice(segment);
            }
        }
        self.dispatch(begin, &condition, (source, target), from, to, &survivors, stride);
        let first = self.in_flight.keys().next().map(|(due, _)| *due);
        first.is_some_and(|first| self.wakes_at.is_none_or(|wakes| first < wakes))
    }

    #[expect(clippy::too_many_arguments, reason = "the pieces of one packet, used once")]
    fn dispatch(
        &mut self,
        begin: Instant,
        condition: &PathCondition,
        path: (Host, Host),
        from: SocketAddr,
        to: SocketAddr,
        bytes: &[u8],
        stride: usize,
    ) {
        if bytes.is_empty() {
            return;
        }
        let mut leaves = begin;
        let nanos = (bytes.len() as u64 * 1_000_000_000).checked_div(condition.bytes_per_second);
        if let Some(nanos) = nanos {
            let path = if condition.is_uplink { (path.0, path.0) } else { path };
            let free_at = self.path_free_at.get(&path).copied().unwrap_or(begin).max(begin);
            if free_at.duration_since(begin) > condition.queue_delay_max {
                return;
            }
            leaves = free_at + Duration::from_nanos(nanos);
            self.path_free_at.insert(path, leaves);
        }
        let copies = if condition.duplicate > 0.0 && self.rng.random_bool(condition.duplicate) { 2 } else { 1 };
        for _ in 0..copies {
            let jitter_us = condition.jitter.as_micros() as u64;
            let extra = if jitter_us == 0 { 0 } else { self.rng.random_range(0..=jitter_us) };
            let due = leaves + condition.delay + Duration::from_micros(extra);
            self.put(due, InFlight::Datagrams(Packet { from, to, bytes: bytes.to_vec(), stride }));
        }
    }

    fn free_port(&mut self, host: Host) -> u16 {
        let next = self.next_port.entry(host).or_insert(FREE_PORTS_ABOVE);
        *next = if *next == u16::MAX { FREE_PORTS_ABOVE + 1 } else { *next + 1 };
        *next
    }
}
