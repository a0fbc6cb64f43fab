//! Tests that need the machine alone, since they assert short durations. Cargo runs one test program at a time,
//! but the tests of one program side by side: a second test here needs `--test-threads 1`.

use std::fs;

use postroad_test_support::{
    demo::{assert_all_gone, demo},
    skip::skip,
};
use serde_json::Value;

#[test]
fn demo_loses_nothing_when_two_relays_die_and_one_is_drained() {
    let temporary = tempfile::tempdir().unwrap();
    let output = demo(temporary.path(), &["--once", "--json"]).output().unwrap();
    let story = String::from_utf8_lossy(&output.stderr);
    let response: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(output.status.success(), "{response:#} {story}");
    let data = &response["data"];
    assert_eq!((response["version"].as_u64(), data["ok"].as_bool()), (Some(1), Some(true)), "{response:#}");
    for direction in ["upload", "download"] {
        let direction = &data["transfer"][direction];
        assert_eq!((direction["received"].as_u64(), direction["equal"].as_bool()), (Some(4 << 20), Some(true)));
        assert_eq!(direction["sent_sha256"], direction["received_sha256"]);
    }
    assert_eq!((data["endings"]["flows"].as_u64(), data["endings"]["clean"].as_u64()), (Some(7), Some(7)));
    assert!(data["chatty"]["answers"].as_u64().is_some_and(|answers| answers > 100), "{data:#}");
    let events = data["events"].as_array().unwrap();
    assert_eq!(events.len(), 2);
    for event in events {
        // The flows continued over another relay while theirs was down.
        assert!(event["moved_to"].is_string() && event["moved_to"] != event["relay"], "{event}");
        assert!(event["flows"].as_u64().is_some_and(|flows| flows > 0), "{event}");
        assert!(event["longest_stall_ms"].as_u64().is_some_and(|stall| stall <= 5_000), "{event}");
    }
    // A planned move hardly stalls flows.
    let drains = data["drains"].as_array().unwrap();
    assert_eq!(drains.len(), 1);
    for drain in drains {
        assert!(drain["moved_to"].is_string() && drain["moved_to"] != drain["relay"], "{drain}");
        assert!(drain["flows"].as_u64().is_some_and(|flows| flows > 0), "{drain}");
        assert!(drain["longest_gap_ms"].as_u64().is_some_and(|gap| gap <= 2_000), "{drain}");
    }
    // Both sockets of all seven flows were handed over, the transfers included, and the checks above show that each went on.
    let reload = &data["reloads"][0];
    assert_eq!((&reload["kept"], &reload["reset"]), (&14.into(), &0.into()), "{data:#} {story}");
    let nodes = data["place"]["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 8);
    assert!(story.lines().count() > 8 && story.contains("no data lost"), "{story}");
    assert!(story.lines().all(|line| line.chars().count() <= 100), "{story}");
    if data["takeover"].is_null() {
        let warning = story.lines().find(|line| line.contains("no workload is shown"));
        skip(format!("the failover and the rollback did not run: {}", warning.expect(&story).trim()));
    } else {
        let rollback = &data["rollback"];
        assert_eq!((&rollback["failed"], &rollback["restored"]), (&2.into(), &1.into()), "{data:#} {story}");
        assert!(rollback["answers"].as_u64() > Some(0), "{rollback}");
    }
    assert_other_steps(data, &story);
    assert_all_gone(temporary.path());
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0, "the demo left its directory behind");
}

/// The election, both balancers and the actor, and how the story is told.
fn assert_other_steps(data: &Value, story: &str) {
    let election = &data["election"];
    assert!(election["leader"].is_string() && election["leader"] != election["killed"], "{election}");
    assert_eq!(data["database"]["to"], "orders-2", "{data:#}");
    let media = &data["media"];
    assert_eq!(media["to"], "media-2", "{media}");
    assert!(media["version"].as_u64() > media["old_version"].as_u64(), "{media}");
    assert_eq!(data["actor"]["restarts"], 1, "{data:#}");
    assert_eq!(data["actor"]["supervisor"], "node/links", "{data:#}");

    let headings = ["Cluster", "Links", "Health", "Workloads", "Database balancer", "Media balancer", "Actors"];
    for heading in headings {
        assert!(story.contains(&format!("\n{heading}: ")), "no heading {heading}: {story}");
    }
    for words in ["mock PostgreSQL servers", "Without --once", "cargo run --bin simulations -- replay 17"] {
        assert!(story.contains(words), "{words}: {story}");
    }
}
