//! The parts of a snapshot that describe relays and links, both for the nodes that use them and for the relays that
//! admit tunnels.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::codec::Since;
use serde::{Deserialize, Serialize};

use crate::{
    failure_domain::FailureDomain,
    id::{Generation, LinkId, Name, NodeId, PublicKeyBytes},
    relays::{drain::Drain, grant::SignedGrant},
};

/// A relay as nodes see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayView {
    /// Its node's name.
    pub name: Name,
    /// `host:port`, reached by UDP.
    pub address: String,
    pub domain: FailureDomain,
    /// Whether it runs on a control node.
    pub local: bool,
    /// Whether the relay counts as capacity because a node has reached its address (RP-7). Nodes also dial pending
    /// relays to verify them.
    pub ready: bool,
    /// Whether it is being drained.
    pub draining: bool,
    /// Whether most nodes cannot reach it, in which case the others use it only as a last resort (RP-18).
    #[serde(default, with = "Since::<3>")]
    pub is_unreachable: bool,
    /// Whether it runs on a control node that has never been allowed to sign, but could be at any time (RP-26).
    #[serde(default, with = "Since::<3>")]
    pub awaits_promotion: bool,
}

/// A link as one of its nodes sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkView {
    pub name: Name,
    /// The generation of its route.
    pub generation: Generation,
    /// The nodes that consume it.
    pub consumers: BTreeSet<NodeId>,
    /// The address on which the recipient listens, if it is a consumer.
    pub listen: Option<String>,
    /// The node that connects to the target.
    pub target: NodeId,
    /// The target's address, if the recipient is the target node.
    pub target_address: Option<String>,
    /// How many ready relays receive its new connections (RP-10).
    pub spread: u8,
    /// The recipient's grants: to open tunnels as a consumer, to register the endpoint as the target node.
    pub grants: Vec<SignedGrant>,
}

impl LinkView {
    /// Whether the recipient accepts HTTP requests for the link on its host's shared HTTP ports.
    #[doc(hidden)]
    #[must_use]
    pub fn has_http_addresses(&self) -> bool {
        self.listen.as_ref().is_some_and(|listen| listen.contains("://"))
    }

    /// The nodes with which `me` has circuits for this link: consumers connect to the target, and not to each other.
    pub fn peers_of(&self, me: NodeId) -> impl Iterator<Item = NodeId> {
        let consumers = (self.target == me).then_some(&self.consumers).into_iter().flatten().copied();
        consumers.chain(self.consumers.contains(&me).then_some(self.target)).filter(move |peer| *peer != me)
    }
}

/// The policy by which a relay admits sessions, registrations and tunnels (RP-25).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayPolicy {
    /// Nodes that may hold a session, with the key of their certificate.
    pub nodes: BTreeMap<NodeId, PublicKeyBytes>,
    /// Live routes.
    pub routes: BTreeMap<LinkId, PolicyRoute>,
    /// The relay's drain, while it is out of service.
    pub drain: Option<Drain>,
}

/// One live route of a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyRoute {
    pub generation: Generation,
    /// The nodes that may open tunnels.
    pub consumers: BTreeSet<NodeId>,
    /// The node that may register the endpoint.
    pub target: NodeId,
    /// Whether an overloaded relay rejects this route last (RP-20).
    #[serde(default, with = "Since::<2>")]
    pub is_reserved: bool,
}

impl RelayPolicy {
    /// Whether a live route connects these two nodes, in either direction. A channel requires such a route.
    #[must_use]
    pub fn is_allowed(&self, one: NodeId, other: NodeId) -> bool {
        self.routes.values().any(|route| {
            (route.target == one && route.consumers.contains(&other))
                || (route.target == other && route.consumers.contains(&one))
        })
    }
}
