//! Tests that real keepers freeze every process of a replica, and that the replica resumes in time after any failure.

use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    os::unix::net::UnixListener,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread::{self, sleep},
    time::{Duration, Instant},
};

use postroad::workload::{
    docker::fence::SystemFence,
    message::{ContainmentKind, ProcessSetup, ReplicaEnd, ReplicaLabel, ReplicaSpec},
    replicas::{Replicas, RunningReplica},
};
use postroad_actors::ports::{
    engine::ReplicaId,
    fence::{Fence as _, FenceHandle, FenceStart, FenceSubject, FirstProcess},
};
use postroad_cluster::workload::{
    lease::{
        Epoch,
        keeper::{Deadline, Order},
    },
    record::Limits,
};
use postroad_core::time::MonotonicTime;
use postroad_test_support::{paths, skip::skip};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The timeout for a wait that would otherwise never finish.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A freeze duration that no test waits out, and a duration that some tests do.
const LONG: Duration = Duration::from_mins(10);
const SHORT: Duration = Duration::from_secs(2);

const NO_LEASE: Deadline = Deadline { until: MonotonicTime::NEVER, grace: WAIT_TIMEOUT, kill: SHORT };

fn wait_until(what: &str, done: impl Fn() -> bool) {
    let begun = Instant::now();
    while !done() {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "timed out waiting until {what}");
        sleep(Duration::from_millis(5));
    }
}

/// A node's directory, with the keeper and the programs of one test.
struct Host {
    directory: TempDir,
    /// Where cgroup v2 is mounted.
    cgroups: PathBuf,
    keeper: Option<Pid>,
    /// Programs in their own cgroups, which is how an engine runs containers.
    containers: Vec<(Child, PathBuf)>,
}

impl Host {
    fn new() -> Option<Self> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let cgroups = mounts.lines().find(|line| line.contains(" - cgroup2 ")).and_then(|line| line.split(' ').nth(4));
        let Some(cgroups) = cgroups.filter(|_| geteuid().is_root()).map(PathBuf::from) else {
            skip("freezing needs root and cgroup v2");
            return None;
        };
        Some(Self { directory: tempfile::tempdir().unwrap(), cgroups, keeper: None, containers: Vec::new() })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a script that continuously writes to this file from a second process.
    fn writer(&self, file: &str) -> String {
        let file = self.path(file);
        let last = self.path("last-words");
        let file = file.display();
        let last = last.display();
        format!("trap 'echo bye >{last}; exit' TERM; while :; do echo >>{file}; sleep 0.01; done & wait")
    }

    fn written(&self, file: &str) -> u64 {
        fs::metadata(self.path(file)).map_or(0, |metadata| metadata.len())
    }

    fn assert_runs(&self, file: &str) {
        let before = self.written(file);
        wait_until(&format!("{file} grows"), || self.written(file) > before);
    }

    fn assert_no_writes(&self, files: &[&str]) {
        let sizes = || files.iter().map(|file| self.written(file)).collect::<Vec<_>>();
        let before = sizes();
        sleep(Duration::from_millis(200));
        assert_eq!(sizes(), before, "{files:?}");
    }

    fn record(&mut self, directory: &str) -> Value {
        let record: Value = serde_json::from_slice(&fs::read(self.path(directory).join("db-1.json")).unwrap()).unwrap();
        self.keeper = Pid::from_raw(record["keeper"]["pid"].as_i64().unwrap() as i32);
        record
    }

    /// Starts a replica that writes to `log`. Returns it with its cgroup.
    fn start(&mut self, node: &Runtime, kind: ContainmentKind) -> (RunningReplica, PathBuf) {
        let spec = ReplicaSpec {
            label: ReplicaLabel { policy: "db".parse().unwrap(), epoch: Epoch(1) },
            program: "/bin/sh".into(),
            arguments: vec!["-c".to_owned(), self.writer("log")],
            environment: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
            deadline: NO_LEASE,
            limits: Limits::default(),
            containments: vec![kind],
            setup: ProcessSetup::default(),
        };
        let replica =
            node.block_on(Replicas::open(self.directory.path(), paths::program()).unwrap().start(&spec)).unwrap();
        let group = self.record("workloads")["group"].as_str().unwrap_or_default().into();
        self.assert_runs("log");
        (replica, group)
    }

    /// Starts a keeper that supervises adopted containers, which write to these files.
    fn adopt(&mut self, node: &Runtime, files: &[&str], is_tied: bool) -> Arc<dyn FenceHandle> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let mut processes = Vec::new();
        for file in files {
            let container = format!("{:032x}{:032x}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
            let group = self.cgroups.join(&container);
            fs::create_dir(&group).unwrap();
            let script = format!("echo $$ >{}/cgroup.procs; {}", group.display(), self.writer(file));
            let child = Command::new("/bin/sh").args(["-c", &script]).spawn().unwrap();
            processes.push(FirstProcess { container, pid: child.id(), stop_signal: None, is_one_off: false });
            self.containers.push((child, group));
            self.assert_runs(file);
        }
        let replica = ReplicaId { workload: "db".parse().unwrap(), epoch: Epoch(1) };
        let start = FenceStart { replica, deadline: NO_LEASE, is_tied, subject: FenceSubject::Original(processes) };
        let handle =
            node.block_on(SystemFence::with_program(self.directory.path(), paths::program()).unwrap().open(start));
        self.record("containers");
        handle.unwrap()
    }

    fn signal_keeper(&self, signal: Signal) {
        kill_process(self.keeper.unwrap(), signal).unwrap();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let is_ours = |pid: &Pid| {
            let place = fs::read_link(format!("/proc/{}/cwd", pid.as_raw_pid()));
            place.is_ok_and(|place| place.starts_with(self.directory.path()))
        };
        if let Some(keeper) = self.keeper.filter(is_ours) {
            for signal in [Signal::CONT, Signal::TERM] {
                let _ = kill_process(keeper, signal);
            }
            wait_until("the keeper exits", || !is_ours(&keeper));
        }
        for (child, group) in &mut self.containers {
            fs::write(group.join("cgroup.kill"), "1").unwrap();
            child.wait().unwrap();
            wait_until("the cgroup is removed", || fs::remove_dir(&*group).is_ok());
        }
    }
}

fn switch(group: &Path, value: &str) {
    fs::write(group.join("cgroup.freeze"), value).unwrap();
}

#[test]
fn freeze_pauses_replica_and_is_confirmed_only_if_uninterrupted() {
    let (Some(mut host), node) = (Host::new(), Runtime::new().unwrap()) else { return };
    let (replica, group) = host.start(&node, ContainmentKind::Cgroup);
    let begun = Instant::now();
    node.block_on(replica.freeze(LONG)).unwrap();
    host.assert_no_writes(&["log"]);
    let pause = node.block_on(replica.thaw()).unwrap();
    assert!((Duration::from_millis(200)..begun.elapsed()).contains(&pause), "{pause:?}");
    host.assert_runs("log");
    assert_eq!(node.block_on(replica.thaw()).unwrap_err(), "the replica was not frozen");

    for values in [&["0"][..], &["0", "1"]] {
        node.block_on(replica.freeze(LONG)).unwrap();
        for value in values {
            switch(&group, value);
        }
        assert!(node.block_on(replica.thaw()).unwrap_err().contains("another program thawed"), "{values:?}");
        host.assert_runs("log");
    }

    node.block_on(replica.freeze(SHORT)).unwrap();
    host.assert_runs("log");
    assert_eq!(
        node.block_on(replica.thaw()).unwrap_err(),
        "the replica was thawed after reaching the pause limit of 2 s"
    );
}

#[test]
fn a_stop_during_a_freeze_is_graceful() {
    let (Some(mut host), node) = (Host::new(), Runtime::new().unwrap()) else { return };
    let (replica, _) = host.start(&node, ContainmentKind::Cgroup);
    node.block_on(replica.freeze(LONG)).unwrap();
    replica.order(Order::Stop).unwrap();
    assert!(node.block_on(replica.thaw()).is_err());
    assert_eq!(node.block_on(replica.ended()), ReplicaEnd::Stopped);
    assert_eq!(fs::read_to_string(host.path("last-words")).unwrap(), "bye\n");
}

#[test]
fn freeze_ends_after_node_loss_with_running_suspended_or_dead_keeper() {
    thread::scope(|scope| {
        for (signal, at_most) in [(Signal::CONT, SHORT), (Signal::STOP, SHORT), (Signal::KILL, LONG)] {
            scope.spawn(move || {
                let (Some(mut host), node) = (Host::new(), Runtime::new().unwrap()) else { return };
                let original = host.adopt(&node, &["log"], false);
                node.block_on(original.freeze(at_most)).unwrap();
                drop((original, node));
                host.signal_keeper(signal);
                host.assert_runs("log");
            });
        }
    });
}

#[test]
fn freeze_covers_all_original_containers_and_paused_one_stays_paused() {
    let (Some(mut host), node) = (Host::new(), Runtime::new().unwrap()) else { return };
    let original = host.adopt(&node, &["web", "db"], true);
    node.block_on(original.freeze(LONG)).unwrap();
    host.assert_no_writes(&["web", "db"]);
    node.block_on(original.thaw()).unwrap();
    host.assert_runs("db");

    let paused = host.containers[1].1.clone();
    switch(&paused, "1");
    node.block_on(original.freeze(LONG)).unwrap();
    node.block_on(original.thaw()).unwrap();
    host.assert_runs("web");
    host.assert_no_writes(&["db"]);
    node.block_on(original.freeze(LONG)).unwrap();
    switch(&paused, "0");
    assert!(node.block_on(original.thaw()).is_err());

    // The cgroup v1 freezer keeps a process stuck in the kernel, as a hung disk does.
    let trap = Path::new("/sys/fs/cgroup/freezer").join(format!("postroad-test-{}", std::process::id()));
    if fs::create_dir(&trap).is_ok() {
        fs::write(trap.join("cgroup.procs"), host.containers[0].0.id().to_string()).unwrap();
        fs::write(trap.join("freezer.state"), "FROZEN").unwrap();
        let outcome = node.block_on(original.freeze(Duration::from_millis(300)));
        fs::write(trap.join("freezer.state"), "THAWED").unwrap();
        host.assert_runs("db");
        drop(host);
        fs::remove_dir(&trap).unwrap();
        assert!(outcome.unwrap_err().contains("did not freeze within 0.3 s"));
    }
}

#[test]
fn freeze_without_cgroup_or_with_old_keeper_fails_with_hint() {
    let (Some(mut host), node) = (Host::new(), Runtime::new().unwrap()) else { return };
    let (replica, _) = host.start(&node, ContainmentKind::PidNamespace);
    assert!(node.block_on(replica.freeze(LONG)).unwrap_err().contains("Run the node as root"));

    let mut record = host.record("workloads");
    record.as_object_mut().unwrap().remove("takes_pauses").unwrap();
    // A record from another boot must not cause anything to be killed.
    record["boot"] = json!("another");
    let earlier = tempfile::tempdir().unwrap();
    let replicas = Replicas::open(earlier.path(), paths::program()).unwrap();
    fs::write(earlier.path().join("workloads/db-1.json"), record.to_string()).unwrap();
    let listener = UnixListener::bind(earlier.path().join("workloads/db-1.socket")).unwrap();
    let keeper = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        writeln!(stream, "{}", json!({ "Running": record })).unwrap();
        stream
    });
    let found = node.block_on(replicas.find()).unwrap();
    let _connection = keeper.join().unwrap();
    assert!(node.block_on(found[0].freeze(LONG)).unwrap_err().ends_with("postroad workload restart db"));
}
