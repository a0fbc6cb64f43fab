//! Recordings of `peer`. Circuits had two packet sizes; the fields `large` and `fits` chose between them, and are dropped.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::WireError, recording};
use serde::{Deserialize, Serialize};

use super::{convert_values, recording::Recording};
use crate::{
    id::{CircuitId, NodeId},
    relays::peer::{self as live, Channel, ChannelTokens, Timer},
};

/// Reads a recording of format 0.
pub fn decode(bytes: &[u8]) -> Result<recording::Recording<live::Peer>, WireError> {
    Recording::<Peer, Event, Effect>::decode(bytes)
}

#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_field_names, reason = "the names are those of the live type")]
struct Peer {
    me: NodeId,
    peer: NodeId,
    relays: BTreeSet<NodeId>,
    circuits: BTreeMap<CircuitId, PairCircuit>,
    assigned_relays: Vec<NodeId>,
    reported_circuits: BTreeMap<CircuitId, CircuitSummary>,
    large: bool,
    refusals: u32,
    last_error: Option<String>,
    incarnation: Option<u32>,
}

impl From<Peer> for live::Peer {
    fn from(old: Peer) -> Self {
        Self {
            me: old.me,
            peer: old.peer,
            relays: old.relays,
            circuits: convert_values(old.circuits),
            assigned_relays: old.assigned_relays,
            reported_circuits: convert_values(old.reported_circuits),
            refusals: old.refusals,
            last_error: old.last_error,
            incarnation: old.incarnation,
            selection: live::Selection::default(),
            rebalancing: live::Rebalancing::default(),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct PairCircuit {
    assigned_relay: Option<NodeId>,
    waits: bool,
    large: bool,
    channels: BTreeMap<NodeId, Channel>,
    dialling: bool,
    failures: u32,
    connection: Option<u64>,
    stranded: bool,
    surplus: bool,
    closing: bool,
}

impl From<PairCircuit> for live::PairCircuit {
    fn from(old: PairCircuit) -> Self {
        Self {
            assigned_relay: old.assigned_relay,
            waits: old.waits,
            channels: old.channels,
            dialling: old.dialling,
            failures: old.failures,
            connection: old.connection,
            stranded: old.stranded,
            surplus: old.surplus,
            closing: old.closing,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct CircuitSummary {
    relay: Option<NodeId>,
    busy: bool,
    fits: bool,
}

impl From<CircuitSummary> for live::CircuitSummary {
    fn from(old: CircuitSummary) -> Self {
        Self { relay: old.relay, busy: old.busy }
    }
}

#[derive(Serialize, Deserialize)]
enum Event {
    RelayUp { relay: NodeId },
    RelayDown { relay: NodeId },
    ChannelOpened { relay: NodeId, circuit: CircuitId, tokens: ChannelTokens },
    ChannelRefused { relay: NodeId, circuit: CircuitId, reason: String },
    ChannelOffered { relay: NodeId, circuit: CircuitId, tokens: ChannelTokens },
    ChannelClosed { relay: NodeId, circuit: CircuitId, reason: String },
    Connected { circuit: CircuitId, connection: u64 },
    DialFailed { circuit: CircuitId, reason: String },
    Closed { circuit: CircuitId, connection: u64, reason: String },
    NoRelay { circuit: CircuitId, wait_ms: u64 },
    Rerouted { circuit: CircuitId },
    Assigned { relays: Vec<NodeId>, circuits: BTreeMap<CircuitId, CircuitSummary>, large: bool },
    CloseAgreed { circuit: CircuitId },
    CloseRejected { circuit: CircuitId },
    Timer(Timer),
}

impl From<Event> for live::Event {
    fn from(old: Event) -> Self {
        match old {
            Event::RelayUp { relay } => Self::RelayUp { relay },
            Event::RelayDown { relay } => Self::RelayDown { relay },
            Event::ChannelOpened { relay, circuit, tokens } => Self::ChannelOpened { relay, circuit, tokens },
            Event::ChannelRefused { relay, circuit, reason } => Self::ChannelRefused { relay, circuit, reason },
            Event::ChannelOffered { relay, circuit, tokens } => Self::ChannelOffered { relay, circuit, tokens },
            Event::ChannelClosed { relay, circuit, reason } => Self::ChannelClosed { relay, circuit, reason },
            Event::Connected { circuit, connection } => Self::Connected { circuit, connection },
            Event::DialFailed { circuit, reason } => Self::DialFailed { circuit, reason },
            Event::Closed { circuit, connection, reason } => Self::Closed { circuit, connection, reason },
            Event::NoRelay { circuit, wait_ms } => Self::NoRelay { circuit, wait_ms },
            Event::Rerouted { circuit } => Self::Rerouted { circuit },
            Event::Assigned { relays, circuits, .. } => Self::Assigned { relays, circuits: convert_values(circuits) },
            Event::CloseAgreed { circuit } => Self::CloseAgreed { circuit },
            Event::CloseRejected { circuit } => Self::CloseRejected { circuit },
            Event::Timer(timer) => Self::Timer(timer),
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Effect {
    CircuitAdd { circuit: CircuitId, large: bool },
    CircuitRemove { circuit: CircuitId, reason: String },
    ChannelOpen { relay: NodeId, circuit: CircuitId },
    ChannelClose { relay: NodeId, circuit: CircuitId },
    ChannelAdd { relay: NodeId, circuit: CircuitId, tokens: ChannelTokens },
    ChannelRemove { relay: NodeId, circuit: CircuitId },
    Dial { circuit: CircuitId },
    Up { circuit: CircuitId, connection: u64 },
    Down { circuit: CircuitId, reason: String },
    Move { circuit: CircuitId, relay: NodeId },
    ProposeClose { circuit: CircuitId },
    StartTimer { timer: Timer, after_ms: u64 },
}

impl From<Effect> for live::Effect {
    fn from(old: Effect) -> Self {
        match old {
            Effect::CircuitAdd { circuit, .. } => Self::CircuitAdd { circuit },
            Effect::CircuitRemove { circuit, reason } => Self::CircuitRemove { circuit, reason },
            Effect::ChannelOpen { relay, circuit } => Self::ChannelOpen { relay, circuit },
            Effect::ChannelClose { relay, circuit } => Self::ChannelClose { relay, circuit },
            Effect::ChannelAdd { relay, circuit, tokens } => Self::ChannelAdd { relay, circuit, tokens },
            Effect::ChannelRemove { relay, circuit } => Self::ChannelRemove { relay, circuit },
            Effect::Dial { circuit } => Self::Dial { circuit },
            Effect::Up { circuit, connection } => Self::Up { circuit, connection },
            Effect::Down { circuit, reason } => Self::Down { circuit, reason },
            Effect::Move { circuit, relay } => Self::Move { circuit, relay },
            Effect::ProposeClose { circuit } => Self::ProposeClose { circuit },
            Effect::StartTimer { timer, after_ms } => Self::StartTimer { timer, after_ms },
        }
    }
}
