//! Tests for the workload detail page.

use postroad_core::time::WallTime;
use postroad_host::output::errors::Failure;
use serde_json::{Value, json};

use super::{buttons, detail};
use crate::{
    api::types::{Workload, WorkloadHistory},
    console::html::{alerts::tests::problem, overview::fleet::tests::hosts, page_at},
    model::{
        query::Query,
        usage::{Point, Usage},
    },
};

fn replica(node: &str) -> Value {
    json!({ "node": node, "epoch": 7, "since": 0, "is_old": false, "revision": 3, "usage": { "starts": 1 } })
}

fn rollout(state: &str) -> Value {
    json!({
        "id": 9, "state": state, "revision": 3, "fallback": 1, "is_manual_rollback": false, "began": 10, "since": 10,
        "has_failed": false, "is_dismissed": false,
    })
}

/// A workload that runs on `a` and could run on `b`. `changes` overrides fields of its status.
fn shop(changes: &Value) -> Workload {
    let mut status = json!({
        "name": "shop", "state": "running", "copies": [replica("a")], "wanted": 1, "failover": "fast",
        "candidates": [{ "node": "a" }, { "node": "b" }], "voters": [],
    });
    status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    serde_json::from_value(json!({ "name": "shop", "spec": {}, "made": 0, "changed": 1, "status": status })).unwrap()
}

/// Revision 3 is current, and revision 2 was never proven.
fn history() -> WorkloadHistory {
    let history = json!({
        "name": "shop", "now": 60_000, "current": 3, "rollback_target": 1, "rollouts": [],
        "revisions": [
            { "number": 1, "made": 0, "proven": 1, "spec": {} },
            { "number": 2, "made": 0, "spec": {} },
            { "number": 3, "made": 0, "proven": 1, "spec": {} },
        ],
    });
    serde_json::from_value(history).unwrap()
}

fn page(changes: &Value, query: &Query) -> String {
    let mut overview = hosts(1);
    overview.cards[0].name = "ams".to_owned();
    overview.cards[0].leads = true;
    detail::render(&shop(changes), Some(&overview), Ok(&history()), Ok(&Usage::default()), query).into_string()
}

/// The operation whose button stands out, or an empty string.
fn primary(page: &str) -> &str {
    let rest = page.split_once("class=\"primary\" href=\"/do/workload/").map_or("", |(_, rest)| rest);
    rest.split('?').next().unwrap()
}

#[test]
fn only_the_operation_that_would_help_stands_out() {
    let lost = json!({ "owner": "a", "standby": "b", "copy": { "age_seconds": 5 }, "unreachable": ["a"] });
    let crashed = json!([{ "node": "a", "failure": [0, "it exited"] }]);
    for (changes, expected) in [
        (json!({}), ""),
        (json!({ "candidates": crashed }), ""),
        (json!({ "state": "stopped" }), "start"),
        (json!({ "state": "down", "copies": [], "candidates": crashed }), "retry"),
        (json!({ "state": "down", "copies": [], "data": lost }), "promote"),
        (json!({ "data": lost }), ""),
        (json!({ "state": "down", "copies": [], "data": { "owner": "a", "unreachable": ["a"] } }), ""),
        (json!({ "state": "down", "copies": [], "awaits_restore": true, "backup": {} }), "restore"),
    ] {
        assert_eq!(primary(&page(&changes, &Query::default())), expected, "{changes}");
    }
}

#[test]
fn rollback_stands_out_if_latency_rose_after_the_deploy() {
    let mut deploy = rollout("done");
    deploy["began"] = json!(70_000);
    let workload = shop(&json!({ "rollout": deploy }));
    // The deploy is in the third interval.
    for (latencies, expected) in [
        ([10, 10, 1_000, 1_000, 1_000, 1_000], "rollback"),
        ([10, 10, 1_000, 1_000, 10, 10], ""),
        ([1, 1, 50, 50, 50, 50], ""),
        ([500, 500, 1_000, 1_000, 1_000, 1_000], ""),
    ] {
        let point = |(index, ms)| Point { at: WallTime(index * 30_000), latency_ms: Some(ms), ..Point::default() };
        let usage = Usage { points: (0_u64..).zip(latencies).map(point).collect(), ..Usage::default() };
        let page = detail::render(&workload, None, Ok(&history()), Ok(&usage), &Query::default()).into_string();
        assert_eq!(primary(&page), expected, "{latencies:?}");
    }
}

#[test]
fn page_shows_alerts_about_the_workload_and_its_hosts() {
    for (subject, expected) in [("workload shop", true), ("node a", true), ("workload api", false), ("node c", false)] {
        let mut overview = hosts(1);
        overview.problems = vec![problem("SOME_CODE", subject)];
        let page = detail::top(&shop(&json!({})), Some(&overview), None, None, &Query::default()).into_string();
        assert_eq!(page.contains("SOME_CODE"), expected, "{subject}");
    }
}

#[test]
fn workload_list_and_detail_are_separate_pages() {
    for (path, expected) in
        [("/workloads", "/workloads"), ("/workloads/", "/workloads"), ("/workloads/shop", "/workloads/NAME")]
    {
        assert_eq!(page_at(path).unwrap().path, expected, "{path}");
    }
}

#[test]
fn offers_only_applicable_buttons() {
    for (changes, expected) in [
        (json!({}), "Restart, Stop, Move, Availability, Disable failover"),
        (json!({ "state": "stopped" }), "Start, Availability, Disable failover"),
        (json!({ "only_node": "a", "candidates": [{ "node": "a" }] }), "Restart, Stop, Availability"),
        (
            json!({ "state": "down", "data": { "owner": "a", "unreachable": ["a"] } }),
            "Promote, Retry, Restart, Stop, Move, Availability, Disable failover",
        ),
        (
            json!({ "data": { "owner": "a", "change": { "cause": "move" } }, "backup": {} }),
            "Cancel the move, Restart, Stop, Availability, Disable failover",
        ),
        (json!({ "restore": {}, "backup": {} }), "Cancel the restore, Restart, Stop, Availability, Disable failover"),
        (
            json!({ "kept_copies": [{ "kind": "before-restore" }] }),
            "Restart, Stop, Move, Restore, Undo the restore, Availability, Disable failover",
        ),
    ] {
        let workload = shop(&changes);
        let offered = buttons::available_operations(&workload, workload.status.as_ref().unwrap(), None);
        let labels: Vec<&str> = offered.iter().map(|(label, _)| *label).collect();
        assert_eq!(labels.join(", "), expected, "{changes}");
    }
}

#[test]
fn page_content_depends_on_workload_status() {
    let verdict =
        json!({ "hosts": [{ "name": "a", "outcome": "taken-over", "successors": ["b"], "after_seconds": 8 }] });
    for (changes, expected) in [
        (json!({}), "href=\"/actor/node/planner?node=ams\""),
        (json!({}), "href=\"/actor/node/placements/shop?node=a\""),
        (json!({ "voters": [{ "relay": "r" }] }), "href=\"/actor/node/claimants/shop?node=a\""),
        (json!({ "verdict": verdict }), "if a fails:                     it fails over to b after about 8 s"),
        (json!({ "addresses": [["https://shop.org", ["a"]]] }), "<a href=\"https://shop.org\""),
        (json!({ "rollout": rollout("proving") }), "aria-current=\"step\">Prove revision 3"),
        (json!({ "rollout": rollout("replacing"), "wanted": 2 }), "aria-current=\"step\">Replace the other"),
        (json!({ "data": { "owner": "a", "change": { "step": "stopping" } } }), "aria-current=\"step\">Stop it on a"),
        (json!({ "ran_last": ["b"] }), "href=\"/workloads/shop?on=b\""),
        (json!({ "has_data": true, "kept_copies": [{ "id": "1-4" }] }), "/do/workload/restore?at=1-4&amp;of=shop"),
        (json!({ "backup": { "last": { "snapshot": "0123456789" } } }), "/do/workload/restore?at=01234567&amp;"),
    ] {
        let page = page(&changes, &Query::default());
        assert!(page.contains(expected), "{expected} is not in {page}");
    }
}

#[test]
fn only_replaced_data_and_kept_copies_can_be_deleted() {
    let replaced = json!({ "owner": "a", "replaced": [{ "node": "b", "since": 0 }] });
    for (changes, can_discard, can_release) in [
        (json!({ "has_data": true, "data": { "owner": "a" } }), false, false),
        (json!({ "has_data": true, "data": replaced }), true, false),
        (json!({ "has_data": true, "kept_copies": [{ "kind": "before-restore" }] }), false, true),
    ] {
        let page = page(&changes, &Query::default());
        assert_eq!(page.contains("/do/workload/discard?discard=b&amp;of=shop"), can_discard, "{changes}");
        assert_eq!(page.contains("/do/workload/release?of=shop"), can_release, "{changes}");
    }
}

#[test]
fn offers_rollback_only_to_other_proven_revisions() {
    let page = page(&json!({}), &Query::default());
    assert_eq!(page.matches("Roll back to this").count(), 1, "{page}");
    assert!(page.contains("/do/workload/rollback?of=shop&amp;revision=1"), "{page}");
}

#[test]
fn failed_section_does_not_break_rest_of_page() {
    let failure = Failure::unreachable("no answer");
    let page = detail::render(&shop(&json!({})), None, Err(&failure), Err(&failure), &Query::default()).into_string();
    assert_eq!(page.matches("Unknown: no answer").count(), 2, "{page}");
    assert!(page.contains("revision 3 is healthy") && page.contains("data-logs=\"/logs/shop\""), "{page}");
}

#[test]
fn escapes_untrusted_text() {
    const TEXT: &str = "\"><i>";
    let mut hostile = replica(TEXT);
    hostile["obstacle"] = json!(TEXT);
    hostile["services"] = json!([{ "name": TEXT, "state": TEXT }]);
    let changes = json!({
        "reason": TEXT, "copies": [hostile], "has_data": true, "kept_copies": [{ "id": TEXT }],
        "addresses": [["javascript://x/%0Aalert(1)", [TEXT]], [format!("https://{TEXT}"), []]],
        "data": { "owner": TEXT, "change": { "to": TEXT, "step": "copying", "waits_for": TEXT } },
        "voters": [{ "relay": TEXT, "obstacle": TEXT }],
    });
    let page = page(&changes, &Query::default().with("on", TEXT).with("service", TEXT));
    assert!(!page.contains("<i>") && !page.contains("href=\"javascript"), "{page}");
    assert!(page.contains("&quot;&gt;&lt;i&gt;"), "{page}");
}

#[test]
fn rollback_is_marked_with_restored_revision() {
    for (is_manual, expected) in [(false, vec![(WallTime(10), 3), (WallTime(20), 1)]), (true, vec![(WallTime(20), 1)])]
    {
        let mut rolled_back = rollout("rolled-back");
        rolled_back["rollback_began"] = json!(20);
        rolled_back["is_manual_rollback"] = json!(is_manual);
        let rollouts = vec![serde_json::from_value(rolled_back).unwrap()];
        assert_eq!(detail::deploys(&Workload { rollouts, ..shop(&json!({})) }), expected);
    }
}
