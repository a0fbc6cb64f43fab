//! Snapshots: everything that one node needs, signed, versioned and leased; and when one is accepted.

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

/// What is signed. A lease is renewed by a new header over the same content, which need not be sent again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub cluster: Name,
    /// The node that it is for.
    pub recipient: NodeId,
    /// The index of the committed entry that made or renewed it.
    pub version: Version,
    /// The time in that entry.
    pub issued: WallTime,
    /// How long it may be acted on after `issued`.
    pub lease: Duration,
    /// SHA-256 of the encoded content.
    pub content_hash: [u8; 32],
}

impl Message for SnapshotHeader {
    const NAME: &'static str = "snapshot header";
}

/// A header with its signature, and the content where the recipient did not have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedSnapshot {
    /// The encoded [`SnapshotHeader`].
    pub header: Vec<u8>,
    /// The control node that signed.
    pub signer: NodeId,
    /// Its snapshot key.
    pub key: PublicKeyBytes,
    /// The authority's signature over that key, so that a recipient trusts a control node that it did not know.
    pub key_signature: Vec<u8>,
    /// The Ed25519 signature over the header.
    pub signature: Vec<u8>,
    /// The encoded [`NodeSnapshot`], absent when the recipient said that it has the same.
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
        /// Everything that one node needs, complete: what is not in it does not exist.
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
            /// Relays that may be dialled.
            pub relays: BTreeMap<NodeId, RelayView>,
            /// The nodes at the other ends of the recipient's links.
            pub peers: BTreeMap<NodeId, NodeView>,
            /// The recipient's links.
            pub links: BTreeMap<LinkId, LinkView>,
            /// The policy of the recipient's relay; only for relays.
            pub policy: Option<RelayPolicy>,
            /// Seconds that a flow waits for a path.
            pub flow_wait_seconds: u64,
            /// Routes that were revoked, signed on their own so that the recipient may pass them on.
            pub revocations: Option<SignedRevocations>,
            #[doc = concat!("The view of the capability `", stringify!($first_module), "`.")]
            #[serde(with = "PartSince::<2>")]
            pub $first: <crate::$first_module::$first_name as Capability>::View,
            /// The highest epochs of the database nodes, by balancer; of those that the recipient runs.
            pub database_epochs: BTreeMap<Name, KnownEpochs>,
            $(#[doc = concat!("The view of the capability `", stringify!($module), "`.")]
            #[serde(default, with = "part")]
            pub $field: <crate::$module::$name as Capability>::View,)*
        }

        impl NodeSnapshot {
            /// One that holds nothing yet but the recipient itself.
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

/// What others know of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    pub name: Name,
    pub roles: BTreeSet<Role>,
    /// Its key.
    pub public: PublicKeyBytes,
    pub domain: FailureDomain,
}

/// The active snapshot of a node: checked, decoded, with the end of its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveSnapshot {
    pub header: SnapshotHeader,
    pub content: NodeSnapshot,
    /// The control node that signed it; nothing of one that an older release stored.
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

/// A snapshot with the bytes that it was read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldSnapshot {
    pub active: Arc<ActiveSnapshot>,
    /// The content as it was signed. Encoding it again may give other bytes, which no later header would match. An older
    /// release did not store them.
    pub signed: Option<Arc<[u8]>>,
    /// The header with its signature, by which the node proves after a restore what it has held.
    pub signature: Option<Arc<SignedSnapshot>>,
    /// The views of capabilities that could not be read. They are empty in `active`, which disables those capabilities.
    pub unreadable: Vec<WireError>,
}

impl HeldSnapshot {
    /// Reads the signed content of a snapshot.
    ///
    /// # Errors
    /// If more than the views of capabilities is unreadable.
    pub fn read(header: SnapshotHeader, signer: Option<NodeId>, signed: &[u8]) -> Result<Self, WireError> {
        let (content, unreadable) = codec::decode_partly(signed)?;
        Ok(Self {
            active: Arc::new(ActiveSnapshot { header, content, signer }),
            signed: Some(signed.into()),
            signature: None,
            unreadable,
        })
    }

    /// The snapshot as a protected relay uses it: without the ends of links and the probes of servers, by which the
    /// cluster would listen on its host or connect from there (RP-47).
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
    /// The event of an accepted snapshot; nothing if it has no policy, since then the node is no relay.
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

/// Why a snapshot was refused.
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
    /// So far ahead that it can only be wrong.
    VersionJump {
        /// The received version.
        came: Version,
    },
    /// Its lease had ended when it arrived.
    Expired,
    /// It was issued later than this node's clock allows: one of the two clocks is wrong.
    Early {
        /// How far ahead it is.
        by: Duration,
    },
    /// Its media table is wrong, in this way.
    Invalid(String),
    /// It has a format level that this node does not read.
    Newer(Level),
}

impl core::fmt::Display for SnapshotRefusal {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::WrongRecipient => f.write_str("the snapshot is for another cluster or node"),
            Self::NotNewer { active, came } => write!(f, "the snapshot is {came}, the active one {active}"),
            Self::VersionJump { came } => write!(f, "the snapshot's version {came} is too far ahead to be true"),
            Self::Invalid(reason) => write!(f, "the snapshot's media table is wrong: {reason}"),
            Self::Newer(level) => write!(f, "the snapshot has format level {level} and needs {}", level.releases()),
            Self::Expired => f.write_str("the snapshot's lease has ended"),
            Self::Early { by } => {
                write!(f, "the snapshot is {} min ahead of this node's clock: check both clocks", by.as_secs() / 60)
            }
        }
    }
}

/// The farthest that a version may be ahead of the active one.
pub const VERSION_JUMP_MAX: u64 = 1 << 40;

/// Whether a snapshot with a valid signature may replace the active one. `active` is the highest version ever
/// accepted.
///
/// # Errors
/// The reason for which it is refused; nothing changes then.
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
        // One wrong clock must not take the time of every node along.
        let hour = 3_600_000;
        let ahead = |by| SnapshotHeader { issued: WallTime(hour + by), ..header(3, 8) };
        assert_eq!(check(&ahead(hour), hour), Ok(()));
        let by = Duration::from_millis(hour + 1);
        assert_eq!(check(&ahead(hour + 1), hour), Err(SnapshotRefusal::Early { by }));
    }
}
