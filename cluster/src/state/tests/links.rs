//! Tests of in-place link changes and link limits.

use super::*;
use crate::limits::{CONSUMERS_PER_LINK_MAX, LINK_CONSUMERS_MAX, LINKS_MAX};

fn set(add: &[(u64, &str)], remove: &[u64], target: Option<u64>) -> Action {
    let add = spec(add, 0).consumers;
    let remove = remove.iter().copied().map(NodeId).collect();
    let change = LinkChange { add, remove, target: target.map(NodeId), ..LinkChange::default() };
    Action::LinkSet { link: LinkId(1), change }
}

#[test]
fn link_update_revokes_the_route_only_if_the_target_changes() {
    let mut fleet = Fleet::new();
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432")], 4)));
    fleet.done(link("other", spec(&[(2, "[::1]:80")], 4)));
    for (action, expected) in [
        (set(&[], &[3], None), code::LINK_INVALID),
        (set(&[], &[], Some(3)), code::LINK_INVALID),
        (set(&[(4, "127.0.0.1:1")], &[], None), code::LINK_INVALID),
        (set(&[(2, "localhost:80")], &[], None), code::LISTEN_TAKEN),
        (set(&[(2, "db:80")], &[], None), code::ADDRESS_INVALID),
        (set(&[(5, "127.0.0.1:1")], &[], None), code::ROLE_MISSING),
        (set(&[], &[], Some(77)), code::NODE_UNKNOWN),
    ] {
        assert_eq!(fleet.code(action.clone()), expected, "{action:?}");
    }
    let change = set(&[(1, "localhost:5432"), (3, "0.0.0.0:5432")], &[], None);
    let done = fleet.done(change.clone());
    assert_eq!(fleet.done(change), done, "repeating the action should change nothing");
    assert_eq!(fleet.code(link("third", spec(&[(1, "[::1]:5432")], 4))), code::LISTEN_TAKEN);
    let refused = fleet.apply(FIRST, Action::NodeRemove { node: NodeId(3) });
    assert!(refused.refusal().unwrap().hint.ends_with("postroad link set db --no-from web-1"));
    fleet.done(set(&[], &[3], None));
    assert_eq!(fleet.state.policy(FIRST).routes[&LinkId(1)].consumers, [FIRST].into());
    assert_eq!((fleet.state.links[&LinkId(1)].generation, fleet.state.revocations_to_sign()), (Generation(1), None));
    fleet.done(set(&[], &[], Some(3)));
    assert_eq!(fleet.state.links[&LinkId(1)].generation, Generation(2));
    assert!(fleet.state.revocations.is_revoked(LinkId(1), Generation(1)));
    assert_eq!(fleet.state.audit.last().unwrap().what, "link db points to 127.0.0.1:5432 beside web-1");
}

#[test]
fn new_link_features_require_a_higher_format_level() {
    let mut fleet = Fleet::new();
    fleet.state.level = Level::FIRST;
    assert_eq!(fleet.code(link("db", spec(&[(3, "localhost:5432")], 4))), code::LEVEL_TOO_LOW);
    fleet.done(link("db", spec(&[(3, "127.0.0.1:5432")], 4)));
    assert_eq!(fleet.code(set(&[(1, "127.0.0.1:1")], &[], None)), code::LEVEL_TOO_LOW);
}

#[test]
fn link_limit_errors_report_the_exceeded_limit() {
    let mut fleet = Fleet::new();
    let record = fleet.state.nodes[&NodeId(3)].clone();
    fleet.state.nodes.extend((100..2_000).map(|node| (NodeId(node), record.clone())));
    let wide = |count: usize, port: usize| LinkSpec {
        consumers: (100..).map(NodeId).take(count).map(|node| (node, format!("127.0.0.1:{port}"))).collect(),
        ..spec(&[], 4)
    };
    let full = |links: usize, consumers: usize| {
        let record = |at| LinkRecord {
            name: name(&format!("l-{at}")),
            spec: wide(consumers, at),
            generation: Generation(1),
            made: WallTime(1),
            is_reserved: false,
        };
        (1..=links).map(|at| (LinkId(at as u64), record(at))).collect()
    };
    let one_more = set(&[(3, "127.0.0.1:1")], &[], None);
    for (links, consumers, action, limit) in [
        (LINKS_MAX - 1, 1, link("new", wide(1, 60_000)), None),
        (LINKS_MAX, 1, link("new", wide(1, 60_000)), Some(format!("limit of {LINKS_MAX} links"))),
        (LINKS_MAX, 1, one_more.clone(), None),
        (0, 0, link("new", wide(CONSUMERS_PER_LINK_MAX, 1)), None),
        (1, CONSUMERS_PER_LINK_MAX, one_more.clone(), Some(format!("at most {CONSUMERS_PER_LINK_MAX} consumers"))),
        (LINK_CONSUMERS_MAX / 500, 500, one_more, Some(format!("at most {LINK_CONSUMERS_MAX} consumers"))),
    ] {
        let mut state = ClusterState { links: full(links, consumers), ..fleet.state.clone() };
        let outcome = state.apply(99, Command { at: WallTime(START), proposer: FIRST, expected: None, action });
        let refusal = outcome.refusal();
        assert_eq!(
            refusal.map(|refusal| refusal.code),
            limit.as_ref().map(|_| code::TOO_MANY),
            "{links} of {consumers}"
        );
        assert!(refusal.zip(limit).is_none_or(|(refusal, limit)| refusal.message.contains(&limit)), "{refusal:?}");
    }
}

#[test]
fn link_allows_http_addresses_on_its_target_and_shares_them_only_with_workloads() {
    let mut fleet = Fleet::with_workloads();
    let wiki = || link("wiki", spec(&[(3, "https://a.org http://b.org"), (4, "https://a.org")], 4));
    fleet.state.level = Level(2);
    assert_eq!(fleet.code(wiki()), code::LEVEL_TOO_LOW);
    assert_eq!(fleet.code(set(&[(3, "http://a.org")], &[], None)), code::LEVEL_TOO_LOW);
    fleet.state.level = Level(3);
    fleet.done(wiki());
    assert_eq!(fleet.code(link("other", spec(&[(3, "http://A.org/")], 4))), code::LISTEN_TAKEN);
    assert_eq!(fleet.code(link("other", spec(&[(3, "http://c.org:80")], 4))), code::ADDRESS_INVALID);
    let huge = format!("http://c.org{}", " ".repeat(40 * LINK_CONSUMERS_MAX));
    assert_eq!(fleet.code(link("other", spec(&[(3, &huge)], 4))), code::TOO_MANY);
    for node in [3, 4].map(NodeId) {
        let seen = fleet.state.snapshot_for(node, &mut unsigned(&mut Vec::new())).unwrap();
        let own = seen.workloads.link_routes[&name("wiki")].own;
        assert!(seen.certificates.hosts.keys().eq(["a.org"]) && !seen.peers.contains_key(&node));
        assert_eq!(fleet.state.policy(FIRST).routes[&own].consumers, [NodeId(3)].into());
    }
    fleet.done(workload_add("wiki", workload(8080, &[4], &[(3, "https://a.org")])));
}
