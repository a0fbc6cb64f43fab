//! Console operations: who may run them, what the audit log records, and an operator's workflow in a browser.

mod access;

use std::{
    fs,
    net::{TcpListener, TcpStream},
    os::unix::fs::symlink,
};

use postroad_admin::console::operate::operation_paths;
use postroad_test_support::{
    console::{
        keyboard::{Operator, PHONE},
        operator::{Caller, USER, operator_url},
    },
    hosts::Hosts,
    ports::free_address,
    programs::there,
    streams::Processes,
    wait::eventually,
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// What the workload writes to its log.
const MARKUP: &str = "<script>window.ran = 1</script><img id=made src=x>";

/// Starts the control node ams-1 with the workload `api`. Its console has no settings other than its port.
fn cluster(host_count: usize, flags: &str) -> Processes {
    let mut hosts = Hosts::new(host_count);
    for host in 0..host_count {
        hosts.configure(host, &format!("[workload]\nrun = \"on\"\n[console]\nlisten = \"{}\"\n", free_address()));
    }
    hosts.init_cluster();
    hosts.until(0, "control list", |control| control["leader"].is_u64());
    let cluster = Processes(hosts);
    let run = format!("/bin/sh -c 'echo \"{MARKUP}\"; exec sleep 600'");
    cluster.add("api", &run, &format!("--mode available --drain 0 {flags}"));
    cluster
}

fn workload(hosts: &Hosts) -> Value {
    hosts.cli(0, "workload show api").done()
}

fn token(hosts: &Hosts, name: &str, role: &str) -> String {
    let output = hosts.cli(0, &format!("console --make-token {name} --role {role}")).done();
    output["token"].as_str().unwrap().to_owned()
}

fn audit(hosts: &Hosts) -> String {
    hosts.cli(0, "audit --limit 200").done()["lines"].to_string()
}

#[test]
fn only_operators_run_operations_and_the_audit_log_records_who() {
    let mut cluster = cluster(2, "--on any");
    let hosts = &mut cluster.0;
    hosts.join_as(1, "fra-1", "node");
    let target = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = target.local_addr().unwrap();
    hosts.cli(0, &format!("link add db --from ams-1={} --to fra-1={target}", free_address())).done();
    hosts.cli(0, &format!("health server add web-1 --address {target} --on ams-1")).done();
    let ann = Caller::at(&operator_url(hosts, 0));
    let bob = ann.with_key(&token(hosts, "bob", "operate"));
    assert_eq!([ann.name(), bob.name(), ann.with_key("").name()], [json!(USER), json!("bob"), Value::Null]);

    others_are_refused(hosts, &ann);
    for operator in [&ann, &bob] {
        assert!(operator.get("/api/console/workloads/api/output").text().contains(MARKUP));
        assert_eq!(operator.post("/logs/api", "").event("line"), MARKUP);
    }
    a_stale_form_is_refused(hosts, &ann);
    a_question_is_declined_and_confirmed(hosts, &ann, &bob);

    ann.submit("/do/link/add", &format!("name=cache&from=ams-1={}&to=fra-1={target}", free_address())).done();
    assert_eq!(hosts.cli(0, "link show cache").done()["to"]["address"], target.to_string());
    bob.submit("/do/link/remove?of=cache", "").done();
    hosts.cli(0, "link show cache").failed(3, "LINK_UNKNOWN");
    bob.submit("/do/server/checker?of=web-1", "").done();
    assert_eq!(hosts.cli(0, "health server show web-1").done()["spec"]["checker"], true);

    hosts.cli(0, "node reload").done();
    ann.submit("/do/workload/stop?of=api", "").done();
    assert_eq!(workload(hosts)["status"]["state"], "stopped");
    let lines = audit(hosts);
    for (who, command) in [
        (USER, "workload disable api --on ams-1"),
        (USER, "link add cache"),
        ("bob", "link remove cache"),
        ("bob", "health server set web-1 --checker"),
        (USER, "workload stop api"),
    ] {
        let line = format!("{who} by the console of ams-1: postroad {command}");
        assert!(lines.contains(&line), "{line} is not in {lines}");
    }

    // While the node is down, anyone can serve a page on its port and use it to read a browser's key.
    hosts.signal(0, Signal::TERM);
    hosts.start(0);
    eventually("failed to connect to the console", || {
        TcpStream::connect(ann.console.trim_start_matches("http://")).is_ok()
    });
    assert_eq!([ann.name(), bob.name()], [Value::Null, json!("bob")]);
}

/// Returns the URL of an operation's form for an item that exists in the cluster.
fn form_address(path: &str) -> String {
    let subject = match path.split('/').nth(2).unwrap() {
        "workload" => "api",
        "link" => "db",
        "server" => "web-1",
        _ => "ams-1",
    };
    format!("{path}?of={subject}")
}

/// Each request carries its form's valid stamp, so only the permission is missing.
fn others_are_refused(hosts: &Hosts, operator: &Caller) {
    let before = workload(hosts)["changed"].clone();
    let stranger = operator.with_key("");
    let with_read = operator.with_key(&token(hosts, "reads", "read"));
    let with_act = operator.with_key(&token(hosts, "acts", "act"));
    let foreign = operator.with_origin("http://other.example");
    let next_port = operator.with_origin(&format!("http://{}", free_address()));
    let nowhere = operator.with_origin("");

    eventually("the summary lists the link", || stranger.get("/links").text().contains(">db<"));

    // A request without a form is a GET.
    let mut requests: Vec<(String, Option<String>)> = Vec::new();
    for path in operation_paths() {
        let address = form_address(&path);
        let page = with_read.get(&address).text();
        assert!(!page.contains("be repeated") && !page.contains("&lt;http"), "{address} has the help of a flag");
        let form = with_read.open_form(&address);
        requests.push((address, Some(form)));
    }
    for address in ["/logs/api", "/adoptable", "/answer"] {
        requests.push((address.to_owned(), Some("id=1&answer=yes".to_owned())));
    }
    for output in ["workloads/api/output", "workloads/api/last-output", "rollouts/api/output"] {
        requests.push((format!("/api/console/{output}"), None));
        requests.push((format!("/live/api/console/{output}"), None));
    }

    let refuse = |caller: &Caller, (address, form): &(String, Option<String>), code: &str| match form {
        Some(form) => caller.post(address, form).refused(403, code),
        None => caller.get(address).refused(403, code),
    };
    for request in &requests {
        refuse(&stranger, request, "TOKEN_MISSING");
        if request.1.is_some() {
            for caller in [&foreign, &next_port, &nowhere] {
                refuse(caller, request, "CROSS_SITE");
            }
        }
    }
    for caller in [&with_read, &with_act] {
        for request in &requests {
            refuse(caller, request, "TOKEN_WRONG");
        }
    }

    let after = workload(hosts);
    assert_eq!(after["changed"], before);
    assert_eq!(after["status"]["state"], "running");
    hosts.cli(0, "link show db").done();
    assert_eq!(hosts.cli(0, "health server show web-1").done()["spec"]["checker"], false);
    let lines = audit(hosts);
    assert!(!lines.contains("by the console"), "{lines}");
}

fn a_stale_form_is_refused(hosts: &Hosts, operator: &Caller) {
    let address = "/do/workload/availability?of=api";
    let form = operator.open_form(address);
    hosts.cli(0, "workload set api --drain 1").done();
    operator.post(address, &format!("{form}&drain=2")).refused(409, "PLAN_STALE");
    assert_eq!(workload(hosts)["spec"]["policy"]["drain_seconds"], 1);
}

fn a_question_is_declined_and_confirmed(hosts: &Hosts, operator: &Caller, other: &Caller) {
    let address = "/do/workload/disable?of=api";
    let mut declined = operator.submit(address, "on=ams-1");
    let question = declined.event("question");
    assert_eq!(question["word"], "api", "{question}");
    let id = &question["id"];
    other.post("/answer", &format!("id={id}&answer=api")).refused(409, "PLAN_STALE");
    operator.post("/answer", &format!("id={id}&answer=")).text();
    assert_eq!(declined.event("ended")["is_done"], false);
    assert_eq!(workload(hosts)["spec"]["on"], json!([]));

    let mut confirmed = operator.submit(address, "on=ams-1");
    let question = confirmed.event("question");
    operator.post("/answer", &format!("id={}&answer=api", question["id"])).text();
    confirmed.done();
    assert_eq!(workload(hosts)["spec"]["on"], json!(["ams-1"]));
}

#[test]
fn save_asks_for_confirmation_before_adding_unreliable_standby() {
    let mut cluster = cluster(2, "--on ams-1");
    cluster.0.join_as(1, "fra-1", "node");
    let data = cluster.0.path("rows");
    fs::create_dir(&data).unwrap();
    symlink("/srv/elsewhere", data.join("journal")).unwrap();
    cluster.add("db", "/bin/sleep 600", &format!("--on ams-1 --data-in {}", data.display()));
    let hosts = &cluster.0;
    let operator = Caller::at(&operator_url(hosts, 0));

    let mut saving = operator.submit("/do/workload/availability?of=db", "on=ams-1&on=fra-1");
    let question = saving.event("question");
    let text = question["text"].as_str().unwrap();
    assert!(text.contains("cannot rely on a standby") && text.contains("AVAILABILITY_NOT_COPYABLE"), "{text}");
    operator.post("/answer", &format!("id={}&answer=", question["id"])).text();
    assert_eq!(saving.event("ended")["is_done"], false);
    assert_eq!(hosts.cli(0, "workload show db").done()["spec"]["on"], json!(["ams-1"]));
}

#[test]
fn console_is_usable_by_keyboard_on_narrow_screen() {
    if !there("chromedriver") {
        return;
    }
    let mut cluster = cluster(3, "--on ams-1");
    let hosts = &mut cluster.0;
    hosts.join_as(1, "fra-1", "node");
    hosts.cli(0, "workload wait api").done();
    hosts.cli(0, "workload set api --env VERSION=2").done();
    let url = operator_url(hosts, 0);
    eventually("the form offers the second node", || {
        Caller::at(&url).get("/do/workload/availability?of=api").text().contains("value=\"fra-1\"")
    });
    let mut operator = Operator::open(&url, PHONE);
    operator.navigate("/workloads");
    operator.navigate("/workloads/api");

    operator.open_form("workload/availability", "api");
    operator.tick("fra-1");
    operator.fill("failback", "300");
    operator.await_text("dialog[open] .same", "--on ams-1 --on fra-1 --failback 300");
    operator.press("check");
    let plan = operator.succeeded();
    assert!(plan.contains("fra-1"), "{plan}");
    assert_eq!(workload(hosts)["spec"]["on"], json!(["ams-1"]), "Check should not change anything");
    operator.press("run");
    operator.finish();
    let spec = workload(hosts)["spec"].clone();
    assert_eq!(spec["on"], json!(["ams-1", "fra-1"]));
    assert_eq!(spec["policy"]["failback_delay_seconds"], 300);

    let line = operator.find_in_log("<script>");
    assert!(line.contains(MARKUP), "{line}");
    assert_eq!(operator.browser.run("return window.ran || document.getElementById('made')"), Value::Null);

    assert_eq!(workload(hosts)["status"]["revision"], 2);
    operator.roll_back("api");
    assert_eq!(workload(hosts)["status"]["revision"], 1);

    operator.navigate("/");
    operator.add_relay(hosts, 2, "par-1");
    assert_eq!(operator.browser.take_errors(), [""; 0]);

    a_reader_enters_a_token(hosts, &mut operator, &Caller::at(&url).console);
}

fn a_reader_enters_a_token(hosts: &Hosts, reader: &mut Operator, console: &str) {
    const INPUT: &str = "dialog[open] .rights input";
    reader.browser.run("localStorage.clear()");
    reader.browser.open(&format!("{console}/workloads/api#key={}", token(hosts, "kim", "read")));
    reader.await_text("header .operator", "read-only");
    reader.open_form("workload/stop", "api");
    reader.keys_at(INPUT, &token(hosts, "eve", "act"));
    reader.press("run");
    reader.await_text("dialog[open] .outcome", "This is not a valid token with the operate role");
    assert_ne!(workload(hosts)["status"]["state"], "stopped");

    reader.keys_at(INPUT, &token(hosts, "bob", "operate"));
    reader.press("run");
    // Until this succeeds, the form still shows the rejection of the first token.
    reader.await_text("dialog[open] .outcome", "Done.");
    reader.await_text("header .operator", "bob");
    assert_eq!(workload(hosts)["status"]["state"], "stopped");
    let stored = reader.browser.run("return Object.values(localStorage).includes(sessionStorage.token)");
    assert_eq!(stored, false, "the token should not outlive its tab");
}
