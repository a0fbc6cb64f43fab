//! Runs workloads as an operator would. A real program moves when its node is killed, and never runs twice at the same
//! time.

mod users;

use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use postroad_test_support::{
    advised,
    hosts::{CommandOutput, Hosts, WAIT_TIMEOUT},
    own_user,
    ports::free_port,
    programs,
    wait::eventually,
    workloads::{NAMES, SERVER, ask, cluster, cluster_on, join_relays, node_of},
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

/// A program that holds a lock while it runs, and records it if another replica already holds the lock.
const PROGRAM: &str = "#!/bin/sh
exec 9>DIR/lock
flock -n 9 || echo \"epoch $POSTROAD_EPOCH\" >>DIR/doubles
echo \"began as $POSTROAD_EPOCH with $GREETING\"
while :; do date +%s%3N >DIR/beat; sleep 0.05; done
";

/// Returns the command in a hint that starts with `beginning`.
#[track_caller]
fn advised(hint: &str, beginning: &str) -> String {
    let commands = advised::commands(hint);
    let found = commands.iter().find(|command| command.starts_with(beginning));
    found.unwrap_or_else(|| panic!("{hint:?} does not suggest {beginning:?}")).clone()
}

/// Asserts that a command was rejected with this error code.
#[track_caller]
fn refused(output: CommandOutput, code: &str) -> String {
    output.failed(3, code)
}

/// Requires that `api` is running on the third host.
fn rejections_come_before_prompts_and_plans(hosts: &Hosts) {
    let hint = refused(hosts.cli(2, "leave"), "NOT_CONFIRMED");
    assert!(hint.contains("postroad node drain"), "it checks before it asks: {hint}");
    let rejected = hosts.cli(0, "workload set api --memory 512");
    assert!(!rejected.text.contains("a rollout starts"), "{}", rejected.text);
    assert!(refused(rejected, "WORKLOAD_INVALID").contains("were not changed"));
}

// AV-21, AV-50: a workload is added and fails over when its node dies. Commands then move, stop and remove it, and each
// command reports what is missing.
// AV-3, with `a_cluster_of_one_host_runs_and_updates_a_strict_workload` and
// `data_devices_and_shared_pids_require_one_replica_on_listed_nodes`.
#[test]
fn workload_runs_on_one_node_through_failover_move_and_stop() {
    let mut hosts = cluster(PROGRAM);
    let program = hosts.path("api").display().to_string();
    let add = format!("workload add api --run {program} --on fra-1 --on par-1 --env GREETING=hello --prove-after 1");
    refused(hosts.cli(0, "workload show api"), "WORKLOAD_UNKNOWN");
    let mut token = hosts.token("relay");
    for (host, name) in NAMES.iter().enumerate().skip(1) {
        let join = format!("{} --advertise {}", Hosts::join(&token, name), hosts.address(host));
        hosts.cli(host, &join).done();
        hosts.start(host);
        if host == 1 {
            let hint = refused(hosts.cli(0, &add.replace("par-1", "ams-1")), "AVAILABILITY_FEW_RELAYS");
            token = hosts.cli(0, &advised(&hint, "token create")).done();
        }
    }
    refused(hosts.cli(0, &add.replace("--env", "--memory 1K --env")), "WORKLOAD_INVALID");
    let added = hosts.cli(0, &add).done();
    assert_eq!(node_of(&added), "fra-1", "{added}");

    // Kill the node's process to simulate a crash. Its keeper stops the replica in time, and another node takes over.
    hosts.signal(1, Signal::KILL);
    let killed = Instant::now();
    let moved = hosts.until(0, "workload show api", |workload| node_of(workload) == "par-1");
    println!("moved after {:?}", killed.elapsed());
    assert!(moved["status"]["copies"][0]["epoch"].as_u64() > added["status"]["copies"][0]["epoch"].as_u64());
    hosts.until(0, "workload show api", |workload| {
        workload["status"]["candidates"][0]["obstacle"] == "it is unreachable"
    });
    refused(hosts.cli(0, "workload move api fra-1"), "AVAILABILITY_NODE_UNFIT");
    // A drain that has no destination explains why.
    let drained = hosts.cli(0, "node drain par-1");
    assert!(drained.text.contains("fra-1: it is unreachable"), "{}", drained.text);
    refused(drained, "AVAILABILITY_NO_SPARE");
    hosts.start(1);
    let explained = hosts.cli(0, "workload explain api").done();
    assert!(explained["nodes"][0]["why"].as_str().unwrap().contains("fra-1 is preferred"), "{explained}");
    assert_eq!(explained["plan"]["leader"], "ams-1", "{explained}");
    // A node that does not vote also knows this.
    hosts.until(1, "workload list", |page| {
        page["workloads"][0]["copies"][0]["node"] == "par-1" && page["workloads"][0]["state"] == "running"
    });
    let logs = hosts.cli(2, "workload logs api").done().to_string();
    assert!(logs.contains("began as") && logs.contains("hello"), "{logs}");
    assert_eq!(hosts.cli(0, "workload logs api").done()["logs"][0]["node"], "par-1", "logs from the wrong node");
    hosts.cli(0, "workload logs api --on ams-1").failed(3, "LOGS_ABSENT");

    // Every rejection includes a hint for how to proceed.
    hosts.until(0, "workload show api", |workload| workload["status"]["next"] == "fra-1");
    rejections_come_before_prompts_and_plans(&hosts);
    let hint = refused(hosts.cli(2, "leave --yes"), "NODE_HAS_WORKLOADS");
    assert_eq!(node_of(&hosts.cli(0, &advised(&hint, "node drain")).done()["moved"][0]), "fra-1");
    let hint = refused(hosts.cli(0, "workload move api par-1"), "AVAILABILITY_NODE_DRAINED");
    hosts.cli(0, &advised(&hint, "node resume")).done();
    let hint = refused(hosts.cli(0, "workload move api ams-1"), "AVAILABILITY_NODE_NOT_LISTED");
    let listed = hosts.cli(0, &advised(&hint, "workload set")).done();
    assert_eq!(
        listed["spec"]["on"],
        serde_json::json!(["fra-1", "par-1", "ams-1"]),
        "an added node should be listed last"
    );
    hosts.until(0, "workload show api", |workload| {
        let mut candidates = workload["status"]["candidates"].as_array().into_iter().flatten();
        candidates.any(|candidate| candidate["node"] == "ams-1" && candidate["obstacle"].is_null())
    });
    assert_eq!(node_of(&hosts.cli(0, "workload move api ams-1").done()), "ams-1");
    let hint = refused(hosts.cli(0, "node remove fra-1 --yes"), "NODE_HAS_WORKLOADS");
    hosts.cli(0, &advised(&hint, "workload set")).done();
    refused(hosts.cli(0, "node remove fra-1 --yes"), "NODE_VOTES");

    let before = hosts.until(0, "workload show api", |workload| node_of(workload) == "ams-1");
    let reserved = hosts.cli(0, "workload set api --reserved on").done();
    assert_eq!(reserved["spec"]["reserved"], true, "{reserved}");
    let text = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        String::from_utf8(hosts.command(0, &words).output().unwrap().stdout).unwrap()
    };
    assert!(text("workload show api").contains("an overloaded relay rejects its connections last"));
    assert!(text("workload set api --reserved off").contains("To undo: postroad workload set api --reserved on"));
    let after = hosts.cli(0, "workload show api").done();
    assert_eq!(after["spec"], before["spec"]);
    let revision = |workload: &Value| workload["status"]["revision"].as_u64().unwrap();
    assert_eq!(revision(&after), revision(&before), "no rollout started: {after}");

    let changed = hosts.cli(0, "workload set api --env GREETING=again").done();
    assert_eq!(node_of(&changed), "ams-1", "the new revision should start on the same node");
    let hint = refused(hosts.cli(0, "workload remove api --yes"), "AVAILABILITY_NOT_STOPPED");
    hosts.cli(0, &advised(&hint, "workload stop")).done();
    // A node that is not a control node also reports the leader's reason.
    for host in [0, 1] {
        let plan =
            hosts.until(host, "explain api", |plan| plan["reason"] == "The workload stays stopped until you start it.");
        assert!(plan["leader"] == "ams-1" && plan["decision"] == "wait" && plan["concern"] == "stop", "{plan}");
    }
    let beat = || fs::read_to_string(hosts.path("beat")).unwrap();
    let last = beat();
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(beat(), last, "a stopped workload should not write");
    let hint = refused(hosts.cli(0, "workload restart api"), "AVAILABILITY_STOPPED");
    assert_eq!(
        node_of(&hosts.cli(0, &advised(&hint, "workload start")).done()),
        "ams-1",
        "the workload should start on its previous node"
    );
    hosts.cli(0, "workload restart api").done();
    assert!(hosts.cli(0, "workload retry api").done()["changed"].as_u64() > changed["changed"].as_u64());
    hosts.cli(0, "workload stop api").done();
    hosts.cli(0, "workload remove api --yes").done();

    let doubles = fs::read_to_string(hosts.path("doubles")).unwrap_or_default();
    assert_eq!(doubles, "", "two replicas ran concurrently");
}

/// A program that takes as many seconds to save as the file `needs` specifies, and holds a lock until it is done.
const SAVER: &str = "#!/bin/sh
exec 9>DIR/lock
flock -n 9 || echo \"epoch $POSTROAD_EPOCH\" >>DIR/doubles
trap 'printf saving; sleep $(cat DIR/needs); echo $POSTROAD_EPOCH >>DIR/saved; exit' TERM
: >DIR/ready
while :; do sleep 0.1; done
";

// A planned stop waits for the program even beyond its lease, and a kill is reported.
#[test]
fn planned_stop_waits_for_slow_program() {
    let mut hosts = cluster(SAVER);
    join_relays(&mut hosts);
    let needs = |seconds: &str| fs::write(hosts.path("needs"), seconds).unwrap();
    let saved = || fs::read_to_string(hosts.path("saved")).unwrap_or_default().lines().count();
    // A replica counts as running before its shell has set the trap, and until then it would exit without saving.
    let await_trap = || eventually("the new replica handles SIGTERM", || fs::remove_file(hosts.path("ready")).is_ok());
    let warned = |line: &str| {
        let output = hosts.cli(0, line);
        let warnings = output.json["warnings"].to_string();
        (output.done(), warnings)
    };
    hosts.cli(0, &format!("workload add api --run {} --on fra-1 --on par-1", hosts.path("api").display())).done();
    await_trap();
    needs("3");
    assert_eq!((warned("workload restart api").1, saved()), ("[]".to_owned(), 1));
    await_trap();
    needs("9");
    let (drained, warnings) = warned("node drain fra-1");
    assert_eq!((node_of(&drained["moved"][0]), warnings.as_str(), saved()), ("par-1", "[]", 2));

    await_trap();
    refused(hosts.cli(0, "workload set api --stop-timeout 0"), "WORKLOAD_INVALID");
    hosts.cli(0, "workload set api --stop-timeout 1").done();
    let (stopped, warnings) = warned("workload stop api");
    assert!(warnings.contains("par-1 did not stop in time") && warnings.contains("killed 1 s after"), "{warnings}");
    assert_eq!((stopped["status"]["killed"][0]["node"].as_str(), saved()), (Some("par-1"), 2));
    assert_eq!(hosts.cli(1, "workload show api").done()["status"]["killed"], stopped["status"]["killed"]);
    // Its last output has no trailing newline.
    hosts.until(0, "workload logs api", |data| {
        let lines = data["logs"][0]["lines"].as_array().unwrap();
        data["logs"][0]["node"] == "par-1" && lines.last().is_some_and(|line| line == "saving")
    });

    needs("3");
    hosts.cli(0, "workload set api --stop-timeout= --on ams-1").done();
    hosts.cli(0, "workload start api").done();
    await_trap();
    assert!(!hosts.cli(0, "workload check api").text.contains("AVAILABILITY_SINGLE_POINT"));
    hosts.cli(0, "workload remove api --force --yes").done();
    assert_eq!((saved(), hosts.path("doubles").exists()), (3, false));

    hosts
        .cli(
            0,
            &format!("workload add web --run {} --on par-1 --on ams-1 --mode available", hosts.path("api").display()),
        )
        .done();
    // The relays on the other two hosts would allow a spare to take over from the only control node.
    hosts.until(2, "workload show web", |workload| workload["status"]["single_points"] == serde_json::json!([]));
    await_trap();
    assert_eq!((warned("workload stop web").1, saved()), ("[]".to_owned(), 4));
    let logs = hosts.cli(0, "workload logs web").done();
    assert_eq!(logs["logs"][0]["node"], "par-1", "{logs}");
}

/// Returns the nodes whose replicas are serving.
fn serving(workload: &Value) -> Vec<&str> {
    let replicas = workload["status"]["copies"].as_array().into_iter().flatten();
    replicas.filter(|replica| replica["obstacle"].is_null()).filter_map(|replica| replica["node"].as_str()).collect()
}

// Several replicas share the requests. No request is lost while they are replaced one at a time, or when a host is
// partitioned.
#[test]
fn several_replicas_share_the_work() {
    let Some(_) = programs::find(&["python3", "hostname", "ip"]) else { return };
    let Some(hosts) = Hosts::in_namespaces(NAMES.len()) else { return };
    let networks = hosts.networks();
    // The server responds with the last part of its host's address.
    let address = "subprocess.check_output(['hostname', '-I'], text=True).split()[0].split('.')[-1]";
    let server = SERVER.replace("os.environ['POSTROAD_EPOCH']", address).replace("import ", "import subprocess, ");
    let mut hosts = cluster_on(hosts, &server);
    join_relays(&mut hosts);
    let program = hosts.path("api").display().to_string();
    let file = hosts.path("api.toml");
    let user = own_user::key();
    let described = |replicas: u32| {
        format!(
            "[workload]\nname = \"api\"\nrun = \"{program}\"\non = \"fra-1, par-1, ams-1\"\nreplicas = {replicas}\n\
             {user}port = 8080\nprove_after_seconds = 1\n[environment]\nPORT = \"8080\"\n[from]\nams-1 = \"127.0.0.1:9000\"\n"
        )
    };
    let apply = format!("workload apply {} --yes", file.display());
    fs::write(&file, described(1)).unwrap();
    assert_eq!(serving(&hosts.cli(0, &apply).done()), ["fra-1"]);
    fs::write(&file, described(2)).unwrap();
    assert_eq!(serving(&hosts.cli(0, &apply).done()), ["fra-1", "par-1"]);
    let before = hosts.cli(0, "workload show api").done();
    assert_eq!(hosts.cli(0, &apply).done()["changed"], before["changed"], "a repeat should change nothing");
    hosts.until(0, "status", |status| status["links"][0]["listener"] == "open");

    let asks = || networks.on(0, || ask(9_000));
    eventually("both replicas respond", || {
        (0..10).map(|_| asks().expect("the request should succeed")).collect::<BTreeSet<u64>>() == [2, 3].into()
    });
    let logs = hosts.cli(0, "workload logs api").done();
    assert_eq!(logs["logs"].as_array().map(Vec::len), Some(2), "{logs}");

    let is_over = Arc::new(AtomicBool::new(false));
    let ended = Arc::clone(&is_over);
    let client = std::thread::spawn(move || {
        networks.on(0, move || {
            let mut longest = Duration::ZERO;
            let mut lost = 0;
            while !ended.load(Ordering::Relaxed) {
                let began = Instant::now();
                lost += usize::from(ask(9_000).is_none());
                longest = longest.max(began.elapsed());
                std::thread::sleep(Duration::from_millis(20));
            }
            (longest, lost)
        })
    });
    assert_eq!(serving(&hosts.cli(0, "workload restart api").done()), ["fra-1", "par-1"]);
    networks.plug(1, false);
    hosts.until(0, "workload show api", |workload| serving(workload) == ["ams-1", "par-1"]);
    networks.plug(1, true);
    is_over.store(true, Ordering::Relaxed);
    let (longest, lost) = client.join().unwrap();
    println!("the slowest response took {longest:?}");
    // One request may be in flight on the host that is disconnected.
    assert!(lost <= 1 && longest < Duration::from_secs(12), "{lost} lost, {longest:?}");

    refused(hosts.cli(0, "workload move api ams-1"), "AVAILABILITY_SEVERAL_COPIES");
    let alone = hosts.cli(0, "workload set api --replicas 1").done();
    assert_eq!((serving(&alone).len(), alone["status"]["voters"].as_array().map(Vec::len)), (1, Some(3)), "{alone}");
    hosts.until(0, "workload show api", |workload| workload["status"]["candidates"][0]["obstacle"].is_null());
    fs::write(&file, described(3)).unwrap();
    assert_eq!(serving(&hosts.cli(0, &apply).done()).len(), 3);

    // A node that is removed stops its replica.
    hosts.cli(0, "workload set api --on any").done();
    hosts.cli(0, "node remove par-1 --yes").done();
    let ended = |host| {
        let until = Instant::now() + WAIT_TIMEOUT;
        while networks.on(host, || ask(8_080)).is_some() {
            assert!(Instant::now() < until, "the replica on host {host} should keep running");
            std::thread::sleep(Duration::from_millis(200));
        }
    };
    ended(2);
    refused(hosts.cli(0, "workload remove api --yes"), "AVAILABILITY_NOT_STOPPED");
    hosts.cli(0, "workload remove api --yes --force").done();
    [0, 1].into_iter().for_each(ended);
}

// A client that sends requests continuously sees the node's death as one slow response, not as an error.
#[test]
fn requests_reach_the_replica_wherever_it_runs() {
    let Some(_) = programs::find(&["python3"]) else { return };
    let mut hosts = cluster(SERVER);
    join_relays(&mut hosts);
    let [port, ingress] = [free_port(), free_port()];
    let program = hosts.path("api").display().to_string();
    let add = format!("workload add api --run {program} --env PORT={port} --port {port} --on fra-1 --on par-1");
    refused(hosts.cli(0, &format!("{add} --health up")), "WORKLOAD_INVALID");
    hosts.cli(0, &format!("{add} --health /up")).done();
    let hint = refused(hosts.cli(0, &format!("workload set api --from ams-1=127.0.0.1:{port}")), "WORKLOAD_INVALID");
    assert!(hint.contains("--from ams-1=127.0.0.1:"), "{hint}");
    hosts.cli(0, &format!("workload set api --from ams-1=localhost:{ingress}")).done();
    let status = hosts.until(0, "status", |status| status["links"][0]["listener"] == "open");
    assert_eq!(status["links"][0]["name"], "api", "{status}");

    let mut last = ask(ingress).expect("the request should succeed");
    let mut longest = Duration::ZERO;
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        std::net::TcpStream::connect(("::1", ingress)).expect("localhost should cover both loopback addresses");
    }
    hosts.signal(1, Signal::KILL);
    let until = Instant::now() + Duration::from_secs(12);
    let first = last;
    while Instant::now() < until {
        let began = Instant::now();
        let epoch = ask(ingress).expect("a request that waits for the replica should succeed");
        assert!(epoch >= last, "{epoch} after {last}");
        last = epoch;
        longest = longest.max(began.elapsed());
        std::thread::sleep(Duration::from_millis(50));
    }
    println!("the slowest response took {longest:?}");
    assert!(last > first && longest < Duration::from_secs(12), "{longest:?}");
}

// A program that cannot run is reported as a cluster problem, with the operating system's error.
#[test]
fn missing_program_is_reported() {
    let mut hosts = cluster(PROGRAM);
    join_relays(&mut hosts);
    let began = Instant::now();
    let added = hosts.cli(0, "workload add api --run /srv/none --on any");
    assert_eq!(added.exit, 5, "{}", added.json);
    assert!(began.elapsed() < WAIT_TIMEOUT, "{}", added.json);
    // Each node's first start attempts briefly count as running.
    hosts.until(0, "workload show api", |shown| shown["status"]["state"] == "down");
    let status = hosts.until(0, "status", |status| status["problems"].to_string().contains("WORKLOAD_DOWN"));
    assert!(status["problems"].to_string().contains("could not run /srv/none: No such file"), "{status}");
    let problems = status["problems"].as_array().unwrap();
    let down = problems.iter().find(|problem| problem["code"] == "WORKLOAD_DOWN").unwrap();
    assert!(down["hint"].to_string().contains("postroad workload set api --run"), "{down}");
}

// The node's report does not include this problem, so the other nodes have to ask for it.
#[test]
fn status_shows_a_local_problem_of_another_node() {
    let mut hosts = cluster(PROGRAM);
    join_relays(&mut hosts);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let program = hosts.path("api").display().to_string();
    let add = format!("workload add api --run {program} --on ams-1 --port {} --health-command /bin/true", free_port());
    hosts.cli(0, &add).done();
    // A node that is down cannot check the address.
    hosts.signal(1, Signal::KILL);
    hosts.cli(0, &format!("workload set api --from fra-1={address} --detach")).done();
    hosts.start(1);
    let subjects = |status: &Value| -> Vec<Value> {
        let problems = status["problems"].as_array().unwrap().iter();
        let failures = problems.filter(|problem| problem["code"] == "LINK_LISTEN_FAILED");
        failures.map(|problem| problem["subject"].clone()).collect()
    };
    // The control node, the affected node and a third node each list it once.
    for (host, subject) in [(0, "link api on fra-1"), (1, "link api"), (2, "link api on fra-1")] {
        hosts.until(host, "status", |status| subjects(status) == [subject]);
    }
    drop(taken);
    eventually("the link listens", || std::net::TcpStream::connect(address).is_ok());

    // Let the cached reports expire, and prolong the next poll by freezing a node. A concurrent command must wait for
    // that poll. It may only show the outdated problem if the poll has timed out.
    std::thread::sleep(Duration::from_secs(3));
    let frozen = hosts.worker(2);
    kill_process(frozen, Signal::STOP).unwrap();
    let started = Instant::now();
    let commands = [(); 3].map(|()| {
        let mut command = hosts.command(0, &["--json", "status"]);
        std::thread::spawn(move || (command.output().unwrap(), started.elapsed()))
    });
    let results = commands.map(std::thread::JoinHandle::join);
    kill_process(frozen, Signal::CONT).unwrap();
    for (output, elapsed) in results.map(Result::unwrap) {
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(subjects(&status["data"]).is_empty() || elapsed >= Duration::from_millis(500), "{status}");
    }
    hosts.until(0, "status", |status| subjects(status).is_empty());
}
