//! Tests how the states and statistics of links are derived from the reports of their ends.

use std::sync::Arc;

use super::*;
use crate::model::answers::Answer;

const WEB: NodeId = NodeId(1);
const APP: NodeId = NodeId(2);
const DB: NodeId = NodeId(3);

fn definition(id: u64, name: &str) -> Definition<'_> {
    let consumers = vec![(WEB, Some("127.0.0.1:1")), (APP, Some("127.0.0.1:2"))];
    Definition { id: LinkId(id), name, consumers, target: (DB, Some("10.0.0.3:5432")), age: Some(SETTLED) }
}

/// A healthy node's report for the links up to the ID `links`, modified by `change`.
fn given(links: u64, peers: &[NodeId], change: impl FnOnce(&mut LinkReport)) -> Answer<LinkReport> {
    let end = |id| End {
        id: LinkId(id),
        connections: 2,
        sends: 10,
        receives: 7,
        relays: Vec::new(),
        failure: None,
        is_unregistered: false,
    };
    let path =
        |peer: &NodeId| Path { peer: *peer, relays: vec!["fra".to_owned()], round_trip_us: None, spare_relays: 2 };
    let mut report =
        LinkReport { has_rates: true, ends: (1..=links).map(end).collect(), paths: peers.iter().map(path).collect() };
    change(&mut report);
    Answer::Given(Arc::new(report.checked()))
}

fn answers([web, app, db]: [Answer<LinkReport>; 3]) -> Answers<LinkReport> {
    let names = [(WEB, "web"), (APP, "app"), (DB, "db")].map(|(node, name)| (node, name.to_owned()));
    Answers { by_node: [(WEB, web), (APP, app), (DB, db)].into(), names: names.into() }
}

fn one(reports: [Answer<LinkReport>; 3]) -> Link {
    links(&[definition(1, "orders")], &answers(reports), &Query::default()).links.remove(0)
}

#[test]
fn link_state_is_derived_from_endpoint_reports() {
    let consumer = || given(1, &[DB], |_| ());
    let target = || given(1, &[WEB, APP], |_| ());
    let alone = || given(1, &[], |_| ());
    let unreachable = || Answer::Silent("timed out".to_owned());
    let fails = |peers: &[NodeId]| given(1, peers, |report| report.ends[0].failure = Some("no\x1b".to_owned()));
    for (reports, state, why) in [
        ([consumer(), consumer(), target()], Condition::Ok, "2 other relays can take over"),
        ([consumer(), consumer(), fails(&[WEB, APP])], Condition::Failing, "db cannot reach the target: no·"),
        ([consumer(), fails(&[DB]), target()], Condition::Degraded, "app cannot listen on 127.0.0.1:2: no·"),
        (
            [alone(), alone(), unreachable()],
            Condition::Failing,
            "db is unreachable, and no relay carries a circuit to it",
        ),
        (
            [alone(), consumer(), given(1, &[APP], |_| ())],
            Condition::Degraded,
            "no relay carries a circuit between web and db",
        ),
        ([consumer(), consumer(), unreachable()], Condition::Unknown, "db is unreachable: timed out"),
        ([unreachable(), unreachable(), unreachable()], Condition::Unknown, "db is unreachable: timed out"),
        (
            [Answer::OlderRelease, consumer(), target()],
            Condition::Unknown,
            "web runs an older release, which does not report this",
        ),
        ([given(0, &[DB], |_| ()), consumer(), target()], Condition::Pending, "web has not applied the link yet"),
    ] {
        let link = one(reports);
        assert_eq!((link.state, link.why.as_str()), (state, why));
    }
    let new = Definition { age: Some(Duration::ZERO), ..definition(1, "orders") };
    assert_eq!(
        links(&[new], &answers([alone(), alone(), alone()]), &Query::default()).links[0].state,
        Condition::Pending
    );
}

#[test]
fn link_stats_come_from_responding_endpoints() {
    let consumer = || given(1, &[DB], |_| ());
    let silent = || Answer::Silent(String::new());
    let figures = |link: Link| (link.connections, link.rate.map(|rate| (rate.to_target, rate.from_target)));
    assert_eq!(figures(one([consumer(), consumer(), given(1, &[], |_| ())])), (Some(2), Some((7, 10))));
    assert_eq!(figures(one([consumer(), consumer(), silent()])), (Some(4), Some((20, 14))));
    assert_eq!(figures(one([consumer(), silent(), silent()])), (None, None));
    assert_eq!(
        figures(one([consumer(), consumer(), given(1, &[], |report| report.has_rates = false)])),
        (Some(2), None)
    );
}

#[test]
fn list_of_4000_links_sorts_worst_first_and_groups_causes() {
    let names: Vec<String> = (1..=4_000).map(|id| format!("link-{id:04}")).collect();
    let definitions: Vec<_> = (1..).zip(&names).map(|(id, name)| definition(id, name)).collect();
    let target = given(4_000, &[WEB, APP], |report| {
        report.ends[3_700..].iter_mut().for_each(|end| end.failure = Some("connection refused".to_owned()));
    });
    let Answer::Given(report) = &target else { unreachable!() };
    assert!(serde_json::to_vec(&**report).unwrap().len() < postroad_cluster::limits::PAGE_PART_BYTES_MAX / 2);
    let responses = answers([given(4_000, &[DB], |_| ()), given(4_000, &[DB], |_| ()), target]);
    let page = |query: &str| links(&definitions, &responses, &Query::parse(query));
    let first = page("");
    assert_eq!((first.excerpt.total, first.links.len(), first.links[0].name.as_str()), (4_000, LIMIT, "link-3701"));
    assert_eq!(first.excerpt.by_state, BTreeMap::from([(Condition::Failing, 300), (Condition::Ok, 3_700)]));
    assert_eq!(first.causes.iter().map(|cause| cause.links).collect::<Vec<_>>(), [300]);
    for (query, found, shown) in [
        ("q=LINK-002", 10, 10),
        ("q=fra&state=failing&from=250", 300, 50),
        ("q=5432&limit=99999", 4_000, 1_000),
        ("from=18446744073709551615&limit=0", 4_000, 1),
        ("q=nobody&from=100", 0, 0),
    ] {
        let page = page(query);
        assert_eq!((page.excerpt.found, page.links.len()), (found, shown), "{query}");
    }
}
