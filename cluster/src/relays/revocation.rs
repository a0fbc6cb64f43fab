//! The list of revoked routes, and the rule for when a relay is stale for a route (RP-35).
//!
//! The list is cumulative and signed, so any node with a newer list can forward it.

use std::collections::BTreeMap;

use postroad_core::{codec::Message, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, Name, NodeId, PublicKeyBytes, Version},
    limits::{REVOCATION_RETENTION, REVOCATION_STALE_AFTER, REVOCATIONS_MAX},
};

/// The first link ID that represents a revoked node. The range lies above the IDs of added links and below those of
/// workloads.
const NODE_ROUTES: u64 = 1 << 62;

/// The newest revocation of a link's routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Routes with a lower generation are revoked. For a deleted link, that is every route.
    pub below_generation: Generation,
    /// The version of the log entry that revoked them.
    pub version: Version,
    pub at: WallTime,
}

/// Every revocation that may still matter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocations {
    /// The version of the newest revocation. A node that has applied this version has applied them all.
    pub version: Version,
    /// The revocations, by link.
    pub routes: BTreeMap<LinkId, Revocation>,
}

/// The signed content: the revocations and the cluster that they belong to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevocationList {
    pub cluster: Name,
    pub revocations: Revocations,
}

impl Message for RevocationList {
    const NAME: &'static str = "revocations";
}

/// Revocations signed by a control node, with the authority's signature over its key, so that any node may forward
/// them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRevocations {
    /// The encoded [`RevocationList`].
    pub list: Vec<u8>,
    /// The control node that signed the list.
    pub signer: NodeId,
    /// The signer's snapshot key.
    pub key: PublicKeyBytes,
    /// The authority's signature over that key.
    pub key_signature: Vec<u8>,
    /// The Ed25519 signature over the list.
    pub signature: Vec<u8>,
}

impl Message for SignedRevocations {
    const NAME: &'static str = "signed revocations";
}

impl Revocations {
    /// Revokes routes of a link. If the list is full, the oldest revocations are evicted.
    pub fn revoke(&mut self, link: LinkId, revocation: Revocation) {
        self.version = self.version.max(revocation.version);
        self.routes.insert(link, revocation);
        while self.routes.len() > REVOCATIONS_MAX {
            let oldest = self.routes.iter().min_by_key(|(_, revocation)| revocation.version).map(|(link, _)| *link);
            let Some(oldest) = oldest else { return };
            self.routes.remove(&oldest);
        }
    }

    /// Revokes a node. The node is listed as a pseudo-route, so its revocation also reaches nodes and relays that are
    /// cut off from the control nodes.
    pub fn revoke_node(&mut self, node: NodeId, version: Version, at: WallTime) {
        self.revoke(LinkId(NODE_ROUTES | node.0), Revocation { below_generation: Generation(u64::MAX), version, at });
    }

    /// The nodes that [`Self::revoke_node`] has revoked.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.routes.range(LinkId(NODE_ROUTES)..LinkId(NODE_ROUTES << 1)).map(|(link, _)| NodeId(link.0 - NODE_ROUTES))
    }

    /// The time of the most recent [`Self::revoke_node`].
    pub(crate) fn last_of_a_node(&self) -> Option<WallTime> {
        self.routes.range(LinkId(NODE_ROUTES)..LinkId(NODE_ROUTES << 1)).map(|(_, revocation)| revocation.at).max()
    }

    /// Removes revocations whose grants and policies have all expired. Returns whether any were removed.
    pub fn forget(&mut self, now: WallTime) -> bool {
        let before = self.routes.len();
        self.routes.retain(|_, revocation| now.since(revocation.at) <= REVOCATION_RETENTION);
        self.routes.len() < before
    }

    /// Whether this route was revoked.
    #[must_use]
    pub fn is_revoked(&self, link: LinkId, generation: Generation) -> bool {
        self.routes.get(&link).is_some_and(|revocation| generation < revocation.below_generation)
    }

    /// Whether the link was retargeted, rather than deleted, since `generation`.
    #[must_use]
    pub fn is_changed(&self, link: LinkId, generation: Generation) -> bool {
        let newest = self.routes.get(&link).map(|revocation| revocation.below_generation);
        newest.is_some_and(|newest| generation < newest && newest < Generation(u64::MAX))
    }

    /// Whether a relay that has applied version `applied` is stale for a link, meaning that it is missing one of the
    /// link's revocations that is older than [`REVOCATION_STALE_AFTER`]. The link's new connections avoid such a relay.
    #[must_use]
    pub fn is_stale(&self, link: LinkId, applied: Version, now: WallTime) -> bool {
        self.routes
            .get(&link)
            .is_some_and(|revocation| applied < revocation.version && now.since(revocation.at) > REVOCATION_STALE_AFTER)
    }

    /// Returns the numbers of pending and of stale revocations at a relay that has applied version `applied`.
    #[must_use]
    pub fn outstanding(&self, applied: Version, now: WallTime) -> (usize, usize) {
        let open = self.routes.iter().filter(|(_, revocation)| revocation.version > applied);
        let (stale, pending): (Vec<_>, Vec<_>) = open.partition(|(link, _)| self.is_stale(**link, applied, now));
        (pending.len(), stale.len())
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;

    fn one(below: u64, version: u64, at: u64) -> Revocation {
        Revocation { below_generation: Generation(below), version: Version(version), at: WallTime(at) }
    }

    // The limit is exactly 90 s, and applies only to the affected routes.
    #[test]
    fn relay_is_stale_for_revocations_it_has_not_applied_in_time() {
        let mut all = Revocations::default();
        all.revoke(LinkId(1), one(2, 10, 1_000));
        all.revoke(LinkId(2), one(u64::MAX, 12, 5_000));
        assert_eq!(all.version, Version(12));
        assert!(all.is_revoked(LinkId(1), Generation(1)) && !all.is_revoked(LinkId(1), Generation(2)));
        assert!(all.is_revoked(LinkId(2), Generation(9)) && !all.is_revoked(LinkId(3), Generation(1)));
        let stale = |link, applied, now| all.is_stale(LinkId(link), Version(applied), WallTime(now));
        assert!(!stale(1, 9, 91_000) && stale(1, 9, 91_001), "the relay should be stale after 90 s");
        assert!(!stale(1, 10, 999_000), "the relay has applied this revocation");
        assert!(!stale(2, 9, 95_000) && stale(2, 9, 95_001));
        assert!(!stale(3, 0, 999_000), "other routes are not affected");
        assert_eq!(all.outstanding(Version(9), WallTime(50_000)), (2, 0));
        assert_eq!(all.outstanding(Version(9), WallTime(93_000)), (1, 1));
        assert_eq!(all.outstanding(Version(11), WallTime(99_000)), (0, 1));
        assert_eq!(all.outstanding(Version(12), WallTime(99_000)), (0, 0));
    }

    #[test]
    fn revocations_are_bounded_and_retained_for_the_maximum_grant_lifetime() {
        let mut all = Revocations::default();
        all.revoke(LinkId(1), one(2, 10, 0));
        all.revoke(LinkId(2), one(2, 11, Duration::from_hours(1).as_millis() as u64));
        let end = WallTime(0).after(REVOCATION_RETENTION);
        assert!(!all.forget(end));
        assert!(all.forget(end.after(Duration::from_millis(1))));
        assert_eq!(all.routes.keys().copied().collect::<Vec<_>>(), [LinkId(2)]);
        for link in 0..=REVOCATIONS_MAX as u64 {
            all.revoke(LinkId(100 + link), one(2, 100 + link, 0));
        }
        assert_eq!(all.routes.len(), REVOCATIONS_MAX);
        assert!(!all.routes.contains_key(&LinkId(2)) && !all.routes.contains_key(&LinkId(100)));
    }
}
