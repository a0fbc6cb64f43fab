//! Measures how long a workload's clients wait when its node dies, and when only its program dies. Also measures how
//! bad and good updates affect the clients.
//!
//! `cargo bench --bench workload` takes about 45 minutes. `-- quick` runs a few kills and takes one minute, and
//! `-- deploys` runs only the updates. The goals are 9 s for a node, 1 s for a program, and a rollback within 5 s of
//! the failed check.
//!
//! `-- project` runs only the second part of `deploys`, with a Compose project on one host. It needs Docker and takes
//! about 20 minutes, or half that with `quick`. The goals are no failed request, and no wait above 0.2 s in a good
//! deploy.
//!
//! `-- containers` measures only containers. It needs Docker and takes about ten minutes, or half that with `quick`.
//! The goals are:
//!
//! - Recovery takes 10 s plus the container's start time after a host dies, and 2 s after a container dies.
//! - No request is lost in a switch.
//! - An image transfer is about the size of the new layers.
//! - Each container costs 5 MB of memory.
//!
//! `-- data` measures only copies, moves and backups of data, compared with rsync over ssh and with restic. It takes
//! about 30 minutes. You can add the steps `first`, `later`, `pause`, `gap`, `files`, `earlier` and `backup` after it,
//! and `quick` runs them with a twentieth of the data.
//!
//! `-- sites` measures only a hundred small sites on three nodes: their idle overhead, `plan`, `apply`, and the loss of
//! a host. It needs busybox, takes about six minutes, and prints its goals.

mod containers;
mod data;
mod project;
mod sites;

use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    deploys,
    hosts::Hosts,
    ports::free_port,
    workloads::{NAMES, SERVER, ask, cluster, join_relays, node_of},
};
use rustix::process::{Pid, Signal, kill_process};

const KILLS: usize = 50;
const KILLS_QUICK: usize = 5;
const CONTAINER_ROUNDS: usize = 8;
const CONTAINER_ROUNDS_QUICK: usize = 2;

/// The time from a failure to the first response from the next replica.
fn until_next(ingress: u16, before: u64) -> Duration {
    let began = Instant::now();
    while ask(ingress).is_none_or(|epoch| epoch <= before) {
        sleep(Duration::from_millis(10));
    }
    began.elapsed()
}

/// The web server's process, as opposed to its keeper.
fn server_pid(program: &str) -> Option<Pid> {
    let runs = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut words = line.split(|byte| *byte == 0);
        words.next().is_some_and(|word| word.ends_with(b"python3")) && words.next() == Some(program.as_bytes())
    };
    let entries = fs::read_dir("/proc").ok()?;
    let pid = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).find(runs)?;
    Pid::from_raw(pid)
}

/// Waits until another node could take over and every relay votes.
fn settled(hosts: &Hosts) -> usize {
    let shown = hosts.until(0, "workload show api", |workload| {
        let all_healthy = |list: &str| {
            let list = workload["status"][list].as_array();
            list.is_some_and(|list| list.iter().all(|each| each["obstacle"].is_null()))
        };
        workload["status"]["state"] == "running" && all_healthy("candidates") && all_healthy("voters")
    });
    NAMES.iter().position(|name| *name == node_of(&shown)).expect("the workload should run on one of the hosts")
}

fn report(what: &str, mut took: Vec<Duration>) {
    took.sort_unstable();
    let at = |part: usize| took[(took.len() * part / 100).min(took.len() - 1)].as_secs_f64();
    println!("{what}: {} times; median {:.2} s, p99 {:.2} s, max {:.2} s", took.len(), at(50), at(99), at(100));
}

/// Runs every kind of update concurrently, with the default timing settings.
fn updates() {
    let deploys = deploys::all("").expect("the benchmark needs root to create network namespaces");
    let row = |cells: [&str; 8]| {
        let [case, requests, by_new, lost, noticed, begun, recovered, all] = cells;
        println!("{case:<25}{requests:>9}{by_new:>16}{lost:>6}{noticed:>17}{begun:>19}{recovered:>19}{all:>9}");
    };
    row([
        "update",
        "requests",
        "by new version",
        "lost",
        "defect to check",
        "check to rollback",
        "check to recovery",
        "in all",
    ]);
    let seconds = |seconds: Option<f64>| seconds.map_or_else(|| "-".to_owned(), |seconds| format!("{seconds:.1} s"));
    for deploy in &deploys {
        let [noticed, begun, recovered] = [0, 1, 2].map(|at| seconds(deploy.seconds_of_rollback().map(|all| all[at])));
        let [requests, by_new, lost] =
            [deploy.requests, deploy.answered_by_new, deploy.lost.len()].map(|count| count.to_string());
        row([
            &deploy.case.to_string(),
            &requests,
            &by_new,
            &lost,
            &noticed,
            &begun,
            &recovered,
            &seconds(deploy.seconds()),
        ]);
    }
    deploys.iter().for_each(deploys::Deploy::check);
}

fn main() {
    let is_named = |name: &str| std::env::args().any(|word| word == name);
    if is_named("data") {
        return data::run(is_named);
    }
    if is_named("sites") {
        return sites::run();
    }
    if is_named("containers") {
        return containers::run(if is_named("quick") { CONTAINER_ROUNDS_QUICK } else { CONTAINER_ROUNDS });
    }
    if is_named("project") {
        return project::run(is_named("quick"));
    }
    if is_named("quick") {
        accidents(KILLS_QUICK);
    } else if !is_named("deploys") {
        accidents(KILLS);
    }
    if is_named("deploys") || !is_named("quick") {
        updates();
        project::run(is_named("quick"));
    }
    if !is_named("deploys") && !is_named("quick") {
        containers::run(CONTAINER_ROUNDS);
    }
}

fn accidents(kills: usize) {
    let mut hosts = cluster(SERVER);
    join_relays(&mut hosts);
    let [port, ingress] = [free_port(), free_port()];
    let program = hosts.path("api").display().to_string();
    let add = format!(
        "workload add api --run {program} --env PORT={port} --port {port} --from ams-1=127.0.0.1:{ingress} --on fra-1 --on \
         par-1"
    );
    hosts.cli(0, &add).done();
    let mut by_program = Vec::new();
    let mut by_node = Vec::new();
    for _ in 0..kills {
        settled(&hosts);
        let before = ask(ingress).expect("the request should succeed");
        kill_process(server_pid(&program).expect("the replica should be running"), Signal::KILL)
            .expect("failed to kill the process");
        by_program.push(until_next(ingress, before));

        let host = settled(&hosts);
        let before = ask(ingress).expect("the request should succeed");
        hosts.signal(host, Signal::KILL);
        by_node.push(until_next(ingress, before));
        hosts.start(host);
    }
    report("the program was killed", by_program);
    report("the node was killed", by_node);
}
