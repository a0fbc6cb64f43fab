//! Tests of how a node handles snapshots and certificate renewal.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::{
    failure_domain::FailureDomain,
    id::{Name, Role, Version},
    relays::view::RelayView,
    snapshot::{NodeSnapshot, NodeView, SnapshotHeader},
};

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn accepted(version: u64, authorities: &[u8]) -> Box<ActiveSnapshot> {
    Box::new(ActiveSnapshot {
        header: SnapshotHeader {
            cluster: name("harbour"),
            recipient: NodeId(6),
            version: Version(version),
            issued: WallTime(0),
            lease: Duration::from_hours(72),
            content_hash: [0; 32],
        },
        content: NodeSnapshot {
            authorities: vec![authorities.to_vec()],
            controls: BTreeMap::from([(NodeId(1), "c1:9443".into())]),
            flow_wait_seconds: 60,
            ..NodeSnapshot::new(NodeView {
                name: name("web"),
                roles: BTreeSet::new(),
                public: [0; 32],
                domain: FailureDomain::default(),
            })
        },
        signer: Some(NodeId(1)),
    })
}

const CERTIFICATE: Certificate = Certificate { starts: WallTime(0), expires: WallTime(192 * 3_600_000) };

fn on(node: &mut Node, wall: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    node.on(Turn { wall: WallTime(wall), ..Turn::default() }, event, &mut effects);
    effects
}

// A stolen control node signs a version that the cluster will never reach. The node must still learn of its removal.
#[test]
fn snapshot_signed_by_a_removed_control_node_is_replaced() {
    let mut node = Node::new(NodeId(6), Some(accepted(1 << 40, b"a")), CERTIFICATE, Description::default());
    assert_eq!(on(&mut node, 0, Event::Snapshot { accepted: accepted(8, b"a") }), []);
    let mut removes = accepted(9, b"a");
    removes.signer = Some(NodeId(2));
    removes.content.revoked_nodes.insert(NodeId(1));
    assert_eq!(on(&mut node, 0, Event::Snapshot { accepted: removes }).len(), 4);
    assert_eq!(node.accepted.unwrap().header.version, Version(9));
}

#[test]
fn newer_snapshot_is_stored_and_applied_and_updates_trust() {
    let mut node = Node::new(NodeId(6), None, CERTIFICATE, Description::default());
    let effects = on(&mut node, 0, Event::Snapshot { accepted: accepted(1, b"a") });
    assert!(matches!(
        effects[..],
        [Effect::Snapshot { .. }, Effect::StoreSnapshot, Effect::UpdateTrust, Effect::Apply]
    ));
    let renewed = on(&mut node, 0, Event::Snapshot { accepted: accepted(2, b"a") });
    assert!(matches!(renewed[..], [Effect::Snapshot { .. }, Effect::StoreSnapshot, Effect::Apply]));
    let changed = on(&mut node, 0, Event::Snapshot { accepted: accepted(3, b"b") });
    assert!(changed.contains(&Effect::UpdateTrust));
    let started = on(&mut node, 0, Event::Started);
    assert!(matches!(started[..], [Effect::UpdateTrust, Effect::Apply, Effect::RenewAfter { .. }]));
}

#[test]
fn an_older_snapshot_changes_nothing() {
    let mut node = Node::new(NodeId(6), Some(accepted(5, b"a")), CERTIFICATE, Description::default());
    for version in [4, 5] {
        let event = Event::Snapshot { accepted: accepted(version, b"b") };
        assert_eq!(on(&mut node, 0, event), []);
    }
    assert_eq!(node.accepted, Some(accepted(5, b"a")));
}

// Renewal starts halfway through the validity period and is retried until it succeeds.
#[test]
fn the_certificate_is_renewed_at_half_of_its_life() {
    let hour = 3_600_000;
    let mut node = Node::new(NodeId(6), None, CERTIFICATE, Description::default());
    assert_eq!(on(&mut node, 0, Event::Started), [Effect::RenewAfter { after_ms: 96 * hour }]);
    assert_eq!(on(&mut node, 95 * hour, Event::RenewTimer), [Effect::RenewAfter { after_ms: hour }]);
    assert_eq!(on(&mut node, 96 * hour, Event::RenewTimer), [Effect::Renew]);
    assert_eq!(on(&mut node, 96 * hour, Event::RenewTimer), [], "only one request may be in flight");
    let failed = on(&mut node, 96 * hour, Event::RenewFailed { reason: "no control node answers".into() });
    assert!(matches!(failed[..], [Effect::RenewAfter { after_ms }] if after_ms <= 200));
    assert_eq!(on(&mut node, 97 * hour, Event::RenewTimer), [Effect::Renew]);
    let next = Certificate { starts: WallTime(96 * hour), expires: WallTime(288 * hour) };
    assert_eq!(
        on(&mut node, 97 * hour, Event::Renewed { certificate: next }),
        [Effect::RenewAfter { after_ms: 95 * hour }]
    );
}

/// The snapshot of relay 6, with `address` as its advertised address.
fn relay_at(version: u64, address: &str, domain: &FailureDomain) -> Box<ActiveSnapshot> {
    let mut accepted = accepted(version, b"a");
    let content = &mut accepted.content;
    content.me.roles = BTreeSet::from([Role::Relay, Role::Node]);
    content.me.domain = domain.clone();
    let relay = RelayView {
        name: name("fra"),
        address: address.to_owned(),
        domain: domain.clone(),
        local: false,
        ready: true,
        draining: false,
        is_unreachable: false,
        awaits_promotion: false,
    };
    content.relays = BTreeMap::from([(NodeId(6), relay)]);
    accepted
}

#[test]
fn a_changed_configuration_is_proposed_until_the_cluster_has_it() {
    let host = |host: &str| FailureDomain { host: Some(name(host)), ..FailureDomain::default() };
    let configured = Description { advertised: Some("new:9443".to_owned()), domain: host("rack-7") };
    let mut node = Node::new(NodeId(6), None, CERTIFICATE, configured.clone());
    let agreed = FailureDomain { power: Some(name("feed-a")), ..host("rack-1") };
    let effects = on(&mut node, 0, Event::Snapshot { accepted: relay_at(1, "old:9443", &agreed) });
    let whole = FailureDomain { power: Some(name("feed-a")), ..host("rack-7") };
    let propose = Effect::Describe { description: Description { domain: whole.clone(), ..configured } };
    assert_eq!(effects.last(), Some(&propose), "unconfigured fields should be preserved");
    let again = on(&mut node, 0, Event::Snapshot { accepted: relay_at(2, "old:9443", &agreed) });
    assert!(!again.contains(&propose), "only one request may be in flight");
    assert!(matches!(on(&mut node, 0, Event::DescribeFailed)[..], [Effect::DescribeAfter { .. }]));
    assert_eq!(on(&mut node, 0, Event::DescribeTimer), std::slice::from_ref(&propose));
    assert_eq!(on(&mut node, 0, Event::Described), []);
    let done = on(&mut node, 0, Event::Snapshot { accepted: relay_at(3, "new:9443", &whole) });
    assert_eq!(done.last(), Some(&Effect::Apply));

    // Attempts are limited, and a later snapshot resets the limit. A rejection stops them.
    let event = |version| Event::Snapshot { accepted: relay_at(version, "old:9443", &whole) };
    assert_eq!(on(&mut node, 0, event(4)).last(), Some(&propose));
    let tries = (0..100).take_while(|_| !on(&mut node, 0, Event::DescribeFailed).is_empty()).count();
    assert_eq!(tries, crate::limits::DESCRIPTION_TRIES_MAX as usize - 1);
    assert_eq!(on(&mut node, 0, event(5)).last(), Some(&propose));
    on(&mut node, 0, Event::DescribeRefused { reason: "db-1 advertises new:9443 already".to_owned() });
    assert_eq!(on(&mut node, 0, event(6)).last(), Some(&Effect::Apply));
    assert!(node.configured.refusal.is_some());
}

#[test]
fn node_without_configuration_keeps_its_description_from_joining() {
    let mut node = Node::new(NodeId(6), None, CERTIFICATE, Description::default());
    let domain = FailureDomain { host: Some(name("rack-1")), ..FailureDomain::default() };
    let effects = on(&mut node, 0, Event::Snapshot { accepted: relay_at(1, "old:9443", &domain) });
    assert_eq!(effects.last(), Some(&Effect::Apply));
}
