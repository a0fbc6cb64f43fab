//! The state machine for a node's session with one relay. It decides when to dial, which endpoints to register, and
//! when the relay counts as reachable.

mod event;
#[doc(hidden)]
pub mod failure;
pub mod pace;
#[doc(hidden)]
pub mod pings;

use std::collections::BTreeMap;

use postroad_core::{
    behavior::{Behavior, Turn},
    codec::Since,
    retry,
};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, NodeId, Version},
    limits::{
        LARGE_POOL_RETRY_MIN, REGISTER_RETRY_MAX, REGISTER_RETRY_MIN, REVOCATION_FORWARD_DELAY_MIN,
        REVOCATION_FORWARD_JITTER, SESSION_PING_INTERVAL, SESSION_RETRY_MAX, SESSION_RETRY_MIN,
    },
    refusal::Refusal,
    relays::grant::SignedGrant,
};

pub use self::event::{Effect, Event, Timer};

/// The session's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Session {
    pub relay: NodeId,
    /// The relay's address.
    pub address: String,
    pub phase: Phase,
    /// The number of consecutive failed attempts.
    pub failures: u32,
    /// A human-readable reason why the last attempt or session ended.
    pub last_error: Option<String>,
    /// The generation of the last session. Its upper half is the node's boot count.
    pub generation: Generation,
    /// The session's latest round-trip time, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The version of the relay's active policy, as the relay reported it.
    pub policy: Version,
    /// Endpoints to register, by link.
    pub endpoints: BTreeMap<LinkId, Endpoint>,
    /// Pings sent in this session.
    pub pings: u64,
    /// Whether the session is still waiting for a reply after its last ping.
    #[serde(default)]
    pub awaits_pong: bool,
    /// The version that the relay reports as applied.
    pub applied: Version,
    /// The version of this node's newest revocation.
    pub revocations: Version,
    /// The ping interval in seconds in a large pool, or `None` if the relay is pinged every second.
    #[serde(default, with = "Since::<2>")]
    pub rare_ping_seconds: Option<u8>,
}

/// The phase of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Not started, or stopped.
    Idle,
    /// A dial is in progress.
    Dialling,
    /// Connected, and waiting for the response to the hello.
    Greeting { connection: u64 },
    /// The session is established.
    Up { connection: u64 },
    /// Waiting for the retry timer.
    Waiting,
    /// Closed deliberately because this node is shutting down.
    Stopped,
}

/// An endpoint of this node that should be registered with the relay.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The generation of the link's route.
    pub generation: Generation,
    /// The grant that permits the registration.
    pub grant: SignedGrant,
    /// The generation that the relay has confirmed in this session.
    pub registered: Option<Generation>,
    /// The number of consecutive rejections.
    pub refusals: u32,
    /// The last rejection, for display.
    pub refusal: Option<Refusal>,
}

impl Session {
    /// Creates an idle session. `boots` is the node's boot count, which ensures that generations only increase.
    #[must_use]
    pub fn new(relay: NodeId, boots: u32) -> Self {
        Self {
            relay,
            address: String::new(),
            phase: Phase::Idle,
            failures: 0,
            last_error: None,
            generation: Generation(u64::from(boots) << 32),
            round_trip_us: None,
            policy: Version(0),
            endpoints: BTreeMap::new(),
            pings: 0,
            awaits_pong: false,
            applied: Version(0),
            revocations: Version(0),
            rare_ping_seconds: None,
        }
    }

    /// Whether the session is established.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Up { .. })
    }

    const fn connection(&self) -> Option<u64> {
        match self.phase {
            Phase::Greeting { connection } | Phase::Up { connection } => Some(connection),
            _ => None,
        }
    }

    fn dial(&mut self, effects: &mut Vec<Effect>) {
        self.phase = Phase::Dialling;
        effects.push(Effect::Dial { address: self.address.clone() });
    }

    /// Handles a failed dial or a closed session by scheduling a redial.
    fn ended(&mut self, turn: Turn, reason: String, effects: &mut Vec<Effect>) {
        let was_up = self.is_up();
        // An established session proves that the relay works, so only later failures count.
        self.failures = if was_up { 1 } else { self.failures.saturating_add(1) };
        if was_up {
            effects.push(Effect::Down { reason: reason.clone() });
        }
        self.phase = Phase::Waiting;
        self.last_error = Some(reason);
        self.round_trip_us = None;
        self.awaits_pong = false;
        self.applied = Version(0);
        for endpoint in self.endpoints.values_mut() {
            endpoint.registered = None;
        }
        let first = if self.rare_ping_seconds.is_some() { LARGE_POOL_RETRY_MIN } else { SESSION_RETRY_MIN };
        let wait = retry::backoff(&turn, self.failures, first, SESSION_RETRY_MAX);
        effects.push(Effect::StartTimer { timer: Timer::Retry, after_ms: wait.as_millis() as u64 });
    }

    fn retarget(&mut self, address: String, effects: &mut Vec<Effect>) {
        if address == self.address && self.phase != Phase::Idle {
            return;
        }
        self.address = address;
        match self.phase {
            Phase::Idle | Phase::Waiting => self.dial(effects),
            // Let the pending dial finish. The next one uses the new address.
            Phase::Dialling | Phase::Stopped => {}
            Phase::Greeting { connection } | Phase::Up { connection } => {
                effects.push(Effect::Close { connection, reason: "the relay has a new address".to_owned() });
            }
        }
    }

    fn register(&self, link: LinkId, effects: &mut Vec<Effect>) {
        if let (Phase::Up { connection }, Some(endpoint)) = (self.phase, self.endpoints.get(&link)) {
            effects.push(Effect::Register {
                connection,
                link,
                generation: endpoint.generation,
                grant: endpoint.grant.clone(),
            });
        }
    }

    fn set_desired_registrations(
        &mut self,
        wanted: BTreeMap<LinkId, (Generation, SignedGrant)>,
        effects: &mut Vec<Effect>,
    ) {
        let gone: Vec<LinkId> = self.endpoints.keys().filter(|link| !wanted.contains_key(link)).copied().collect();
        for link in gone {
            if let Some(Endpoint { registered: Some(generation), .. }) = self.endpoints.remove(&link)
                && let Some(connection) = self.connection()
            {
                effects.push(Effect::Unregister { connection, link, generation });
            }
        }
        for (link, (generation, grant)) in wanted {
            let known = self.endpoints.get(&link);
            if known.is_some_and(|known| known.generation == generation && known.grant == grant) {
                continue;
            }
            let registered = known.and_then(|known| known.registered);
            self.endpoints.insert(link, Endpoint { generation, grant, registered, refusals: 0, refusal: None });
            self.register(link, effects);
        }
    }

    fn registered(
        &mut self,
        turn: Turn,
        link: LinkId,
        generation: Generation,
        refusal: Option<Refusal>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(endpoint) = self.endpoints.get_mut(&link) else { return };
        match refusal {
            None => {
                endpoint.registered = Some(generation);
                endpoint.refusals = 0;
                endpoint.refusal = None;
            }
            Some(refusal) if generation == endpoint.generation => {
                endpoint.refusals = endpoint.refusals.saturating_add(1);
                endpoint.refusal = Some(refusal);
                let wait = retry::backoff(&turn, endpoint.refusals, REGISTER_RETRY_MIN, REGISTER_RETRY_MAX);
                effects.push(Effect::StartTimer { timer: Timer::Register, after_ms: wait.as_millis() as u64 });
            }
            Some(_) => {}
        }
    }

    /// Starts the timer that forwards revocations to the relay. The delay gives the relay a chance to receive them
    /// directly first.
    fn schedule_revocation_forwarding(&self, turn: Turn, effects: &mut Vec<Effect>) {
        if self.is_up() && self.applied < self.revocations {
            let spread = turn.random_below(3, REVOCATION_FORWARD_JITTER.as_millis() as u64);
            let after_ms = REVOCATION_FORWARD_DELAY_MIN.as_millis() as u64 + spread;
            effects.push(Effect::StartTimer { timer: Timer::ForwardRevocations, after_ms });
        }
    }

    fn applied(&mut self, turn: Turn, version: Version, revocations: Version, effects: &mut Vec<Effect>) {
        let Some(connection) = self.connection() else { return };
        self.applied = self.applied.max(version);
        if self.is_up() {
            effects.push(Effect::Applied { version: self.applied });
        }
        if revocations > self.revocations {
            effects.push(Effect::FetchRevocations { connection });
        }
        self.schedule_revocation_forwarding(turn, effects);
    }

    fn leave(&mut self, effects: &mut Vec<Effect>) {
        match core::mem::replace(&mut self.phase, Phase::Stopped) {
            Phase::Up { connection } => {
                let reason = "this node is stopping".to_owned();
                effects.push(Effect::Goodbye { connection, session: self.generation });
                effects.push(Effect::Down { reason });
            }
            Phase::Greeting { connection } => {
                effects.push(Effect::Close { connection, reason: "this node is stopping".to_owned() });
            }
            Phase::Idle | Phase::Dialling | Phase::Waiting | Phase::Stopped => {}
        }
    }

    /// Sends the next infrequent ping with the node's next batch of pings. If a ping is outstanding, another follows
    /// within a second anyway.
    fn ping_soon(&self, effects: &mut Vec<Effect>) {
        if self.is_up() && !self.awaits_pong && self.rare_ping_seconds.is_some() {
            effects.push(Effect::StartTimer { timer: Timer::Ping, after_ms: 0 });
        }
    }

    fn timer(&mut self, timer: Timer, effects: &mut Vec<Effect>) {
        match (timer, self.phase) {
            (Timer::Retry, Phase::Waiting) => self.dial(effects),
            (Timer::Ping, Phase::Up { connection }) => {
                if self.awaits_pong {
                    effects.push(Effect::PingOverdue { connection });
                }
                self.awaits_pong = true;
                self.pings += 1;
                effects.push(match self.rare_ping_seconds {
                    Some(seconds) => Effect::RarePing { connection, seconds },
                    None => Effect::Ping { connection, sequence: self.pings },
                });
                effects.push(start_ping());
            }
            (Timer::ForwardRevocations, Phase::Up { connection }) if self.applied < self.revocations => {
                effects.push(Effect::ForwardRevocations { connection });
            }
            (Timer::Register, Phase::Up { .. }) => {
                let refused: Vec<LinkId> = self
                    .endpoints
                    .iter()
                    .filter(|(_, endpoint)| endpoint.refusals > 0)
                    .map(|(link, _)| *link)
                    .collect();
                for link in refused {
                    self.register(link, effects);
                }
            }
            _ => {}
        }
    }
}

fn start_ping() -> Effect {
    Effect::StartTimer { timer: Timer::Ping, after_ms: SESSION_PING_INTERVAL.as_millis() as u64 }
}

impl Behavior for Session {
    const NAME: &'static str = "session";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Target { address } => self.retarget(address, effects),
            Event::Endpoints { wanted } => self.set_desired_registrations(wanted, effects),
            Event::Connected { connection } => {
                if self.phase == Phase::Dialling {
                    self.phase = Phase::Greeting { connection };
                    self.generation = self.generation.next();
                    effects.push(Effect::Hello { connection, session: self.generation });
                } else {
                    effects.push(Effect::Close { connection, reason: "no longer needed".to_owned() });
                }
            }
            Event::DialFailed { reason } => {
                if self.phase == Phase::Dialling {
                    self.ended(turn, reason, effects);
                }
            }
            Event::Welcomed { connection, policy } => {
                if self.phase == (Phase::Greeting { connection }) {
                    self.phase = Phase::Up { connection };
                    self.policy = policy;
                    self.failures = 0;
                    effects.push(Effect::Up { connection });
                    effects.push(start_ping());
                    // The relay may have reported a newer version than its policy's while it was handling the hello.
                    self.applied(turn, policy, Version(0), effects);
                    let links: Vec<LinkId> = self.endpoints.keys().copied().collect();
                    for link in links {
                        self.register(link, effects);
                    }
                }
            }
            Event::Closed { connection, reason } => {
                if self.connection() == Some(connection) {
                    self.ended(turn, reason, effects);
                }
            }
            Event::Registered { connection, link, generation, refusal } => {
                if self.connection() == Some(connection) {
                    self.registered(turn, link, generation, refusal, effects);
                }
            }
            Event::Pong { connection, round_trip_us } => {
                if self.connection() == Some(connection) {
                    self.round_trip_us = Some(round_trip_us);
                    self.awaits_pong = false;
                    effects.push(Effect::Measured { round_trip_us });
                    if let Some(seconds) = self.rare_ping_seconds {
                        effects.push(Effect::StartTimer { timer: Timer::Ping, after_ms: u64::from(seconds) * 1_000 });
                    }
                }
            }
            Event::Silent { connection } => {
                if self.connection() == Some(connection) {
                    let reason = "its pings are not answered".to_owned();
                    effects.push(Effect::Close { connection, reason: reason.clone() });
                    self.ended(turn, reason, effects);
                }
            }
            Event::Revocations { version } => {
                self.revocations = version;
                self.schedule_revocation_forwarding(turn, effects);
            }
            Event::Applied { version, revocations } => self.applied(turn, version, revocations, effects),
            Event::Leave => self.leave(effects),
            Event::Timer(timer) => self.timer(timer, effects),
            Event::Pace { seconds } => {
                let rare = Some(seconds).filter(|seconds| *seconds > 1);
                if rare != self.rare_ping_seconds {
                    self.ping_soon(effects);
                    self.rare_ping_seconds = rare;
                }
            }
            Event::Doubt => self.ping_soon(effects),
        }
    }
}

#[cfg(test)]
mod tests;
