//! Builds the `status` sections for this node's own sessions, circuits, links and relay service.

use std::{collections::BTreeMap, sync::Arc};

pub use postroad_api::status::relays::{Channel, Circuit, CircuitFlows, Link, RelayService, Session};
use postroad_cluster::{
    id::{LinkId, NodeId},
    limits::RELAY_BACKOFF_RETRY,
    printable::some,
    refusal::code,
    relays::{
        assignment::RelayExclusion,
        link::Listener,
        session::{self, Phase},
        view::LinkView,
    },
};
use postroad_transport::node_socket::{CircuitKey, CircuitStatus};

use crate::{
    addresses,
    component::StatusInput,
    relays::{RelaysContext, circuits::current_relay, flow::FlowView},
    routed_link::SharedListener,
};

/// The nodes of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkEnds {
    pub name: String,
    /// The node that connects to the target.
    pub target: NodeId,
    /// The nodes that listen. A consumer that knows only its own links lists just itself.
    pub consumers: Vec<NodeId>,
}

const fn phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Idle => "idle",
        Phase::Dialling => "dialling",
        Phase::Greeting { .. } => "greeting",
        Phase::Up { .. } => "up",
        Phase::Waiting => "waiting",
        Phase::Stopped => "left",
    }
}

pub(super) fn sessions(context: &RelaysContext) -> Vec<Session> {
    let Some(accepted) = context.node.snapshot() else { return Vec::new() };
    let state = |relay: NodeId| Some(addresses::session(&context.node.registry, relay)?.published()?.0);
    let sessions = accepted.content.relays.iter().filter_map(|(relay, known)| {
        let state = state(*relay)?;
        let refusal =
            |(link, endpoint): (&LinkId, &session::Endpoint)| Some((*link, endpoint.refusal.as_ref()?.to_string()));
        Some(Session {
            relay: *relay,
            name: known.name.to_string(),
            address: state.address.clone(),
            up: state.is_up(),
            phase: phase(state.phase).to_owned(),
            failures: state.failures,
            last_error: state.last_error.clone(),
            round_trip_us: if state.is_up() { state.round_trip_us } else { None },
            over_tcp_seconds: context
                .session(*relay)
                .and_then(|session| context.socket.over_tcp(session.address))
                .map(|since| since.as_secs()),
            registered: state
                .endpoints
                .values()
                .filter(|endpoint| endpoint.registered == Some(endpoint.generation))
                .count(),
            endpoints: state.endpoints.len(),
            refused: state.endpoints.iter().filter_map(refusal).collect(),
        })
    });
    sessions.collect()
}

/// Replaces the node IDs in a message with node names.
fn named(input: &StatusInput<'_>, text: &str) -> String {
    let word = |word: &str| {
        let end = word.trim_end_matches([':', ',', '.']).len();
        let id = word[..end].strip_prefix('n').and_then(|number| number.parse().ok()).map(NodeId);
        id.map_or_else(|| word.to_owned(), |id| input.name(id) + &word[end..])
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

fn channels(input: &StatusInput<'_>, status: &CircuitStatus) -> Vec<Channel> {
    let channels = status.channels.iter().map(|channel| Channel {
        relay: channel.relay,
        name: input.name(channel.relay),
        candidate: channel.candidate,
        connected: channel.connected,
        avoided: channel.avoided,
        too_small: channel.too_small,
        round_trip_us: channel.round_trip.map(|round_trip| round_trip.as_micros() as u64),
    });
    channels.collect()
}

pub(super) fn circuits(context: &RelaysContext, input: &StatusInput<'_>) -> Vec<Circuit> {
    let socket = &context.socket;
    let flows = context.flows.by_circuit();
    let known = socket.circuits().into_iter().filter_map(|key| Some((key, socket.status(key).ok()?)));
    let circuits = known.map(|(key, status)| Circuit {
        peer: key.peer,
        peer_name: input.name(key.peer),
        circuit: key.circuit.0,
        connected: status.connected,
        relay: status.relay,
        relay_name: status.relay.map(|relay| input.name(relay)),
        choice: named(input, &status.choice),
        flows: flows.get(&key).copied().unwrap_or_default(),
        takes_flows: opens(context, key, &status),
        stranded: status.stranded,
        moves: status.moves,
        move_reason: status.reason.map(|reason| reason.describe().to_owned()),
        replayed: status.counters.resent,
        sent_bytes: status.counters.sent_bytes,
        received_bytes: status.counters.received_bytes,
        channels: channels(input, &status),
    });
    circuits.collect()
}

/// Describes whether a circuit takes new flows for any of the pair's links, or why other circuits are preferred.
pub fn opens(context: &RelaysContext, key: CircuitKey, status: &CircuitStatus) -> String {
    let Some(circuit) = context.circuits.get(key) else { return "it is not established yet".to_owned() };
    if circuit.is_closing() {
        return "it is closing because no relay needs it".to_owned();
    }
    let Some(relay) = current_relay(status) else { return RelayExclusion::NoRelay.describe().to_owned() };
    let links = context.peer_links();
    let links = links.with(key.peer);
    match context.exclusion_for_links(relay, links) {
        Some(RelayExclusion::Refuses) => {
            let code = links.iter().find_map(|link| context.refuses(relay, *link)).unwrap_or(code::OTHER);
            format!(
                "{} ({code}): other relays are preferred, and this relay is retried every {} s",
                RelayExclusion::Refuses.describe(),
                RELAY_BACKOFF_RETRY.as_secs()
            )
        }
        Some(exclusion) => exclusion.describe().to_owned(),
        None => "its relay accepts new connections".to_owned(),
    }
}

fn listener(listener: &Listener) -> (&'static str, Option<String>) {
    match listener {
        Listener::None => ("none", None),
        Listener::Opening => ("opening", None),
        Listener::Open => ("open", None),
        Listener::Failed { reason } => ("failed", Some(reason.clone())),
    }
}

/// The relays at which this node's endpoint of a link is registered.
fn registered_at(sessions: &[Arc<session::Session>], input: &StatusInput<'_>, link: LinkId) -> Vec<String> {
    let holds = |state: &Arc<session::Session>| {
        let endpoint = state.endpoints.get(&link)?;
        (state.is_up() && endpoint.registered == Some(endpoint.generation)).then(|| input.name(state.relay))
    };
    sessions.iter().filter_map(holds).collect()
}

/// Returns a link's listen address and listener state. The state is unknown while the link's actor is down.
fn own_listener(context: &RelaysContext, link: LinkId, view: &LinkView) -> (Option<String>, Option<Listener>) {
    let published = addresses::link(&context.node.registry, link).and_then(|handle| handle.published());
    (view.listen.clone(), published.map(|(state, _)| state.listener.clone()))
}

fn shared_listener(shared: SharedListener) -> (Option<String>, Option<Listener>) {
    let listener = match shared.opened {
        None => Listener::Opening,
        Some(Ok(())) => Listener::Open,
        Some(Err(reason)) => Listener::Failed { reason },
    };
    (Some(shared.addresses), Some(listener))
}

pub(super) fn links(context: &RelaysContext, input: &StatusInput<'_>) -> Vec<Link> {
    let Some(accepted) = context.node.snapshot() else { return Vec::new() };
    let mut open = BTreeMap::<LinkId, Vec<FlowView>>::new();
    for flow in context.flows.views() {
        open.entry(flow.link).or_default().push(flow);
    }
    let carrier = |key| Some((key, context.socket.status(key).ok()?.relay?));
    let carriers: BTreeMap<CircuitKey, NodeId> = context.socket.circuits().into_iter().filter_map(carrier).collect();
    let relay_of = |circuit: Option<CircuitKey>| carriers.get(&circuit?).copied();
    let session = |relay: &NodeId| Some(addresses::session(&context.node.registry, *relay)?.published()?.0);
    let sessions: Vec<_> = accepted.content.relays.keys().filter_map(session).collect();
    let router = context.flows.router();
    let links = accepted.content.links.iter().map(|(id, known)| {
        (
            id,
            known,
            router
                .as_ref()
                .filter(|_| id.leads_to_replica() || known.has_http_addresses())
                .and_then(|router| router.shared_listener(*id)),
        )
    });
    // Show a routed link only if this node accepts connections for it.
    let links =
        links.filter(|(id, known, shared)| !id.leads_to_replica() || known.listen.is_some() || shared.is_some());
    let links = links.map(|(id, known, shared)| {
        let (listen, state) = shared.map_or_else(|| own_listener(context, *id, known), shared_listener);
        let listener = state.as_ref().map(listener);
        let mut link = Link {
            id: *id,
            name: known.name.to_string(),
            generation: known.generation.0,
            listen,
            listener: listener.as_ref().map(|(word, _)| (*word).to_owned()),
            failure: listener.and_then(|(_, failure)| failure),
            target: known.target,
            target_name: if id.leads_to_replica() {
                let nodes = router.as_ref().map_or_default(|router| router.targets(*id));
                let nodes: Vec<String> = nodes.into_iter().map(|node| input.name(node)).collect();
                if nodes.is_empty() { "where it runs".to_owned() } else { some(nodes) }
            } else {
                input.name(known.target)
            },
            target_address: if id.leads_to_replica() { None } else { known.target_address.clone() },
            spread: known.spread,
            registered_at: if known.target == context.node.me {
                registered_at(&sessions, input, *id)
            } else {
                Vec::new()
            },
            flows: 0,
            sent_bytes: 0,
            received_bytes: 0,
            flows_by_relay: BTreeMap::new(),
            flows_by_circuit: BTreeMap::new(),
        };
        for flow in open.get(id).into_iter().flatten() {
            link.flows += 1;
            link.sent_bytes += flow.counters.sent_bytes();
            link.received_bytes += flow.counters.received_bytes();
            let relay = relay_of(flow.circuit).map_or_default(|relay| input.name(relay));
            *link.flows_by_relay.entry(relay).or_default() += 1;
            if let Some(circuit) = flow.circuit {
                let carried = link.flows_by_circuit.entry(circuit.circuit.0.to_string()).or_default();
                carried.flows += 1;
                carried.relay = relay_of(flow.circuit).map(|relay| input.name(relay));
                carried.why = flow.why.map(|why| why.to_string()).or_else(|| carried.why.take());
            }
        }
        link
    });
    links.collect()
}

pub(super) fn relay_service(context: &RelaysContext) -> Option<RelayService> {
    let switch = context.switch.as_ref()?;
    let handle = addresses::relay_service(&context.node.registry);
    let state = handle.and_then(|handle| handle.published()).map(|(state, _)| state);
    let counters = switch.counters();
    let tcp = switch.tcp_status();
    Some(RelayService {
        lanes: counters.lanes,
        over_tcp: tcp.streams,
        tcp_failure: tcp.failure,
        sessions: state.as_ref().map_or(0, |state| state.sessions.len()),
        registrations: state.as_ref().map_or(0, |state| state.registrations.len()),
        channels: state.as_ref().map_or(0, |state| state.channels.len()),
        admitted: state.as_ref().map_or(0, |state| state.counters.admitted),
        reconnects: state.as_ref().map(|state| state.counters.reconnects),
        memory_bytes: context.node.settings.resources.as_ref().and_then(|meter| meter.resident_bytes()),
        refused: state.map_or_default(|state| state.counters.refused.clone()),
        packets: counters.packets,
        bytes: counters.bytes,
    })
}

/// Returns the ends of every link in the fleet if the fleet's state is known, or of this node's links otherwise.
pub(super) fn ends(context: &RelaysContext, input: &StatusInput<'_>) -> Vec<LinkEnds> {
    if let Some(agreed) = input.agreed.as_ref()
        && input.has_fleet_view()
    {
        let links = agreed.links.values().map(|link| LinkEnds {
            name: link.name.to_string(),
            target: link.spec.target,
            consumers: link.spec.consumers.keys().copied().collect(),
        });
        return links.collect();
    }
    let Some(accepted) = context.node.snapshot() else { return Vec::new() };
    let me = context.node.me;
    let links = accepted.content.links.iter().filter(|(id, _)| !id.leads_to_replica()).map(|(_, link)| LinkEnds {
        name: link.name.to_string(),
        target: link.target,
        consumers: if link.target == me { link.consumers.iter().copied().collect() } else { vec![me] },
    });
    links.collect()
}

/// Why the last circuit to each peer ended.
pub(super) fn circuit_errors(context: &RelaysContext) -> BTreeMap<NodeId, String> {
    let Some(accepted) = context.node.snapshot() else { return BTreeMap::new() };
    let error = |peer: &NodeId| {
        let (state, _) = addresses::peer(&context.node.registry, *peer)?.published()?;
        Some((*peer, state.last_error.clone()?))
    };
    accepted.content.peers.keys().filter_map(error).collect()
}
