//! Tracks the state of one circuit between a pair of nodes, and opens its channels through the relays that both can
//! reach.

use std::collections::BTreeMap;

use postroad_core::{behavior::Turn, retry};
use serde::{Deserialize, Serialize};

use super::{ChannelTokens, Effect, Peer, Timer};
use crate::{
    id::{CircuitId, NodeId},
    limits::{CHANNEL_RETRY_MIN, CHANNELS_OF_A_CIRCUIT_MAX, CIRCUIT_IDLE_TIMEOUT},
};

/// One circuit of the pair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairCircuit {
    /// The relay that the circuit was opened for. `None` for the first circuit, which may use any relay.
    pub assigned_relay: Option<NodeId>,
    /// Whether the circuit is waiting for its channel through the assigned relay. That channel must open first so that
    /// the circuit starts on it.
    pub waits: bool,
    /// Channels by relay.
    pub channels: BTreeMap<NodeId, Channel>,
    /// Whether a dial is in progress.
    pub dialling: bool,
    /// The number of consecutive failed dials.
    pub failures: u32,
    /// Its connection, once it is established.
    pub connection: Option<u64>,
    /// No relay carries it.
    pub stranded: bool,
    /// The circuit is idle and not needed on any relay. It will be closed unless that changes.
    pub surplus: bool,
    /// The circuit is closing and accepts no new flows.
    pub closing: bool,
}

/// A circuit's channel through one relay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub phase: ChannelPhase,
    /// Whether the channel has been added to the socket.
    pub added: bool,
    /// The number of consecutive rejections.
    pub refusals: u32,
    /// A human-readable description of the last rejection.
    pub refusal: Option<String>,
}

/// The phase of a channel on the dialing side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelPhase {
    /// Not requested.
    #[default]
    Idle,
    /// Requested from the relay.
    Asked,
    Open,
    /// Rejected. The channel is requested again when the retry timer fires.
    Waiting,
}

impl PairCircuit {
    /// Whether new flows may use it.
    #[must_use]
    pub const fn serves(&self) -> bool {
        self.connection.is_some() && !self.closing
    }

    pub(super) fn added(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.channels.iter().filter(|(_, channel)| channel.added).map(|(relay, _)| *relay)
    }

    fn needs_channel(&self, relay: NodeId, is_small_pool: bool) -> bool {
        if self.waits {
            return self.assigned_relay == Some(relay);
        }
        self.channels.contains_key(&relay) || is_small_pool && self.channels.len() < CHANNELS_OF_A_CIRCUIT_MAX
    }
}

impl Peer {
    /// Requests a channel from a relay, if the circuit should have one there.
    pub(super) fn request_channel(&mut self, relay: NodeId, circuit: CircuitId, effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.get_mut(&circuit) else { return };
        if self.relays.contains(&relay) && known.needs_channel(relay, self.selection.order.is_empty()) {
            known.channels.entry(relay).or_default().phase = ChannelPhase::Asked;
            effects.push(Effect::ChannelOpen { relay, circuit });
        }
    }

    /// Requests a channel from every relay where the circuit has none yet.
    pub(super) fn request_channels(&mut self, circuit: CircuitId, effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.get(&circuit) else { return };
        let missing: Vec<NodeId> =
            self.relays.iter().filter(|relay| !known.channels.contains_key(relay)).copied().collect();
        for relay in missing {
            self.request_channel(relay, circuit, effects);
        }
    }

    pub(super) fn schedule_channel_request(
        &mut self,
        turn: Turn,
        relay: NodeId,
        circuit: CircuitId,
        reason: String,
        effects: &mut Vec<Effect>,
    ) {
        let longest = self.channel_retry_max(relay, circuit);
        let known = if self.relays.contains(&relay) { self.circuits.get_mut(&circuit) } else { None };
        let Some(channel) = known.and_then(|known| known.channels.get_mut(&relay)) else { return };
        channel.refusals = channel.refusals.saturating_add(1);
        channel.refusal = Some(reason);
        channel.phase = ChannelPhase::Waiting;
        let wait = retry::backoff(&turn, channel.refusals, CHANNEL_RETRY_MIN, longest);
        let timer = Timer::Channel(relay, circuit);
        effects.push(Effect::StartTimer { timer, after_ms: wait.as_millis() as u64 });
    }

    pub(super) fn channel_add(
        &mut self,
        relay: NodeId,
        circuit: CircuitId,
        tokens: ChannelTokens,
        effects: &mut Vec<Effect>,
    ) {
        let Some(known) = self.circuits.get_mut(&circuit) else { return };
        let open = Channel { phase: ChannelPhase::Open, added: true, ..Channel::default() };
        let before = known.channels.insert(relay, open);
        if before.is_some_and(|before| before.added) {
            effects.push(Effect::ChannelRemove { relay, circuit });
        }
        effects.push(Effect::ChannelAdd { relay, circuit, tokens });
    }

    /// Removes a channel from the socket, but keeps its entry so that it is requested again.
    ///
    /// Losing the last channel cancels a pending dial, because the peer may have a new worker that never completes the
    /// handshake, leaving the dial to time out. At the accepting end, a circuit that is not established and has no
    /// channels left is removed after a timeout.
    pub(super) fn channel_remove(&mut self, relay: NodeId, circuit: CircuitId, effects: &mut Vec<Effect>) {
        let dials = self.is_dialer();
        let Some(known) = self.circuits.get_mut(&circuit) else { return };
        let Some(channel) = known.channels.get_mut(&relay).filter(|channel| channel.added) else { return };
        channel.added = false;
        effects.push(Effect::ChannelRemove { relay, circuit });
        if known.added().next().is_some() {
            return;
        }
        if known.dialling {
            effects.push(Effect::DialCancel { circuit });
        }
        if !dials && known.connection.is_none() {
            let timer = Timer::Surplus(circuit);
            effects.push(Effect::StartTimer { timer, after_ms: CIRCUIT_IDLE_TIMEOUT.as_millis() as u64 });
        }
    }
}
