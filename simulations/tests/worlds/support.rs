//! Shared test helpers: a fleet with one link, flows over that link, and the status of its nodes.

use std::{
    future::{Future, poll_fn},
    io::{self, IoSlice},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use postroad_actors::{
    control::status::leader_facts,
    problem::ProblemAges,
    relays::status::Circuit,
    start::NodeHandle,
    status::{Status, status},
};
use postroad_cluster::{
    id::{NodeId, Role},
    relays::{peer::Peer, service::Relay, session::Session, wire::session::NodeResponse},
};
use postroad_runtime::inspect::ROWS_SECONDS;
use postroad_simulations::{
    network::PathCondition,
    world::{HostPlan, World},
};
use postroad_transport::network::{Network, TcpListener, TcpRead, TcpStream, TcpWrite};
use tokio::time::Instant;

/// The host of the first control node and its local relay.
pub(crate) const AMS: usize = 0;

/// The consumers' port of the link.
pub(crate) const NEAR_PORT: u16 = 5432;

/// The target's port of the link.
pub(crate) const FAR_PORT: u16 = 6432;

/// The period of a flow's content. It is prime, so that lost, duplicated or reordered data cannot match by accident.
const PERIOD: usize = 65_521;

/// The size of one write or read.
const CHUNK: usize = 32 << 10;

/// Runs a test case on its own thread, because the Raft group's runtime is thread-local.
pub(crate) fn run<T: Send + 'static, F: Future<Output = T>>(case: impl FnOnce() -> F + Send + 'static) -> T {
    let world = std::thread::spawn(|| {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let builder = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        builder.unwrap().block_on(case())
    });
    world.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// A cluster of one control node with its local relay, some more relays, and a link from `web` to `db`.
pub(crate) struct Fleet {
    pub(crate) world: World,
    pub(crate) relays: Vec<usize>,
    pub(crate) web: usize,
    pub(crate) db: usize,
    target: Arc<dyn TcpListener>,
    seen: ProblemAges,
    flows: u64,
}

/// Both ends of an application's connection through the link.
pub(crate) struct Flow {
    pub(crate) near: TcpStream,
    pub(crate) far: TcpStream,
    pub(crate) number: u64,
}

/// How one direction of a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    File,
    Reset,
}

/// Waits in virtual time until a condition holds, and returns how long that took.
pub(crate) async fn until(what: &str, limit: Duration, mut is: impl FnMut() -> bool) -> Duration {
    let began = Instant::now();
    while !is() {
        assert!(began.elapsed() < limit, "timed out after {limit:?}: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    began.elapsed()
}

/// Like [`until`], but polls less often. Use it for expensive checks, such as a full status, that may be slightly late.
pub(crate) async fn until_slowly(what: &str, limit: Duration, mut is: impl FnMut() -> bool) -> Duration {
    let began = Instant::now();
    while !is() {
        assert!(began.elapsed() < limit, "timed out after {limit:?}: {what}");
        tokio::time::sleep(ms(250)).await;
    }
    began.elapsed()
}

/// The number of cases or rounds that a slow test runs: `all` if `POSTROAD_ALL_CASES` is set, and `few` otherwise.
pub(crate) fn cases(few: usize, all: usize) -> usize {
    if std::env::var_os("POSTROAD_ALL_CASES").is_some() { all } else { few }
}

/// Awaits `work`, and panics if it takes longer than `limit` in virtual time.
pub(crate) async fn within<T>(what: &str, limit: Duration, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| panic!("timed out after {limit:?}: {what}"))
}

pub(crate) const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl Fleet {
    /// Creates a fleet with up to two additional relays, `fra` and `par`, and waits until every path is proven.
    pub(crate) async fn new(seed: u64, condition: PathCondition, relays: usize) -> Self {
        Self::prepared(seed, condition, relays, |_| {}).await
    }

    /// Like [`Self::new`], but calls `prepare` after the hosts are added and before any node starts.
    pub(crate) async fn prepared(seed: u64, condition: PathCondition, relays: usize, prepare: fn(&mut World)) -> Self {
        let mut world = World::new(seed, condition, None);
        world.add(HostPlan { name: "ams", role: Role::Control });
        let more = ["fra", "par"].into_iter().take(relays);
        let mut all = vec![AMS];
        all.extend(more.map(|name| world.add(HostPlan { name, role: Role::Relay })));
        let web = world.add(HostPlan { name: "web", role: Role::Node });
        let db = world.add(HostPlan { name: "db", role: Role::Node });
        prepare(&mut world);
        world.init_cluster(AMS).await.unwrap();
        for index in 1..world.hosts.len() {
            world.join(index).await.unwrap();
        }
        world.link("sql", &[web], NEAR_PORT, db, FAR_PORT).await.unwrap();
        let target = listen(&world, db, FAR_PORT);
        let fleet = Self { world, relays: all, web, db, target, seen: ProblemAges::default(), flows: 0 };
        fleet.settled().await;
        fleet
    }

    pub(crate) fn node(&self, index: usize) -> &NodeHandle {
        self.world.hosts[index].node.as_ref().expect("the node runs")
    }

    pub(crate) fn id(&self, index: usize) -> NodeId {
        self.world.hosts[index].id.expect("the node has joined")
    }

    /// What `postroad status` shows on that host.
    pub(crate) fn status(&self, index: usize) -> Status {
        let node = self.node(index);
        let rows = node.registry().rows(ROWS_SECONDS);
        status(node.components(), None, &rows, &self.seen)
    }

    /// What `postroad status` shows on the control node, including the nodes' reports.
    pub(crate) fn fleet_status(&self) -> Status {
        let node = self.node(AMS);
        let facts = leader_facts(node.control(), &self.seen);
        let rows = node.registry().rows(ROWS_SECONDS);
        status(node.components(), facts, &rows, &self.seen)
    }

    /// The circuits between the link's two nodes, as one of them sees them.
    pub(crate) fn circuits(&self, index: usize) -> Vec<Circuit> {
        let peer = self.id(if index == self.db { self.web } else { self.db });
        self.status(index).circuits.into_iter().filter(|circuit| circuit.peer == peer).collect()
    }

    /// The circuit that carries the newest flow, or else the first circuit, as one of the two nodes sees it.
    pub(crate) fn circuit_at(&self, index: usize) -> Option<Circuit> {
        let web = self.node(self.web).relays();
        let db = self.id(self.db);
        let newest = web.flows.views().into_iter().rev().filter(|flow| flow.peer == db).find_map(|flow| flow.circuit);
        let circuits = self.circuits(index);
        let carries = |circuit: &&Circuit| newest.is_some_and(|newest| newest.circuit.0 == circuit.circuit);
        circuits.iter().find(carries).or_else(|| circuits.first()).cloned()
    }

    /// The result of [`Self::circuit_at`] for `web`.
    pub(crate) fn circuit(&self) -> Option<Circuit> {
        self.circuit_at(self.web)
    }

    /// The state of the link's node pair at the end that dials.
    pub(crate) fn pair(&self) -> Option<Arc<Peer>> {
        let web = self.id(self.web);
        let db = self.id(self.db);
        let dials = if web < db { self.web } else { self.db };
        let path = format!("node/peers/peer-{}", web.max(db).0);
        Some(self.node(dials).registry().find::<Peer, ()>(&path)?.published()?.0)
    }

    /// The relays that the pair has chosen for its new connections.
    pub(crate) fn assigned_relays(&self) -> Vec<NodeId> {
        self.pair().map_or_default(|pair| pair.assigned_relays.clone())
    }

    /// The host of the relay that carries the newest flow.
    pub(crate) fn current_relay(&self) -> usize {
        let relay = self.circuit().and_then(|circuit| circuit.relay).expect("a relay carries the circuit");
        self.relays.iter().copied().find(|index| self.id(*index) == relay).expect("the relay is in the fleet")
    }

    /// Whether a host's session with a relay is established.
    pub(crate) fn session_is_up(&self, node: usize, relay: usize) -> bool {
        let relay = self.id(relay);
        self.status(node).sessions.iter().any(|session| session.relay == relay && session.up)
    }

    /// The session of a host with a relay.
    pub(crate) fn session(&self, node: usize, relay: usize) -> Arc<Session> {
        let path = format!("node/sessions/relay-{}", self.id(relay).0);
        let handle = self.node(node).registry().find::<Session, ()>(&path).expect("the session actor exists");
        handle.published().expect("the actor has published its state").0
    }

    /// The relay service of a host.
    pub(crate) fn service(&self, relay: usize) -> Arc<Relay> {
        let handle = self.node(relay).registry().find::<Relay, NodeResponse>("node/relay");
        handle.and_then(|handle| handle.published()).expect("the relay service has a state").0
    }

    fn is_settled(&self) -> bool {
        let running = self.relays.iter().filter(|relay| self.world.hosts[**relay].node.is_some()).count();
        let assigned = self.assigned_relays();
        let proven = |index: usize| {
            // A circuit that its dialler has abandoned may linger for a minute.
            let mut circuits = self.circuits(index);
            circuits.retain(|circuit| circuit.connected);
            let has_circuit = |relay: &NodeId| circuits.iter().any(|circuit| circuit.relay == Some(*relay));
            let candidates = |circuit: &Circuit| circuit.channels.iter().filter(|channel| channel.candidate).count();
            let all = circuits.iter().all(|circuit| candidates(circuit) == running);
            !assigned.is_empty() && assigned.iter().all(has_circuit) && all
        };
        let registered = self.status(self.db).links.first().map_or(0, |link| link.registered_at.len());
        let open = self.status(self.web).links.first().is_some_and(|link| link.listener.as_deref() == Some("open"));
        proven(self.web) && proven(self.db) && registered == running && open
    }

    /// Waits until the link is registered at every running relay, and each relay is a proven path.
    pub(crate) async fn settled(&self) {
        within("every relay is a proven path", seconds(40), async {
            // Poll less often, because the full status is more expensive than other checks.
            while !self.is_settled() {
                tokio::time::sleep(ms(100)).await;
            }
        })
        .await;
    }

    pub(crate) fn crash(&mut self, index: usize) {
        self.world.crash(index);
    }

    /// Starts a host from its disk. If it is the target's host, the target starts listening again.
    pub(crate) async fn start(&mut self, index: usize) {
        self.world.start(index).await.unwrap();
        if index == self.db {
            self.target = listen(&self.world, self.db, FAR_PORT);
        }
    }

    /// Stops listening on the target port.
    pub(crate) fn target_stops(&mut self) {
        self.target = listen(&self.world, self.db, FAR_PORT + 1);
    }

    /// Cuts one direction between two hosts, or restores it.
    pub(crate) fn cut(&self, from: usize, to: usize, cut: bool) {
        let from = self.world.hosts[from].host;
        let to = self.world.hosts[to].host;
        let condition = self.world.fabric.condition(from, to);
        self.world.fabric.set(from, to, PathCondition { cut, ..condition });
    }

    /// Makes all paths from and to a host drop datagrams larger than `payload_bytes_max`.
    pub(crate) fn narrow(&self, index: usize, payload_bytes_max: usize) {
        let host = self.world.hosts[index].host;
        for other in self.world.hosts.iter().map(|other| other.host).filter(|other| *other != host) {
            for (from, to) in [(host, other), (other, host)] {
                let condition = self.world.fabric.condition(from, to);
                self.world.fabric.set(from, to, PathCondition { payload_bytes_max, ..condition });
            }
        }
    }

    pub(crate) fn cut_both(&self, one: usize, other: usize, cut: bool) {
        self.cut(one, other, cut);
        self.cut(other, one, cut);
    }

    /// Connects an application on `web` to the link.
    pub(crate) async fn connect(&self, port: u16) -> TcpStream {
        let web = &self.world.hosts[self.web];
        web.applications.tcp_connect(SocketAddr::new(web.host.ip(), port)).await.expect("the link listens")
    }

    /// Opens a flow and verifies it in both directions.
    pub(crate) async fn open(&mut self) -> Flow {
        within("a new flow opens", seconds(2), self.open_any()).await
    }

    /// The target's listener.
    pub(crate) fn target(&self) -> Arc<dyn TcpListener> {
        Arc::clone(&self.target)
    }

    /// The next connection that the target gets.
    pub(crate) async fn accept(&self) -> TcpStream {
        self.target.accept().await.expect("the target listens")
    }

    async fn open_any(&mut self) -> Flow {
        self.flows += 1;
        let number = self.flows;
        let mut near = self.connect(NEAR_PORT).await;
        send(&mut *near.write, number, 0, 8).await.unwrap();
        loop {
            let mut far = self.target.accept().await.unwrap();
            // An earlier attempt may have reached the target before it was aborted.
            if receive(&mut *far.read, number, 0, 8).await.is_ok() {
                send(&mut *far.write, number, 0, 8).await.unwrap();
                receive(&mut *near.read, number, 0, 8).await.unwrap();
                return Flow { near, far, number };
            }
        }
    }
}

/// Listens on a port of a host, as an application there.
pub(crate) fn listen(world: &World, index: usize, port: u16) -> Arc<dyn TcpListener> {
    let host = &world.hosts[index];
    host.applications.tcp_listen(SocketAddr::new(host.host.ip(), port)).expect("the port is free")
}

impl Flow {
    /// Sends a message in each direction, and returns the round-trip time.
    pub(crate) async fn echo(&mut self) -> Duration {
        let began = Instant::now();
        let number = self.number;
        let (sent, got) =
            tokio::join!(send(&mut *self.near.write, number, 8, 100), receive(&mut *self.far.read, number, 8, 100));
        assert_eq!((sent.map_err(|error| error.kind()), got), (Ok(()), Ok(())));
        let (sent, got) =
            tokio::join!(send(&mut *self.far.write, number, 8, 100), receive(&mut *self.near.read, number, 8, 100));
        assert_eq!((sent.map_err(|error| error.kind()), got), (Ok(()), Ok(())));
        began.elapsed()
    }

    /// Echoes continuously for the given duration, and returns the slowest round trip.
    pub(crate) async fn busy(&mut self, for_: Duration) -> Duration {
        let began = Instant::now();
        let mut slowest = Duration::ZERO;
        while began.elapsed() < for_ {
            slowest = slowest.max(within("an echo comes back", seconds(20), self.echo()).await);
            tokio::time::sleep(ms(10)).await;
        }
        slowest
    }
}

/// Returns up to one chunk of a stream's content, starting at `offset`.
fn content(seed: u64, offset: usize, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let pattern = PATTERNS.with_borrow_mut(|patterns| {
        let cached = patterns.entry(seed).or_insert_with(|| {
            let next = || {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                state as u8
            };
            let once: Vec<u8> = std::iter::repeat_with(next).take(PERIOD).collect();
            // Extend the pattern, so that a chunk at any offset in the period is a contiguous slice.
            Arc::new([&once[..], &once[..CHUNK]].concat())
        });
        Arc::clone(cached)
    });
    pattern[offset % PERIOD..][..length.min(CHUNK)].to_vec()
}

thread_local! {
    static PATTERNS: std::cell::RefCell<std::collections::BTreeMap<u64, Arc<Vec<u8>>>> = std::cell::RefCell::default();
}

/// Writes one piece of a stream's content and returns how much was accepted.
pub(crate) async fn send_some(write: &mut dyn TcpWrite, seed: u64, offset: usize, length: usize) -> io::Result<usize> {
    let bytes = content(seed, offset, length);
    poll_fn(|context| write.poll_write(context, &[IoSlice::new(&bytes)])).await
}

/// Writes a stream's content.
pub(crate) async fn send(write: &mut dyn TcpWrite, seed: u64, offset: usize, length: usize) -> io::Result<()> {
    let mut sent = 0;
    while sent < length {
        sent += send_some(write, seed, offset + sent, length - sent).await?;
    }
    Ok(())
}

/// Writes until nothing has been accepted for a second, and returns the number of bytes written.
pub(crate) async fn fill(write: &mut dyn TcpWrite, seed: u64, offset: usize) -> usize {
    let mut sent = 0;
    while let Ok(taken) = tokio::time::timeout(seconds(1), send_some(write, seed, offset + sent, CHUNK)).await {
        sent += taken.expect("the connection is open");
    }
    sent
}

pub(crate) async fn shut(write: &mut dyn TcpWrite) {
    poll_fn(|context| write.poll_shutdown(context)).await.expect("the connection is open");
}

async fn read_some(read: &mut dyn TcpRead, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        poll_fn(|context| read.poll_readable(context)).await?;
        match read.try_read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            other => return other,
        }
    }
}

/// Reads a stream's content and compares every byte.
pub(crate) async fn receive(read: &mut dyn TcpRead, seed: u64, offset: usize, length: usize) -> Result<(), String> {
    let mut buffer = vec![0; CHUNK];
    let mut got = 0;
    while got < length {
        let chunk_length = (length - got).min(CHUNK);
        match read_some(read, &mut buffer[..chunk_length]).await {
            Ok(0) => return Err(format!("ended after {got} of {length} bytes")),
            Ok(more) => {
                if buffer[..more] != content(seed, offset + got, more)[..] {
                    return Err(format!("wrong bytes within {more} after {got} of {length}"));
                }
                got += more;
            }
            Err(error) => return Err(format!("{error} after {got} of {length} bytes")),
        }
    }
    Ok(())
}

/// Reads and verifies the available part of a stream's content, and returns its length.
pub(crate) async fn receive_some(read: &mut dyn TcpRead, seed: u64, offset: usize) -> Result<usize, String> {
    let mut buffer = vec![0; CHUNK];
    match read_some(read, &mut buffer).await {
        Ok(0) => Err(format!("ended at {offset}")),
        Ok(more) if buffer[..more] == content(seed, offset, more)[..] => Ok(more),
        Ok(more) => Err(format!("wrong bytes within {more} at {offset}")),
        Err(error) => Err(format!("{error} at {offset}")),
    }
}

/// One end sends its data and closes. The other end reads it, responds with 1 MiB and closes.
pub(crate) async fn half_close(mut flow: Flow, near_first: bool) {
    if !near_first {
        std::mem::swap(&mut flow.near, &mut flow.far);
    }
    send(&mut *flow.near.write, 3, 0, 100_000).await.unwrap();
    shut(&mut *flow.near.write).await;
    assert_eq!(receive(&mut *flow.far.read, 3, 0, 100_000).await, Ok(()));
    assert_eq!(within("end of file", seconds(1), ended(&mut *flow.far.read)).await, End::File);
    let response = async {
        send(&mut *flow.far.write, 4, 0, 1 << 20).await.unwrap();
        shut(&mut *flow.far.write).await;
    };
    let ((), got) = tokio::join!(response, receive(&mut *flow.near.read, 4, 0, 1 << 20));
    assert_eq!(got, Ok(()), "the other direction should be intact");
    assert_eq!(within("end of file", seconds(1), ended(&mut *flow.near.read)).await, End::File);
}

/// Waits for a connection to close without further data, and returns how it closed.
pub(crate) async fn ended(read: &mut dyn TcpRead) -> End {
    let mut buffer = [0; 64];
    match read_some(read, &mut buffer).await {
        Ok(0) => End::File,
        Ok(more) => panic!("received {more} unexpected bytes"),
        Err(error) => {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
            End::Reset
        }
    }
}
