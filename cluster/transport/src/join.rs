//! The join protocol, through which a new host with a token and a fingerprint gets its first certificate.
//!
//! A node whose certificate has expired uses the same protocol with its key to get a new certificate. The joining host
//! never sends its secret. It sends a proof, and only to a control node whose authority (root CA) matches the
//! fingerprint.
//!
//! - `seeds`: the client side, which tries each seed address
//! - `answer`: the control node's side
//! - [`failure`]: why a join failed

mod answer;
pub mod failure;
mod seeds;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use postroad_cluster::id::{Name, NodeId, Role};

pub use answer::{JoinOutcome, JoinService, JoinSubject, handle_join};
pub use failure::{JoinError, SeedFailure};
pub use seeds::{JoinClaim, JoinOptions, join, join_reading};

/// The label of the TLS exporter value that a proof is bound to.
const PROOF_LABEL: &str = "EXPORTER-postroad-join";

/// The result of a successful join, with a verified certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The seed address that responded.
    pub through: SocketAddr,
    pub cluster: Name,
    /// The new node's ID.
    pub node: NodeId,
    pub roles: BTreeSet<Role>,
    /// The node's certificate and the issuer's certificate in DER, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The DER certificates of the trusted authorities.
    pub authorities: Vec<Vec<u8>>,
    /// The control nodes' addresses.
    pub controls: BTreeMap<NodeId, String>,
}
