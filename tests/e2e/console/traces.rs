//! Tests the history of actors: request traces, past states, and replayable recordings.

use std::{os::unix::fs::MetadataExt as _, path::Path, process::Command};

use postroad_test_support::{
    browser::Browser,
    console::{json, open_page, request},
    demo::DemoFleet,
    paths, ports,
    skip::skip,
    wait::eventually,
};
use serde_json::Value;

/// Returns the steps of a trace as node, place and kind.
fn steps(page: &Value) -> Vec<(String, String, String)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let steps = page["data"]["steps"].as_array().unwrap();
    steps.iter().map(|step| (text(&step["node"]), text(&step["place"]), text(&step["kind"]))).collect()
}

/// Follows requests across nodes: a new link, from the command to the listener on another node, and a message in a
/// relay session. Returns the link's trace ID.
pub(super) fn followed(fleet: &DemoFleet, console: &str) -> String {
    let port = ports::free_port();
    let from = format!("web=127.0.0.1:{port}");
    let output = fleet.run("control-2", &["link", "add", "spare", "--from", &from, "--to", "db=127.0.0.1:9"]);
    let trace =
        output["trace"].as_str().unwrap_or_else(|| panic!("a change should return its trace id: {output}")).to_owned();
    let wanted = [
        ("control-2", "api", "POST /api/links"),
        ("web", "node/self", "snapshot"),
        ("db", "node/self", "snapshot"),
        ("web", "node/links/link-2", "listening"),
    ];
    let mut page = Value::Null;
    eventually("the trace reaches the link's listener", || {
        page = json(console, &format!("/trace/{trace}"));
        let steps = steps(&page);
        let all_arrived = wanted.iter().all(|(node, place, kind)| {
            steps.iter().any(|(step_node, step_place, what)| {
                (step_node.as_str(), step_place.as_str(), what.as_str()) == (*node, *place, *kind)
            })
        });
        // Each control node eventually applies the change.
        all_arrived
            && steps.iter().filter(|(_, _, what)| what.contains("apply link_add")).count() == 3
            && page["data"]["silent"] == Value::Array(Vec::new())
    });
    let steps = page["data"]["steps"].as_array().unwrap();
    let is = |value: &Value, text: &str| value.as_str().is_some_and(|value| value.contains(text));
    assert!(steps.iter().any(|step| step["place"] == "group" && is(&step["kind"], "propose link_add")), "{page}");
    assert!(
        steps.iter().any(|step| step["place"] == "node/leader"),
        "the trace should include the leader's actor: {page}"
    );
    // Steps refer to their cause and are in chronological order.
    let listening = steps.iter().find(|step| step["kind"] == "listening").unwrap();
    assert!(listening["cause"].is_number() && listening["took_us"].is_number(), "{listening}");
    let times: Vec<u64> = steps.iter().map(|step| step["after_us"].as_u64().unwrap()).collect();
    assert!(times.is_sorted(), "{times:?}");
    // The command prints the same JSON on any node. It omits a node that takes a second to respond.
    eventually("the command shows the steps", || {
        let printed = fleet.run("web", &["trace", &trace]);
        assert_eq!((&printed["version"], &printed["data"]["id"]), (&Value::from(1), &Value::from(trace.as_str())));
        printed["data"]["steps"].as_array().unwrap().len() >= wanted.len()
    });
    // Every message has a trace, and the trace of a ping continues on the relay.
    eventually("the trace of a ping includes both nodes", || {
        let actor = json(console, "/actor/node/sessions/relay-1?node=web");
        let messages = actor["data"]["messages"].as_array().unwrap();
        let Some(pong) = messages.iter().find(|message| message["kind"] == "pong") else { return false };
        let ping = json(console, &format!("/trace/{}", pong["trace"].as_str().unwrap()));
        ping["data"]["nodes"] == serde_json::json!(["web", "control-1"])
    });
    for (page, list) in [("actors", "rows"), ("tree", "branches")] {
        let shown = json(console, &format!("/{page}?node=web&q=relay-1"));
        let session = shown["data"][list].as_array().unwrap().iter().find(|row| row["path"] == "node/sessions/relay-1");
        assert_eq!(session.unwrap()["subject"], "control-1", "the {page} page should name the relay");
    }
    assert_eq!(json(console, "/actor/node/sessions/relay-1?node=web")["data"]["subject"], "control-1");
    assert_eq!(fleet.run("db", &["trace", "0000000000000001"])["data"]["steps"], Value::Array(Vec::new()));
    let (status, _, _) = request(console, "GET", "/trace/none", "Accept: application/json\r\n");
    assert_eq!(status, 400);
    trace
}

/// Replays an actor's recording with the `simulations` binary.
pub(super) fn replayed(fleet: &DemoFleet, console: &str) {
    let simulations = Path::new(paths::program()).with_file_name("simulations");
    if !simulations.exists() {
        skip(format!("{} is not built", simulations.display()));
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let replay = |file: &Path| {
        let output = Command::new(&simulations).arg("replay").arg(file).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.success(), format!("{}{}", text(&output.stdout), text(&output.stderr)))
    };
    let actors = [
        ("web", "node/control"),
        ("web", "node/self"),
        ("web", "node/sessions/relay-1"),
        ("web", "node/links"),
        ("fra", "node/relay"),
        ("control-1", "node/leader"),
    ];
    for (number, (node, path)) in actors.into_iter().enumerate() {
        let file = directory.path().join(format!("{number}.recording.json"));
        let saved = fleet.run("control-1", &["actor", path, "--on", node, "--save", &file.display().to_string()]);
        assert!(saved["error"].is_null(), "{saved}");
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        let (good, text) = replay(&file);
        assert!(good, "{path} of {node}: {text}");
        let last = saved["data"]["last"].as_u64().unwrap();
        assert!(last == 0 || text.contains(&format!("#{last} ")), "{path} of {node} should replay to the end: {text}");
    }
    // The download link in the browser produces the same kind of file, for any state that can be shown.
    let known = json(console, "/actor/node/control?node=web")["data"]["known"].clone();
    let at = known[0].as_u64().unwrap() + 2;
    let (status, head, body) = request(console, "GET", &format!("/recording/node/control?node=web&at={at}"), "");
    assert_eq!((status, head.contains("attachment; filename=\"control.recording.json\"")), (200, true), "{head}");
    let file = directory.path().join("saved.json");
    std::fs::write(&file, &body).unwrap();
    let (good, text) = replay(&file);
    assert!(good && text.contains(&format!("#{at} ")), "{text}");
    // A modified recording is detected.
    let mut changed: Value = serde_json::from_str(&body).unwrap();
    changed["behavior"] = Value::from("relay");
    std::fs::write(&file, changed.to_string()).unwrap();
    assert!(!replay(&file).0, "another actor's recording should not replay as a relay");
}

/// Steps through the state after each message, which is recomputed from the journal, using both the keyboard and the
/// slider.
pub(super) fn time_travel(browser: &mut Browser, console: &str) {
    open_page(browser, console, "/actor/node/control?node=web");
    eventually("the slider is shown", || {
        browser.number("return document.querySelectorAll('.time input[type=range]').length") > 0.0
    });
    let last = browser.number("return Number(document.querySelector('.time input[type=range]').max)");
    browser.keys("[");
    eventually("the URL points to the previous message", || {
        browser.text("return location.search").contains(&format!("at={}", last - 1.0))
    });
    eventually("the past state is shown", || {
        browser.text("return document.querySelector('.state-view h2').innerText").contains("recomputed")
    });
    let first = json(console, "/actor/node/control?node=web")["data"]["known"][0].as_u64().unwrap();
    let then = json(console, &format!("/actor/node/control?node=web&at={}", first + 1));
    let now = json(console, "/actor/node/control?node=web");
    assert_ne!(then["data"]["raw"], now["data"]["raw"], "the past state should differ from the current state");
    let recording = json(console, "/recording/node/control?node=web");
    assert_eq!(
        (&recording["behavior"], &recording["recording"]),
        (&Value::from("control"), &Value::from(1)),
        "{recording}"
    );
}

/// Clicking a message on an actor's page opens its trace, and each step links back to its actor.
pub(super) fn timeline(browser: &mut Browser, console: &str, trace: &str) {
    open_page(browser, console, &format!("/trace/{trace}"));
    eventually("the timeline is drawn", || {
        browser.number("return document.querySelectorAll('svg.timeline rect.turn').length") > 5.0
    });
    let lanes = browser
        .text("return [...document.querySelectorAll('svg.timeline text.node')].map(it => it.textContent).join()");
    for node in ["control-2", "web", "db"] {
        assert!(lanes.split(',').any(|lane| lane == node), "{node} has no lane in {lanes}");
    }
    browser.run("document.querySelector('table.steps td.path a').click()");
    eventually("a step links to its actor", || browser.text("return location.pathname").starts_with("/actor/"));
    eventually("the URL points to that message", || browser.text("return location.search").contains("at="));
    open_page(browser, console, "/actor/node/sessions/relay-1?node=web");
    eventually("messages are listed", || browser.number("return document.querySelectorAll('a.trace').length") > 0.0);
    browser.run("window.here = 1");
    browser.keys("jf");
    eventually("f follows the marked message", || browser.text("return location.pathname").starts_with("/trace/"));
    assert!(browser.number("return window.here || 0") > 0.0, "the page should not have reloaded");
    let id = browser.text("return location.pathname").trim_start_matches("/trace/").to_owned();
    // Do both in one script, because a refresh of the live page clears a field that does not have focus.
    browser.run(&format!(
        "document.querySelector('input[name=id]').value = '{trace}'; \
         document.querySelector('form[action=\"/trace\"] button').click()"
    ));
    eventually("another trace is found by its number", || {
        let path = browser.text("return location.pathname");
        path == format!("/trace/{trace}") && path != format!("/trace/{id}")
    });
}
