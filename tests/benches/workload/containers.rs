//! Measures the downtime and the host overhead of container workloads, using real engines.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_test_support::{
    containers::{BACKUP, ContainerSite, FRONT, PRIMARY, SITES},
    engines::{EngineBed, image::Image},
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
    let mut bed = EngineBed::fleet().expect("the benchmark of containers needs root and Docker");
    let image = Image::web("web:1", "one");
    bed.load(&image);
    bed.load(&image.renamed("web:2").layer(&[("/www/index.html", "two")]));
    let [web, api, _] = SITES;
    for site in [web, api] {
        site.say(&bed, "add", &format!("--image web:1 {}", site.placement())).done();
        site.say(&bed, "wait", "").done();
    }
    switches(&bed, api, rounds);
    transfers(&bed, api, &image);
    api.say(&bed, "remove", "--force --yes").done();
    accidents(&mut bed, web, rounds);
    memory(&bed);
}

fn accidents(bed: &mut EngineBed, site: ContainerSite, rounds: usize) {
    let until_next = |bed: &EngineBed, before: Option<u64>, began: Instant| {
        bed.eventually("the next replica answers", || site.epoch(bed) > before);
        began.elapsed()
    };
    let mut by_container = Vec::new();
    let mut by_host = Vec::new();
    for _ in 0..rounds {
        // A replica that fails soon after its start is restarted with a delay.
        sleep(Duration::from_secs(12));
        let engine = bed.engine(site.settled(bed));
        let before = site.epoch(bed);
        let container =
            site.containers(engine).into_iter().find(|container| container["State"] == "running").expect("it runs");
        let pid = engine.inspect(container["Id"].as_str().unwrap())["State"]["Pid"].as_i64().unwrap();
        kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::KILL).expect("it is ours");
        by_container.push(until_next(bed, before, Instant::now()));

        let host = site.settled(bed);
        let before = site.epoch(bed);
        let began = Instant::now();
        bed.power_off(host);
        by_host.push(until_next(bed, before, began));
        bed.power_on(host);
        bed.hosts.start(host);
    }
    report("the container was killed", by_container);
    report("the container's host lost power", by_host);
}

fn switches(bed: &EngineBed, site: ContainerSite, rounds: usize) {
    site.serves(bed, "one");
    let (requests, lost) = site.under_load(bed, || {
        for round in 0..rounds {
            site.say(bed, "set", &format!("--image web:{}", 2 - round % 2)).done();
        }
    });
    println!("a deployment was switched: {rounds} times; {} of {requests} requests were lost", lost.len());
    assert!(lost.is_empty(), "{lost:?}");
}

/// Measures the bytes that a host receives for an image that only the other host has, and then for its next version.
fn transfers(bed: &EngineBed, site: ContainerSite, image: &Image) {
    let received =
        || bed.engine(BACKUP).run("grep eth0: /proc/net/dev").split_whitespace().nth(1).unwrap().parse::<usize>();
    let first = image.renamed("large:1").noise(1, BASE_BYTES);
    for (image, new) in [(first.clone(), BASE_BYTES), (first.renamed("large:2").noise(2, CHANGE_BYTES), CHANGE_BYTES)] {
        bed.engine(PRIMARY).load(&image);
        let before = received().unwrap();
        site.say(bed, "set", &format!("--image {}", image.name())).done();
        site.settled(bed);
        let mebibytes = (received().unwrap() - before) as f64 / MIB as f64;
        println!("an image with {} MiB of new layers: the other host received {mebibytes:.2} MiB in all", new / MIB);
    }
}

/// The memory of a host's node and keepers, excluding the shared pages of the binary.
fn own_bytes(bed: &EngineBed, host: usize) -> usize {
    let inode = |path: String| fs::metadata(path).map(|file| file.ino()).ok();
    let node = bed.hosts.nodes[host].as_ref().expect("the node runs").id();
    let wanted = (inode(paths::program().to_owned()), inode(format!("/proc/{node}/ns/net")));
    let kibibytes = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let path = entry.ok()?.path().display().to_string();
        let is_ours = (inode(format!("{path}/exe")), inode(format!("{path}/ns/net"))) == wanted;
        let status = fs::read_to_string(format!("{path}/status")).ok().filter(|_| is_ours)?;
        status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?.parse::<usize>().ok()
    });
    kibibytes.sum::<usize>() << 10
}

fn memory(bed: &EngineBed) {
    let before = own_bytes(bed, PRIMARY);
    for number in 0..CONTAINERS {
        bed.hosts.say(FRONT, &format!("workload add idle-{number} --image web:1 --on fra-1")).done();
    }
    let each = own_bytes(bed, PRIMARY).saturating_sub(before) as f64 / (CONTAINERS * MIB) as f64;
    println!("the node and its keepers need {each:.2} MiB more for each of {CONTAINERS} containers");
}
