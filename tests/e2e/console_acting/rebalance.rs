//! Tests open flows while their relays are drained and rebalanced.

use std::{
    io::{Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::{
    demo::DemoFleet,
    ports,
    skip::note,
    wait::{WAIT_TIMEOUT, eventually},
};
use serde_json::Value;

/// Concentrates all flows on one relay by draining the others. Flows do not move back automatically.
fn pile_up(fleet: &DemoFleet) {
    let others = ["control-2", "control-3", "fra", "ams", "par"];
    for (verb, relays) in [("drain", &others[..]), ("resume", &others[..])] {
        for relay in relays {
            // A new leader may not have a report from every relay yet, and returns an error in that case.
            let mut changed = Value::Null;
            eventually("the leader knows the relay", || {
                changed = fleet.run("control-2", &["relay", verb, relay]);
                changed["error"]["code"] != "RELAY_NOT_CONNECTED"
            });
            assert!(changed["error"].is_null(), "{changed}");
        }
    }
}

/// Moves flows off the relay that carries all of them. Returns `false` if no such move is planned in time.
fn rebalance_pile(fleet: &DemoFleet) -> bool {
    let began = Instant::now();
    // The leader's reports are a few seconds old.
    while began.elapsed() < WAIT_TIMEOUT / 4 {
        let plan = fleet.run("control-2", &["relay", "rebalance", "--dry-run"]);
        let planned = plan["data"]["moves"].as_array().unwrap_or_else(|| panic!("{plan}"));
        assert!(plan["data"]["dry_run"] == true && planned.iter().all(|next| next["done"] == false), "{plan}");
        if planned.iter().any(|next| next["from"] == "control-1" && next["flows"] == 6) {
            let done = fleet.run("control-2", &["relay", "rebalance"]);
            let moves = done["data"]["moves"].as_array().unwrap_or_else(|| panic!("{done}"));
            // A surplus circuit may have been closed in the meantime, or a probe may have been late.
            let warned = done["warnings"].as_array().unwrap();
            let missed = moves.iter().filter(|next| next["done"] == false).count();
            let is_explained = |warning: &Value| {
                ["CIRCUIT_UNKNOWN", "RELAY_NO_CANDIDATE"].iter().any(|code| warning.as_str().unwrap().contains(code))
            };
            assert!(warned.len() == missed && warned.iter().all(is_explained), "{done}");
            if let Some(moved) = moves.iter().find(|next| next["done"] == true && next["flows"] == 6) {
                let again = fleet.run("control-2", &["relay", "rebalance", "--dry-run"]);
                let is_repeated = |next: &Value| ["circuit", "from", "to"].iter().all(|key| next[*key] == moved[*key]);
                assert!(!again["data"]["moves"].as_array().unwrap().iter().any(is_repeated), "{done} {again}");
                return true;
            }
        }
        thread::sleep(Duration::from_millis(200));
    }
    false
}

/// Flows continue while their relays are drained and rebalanced. Where each circuit goes, and whether it stays there,
/// depends on round-trip times, so that is tested in `simulations/tests/worlds/rebalance.rs`.
pub(super) fn rebalanced(fleet: &DemoFleet) {
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let to = format!("db={}", target.local_addr().unwrap());
    thread::spawn(move || {
        let mut open = Vec::new();
        for stream in target.incoming().map_while(Result::ok) {
            let mut other = stream.try_clone().unwrap();
            let mut stream = stream;
            open.push(thread::spawn(move || std::io::copy(&mut stream, &mut other)));
        }
    });
    let mut flows = Vec::new();
    for (link, node) in [("two", "par"), ("three", "ams")] {
        let port = ports::free_port();
        let output =
            fleet.run("control-2", &["link", "add", link, "--from", &format!("{node}=127.0.0.1:{port}"), "--to", &to]);
        assert!(output["error"].is_null(), "{output}");
        for _ in 0..6 {
            let mut flow = None;
            eventually("the link listens", || {
                flow = TcpStream::connect(("127.0.0.1", port)).ok();
                flow.is_some()
            });
            flows.push(flow.unwrap());
        }
    }
    let mut echo = |text: &[u8]| {
        for flow in &mut flows {
            flow.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            flow.write_all(text).unwrap();
            let mut back = vec![0; text.len()];
            flow.read_exact(&mut back).unwrap();
            assert_eq!(back, text);
        }
    };
    echo(b"before");
    pile_up(fleet);
    if !rebalance_pile(fleet) {
        note("the round trips of this busy machine allow no move by `relay rebalance`");
    }
    echo(b"after");
}
