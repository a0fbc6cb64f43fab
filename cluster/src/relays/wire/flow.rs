//! Messages of the circuit protocol (`postroad-flow/1`): the first frame of each kind of stream, and the stream reset
//! codes.

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use crate::{
    id::{BackendId, Generation, LaneToken, LinkId, NodeId, TunnelId},
    refusal::{Code, code},
    relays::grant::SignedGrant,
};

/// The first frame of a flow's stream. The target node verifies it before reading further.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFrame {
    /// The tunnel ID, which the consumer chooses at random.
    pub tunnel: TunnelId,
    pub link: LinkId,
    /// The generation of the link's route.
    pub generation: Generation,
    /// The consumer's grant.
    pub grant: SignedGrant,
}

impl Message for OpenFrame {
    const NAME: &'static str = "open frame";
    const TAG: Option<u8> = Some(1);
}

/// The first frame of a stream on which an ingress sends several requests to a replica. The target node rejects any
/// later request that the replica is not allowed to receive. Sent only on circuits above format level 1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestsFrame {
    pub open: OpenFrame,
}

impl Message for RequestsFrame {
    const NAME: &'static str = "requests frame";
    const TAG: Option<u8> = Some(7);
}

/// Like [`RequestsFrame`], for requests to a service or port other than the workload's default. Addresses can name one
/// only in a cluster at format level 4.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendFrame {
    pub open: OpenFrame,
    pub backend: BackendId,
}

impl Message for BackendFrame {
    const NAME: &'static str = "backend frame";
    const TAG: Option<u8> = Some(11);
}

/// Wraps a first frame that contains a grant, and adds the grant's [`SignedGrant::key_signature`]. Frames are not
/// versioned by format level, so they omit that field. Sent only on circuits above format level 1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertifiedFrame {
    #[serde(with = "serde_bytes")]
    pub key_signature: Vec<u8>,
    /// An encoded [`OpenFrame`], [`RequestsFrame`], `BackendFrame` or [`LinkTestFrame`].
    #[serde(with = "serde_bytes")]
    pub frame: Vec<u8>,
}

impl Message for CertifiedFrame {
    const NAME: &'static str = "certified frame";
    const TAG: Option<u8> = Some(8);
}

/// The first frame of a link test's stream, which the target node serves itself. Its version byte distinguishes it from
/// an open frame. A node that does not recognize it rejects the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkTestFrame {
    /// A link test needs the same grant and admission as any other tunnel.
    pub open: OpenFrame,
    /// What the target node does.
    pub kind: LinkTestKind,
}

impl Message for LinkTestFrame {
    const NAME: &'static str = "trial frame";
    const TAG: Option<u8> = Some(2);
}

/// What the target node does with a link test's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkTestKind {
    /// Echoes them as they arrive.
    Echo,
    /// Counts them, and reports the count at the end of the stream.
    Sink,
}

/// The first frame of a lane's control stream. It asks the other end of the flow to connect to the same relay. A node
/// that does not recognize it rejects the stream, and the flow stays on its circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneFrame {
    /// The number of the flow's stream.
    pub flow: u64,
    pub relay: NodeId,
    /// The receiver's token.
    pub token: LaneToken,
}

impl Message for LaneFrame {
    const NAME: &'static str = "lane frame";
    const TAG: Option<u8> = Some(4);
}

/// The first frame of a trunk's stream. It is sent only on circuits above format level 2.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrunkFrame;

impl Message for TrunkFrame {
    const NAME: &'static str = "trunk frame";
    const TAG: Option<u8> = Some(9);
}

/// The first frame of the stream that carries one end's credit notices. Sent only on circuits above format level 3.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreditFrame;

impl Message for CreditFrame {
    const NAME: &'static str = "credit frame";
    const TAG: Option<u8> = Some(10);
}

/// The first frame of the stream that the dialing end uses to close a surplus circuit. After sending it, that end opens
/// no more streams. The other end finishes this stream once it has nothing open either, and then also opens no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitCloseFrame;

impl Message for CircuitCloseFrame {
    const NAME: &'static str = "closing frame";
    const TAG: Option<u8> = Some(3);
}

/// Why a stream was reset, as the QUIC error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u32)]
pub enum ResetCode {
    /// The socket at the other end was reset.
    PeerReset = 1,
    /// The open frame was rejected because of its grant, route, peer or validity period.
    NotGranted = 2,
    /// No relay announced the tunnel in time.
    NotAdmitted = 3,
    /// The target did not accept the connection.
    TargetRefused = 4,
    /// The route was revoked.
    Revoked = 5,
    /// The node is stopping.
    Stopping = 6,
    /// Too many streams are waiting for admission.
    TooMany = 7,
    /// The consumer withdraws its tunnel, and asks whether anything was connected for it.
    Withdrawn = 8,
    /// The reply to `Withdrawn`: nothing was connected for this tunnel, and nothing will be.
    NotConnected = 9,
    /// This circuit is closing: nothing was connected for this tunnel, and nothing will be.
    Closing = 10,
    /// The flow does not accept lanes.
    NoLane = 11,
}

impl ResetCode {
    /// Converts a number to a code. Unknown numbers become [`ResetCode::PeerReset`].
    #[must_use]
    pub const fn from_number(number: u64) -> Self {
        match number {
            2 => Self::NotGranted,
            3 => Self::NotAdmitted,
            4 => Self::TargetRefused,
            5 => Self::Revoked,
            6 => Self::Stopping,
            7 => Self::TooMany,
            8 => Self::Withdrawn,
            9 => Self::NotConnected,
            10 => Self::Closing,
            11 => Self::NoLane,
            _ => Self::PeerReset,
        }
    }

    /// Returns the stable error code, for metrics.
    #[must_use]
    pub const fn code(self) -> Code {
        match self {
            Self::PeerReset => code::TUNNEL_RESET,
            Self::NotGranted => code::TUNNEL_NOT_GRANTED,
            Self::NotAdmitted => code::TUNNEL_NOT_ADMITTED,
            Self::TargetRefused => code::TARGET_REFUSED,
            Self::Revoked => code::ROUTE_REVOKED,
            Self::Stopping => code::NODE_STOPPING,
            Self::TooMany => code::TOO_MANY,
            Self::Withdrawn | Self::NotConnected => code::TUNNEL_WITHDRAWN,
            Self::Closing => code::CIRCUIT_CLOSING,
            Self::NoLane => code::OTHER,
        }
    }

    /// Returns a human-readable reason.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::PeerReset => "the other end reset the connection",
            Self::NotGranted => "the grant does not allow this tunnel",
            Self::NotAdmitted => "no relay announced the tunnel in time",
            Self::TargetRefused => "the target did not accept the connection",
            Self::Revoked => "the link was deleted or changed",
            Self::Stopping => "the node is stopping",
            Self::TooMany => "too many tunnels are waiting for admission",
            Self::Withdrawn => "the consumer withdrew its tunnel",
            Self::NotConnected => "nothing was connected",
            Self::Closing => "the circuit is closing",
            Self::NoLane => "the flow does not accept lanes",
        }
    }

    /// Whether this code confirms that the target has not connected the tunnel and never will. Only then can the
    /// application's connection be retried on another circuit.
    #[must_use]
    pub const fn allows_retry(self) -> bool {
        matches!(self, Self::NotConnected | Self::Closing)
    }
}
