//! Indexes a node's links by the peer at the other end. Scanning all links for each circuit would cost O(links ×
//! peers).

use std::collections::BTreeMap;

use crate::{
    id::{LinkId, NodeId},
    relays::{assignment, view::LinkView},
};

/// The links of one snapshot.
#[derive(Debug, Default)]
pub struct PeerLinks(BTreeMap<NodeId, Shared>);

/// The links between two nodes, and the spread of each.
#[derive(Debug, Default)]
struct Shared {
    links: Vec<LinkId>,
    spreads: Vec<u8>,
}

impl PeerLinks {
    #[must_use]
    pub fn new(me: NodeId, links: &BTreeMap<LinkId, LinkView>) -> Self {
        let mut peers = BTreeMap::<NodeId, Shared>::new();
        for (link, view) in links {
            for peer in view.peers_of(me) {
                let shared = peers.entry(peer).or_default();
                shared.links.push(*link);
                shared.spreads.push(view.spread);
            }
        }
        Self(peers)
    }

    /// The links between this node and a peer, in either direction.
    #[must_use]
    pub fn with(&self, peer: NodeId) -> &[LinkId] {
        self.0.get(&peer).map_or(&[], |shared| &shared.links)
    }

    /// How many relays take new connections to a peer.
    #[must_use]
    pub fn spread(&self, peer: NodeId) -> usize {
        assignment::pair_spread(self.0.get(&peer).into_iter().flat_map(|shared| shared.spreads.iter().copied()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Generation;

    #[test]
    fn each_peer_has_its_own_links_and_no_others() {
        let link = |consumers: &[u64], target, spread| LinkView {
            name: "db".parse().unwrap(),
            generation: Generation(1),
            consumers: consumers.iter().copied().map(NodeId).collect(),
            listen: None,
            target: NodeId(target),
            target_address: None,
            spread,
            grants: vec![],
        };
        let links = [link(&[2, 3], 1, 2), link(&[3], 1, 5), link(&[1, 4], 2, 1)];
        let peers = PeerLinks::new(NodeId(1), &(1..).map(LinkId).zip(links).collect());
        assert_eq!((peers.with(NodeId(2)), peers.spread(NodeId(2))), (&[LinkId(1), LinkId(3)][..], 2));
        assert_eq!((peers.with(NodeId(3)), peers.spread(NodeId(3))), (&[LinkId(1), LinkId(2)][..], 5));
        assert_eq!(peers.with(NodeId(4)), [], "two consumers of a link are not peers");
    }
}
