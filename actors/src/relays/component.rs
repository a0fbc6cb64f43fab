//! Connects the relays capability to the node's lifecycle.
//!
//! It starts, updates and stops the session, peer and link actors for each snapshot, contributes to the node's report,
//! and disconnects from the relays at shutdown.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    id::{LinkId, NodeId},
    limits::{REPORT_CIRCUITS_MAX, REPORT_TARGETS_MAX},
    relays::{
        changes::{Change, Wanted, changes},
        drain::RelayLoad,
        link,
        peer::Peer,
        service::Relay,
        session,
        view::LinkView,
    },
    report::{CircuitReport, FleetReport, NarrowPaths},
    snapshot::ActiveSnapshot,
};
use postroad_core::{collect::Collect, supervision::Restart};
use postroad_runtime::{
    locks::lock,
    supervisor::{AddError, ChildSpec, SupervisorHandle},
};

use super::{
    RelaysContext,
    flow::local,
    link::LinkHandler,
    peer::PeerHandler,
    problems, revoke,
    service::{RelayHandler, policy_event},
    session::SessionHandler,
    setbacks,
    status::{self, Status},
};
use crate::{
    addresses::{self, LINKS, PEERS, SESSIONS, link_id, peer_id, session_id},
    component::{Component, StatusInput},
    ports::{
        handover::{Deferred, Detached, Stragglers},
        sleep,
    },
    problem::ProblemCollector,
};

/// How long a connection's driver needs to send its close, with a margin.
const CLOSE_FLUSH_WAIT: Duration = Duration::from_millis(20);

/// How long the driver gets to send a goodbye during a handover. This is shorter because every flow is paused in the
/// meantime. A lost goodbye is harmless here, because the next worker's session replaces this one.
const SHUTDOWN_NOTICE_WAIT: Duration = Duration::from_millis(2);

/// The maximum time to wait for relays to respond to goodbyes.
const SHUTDOWN_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

impl Component for RelaysContext {
    type Status = Status;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let mut children = Vec::new();
        if let Some(switch) = self.switch.clone() {
            let context = Arc::clone(self);
            children.push(ChildSpec::actor("relay", Restart::Permanent, move |_| {
                Ok((Relay::default(), RelayHandler::new(Arc::clone(&context), Arc::clone(&switch))))
            }));
        }
        // These supervisors start empty, and `apply` adds their children.
        for id in ["sessions", "peers", "links"] {
            children.push(ChildSpec::supervisor(id, Restart::Permanent, |_| Vec::new()));
        }
        children
    }

    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        self.circuits.recheck();
        let has_same_revocations = before.is_some_and(|before| have_same_revocations(before, after));
        if !has_same_revocations && let Err(error) = revoke::apply_snapshot(self, after) {
            tracing::error!(%error, "revocations rejected");
        }
        if let Some(relay) = addresses::relay_service(&self.node.registry)
            && let Some(event) = policy_event(&self.node, after)
        {
            let _ = relay.send(event);
        }
        let before = before.map(|before| Wanted { relays: &before.content.relays, links: &before.content.links });
        let after = Wanted { relays: &after.content.relays, links: &after.content.links };
        for change in changes(self.node.me, before, after) {
            self.apply_change(change);
        }
    }

    fn report(&self, report: &mut FleetReport) {
        self.report_sessions(report);
        let service = addresses::relay_service(&self.node.registry).and_then(|service| service.published());
        report.lost_sessions = service.map_or_default(|(relay, _)| relay.lost_sessions(self.node.now()));
        let (loads, circuits, narrow_paths) = self.loads_and_circuits();
        report.loads = loads;
        report.circuits = circuits;
        report.narrow_paths = narrow_paths;
        report.failing_targets = self.failing_targets().into_iter().take(REPORT_TARGETS_MAX).collect_map();
        report.failing_listeners = self.failing_listeners().into_iter().take(REPORT_TARGETS_MAX).collect_map();
        report.failed_moves = self.circuits.pairs.failed_moves();
        report.is_protected = self.node.settings.is_protected;
        report.applied = self.applied();
        report.flows = self.flows.len() as u64;
        report.updates.flows_without_handover = self.flows_without_handover();
    }

    fn status(&self, input: &StatusInput<'_>) -> Status {
        status::status(self, input)
    }

    fn problems(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(status, input, collector);
    }

    /// Resets the flows, and closes the circuits while the relays can still forward the close to the peers. Then
    /// disconnects from the relays, which keep the node's registrations for a while (RP-34).
    async fn announce_shutdown(&self) {
        self.flows.abort();
        self.close_circuits();
        sleep(&*self.node.clock, CLOSE_FLUSH_WAIT).await;
        self.leave_sessions(CLOSE_FLUSH_WAIT).await;
    }

    async fn detach(&self, stragglers: Stragglers) -> Result<Detached, Deferred> {
        self.detach_flows(stragglers).await
    }

    fn resume(self: &Arc<Self>) {
        self.resume_flows();
    }

    async fn deposit(&self) -> io::Result<()> {
        self.set_stopping();
        // Deposit the other flows even if depositing the local ones fails.
        let local_deposited = local::deposit(self).await;
        let others_deposited = self.deposit_flows().await;
        self.flows.abort();
        if self.circuits.all().iter().any(|circuit| circuit.connection.close_reason().is_none()) {
            self.close_circuits();
            sleep(&*self.node.clock, CLOSE_FLUSH_WAIT).await;
        }
        self.leave_sessions(SHUTDOWN_NOTICE_WAIT).await;
        local_deposited.and(others_deposited)
    }

    fn release(&self) {
        self.flows.abort();
    }
}

impl RelaysContext {
    /// Reports each relay's round-trip time or session error, and which relays are reached over TCP.
    fn report_sessions(&self, report: &mut FleetReport) {
        let mut relays = BTreeMap::new();
        for (relay, session) in self.sessions() {
            // A worker's first report precedes its first ping, so fall back to the handshake's round-trip time.
            let round_trip_us = session.round_trip_us.unwrap_or(session.distance.as_micros() as u64);
            relays.insert(relay, Ok(round_trip_us));
        }
        if let Some(snapshot) = self.node.snapshot() {
            for relay in snapshot.content.relays.keys() {
                let Some(session) = addresses::session(&self.node.registry, *relay) else { continue };
                relays.entry(*relay).or_insert_with(|| {
                    let error = session.published().and_then(|(state, _)| state.last_error.clone());
                    Err(problems::trust::reported_reason(error.as_deref()).to_owned())
                });
            }
        }
        report.relays = relays;

        let mut over_tcp = BTreeSet::new();
        for (relay, session) in self.sessions() {
            if self.socket.over_tcp(session.address).is_some() {
                over_tcp.insert(relay);
            }
        }
        report.relays_over_tcp = over_tcp;
    }

    /// Sends a shutdown notice to every relay. `sent` is the time allowed for a packet to be sent.
    async fn leave_sessions(&self, sent: Duration) {
        let clock = &*self.node.clock;
        for session in addresses::sessions(&self.node.registry) {
            let _ = session.send(session::Event::Leave);
        }
        let until = self.node.now().saturating_add(SHUTDOWN_NOTICE_TIMEOUT);
        while !self.sessions().is_empty() && self.node.now() < until {
            sleep(clock, sent).await;
        }
        sleep(clock, sent).await;
    }

    fn apply_change(self: &Arc<Self>, change: Change) {
        match change {
            Change::SessionStart { relay, address } => self.start_session(relay, address),
            Change::SessionTarget { relay, address } => self.set_session_address(relay, address),
            Change::SessionStop { relay } => self.remove_child(SESSIONS, &session_id(relay)),
            Change::SessionPace { seconds } => {
                for session in addresses::sessions(&self.node.registry) {
                    let _ = session.send(session::Event::Pace { seconds });
                }
            }
            Change::Drain { relay } => {
                tracing::info!(%relay, draining = self.is_draining(relay), "relay drain state changed");
                self.apply_drain(relay);
            }
            Change::Endpoints { wanted } => {
                self.set_endpoints(wanted.clone());
                for session in addresses::sessions(&self.node.registry) {
                    let _ = session.send(session::Event::Endpoints { wanted: wanted.clone() });
                }
            }
            Change::PeerStart { peer } => self.start_peer(peer),
            Change::PeerStop { peer } => {
                self.remove_child(PEERS, &peer_id(peer));
                setbacks::forget(&self.node, peer);
            }
            Change::LinkStart { link, view } => self.start_link(link, view),
            Change::LinkChange { link, view } => self.update_link(link, view),
            Change::LinkStop { link } => {
                self.remove_child(LINKS, &link_id(link));
                self.flows.revoke(link, None);
                lock(&self.flows.targets).forget(link);
                lock(&self.flows.carried).remove(&link);
            }
        }
    }

    fn supervisor(&self, path: &str) -> Option<SupervisorHandle> {
        SupervisorHandle::find(&self.node.registry, path)
    }

    fn start_session(self: &Arc<Self>, relay: NodeId, address: String) {
        let context = Arc::clone(self);
        let Some(sessions) = self.supervisor(SESSIONS) else { return };
        let added = sessions.add_actor(&session_id(relay), Restart::Permanent, move |_| {
            let mut session = session::Session::new(relay, context.boots);
            session.generation.0 += context.next_generation();
            Ok((session, SessionHandler::new(Arc::clone(&context), relay)))
        });
        match added {
            // The actor is already running, so just update its address.
            Err(AddError::Taken { .. }) => self.set_session_address(relay, address),
            Err(error) => tracing::error!(%relay, %error, "session not started"),
            Ok(_) => {}
        }
    }

    fn set_session_address(&self, relay: NodeId, address: String) {
        if let Some(session) = addresses::session(&self.node.registry, relay) {
            let _ = session.send(session::Event::Target { address });
        }
    }

    fn start_peer(self: &Arc<Self>, peer: NodeId) {
        let context = Arc::clone(self);
        let Some(peers) = self.supervisor(PEERS) else { return };
        let added = peers.add_actor(&peer_id(peer), Restart::Permanent, move |_| {
            Ok((Peer::new(context.node.me, peer), PeerHandler::new(Arc::clone(&context), peer)))
        });
        match added {
            // After a restart, the node's actor finds the children that it had started before.
            Ok(_) | Err(AddError::Taken { .. }) => {}
            Err(error) => tracing::error!(%error, "pair not started"),
        }
    }

    fn start_link(self: &Arc<Self>, link: LinkId, view: Box<LinkView>) {
        lock(&self.flows.carried).entry(link).or_default();
        let context = Arc::clone(self);
        let first_view = view.clone();
        let Some(links) = self.supervisor(LINKS) else { return };
        let added = links.add_actor(&link_id(link), Restart::Permanent, move |_| {
            // This also runs at each restart of the actor, when the snapshot may have a newer view.
            let view = match context.link(link) {
                Some(current) => Box::new(current),
                None => first_view.clone(),
            };
            Ok((link::Link::new(link, view), LinkHandler::new(Arc::clone(&context), link)))
        });
        match added {
            // The actor is already running, so just update its view.
            Err(AddError::Taken { .. }) => self.update_link(link, view),
            Err(error) => tracing::error!(%error, "link not started"),
            Ok(_) => {}
        }
    }

    fn update_link(&self, link: LinkId, view: Box<LinkView>) {
        if let Some(handle) = addresses::link(&self.node.registry, link) {
            let _ = handle.send(link::Event::Changed { view });
        }
    }

    fn remove_child(&self, supervisor: &str, id: &str) {
        if let Some(supervisor) = self.supervisor(supervisor) {
            let _ = supervisor.remove(id);
        }
    }

    /// Returns the load that this node puts on each relay, the node's circuits, and their narrow paths.
    ///
    /// Both ends report each circuit, so a link is known to work even if one end is cut off from the control nodes.
    fn loads_and_circuits(&self) -> (BTreeMap<NodeId, RelayLoad>, Vec<CircuitReport>, NarrowPaths) {
        let flows_by_circuit = self.flows.by_circuit();
        let mut loads = BTreeMap::<NodeId, RelayLoad>::new();
        let mut circuits = Vec::new();
        let mut narrow_paths = NarrowPaths::default();
        let mut relay_of_circuit = BTreeMap::new();
        for key in self.socket.circuits() {
            let Ok(status) = self.socket.status(key) else { continue };
            if !status.connected {
                continue;
            }
            let candidates = status.channels.iter().filter(|channel| channel.candidate);
            narrow_paths.add_circuit(key.peer, candidates.map(|channel| (channel.relay, channel.too_small)));
            let flows = flows_by_circuit.get(&key).copied().unwrap_or_default();
            if let Some(relay) = status.relay {
                let load = loads.entry(relay).or_default();
                load.circuits += 1;
                load.flows += flows;
                relay_of_circuit.insert((key.peer, key.circuit), relay);
            }
            if circuits.len() < REPORT_CIRCUITS_MAX {
                let relay = if status.stranded { None } else { status.relay };
                circuits.push(CircuitReport { peer: key.peer, circuit: key.circuit, relay, flows });
            }
        }

        let flows_on_lanes = lock(&self.flows.lanes.table).flows();
        for (path, flow) in flows_on_lanes {
            // A lane does not count on a draining relay, because its flow leaves immediately. Its remaining bytes may
            // wait a long time for a paused application, and are resent if the relay cuts the lane.
            if self.is_draining(path.relay) {
                continue;
            }
            // If the flow's circuit uses the same relay, the flow was already counted above.
            if relay_of_circuit.get(&(path.peer, flow.circuit)) != Some(&path.relay) {
                loads.entry(path.relay).or_default().flows += 1;
            }
        }
        (loads, circuits, narrow_paths)
    }
}

/// Also compares the revoked nodes, because revocations signed by a removed control node become invalid.
fn have_same_revocations(before: &ActiveSnapshot, after: &ActiveSnapshot) -> bool {
    before.content.revoked_nodes == after.content.revoked_nodes
        && before.content.revocations == after.content.revocations
}
