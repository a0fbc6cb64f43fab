//! The relay service of a node: its sessions, registered endpoints, open channels and admitted tunnels. It dials
//! nobody (RP-5) and handles no packets: the packet switch forwards them as `SwitchOpen` directs.
//!
//! # Events and effects
//!
//! The actor numbers connections and never uses a number twice. For a connection it sends `Connected` once the
//! certificate was checked, then a `Request` for each request, `Activity` for everything that arrives, and
//! `Disconnected` once.
//! - Each `Request` gets exactly one `Reply` with its `ReplyId`, at once or later, also when its connection has ended.
//!   That for a lane may get a `SwitchLane` instead.
//! - Each `Ask` is answered by exactly one `Answered` with its number, in time; `Notify` and `Ping` are not answered.
//! - A request with a grant carries the result of the actor's check, by the issuers of the accepted snapshot
//!   ([`GrantVerification`]). `VerifyGrant` asks for that check again, after a newer policy has come, and is answered
//!   by one `GrantVerified`.
//! - `Revoked` comes whenever the revocations that count are others. That need not be newer ones: those of a control node
//!   that was removed do not count any more.
//! - `Policy` comes whenever a snapshot was accepted, and first from disk after a start (RP-25, RP-30).
//! - `Resources` comes before a request for a tunnel or a lane, once a second at most (RP-20).
//! - `Request` brings fresh random numbers for a channel's four tokens, from the entropy port: they must be
//!   unguessable.
//! - `StartTimer` starts a timer in place of an earlier one of the same name; it comes back as `Timer`.
//! - `CloseSession` closes a connection; its later `Disconnected` changes nothing.
//!
//! A tunnel of node 2 over link 1, which node 3 serves:
//!
//! ```text
//! Policy { version: v7, .. }
//! Connected { connection: 11, node: n3 }   Request { 11, Hello { g1 } }        -> Reply Welcome { v7 }
//! Request { 11, Register { link-1, g1 } }                                      -> Reply Done
//! Connected { connection: 12, node: n2 }   Request { 12, Hello { g1 } }        -> Reply Welcome { v7 }
//! Request { 12, ChannelOpen { circuit-5, n3 } }       -> SwitchOpen, Ask { 11, ChannelOffer { circuit-5, n2 } }
//! Answered { Done }                                                            -> Reply ChannelOpened
//! Request { 12, Admit { tunnel-9, link-1, g1 } }      -> Ask { 11, Admission { tunnel-9, link-1, n2 } }
//! Answered { Done }                                                            -> Reply Admitted { n3 }
//! ```
//!
//! # Rules
//!
//! A node has one session, the one of the highest generation. Its registrations outlive the change of
//! session, its channels do not, since they belong to a source address; it opens them again. When the policy's lease
//! has ended, no endpoint is registered and no tunnel admitted; sessions and channels, and so open flows, go on.
//! While the relay drains it admits no tunnel and notifies every session; its channels stay, as a last resort,
//! until the drain's time has run out (RP-40).

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, ReplyId, Turn},
    codec::Since,
    collect::Collect,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use crate::{
    id::{ChannelToken, Generation, LaneToken, LinkId, Name, NodeId, Version},
    limits::{ADMISSION_BATCH_MAX, REASON_BYTES_MAX},
    printable::shortened,
    refusal::{Refusal, code},
    relays::{
        lane::pairing::Admission,
        revocation::Revocations,
        shedding::Shedding,
        view::RelayPolicy,
        wire::session::{NodeRequest, NodeResponse, RelayRequest, RelayResponse},
    },
    shared::Shared,
    verified::Verified,
};

mod admission;
mod channel;
mod drain;
mod event;
mod pending;
mod records;
mod registration;
mod revocation;
mod session;
#[cfg(test)]
mod tests;

pub use event::{ChannelEnd, Effect, Event, GrantVerification, Timer};
use records::{Asked, AskedFor, Asker, PendingRequest};
pub use records::{Channel, ChannelKey, Connection, Registration};

/// The relay service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Relay {
    /// The active policy; nothing before the first snapshot.
    pub policy: Option<ActivePolicy>,
    /// Revoked routes, whatever the policy says.
    pub revocations: Revocations,
    /// Connections by the actor's number, with or without a session.
    pub connections: BTreeMap<u64, Connection>,
    /// The one session of each node, by its connection.
    pub sessions: BTreeMap<NodeId, u64>,
    /// Endpoints by link.
    pub registrations: Shared<BTreeMap<LinkId, Registration>>,
    /// Channels by pair and circuit.
    pub channels: Shared<BTreeMap<ChannelKey, Channel>>,
    /// What happened since the start.
    pub counters: Counters,
    links_of: Shared<BTreeMap<NodeId, BTreeSet<LinkId>>>,
    channels_of: Shared<BTreeMap<NodeId, BTreeSet<ChannelKey>>>,
    tokens: Shared<BTreeSet<ChannelToken>>,
    asks: BTreeMap<u64, Asked>,
    last_ask: u64,
    waiting: BTreeMap<u64, PendingRequest>,
    last_waiting: u64,
    sweeping: bool,
    /// When the timer of the next sweep runs out.
    #[serde(default, with = "Since::<2>")]
    next_sweep: MonotonicTime,
    #[serde(default, with = "Since::<2>")]
    shedding: Shedding,
    /// The nodes of the policy that have had a session since the start, whose next one is a reconnect.
    #[serde(default, with = "Since::<2>")]
    greeted: Shared<BTreeSet<NodeId>>,
    /// When the sessions have ended that did so lately, and have no successor.
    #[serde(default, with = "Since::<3>")]
    ended: Shared<BTreeMap<NodeId, MonotonicTime>>,
    /// The registrations whose routes have left the policy, until their nodes withdraw them or their sessions end.
    #[serde(default, with = "Since::<3>")]
    unrouted: Shared<BTreeMap<NodeId, BTreeMap<LinkId, Generation>>>,
    /// How much longer than usual a node may be silent.
    #[serde(default, with = "Since::<3>")]
    grace: Duration,
    /// The nodes whose session has ended in this turn.
    #[serde(skip)]
    ending: Vec<NodeId>,
}

/// The active policy of a relay.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ActivePolicy {
    pub cluster: Name,
    /// The snapshot's version.
    pub version: Version,
    /// When the snapshot was issued.
    pub issued: WallTime,
    /// When the lease ends, on this node's monotonic clock, fixed when the snapshot came: a jump of the wall clock
    /// neither prolongs nor ends it.
    pub until: MonotonicTime,
    /// Shared, because the relay's state is copied for each publication, and a policy has thousands of routes.
    pub policy: Shared<RelayPolicy>,
    /// When the relay disconnects what its drain has left, on the same clock.
    pub disconnects: Option<MonotonicTime>,
    /// The pairs of nodes that a live route connects, the lower one first.
    pairs: Shared<BTreeSet<(NodeId, NodeId)>>,
}

/// Counters since the start, for status and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Sessions established.
    pub welcomed: u64,
    /// Sessions that a newer one of the same node replaced.
    pub replaced: u64,
    /// Sessions closed for their silence.
    pub dropped: u64,
    /// Registrations accepted.
    pub registered: u64,
    pub channels_opened: u64,
    /// Tunnels admitted, in advance too.
    pub admitted: u64,
    /// Refusals by code.
    pub refused: BTreeMap<String, u64>,
    /// Sessions of nodes that have had one before.
    #[serde(default, with = "Since::<2>")]
    pub reconnects: u64,
}

/// The current numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayGauges {
    pub sessions: usize,
    /// Registered endpoints.
    pub registrations: usize,
    /// Channels, including those that wait for their peer.
    pub channels: usize,
    /// Requests that wait for a policy or a registration.
    pub waiting: usize,
}

/// The next step of a request.
enum Step {
    Answer(NodeResponse),
    /// Answer it when something has changed, or with this refusal when that long has passed since it came.
    Wait(Duration, Refusal),
    /// A node was asked; its answer decides.
    Asked,
}

impl Behavior for Relay {
    const NAME: &'static str = "relay";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        if crate::mutation::ignores_policy_updates() && self.ignores_change(&event, effects) {
            return;
        }
        match event {
            Event::Policy { cluster, version, issued, ends, policy } => {
                let until = turn.now.saturating_add(ends.since(turn.wall));
                let pairs = pairs(&policy).into();
                let disconnects = policy.drain.map(|drain| turn.now.saturating_add(drain.ends.since(turn.wall)));
                let held =
                    ActivePolicy { cluster, version, issued, until, policy: (*policy).into(), disconnects, pairs };
                self.policy_came(turn, held, effects);
            }
            Event::Revoked { revocations } => {
                self.revoked(revocations.map(Verified::into_inner).unwrap_or_default(), effects);
            }
            Event::Connected { connection, node, public } => self.connected(turn, connection, node, public, effects),
            Event::Disconnected { connection, reason } => self.end(connection, &reason, effects),
            Event::Activity { connection } => self.record_activity(turn, connection),
            Event::Request { connection, reply, request, grant, draws } => {
                self.record_activity(turn, connection);
                self.request(turn, Asker { connection, reply }, request, grant, draws, effects);
            }
            Event::Answered { ask, response } => self.answered(turn, ask, response, effects),
            Event::GrantVerified { waiting, grant } => self.checked(turn, waiting, grant, effects),
            Event::Timer(Timer::Sweep) => self.sweep(turn, effects),
            Event::Resources { resources, is_alone } => self.shedding.measured(turn.now, resources, is_alone),
            Event::Grace { ms } => self.grace = Duration::from_millis(ms),
        }
        self.note_ends(turn.now);
        self.sweep_in_time(turn.now, effects);
    }
}

impl Relay {
    /// The current numbers.
    #[must_use]
    pub fn gauges(&self) -> RelayGauges {
        RelayGauges {
            sessions: self.sessions.len(),
            registrations: self.registrations.len(),
            channels: self.channels.len(),
            waiting: self.waiting.len(),
        }
    }

    /// With the mutation that ignores changes, refuses them all.
    fn ignores_change(&mut self, event: &Event, effects: &mut Vec<Effect>) -> bool {
        match event {
            Event::Policy { .. } | Event::Revoked { .. } => true,
            Event::Request { reply, request: NodeRequest::Revocations { .. }, .. } => {
                self.reply(*reply, NodeResponse::Refused(ended("this relay ignores changes")), effects);
                true
            }
            _ => false,
        }
    }

    /// The requests that will be answered later.
    #[must_use]
    pub fn unanswered(&self) -> BTreeSet<ReplyId> {
        let asks = self.asks.values().filter_map(|asked| match asked.what {
            AskedFor::Admission { reply, .. } => Some(reply),
            AskedFor::Offer { .. } => None,
        });
        let channels = self.channels.values().flat_map(Channel::waiters);
        asks.chain(channels).chain(self.waiting.values().map(PendingRequest::reply)).collect_set()
    }

    /// Whether there is a policy whose lease has ended.
    #[must_use]
    pub fn lease_has_ended(&self, now: MonotonicTime) -> bool {
        self.policy.as_ref().is_some_and(|held| held.until <= now)
    }

    fn request(
        &mut self,
        turn: Turn,
        asker: Asker,
        request: NodeRequest,
        grant: GrantVerification,
        draws: [ChannelToken; 4],
        effects: &mut Vec<Effect>,
    ) {
        let Some(connection) = self.connections.get(&asker.connection) else {
            return self.reply(asker.reply, NodeResponse::Refused(ended("the session has ended")), effects);
        };
        let node = connection.node;
        match request {
            NodeRequest::Ping { .. } => self.pinged(asker, 1, effects),
            NodeRequest::RarePing { seconds } => self.pinged(asker, seconds, effects),
            // The packet switch checks the proof itself.
            NodeRequest::AddressProof { .. } => self.reply(asker.reply, NodeResponse::Done, effects),
            NodeRequest::Goodbye { session } => self.goodbye(turn, asker, session, effects),
            NodeRequest::Hello { .. } => self.attempt(turn, asker, request, grant, effects),
            _ if connection.session.is_none() => {
                let refusal =
                    Refusal::new(code::SESSION_NOT_GREETED, "the session has no hello yet", "Say hello first");
                self.reply(asker.reply, NodeResponse::Refused(refusal), effects);
            }
            NodeRequest::Unregister { link, generation } => self.unregister(asker, node, link, generation, effects),
            NodeRequest::ChannelOpen { circuit, peer } => {
                self.channel_open(turn, asker, ChannelKey::new(node, peer, circuit), peer, draws, effects);
            }
            NodeRequest::ChannelClose { circuit, peer } => {
                let reason = format!("{node} has closed it");
                self.channel_close(ChannelKey::new(node, peer, circuit), Some(node), &reason, effects);
                self.reply(asker.reply, NodeResponse::Done, effects);
            }
            NodeRequest::LaneOpen { .. } if self.is_draining() => {
                self.reply(asker.reply, NodeResponse::Refused(drain::draining()), effects);
            }
            NodeRequest::LaneOpen { channel } => {
                if let Some(refusal) = self.shedding.lane(turn.now) {
                    return self.reply(asker.reply, NodeResponse::Refused(refusal), effects);
                }
                let admission = Admission { node, session: asker.connection, channel };
                let tokens = [LaneToken(draws[0].0), LaneToken(draws[1].0)];
                effects.push(Effect::SwitchLane { reply: asker.reply, admission, tokens });
            }
            // The actor has handled these; the transport has removed the trace.
            NodeRequest::Revocations { .. }
            | NodeRequest::RevocationsGet
            | NodeRequest::Lease { .. }
            | NodeRequest::Leases { .. }
            | NodeRequest::Traced { .. } => {
                self.reply(asker.reply, NodeResponse::Done, effects);
            }
            NodeRequest::AdmitBatch { ref tunnels, .. } if !(1..=ADMISSION_BATCH_MAX).contains(&tunnels.len()) => {
                let found =
                    format!("{} tunnels were requested at once; 1 to {ADMISSION_BATCH_MAX} are allowed", tunnels.len());
                let refusal =
                    Refusal::new(code::TOO_MANY, found, "Update the node: it requests batches of another size");
                self.reply(asker.reply, NodeResponse::Refused(refusal), effects);
            }
            NodeRequest::Register { .. } | NodeRequest::Admit { .. } | NodeRequest::AdmitBatch { .. } => {
                self.attempt(turn, asker, request, grant, effects);
            }
        }
    }

    fn answered(&mut self, turn: Turn, ask: u64, response: Result<RelayResponse, String>, effects: &mut Vec<Effect>) {
        // A request to a session that has ended was settled then.
        let Some(Asked { connection, what }) = self.asks.remove(&ask) else { return };
        let refusal = match response {
            Ok(RelayResponse::Done) => None,
            Ok(RelayResponse::Refused(refusal)) => {
                let message = shortened(&refusal.to_string(), REASON_BYTES_MAX);
                Some(Refusal::new(code::PEER_REFUSED, format!("the other node refused: {message}"), refusal.hint))
            }
            Err(reason) => Some(absent(&format!("the other node did not answer: {reason}"))),
        };
        if refusal.as_ref().is_none_or(|refusal| refusal.code == code::PEER_REFUSED) {
            self.record_activity(turn, connection);
        }
        match what {
            AskedFor::Offer { key } => self.offer_answered(key, refusal.as_ref(), effects),
            AskedFor::Admission { connection, reply, target, tunnels } => {
                self.admission_answered(Asker { connection, reply }, target, tunnels, refusal, effects);
            }
        }
    }

    fn ask(&mut self, connection: u64, what: AskedFor, request: RelayRequest, effects: &mut Vec<Effect>) -> u64 {
        self.last_ask += 1;
        let ask = self.last_ask;
        self.asks.insert(ask, Asked { connection, what });
        effects.push(Effect::Ask { connection, ask, request });
        ask
    }

    /// Answers a request, and counts it if it is refused.
    fn reply(&mut self, reply: ReplyId, response: NodeResponse, effects: &mut Vec<Effect>) {
        if let NodeResponse::Refused(refusal) = &response {
            *self.counters.refused.entry(refusal.code.to_string()).or_default() += 1;
        }
        effects.push(Effect::Reply { reply, response });
    }

    /// Answers a request that was still pending.
    fn settle(&mut self, asker: Asker, response: NodeResponse, effects: &mut Vec<Effect>) {
        if let Some(connection) = self.connections.get_mut(&asker.connection) {
            connection.owed = connection.owed.saturating_sub(1);
        }
        self.reply(asker.reply, response, effects);
    }

    /// Records that a request will be answered later.
    fn owe(&mut self, asker: Asker) {
        if let Some(connection) = self.connections.get_mut(&asker.connection) {
            connection.owed += 1;
        }
    }

    /// Refuses what would be answered later, where too much is pending already.
    fn check_room(&self, asker: Asker) -> Result<(), Refusal> {
        use crate::limits::{RELAY_ASKS_MAX, RELAY_PENDING_PER_SESSION_MAX, RELAY_WAITING_MAX};
        let owed = self.connections.get(&asker.connection).map_or(0, |connection| connection.owed);
        if owed >= RELAY_PENDING_PER_SESSION_MAX
            || self.asks.len() >= RELAY_ASKS_MAX
            || self.waiting.len() >= RELAY_WAITING_MAX
        {
            return Err(too_many(&format!("{owed} requests of this session and too many in all wait for an answer")));
        }
        Ok(())
    }
}

impl ActivePolicy {
    /// Whether a live route connects these two nodes.
    #[must_use]
    pub fn is_allowed(&self, one: NodeId, other: NodeId) -> bool {
        self.pairs.contains(&(one.min(other), one.max(other)))
    }
}

fn pairs(policy: &RelayPolicy) -> BTreeSet<(NodeId, NodeId)> {
    let ends =
        policy.routes.values().flat_map(|route| route.consumers.iter().map(|consumer| (*consumer, route.target)));
    ends.map(|(one, other)| (one.min(other), one.max(other))).collect_set()
}

fn ended(found: &str) -> Refusal {
    Refusal::new(code::SESSION_REPLACED, found, "The node connects again by itself")
}

fn absent(found: &str) -> Refusal {
    Refusal::new(code::PEER_ABSENT, found, "Another relay may reach it: postroad status")
}

fn too_many(found: &str) -> Refusal {
    Refusal::new(code::TOO_MANY, found, "Try again in a moment, or another relay")
}
