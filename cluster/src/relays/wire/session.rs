//! Messages of the session protocol (`postroad-relay/1`) between a node and a relay. Every request has a response.

use postroad_core::{carries_traces, codec::Message, trace::TraceId};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Challenge, ChannelToken, CircuitId, Generation, LaneToken, LinkId, NodeId, TunnelId, Version},
    refusal::Refusal,
    relays::{grant::SignedGrant, revocation::SignedRevocations},
};

/// A request from a node to a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// The first request of a session.
    Hello {
        /// The session's generation. The upper half is the node's boot count, and the lower half counts sessions since
        /// that boot.
        session: Generation,
    },
    /// A heartbeat. The next one follows in a second.
    Ping {
        /// An increasing sequence number.
        sequence: u64,
    },
    /// Registers an endpoint, replacing any older generation.
    Register {
        link: LinkId,
        /// The generation of the link's route.
        generation: Generation,
        /// The grant that permits the registration.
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
    /// Closes a channel at both ends.
    ChannelClose {
        circuit: CircuitId,
        /// The node at the other end.
        peer: NodeId,
    },
    /// Requests admission of a tunnel; the relay notifies the target node.
    Admit {
        tunnel: TunnelId,
        link: LinkId,
        /// The generation of the route, as known to the consumer.
        generation: Generation,
        /// The grant to open tunnels.
        grant: SignedGrant,
    },
    /// Closes this session gracefully.
    Goodbye {
        /// The session's generation, so that a late goodbye cannot close a newer session.
        session: Generation,
    },
    /// Echoes a challenge that the node received at a new address, which proves that its packets now come from there.
    AddressProof { challenge: Challenge },
    /// Revocations that the relay has not applied (RP-35).
    Revocations { signed: Box<SignedRevocations> },
    /// Requests the relay's revocations, which are newer than the node's.
    RevocationsGet,
    /// Wraps another request with a trace ID, so that the receiver continues the trace.
    Traced {
        trace: TraceId,
        /// The encoded inner request.
        request: Vec<u8>,
    },
    /// Like [`NodeRequest::Admit`], for a batch of tunnels that flows will open within a second. Older relays cannot
    /// decode it, in which case each flow requests its own tunnel.
    AdmitBatch {
        /// The tunnels, at least one and at most [`crate::limits::ADMISSION_BATCH_MAX`].
        tunnels: Vec<TunnelId>,
        link: LinkId,
        /// The generation of the route, as known to the consumer.
        generation: Generation,
        /// The grant to open tunnels.
        grant: SignedGrant,
    },
    /// A request about a workload's lease. Older relays cannot decode it, so they do not vote on leases.
    Lease {
        /// The request, encoded by the workload module.
        request: Vec<u8>,
    },
    /// Requests a lane alongside a channel. Older relays cannot decode it, in which case the flow stays on its circuit.
    LaneOpen {
        /// The token that the node writes into its packets to the receiver.
        channel: ChannelToken,
    },
    /// Several requests like [`NodeRequest::Lease`] in one call. It is sent only at format level 2 and above.
    Leases {
        /// At most [`crate::limits::LEASE_BATCH_MAX`].
        requests: Vec<Vec<u8>>,
    },
    /// A heartbeat in a large pool. It is sent only to relays that support format level 2.
    RarePing {
        /// The time until the next ping, capped at [`crate::limits::SESSION_PING_SECONDS_MAX`].
        seconds: u8,
    },
}

carries_traces!(NodeRequest, "session request of a node");

/// A relay's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeResponse {
    /// The session is established.
    Welcome {
        /// The version of the relay's active policy.
        policy: Version,
    },
    /// The request succeeded.
    Done,
    /// The channel is open at both ends.
    ChannelOpened {
        /// The token that the node writes into its packets.
        token_out: ChannelToken,
        /// The token of the packets that the node receives.
        token_in: ChannelToken,
    },
    /// The tunnel or batch was admitted, and the target node was notified.
    Admitted { target: NodeId },
    /// The request was rejected.
    Refused(Refusal),
    /// The relay's revocations, if it has any.
    Revocations { signed: Option<Box<SignedRevocations>> },
    /// The response to [`NodeRequest::Lease`].
    Lease {
        /// The response, encoded by the workload module.
        response: Vec<u8>,
    },
    /// The relay will join the two connections that present these tokens.
    LaneAdmitted {
        /// The sender's and the receiver's tokens.
        tokens: [LaneToken; 2],
    },
    /// The response to [`NodeRequest::Leases`].
    Leases {
        /// The response or error for each request, in order.
        responses: Vec<Result<Vec<u8>, String>>,
    },
}

impl Message for NodeResponse {
    const NAME: &'static str = "session response of a relay";
}

/// A request from a relay to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayRequest {
    /// Checks that an inactive node is alive. Relays of earlier releases send it every second.
    Ping {
        /// An increasing sequence number.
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
        /// A human-readable reason.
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
    /// Announces whether the relay is draining, so that the node can leave it without waiting for a snapshot.
    Drain {
        /// The version of the policy that this notice comes from.
        version: Version,
        /// Whether the relay is draining.
        draining: bool,
    },
    Applied {
        /// The relay has applied every log entry up to this version.
        version: Version,
        /// The version of the relay's newest revocation.
        revocations: Version,
    },
    /// Wraps another request with a trace ID, so that the receiver continues the trace.
    Traced {
        trace: TraceId,
        /// The encoded inner request.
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

/// A node's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayResponse {
    /// The request succeeded.
    Done,
    /// The request was rejected.
    Refused(Refusal),
}

impl Message for RelayResponse {
    const NAME: &'static str = "session response of a node";
}
