//! What the relay service keeps of connections, registrations, channels and requests. What is done with each is in the
//! file of its name.

use core::time::Duration;

use postroad_core::{behavior::ReplyId, codec::Since, time::MonotonicTime};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use super::event::{ChannelEnd, GrantVerification};
use crate::{
    id::{CircuitId, Generation, NodeId, PublicKeyBytes},
    limits::{RELAY_PINGS_AFTER, SESSION_SILENCE_MAX},
    refusal::Refusal,
    relays::wire::session::{NodeRequest, NodeResponse},
};

/// A connection of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Connection {
    pub node: NodeId,
    /// The key of its certificate.
    pub public: PublicKeyBytes,
    /// The generation of its session, once it is established.
    pub session: Option<Generation>,
    /// When something last arrived from it.
    pub last_activity: MonotonicTime,
    /// When it was pinged last.
    pub pinged: MonotonicTime,
    /// Pings so far.
    pub pings: u64,
    /// Its requests that were not answered yet.
    pub owed: u32,
    /// The seconds between the node's pings, if it has announced that they are rare.
    #[serde(default, with = "Since::<2>")]
    pub rare_ping_seconds: Option<u8>,
}

impl Connection {
    /// The silence that shows that one of the node's pings is missing.
    fn silence_before_ping(&self) -> Duration {
        RELAY_PINGS_AFTER * self.rare_ping_seconds.map_or(1, u32::from)
    }

    /// The silence that ends the connection.
    pub(super) fn silence_max(&self) -> Duration {
        self.silence_before_ping() + SESSION_SILENCE_MAX.saturating_sub(RELAY_PINGS_AFTER)
    }

    /// When the relay pings the node unless it hears from it: once in each silence, because QUIC repeats a lost ping.
    pub(super) fn ping_due(&self) -> Option<MonotonicTime> {
        let is_unasked = self.session.is_some() && self.pinged <= self.last_activity;
        is_unasked.then(|| self.last_activity.saturating_add(self.silence_before_ping()))
    }

    /// When the silent connection is dropped. The relay always pings first: if it was stalled itself, the node's pings
    /// may be waiting in its socket.
    pub(super) fn drop_due(&self, grace: Duration) -> MonotonicTime {
        if self.ping_due().is_some() {
            return MonotonicTime::NEVER;
        }
        let after_ping = self.pinged.saturating_add(RELAY_PINGS_AFTER);
        self.last_activity.saturating_add(self.silence_max()).max(after_ping).saturating_add(grace)
    }
}

/// A registered endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The node that serves it.
    pub node: NodeId,
    /// The generation of its route.
    pub generation: Generation,
    /// How long it is kept for a node that announced its restart (RP-34).
    pub held_until: Option<MonotonicTime>,
}

/// Which channel: the pair of nodes and their circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChannelKey {
    /// The node with the lower number.
    pub low: NodeId,
    /// The node with the higher number.
    pub high: NodeId,
    pub circuit: CircuitId,
}

/// Text in readable formats: JSON allows only text as keys, and the console shows the relay's channels by them.
impl Serialize for ChannelKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { low, high, circuit } = self;
        if serializer.is_human_readable() {
            serializer.collect_str(&format_args!("{}-{}-{}", low.0, high.0, circuit.0))
        } else {
            (low, high, circuit).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for ChannelKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (low, high, circuit) = if deserializer.is_human_readable() {
            let text = String::deserialize(deserializer)?;
            let mut numbers = text.split('-').map(str::parse);
            match (numbers.next(), numbers.next(), numbers.next(), numbers.next()) {
                (Some(Ok(low)), Some(Ok(high)), Some(Ok(circuit)), None) => (low, high, circuit),
                _ => return Err(D::Error::custom("a channel's key is three numbers: LOW-HIGH-CIRCUIT")),
            }
        } else {
            <(u64, u64, u64)>::deserialize(deserializer)?
        };
        Ok(Self { low: NodeId(low), high: NodeId(high), circuit: CircuitId(circuit) })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Channel {
    /// Its ends: the node that requested it, then the one that it was offered to.
    pub ends: [ChannelEnd; 2],
    /// The pending offer to the peer.
    pub(super) offer: Option<u64>,
    /// The requests that wait for its answer.
    pub(super) waiters: Vec<(NodeId, Asker)>,
}

impl Channel {
    /// Whether its peer has accepted it.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.offer.is_none()
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = ReplyId> + '_ {
        self.waiters.iter().map(|(_, asker)| asker.reply)
    }

    pub(super) fn opened(&self, node: NodeId) -> NodeResponse {
        let end = if self.ends[0].node == node { self.ends[0] } else { self.ends[1] };
        NodeResponse::ChannelOpened { token_out: end.token_out, token_in: end.token_in }
    }
}

impl ChannelKey {
    /// The key of a pair's circuit, whichever of the two is given first.
    #[must_use]
    pub fn new(one: NodeId, other: NodeId, circuit: CircuitId) -> Self {
        Self { low: one.min(other), high: one.max(other), circuit }
    }
}

/// Where an answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Asker {
    pub(super) connection: u64,
    pub(super) reply: ReplyId,
}

/// A request to a node that was not answered yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Asked {
    /// The connection that was asked.
    pub(super) connection: u64,
    pub(super) what: AskedFor,
}

/// What a node was asked for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum AskedFor {
    Offer { key: ChannelKey },
    Admission { connection: u64, reply: ReplyId, target: NodeId, tunnels: u64 },
}

/// A request that waits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct PendingRequest {
    pub(super) asker: Asker,
    pub(super) request: NodeRequest,
    pub(super) grant: GrantVerification,
    /// When it came.
    pub(super) since: MonotonicTime,
    /// When it is refused.
    pub(super) until: MonotonicTime,
    /// The refusal that it gets then.
    pub(super) refusal: Refusal,
}

impl PendingRequest {
    pub(super) const fn reply(&self) -> ReplyId {
        self.asker.reply
    }
}
