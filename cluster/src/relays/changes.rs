//! Compares two snapshots to find the sessions, circuits and links that a node must start, change or stop.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::{Collect, StableSort};

use crate::{
    id::{Generation, LinkId, NodeId},
    limits::SESSIONS_MAX,
    relays::{
        grant::SignedGrant,
        session::pace::ping_seconds,
        view::{LinkView, RelayView},
    },
};

/// One action needed to go from one snapshot to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Start a session with this relay.
    SessionStart {
        relay: NodeId,
        /// `host:port`.
        address: String,
    },
    /// The relay's address changed.
    SessionTarget {
        relay: NodeId,
        /// `host:port`.
        address: String,
    },
    /// Close the session with this relay permanently.
    SessionStop { relay: NodeId },
    /// Change the ping interval, because the size of the relay pool changed.
    SessionPace { seconds: u8 },
    /// A relay started draining, or is back in service.
    Drain { relay: NodeId },
    /// Register these endpoints on every relay.
    Endpoints {
        /// The endpoints, by link.
        wanted: BTreeMap<LinkId, (Generation, SignedGrant)>,
    },
    /// Build a circuit to this node.
    PeerStart { peer: NodeId },
    /// Close the circuits to this node.
    PeerStop { peer: NodeId },
    /// Serve this link.
    LinkStart {
        link: LinkId,
        /// The link's configuration.
        view: Box<LinkView>,
    },
    LinkChange {
        link: LinkId,
        /// The link's new configuration.
        view: Box<LinkView>,
    },
    /// Stop serving this link.
    LinkStop { link: LinkId },
}

/// A snapshot's relays and links.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The relays of the cluster.
    pub relays: &'a BTreeMap<NodeId, RelayView>,
    /// The links of the node.
    pub links: &'a BTreeMap<LinkId, LinkView>,
}

/// Returns the changes from `before` to `after`, in the order in which they must be applied. `before` is `None` if the
/// node is not running anything yet.
#[must_use]
pub fn changes(me: NodeId, before: Option<Wanted<'_>>, after: Wanted<'_>) -> Vec<Change> {
    let no_relays = BTreeMap::new();
    let no_links = BTreeMap::new();
    let old = before.unwrap_or(Wanted { relays: &no_relays, links: &no_links });
    let mut changes = session_changes(old.relays, after.relays);
    let seconds = ping_seconds(after.relays.len());
    if seconds != ping_seconds(old.relays.len()) {
        changes.push(Change::SessionPace { seconds });
    }
    let drained_before = |relay: &NodeId| old.relays.get(relay).is_some_and(|view| view.draining);
    let drains = after.relays.iter().filter(|(relay, view)| view.draining != drained_before(relay));
    changes.extend(drains.map(|(relay, _)| Change::Drain { relay: *relay }));
    let wanted = endpoints(me, after.links);
    // The first snapshot sets the endpoints even if there are none, because an earlier incarnation may have left some.
    if before.is_none() || endpoints(me, old.links) != wanted {
        changes.push(Change::Endpoints { wanted });
    }
    let old_peers = peers(me, old.links);
    let new_peers = peers(me, after.links);
    changes.extend(new_peers.difference(&old_peers).map(|peer| Change::PeerStart { peer: *peer }));
    changes.extend(link_changes(old.links, after.links));
    changes.extend(old_peers.difference(&new_peers).map(|peer| Change::PeerStop { peer: *peer }));
    changes
}

/// Returns up to `SESSIONS_MAX` relays to keep sessions with: ready relays first, then by node ID.
fn sessions(relays: &BTreeMap<NodeId, RelayView>) -> BTreeMap<NodeId, String> {
    let mut order: Vec<(&NodeId, &RelayView)> = relays.iter().collect();
    order.stable_sort_by_key(|(relay, view)| (!view.ready, **relay));
    order.into_iter().take(SESSIONS_MAX).map(|(relay, view)| (*relay, view.address.clone())).collect_map()
}

/// The nodes to which this node needs a circuit: the other ends of its links.
fn peers(me: NodeId, links: &BTreeMap<LinkId, LinkView>) -> BTreeSet<NodeId> {
    links.values().flat_map(|link| link.peers_of(me)).collect_set()
}

fn endpoints(me: NodeId, links: &BTreeMap<LinkId, LinkView>) -> BTreeMap<LinkId, (Generation, SignedGrant)> {
    links
        .iter()
        .filter(|(_, view)| view.target == me)
        .filter_map(|(link, view)| view.grants.first().map(|grant| (*link, (view.generation, grant.clone()))))
        .collect_map()
}

fn session_changes(before: &BTreeMap<NodeId, RelayView>, after: &BTreeMap<NodeId, RelayView>) -> Vec<Change> {
    let mut before = sessions(before);
    let mut changes = Vec::new();
    for (relay, address) in sessions(after) {
        match before.remove(&relay) {
            None => changes.push(Change::SessionStart { relay, address }),
            Some(old) if old != address => changes.push(Change::SessionTarget { relay, address }),
            Some(_) => {}
        }
    }
    changes.extend(before.into_keys().map(|relay| Change::SessionStop { relay }));
    changes
}

fn link_changes(before: &BTreeMap<LinkId, LinkView>, after: &BTreeMap<LinkId, LinkView>) -> Vec<Change> {
    let mut changes = Vec::new();
    for (link, view) in after {
        let boxed = || Box::new(view.clone());
        match before.get(link) {
            None => changes.push(Change::LinkStart { link: *link, view: boxed() }),
            Some(old) if old != view => changes.push(Change::LinkChange { link: *link, view: boxed() }),
            Some(_) => {}
        }
    }
    let gone = before.keys().filter(|link| !after.contains_key(link));
    changes.extend(gone.map(|link| Change::LinkStop { link: *link }));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{failure_domain::FailureDomain, id::Name};

    const ME: NodeId = NodeId(6);

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn relays(address: &str, draining: bool) -> BTreeMap<NodeId, RelayView> {
        let address = address.to_owned();
        let domain = FailureDomain::default();
        let view = RelayView {
            name: name("fra"),
            address,
            domain,
            local: false,
            ready: true,
            draining,
            is_unreachable: false,
            awaits_promotion: false,
        };
        BTreeMap::from([(NodeId(2), view)])
    }

    fn links(generation: u64) -> BTreeMap<LinkId, LinkView> {
        let view = LinkView {
            name: name("db"),
            generation: Generation(generation),
            consumers: BTreeSet::from([NodeId(5)]),
            listen: None,
            target: ME,
            target_address: Some("127.0.0.1:5432".into()),
            spread: 2,
            grants: vec![SignedGrant {
                grant: vec![1],
                signer: NodeId(1),
                key: [0; 32],
                signature: vec![],
                key_signature: Vec::new(),
            }],
        };
        BTreeMap::from([(LinkId(1), view)])
    }

    #[test]
    fn a_snapshot_starts_changes_and_stops_sessions_and_links() {
        let relays_1 = relays("fra:9443", false);
        let links_1 = links(1);
        let first = Wanted { relays: &relays_1, links: &links_1 };
        let begun = changes(ME, None, first);
        assert!(begun.contains(&Change::SessionStart { relay: NodeId(2), address: "fra:9443".into() }));
        assert!(begun.contains(&Change::PeerStart { peer: NodeId(5) }));
        assert!(begun.iter().any(|change| matches!(change, Change::LinkStart { link: LinkId(1), .. })));
        assert!(begun.iter().any(|change| matches!(change, Change::Endpoints { wanted } if wanted.len() == 1)));
        assert_eq!(changes(ME, Some(first), first), [], "identical content should cause no changes");

        let relays_2 = relays("fra:1", false);
        let links_2 = links(2);
        let second = Wanted { relays: &relays_2, links: &links_2 };
        let changed = changes(ME, Some(first), second);
        assert!(changed.contains(&Change::SessionTarget { relay: NodeId(2), address: "fra:1".into() }));
        assert!(changed.iter().any(|change| matches!(change, Change::LinkChange { .. })));

        let nothing = Wanted { relays: &BTreeMap::new(), links: &BTreeMap::new() };
        let ended = changes(ME, Some(second), nothing);
        for wanted in [
            Change::SessionStop { relay: NodeId(2) },
            Change::PeerStop { peer: NodeId(5) },
            Change::LinkStop { link: LinkId(1) },
            Change::Endpoints { wanted: BTreeMap::new() },
        ] {
            assert!(ended.contains(&wanted), "{wanted:?} in {ended:?}");
        }
    }

    #[test]
    fn a_relay_that_joins_a_large_pool_is_dialled_and_slows_the_pings() {
        let view = relays("fra:9443", false).remove(&NodeId(2)).unwrap();
        let none = BTreeMap::new();
        let before: BTreeMap<_, _> = (1..=30).map(|relay| (NodeId(relay), view.clone())).collect();
        let mut after = before.clone();
        after.insert(NodeId(31), RelayView { ready: false, ..view });
        let wanted_with = |relays| Wanted { relays, links: &none };
        let start = Change::SessionStart { relay: NodeId(31), address: "fra:9443".into() };
        assert_eq!(
            changes(ME, Some(wanted_with(&before)), wanted_with(&after)),
            [start, Change::SessionPace { seconds: 11 }]
        );
    }

    #[test]
    fn a_drain_is_reported_when_it_begins_and_when_it_ends() {
        let calm = relays("fra:9443", false);
        let drained = relays("fra:9443", true);
        let none = BTreeMap::new();
        let wanted_with = |relays| Wanted { relays, links: &none };
        let reports_drain =
            |before, after| changes(ME, before, wanted_with(after)).contains(&Change::Drain { relay: NodeId(2) });
        assert!(!reports_drain(None, &calm) && reports_drain(Some(wanted_with(&calm)), &drained));
        assert!(
            !reports_drain(Some(wanted_with(&drained)), &drained) && reports_drain(Some(wanted_with(&drained)), &calm)
        );
    }
}
