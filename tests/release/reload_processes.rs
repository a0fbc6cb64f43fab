//! Tests a real replica and its keeper while their node's workers are replaced, and while the binary is replaced on
//! disk.

use std::fs;

use postroad_test_support::{
    clients::eventually,
    hosts::Hosts,
    paths,
    workloads::{cluster, join_relays},
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

/// The program repeatedly prints its epoch, its secret and a word that the test chooses.
const PROGRAM: &str = "#!/bin/sh
trap 'echo \"hangup in $POSTROAD_EPOCH\"' HUP
while :; do echo \"$POSTROAD_EPOCH $(cat \"$CREDENTIALS_DIRECTORY/key\") $(cat WORD)\"; sleep 0.2; done
";

const HOLDER: usize = 1;

fn output(hosts: &Hosts) -> String {
    fs::read_to_string(hosts.path("data-1/workloads/api.log")).unwrap_or_default()
}

/// Returns the epoch of the running replica, after checking that it can still read its secret and write its output.
#[track_caller]
fn epoch_at(hosts: &Hosts, word: &str) -> String {
    fs::write(hosts.path("word"), word).unwrap();
    let ending = format!(" sesame {word}");
    let epoch = || output(hosts).lines().find_map(|line| line.strip_suffix(&ending).map(str::to_owned));
    eventually(&format!("the replica has written {word}"), epoch)
}

/// Replaces the holder's binary with a new copy of the same binary.
fn install(hosts: &Hosts) {
    // Copy in another process. If this process had the file open for writing, a child that it forks meanwhile would
    // inherit the descriptor and prevent the file from being executed.
    let new = hosts.path("postroad.new");
    assert!(std::process::Command::new("cp").arg(paths::program()).arg(&new).status().unwrap().success());
    fs::rename(new, hosts.path("postroad")).unwrap();
}

#[test]
fn replica_survives_binary_replacement_reload_and_worker_crash() {
    let mut hosts = cluster("");
    fs::write(hosts.path("api"), PROGRAM.replace("WORD", &hosts.path("word").display().to_string())).unwrap();
    install(&hosts);
    hosts.programs[HOLDER] = hosts.path("postroad");
    join_relays(&mut hosts);
    // The keeper must be able to start from a binary that has been unlinked.
    install(&hosts);
    fs::write(hosts.path("key"), "sesame").unwrap();
    hosts.cli(0, &format!("secret set key --file {}", hosts.path("key").display())).done();
    let add = format!(
        "workload add api --run {} --on fra-1 --on par-1 --failover slow --prove-after 1 --secret-file key=key \
         --health-command /bin/true --reload-signal HUP",
        hosts.path("api").display()
    );
    hosts.cli(0, &add).done();
    hosts.cli(0, "workload wait api --timeout 120").done();
    let epoch = epoch_at(&hosts, "first");

    hosts.cli(HOLDER, "node reload").done();
    assert_eq!(epoch_at(&hosts, "reloaded"), epoch, "{}", hosts.log(HOLDER));
    hosts.cli(0, "workload reload api").done();
    eventually("the new worker's signal has arrived", || output(&hosts).find(&format!("hangup in {epoch}")));
    assert!(!hosts.log(HOLDER).contains("cannot read a replica's state"), "{}", hosts.log(HOLDER));

    kill_process(hosts.worker(HOLDER), Signal::KILL).unwrap();
    hosts.until(HOLDER, "status", |status: &Value| status["process"]["restarts"] == 1);
    assert_eq!(epoch_at(&hosts, "restarted"), epoch, "{}", hosts.log(HOLDER));

    // The third worker can still stop the replica that the first worker started.
    hosts.cli(0, "workload stop api").done();
    hosts.until(0, "workload show api", |api| api["status"]["state"] == "stopped");
}
