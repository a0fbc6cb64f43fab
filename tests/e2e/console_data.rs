//! The console's data stays correct under stress: a dead node, a busy log, and concurrent saves.

use std::{
    fs::{self, File},
    thread,
    time::{Duration, Instant},
};

use postroad_test_support::{
    acme::Process,
    console::{
        keyboard::{Operator, WIDE},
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

const NAMES: [&str; 3] = ["ams-1", "fra-1", "par-1"];

/// How many numbered lines the busy workload writes. They take 10 MB, so its log is rotated once.
const LINES: usize = 100_000;

/// Starts a cluster of control nodes, which all run workloads and serve a console.
fn cluster(count: usize) -> Processes {
    let mut hosts = Hosts::new(count);
    for host in 0..count {
        hosts.configure(host, &format!("[workload]\nrun = \"on\"\n[console]\nlisten = \"{}\"\n", free_address()));
    }
    hosts.init_cluster();
    for (host, name) in NAMES.iter().enumerate().take(count).skip(1) {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    hosts.until(0, "control list", |control| control["leader"].is_u64());
    Processes(hosts)
}

/// Adds the workload `busy` on ams-1. Once the file `go` exists, it writes a traceback and then [`LINES`] lines.
fn add_busy_workload(cluster: &Processes) {
    let script = format!(
        "echo ready; until [ -e {} ]; do sleep 0.1; done\n\
         echo 'Traceback (most recent call last):'; echo '  File app.py, line 7'\n\
         for first in $(seq 0 1000 {}); do seq -f %099.0f $first $((first + 999)); sleep 0.02; done\n\
         echo finished; exec sleep 600\n",
        cluster.0.path("go").display(),
        LINES - 1
    );
    let path = cluster.0.path("busy.sh");
    fs::write(&path, script).unwrap();
    cluster.add("busy", &format!("/bin/sh {}", path.display()), "--mode available --drain 0 --on ams-1");
    cluster.0.until(0, "workload logs busy", |data| data["logs"][0]["lines"] == json!(["ready"]));
}

#[test]
fn busy_log_is_followed_completely_and_searched_on_its_node() {
    let cluster = cluster(2);
    add_busy_workload(&cluster);
    let hosts = &cluster.0;
    let printed = hosts.path("followed");
    let mut command = hosts.command(1, &["workload", "logs", "busy", "--follow"]);
    let _follower = Process(command.stdout(File::create(&printed).unwrap()).spawn().unwrap());
    let mut stream = Caller::at(&operator_url(hosts, 1)).post("/logs/busy", "");
    assert_eq!(stream.event("line"), "ready");
    eventually("the command prints its progress", || fs::read_to_string(&printed).unwrap() == "ready\n");

    fs::write(hosts.path("go"), "").unwrap();
    let mut expected = vec!["Traceback (most recent call last):".to_owned(), "  File app.py, line 7".to_owned()];
    expected.extend((0..LINES).map(|number| format!("{number:099}")));
    expected.push("finished".to_owned());
    for line in &expected {
        assert_eq!(stream.event("line"), *line);
    }
    eventually("the command has caught up", || fs::read_to_string(&printed).unwrap().ends_with("finished\n"));
    let printed = fs::read_to_string(&printed).unwrap();
    assert!(printed.lines().skip(1).eq(&expected), "{} lines were printed", printed.lines().count());

    assert!(hosts.path("data-0/workloads/busy.log.1").exists(), "the traceback should be in the rotated file");
    let found = hosts.cli(1, "workload logs busy --search TRACEBACK --since 1h").done();
    assert_eq!(found["logs"][0]["lines"], json!(["Traceback (most recent call last):"]));
    let none = hosts.cli(1, "workload logs busy --search traceback --since 2999-01-01").done();
    assert_eq!(none["logs"][0]["lines"], json!([]));
    let timed = hosts.command(1, &["workload", "logs", "busy", "--lines", "1", "--timestamps"]).output().unwrap();
    let timed = String::from_utf8(timed.stdout).unwrap();
    assert!(timed.starts_with("20") && timed.ends_with("Z finished\n"), "{timed}");
}

#[test]
fn follow_continues_on_the_node_that_takes_over() {
    let cluster = cluster(2);
    cluster.add("api", "/bin/sh -c 'echo started; exec sleep 600'", "--mode available --drain 0 --on ams-1");
    let hosts = &cluster.0;
    hosts.until(0, "workload logs api", |data| data["logs"][0]["lines"] == json!(["started"]));
    let mut stream = Caller::at(&operator_url(hosts, 0)).post("/logs/api", "");
    assert_eq!(stream.event("line"), "started");
    hosts.cli(0, "workload set api --on any --on fra-1").done();
    assert_eq!(stream.event("line"), "fra-1: started");
}

#[test]
fn log_view_finds_an_old_traceback_in_a_browser() {
    if !there("chromedriver") {
        return;
    }
    let cluster = cluster(1);
    add_busy_workload(&cluster);
    let mut operator = Operator::open(&operator_url(&cluster.0, 0), WIDE);
    operator.navigate("/workloads");
    operator.navigate("/workloads/busy");
    operator.await_text(".log pre time", "20");
    fs::write(cluster.0.path("go"), "").unwrap();
    operator.await_text(".log pre", "finished");
    // The view keeps 5,000 lines, and the workload wrote four besides the numbered ones.
    assert!(operator.text_of(".log .omitted").starts_with("95,004 "));

    operator.keys_at(".log input", "traceback");
    operator.await_text(".log .here", "most recent call last");
    operator.await_text(".log pre", "File app.py, line 7");
    operator.take_screenshots("log-search");
    operator.keys_at(".log .since", "2999-01-01\n");
    operator.await_text(".log [role=status]", "No matches");
    assert_eq!(operator.browser.take_errors(), [""; 0]);
}

/// Submits a form from two tabs concurrently, and returns the index of the one that succeeded.
#[track_caller]
fn race(tabs: [&Caller; 2], address: &str, inputs: &[String; 2]) -> usize {
    let forms = tabs.map(|tab| tab.open_form(address));
    let responses = thread::scope(|scope| {
        let saves = [0, 1].map(|tab| {
            let form = format!("{}&{}", forms[tab], inputs[tab]);
            scope.spawn(move || tabs[tab].post(address, &form).body())
        });
        saves.map(|save| save.join().unwrap())
    });
    let winner = responses.iter().position(|response| response.contains("\"is_done\":true"));
    let winner = winner.unwrap_or_else(|| panic!("neither succeeded: {responses:?}"));
    let loser = &responses[1 - winner];
    assert!(loser.contains("PLAN_STALE") && !loser.contains("\"is_done\":true"), "{responses:?}");
    winner
}

#[test]
fn exactly_one_of_two_concurrent_saves_succeeds() {
    let cluster = cluster(2);
    cluster.add("api", "/bin/sleep 600", "--mode available --drain 0 --on ams-1");
    let hosts = &cluster.0;
    let consoles = [0, 1].map(|host| Caller::at(&operator_url(hosts, host)));
    // The tabs use the same node or different nodes, and save different values or the same value.
    for (other, values) in [(0, [1, 2]), (1, [3, 4]), (1, [5, 5])] {
        let tabs = [&consoles[0], &consoles[other]];
        let winner = race(tabs, "/do/workload/availability?of=api", &values.map(|value| format!("drain={value}")));
        assert_eq!(hosts.cli(0, "workload show api").done()["spec"]["policy"]["drain_seconds"], values[winner]);
        let winner = race(tabs, "/do/setting/policy-lease", &values.map(|value| format!("value={value}")));
        assert_eq!(hosts.cli(0, "setting show policy_lease_hours").done()["value"], values[winner]);
    }

    assert!(consoles[1].get("/control").text().contains("/do/setting/grant-lifetime"));
    assert_eq!(consoles[1].submit("/do/setting/grant-lifetime", "value=999").event("ended")["is_done"], false);
    consoles[1].submit("/do/setting/grant-lifetime", "value=100").done();
    assert_eq!(hosts.cli(0, "setting show grant_hours").done()["value"], 100);
    let audit = hosts.cli(0, "audit --limit 200").done()["lines"].to_string();
    assert!(
        audit.contains(&format!("{USER} by the console of fra-1: postroad setting set grant_hours 100")),
        "{audit}"
    );
}

#[test]
fn dead_control_node_does_not_hide_the_usage_of_the_others() {
    let mut cluster = cluster(3);
    cluster.add("api", "/bin/sleep 600", "--replicas 3 --drain 0");
    let consoles = [0, 1].map(|host| Caller::at(&operator_url(&cluster.0, host)));
    let silent = |console: &Caller| {
        // The overview polls the dead node too, as it does for every open page.
        console.get("/api/console/overview").text();
        let usage: Value = serde_json::from_str(&console.get("/api/console/workloads/api/usage").text()).unwrap();
        usage["data"]["silent"].clone()
    };
    eventually("all nodes report", || consoles.iter().all(|console| silent(console) == json!([])));
    cluster.0.signal(2, Signal::KILL);
    eventually("par-1 is missing", || consoles.iter().all(|console| silent(console) == json!(["par-1"])));
    // This is long enough for the connection to time out, and for requests to pile up behind the attempts to dial.
    let until = Instant::now() + Duration::from_secs(45);
    while Instant::now() < until {
        for console in &consoles {
            assert_eq!(silent(console), json!(["par-1"]));
        }
        thread::sleep(Duration::from_secs(1));
    }
}
