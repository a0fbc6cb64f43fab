//! Tests how a workload's data is reported: in JSON, in metrics, in the console, and by the alert for a stale copy.

use std::{fs, os::unix::fs::PermissionsExt as _};

use postroad_api::status::workload::WorkloadStatus;
use postroad_core::time::WallTime;
use postroad_test_support::{
    console::{reader_url, request},
    data_hosts::{DATA, DataHosts},
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// The control node has its own network namespace, so this port is free there.
const CONSOLE: &str = "127.0.0.1:7481";

const NOW: WallTime = WallTime(1_000_000);

#[test]
fn copy_status_is_shown_everywhere_and_stale_copy_raises_alert() {
    let Some(mut fleet) = DataHosts::start() else { return };
    let notify = fleet.hosts().path("notify");
    let alerts = fleet.hosts().path("alerts");
    fs::write(&notify, format!("#!/bin/sh\n/bin/cat >>{}\n", alerts.display())).unwrap();
    fs::set_permissions(&notify, fs::Permissions::from_mode(0o700)).unwrap();
    let console = format!("[console]\nserve = \"on\"\nlisten = \"{CONSOLE}\"\n");
    fleet.bed.configure(0, &format!("{console}[alert]\ncommand = {notify:?}\nbegins_after_seconds = 1\n"));
    fleet.bed.hosts.signal(0, Signal::TERM);
    fleet.bed.hosts.start(0);
    fleet.hosts().until(0, "control list", |control| control["leader"].is_u64());
    let run = fleet.program("app", "#!/bin/sh\nwhile :; do sleep 1; done\n");
    fs::write(fleet.create_data(1).join("rows"), [7; 3_000]).unwrap();
    let flags = format!("--data-in {DATA} --on fra-1 --on par-1 --copy-every 2 --max-pause 20 --detach");
    fleet.hosts().cli(0, &format!("workload add app --run {run} {flags}")).done();

    // The standby responds although it is not a control node.
    let has_copy = |data: &Value| data["status"]["state"] == "running" && data["status"]["data"]["copy"].is_object();
    let shown = fleet.hosts().until(2, "workload show app", has_copy);
    let status = &shown["status"];
    let data = &shown["status"]["data"];
    assert_eq!(shown["spec"]["data"]["directories"], json!([DATA]));
    let facts = json!([data["owner"], data["standby"], data["copy"]["bytes"], data["copy_every_seconds"]]);
    assert_eq!(facts, json!(["fra-1", "par-1", 3_000, 2]), "{data}");
    assert_eq!(json!([status["has_data"], status["next"], status["reason"]]), json!([true, null, null]), "{status}");

    let networks = fleet.hosts().networks();
    let console = reader_url(fleet.hosts(), 0, CONSOLE);
    let page = move |path: &'static str| {
        let console = console.clone();
        networks.on(0, move || request(&console, "GET", path, "").2)
    };
    fleet.bed.eventually("the console and the metrics show the copy", || {
        let workloads = page("/workloads") + &page("/workloads/app");
        let metrics = page("/metrics");
        let has_metric =
            |name| metrics.contains(&format!("postroad_workload_copy_{name}_seconds{{workload=\"app\"}} "));
        ["copy age", "par-1, if promoted", "until you promote par-1"].iter().all(|part| workloads.contains(part))
            && has_metric("age")
            && has_metric("pause")
    });
    fleet.hosts().cli(0, "workload promote app --yes").failed(3, "DATA_OWNER_ANSWERS");

    // The owner knows the copy's age even while the standby is unreachable.
    fleet.kill(2);
    let is_stale = |problem: &Value| {
        problem["code"] == "WORKLOAD_COPY_STALE"
            && problem["message"].as_str().unwrap().contains("the copy on par-1, which is unreachable, is ")
    };
    fleet.hosts().until(0, "status", |status| status["problems"].as_array().unwrap().iter().any(is_stale));
    fleet.bed.eventually("the alert is sent", || {
        fs::read_to_string(&alerts).is_ok_and(|text| text.contains("WORKLOAD_COPY_STALE"))
    });
    assert_eq!(fleet.hosts().cli(0, "workload show app").done()["status"]["state"], "running");
}

/// A workload without a replica, whose owner is a and whose standby b has a copy. `change` overrides its data status.
fn workload(state: &str, change: &Value) -> WorkloadStatus {
    let mut data = json!({ "owner": "a", "standby": "b", "copy": { "age_seconds": 200 }, "copy_every_seconds": 60 });
    data.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
    let status = json!({
        "name": "shop", "state": state, "copies": [], "wanted": 1, "failover": "calm", "data": data,
        "candidates": [{ "node": "a" }, { "node": "b", "is_pending": true }], "voters": [{ "relay": "c" }],
    });
    serde_json::from_value(status).unwrap()
}

fn trouble(node: &str, kind: &str) -> Value {
    json!([{ "node": node, "kind": kind, "reason": "so it says" }])
}

#[test]
fn workload_waiting_for_data_reports_reason_and_hint() {
    let change = |cause, step| json!({ "cause": cause, "step": step, "to": "b", "waits_for": "x" });
    let outcome = |ended: u64| json!({ "cause": "move", "step": "stopping", "to": "a", "ended": ended });
    let automatic = |loss: u32| json!({ "unreachable": ["a"], "promote_after_seconds": 120, "max_loss_seconds": loss });
    let by_hand =
        "back if you can. To fail over to that copy and lose all later writes: postroad workload promote shop";
    for (data, is_move, expected) in [
        (json!({}), false, "it is about to start on a, which has its data"),
        (json!({ "unreachable": ["a"] }), false, by_hand),
        (json!({ "unreachable": ["a"], "copy": null }), false, "its standby b has no copy, so bring a back"),
        (json!({ "unreachable": ["a", "b"], "copy": null }), false, "its standby b is unreachable, so bring a back"),
        (automatic(900), false, "is promoted automatically after 2 min without contact"),
        (automatic(60), false, by_hand),
        (
            json!({ "troubles": trouble("a", "lost") }),
            false,
            "remount its disk, or continue from that copy and lose all later writes: postroad workload promote shop;",
        ),
        (json!({ "troubles": trouble("a", "lost"), "copy": null }), false, "postroad workload promote shop a"),
        (json!({ "is_doubted": true, "unreachable": ["b"] }), false, "unreachable: b. Bring those hosts back"),
        (json!({ "change": change("move", "stopping") }), true, "it is moving to b with its data: x"),
        (json!({ "change": change("move", "stopping"), "unreachable": ["a"] }), false, "it is moving to b"),
        (json!({ "change": change("promotion", "closing") }), false, "b is being promoted: x"),
        (json!({ "outcome": outcome(NOW.0 - 2_000) }), true, "it is starting on a; the move made a the owner"),
        (json!({ "outcome": outcome(NOW.0 - 61_000) }), false, "is about to start on a"),
    ] {
        let status = workload("down", &data);
        let reason = status.why(NOW).unwrap();
        assert!(reason.contains(expected), "{data}: {reason}");
        assert_eq!(status.is_changing(NOW), is_move, "{data}");
        assert!(status.spares().next().is_none() && !status.awaits_spare(), "{data}");
    }
    assert_eq!(workload("stopped", &json!({ "unreachable": ["a"] })).why(NOW), None);
}

#[test]
fn stale_copy_reports_latest_reason_and_hint() {
    for (mut data, message, hint) in [
        (json!({}), "every 1 min, but the copy on b is 3 min old", "workload data shop"),
        (json!({ "troubles": trouble("a", "pause-too-short") }), "a reports: so it says", "set shop --max-pause"),
        (json!({ "troubles": trouble("b", "no-room"), "copy": null }), "b has no copy; b reports: so", "Fix the error"),
        (json!({ "unreachable": ["b"] }), "b, which is unreachable, is 3 min old", "set shop --off b --on NODE"),
        (json!({ "unreachable": ["a"] }), "its owner a is unreachable", "workload data shop"),
        (json!({ "sending": { "to": "b", "total_bytes": 9 } }), "a copy is in progress, 0 B of 9 B read", "data shop"),
    ] {
        assert_eq!(workload("running", &data).stale_copy(), None);
        data["is_stale"] = json!(true);
        let found = workload("running", &data).stale_copy().unwrap();
        assert!(found.0.contains(message) && found.1.contains(hint), "{data}: {found:?}");
    }
}

#[test]
fn replaced_owner_becomes_standby_after_discard() {
    assert_eq!(workload("running", &json!({})).way_to_standby(), None);
    let replaced = workload("running", &json!({ "standby": null, "copy": null, "replaced": [{ "node": "b" }] }));
    assert!(replaced.way_to_standby().unwrap().contains("postroad workload data shop --discard b"));
    assert_eq!(replaced.why_immovable(NOW).as_deref(), Some("b: it still holds old data"));
    assert_eq!(workload("running", &json!({ "troubles": trouble("a", "pause-too-short") })).why_immovable(NOW), None);
}
