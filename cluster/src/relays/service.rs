//! The relay service, which tracks sessions, registered endpoints, open channels and admitted tunnels.
//!
//! The service never dials out (RP-5) and handles no packets. The packet switch forwards them as `SwitchOpen` directs.
//!
//! # Events and effects
//!
//! The actor gives each connection an ID that is never reused. For each connection it sends `Connected` once the
//! certificate is verified, its `Address`, a `Request` for each request, `Activity` whenever data arrives, and one
//! `Disconnected`. A later connection has a higher ID.
//!
//! - Each `Request` gets exactly one `Reply` with its `ReplyId`, immediately or later, even if its connection has
//!   ended. A lane request may get a `SwitchLane` instead.
//! - Each `Ask` results in exactly one `Answered` with its ID, within a timeout. `Notify` and `Ping` have no result.
//! - A request with a grant includes the result of verifying the grant against the issuers in the accepted snapshot
//!   ([`GrantVerification`]). After a newer policy arrives, `VerifyGrant` asks the actor to repeat that check, and
//!   results in one `GrantVerified`.
//! - `Revoked` is sent whenever the effective revocations change. They are not always newer, because the revocations
//!   of a removed control node are discarded.
//! - `Policy` is sent whenever a snapshot is accepted. After a start, the first one comes from disk (RP-25, RP-30).
//! - `Resources` is sent before a tunnel or lane request, at most once per second (RP-20).
//! - `Request` includes fresh random numbers for a channel's four tokens. They come from the entropy port, because the
//!   tokens must be unguessable.
//! - `StartTimer` replaces any earlier timer with the same name, and results in `Timer`.
//! - `CloseSession` closes a connection. The `Disconnected` that follows has no effect.
//!
//! In this example, node 2 opens a tunnel on link 1, which node 3 serves:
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
//! - A node has one session, which is the one with the highest generation. Registrations carry over to a new session.
//!   Channels do not, because they are tied to a source address, so the node reopens them.
//! - If two machines run as the same node, the machine that had the session first takes precedence (`duplicate.rs`).
//! - After the policy's lease expires, the relay registers no endpoints and admits no tunnels. Sessions and channels
//!   continue, and so do open flows.
//! - A draining relay admits no tunnels and notifies every session. Its channels stay open as a last resort until the
//!   drain's deadline (RP-40).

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
mod duplicate;
mod event;
mod pending;
mod records;
mod registration;
mod revocation;
mod session;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use duplicate::DuplicateNode;
use duplicate::{Conflict, Origin};
pub use event::{ChannelEnd, Effect, Event, GrantVerification, Timer};
pub use records::{Channel, ChannelKey, Connection, Registration};
use records::{OutgoingRequest, PendingRequest, ReplyTarget, RequestPurpose};

/// The relay service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Relay {
    /// The active policy, or `None` before the first snapshot.
    pub policy: Option<ActivePolicy>,
    /// The revoked routes, which override the policy.
    pub revocations: Revocations,
    /// All connections, with or without a session, by the ID that the actor assigned.
    pub connections: BTreeMap<u64, Connection>,
    /// The connection ID of each node's only session.
    pub sessions: BTreeMap<NodeId, u64>,
    /// Endpoints by link.
    pub registrations: Shared<BTreeMap<LinkId, Registration>>,
    /// Channels by pair and circuit.
    pub channels: Shared<BTreeMap<ChannelKey, Channel>>,
    /// Counters since startup.
    pub counters: Counters,
    links_of: Shared<BTreeMap<NodeId, BTreeSet<LinkId>>>,
    channels_of: Shared<BTreeMap<NodeId, BTreeSet<ChannelKey>>>,
    tokens: Shared<BTreeSet<ChannelToken>>,
    asks: BTreeMap<u64, OutgoingRequest>,
    last_ask: u64,
    waiting: BTreeMap<u64, PendingRequest>,
    last_waiting: u64,
    sweeping: bool,
    /// When the next sweep timer fires.
    #[serde(default, with = "Since::<2>")]
    next_sweep: MonotonicTime,
    #[serde(default, with = "Since::<2>")]
    shedding: Shedding,
    /// The nodes in the policy that have had a session since startup. Their next session counts as a reconnect.
    #[serde(default, with = "Since::<2>")]
    greeted: Shared<BTreeSet<NodeId>>,
    /// The end times of sessions that ended recently and have not been replaced.
    #[serde(default, with = "Since::<3>")]
    ended: Shared<BTreeMap<NodeId, MonotonicTime>>,
    /// Registrations whose routes were removed from the policy. They are kept until their nodes withdraw them or their
    /// sessions end.
    #[serde(default, with = "Since::<3>")]
    unrouted: Shared<BTreeMap<NodeId, BTreeMap<LinkId, Generation>>>,
    /// Extra time added to the session inactivity timeout.
    #[serde(default, with = "Since::<3>")]
    grace: Duration,
    /// Where each connection comes from.
    #[serde(default, with = "Since::<5>")]
    origins: Shared<BTreeMap<u64, Origin>>,
    /// The nodes that recently ran on two machines.
    #[serde(default, with = "Since::<5>")]
    conflicts: Shared<BTreeMap<NodeId, Conflict>>,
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
    /// When the lease expires, on this node's monotonic clock. It is fixed when the snapshot arrives, so a wall clock
    /// jump neither extends nor shortens the lease.
    pub until: MonotonicTime,
    /// Shared, because the relay's state is copied for each publication, and a policy has thousands of routes.
    pub policy: Shared<RelayPolicy>,
    /// When a draining relay disconnects its remaining channels, on the same clock.
    pub disconnects: Option<MonotonicTime>,
    /// The pairs of nodes that a live route connects, lower ID first.
    pairs: Shared<BTreeSet<(NodeId, NodeId)>>,
}

/// Counters since startup, for status and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Sessions established.
    pub welcomed: u64,
    /// Sessions replaced by a newer session from the same node.
    pub replaced: u64,
    /// Sessions closed for inactivity.
    pub dropped: u64,
    /// Registrations accepted.
    pub registered: u64,
    pub channels_opened: u64,
    /// Tunnels admitted, including those admitted in advance.
    pub admitted: u64,
    /// Rejections by error code.
    pub refused: BTreeMap<String, u64>,
    /// Sessions from nodes that had a session before.
    #[serde(default, with = "Since::<2>")]
    pub reconnects: u64,
}

/// The relay's current gauge values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayGauges {
    pub sessions: usize,
    /// Registered endpoints.
    pub registrations: usize,
    /// Channels, including those waiting for their peer.
    pub channels: usize,
    /// Requests waiting for a policy or a registration.
    pub waiting: usize,
}

/// The next step of a request.
enum Step {
    Respond(NodeResponse),
    /// Retry when the state changes, or reply with this error once the timeout has passed since the request arrived.
    Wait(Duration, Refusal),
    /// The request was passed to a node, whose response decides the outcome.
    Requested,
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
                self.on_new_policy(turn, held, effects);
            }
            Event::Revoked { revocations } => {
                self.revoked(revocations.map_or_default(Verified::into_inner), effects);
            }
            Event::Connected { connection, node, public } => self.connected(turn, connection, node, public, effects),
            Event::Disconnected { connection, reason } => self.end(connection, &reason, effects),
            Event::Activity { connection } => self.record_activity(turn, connection),
            Event::Request { connection, reply, request, grant, draws } => {
                self.record_activity(turn, connection);
                self.request(turn, ReplyTarget { connection, reply }, request, grant, draws, effects);
            }
            Event::Answered { ask, response } => self.on_response(turn, ask, response, effects),
            Event::GrantVerified { waiting, grant } => self.checked(turn, waiting, grant, effects),
            Event::Timer(Timer::Sweep) => self.sweep(turn, effects),
            Event::Resources { resources, is_alone } => self.shedding.measured(turn.now, resources, is_alone),
            Event::Grace { ms } => self.grace = Duration::from_millis(ms),
            Event::Address { connection, address } => self.record_address(connection, address),
        }
        self.record_ended_sessions(turn.now);
        self.schedule_sweep(turn.now, effects);
    }
}

impl Relay {
    /// Returns the current gauge values.
    #[must_use]
    pub fn gauges(&self) -> RelayGauges {
        RelayGauges {
            sessions: self.sessions.len(),
            registrations: self.registrations.len(),
            channels: self.channels.len(),
            waiting: self.waiting.len(),
        }
    }

    /// Drops or rejects every policy and revocation update. Used only by the mutation that ignores updates.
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

    /// The requests that are still waiting for a reply.
    #[must_use]
    pub fn unanswered(&self) -> BTreeSet<ReplyId> {
        let asks = self.asks.values().filter_map(|asked| match asked.what {
            RequestPurpose::Admission { reply, .. } => Some(reply),
            RequestPurpose::Offer { .. } => None,
        });
        let channels = self.channels.values().flat_map(Channel::waiters);
        asks.chain(channels).chain(self.waiting.values().map(PendingRequest::reply)).collect_set()
    }

    /// Whether the relay has a policy whose lease has expired.
    #[must_use]
    pub fn lease_has_ended(&self, now: MonotonicTime) -> bool {
        self.policy.as_ref().is_some_and(|held| held.until <= now)
    }

    fn request(
        &mut self,
        turn: Turn,
        asker: ReplyTarget,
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
                let refusal = Refusal::new(
                    code::SESSION_NOT_GREETED,
                    "the session has not been opened yet",
                    "Send a hello message first",
                );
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
            // The actor has already handled these, and the transport has unwrapped `Traced`.
            NodeRequest::Revocations { .. }
            | NodeRequest::RevocationsGet
            | NodeRequest::Lease { .. }
            | NodeRequest::Leases { .. }
            | NodeRequest::Traced { .. } => {
                self.reply(asker.reply, NodeResponse::Done, effects);
            }
            NodeRequest::AdmitBatch { ref tunnels, .. } if !(1..=ADMISSION_BATCH_MAX).contains(&tunnels.len()) => {
                let found = format!(
                    "{} tunnels were requested in one batch; 1 to {ADMISSION_BATCH_MAX} are allowed",
                    tunnels.len()
                );
                let refusal =
                    Refusal::new(code::TOO_MANY, found, "Update the node, because it uses a different batch size");
                self.reply(asker.reply, NodeResponse::Refused(refusal), effects);
            }
            NodeRequest::Register { .. } | NodeRequest::Admit { .. } | NodeRequest::AdmitBatch { .. } => {
                self.attempt(turn, asker, request, grant, effects);
            }
        }
    }

    fn on_response(
        &mut self,
        turn: Turn,
        ask: u64,
        response: Result<RelayResponse, String>,
        effects: &mut Vec<Effect>,
    ) {
        // Requests to a session that has ended were settled when it ended.
        let Some(OutgoingRequest { connection, what }) = self.asks.remove(&ask) else { return };
        let refusal = match response {
            Ok(RelayResponse::Done) => None,
            Ok(RelayResponse::Refused(refusal)) => {
                let message = shortened(&refusal.to_string(), REASON_BYTES_MAX);
                Some(Refusal::new(
                    code::PEER_REFUSED,
                    format!("the other node rejected the request: {message}"),
                    refusal.hint,
                ))
            }
            Err(reason) => Some(absent_error(&format!("the other node did not respond: {reason}"))),
        };
        if refusal.as_ref().is_none_or(|refusal| refusal.code == code::PEER_REFUSED) {
            self.record_activity(turn, connection);
        }
        match what {
            RequestPurpose::Offer { key } => self.on_offer_response(key, refusal.as_ref(), effects),
            RequestPurpose::Admission { connection, reply, target, tunnels } => {
                self.on_admission_response(ReplyTarget { connection, reply }, target, tunnels, refusal, effects);
            }
        }
    }

    fn send_request(
        &mut self,
        connection: u64,
        what: RequestPurpose,
        request: RelayRequest,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        self.last_ask += 1;
        let ask = self.last_ask;
        self.asks.insert(ask, OutgoingRequest { connection, what });
        effects.push(Effect::Ask { connection, ask, request });
        ask
    }

    /// Replies to a request, and counts rejections.
    fn reply(&mut self, reply: ReplyId, response: NodeResponse, effects: &mut Vec<Effect>) {
        if let NodeResponse::Refused(refusal) = &response {
            *self.counters.refused.entry(refusal.code.to_string()).or_default() += 1;
        }
        effects.push(Effect::Reply { reply, response });
    }

    /// Replies to a pending request.
    fn settle(&mut self, asker: ReplyTarget, response: NodeResponse, effects: &mut Vec<Effect>) {
        if let Some(connection) = self.connections.get_mut(&asker.connection) {
            connection.owed = connection.owed.saturating_sub(1);
        }
        self.reply(asker.reply, response, effects);
    }

    /// Records that a request will get its reply later.
    fn defer_reply(&mut self, asker: ReplyTarget) {
        if let Some(connection) = self.connections.get_mut(&asker.connection) {
            connection.owed += 1;
        }
    }

    /// Rejects a request that would have to wait if too many are already pending.
    fn check_capacity(&self, asker: ReplyTarget) -> Result<(), Refusal> {
        use crate::limits::{RELAY_ASKS_MAX, RELAY_PENDING_PER_SESSION_MAX, RELAY_WAITING_MAX};
        let owed = self.connections.get(&asker.connection).map_or(0, |connection| connection.owed);
        if owed >= RELAY_PENDING_PER_SESSION_MAX
            || self.asks.len() >= RELAY_ASKS_MAX
            || self.waiting.len() >= RELAY_WAITING_MAX
        {
            return Err(too_many(&format!("too many requests are pending on this relay ({owed} from this session)")));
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
    Refusal::new(code::SESSION_REPLACED, found, "The node reconnects automatically")
}

fn absent_error(found: &str) -> Refusal {
    Refusal::new(code::PEER_ABSENT, found, "Another relay may be able to reach it. For details: postroad status")
}

fn too_many(found: &str) -> Refusal {
    Refusal::new(code::TOO_MANY, found, "Try again shortly, or use another relay")
}
