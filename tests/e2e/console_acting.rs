//! Console actions: who may perform them, on which nodes, and what the audit logs record.

mod rebalance;
mod single;

use std::net::TcpStream;

use postroad_test_support::{
    browser::Browser,
    console::{act, all_are_heard, json, open_page, operator::Caller, origin_and_token, request},
    demo::DemoFleet,
    programs::there,
    wait::eventually,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

#[test]
fn a_running_cluster_accepts_actions_only_with_tokens_and_forms() {
    let fleet = DemoFleet::start(0);
    let console = fleet.console.clone();
    all_are_heard(&console);
    acting(&fleet, &console);
    if there("chromedriver") {
        forms(&mut Browser::start(), &fleet, &console);
    }
    refused_elsewhere(&fleet, &console);
    the_printed_address_operates(&fleet);
}

/// The demo's user starts the demo workload and reads its log.
fn the_printed_address_operates(fleet: &DemoFleet) {
    let user = Caller::at(&fleet.operator_url);
    assert_eq!(user.name(), "demo");
    user.submit("/do/workload/start?of=shop-api", "").done();
    let mut log = user.post("/logs/shop-api", "");
    // This fails if the log ends or stalls before that line.
    while !log.event("line").as_str().unwrap().contains("listening on port") {}
}

/// Checks who may perform which actions, and that the cluster's audit log records them.
fn acting(fleet: &DemoFleet, console: &str) {
    let acts = fleet.token("control-1", "ann", "act");
    let reads = fleet.token("control-1", "bob", "read");
    let form = |action: &str, token: &str| format!("do={action}&reason=because+of+a+test&token={token}");
    let relay = |name: &str| {
        let list = json(console, "/")["data"]["relays"]["list"].clone();
        let relay = list.as_array().unwrap().iter().find(|relay| relay["name"] == name).cloned().unwrap();
        relay["state"].as_str().unwrap().to_owned()
    };
    eventually("the relay that the demo killed is back", || relay("fra") == "ready");
    let (status, response) = act(console, &form("drain&what=fra", &reads));
    assert_eq!((status, response.contains("TOKEN_WRONG")), (401, true), "{response}");
    assert_eq!(relay("fra"), "ready", "a read-only token should not change anything");
    // Drain and resume.
    let (status, response) = act(console, &form("drain&what=fra", &acts));
    assert_eq!(status, 303, "{response}");
    eventually("the relay drains", || relay("fra") == "draining");
    let (status, response) = act(console, &form("resume&what=fra", &acts));
    assert_eq!(status, 303, "{response}");
    eventually("the relay is ready again", || relay("fra") == "ready");
    let (status, response) = act(console, &form("drain&what=nobody", &acts));
    assert_eq!((status, response.contains("NODE_UNKNOWN")), (404, true), "{response}");
    // Restart an actor on a node other than the one that serves the page.
    let restarts = |node: &str| {
        json(console, &format!("/actor/node/control?node={node}"))["data"]["actor"]["restarts"].as_u64().unwrap()
    };
    let before = restarts("web");
    let (status, response) = act(console, &form("restart&what=node/control&on=web", &acts));
    assert_eq!(status, 303, "{response}");
    eventually("another node's actor was restarted", || restarts("web") == before + 1);
    let page = json(console, "/actor/node/control?node=web");
    let last = page["data"]["actor"]["history"].as_array().unwrap().last().unwrap().clone();
    assert_eq!(last["error"], "restarted by an operator", "{last}");
    assert!(last["state_before"].as_str().unwrap().contains("nodes") && last["backoff_ms"].is_u64(), "{last}");
    // The leader changes.
    let leader = || json(console, "/control")["data"]["view"]["leader"].as_u64();
    let mut led = None;
    eventually("a leader is elected", || {
        led = leader();
        led.is_some()
    });
    let (status, response) = act(console, &form("step-down", &acts));
    assert_eq!(status, 303, "{response}");
    eventually("another leader is elected", || leader().is_some_and(|leader| Some(leader) != led));
    eventually("the fleet can be changed again", || act(console, &form("rebalance", &acts)).0 == 303);
    rebalance::rebalanced(fleet);
    // Every action was first written to the cluster's audit log, which any control node can show.
    let mut audit = Value::Null;
    eventually("control-3 has applied the last action", || {
        // The drains since then may take up more than the default of 30 lines.
        audit = fleet.run("control-3", &["audit", "--limit", "200"]);
        audit.to_string().contains("step down")
    });
    let lines: Vec<&str> =
        audit["data"]["lines"].as_array().unwrap().iter().filter_map(|line| line["action"].as_str()).collect();
    for what in ["drain relay fra", "resume relay fra", "restart actor node/control of web", "step down"] {
        let line = format!("ann by the console of control-1: {what}, since because of a test");
        assert!(lines.contains(&line.as_str()), "{line} is not in {lines:#?}");
    }
    assert!(lines.contains(&"relay fra is taken out of service"), "{lines:#?}");
    assert!(
        !lines.iter().any(|line| line.contains("bob")),
        "a request with a rejected token should not be audited: {lines:#?}"
    );
    // A plain node's console can only restart its own actors, and writes the same audit entry.
    let own = fleet.console_of("web");
    let carl = fleet.token("web", "carl", "act");
    let (status, response) = act(&own, &form("restart&what=node/self", &carl));
    assert_eq!(status, 303, "{response}");
    let (status, response) = act(&own, &form("restart&what=node/self&on=db", &carl));
    assert_eq!((status, response.contains("NOT_CONTROL")), (409, true), "{response}");
    let (status, response) = act(&own, &form("drain&what=fra", &carl));
    assert_eq!((status, response.contains("NOT_CONTROL")), (409, true), "{response}");
    eventually("the audit log has carl's action", || {
        fleet.run("web", &["audit"]).to_string().contains("carl by the console of web: restart actor node/self")
    });
}

/// Fills in the action forms as a user would. Typed text must not trigger the page's keyboard shortcuts.
fn forms(browser: &mut Browser, fleet: &DemoFleet, console: &str) {
    let token = fleet.token("control-1", "eve", "act");
    open_page(browser, console, "/act");
    browser.run("window.form = document.querySelector('form.action-form input[value=restart]').form");
    browser.run("form.on.value = 'db'; form.what.focus()");
    browser.keys("node/control");
    browser.run("form.reason.focus()");
    browser.keys("going by keys? no, n p j k");
    browser.run("form.token.focus()");
    browser.keys(&token);
    assert_eq!(browser.text("return form.reason.value"), "going by keys? no, n p j k");
    browser.keys("\n");
    eventually("the audit page shows the action", || {
        let text = browser.text("return document.querySelector('main').innerText");
        text.contains("eve by the console of control-1: restart actor node/control of db, since going by keys?")
    });
    open_page(browser, console, "/act");
    browser.run("window.form = document.querySelector('form.action-form input[value=rebalance]').form");
    browser
        .run("form.reason.value = 'by a browser'; form.token.value = 'a guess'; form.querySelector('button').click()");
    eventually("an invalid token is rejected", || {
        browser.text("return document.querySelector('main').innerText").contains("not a valid token with the role act")
    });
}

/// The actors of a node with a read-only console cannot be restarted from any other console.
fn refused_elsewhere(fleet: &DemoFleet, console: &str) {
    let config = fleet.directory.join("web.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    assert!(text.contains("act = \"on\"\n"), "{text}");
    std::fs::write(&config, text.replace("act = \"on\"\n", "")).unwrap();
    let old = fleet.pid_of("web");
    let own = fleet.console_of("web");
    // The demo restarts the node with its new configuration.
    kill_process(old, Signal::KILL).unwrap();
    let acts = fleet.token("control-1", "dan", "act");
    let reads = fleet.token("web", "dan", "act");
    let form =
        |token: &str, on: &str| format!("do=restart&what=node/links&on={on}&reason=from+elsewhere&token={token}");
    let page = |console: &str| request(console, "GET", "/actor/node/links?node=web", "Accept: application/json\r\n");
    eventually("the node is reachable again", || {
        TcpStream::connect(origin_and_token(&own).0.trim_start_matches("http://")).is_ok()
            && page(console).0 == 200
            && page(&own).0 == 200
            && fleet.try_pid_of("web").is_some_and(|pid| pid != old)
    });
    let mut last = (0, String::new());
    eventually("the node responds to the forwarded action", || {
        last = act(console, &form(&acts, "web"));
        !last.1.contains("NODE_SILENT")
    });
    let (status, response) = last;
    assert_eq!((status, response.contains("CONSOLE_READ_ONLY")), (403, true), "{response}");
    let why = "on web from a console, because its console is read-only";
    assert!(response.contains(why) && response.contains("console.act"), "{response}");
    let (status, response) = act(&own, &form(&reads, ""));
    assert_eq!((status, response.contains("CONSOLE_READ_ONLY")), (403, true), "{response}");
    let restarts = json(console, "/actor/node/links?node=web")["data"]["actor"]["restarts"].as_u64();
    assert_eq!(restarts, Some(0), "nothing should have changed");
    // This node's audit log records the rejection and its error code.
    let audit = std::fs::read_to_string(fleet.directory.join("control-1/console.audit")).unwrap();
    let line: Value = serde_json::from_str(audit.lines().last().unwrap()).unwrap();
    assert_eq!(
        (&line["action"], &line["outcome"]),
        (&"restart actor node/links of web".into(), &"CONSOLE_READ_ONLY".into())
    );
    // Actions on other nodes work as before.
    assert_eq!(act(console, &form(&acts, "db")).0, 303);
}
