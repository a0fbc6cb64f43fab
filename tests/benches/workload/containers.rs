//! Measures the downtime and the host overhead of container workloads, using real engines.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    containers::{BACKUP, ContainerSite, FRONT, PRIMARY, SITES},
    engines::{EngineEnv, image::Image},
    paths,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::report;

const MIB: usize = 1 << 20;
const BASE_BYTES: usize = 32 * MIB;
const CHANGE_BYTES: usize = MIB;

/// How many containers the memory is averaged over.
const CONTAINERS: usize = 10;

pub(crate) fn run(rounds: usize) {
    let mut env = EngineEnv::fleet().expect("the container benchmark needs root and Docker");
    let image = Image::web("web:1", "one");
    env.load(&image);
    env.load(&image.renamed("web:2").layer(&[("/www/index.html", "two")]));
    let [web, api, _] = SITES;
    for site in [web, api] {
        site.cli(&env, "add", &format!("--image web:1 {}", site.placement())).done();
        site.cli(&env, "wait", "").done();
    }
    switches(&env, api, rounds);
    transfers(&env, api, &image);
    api.cli(&env, "remove", "--force --yes").done();
    accidents(&mut env, web, rounds);
    memory(&env);
}

fn accidents(env: &mut EngineEnv, site: ContainerSite, rounds: usize) {
    let until_next = |env: &EngineEnv, before: Option<u64>, began: Instant| {
        env.eventually("the next replica responds", || site.epoch(env) > before);
        began.elapsed()
    };
    let mut by_container = Vec::new();
    let mut by_host = Vec::new();
    for _ in 0..rounds {
        // A replica that fails soon after its start is restarted with a delay.
        sleep(Duration::from_secs(12));
        let engine = env.engine(site.settled(env));
        let before = site.epoch(env);
        let container = site
            .containers(engine)
            .into_iter()
            .find(|container| container["State"] == "running")
            .expect("the replica should be running");
        let pid = engine.inspect(container["Id"].as_str().unwrap())["State"]["Pid"].as_i64().unwrap();
        kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::KILL).expect("failed to kill the process");
        by_container.push(until_next(env, before, Instant::now()));

        let host = site.settled(env);
        let before = site.epoch(env);
        let began = Instant::now();
        env.power_off(host);
        by_host.push(until_next(env, before, began));
        env.power_on(host);
        env.hosts.start(host);
    }
    report("the container was killed", by_container);
    report("the container's host lost power", by_host);
}

fn switches(env: &EngineEnv, site: ContainerSite, rounds: usize) {
    site.serves(env, "one");
    let (requests, lost) = site.under_load(env, || {
        for round in 0..rounds {
            site.cli(env, "set", &format!("--image web:{}", 2 - round % 2)).done();
        }
    });
    println!("deployment switched {rounds} times; {} of {requests} requests were lost", lost.len());
    assert!(lost.is_empty(), "{lost:?}");
}

/// Measures the bytes that a host receives for an image that only the other host has, and then for its next version.
fn transfers(env: &EngineEnv, site: ContainerSite, image: &Image) {
    let received =
        || env.engine(BACKUP).run("grep eth0: /proc/net/dev").split_whitespace().nth(1).unwrap().parse::<usize>();
    let first = image.renamed("large:1").noise(1, BASE_BYTES);
    for (image, new) in [(first.clone(), BASE_BYTES), (first.renamed("large:2").noise(2, CHANGE_BYTES), CHANGE_BYTES)] {
        env.engine(PRIMARY).load(&image);
        let before = received().unwrap();
        site.cli(env, "set", &format!("--image {}", image.name())).done();
        site.settled(env);
        let mebibytes = (received().unwrap() - before) as f64 / MIB as f64;
        println!("an image with {} MiB of new layers: the other host received {mebibytes:.2} MiB in all", new / MIB);
    }
}

/// The memory of a host's node and keepers, excluding the shared pages of the binary.
fn own_bytes(env: &EngineEnv, host: usize) -> usize {
    let inode = |path: String| fs::metadata(path).map(|file| file.ino()).ok();
    let node = env.hosts.nodes[host].as_ref().expect("the node should be running").id();
    let wanted = (inode(paths::program().to_owned()), inode(format!("/proc/{node}/ns/net")));
    let kibibytes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let path = entry.ok()?.path().display().to_string();
        let is_ours = (inode(format!("{path}/exe")), inode(format!("{path}/ns/net"))) == wanted;
        let status = fs::read_to_string(format!("{path}/status")).ok().filter(|_| is_ours)?;
        status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?.parse::<usize>().ok()
    });
    kibibytes.sum::<usize>() << 10
}

fn memory(env: &EngineEnv) {
    let before = own_bytes(env, PRIMARY);
    for number in 0..CONTAINERS {
        env.hosts.cli(FRONT, &format!("workload add idle-{number} --image web:1 --on fra-1")).done();
    }
    let each = own_bytes(env, PRIMARY).saturating_sub(before) as f64 / (CONTAINERS * MIB) as f64;
    println!("the node and its keepers need {each:.2} MiB more for each of {CONTAINERS} containers");
}
