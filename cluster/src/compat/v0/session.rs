//! Recordings of `session`. A session did not yet note whether its last ping was answered.

use std::collections::BTreeMap;

use postroad_core::{codec::WireError, recording};
use serde::{Deserialize, Serialize};

use super::recording::Recording;
use crate::{
    id::{Generation, LinkId, NodeId, Version},
    relays::session::{self as live, Endpoint, Phase},
};

/// Reads a recording of format 0.
pub fn decode(bytes: &[u8]) -> Result<recording::Recording<live::Session>, WireError> {
    Recording::<Session, live::Event, live::Effect>::decode(bytes)
}

#[derive(Serialize, Deserialize)]
struct Session {
    relay: NodeId,
    address: String,
    phase: Phase,
    failures: u32,
    last_error: Option<String>,
    generation: Generation,
    round_trip_us: Option<u64>,
    policy: Version,
    endpoints: BTreeMap<LinkId, Endpoint>,
    pings: u64,
    applied: Version,
    revocations: Version,
}

impl From<Session> for live::Session {
    fn from(old: Session) -> Self {
        Self {
            relay: old.relay,
            address: old.address,
            phase: old.phase,
            failures: old.failures,
            last_error: old.last_error,
            generation: old.generation,
            round_trip_us: old.round_trip_us,
            policy: old.policy,
            endpoints: old.endpoints,
            pings: old.pings,
            applied: old.applied,
            revocations: old.revocations,
            awaits_pong: false,
            rare_ping_seconds: None,
        }
    }
}
