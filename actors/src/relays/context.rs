//! Defines the state shared by a node's relay, link and circuit actors.

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use postroad_cluster::{
    id::{Generation, LinkId, NodeId, Version},
    limits::{FLOW_WAIT_DEFAULT_SECONDS, NEW_CONSUMER_TIMEOUT, SESSION_DISTANCE_STEP, SNAPSHOT_CHECK_INTERVAL},
    relays::{
        drain::{self, DrainNotice},
        grant::SignedGrant,
        target_health::TargetFailure,
        view::{LinkView, RelayView},
    },
    report::ListenFailure,
};
use postroad_core::{
    collect::Collect,
    level::Level,
    time::{Clock as _, MonotonicTime},
};
use postroad_runtime::locks::{lock, read, write};
use postroad_transport::{
    connection::{CloseCode, Connection},
    node_socket::NodeSocket,
    switch::Switch,
};
use tokio::sync::{Notify, mpsc};

use super::{
    admissions::AdmissionTable, circuits::Circuits, flow::Flows, grants::VerifiedGrants, lease_calls::LeaseCalls,
    notices::Notice, revocations::RevokedRoutes,
};
use crate::{
    context::{NodeContext, STOPPING_REASON},
    ports::sleep,
    relay_call::{RelayCaller, ResponseFuture},
};

/// The state shared by the relay, link and circuit actors.
pub struct RelaysContext {
    /// The state shared by all capabilities of the node.
    pub node: Arc<NodeContext>,
    /// The number of times the node has started.
    pub boots: u32,
    /// The outbound socket, for circuits.
    pub socket: Arc<NodeSocket>,
    /// The packet switch, on relays.
    pub switch: Option<Arc<Switch>>,
    /// Established circuits.
    pub circuits: Circuits,
    /// Open flows.
    pub flows: Flows,
    /// Admitted tunnels whose streams have not arrived yet.
    pub admissions: AdmissionTable,
    pub(super) verified_grants: Mutex<VerifiedGrants>,
    sessions: RwLock<BTreeMap<NodeId, RelaySession>>,
    link_ends: LinkEnds,
    served: Mutex<BTreeMap<u64, mpsc::Sender<Notice>>>,
    drains: RwLock<BTreeMap<NodeId, DrainNotice>>,
    pub(super) revoked: RevokedRoutes,
    applied: RwLock<BTreeMap<NodeId, Version>>,
    report_soon: Arc<Notify>,
    stopping: AtomicBool,
    last_generation: AtomicU32,
}

/// The state of this node's ends of links.
#[derive(Default)]
struct LinkEnds {
    endpoints: RwLock<BTreeMap<LinkId, (Generation, SignedGrant)>>,
    /// The links whose last attempt to listen has failed.
    listen_failures: Mutex<BTreeMap<LinkId, ListenFailure>>,
    /// Routes that this node knows to be revoked only because their target said so. Each has a deadline until which new
    /// connections wait for the next route.
    suspect_routes: Mutex<BTreeMap<LinkId, (Generation, MonotonicTime)>>,
}

impl fmt::Debug for RelaysContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RelaysContext({:?})", self.node)
    }
}

/// An established session with a relay.
#[derive(Clone, Debug)]
pub struct RelaySession {
    pub connection: Connection,
    pub address: SocketAddr,
    /// The last round-trip time of its pings, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The minimum round-trip time since the last sustained change. Jitter does not affect it.
    pub distance: Duration,
    pub(super) leases: Arc<LeaseCalls>,
    pub(super) began: MonotonicTime,
}

impl RelayCaller for RelaysContext {
    fn call(&self, relay: NodeId, request: Vec<u8>) -> ResponseFuture {
        let session = self.session(relay);
        let level = self.node.snapshot().map_or(Level::FIRST, |accepted| accepted.content.level);
        Box::pin(async move {
            let session = session.ok_or("there is no session with the relay")?;
            session.leases.ask(&session.connection, level, request).await
        })
    }

    fn call_batched(&self, relay: NodeId, request: Vec<u8>) -> ResponseFuture {
        let session = self.session(relay);
        let level = self.node.snapshot().map_or(Level::FIRST, |accepted| accepted.content.level);
        Box::pin(async move {
            let session = session.ok_or("there is no session with the relay")?;
            session.leases.call_batched(&session.connection, level, request).await
        })
    }
}

impl RelaysContext {
    /// Creates a context with no sessions or circuits. `boots` is the node's boot count. `report_soon` is notified when
    /// the next report should be sent early.
    pub(crate) fn new(
        node: Arc<NodeContext>,
        boots: u32,
        socket: Arc<NodeSocket>,
        switch: Option<Arc<Switch>>,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        // Load these before any actor starts, so that no tunnel on a revoked route is admitted in the meantime.
        let revoked = RevokedRoutes::load(&node);
        Arc::new(Self {
            node,
            boots,
            socket,
            switch,
            circuits: Circuits::default(),
            flows: Flows::default(),
            admissions: AdmissionTable::default(),
            verified_grants: Mutex::default(),
            sessions: RwLock::default(),
            link_ends: LinkEnds::default(),
            served: Mutex::default(),
            drains: RwLock::default(),
            revoked,
            applied: RwLock::default(),
            report_soon,
            stopping: AtomicBool::new(false),
            last_generation: AtomicU32::new(0),
        })
    }

    /// A link of this node.
    pub fn link(&self, link: LinkId) -> Option<LinkView> {
        self.node.snapshot()?.content.links.get(&link).cloned()
    }

    /// A relay that the node knows.
    pub fn relay(&self, relay: NodeId) -> Option<RelayView> {
        self.node.snapshot()?.content.relays.get(&relay).cloned()
    }

    /// How long a flow waits for a path. This is a cluster-wide setting from the snapshot.
    pub fn flow_wait(&self) -> Duration {
        let snapshot = self.node.snapshot();
        Duration::from_secs(snapshot.map_or(FLOW_WAIT_DEFAULT_SECONDS, |accepted| accepted.content.flow_wait_seconds))
    }

    /// The established sessions by relay.
    pub fn sessions(&self) -> BTreeMap<NodeId, RelaySession> {
        read(&self.sessions).clone()
    }

    /// The session with one relay.
    pub fn session(&self, relay: NodeId) -> Option<RelaySession> {
        read(&self.sessions).get(&relay).cloned()
    }

    pub(super) fn session_up(&self, relay: NodeId, session: RelaySession) {
        write(&self.sessions).insert(relay, session);
    }

    pub(super) fn session_down(&self, relay: NodeId) {
        let ended = write(&self.sessions).remove(&relay);
        if let Some(ended) = ended {
            self.circuits.pairs.session_ended(self.node.now(), relay, &ended.connection);
        }
        write(&self.drains).remove(&relay);
        write(&self.applied).remove(&relay);
    }

    /// Records a ping's round-trip time. Returns whether the relay's distance changed significantly.
    pub(super) fn session_round_trip(&self, relay: NodeId, round_trip_us: u64, has_changed: bool) -> bool {
        let round_trip = Duration::from_micros(round_trip_us);
        write(&self.sessions).get_mut(&relay).is_some_and(|session| {
            session.round_trip_us = Some(round_trip_us);
            let is_news = has_changed || round_trip + SESSION_DISTANCE_STEP <= session.distance;
            if is_news {
                session.distance = round_trip;
            }
            is_news
        })
    }

    /// Returns the starting generation offset for a new session actor, which is above any that its predecessor used.
    pub(super) fn next_generation(&self) -> u64 {
        u64::from(self.last_generation.fetch_add(1, Ordering::Relaxed)) << 16
    }

    /// Records the revocation version that a relay reports as applied.
    pub(super) fn relay_applied(&self, relay: NodeId, version: Version) {
        write(&self.applied).insert(relay, version);
        self.circuits.recheck();
    }

    /// The version of the revocations that each relay with a session has applied.
    pub(super) fn applied(&self) -> BTreeMap<NodeId, Version> {
        read(&self.applied).clone()
    }

    /// Whether this route was revoked, even if this node's snapshot still has it.
    pub fn is_revoked(&self, link: LinkId, generation: Generation) -> bool {
        self.revoked.with_state(|revocations| revocations.is_revoked(link, generation))
    }

    /// Returns the link, after a bounded wait while its target is changing (RP-31). The old target's revocation, or its
    /// reset of a flow, may arrive before the snapshot that names the new target.
    pub async fn settled_link(&self, link: LinkId) -> Option<LinkView> {
        let limit = self.node.now().saturating_add(self.flow_wait());
        loop {
            let view = self.link(link)?;
            let is_changed = self.revoked.with_state(|revocations| revocations.is_changed(link, view.generation));
            if !(is_changed || self.is_suspect(link, view.generation)) || self.node.now() >= limit {
                return Some(view);
            }
            sleep(&*self.node.clock, SNAPSHOT_CHECK_INTERVAL).await;
        }
    }

    /// Records that the target ended a flow because its route is revoked.
    ///
    /// New connections then wait for the next route, because the application may reconnect before this node learns of
    /// the revocation. The deadline is not extended, so a removed consumer that cannot reach a control node resets its
    /// connections once it passes.
    pub(super) fn suspect_route(&self, link: LinkId, generation: Generation) {
        // A link to a replica needs no wait, because the next connection to the workload goes to another replica.
        let Some(accepted) = self.node.snapshot() else { return };
        if link.leads_to_replica() {
            return;
        }
        let mut suspect_routes = lock(&self.link_ends.suspect_routes);
        let is_present = |link: &LinkId, generation| {
            accepted.content.links.get(link).is_some_and(|view| view.generation == generation)
        };
        suspect_routes.retain(|link, (generation, _)| is_present(link, *generation));
        if is_present(&link, generation) && !self.is_revoked(link, generation) {
            suspect_routes.entry(link).or_insert((generation, self.node.now().saturating_add(NEW_CONSUMER_TIMEOUT)));
        }
    }

    fn is_suspect(&self, link: LinkId, generation: Generation) -> bool {
        let doubt = lock(&self.link_ends.suspect_routes).get(&link).copied();
        doubt.is_some_and(|(suspect_routes, until)| suspect_routes == generation && self.node.now() < until)
    }

    /// Whether a relay is stale for a link. The link's new flows avoid a stale relay (RP-35).
    pub fn is_stale(&self, relay: NodeId, link: LinkId) -> bool {
        let applied = read(&self.applied).get(&relay).copied().unwrap_or_default();
        let now = self.node.clock.wall();
        self.revoked.with_state(|revocations| revocations.is_stale(link, applied, now))
    }

    /// Stops accepting and dialing circuits.
    pub(super) fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Like `set_stopping`, but also closes all circuits so that peers learn of the shutdown immediately.
    pub(super) fn close_circuits(&self) {
        self.set_stopping();
        for circuit in self.circuits.all() {
            circuit.connection.close(CloseCode::Stopping, STOPPING_REASON);
        }
    }

    /// Whether the node is shutting down.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Records the drain status that a relay reported on its session.
    pub(super) fn drain_reported(&self, relay: NodeId, notice: DrainNotice) {
        write(&self.drains).insert(relay, notice);
    }

    /// Whether a relay is draining, as far as this node knows.
    pub fn is_draining(&self, relay: NodeId) -> bool {
        let agreed = self.node.snapshot().and_then(|accepted| {
            let draining = accepted.content.relays.get(&relay)?.draining;
            Some(DrainNotice { version: accepted.header.version, draining })
        });
        drain::is_draining(agreed, read(&self.drains).get(&relay).copied())
    }

    /// Tells every circuit to leave a draining relay, or that the relay is usable again. Circuits move automatically,
    /// make-before-break.
    pub(super) fn apply_drain(&self, relay: NodeId) {
        let draining = self.is_draining(relay);
        for key in self.socket.circuits() {
            // A circuit that was removed in the meantime has nothing to move.
            let _ = self.socket.channel_set_draining(key, relay, draining);
        }
        self.circuits.recheck();
        self.report_soon.notify_waiters();
    }

    /// Records the result of a flow's connection to its target.
    pub(super) fn record_target_attempt(&self, link: LinkId, generation: Generation, failure: Option<&str>) {
        let is_news = lock(&self.flows.targets).note(self.node.now(), link, generation, failure);
        if is_news {
            self.report_soon.notify_waiters();
        }
    }

    /// Returns the links whose current target is failing recent connections from this node.
    pub fn failing_targets(&self) -> BTreeMap<LinkId, TargetFailure> {
        let Some(accepted) = self.node.snapshot() else { return BTreeMap::new() };
        let is_present = |(link, failure): &(LinkId, TargetFailure)| {
            accepted.content.links.get(link).is_some_and(|view| view.generation == failure.generation)
        };
        lock(&self.flows.targets).failing(self.node.now()).filter(is_present).collect_map()
    }

    /// Records the result of opening a link's listener.
    pub(super) fn record_listen_attempt(&self, link: LinkId, address: &str, reason: Option<&str>) {
        let failure = reason.map(|reason| ListenFailure { address: address.to_owned(), reason: reason.to_owned() });
        let before = match failure.clone() {
            Some(failure) => lock(&self.link_ends.listen_failures).insert(link, failure),
            None => lock(&self.link_ends.listen_failures).remove(&link),
        };
        if before != failure {
            self.report_soon.notify_waiters();
        }
    }

    /// Returns the links that cannot listen on their current address, excluding workload links. Also discards failures
    /// for previous addresses.
    pub(super) fn failing_listeners(&self) -> BTreeMap<LinkId, ListenFailure> {
        let Some(accepted) = self.node.snapshot() else { return BTreeMap::new() };
        let mut failures = lock(&self.link_ends.listen_failures);
        failures.retain(|link, failure| {
            let listen = accepted.content.links.get(link).and_then(|view| view.listen.as_ref());
            !link.leads_to_replica() && listen == Some(&failure.address)
        });
        let shared = accepted.content.links.iter().filter(|(_, view)| view.has_http_addresses());
        let shared = shared.filter_map(|(link, view)| {
            let reason = self.flows.router()?.shared_listener(*link)?.opened?.err()?;
            // Report only the first address, to keep the report small.
            let address = view.listen.as_ref()?.split_whitespace().next()?.to_owned();
            Some((*link, ListenFailure { address, reason }))
        });
        failures.clone().into_iter().chain(shared).collect_map()
    }

    pub(super) fn set_endpoints(&self, wanted: BTreeMap<LinkId, (Generation, SignedGrant)>) {
        *write(&self.link_ends.endpoints) = wanted;
    }

    pub(super) fn endpoints(&self) -> BTreeMap<LinkId, (Generation, SignedGrant)> {
        read(&self.link_ends.endpoints).clone()
    }

    /// Gives access to the relay service's connections, each with its queue of notices.
    pub(super) fn served<T>(&self, change: impl FnOnce(&mut BTreeMap<u64, mpsc::Sender<Notice>>) -> T) -> T {
        change(&mut lock(&self.served))
    }
}
