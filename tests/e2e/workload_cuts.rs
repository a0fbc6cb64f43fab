//! Partitions hosts at random while the replicas of a workload write to one file. Two replicas must never write at the
//! same time.
//!
//! `POSTROAD_CUTS=100` takes half an hour, and finds bugs that need more failures than a regular CI run has time for.

use std::{fs, thread::sleep, time::Duration};

use postroad_test_support::{
    hosts::Hosts,
    networks::Networks,
    wait::eventually,
    workloads::{NAMES, cluster_on, join_relays, node_of},
};
use rustix::process::{Pid, Signal, kill_process};

/// A program that appends its epoch to a file ten times a second. The kernel preserves the order of the writes.
const WRITER: &str = "#!/bin/sh
while :; do echo \"$POSTROAD_EPOCH\" >>DIR/epochs; sleep 0.1; done
";

/// A deterministic generator, so that every run has the same failures.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }

    fn pause(&mut self, limit: Duration) {
        sleep(Duration::from_millis(self.below(limit.as_millis() as u64)));
    }
}

/// Disconnects a host, or makes its firewall drop packets from one or both of the other hosts.
fn cut(networks: Networks, host: usize, random: &mut Random) {
    let others: Vec<usize> = (0..NAMES.len()).filter(|other| *other != host).collect();
    match random.below(4) {
        0 => networks.block(host, &others),
        1 => networks.block(host, &others[..1]),
        _ => networks.plug(host, false),
    }
}

/// Sends SIGSTOP to the only keeper of a host.
fn stop_keeper(hosts: &Hosts, host: usize) {
    let mut files =
        fs::read_dir(hosts.path(&format!("data-{host}/workloads"))).unwrap().map(|entry| entry.unwrap().path());
    let record = files.find(|path| path.extension().is_some_and(|extension| extension == "json")).unwrap();
    let record: serde_json::Value = serde_json::from_slice(&fs::read(record).unwrap()).unwrap();
    let pid = Pid::from_raw(record["keeper"]["pid"].as_i64().unwrap() as i32).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
}

#[test]
fn two_replicas_never_write_concurrently() {
    let Some(hosts) = Hosts::in_namespaces(NAMES.len()) else { return };
    let networks = hosts.networks();
    let cuts =
        std::env::var("POSTROAD_CUTS").map_or(3, |text| text.parse().expect("the number of cuts should be an integer"));
    let mut hosts = cluster_on(hosts, WRITER);
    join_relays(&mut hosts);
    let add = format!("workload add api --run {} --on fra-1 --on par-1 --on ams-1", hosts.path("api").display());
    let added = hosts.cli(0, &add).done();
    // The first cut hits the replica's host, so that the replica moves at least once. Its keeper is paused during the
    // cut.
    let mut host = NAMES.iter().position(|name| *name == node_of(&added)).expect("the replica should be running");
    let mut random = Random(9);
    sleep(Duration::from_secs(5));
    for number in 0..cuts {
        if number == 0 {
            stop_keeper(&hosts, host);
            networks.plug(host, false);
            sleep(Duration::from_secs(12));
        } else {
            host = random.below(NAMES.len() as u64) as usize;
            cut(networks, host, &mut random);
            random.pause(Duration::from_secs(15));
        }
        networks.plug(host, true);
        networks.block(host, &[]);
        random.pause(Duration::from_secs(8));
    }
    hosts.until(0, "workload show api", |workload| workload["status"]["state"] == "running");
    let read = || fs::read_to_string(hosts.path("epochs")).unwrap();
    eventually("a second replica writes", || {
        let written = read();
        written.lines().any(|line| Some(line) != written.lines().next())
    });
    let written = read();
    let mut epochs: Vec<u64> = written.lines().map(|line| line.parse().unwrap()).collect();
    let lines = epochs.len();
    assert!(epochs.is_sorted(), "a replica wrote after its successor started: {written}");
    epochs.dedup();
    println!("{} replicas wrote {lines} lines during {cuts} cuts", epochs.len());
    assert!(epochs.len() > 1);
}
