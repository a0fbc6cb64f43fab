//! Tests replicas across a reload and a stop of their node, with real containers and a keeper of the previous release.

use std::{fs, os::unix::fs::PermissionsExt as _, thread, time::Duration};

use postroad_test_support::{
    clients::eventually,
    containers::{ContainerSite, FRONT, PRIMARY, SITES, side_by_side},
    engines::{EngineEnv, engine::compose_tool, image::Image},
    ports::free_port,
    releases::{NO_CONSOLE, Release, hosts_of, switch},
    workloads::{NAMES, SERVER, ask},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// This server continuously requests the link `db`, and numbers its lines of output.
const WEB: &str = "trap 'exit 0' TERM; echo $POSTROAD_EPOCH >/www/epoch; : >/www/lost; httpd -p 80 -h /www; n=0; \
                   while :; do n=$((n+1)); echo \"line $n\"; \
                   if wget -q -O /dev/null http://db:5432/; then echo $n >/www/asked; else echo $n >>/www/lost; fi; \
                   sleep 0.05; done";

/// A CGI script that creates `/tmp/asked`, and responds once `/tmp/go` exists.
const SLOW: &str = "#!/bin/sh
touch /tmp/asked
while [ ! -e /tmp/go ]; do sleep 0.1; done
printf 'Content-Type: text/plain\\r\\n\\r\\nfinished'
";

fn add(env: &EngineEnv, site: ContainerSite) {
    let flags = format!("{} {} --failover slow --link db", site.source(env, "web:1"), site.placement());
    site.cli(env, "add", &flags).done();
    site.cli(env, "wait", "--timeout 120").done();
    assert_eq!(site.settled(env), PRIMARY);
}

/// Waits until the program of each site has reached its link again.
fn reach_their_link(env: &EngineEnv) {
    for site in SITES {
        let asked = || site.get(env, "/asked").ok().and_then(|number| number.trim().parse::<u64>().ok());
        env.eventually(&format!("{} reaches its link", site.name), || asked().is_some());
        let before = asked();
        env.eventually(&format!("{} reaches its link again", site.name), || asked() > before);
    }
}

#[test]
fn containers_keep_requests_links_and_output_across_reloads() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::fleet()) else { return };
    let engine = env.engine(PRIMARY);
    let database = "mkdir db; echo rows >db/index.html; busybox httpd -p 127.0.0.1:5432 -h db </dev/null &>db/log";
    env.engine(FRONT).run(database);
    env.hosts.cli(FRONT, "link add db --from par-1=127.0.0.1:15432 --to ams-1=127.0.0.1:5432").done();
    env.load(&Image::web("web:1", "one").layer(&[("/www/cgi-bin/slow", SLOW)]).script(WEB));
    side_by_side(&SITES, |site| add(&env, *site));
    reach_their_link(&env);
    let state = || SITES.map(|site| (site.epoch(&env), site.get(&env, "/lost")));
    let before = state();

    let (requests, lost) = SITES[0].under_load(&env, || {
        env.hosts.cli(PRIMARY, "node reload").done();
        reach_their_link(&env);
        engine.hang();
        env.hosts.cli(PRIMARY, "node reload").done();
        reach_their_link(&env);
        engine.resume();
    });
    assert!(requests > 0 && lost.is_empty(), "of {requests} requests, these were lost: {lost:?}\n{}", env.logs());
    assert_eq!(state(), before, "no replica should restart, and no connection to the link should fail");
    output_is_whole(&env);
    a_reload_waits_for_a_command(&env);

    let epochs = SITES.map(|site| site.epoch(&env));
    kill_process(env.hosts.worker(PRIMARY), Signal::KILL).unwrap();
    env.hosts.until(PRIMARY, "status", |status| status["process"]["restarts"] == 1);
    reach_their_link(&env);
    assert_eq!(SITES.map(|site| site.epoch(&env)), epochs, "a worker crash should not restart any replica");

    a_stop_waits_for_a_request(&env);
    assert_eq!(env.hosts.nodes[PRIMARY].take().unwrap().wait().unwrap().code(), Some(0));
}

fn output_is_whole(env: &EngineEnv) {
    let last: u64 = SITES[0].get(env, "/asked").ok().and_then(|number| number.trim().parse().ok()).unwrap_or(1);
    let mut numbers = Vec::new();
    env.eventually("the output has been copied", || {
        let output = fs::read_to_string(env.hosts.path("data-1/workloads/web.log")).unwrap();
        let whole = output.split_inclusive('\n').filter_map(|line| line.strip_prefix("line ")?.strip_suffix('\n'));
        numbers = whole.map(|number| number.parse::<u64>().unwrap()).collect();
        numbers.last() >= Some(&last)
    });
    // A worker may exit between copying a line and recording its timestamp.
    numbers.dedup();
    assert!(numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
}

fn in_web(env: &EngineEnv, script: &str) {
    let containers: Vec<Value> = SITES[0].containers(env.engine(PRIMARY));
    let id = containers.iter().find(|container| container["State"] == "running").unwrap()["Id"].as_str().unwrap();
    env.engine(PRIMARY).run(&format!("docker exec {id} sh -c '{script}'"));
}

fn a_reload_waits_for_a_command(env: &EngineEnv) {
    let command = env.hosts.begin(FRONT, "workload exec web --timeout 120 -- /www/cgi-bin/slow");
    in_web(env, "until [ -e /tmp/asked ]; do sleep 0.1; done");
    let deferred = env.hosts.cli(PRIMARY, "node reload");
    assert!(deferred.text.contains("a command is using"), "{}", deferred.text);
    deferred.failed(1, "RELOAD_DEFERRED");
    in_web(env, "touch /tmp/go");
    assert!(command.end().done().to_string().contains("finished"));
    in_web(env, "rm /tmp/asked /tmp/go");
}

fn a_stop_waits_for_a_request(env: &EngineEnv) {
    thread::scope(|scope| {
        let slow = scope.spawn(|| SITES[0].get(env, "/cgi-bin/slow"));
        in_web(env, "until [ -e /tmp/asked ]; do sleep 0.1; done");
        let node = env.hosts.nodes[PRIMARY].as_ref().unwrap().id();
        kill_process(Pid::from_raw(node.cast_signed()).unwrap(), Signal::TERM).unwrap();
        thread::sleep(Duration::from_secs(1));
        in_web(env, "touch /tmp/go");
        assert_eq!(slow.join().unwrap().as_deref(), Ok("finished"));
    });
}

#[test]
fn second_release_replica_survives_reload() {
    assert_replica_runs_on(Release::Second);
}

#[test]
fn third_release_replica_survives_reload() {
    assert_replica_runs_on(Release::Third);
}

#[test]
fn fourth_release_replica_survives_reload() {
    assert_replica_runs_on(Release::Fourth);
}

#[test]
fn fifth_release_replica_survives_reload() {
    assert_replica_runs_on(Release::Fifth);
}

#[test]
fn previous_release_replica_survives_reload() {
    assert_replica_runs_on(Release::PREVIOUS);
}

fn assert_replica_runs_on(release: Release) {
    let mut hosts = hosts_of(release, NAMES.len());
    hosts.configure(1, &format!("{NO_CONSOLE}[workload]\nrun = \"on\"\n"));
    fs::write(hosts.path("api"), SERVER).unwrap();
    fs::set_permissions(hosts.path("api"), fs::Permissions::from_mode(0o755)).unwrap();
    hosts.init_cluster();
    for host in [1, 2] {
        hosts.join_as(host, NAMES[host], "relay");
    }
    let program = hosts.path("api");
    let port = free_port();
    let add = format!("workload add api --run {} --on fra-1 --failover normal --env PORT={port}", program.display());
    hosts.until(0, &add, |_| true);
    let epoch = Some(eventually("the replica should respond", || ask(port)));

    switch(&mut hosts, 1, Release::This);
    hosts.cli(1, "node reload").done();
    // Wait longer than the keeper lets a replica run without a renewal.
    thread::sleep(Duration::from_secs(16));
    assert_eq!(ask(port), epoch, "{}", hosts.log(1));
    hosts.cli(0, "workload stop api").done();
    eventually("the keeper has stopped the replica", || ask(port).is_none().then_some(()));
}
