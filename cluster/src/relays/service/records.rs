//! The relay service's records of connections, registrations, channels and requests. The logic for each is in its own
//! sibling module.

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

/// A connection from a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Connection {
    pub node: NodeId,
    /// The key of its certificate.
    pub public: PublicKeyBytes,
    /// The generation of its session, once it is established.
    pub session: Option<Generation>,
    /// When data last arrived from the node.
    pub last_activity: MonotonicTime,
    /// When the node was last pinged.
    pub pinged: MonotonicTime,
    /// Pings so far.
    pub pings: u64,
    /// The number of the node's requests that are waiting for a reply.
    pub owed: u32,
    /// The node's ping interval in seconds, if it has announced a longer interval than the default.
    #[serde(default, with = "Since::<2>")]
    pub rare_ping_seconds: Option<u8>,
}

impl Connection {
    /// The period of inactivity after which one of the node's pings must be missing.
    fn silence_before_ping(&self) -> Duration {
        RELAY_PINGS_AFTER * self.rare_ping_seconds.map_or(1, u32::from)
    }

    /// The period of inactivity after which the connection is closed.
    pub(super) fn silence_max(&self) -> Duration {
        self.silence_before_ping() + SESSION_SILENCE_MAX.saturating_sub(RELAY_PINGS_AFTER)
    }

    /// Returns when the relay should ping an inactive node. It pings only once per period of inactivity, because QUIC
    /// retransmits a lost ping.
    pub(super) fn ping_due(&self) -> Option<MonotonicTime> {
        let has_no_pending_ping = self.session.is_some() && self.pinged <= self.last_activity;
        has_no_pending_ping.then(|| self.last_activity.saturating_add(self.silence_before_ping()))
    }

    /// Returns when an inactive connection should be dropped. The relay always pings first, because if the relay itself
    /// was stalled, the node's pings may be waiting in its socket.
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
    /// The generation of the link's route.
    pub generation: Generation,
    /// When the registration expires, if it is held for a node that announced a restart (RP-34).
    pub held_until: Option<MonotonicTime>,
}

/// Identifies a channel by its pair of nodes and their circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChannelKey {
    /// The node with the lower ID.
    pub low: NodeId,
    /// The node with the higher ID.
    pub high: NodeId,
    pub circuit: CircuitId,
}

/// Serializes as a string in human-readable formats, because JSON keys must be strings and the console lists the
/// relay's channels by key.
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
    /// The requests that are waiting for the peer's response.
    pub(super) waiters: Vec<(NodeId, ReplyTarget)>,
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
    /// Creates the key for a pair's circuit. The order of the two nodes does not matter.
    #[must_use]
    pub fn new(one: NodeId, other: NodeId, circuit: CircuitId) -> Self {
        Self { low: one.min(other), high: one.max(other), circuit }
    }
}

/// The destination of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Asker")]
pub(super) struct ReplyTarget {
    pub(super) connection: u64,
    pub(super) reply: ReplyId,
}

/// A request to a node that is waiting for a response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Asked")]
pub(super) struct OutgoingRequest {
    /// The connection that was asked.
    pub(super) connection: u64,
    pub(super) what: RequestPurpose,
}

/// What a node was asked for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "AskedFor")]
pub(super) enum RequestPurpose {
    Offer { key: ChannelKey },
    Admission { connection: u64, reply: ReplyId, target: NodeId, tunnels: u64 },
}

/// A request that is waiting for a policy or a registration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct PendingRequest {
    pub(super) asker: ReplyTarget,
    pub(super) request: NodeRequest,
    pub(super) grant: GrantVerification,
    /// When the request arrived.
    pub(super) since: MonotonicTime,
    /// When the request times out.
    pub(super) until: MonotonicTime,
    /// The error to return on timeout.
    pub(super) refusal: Refusal,
}

impl PendingRequest {
    pub(super) const fn reply(&self) -> ReplyId {
        self.asker.reply
    }
}
