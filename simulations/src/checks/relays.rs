//! Flows, circuits and sessions over relays.
//!
//! - Flows: bytes exact and in order; no end of file or reset unless an end asked, its host went down, or no path
//!   existed for the allowed time.
//! - Circuits: what was lost in a silence is sent again before anything new (quinn drops what comes too late), and a
//!   pair has no more circuits than it may have.
//! - Lanes: some were used, no relay could read one, no token worked twice, and none outlives its flow.
//! - Budgets: no node's flows hold more than their budget, and all is given back when they have ended.
//! - Sessions: no registration is lost while its session is established, neither to an old goodbye nor otherwise.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_cluster::{
    id::{LinkId, NodeId},
    invariant,
    limits::{
        CIRCUITS_TAKEN_MAX, FLOW_BUDGET_BYTES, FLOW_EARLY_DATA_BYTES, FLOW_WAIT_DEFAULT_SECONDS, GRACE_MAX,
        TIMEOUT_GRACE_FACTOR, TUNNEL_TIMEOUT,
    },
    relays::{service::Relay, session::Session},
};
use postroad_core::time::Clock as _;
use tokio::time::Instant;

use super::{Check, CheckInput};
use crate::{
    traffic::flow::{Flow, FlowOutcome},
    world::{HOSTS, RELAYS, SimHost, World, host},
};

const FLOWS: &str = "flows";
const CIRCUITS: &str = "circuits";
const LANES: &str = "lanes";
const BUDGETS: &str = "budgets";
const SESSIONS: &str = "sessions";

/// A flow may give up when no path existed for this long: its wait, less the time in which its node notices that a path
/// is back.
const ABSENT_MIN: Duration = Duration::from_secs(FLOW_WAIT_DEFAULT_SECONDS - 15);

/// A flow up to this age may not have been admitted yet, so a fault may have caused it to be rejected.
const ADMISSION_WINDOW: Duration = Duration::from_secs(TUNNEL_TIMEOUT.as_secs() + 10);

/// When pairs of hosts had no path, and when a fault was in force.
#[derive(Debug, Default)]
pub struct FlowCheck {
    absent: BTreeMap<(usize, usize), Instant>,
    /// The longest absence so far that ended, or is still there, with its last moment.
    absences: Vec<((usize, usize), Duration, Instant)>,
    /// When a fault was in force last.
    last_fault: Option<Instant>,
}

impl Check for FlowCheck {
    /// Looks at every pair of hosts.
    fn step(&mut self, input: &CheckInput<'_>) {
        let now = Instant::now();
        if input.faulty {
            self.last_fault = Some(now);
        }
        for one in 0..HOSTS {
            for other in one + 1..HOSTS {
                if path_exists(input.world, one, other) {
                    if let Some(since) = self.absent.remove(&(one, other)) {
                        self.absences.push(((one, other), now - since, now));
                    }
                } else {
                    self.absent.entry((one, other)).or_insert(now);
                }
            }
        }
    }

    fn end(&mut self, input: &CheckInput<'_>) {
        for flow in input.flows {
            input.findings.expect(FLOWS, self.check_flow(flow));
        }
    }
}

impl FlowCheck {
    fn no_path_for_long(&self, flow: &Flow, at: Instant) -> bool {
        let one = flow.route.consumer;
        let other = flow.route.target;
        let pair = (one.min(other), one.max(other));
        let still = self.absent.get(&pair).map(|since| (at.saturating_duration_since(*since), at));
        let before = self
            .absences
            .iter()
            .filter(|(absent_pair, ..)| *absent_pair == pair)
            .map(|(_, lasted, end)| (*lasted, *end));
        before.chain(still).any(|(lasted, end)| lasted >= ABSENT_MIN && end + ADMISSION_WINDOW >= at)
    }

    fn check_flow(&self, flow: &Flow) -> Result<(), String> {
        let state = flow.with(|state| state.clone());
        let name = format!("flow {} of {} ({})", flow.number, flow.route.name, flow.plan.ending.as_str());
        if let Some(wrong) = state.wrong {
            return Err(format!("{name}: {wrong}"));
        }
        for (end, seen) in [("consumer", &state.client), ("target", &state.server)] {
            let Some((FlowOutcome::Failed(error), at)) = seen else { continue };
            let asked = [state.reset, state.broken].into_iter().flatten().any(|since| since <= *at);
            // A late consumer waits longer for an admission, and has sent only its early bytes by then.
            let may_be_opening = state.got[0] <= FLOW_EARLY_DATA_BYTES as u64 && state.got[1] == 0;
            let age_max = if may_be_opening { ADMISSION_WINDOW + GRACE_MAX } else { ADMISSION_WINDOW };
            let young = state.accepted.is_none_or(|accepted| *at - accepted < age_max);
            let refused = young && self.last_fault.is_some_and(|last| last + ADMISSION_WINDOW >= *at);
            if !asked && !refused && !self.no_path_for_long(flow, *at) {
                let [up, down] = state.got;
                let age = (*at - flow.began).as_secs_f64();
                return Err(format!(
                    "{name} ended at its {end} after {age:.1} s, {up} bytes up and {down} down, although no abort was requested and a path existed: {error}"
                ));
            }
        }
        if !flow.is_over() {
            let [up, down] = state.got;
            let client = state.client.is_some();
            let server = state.server.is_some();
            return Err(format!(
                "{name} never ended: {up} of {} bytes up, {down} of {} down, consumer finished: {client}, target finished: {server}",
                state.sent[0], state.sent[1]
            ));
        }
        Ok(())
    }
}

fn path_exists(world: &World, one: usize, other: usize) -> bool {
    let up = |index: usize| {
        let sim_host = &world.hosts[index];
        sim_host.node.is_some() && !world.is_paused(index)
    };
    let reaches = |from: usize, to: usize| from == to || !world.fabric.condition(host(from), host(to)).cut;
    let joined = |end: usize, relay: usize| reaches(end, relay) && reaches(relay, end);
    up(one) && up(other) && (0..RELAYS).any(|relay| up(relay) && joined(one, relay) && joined(other, relay))
}

/// Checks every circuit of every node.
#[derive(Debug)]
pub struct CircuitCheck;

impl Check for CircuitCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        let CheckInput { world, findings, .. } = input;
        for host in &world.hosts {
            let Some(node) = &host.node else { continue };
            let socket = &node.relays().socket;
            let mut circuits_per_peer: BTreeMap<_, usize> = BTreeMap::new();
            for key in socket.circuits() {
                let count = circuits_per_peer.entry(key.peer).or_default();
                *count += 1;
                if *count > CIRCUITS_TAKEN_MAX {
                    findings.add(CIRCUITS, format!("{} has more circuits to {} than allowed", host.name, key.peer));
                }
                let Ok(status) = socket.status(key) else { continue };
                let overtaken = status.counters.overtaken;
                if overtaken > 0 {
                    let name = &host.name;
                    let peer = key.peer;
                    findings.add(
                        CIRCUITS,
                        format!("{name} sent new packets to {peer} ahead of the packets queued in its ring"),
                    );
                }
            }
        }
    }
}

/// Checks what relays have seen of lanes.
#[derive(Debug)]
pub struct LaneCheck;

impl Check for LaneCheck {
    fn end(&mut self, input: &CheckInput<'_>) {
        let seen = input.world.lanes.seen();
        let mut nodes = input.world.hosts.iter().filter_map(|host| Some(&host.node.as_ref()?.relays().flows));
        for (is_broken, what) in [
            (seen.reads == 0 && input.flows.len() > 2 * HOSTS, "no flow had a lane"),
            (seen.readable > 0, "records were not encrypted, or were encrypted with a reused key stream"),
            (seen.hijacked > 0, "a token was accepted twice"),
            (nodes.any(|flows| flows.is_empty() && flows.has_lanes()), "a lane has outlived its flow"),
        ] {
            if is_broken {
                input.findings.add(LANES, format!("{what}: {seen:?}"));
            }
        }
    }
}

/// Checks what the flows of every node hold.
pub(super) struct BudgetCheck;

impl Check for BudgetCheck {
    fn step(&mut self, input: &CheckInput<'_>) {
        for host in &input.world.hosts {
            let Some(node) = &host.node else { continue };
            let relays = node.relays();
            let has_streams = relays.circuits.all().iter().any(|circuit| circuit.is_busy());
            let allowed = if has_streams || !relays.flows.is_empty() { FLOW_BUDGET_BYTES } else { 0 };
            let used = relays.circuits.budget.used_bytes();
            if used > allowed {
                let open = relays.flows.len();
                input.findings.add(BUDGETS, format!("{} holds {used} bytes for {open} flows", host.name));
            }
        }
    }

    fn end(&mut self, input: &CheckInput<'_>) {
        self.step(input);
    }
}

/// How long a relay and a node may see a registration differently: states are published after 100 ms, and an end of a
/// session is noticed after 3.5 s at one end and 3 s at the other.
const DIFFER_MAX: Duration = Duration::from_secs(9);

/// A late node puts its ping off by one grace, gives it about one for its round trip, and extends that timeout.
const DIFFER_GRACES: u32 = 2 + TIMEOUT_GRACE_FACTOR;

/// The relay service of a host, as it was published.
#[must_use]
pub fn relay_of(host: &SimHost) -> Option<Arc<Relay>> {
    host.relay()
}

/// The session of a host with a relay, as it was published.
#[must_use]
pub fn session_of(host: &SimHost, relay: NodeId) -> Option<Arc<Session>> {
    let directory = host.node.as_ref()?.registry();
    Some(directory.find::<Session, ()>(&format!("node/sessions/relay-{}", relay.0))?.published()?.0)
}

/// The registrations that a node has by its own state, but not by the relay's.
#[must_use]
pub fn missing(world: &World) -> BTreeSet<(NodeId, NodeId, LinkId)> {
    let mut missing = BTreeSet::new();
    for relay_host in &world.hosts {
        let (Some(relay), Some(service)) = (relay_host.id, relay_of(relay_host)) else { continue };
        for host in &world.hosts {
            let (Some(node), Some(session)) = (host.id, session_of(host, relay)) else { continue };
            if !session.is_up() {
                continue;
            }
            for (link, endpoint) in &session.endpoints {
                let held = service.registrations.get(link);
                let registered =
                    held.is_some_and(|held| held.node == node && Some(held.generation) >= endpoint.registered);
                if endpoint.registered.is_some() && !registered {
                    missing.insert((relay, node, *link));
                }
            }
        }
    }
    missing
}

/// Tracks how long registrations have been missing.
#[derive(Debug, Default)]
pub struct SessionCheck {
    /// Each with the longest grace that its node has had meanwhile.
    since: BTreeMap<(NodeId, NodeId, LinkId), (Instant, Duration)>,
}

impl Check for SessionCheck {
    /// Checks every relay and every session.
    fn step(&mut self, input: &CheckInput<'_>) {
        let CheckInput { world, findings, .. } = input;
        for host in &world.hosts {
            if let Some(relay) = relay_of(host)
                && let Err(broken) = invariant::check_relay(&relay)
            {
                findings.add(SESSIONS, format!("the relay of {}: {broken}", host.name));
            }
        }
        let missing = missing(world);
        self.since.retain(|key, _| missing.contains(key));
        for key in missing {
            let (relay, node, link) = key;
            let (since, grace) = self.since.entry(key).or_insert_with(|| (Instant::now(), Duration::ZERO));
            let running = world.index_of(node).and_then(|index| world.hosts[index].node.as_ref());
            *grace = running.map_or(Duration::ZERO, |running| running.context().clock.grace()).max(*grace);
            if since.elapsed() > DIFFER_MAX + *grace * DIFFER_GRACES {
                // The node's ping timeout grows with the last round trip, which can explain why it has not noticed.
                let session = world.index_of(node).and_then(|index| session_of(&world.hosts[index], relay));
                let round_trip = session.and_then(|session| session.round_trip_us).map(Duration::from_micros);
                findings.add(
                    SESSIONS,
                    format!(
                        "{relay} lost the registration of {link}, though the session of {node} is established \
                         (last round trip: {round_trip:?}, grace: {grace:?})"
                    ),
                );
            }
        }
    }
}
