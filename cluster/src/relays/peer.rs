//! Manages the circuits between this node and one peer.
//!
//! The pair has one circuit for each relay that takes its new connections. Each circuit has channels through the relays
//! that both nodes can reach.
//!
//! The node with the lower ID dials, chooses the circuit IDs and closes surplus circuits. The other node accepts the
//! channels that relays offer it.

mod circuit;
mod event;
mod rebalancing;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use self::rebalancing::{CompletedMove, PairCheck, Rebalancing};
pub use self::{
    circuit::{Channel, ChannelPhase, PairCircuit},
    event::{ChannelTokens, CircuitSummary, Effect, Event, Timer},
    selection::Selection,
};
use postroad_core::{
    behavior::{Behavior, Turn},
    codec::Since,
    collect::Collect,
    retry,
};

use crate::{
    id::{CircuitId, NodeId},
    limits::{
        CIRCUIT_IDLE_TIMEOUT, CIRCUITS_OF_A_PAIR_MAX, CIRCUITS_TAKEN_MAX, DIAL_RETRY_MAX, DIAL_RETRY_MIN,
        SPREAD_RETRY_MAX, SPREAD_RETRY_MIN,
    },
};

/// The pair's state on this node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// This node.
    pub me: NodeId,
    /// The node at the other end.
    pub peer: NodeId,
    /// Relays with which this node has a session.
    pub relays: BTreeSet<NodeId>,
    /// The circuits, by ID.
    pub circuits: BTreeMap<CircuitId, PairCircuit>,
    /// The relays that take the pair's new connections. The dialing end keeps a circuit on each.
    pub assigned_relays: Vec<NodeId>,
    /// The circuits as they were last reported.
    pub reported_circuits: BTreeMap<CircuitId, CircuitSummary>,
    /// The number of consecutive circuits whose relay did not open their channel.
    pub refusals: u32,
    /// A human-readable reason why the last circuit or dial ended.
    pub last_error: Option<String>,
    /// A random ID for the dialing end's current incarnation, which forms the upper half of each circuit ID. The other
    /// end uses it to tell an additional circuit from one that follows a restart.
    pub(crate) incarnation: Option<u32>,
    /// Selects the relays that get channels in a large pool.
    #[serde(default, with = "Since::<2>")]
    pub selection: Selection,
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub rebalancing: Rebalancing,
}

/// Returns the incarnation of the dialing end that opened a circuit.
const fn incarnation_of(circuit: CircuitId) -> u64 {
    circuit.0 >> 32
}

impl Peer {
    /// A pair without circuits.
    #[must_use]
    pub fn new(me: NodeId, peer: NodeId) -> Self {
        Self {
            me,
            peer,
            relays: BTreeSet::new(),
            circuits: BTreeMap::new(),
            assigned_relays: Vec::new(),
            reported_circuits: BTreeMap::new(),
            refusals: 0,
            last_error: None,
            incarnation: None,
            selection: Selection::default(),
            rebalancing: Rebalancing::default(),
        }
    }

    /// Whether this node dials.
    #[must_use]
    pub fn is_dialer(&self) -> bool {
        self.me < self.peer
    }

    /// Whether there is an established circuit for new flows.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.circuits.values().any(PairCircuit::serves)
    }

    /// Opens another circuit. If `assigned_relay` is set, the channel through that relay is opened first.
    fn open(&mut self, turn: Turn, assigned_relay: Option<NodeId>, effects: &mut Vec<Effect>) {
        let half = |salt| turn.random_below(salt, u64::from(u32::MAX)) + 1;
        let incarnation = *self.incarnation.get_or_insert(half(1) as u32);
        // The salt varies because several circuits may open in one turn.
        let circuit = CircuitId(u64::from(incarnation) << 32 | half(2 + self.circuits.len() as u64));
        if self.circuits.contains_key(&circuit) {
            return;
        }
        self.circuits
            .insert(circuit, PairCircuit { assigned_relay, waits: assigned_relay.is_some(), ..PairCircuit::default() });
        effects.push(Effect::CircuitAdd { circuit });
        self.request_channels(circuit, effects);
    }

    /// Ensures that at least one circuit exists, through any relay. This opens the first circuit or replaces the last
    /// one.
    fn open_if_none(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        if self.is_dialer() && !self.relays.is_empty() && self.circuits.values().all(|known| known.closing) {
            self.open(turn, None, effects);
        }
    }

    fn relay_up(&mut self, turn: Turn, relay: NodeId, effects: &mut Vec<Effect>) {
        self.relays.insert(relay);
        if !self.is_dialer() {
            return;
        }
        for circuit in self.circuits.keys().copied().collect::<Vec<_>>() {
            self.request_channel(relay, circuit, effects);
        }
        self.open_if_none(turn, effects);
        // A relay that takes new connections may have lost its circuit meanwhile.
        self.level(turn, effects);
    }

    fn relay_down(&mut self, turn: Turn, relay: NodeId, effects: &mut Vec<Effect>) {
        self.relays.remove(&relay);
        for circuit in self.circuits.keys().copied().collect::<Vec<_>>() {
            self.channel_remove(relay, circuit, effects);
            let Some(known) = self.circuits.get_mut(&circuit) else { continue };
            known.channels.remove(&relay);
            if known.waits && known.assigned_relay == Some(relay) {
                self.abandon_circuit(turn, circuit, "the session with its relay ended", effects);
            } else if self.is_dialer() {
                // If there are more relays than channels per circuit, another relay can take this one's place.
                self.request_channels(circuit, effects);
            }
        }
    }

    /// Removes an additional circuit that could not be established. Another circuit carries the flows until a timer
    /// retries the relay.
    fn abandon_circuit(&mut self, turn: Turn, circuit: CircuitId, reason: &str, effects: &mut Vec<Effect>) {
        self.remove(circuit, reason, effects);
        self.refusals = self.refusals.saturating_add(1);
        let wait = retry::backoff(&turn, self.refusals, SPREAD_RETRY_MIN, SPREAD_RETRY_MAX);
        effects.push(Effect::StartTimer { timer: Timer::Spread, after_ms: wait.as_millis() as u64 });
        self.open_if_none(turn, effects);
    }

    fn opened(&mut self, relay: NodeId, circuit: CircuitId, tokens: ChannelTokens, effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.get_mut(&circuit) else {
            return effects.push(Effect::ChannelClose { relay, circuit });
        };
        // The relay's notice that it closed the channel may arrive before this response. The timer then retries.
        let is_closed = known.channels.get(&relay).is_some_and(|channel| channel.phase == ChannelPhase::Waiting);
        if is_closed || !self.relays.contains(&relay) {
            return;
        }
        let waited = core::mem::take(&mut known.waits);
        self.channel_add(relay, circuit, tokens, effects);
        self.dial(circuit, effects);
        if waited {
            self.request_channels(circuit, effects);
        }
    }

    fn dial(&mut self, circuit: CircuitId, effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.get_mut(&circuit) else { return };
        if known.connection.is_none() && !known.dialling && known.added().next().is_some() {
            known.dialling = true;
            effects.push(Effect::Dial { circuit });
        }
    }

    fn offered(&mut self, relay: NodeId, circuit: CircuitId, tokens: ChannelTokens, effects: &mut Vec<Effect>) {
        // The offer may arrive before `RelayUp`, so the session is not checked. The channel is removed when the session
        // ends.
        if self.is_dialer() {
            return;
        }
        if !self.circuits.contains_key(&circuit) {
            if self.circuits.len() >= CIRCUITS_TAKEN_MAX {
                let Some(spare) = self.circuit_to_evict(circuit) else {
                    return effects.push(Effect::ChannelClose { relay, circuit });
                };
                self.remove(spare, "the peer opened another circuit", effects);
            }
            self.circuits.insert(circuit, PairCircuit::default());
            effects.push(Effect::CircuitAdd { circuit });
        }
        self.channel_add(relay, circuit, tokens, effects);
    }

    /// Returns the circuit to evict in favor of an offered one. Established circuits are never evicted, and circuits
    /// from another incarnation of the dialing end go first.
    fn circuit_to_evict(&self, offered: CircuitId) -> Option<CircuitId> {
        let free = self.circuits.iter().filter(|(_, known)| known.connection.is_none());
        free.map(|(circuit, _)| *circuit)
            .min_by_key(|circuit| (incarnation_of(*circuit) == incarnation_of(offered), *circuit))
    }

    fn remove(&mut self, circuit: CircuitId, reason: &str, effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.remove(&circuit) else { return };
        self.reported_circuits.remove(&circuit);
        if self.is_dialer() {
            for relay in known.added() {
                effects.push(Effect::ChannelClose { relay, circuit });
            }
        }
        let reason = reason.to_owned();
        effects.push(Effect::CircuitRemove { circuit, reason: reason.clone() });
        if known.connection.is_some() {
            effects.push(Effect::Down { circuit, reason });
        }
    }

    fn connected(&mut self, circuit: CircuitId, connection: u64, effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.get_mut(&circuit) else {
            effects.push(Effect::CircuitRemove { circuit, reason: "no longer needed".to_owned() });
            return;
        };
        known.dialling = false;
        known.failures = 0;
        known.connection = Some(connection);
        effects.push(Effect::Up { circuit, connection });
        if self.is_dialer() {
            self.refusals = 0;
            return;
        }
        // If the dialing end restarted, its earlier circuits are dead.
        let older = self.circuits.keys().filter(|other| incarnation_of(**other) != incarnation_of(circuit)).copied();
        for older in older.collect::<Vec<_>>() {
            self.remove(older, "the peer opened another circuit", effects);
        }
    }

    fn closed(&mut self, turn: Turn, circuit: CircuitId, reason: &str, effects: &mut Vec<Effect>) {
        self.last_error = Some(reason.to_owned());
        if let Some(known) = self.circuits.get(&circuit)
            && !self.is_dialer()
        {
            // The dialing end may still be using this circuit, so it must learn that the channels are closed.
            for relay in known.added() {
                effects.push(Effect::ChannelClose { relay, circuit });
            }
        }
        self.remove(circuit, reason, effects);
        self.open_if_none(turn, effects);
    }

    fn assign(
        &mut self,
        turn: Turn,
        relays: Vec<NodeId>,
        circuits: BTreeMap<CircuitId, CircuitSummary>,
        effects: &mut Vec<Effect>,
    ) {
        self.assigned_relays = relays;
        self.reported_circuits = circuits;
        self.reported_circuits.retain(|circuit, _| self.circuits.contains_key(circuit));
        self.level(turn, effects);
    }

    /// Keeps one circuit on each relay that takes new connections, and marks unneeded idle circuits as surplus.
    fn level(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        if !self.is_dialer() {
            return;
        }
        for assigned in self.assigned_relays.clone() {
            if self.at(assigned).next().is_some() || !self.relays.contains(&assigned) {
                continue;
            }
            if let Some(circuit) = self.idle_elsewhere() {
                self.reported_circuits.insert(circuit, CircuitSummary { relay: Some(assigned), busy: false });
                effects.push(Effect::Move { circuit, relay: assigned });
                self.rebalancing.apply_again();
            } else if self.circuits.len() < CIRCUITS_OF_A_PAIR_MAX && self.is_usable() {
                self.open(turn, Some(assigned), effects);
            }
        }
        self.mark_surplus(effects);
    }

    /// The circuits that `relay` carries, and those that are being opened for it.
    fn at(&self, relay: NodeId) -> impl Iterator<Item = CircuitId> + '_ {
        let is_there = move |circuit: &CircuitId, known: &PairCircuit| match self.reported_circuits.get(circuit) {
            Some(summary) => summary.relay == Some(relay),
            None => known.assigned_relay == Some(relay),
        };
        let open = self.circuits.iter().filter(|(_, known)| !known.closing);
        open.filter(move |(circuit, known)| is_there(circuit, known)).map(|(circuit, _)| *circuit)
    }

    /// Returns an idle circuit that is not needed on its current relay.
    fn idle_elsewhere(&self) -> Option<CircuitId> {
        let needed = self.needed_circuits();
        let idle = self.circuits.iter().filter(|(circuit, known)| known.serves() && !needed.contains(circuit));
        let empty = |summary: &CircuitSummary| !summary.busy;
        idle.map(|(circuit, _)| *circuit).find(|circuit| self.reported_circuits.get(circuit).is_some_and(empty))
    }

    /// Returns the circuits to keep open: one on each assigned relay, or a single other circuit if no assigned relay
    /// has one.
    fn needed_circuits(&self) -> BTreeSet<CircuitId> {
        let serves = |circuit: &CircuitId| self.circuits.get(circuit).is_some_and(PairCircuit::serves);
        let busy = |circuit: &CircuitId| self.reported_circuits.get(circuit).is_some_and(|summary| summary.busy);
        let best = |circuit: &CircuitId| (!busy(circuit), *circuit);
        let at = |assigned: &NodeId| self.at(*assigned).filter(serves).min_by_key(best);
        let needed: BTreeSet<CircuitId> = self.assigned_relays.iter().filter_map(at).collect_set();
        if !needed.is_empty() {
            return needed;
        }
        self.circuits.keys().filter(|circuit| serves(circuit)).copied().min_by_key(best).into_iter().collect_set()
    }

    fn mark_surplus(&mut self, effects: &mut Vec<Effect>) {
        let needed = self.needed_circuits();
        for (circuit, known) in &mut self.circuits {
            let idle = self.reported_circuits.get(circuit).is_some_and(|summary| !summary.busy);
            let surplus = known.serves() && idle && !needed.contains(circuit);
            if surplus && !known.surplus {
                let timer = Timer::Surplus(*circuit);
                effects.push(Effect::StartTimer { timer, after_ms: CIRCUIT_IDLE_TIMEOUT.as_millis() as u64 });
            }
            known.surplus = surplus;
        }
    }

    /// At the accepting end, removes a circuit that was never established and has no channels left. The dialing end has
    /// abandoned it.
    fn remove_if_abandoned(&mut self, circuit: CircuitId, effects: &mut Vec<Effect>) {
        let known = if self.is_dialer() { None } else { self.circuits.get(&circuit) };
        if known.is_some_and(|known| known.connection.is_none() && known.added().next().is_none()) {
            self.remove(circuit, "the peer abandoned it", effects);
        }
    }

    fn retire(&mut self, circuit: CircuitId, effects: &mut Vec<Effect>) {
        let others = self.circuits.iter().any(|(other, known)| *other != circuit && known.serves() && !known.surplus);
        let Some(known) = self.circuits.get_mut(&circuit).filter(|known| known.surplus && known.serves()) else {
            return;
        };
        if others {
            known.closing = true;
            effects.push(Effect::ProposeClose { circuit });
        }
    }

    fn dial_failed(&mut self, turn: Turn, circuit: CircuitId, reason: String, effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.get_mut(&circuit) else { return };
        known.dialling = false;
        known.failures = known.failures.saturating_add(1);
        let wait = retry::backoff(&turn, known.failures, DIAL_RETRY_MIN, DIAL_RETRY_MAX);
        effects.push(Effect::StartTimer { timer: Timer::Dial(circuit), after_ms: wait.as_millis() as u64 });
        self.last_error = Some(reason);
    }

    fn timer(&mut self, turn: Turn, timer: Timer, effects: &mut Vec<Effect>) {
        let known = |circuit| self.circuits.get(&circuit);
        match timer {
            Timer::Channel(relay, circuit) => {
                let channel = known(circuit).and_then(|known| known.channels.get(&relay));
                if channel.is_some_and(|channel| channel.phase == ChannelPhase::Waiting) {
                    self.request_channel(relay, circuit, effects);
                }
            }
            Timer::Stranded(circuit) => {
                if known(circuit).is_some_and(|known| known.stranded) {
                    self.closed(turn, circuit, "no relay was available within flow_wait_seconds", effects);
                }
            }
            Timer::Surplus(circuit) if self.is_dialer() => self.retire(circuit, effects),
            Timer::Surplus(circuit) => self.remove_if_abandoned(circuit, effects),
            Timer::Dial(circuit) => self.dial(circuit, effects),
            Timer::Spread => self.level(turn, effects),
        }
    }
}

impl Behavior for Peer {
    const NAME: &'static str = "peer";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::RelayUp { relay } => self.relay_up(turn, relay, effects),
            Event::RelayDown { relay } => self.relay_down(turn, relay, effects),
            Event::ChannelOpened { relay, circuit, tokens } => self.opened(relay, circuit, tokens, effects),
            Event::ChannelRefused { relay, circuit, reason } => {
                if self.circuits.get(&circuit).is_some_and(|known| known.waits) {
                    self.abandon_circuit(turn, circuit, &reason, effects);
                } else {
                    self.schedule_channel_request(turn, relay, circuit, reason, effects);
                }
            }
            Event::ChannelOffered { relay, circuit, tokens } => self.offered(relay, circuit, tokens, effects),
            Event::ChannelClosed { relay, circuit, reason } => {
                self.channel_remove(relay, circuit, effects);
                if self.is_dialer() {
                    self.schedule_channel_request(turn, relay, circuit, reason, effects);
                }
            }
            Event::Connected { circuit, connection } => self.connected(circuit, connection, effects),
            Event::DialFailed { circuit, reason } => self.dial_failed(turn, circuit, reason, effects),
            Event::Closed { circuit, connection, reason } => {
                if self.circuits.get(&circuit).is_some_and(|known| known.connection == Some(connection)) {
                    self.closed(turn, circuit, &reason, effects);
                }
            }
            Event::NoRelay { circuit, wait_ms } => {
                if let Some(known) = self.circuits.get_mut(&circuit).filter(|known| !known.stranded) {
                    known.stranded = true;
                    effects.push(Effect::StartTimer { timer: Timer::Stranded(circuit), after_ms: wait_ms });
                }
            }
            Event::Rerouted { circuit } => {
                if let Some(known) = self.circuits.get_mut(&circuit) {
                    known.stranded = false;
                }
            }
            Event::Assigned { relays, circuits } => self.assign(turn, relays, circuits, effects),
            Event::CloseAgreed { circuit } => {
                if self.circuits.get(&circuit).is_some_and(|known| known.closing) {
                    self.remove(circuit, "it was empty and no relay needed it", effects);
                    self.open_if_none(turn, effects);
                }
            }
            Event::CloseRejected { circuit } => {
                if let Some(known) = self.circuits.get_mut(&circuit) {
                    known.closing = false;
                    known.surplus = false;
                }
            }
            Event::Timer(timer) => self.timer(turn, timer, effects),
            Event::Ranked { order, channels } => self.ranked(order, channels, effects),
            Event::ChannelWanted { relay, circuit } => _ = self.selection.requested.insert(circuit, relay),
            Event::SetbacksLoaded { setbacks } => self.rebalancing.restore(turn.now, setbacks, effects),
            Event::InputsChanged => self.rebalancing.on_inputs_changed(turn.now, effects),
            Event::CheckTimer => self.rebalancing.on_timer(turn.now, effects),
            Event::CheckPostponed => rebalancing::schedule_check(turn.now, effects),
            Event::Observed { check } => self.on_observed(turn, *check, effects),
            Event::Probed { results } => self.rebalancing.on_probed(turn.now, results.as_ref(), effects),
            Event::Rebalanced { completed } => self.rebalancing.on_moved(completed),
            Event::CircuitsListed { circuits } => self.finish_check(turn, circuits, effects),
            Event::RetryRequested => self.rebalancing.assignment.retry_failed(turn.now),
            Event::RelayTrusted { relay } => self.rebalancing.assignment.trust(relay),
            Event::MoveRequested { reply, circuit, relay } => self.on_move_requested(reply, circuit, relay, effects),
            Event::ChannelAwaited { reply, circuit, relay } => {
                effects.push(Effect::MoveOnRequest { reply, circuit, relay });
            }
        }
        self.select_channels(effects);
    }
}
