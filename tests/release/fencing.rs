//! Tests that strict mode gives containers the same guarantees as programs.

mod keeper;
mod node;
mod systemd;

use std::{
    cmp::Reverse,
    fs,
    sync::{Arc, Mutex},
    thread::{self, sleep},
    time::Duration,
};

use postroad_test_support::{
    engines::{EngineEnv, image::Image, node_name},
    workloads::node_of,
};
use rustix::process::{Signal, kill_process};

/// A replica that was seen running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ObservedReplica {
    epoch: u64,
    pid: u32,
}

/// Returns the process if it is running the script. A process that has exited has no command line.
fn observe(pid: u32, script: &str) -> Option<ObservedReplica> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
    read("cmdline").filter(|line| *line == format!("sh\0-c\0{script}\0"))?;
    let epoch =
        read("environ")?.split('\0').find_map(|variable| variable.strip_prefix("POSTROAD_EPOCH=")?.parse().ok())?;
    Some(ObservedReplica { epoch, pid })
}

/// Records the running replicas in the order in which they are seen, until the result is dropped. It polls the kernel's
/// process list, because a workload mounts no shared file.
fn watch(script: String) -> Arc<Mutex<Vec<ObservedReplica>>> {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let wanted = Arc::downgrade(&seen);
    thread::spawn(move || {
        while let Some(seen) = wanted.upgrade() {
            let pids =
                fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
            let mut found: Vec<ObservedReplica> = pids.filter_map(|pid| observe(pid, &script)).collect();
            // An older replica only counts if it is still running after the newer one was seen.
            found.sort_by_key(|replica| Reverse(replica.epoch));
            seen.lock().unwrap().extend(found.iter().filter_map(|replica| observe(replica.pid, &script)));
            sleep(Duration::from_millis(50));
        }
    });
    seen
}

// Hosts are cut off at random. `POSTROAD_CUTS=100` repeats the same failures many more times.
// AV-51
#[test]
fn two_containers_never_run_concurrently_while_engines_hang() {
    let Some(mut env) = EngineEnv::fleet() else { return };
    let cuts =
        std::env::var("POSTROAD_CUTS").map_or(3, |text| text.parse().expect("the number of cuts should be an integer"));
    // The script ignores its stop signal. The comment distinguishes it from the containers of other tests.
    let script = format!("trap '' TERM; sleep 86400 & wait # {}", env.hosts.networks().name("a9"));
    env.load(&Image::busybox("api:1").script(&script));
    let seen = watch(script);
    let newest = || seen.lock().unwrap().iter().copied().max_by_key(|replica| replica.epoch);
    env.hosts.cli(0, "workload add api --image api:1 --on fra-1 --on par-1").done();

    for cut in 0..cuts {
        let mut holder = None;
        env.eventually("the cluster knows where the newest replica runs", || {
            let shown = env.hosts.cli(0, "workload show api").json["data"].clone();
            let epoch = shown["status"]["copies"][0]["epoch"].as_u64();
            let is_newest = shown["status"]["state"] == "running" && epoch == newest().map(|replica| replica.epoch);
            holder = epoch.filter(|_| is_newest).and_then(|epoch| {
                let host = env.host_of(node_of(&shown));
                let keeper = node::keeper_pid(env.hosts.path(&format!("data-{host}/containers/api-{epoch}.json")))?;
                Some((host, epoch, keeper))
            });
            holder.is_some()
        });
        let (host, epoch, keeper) = holder.unwrap();
        env.engine(host).hang();
        // Rotate through three cases: the keeper acts alone, the keeper is frozen so the kernel acts, and the node
        // keeps running.
        match cut % 3 {
            0 => assert_eq!(env.hosts.signal(host, Signal::KILL), None),
            1 => {
                kill_process(keeper, Signal::STOP).unwrap();
                env.hosts.signal(host, Signal::KILL);
            }
            _ => {}
        }
        env.plug(host, false);
        env.eventually(&format!("the replica has left {}", node_name(host)), || newest().unwrap().epoch > epoch);
        env.plug(host, true);
        env.engine(host).resume();
        if env.hosts.nodes[host].is_none() {
            env.hosts.start(host);
        }
    }
    env.eventually("only one container is left", || {
        (1..3).map(|host| env.engine(host).containers().len()).sum::<usize>() == 1
    });
    let mut epochs: Vec<u64> = seen.lock().unwrap().iter().map(|replica| replica.epoch).collect();
    epochs.dedup();
    assert!(epochs.is_sorted(), "a replica ran after its successor started: {epochs:?}\n{}", env.logs());
    assert!(epochs.len() > cuts, "{epochs:?}");
}
