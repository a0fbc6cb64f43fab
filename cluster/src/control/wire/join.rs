//! Messages of the join protocol (`postroad-join/1`).
//!
//! The protocol is a single request and response, and the joining host does not need a valid certificate.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::codec::Message;
use serde::{Deserialize, Serialize};

use crate::{
    command::Enrolment,
    id::{Name, NodeId, Role, TokenId},
    refusal::Refusal,
};

/// A request from a host that has no valid certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRequest {
    /// Requests enrollment in the cluster.
    Enrol {
        /// The token's public ID.
        token: TokenId,
        /// Proof that the joining host knows the token's secret: an HMAC over the TLS exporter and the host's public
        /// key.
        proof: [u8; 32],
        /// The details of the joining host.
        enrolment: Enrolment,
    },
    /// Requests a new certificate for the key that the node joined with, because its last certificate has expired.
    Renew {
        node: NodeId,
        /// A signature over the TLS exporter, made with that key.
        signature: Vec<u8>,
    },
}

impl Message for JoinRequest {
    const NAME: &'static str = "join request";
}

/// A control node's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The host is a member of the cluster and receives its certificate.
    Welcome {
        cluster: Name,
        /// The node's ID.
        node: NodeId,
        roles: BTreeSet<Role>,
        /// The node's certificate and its issuer's certificate, DER-encoded, leaf first.
        chain: Vec<Vec<u8>>,
        /// The certificates of the trusted authorities (root CAs), DER-encoded.
        authorities: Vec<Vec<u8>>,
        /// The control nodes' addresses.
        controls: BTreeMap<NodeId, String>,
    },
    /// The request was rejected.
    Refused(Refusal),
}

impl Message for JoinResponse {
    const NAME: &'static str = "join response";
}
