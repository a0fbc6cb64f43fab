//! Messages of a session (`postroad-relay/1`): between a node and a relay, each a request with its response.

use postroad_core::{carries_traces, codec::Message, trace::TraceId};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Challenge, ChannelToken, CircuitId, Generation, LaneToken, LinkId, NodeId, TunnelId, Version},
    refusal::Refusal,
    relays::{grant::SignedGrant, revocation::SignedRevocations},
};

/// A request of a node to a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// The first request of a session.
    Hello {
        /// The generation of this session: boots of the node in the upper half, sessions since in the lower.
        session: Generation,
    },
    /// Proof of life; the next one follows in a second.
    Ping {
        /// Counts up.
        sequence: u64,
    },
    /// Registers an endpoint; replaces an older generation of it.
    Register {
        link: LinkId,
        /// The generation of its route.
        generation: Generation,
        /// The grant to register.
        grant: SignedGrant,
    },
    /// Ends a registration of this generation or an older one.
    Unregister { link: LinkId, generation: Generation },
    /// Opens a channel of a circuit to a peer through this relay, which offers it to the peer.
    ChannelOpen {
        circuit: CircuitId,
        /// The node at the other end.
        peer: NodeId,
    },
    /// Closes it at both ends.
    ChannelClose {
        circuit: CircuitId,
        /// The node at the other end.
        peer: NodeId,
    },
    /// Requests admission of a tunnel; the relay notifies the target node.
    Admit {
        tunnel: TunnelId,
        link: LinkId,
        /// The generation of its route that the consumer knows.
        generation: Generation,
        /// The grant to open tunnels.
        grant: SignedGrant,
    },
    /// The node ends this session on purpose.
    Goodbye {
        /// The session's generation: a late goodbye ends nothing newer.
        session: Generation,
    },
    /// The node repeats a challenge that it received at a new address: from now on its packets come from there.
    AddressProof { challenge: Challenge },
    /// Revocations that the relay has not applied (RP-35).
    Revocations { signed: Box<SignedRevocations> },
    /// Requests the relay's revocations, which are newer than the node's.
    RevocationsGet,
    /// Any other request, as part of a trace, which the receiver continues.
    Traced {
        trace: TraceId,
        /// The request, encoded like one.
        request: Vec<u8>,
    },
    /// Requests tunnels that flows will open within a second, as [`NodeRequest::Admit`] does for one. An older relay
    /// cannot decode it; then each flow requests its own.
    AdmitBatch {
        /// The tunnels, at least one and at most [`crate::limits::ADMISSION_BATCH_MAX`].
        tunnels: Vec<TunnelId>,
        link: LinkId,
        /// The generation of its route that the consumer knows.
        generation: Generation,
        /// The grant to open tunnels.
        grant: SignedGrant,
    },
    /// A request about the lease of a workload. An older relay cannot decode it, and so votes on none.
    Lease {
        /// The request, as workloads encode it.
        request: Vec<u8>,
    },
    /// Requests a lane beside a channel. An older relay cannot decode it; then the flow stays on its circuit.
    LaneOpen {
        /// The token that the node writes into its packets to the receiver.
        channel: ChannelToken,
    },
    /// Several requests like [`NodeRequest::Lease`] in one call. It is sent only at format level 2 and above.
    Leases {
        /// At most [`crate::limits::LEASE_BATCH_MAX`].
        requests: Vec<Vec<u8>>,
    },
    /// Proof of life in a large pool. It is sent only to relays that read format level 2.
    RarePing {
        /// When the next one follows; more than [`crate::limits::SESSION_PING_SECONDS_MAX`] counts as that.
        seconds: u8,
    },
}

carries_traces!(NodeRequest, "session request of a node");

/// A relay's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeResponse {
    /// The session is established.
    Welcome {
        /// The version of the relay's active policy.
        policy: Version,
    },
    /// Done, nothing to add.
    Done,
    /// The channel is open at both ends.
    ChannelOpened {
        /// The token that the node writes into its packets.
        token_out: ChannelToken,
        /// The token of the packets that the node receives.
        token_in: ChannelToken,
    },
    /// The tunnel is admitted, or each of those requested in advance, and the target node was notified.
    Admitted { target: NodeId },
    /// Not done, and why.
    Refused(Refusal),
    /// The relay's revocations; nothing if it has none.
    Revocations { signed: Option<Box<SignedRevocations>> },
    /// The response to [`NodeRequest::Lease`].
    Lease {
        /// The response, as workloads encode it.
        response: Vec<u8>,
    },
    /// The relay joins the two connections that show these tokens.
    LaneAdmitted {
        /// The sender's, and the receiver's.
        tokens: [LaneToken; 2],
    },
    /// The response to [`NodeRequest::Leases`].
    Leases {
        /// For each request in its order: the response, or why there is none.
        responses: Vec<Result<Vec<u8>, String>>,
    },
}

impl Message for NodeResponse {
    const NAME: &'static str = "session response of a relay";
}

/// A request of a relay to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayRequest {
    /// Asks a node that has been silent for proof of life. Relays of earlier releases ask each second.
    Ping {
        /// Counts up.
        sequence: u64,
    },
    /// A peer has opened a channel.
    ChannelOffer {
        circuit: CircuitId,
        /// The node at the other end.
        peer: NodeId,
        /// The token that the node writes into its packets.
        token_out: ChannelToken,
        /// The token of the packets that the node receives.
        token_in: ChannelToken,
    },
    /// A channel has ended.
    ChannelClosed {
        circuit: CircuitId,
        /// The node at the other end.
        peer: NodeId,
        /// Why, for people.
        reason: String,
    },
    /// A consumer's tunnel was admitted.
    Admission {
        tunnel: TunnelId,
        link: LinkId,
        /// The generation of the route that the relay knows.
        generation: Generation,
        consumer: NodeId,
    },
    /// The relay's own notice whether it drains; the node leaves it at once, without waiting for its snapshot.
    Drain {
        /// The version of the policy that this is from.
        version: Version,
        /// Whether it drains.
        draining: bool,
    },
    Applied {
        /// Everything that was agreed up to this version.
        version: Version,
        /// The newest of the revocations that it has.
        revocations: Version,
    },
    /// Any other request, as part of a trace, which the receiver continues.
    Traced {
        trace: TraceId,
        /// The request, encoded like one.
        request: Vec<u8>,
    },
    /// Tunnels of a consumer were admitted in advance.
    AdmissionBatch {
        /// The tunnels, at most [`crate::limits::ADMISSION_BATCH_MAX`].
        tunnels: Vec<TunnelId>,
        link: LinkId,
        /// The generation of the route that the relay knows.
        generation: Generation,
        consumer: NodeId,
    },
}

carries_traces!(RelayRequest, "session request of a relay");

/// A node's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayResponse {
    /// Done, nothing to add.
    Done,
    /// Not done, and why.
    Refused(Refusal),
}

impl Message for RelayResponse {
    const NAME: &'static str = "session response of a node";
}
