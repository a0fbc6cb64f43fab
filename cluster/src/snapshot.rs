//! Snapshots and the rules for accepting them. A snapshot is the signed, versioned and leased state that one node
//! needs.

use core::time::Duration;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use postroad_core::{
    codec::{self, Message, PartSince, Since, WireError, part},
    level::Level,
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use crate::{
    balancer::epochs::KnownEpochs,
    capabilities::capabilities,
    capability::Capability,
    command::IssuerRecord,
    failure_domain::FailureDomain,
    id::{LinkId, Name, NodeId, PublicKeyBytes, Role, Version},
    limits::CLOCK_AHEAD_MAX,
    relays::{
        revocation::SignedRevocations,
        service,
        view::{LinkView, RelayPolicy, RelayView},
    },
};

/// The signed part of a snapshot. A lease is renewed with a new header over the same content, so the content does not
/// have to be resent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub cluster: Name,
    /// The node that it is for.
    pub recipient: NodeId,
    /// The index of the committed entry that created or renewed it.
    pub version: Version,
    /// The time in that entry.
    pub issued: WallTime,
    /// How long the snapshot stays valid after `issued`.
    pub lease: Duration,
    /// SHA-256 of the encoded content.
    pub content_hash: [u8; 32],
}

impl Message for SnapshotHeader {
    const NAME: &'static str = "snapshot header";
}

/// A signed header, plus the content if the recipient does not have it yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedSnapshot {
    /// The encoded [`SnapshotHeader`].
    pub header: Vec<u8>,
    /// The control node that signed.
    pub signer: NodeId,
    /// Its snapshot key.
    pub key: PublicKeyBytes,
    /// The authority's signature over that key, so that a recipient can trust a control node that it does not know yet.
    pub key_signature: Vec<u8>,
    /// The Ed25519 signature over the header.
    pub signature: Vec<u8>,
    /// The encoded [`NodeSnapshot`]. Omitted if the recipient reported that it already has the same content.
    pub content: Option<Vec<u8>>,
}

impl Message for SignedSnapshot {
    const NAME: &'static str = "signed snapshot";
}

impl Message for RelayPolicy {
    const NAME: &'static str = "relay policy";
}

macro_rules! node_snapshot {
    ($first:ident: $first_module:ident::$first_name:ident, $($field:ident: $module:ident::$name:ident,)*) => {
        /// The complete state that one node needs. Anything that is not listed here does not exist for the node.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(remote = "Self")]
        pub struct NodeSnapshot {
            /// The cluster's format level.
            #[serde(default, with = "Since::<2>")]
            pub level: Level,
            /// Certificates of the trusted authorities, DER.
            pub authorities: Vec<Vec<u8>>,
            /// Nodes whose certificates are no longer valid.
            pub revoked_nodes: BTreeSet<NodeId>,
            /// The control nodes' rights; only keys listed here sign grants.
            pub issuers: BTreeMap<NodeId, IssuerRecord>,
            /// Every control node's advertised address.
            pub controls: BTreeMap<NodeId, String>,
            /// The recipient itself.
            pub me: NodeView,
            /// Relays that may be dialed.
            pub relays: BTreeMap<NodeId, RelayView>,
            /// The nodes at the other ends of the recipient's links.
            pub peers: BTreeMap<NodeId, NodeView>,
            /// The recipient's links.
            pub links: BTreeMap<LinkId, LinkView>,
            /// The policy of the recipient's relay; only for relays.
            pub policy: Option<RelayPolicy>,
            /// Seconds that a flow waits for a path.
            pub flow_wait_seconds: u64,
            /// Revoked routes. They are signed separately so that the recipient can forward them.
            pub revocations: Option<SignedRevocations>,
            #[doc = concat!("The view of the capability `", stringify!($first_module), "`.")]
            #[serde(with = "PartSince::<2>")]
            pub $first: <crate::$first_module::$first_name as Capability>::View,
            /// The highest epochs of the database nodes, for each balancer that the recipient runs.
            pub database_epochs: BTreeMap<Name, KnownEpochs>,
            $(#[doc = concat!("The view of the capability `", stringify!($module), "`.")]
            #[serde(default, with = "part")]
            pub $field: <crate::$module::$name as Capability>::View,)*
        }

        impl NodeSnapshot {
            /// Creates a snapshot that contains only the recipient.
            #[must_use]
            pub fn new(me: NodeView) -> Self {
                Self {
                    level: Level::FIRST,
                    authorities: Vec::new(),
                    revoked_nodes: BTreeSet::new(),
                    issuers: BTreeMap::new(),
                    controls: BTreeMap::new(),
                    me,
                    relays: BTreeMap::new(),
                    peers: BTreeMap::new(),
                    links: BTreeMap::new(),
                    policy: None,
                    flow_wait_seconds: 0,
                    revocations: None,
                    $first: Default::default(),
                    database_epochs: BTreeMap::new(),
                    $($field: Default::default(),)*
                }
            }
        }
    };
}

capabilities!(node_snapshot);

impl NodeSnapshot {
    /// Whether an update is under way anywhere in the cluster.
    #[must_use]
    pub const fn is_updating(&self) -> bool {
        self.updates.is_active
    }
}

/// The public information about a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    pub name: Name,
    pub roles: BTreeSet<Role>,
    /// The node's public key.
    pub public: PublicKeyBytes,
    pub domain: FailureDomain,
}

/// A node's active snapshot, verified and decoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveSnapshot {
    pub header: SnapshotHeader,
    pub content: NodeSnapshot,
    /// The control node that signed it. `None` if an older release stored the snapshot.
    pub signer: Option<NodeId>,
}

impl ActiveSnapshot {
    /// Whether `other` replaces this snapshot. It does if it is newer. It also does if it revokes the control node that
    /// signed this one, because that node's versions then prove nothing.
    #[must_use]
    pub fn yields_to(&self, other: &Self) -> bool {
        let removed = |signer| other.content.revoked_nodes.contains(&signer);
        other.header.version > self.header.version || self.signer.is_some_and(removed)
    }

    /// When the lease ends, on the wall clock.
    #[must_use]
    pub fn ends(&self) -> WallTime {
        self.header.issued.after(self.header.lease)
    }
}

/// A snapshot together with the bytes that it was decoded from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldSnapshot {
    pub active: Arc<ActiveSnapshot>,
    /// The content exactly as it was signed. Re-encoding may produce different bytes, which no later header would
    /// match. Older releases did not store this.
    pub signed: Option<Arc<[u8]>>,
    /// The signed header, which lets the node prove after a restore which snapshot it had.
    pub signature: Option<Arc<SignedSnapshot>>,
    /// The views of capabilities that could not be read. They are empty in `active`, which disables those capabilities.
    pub unreadable: Vec<WireError>,
}

impl HeldSnapshot {
    /// Decodes the signed content of a snapshot.
    ///
    /// # Errors
    /// Fails if anything other than a capability's view is unreadable.
    pub fn read(header: SnapshotHeader, signer: Option<NodeId>, signed: &[u8]) -> Result<Self, WireError> {
        let (content, unreadable) = codec::decode_partly(signed)?;
        Ok(Self {
            active: Arc::new(ActiveSnapshot { header, content, signer }),
            signed: Some(signed.into()),
            signature: None,
            unreadable,
        })
    }

    /// For a protected relay, removes link endpoints and server probes, which would let the cluster listen on the host
    /// or connect from it (RP-47).
    #[must_use]
    pub fn protected_if(mut self, is_protected: bool) -> Self {
        if is_protected {
            let content = &mut Arc::make_mut(&mut self.active).content;
            content.links.clear();
            content.peers.clear();
            content.health.targets.clear();
        }
        self
    }

    /// Whether the view `V` is empty only because it could not be read.
    #[must_use]
    pub fn lacks<V: Message>(&self) -> bool {
        self.unreadable.iter().any(|error| error.what() == V::NAME)
    }
}

impl service::Event {
    /// Builds the policy event for an accepted snapshot. Returns `None` if there is no policy, which means that the
    /// node is not a relay.
    #[must_use]
    pub fn policy(accepted: &ActiveSnapshot) -> Option<Self> {
        Some(Self::Policy {
            cluster: accepted.header.cluster.clone(),
            version: accepted.header.version,
            issued: accepted.header.issued,
            ends: accepted.ends(),
            policy: Box::new(accepted.content.policy.clone()?),
        })
    }
}

/// Why a snapshot was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRefusal {
    /// For another cluster or node.
    WrongRecipient,
    /// Not newer than the active one.
    NotNewer {
        active: Version,
        /// The received version.
        came: Version,
    },
    /// The version is implausibly far ahead.
    VersionJump {
        /// The received version.
        came: Version,
    },
    /// Its lease had already expired when it arrived.
    Expired,
    /// It was issued later than this node's clock allows: one of the two clocks is wrong.
    Early {
        /// How far ahead it is.
        by: Duration,
    },
    /// Its media table is invalid, for this reason.
    Invalid(String),
    /// It has a format level that this node does not read.
    Newer(Level),
}

impl core::fmt::Display for SnapshotRefusal {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::WrongRecipient => f.write_str("the snapshot is for another cluster or node"),
            Self::NotNewer { active, came } => write!(f, "received snapshot {came}, but {active} is already active"),
            Self::VersionJump { came } => write!(f, "the snapshot's version {came} is implausibly far ahead"),
            Self::Invalid(reason) => write!(f, "the snapshot's media table is invalid: {reason}"),
            Self::Newer(level) => write!(f, "the snapshot has format level {level} and requires {}", level.releases()),
            Self::Expired => f.write_str("the snapshot's lease has expired"),
            Self::Early { by } => {
                write!(f, "the snapshot is {} min ahead of this node's clock: check both clocks", by.as_secs() / 60)
            }
        }
    }
}

/// The maximum distance by which a version may be ahead of the active version.
pub const VERSION_JUMP_MAX: u64 = 1 << 40;

/// Checks whether a snapshot with a valid signature may replace the active snapshot. `active` is the highest version
/// ever accepted.
///
/// # Errors
/// The reason for rejecting the snapshot. Nothing changes in that case.
pub fn check_version(
    header: &SnapshotHeader,
    cluster: &Name,
    me: NodeId,
    active: Version,
    wall: WallTime,
) -> Result<(), SnapshotRefusal> {
    let came = header.version;
    if header.cluster != *cluster || header.recipient != me {
        return Err(SnapshotRefusal::WrongRecipient);
    }
    if came <= active {
        return Err(SnapshotRefusal::NotNewer { active, came });
    }
    if came.0 == u64::MAX || came.0 - active.0 > VERSION_JUMP_MAX {
        return Err(SnapshotRefusal::VersionJump { came });
    }
    if header.issued.after(header.lease) <= wall {
        return Err(SnapshotRefusal::Expired);
    }
    let by = header.issued.since(wall);
    if by > CLOCK_AHEAD_MAX {
        return Err(SnapshotRefusal::Early { by });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_snapshot_for_this_node_is_accepted() {
        let name: Name = "harbour".parse().unwrap();
        let header = |recipient, version| SnapshotHeader {
            cluster: name.clone(),
            recipient: NodeId(recipient),
            version: Version(version),
            issued: WallTime(1_000),
            lease: Duration::from_hours(1),
            content_hash: [0; 32],
        };
        let check = |header: &SnapshotHeader, wall| check_version(header, &name, NodeId(3), Version(7), WallTime(wall));
        assert_eq!(check(&header(3, 8), 2_000), Ok(()));
        assert_eq!(check(&header(4, 8), 2_000), Err(SnapshotRefusal::WrongRecipient));
        assert!(matches!(check(&header(3, 7), 2_000), Err(SnapshotRefusal::NotNewer { .. })));
        assert!(matches!(check(&header(3, 6), 2_000), Err(SnapshotRefusal::NotNewer { .. })));
        assert!(matches!(check(&header(3, 8 + VERSION_JUMP_MAX), 2_000), Err(SnapshotRefusal::VersionJump { .. })));
        assert!(matches!(check(&header(3, u64::MAX), 2_000), Err(SnapshotRefusal::VersionJump { .. })));
        assert_eq!(check(&header(3, 8), 3_601_000), Err(SnapshotRefusal::Expired));
        // One wrong clock must not shift the time on every node.
        let hour = 3_600_000;
        let ahead = |by| SnapshotHeader { issued: WallTime(hour + by), ..header(3, 8) };
        assert_eq!(check(&ahead(hour), hour), Ok(()));
        let by = Duration::from_millis(hour + 1);
        assert_eq!(check(&ahead(hour + 1), hour), Err(SnapshotRefusal::Early { by }));
    }
}
