//! The test harness, which runs all members on one thread with one paused clock and checks invariants at every step.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use postroad_cluster::{
    command::{Action, Command, Enrolment, IssuerRecord, Outcome},
    failure_domain::FailureDomain,
    id::{NodeId, PublicKeyBytes},
    limits::RAFT_APPEND_BYTES_MAX,
};
use postroad_core::{
    level::Level,
    time::{Clock, Entropy, MonotonicTime, Timer, WallTime},
};
use postroad_raft::{
    AppliedEntry, Consensus, Observer, Options, ProposeError, RaftStatus, RaftTransport, Reply, Retention, Timeouts,
    runtime,
};
use postroad_store::{Databases, WriteMode};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep, timeout};

use crate::disk::MemoryDisk;

pub(crate) const TIMING: Timeouts = Timeouts {
    heartbeat: Duration::from_millis(50),
    election_min: Duration::from_millis(200),
    election_max: Duration::from_millis(400),
};

/// The maximum time to wait for a condition, in virtual time.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn node(number: u64) -> NodeId {
    NodeId(number)
}

/// Runs `body` in a new simulation on its own thread.
#[expect(clippy::disallowed_methods, reason = "a seed's thread is the world, nothing else runs beside it")]
pub(crate) fn world<T, F>(seed: u64, body: impl FnOnce(World) -> F + Send + 'static) -> T
where
    F: Future<Output = T>,
    T: Send + 'static,
{
    let run = move || {
        runtime::seed(seed);
        let paused = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        paused.block_on(async { body(World::new(seed)).await })
    };
    std::thread::spawn(run).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

// ---- network

#[derive(Debug)]
struct Wire {
    generator: StdRng,
    loss: f64,
    cut: BTreeSet<(NodeId, NodeId)>,
    bytes_max: usize,
    messages: u64,
}

impl Wire {
    /// Returns the latency of a message, or `None` if the message is lost.
    fn delay(&mut self, from: NodeId, to: NodeId) -> Option<Duration> {
        self.messages += 1;
        let delay = Duration::from_micros(self.generator.random_range(500..4_000));
        let lost = self.generator.random_bool(self.loss) || self.cut.contains(&(from, to));
        (!lost).then_some(delay)
    }
}

#[derive(Default)]
struct Members(BTreeMap<NodeId, (u64, Consensus)>);

struct Shared {
    wire: Mutex<Wire>,
    members: Mutex<Members>,
    checks: Mutex<Checks>,
    begin: Instant,
}

struct Sender {
    from: NodeId,
    incarnation: u64,
    shared: Arc<Shared>,
}

impl Shared {
    fn member(&self, node: NodeId) -> Option<(u64, Consensus)> {
        lock(&self.members).0.get(&node).cloned()
    }

    fn is_alive(&self, node: NodeId, incarnation: u64) -> bool {
        self.member(node).is_some_and(|(alive, _)| alive == incarnation)
    }

    async fn carry(&self, from: NodeId, incarnation: u64, to: NodeId, message: Vec<u8>) -> Option<Vec<u8>> {
        let there = lock(&self.wire).delay(from, to)?;
        sleep(there).await;
        let (receiver, member) = self.member(to)?;
        let response = member.handle(from, message).await;
        drop(member);
        let back = lock(&self.wire).delay(to, from)?;
        sleep(back).await;
        (self.is_alive(from, incarnation) && self.is_alive(to, receiver)).then_some(response)
    }
}

impl RaftTransport for Sender {
    fn call(&self, to: NodeId, message: Vec<u8>, deadline: Duration) -> Reply {
        let shared = Arc::clone(&self.shared);
        let from = self.from;
        let incarnation = self.incarnation;
        let mut wire = lock(&shared.wire);
        wire.bytes_max = wire.bytes_max.max(message.len());
        drop(wire);
        Box::pin(async move {
            let response = async {
                match shared.carry(from, incarnation, to, message).await {
                    Some(response) => response,
                    None => std::future::pending().await,
                }
            };
            timeout(deadline, response).await.map_err(|_| format!("nothing came back from {to}"))
        })
    }
}

// ---- checks

/// Records what every member did, and every invariant violation.
#[derive(Default)]
struct Checks {
    entries: BTreeMap<u64, (u64, u64)>,
    states: BTreeMap<u64, u64>,
    leaders: BTreeMap<u64, NodeId>,
    installs: u64,
    violations: Vec<String>,
    trace: String,
}

struct Watcher(Arc<Shared>);

impl Checks {
    fn state(&mut self, node: NodeId, entry: &AppliedEntry) {
        let known = *self.states.entry(entry.index).or_insert(entry.state_hash);
        if known != entry.state_hash {
            self.violations.push(format!("{node} has another state after entry {}", entry.index));
        }
    }

    fn line(&mut self, at: Duration, line: &str) {
        writeln!(self.trace, "{at:?} {line}").expect("writing to a String cannot fail");
    }
}

impl Observer for Watcher {
    fn on_apply(&self, node: NodeId, entry: &AppliedEntry) {
        let mut checks = lock(&self.0.checks);
        let known = *checks.entries.entry(entry.index).or_insert((entry.term, entry.entry_hash));
        if known != (entry.term, entry.entry_hash) {
            checks.violations.push(format!("{node} has applied another entry {}", entry.index));
        }
        checks.state(node, entry);
        checks.line(self.0.begin.elapsed(), &format!("{node} applies {entry:?}"));
    }

    fn on_install(&self, node: NodeId, entry: &AppliedEntry) {
        let mut checks = lock(&self.0.checks);
        checks.installs += 1;
        checks.state(node, entry);
        checks.line(self.0.begin.elapsed(), &format!("{node} installs {entry:?}"));
    }

    fn on_leader(&self, node: NodeId, term: u64, leader: NodeId) {
        let mut checks = lock(&self.0.checks);
        let known = *checks.leaders.entry(term).or_insert(leader);
        if known != leader {
            checks.violations.push(format!("{node} sees {leader} lead term {term}, which {known} led"));
        }
        checks.line(self.0.begin.elapsed(), &format!("{node} sees {leader} lead {term}"));
    }
}

// ---- harness

#[derive(Debug)]
struct NoEntropy;

impl Entropy for NoEntropy {
    fn fill(&self, _bytes: &mut [u8]) {
        unreachable!("the simulation thread is seeded");
    }
}

/// The wall time on every member's clock.
pub(crate) const WALL: WallTime = WallTime(2_000_000);

#[derive(Debug)]
struct FixedClock;

impl Clock for FixedClock {
    fn now(&self) -> MonotonicTime {
        unreachable!("the group waits on the paused runtime")
    }

    fn wall(&self) -> WallTime {
        WALL
    }

    fn sleep_until(&self, _deadline: MonotonicTime) -> Timer {
        unreachable!("the group waits on the paused runtime")
    }
}

/// A Raft group with its simulated network and disks.
pub(crate) struct World {
    shared: Arc<Shared>,
    disks: BTreeMap<NodeId, MemoryDisk>,
    incarnations: BTreeMap<NodeId, u64>,
    pub(crate) retention: Retention,
    acknowledged: Vec<u64>,
    proposed: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let generator = StdRng::seed_from_u64(seed);
        let wire = Wire { generator, loss: 0.0, cut: BTreeSet::new(), bytes_max: 0, messages: 0 };
        let shared = Shared {
            wire: Mutex::new(wire),
            members: Mutex::default(),
            checks: Mutex::default(),
            begin: Instant::now(),
        };
        Self {
            shared: Arc::new(shared),
            disks: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            retention: Retention::default(),
            acknowledged: Vec::new(),
            proposed: 0,
        }
    }

    /// Creates a group of `count` voters with a leader.
    pub(crate) async fn group(mut self, count: u64) -> Self {
        self.start(node(1)).await;
        self.member(node(1)).init("n1:9443".to_owned()).await.unwrap();
        self.leader().await;
        self.propose(cluster_init()).await;
        for number in 2..=count {
            self.start(node(number)).await;
            self.join(node(number)).await;
        }
        self
    }

    /// Adds a running node as a learner and promotes it.
    pub(crate) async fn join(&self, node: NodeId) {
        let leader = self.leader().await;
        leader.add_learner(node, format!("{node}:9443")).await.unwrap();
        self.wait("the learner is promoted", async || leader.promote(node).await.is_ok()).await;
    }

    pub(crate) async fn start(&mut self, node: NodeId) {
        let disk = self.disks.entry(node).or_default().clone();
        let incarnation = self.incarnations.entry(node).or_default();
        *incarnation += 1;
        let incarnation = *incarnation;
        let Databases { log, state, .. } = Databases::open(&disk, WriteMode::Inline).unwrap();
        let member = Consensus::start(Options {
            reads: Level::NEWEST,
            me: node,
            log,
            state,
            transport: Arc::new(Sender { from: node, incarnation, shared: Arc::clone(&self.shared) }),
            entropy: Arc::new(NoEntropy),
            clock: Arc::new(FixedClock),
            observer: Some(Arc::new(Watcher(Arc::clone(&self.shared)))),
            timeouts: TIMING,
            retention: self.retention,
        })
        .await
        .unwrap();
        lock(&self.shared.members).0.insert(node, (incarnation, member));
    }

    /// Stops the node immediately. Unsynced writes are lost.
    pub(crate) async fn crash(&mut self, node: NodeId) {
        self.disks[&node].crash();
        let gone = lock(&self.shared.members).0.remove(&node);
        let (_, member) = gone.expect("the node is running");
        member.shutdown().await;
    }

    pub(crate) fn stall_disk(&self, node: NodeId) {
        self.disks[&node].stall();
    }

    /// Restarts the node with an empty disk, like a control node that had another role in the meantime.
    pub(crate) async fn forget(&mut self, node: NodeId) {
        self.crash(node).await;
        self.disks.remove(&node);
        self.start(node).await;
    }

    /// Drops the last handle of a member without shutting it down.
    pub(crate) fn abandon(&mut self, node: NodeId) {
        lock(&self.shared.members).0.remove(&node).expect("the node is running");
    }

    /// Whether tasks of a dropped member are still running.
    pub(crate) fn has_leftover_tasks(&self) -> bool {
        Arc::strong_count(&self.shared) > 1
    }

    pub(crate) async fn restart(&mut self, node: NodeId) {
        self.crash(node).await;
        self.start(node).await;
    }

    pub(crate) fn running(&self) -> Vec<NodeId> {
        lock(&self.shared.members).0.keys().copied().collect()
    }

    pub(crate) fn member(&self, node: NodeId) -> Consensus {
        self.shared.member(node).expect("the node is running").1
    }

    pub(crate) fn status(&self, node: NodeId) -> RaftStatus {
        self.member(node).status()
    }

    /// Blocks all messages between `one` and the other members.
    pub(crate) fn isolate(&self, one: NodeId) {
        for other in self.disks.keys().copied().filter(|other| *other != one) {
            lock(&self.shared.wire).cut.extend([(one, other), (other, one)]);
        }
    }

    /// Blocks messages from `from` to `to`. The other direction still works.
    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        lock(&self.shared.wire).cut.insert((from, to));
    }

    pub(crate) fn heal(&self) {
        lock(&self.shared.wire).cut.clear();
    }

    pub(crate) fn lose(&self, share: f64) {
        lock(&self.shared.wire).loss = share;
    }

    pub(crate) async fn wait(&self, what: &str, mut condition: impl AsyncFnMut() -> bool) {
        let begin = Instant::now();
        while !condition().await {
            let states: Vec<_> = self.running().into_iter().map(|node| self.status(node)).collect();
            assert!(begin.elapsed() < WAIT_TIMEOUT, "timed out waiting until {what}: {states:#?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the leader, confirmed by a quorum read.
    pub(crate) async fn leader(&self) -> Consensus {
        let mut found = None;
        self.wait("a leader is elected", async || {
            for node in self.running() {
                let member = self.member(node);
                if member.is_leader() && member.read_index().await.is_ok() {
                    found = Some(member);
                    return true;
                }
            }
            false
        })
        .await;
        found.expect("the wait succeeded")
    }

    /// Retries a proposal until it is acknowledged, like a client with an idempotent command.
    pub(crate) async fn propose(&mut self, action: Action) -> Outcome {
        let begin = Instant::now();
        loop {
            self.proposed += 1;
            let at = WallTime(1_000_000 + self.proposed);
            let command = Command { at, proposer: node(1), expected: None, action: action.clone() };
            let leader = self.leader().await;
            match leader.propose(command).await {
                Ok((index, outcome)) => {
                    self.acknowledged.push(index);
                    return outcome;
                }
                Err(ProposeError::NotLeader { .. } | ProposeError::Unknown { .. } | ProposeError::Stopped { .. }) => {}
                Err(error) => panic!("{error}"),
            }
            assert!(begin.elapsed() < WAIT_TIMEOUT, "timed out waiting for an acknowledgement");
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn propose_some(&mut self, count: usize) {
        for _ in 0..count {
            self.propose(Action::PolicyLeaseRenew).await;
        }
    }

    /// Asserts that every running member has all acknowledged entries and that no invariant was violated.
    pub(crate) async fn check(&self) {
        let last = self.acknowledged.last().copied().unwrap_or_default();
        self.wait("all members have caught up", async || {
            self.running().into_iter().all(|node| self.status(node).applied >= Some(last))
        })
        .await;
        let checks = lock(&self.shared.checks);
        assert_eq!(checks.violations, Vec::<String>::new());
        for index in &self.acknowledged {
            assert!(checks.entries.contains_key(index), "entry {index} was acknowledged and never applied");
        }
        drop(checks);
        let bytes_max = lock(&self.shared.wire).bytes_max;
        assert!(bytes_max < 2 * RAFT_APPEND_BYTES_MAX, "a message of {bytes_max} bytes");
    }

    pub(crate) fn contradictions(&self) -> Vec<String> {
        lock(&self.shared.checks).violations.clone()
    }

    pub(crate) fn installs(&self) -> u64 {
        lock(&self.shared.checks).installs
    }

    pub(crate) fn trace(&self) -> String {
        let messages = lock(&self.shared.wire).messages;
        format!("{}{messages} messages", lock(&self.shared.checks).trace)
    }
}

fn cluster_init() -> Action {
    let key = |byte| -> PublicKeyBytes { [byte; 32] };
    let advertised = Some("192.0.2.1:9443".to_owned());
    let first = Enrolment { name: "n1".parse().unwrap(), public: key(1), advertised, domain: FailureDomain::default() };
    let issuer = IssuerRecord { certificate: vec![1; 300], snapshot_key: key(2), snapshot_key_signature: vec![3; 64] };
    Action::ClusterInit {
        cluster: "harbour".parse().unwrap(),
        authority: vec![1; 300],
        first,
        issuer,
        level: Level::NEWEST,
    }
}
