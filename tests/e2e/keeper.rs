//! Tests real keeper and replica processes. Whatever fails, a replica stops in time and leaves nothing behind.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::{
        fd::OwnedFd,
        unix::{fs::PermissionsExt, net::UnixStream, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::{Duration, Instant, SystemTime},
};

use postroad::workload::{
    message::{ContainmentKind, ProcessSetup, ReplicaEnd, ReplicaLabel, ReplicaSpec, StartError},
    replicas::{Replicas, RunningReplica},
};
use postroad_cluster::workload::{
    lease::{
        Epoch,
        keeper::{Deadline, Order},
    },
    record::Limits,
};
use postroad_core::time::MonotonicTime;
use postroad_test_support::{
    paths,
    skip::{self, skip},
};
use rustix::{
    process::{Pid, Signal, geteuid, kill_process},
    time::{ClockId, clock_gettime},
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::sleep;

mod setup;

/// This is not a measured bound. It only ends a wait that would fail anyway.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A script that runs six processes in six sessions, all of which ignore SIGTERM.
const STUBBORN: &str = "trap '' TERM
    for i in 1 2 3 4 5; do (setsid sh -c 'while :; do sleep 1; done' &); done
    echo started
    while :; do sleep 1; done";

/// The number of those processes, excluding their `sleep` children.
const STUBBORN_PROCESSES: usize = 6;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn now() -> MonotonicTime {
    let time = clock_gettime(ClockId::Boottime);
    MonotonicTime(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}

/// Returns a deadline `lifetime` from now, with 0.5 s for a graceful stop and 1 s for the kill.
fn within(lifetime: Duration) -> Deadline {
    Deadline { until: now().saturating_add(lifetime), grace: ms(500), kill: ms(1_000) }
}

/// Returns a deadline in two seconds. A busy machine may need nearly all of that time to start the replica.
fn imminent() -> Deadline {
    Deadline { grace: ms(50), kill: ms(50), ..within(ms(2_000)) }
}

async fn wait_until(what: &str, done: impl Fn() -> bool) {
    let begun = Instant::now();
    while !done() {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "never: {what}");
        sleep(ms(5)).await;
    }
}

/// Returns the IDs of all processes whose directory in `/proc` matches the predicate.
fn processes(matches: impl Fn(&Path) -> bool) -> Vec<i32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let numbered = entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())));
    numbered.filter(|(_, path)| matches(path)).map(|(pid, _)| pid).collect()
}

fn kill(pid: i32) {
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
}

/// A node's data directory and the test's workload.
struct Host {
    data: PathBuf,
    policy: String,
    replicas: Replicas,
    /// The epoch of the newest replica.
    epoch: AtomicU64,
    /// The directory is removed when the test ends.
    _directory: Option<TempDir>,
}

impl Host {
    fn new() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let directory = tempfile::tempdir().unwrap();
        let policy = format!("web-{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let host = Self::at(directory.path(), policy);
        Self { _directory: Some(directory), ..host }
    }

    fn at(data: &Path, policy: String) -> Self {
        let replicas = Replicas::open(data, paths::program()).unwrap();
        Self { data: data.to_owned(), policy, replicas, epoch: AtomicU64::new(7), _directory: None }
    }

    /// Returns the specification of a replica that runs a shell script.
    fn spec(&self, kind: ContainmentKind, deadline: Deadline, script: &str) -> ReplicaSpec {
        let epoch = Epoch(self.epoch.fetch_add(1, Ordering::Relaxed) + 1);
        ReplicaSpec {
            label: ReplicaLabel { policy: self.policy.parse().unwrap(), epoch },
            program: "/bin/sh".into(),
            arguments: vec!["-c".to_owned(), script.to_owned()],
            environment: BTreeMap::from([
                ("PATH".to_owned(), "/usr/bin:/bin".to_owned()),
                ("TEST_REPLICA".to_owned(), self.policy.clone()),
            ]),
            deadline,
            limits: Limits::default(),
            containments: vec![kind],
            setup: ProcessSetup::default(),
        }
    }

    async fn start(&self, kind: ContainmentKind, lifetime: Duration, script: &str) -> RunningReplica {
        self.replicas.start(&self.spec(kind, within(lifetime), script)).await.unwrap()
    }

    /// Starts [`STUBBORN`], and returns once all its processes run and the keeper's own stop is at least a second away.
    /// If a busy machine starts the processes too late for that, it tries again with a longer lifetime.
    async fn start_stubborn_before_deadline(&self, kind: ContainmentKind, lifetime: Duration) -> RunningReplica {
        for factor in [1, 2, 4] {
            let deadline = within(lifetime * factor);
            let Ok(replica) = self.replicas.start(&self.spec(kind, deadline, STUBBORN)).await else { continue };
            let is_late = || now().saturating_add(ms(1_000)) > deadline.ends_from();
            wait_until("all processes run", || is_late() || self.running().len() >= STUBBORN_PROCESSES).await;
            if !is_late() {
                return replica;
            }
            replica.ended().await;
            self.assert_clean().await;
        }
        panic!("the replica did not start in time");
    }

    /// Returns the processes of this host's replicas.
    fn running(&self) -> Vec<i32> {
        let mark = format!("TEST_REPLICA={}", self.policy);
        processes(|process| {
            let environment = fs::read(process.join("environ")).unwrap_or_default();
            environment.split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes())
        })
    }

    fn directory(&self) -> PathBuf {
        self.data.join("workloads")
    }

    fn output(&self) -> String {
        fs::read_to_string(self.directory().join(format!("{}.log", self.policy))).unwrap_or_default()
    }

    /// Returns the file that the newest keeper has left for the next node process.
    fn record_file(&self) -> PathBuf {
        self.directory().join(format!("{}-{}.json", self.policy, self.epoch.load(Ordering::Relaxed)))
    }

    fn record(&self) -> Value {
        serde_json::from_str(&fs::read_to_string(self.record_file()).unwrap()).unwrap()
    }

    fn keeper(&self) -> i32 {
        self.record()["keeper"]["pid"].as_i64().unwrap() as i32
    }

    /// Asserts that nothing is left of a replica once its end has been reported. Its keeper exits shortly afterwards.
    async fn assert_clean(&self) {
        assert_eq!(self.running(), [0; 0], "something runs");
        let group = format!("postroad-{}-", self.policy);
        let groups = fs::read_dir(cgroups().unwrap_or(self.directory())).unwrap().flatten();
        let left: Vec<_> = groups.filter(|entry| entry.file_name().to_string_lossy().starts_with(&group)).collect();
        assert!(left.is_empty(), "{left:?}");
        let files = || fs::read_dir(self.directory()).unwrap().flatten();
        wait_until("only the output is left", || {
            let is_empty = |directory: PathBuf| fs::read_dir(directory).is_ok_and(|mut files| files.next().is_none());
            files().all(|file| file.file_name().to_string_lossy().contains(".log") || is_empty(file.path()))
        })
        .await;
        let directory = self.directory().canonicalize().unwrap();
        let is_keeper = |process: &Path| fs::read_link(process.join("cwd")).is_ok_and(|path| path == directory);
        wait_until("no keeper is left", || processes(is_keeper).is_empty()).await;
    }
}

/// Returns the mount point of cgroup v2 on this host.
fn cgroups() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let mount = mounts.lines().find(|line| line.contains(" - cgroup2 "))?;
    mount.split(' ').nth(4).map(PathBuf::from)
}

/// Returns the kinds of containment that this host supports.
async fn kinds() -> Vec<ContainmentKind> {
    let mut kinds = Vec::new();
    for kind in ContainmentKind::ALL {
        let host = Host::new();
        match host.replicas.start(&host.spec(kind, within(WAIT_TIMEOUT), "exit")).await {
            Ok(replica) => {
                replica.ended().await;
                eprintln!("{kind}: {}", kind.gap());
                kinds.push(kind);
            }
            // Only root can create cgroups, unless a service manager delegates some.
            Err(error) if kind == ContainmentKind::Cgroup && !geteuid().is_root() => skip::note(error),
            Err(error) => skip(error),
        }
    }
    kinds
}

#[tokio::test]
async fn forking_replica_that_ignores_sigterm_is_killed_before_lease_expires() {
    for kind in kinds().await {
        let host = Host::new();
        let spec = host.spec(kind, within(ms(4_000)), STUBBORN);
        let replica = host.replicas.start(&spec).await.unwrap();
        wait_until("all run", || host.running().len() >= STUBBORN_PROCESSES).await;
        assert_eq!(replica.ended().await, ReplicaEnd::Expired);
        let left = Duration::from_nanos(spec.deadline.until.0).checked_sub(Duration::from_nanos(now().0));
        let left = left.expect("the replica outlived its lease");
        eprintln!(
            "{kind}: proved gone {} ms after it was first killed",
            spec.deadline.kill.saturating_sub(left).as_millis()
        );
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn keeper_confirms_shortened_deadline_and_ignores_revoked_extension() {
    for kind in kinds().await {
        let host = Host::new();
        let lifetime = Duration::from_mins(10);
        let replica = host.start(kind, lifetime, "sleep 600").await;
        let revoked = within(lifetime);
        // The second response shows the deadline after an extension that the first order has overtaken.
        let mut deadlines = Vec::new();
        for margin in [ms(1), ms(2)] {
            let below = revoked.until.saturating_add(margin);
            replica.order(Order::Shorten { below }).unwrap();
            wait_until("it answers", || replica.shortened().is_some_and(|response| response.below == below)).await;
            deadlines.push(replica.shortened().unwrap().until);
            replica.order(Order::Extend(revoked)).unwrap();
        }
        assert!(deadlines[0] <= within(ms(40_000)).until, "{deadlines:?}");
        assert_eq!(deadlines[0], deadlines[1]);
        replica.order(Order::Stop).unwrap();
        assert_eq!(replica.ended().await, ReplicaEnd::Stopped);
        host.assert_clean().await;
    }
}

// AV-52
#[tokio::test]
async fn replica_gets_its_epoch_and_stop_signal_at_start_of_grace_period() {
    for kind in kinds().await {
        let host = Host::new();
        let script = "trap 'date +%s%N; exit 0' TERM; echo $POSTROAD_EPOCH; sleep 600 & wait";
        let spec = host.spec(kind, within(ms(4_000)), script);
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        let boot = now();
        let replica = host.replicas.start(&spec).await.unwrap();
        assert_eq!(replica.ended().await, ReplicaEnd::Expired);
        wait_until("its last words", || host.output().lines().count() == 2).await;
        let output = host.output();
        let (epoch, asked) = output.trim().split_once('\n').unwrap();
        assert_eq!(epoch, spec.label.epoch.0.to_string());
        let due = wall + spec.deadline.ends_from().duration_since(boot);
        let late = Duration::from_nanos(asked.parse().unwrap()).checked_sub(due).expect("it was asked too early");
        eprintln!("{kind}: SIGTERM was {} ms late, as the replica saw it", late.as_millis());
        assert!(late < spec.deadline.grace, "{late:?}");
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn replica_stops_on_request() {
    for kind in kinds().await {
        let host = Host::new();
        let replica = host.replicas.start(&host.spec(kind, imminent(), STUBBORN)).await.unwrap();
        replica.order(Order::Extend(within(WAIT_TIMEOUT))).unwrap();
        sleep(ms(2_000)).await;
        wait_until("it runs after its first deadline", || host.running().len() >= STUBBORN_PROCESSES).await;
        let begun = Instant::now();
        replica.order(Order::Stop).unwrap();
        assert_eq!(replica.ended().await, ReplicaEnd::Stopped);
        assert!(begun.elapsed() >= ms(500), "it had no grace");
        host.assert_clean().await;

        // Send SIGTERM, as a host does when it shuts down.
        let replica = host.start(kind, WAIT_TIMEOUT, "sleep 600").await;
        kill_process(Pid::from_raw(host.keeper()).unwrap(), Signal::TERM).unwrap();
        assert_eq!(replica.ended().await, ReplicaEnd::Stopped);
        host.assert_clean().await;

        let replica = host.replicas.start(&host.spec(kind, imminent(), STUBBORN)).await.unwrap();
        replica.order(Order::Release).unwrap();
        sleep(ms(2_000)).await;
        wait_until("it runs after its release", || host.running().len() >= STUBBORN_PROCESSES).await;
        let begun = Instant::now();
        replica.order(Order::Kill).unwrap();
        assert_eq!(replica.ended().await, ReplicaEnd::Killed);
        eprintln!("{kind}: killed and proved gone {} ms after the order", begun.elapsed().as_millis());
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn a_planned_stop_waits_for_all_processes_and_reports_a_kill() {
    for kind in kinds().await {
        // The script exits immediately. Its server outlasts the grace period, and continues when the test allows it.
        let host = Host::new();
        let may_end = host.data.join("may-end");
        let saving = format!("echo saving; until [ -e {} ]; do sleep 0.1; done; printf saved; exit", may_end.display());
        let script = format!("(trap '{saving}' TERM; echo started; while :; do sleep 0.1; done); echo never");
        let replica = host.start(kind, WAIT_TIMEOUT, &script).await;
        wait_until("it runs", || host.output().contains("started")).await;
        for order in [Order::StopTimeout(WAIT_TIMEOUT), Order::Stop] {
            replica.order(order).unwrap();
        }
        wait_until("it saves", || host.output().contains("saving")).await;
        sleep(ms(1_000)).await;
        fs::write(may_end, "").unwrap();
        assert_eq!(replica.ended().await, ReplicaEnd::Stopped);
        host.assert_clean().await;
        assert!(host.output().ends_with("saved\n"), "{}", host.output());

        for (lifetime, timeout, is_timeout) in [(WAIT_TIMEOUT, ms(200), true), (ms(4_000), WAIT_TIMEOUT, false)] {
            let replica = host.start_stubborn_before_deadline(kind, lifetime).await;
            for order in [Order::StopTimeout(timeout), Order::Stop] {
                replica.order(order).unwrap();
            }
            let end = replica.ended().await;
            assert!(matches!(end, ReplicaEnd::StoppedByKill(kill) if kill.is_timeout == is_timeout), "{end:?}");
            host.assert_clean().await;
        }
    }
}

#[tokio::test]
async fn replica_is_killed_before_lease_expires_even_if_keeper_is_suspended() {
    for kind in kinds().await {
        let host = Host::new();
        let deadline = Deadline { kill: ms(2_000), ..within(ms(4_000)) };
        let replica = host.replicas.start(&host.spec(kind, deadline, STUBBORN)).await.unwrap();
        let keeper = Pid::from_raw(host.keeper()).unwrap();
        kill_process(keeper, Signal::STOP).unwrap();
        let end = tokio::time::timeout(WAIT_TIMEOUT, replica.ended()).await;
        if end.is_err() {
            kill_process(keeper, Signal::KILL).unwrap();
        }
        assert_eq!(end, Ok(ReplicaEnd::KeeperLost));
        assert!(now() < deadline.until, "the replica outlived its lease");
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn replica_exit_kills_its_child_processes() {
    for kind in kinds().await {
        let host = Host::new();
        let replica = host.start(kind, WAIT_TIMEOUT, "setsid sleep 600 & exit 7").await;
        assert_eq!(replica.ended().await, ReplicaEnd::Exited { status: 7 });
        host.assert_clean().await;
        let replica = host.start(kind, WAIT_TIMEOUT, "kill -KILL $$").await;
        assert_eq!(replica.ended().await, ReplicaEnd::Exited { status: 137 });
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn replica_does_not_start_if_deadline_is_too_close_or_exec_fails() {
    for kind in kinds().await {
        let host = Host::new();
        let started = host.data.join("started");
        let late = host.spec(kind, within(ms(1_500)), &format!("touch {}", started.display()));
        assert_eq!(host.replicas.start(&late).await.unwrap_err(), StartError::TooLate);
        host.assert_clean().await;
        assert!(!started.exists());

        let missing = ReplicaSpec { program: "/no/such/program".into(), ..host.spec(kind, within(WAIT_TIMEOUT), "") };
        let error = host.replicas.start(&missing).await.unwrap_err();
        assert_eq!(error.code(), "COPY_NOT_EXECUTED");
        assert_eq!(error.to_string(), "could not run /no/such/program: No such file or directory (os error 2)");
        host.assert_clean().await;

        let scripts = tempfile::tempdir().unwrap();
        for (name, text, cause) in [
            ("crlf.sh", "#!/bin/sh\r\ntrue\r\n", "it has Windows line endings (CRLF)"),
            ("marked.sh", "\u{feff}#!/bin/sh\ntrue\n", "it has a byte order mark before #!"),
            ("other.sh", "#! /no/such/shell -e\ntrue\n", "its interpreter /no/such/shell is missing"),
        ] {
            let program = scripts.path().join(name);
            fs::write(&program, text).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
            let expected = format!("could not run {}: the file exists, but {cause}", program.display());
            let script = ReplicaSpec { program, ..host.spec(kind, within(WAIT_TIMEOUT), "") };
            let error = host.replicas.start(&script).await.unwrap_err();
            assert_eq!((error.code(), error.to_string()), ("COPY_NOT_EXECUTED", expected));
            assert!(error.hint().contains("#!"), "{}", error.hint());
            host.assert_clean().await;
        }
    }
}

#[tokio::test]
async fn a_replica_does_not_start_for_a_node_that_has_stopped() {
    for kind in kinds().await {
        let host = Host::new();
        let spec = host.spec(kind, within(WAIT_TIMEOUT), "echo started");
        let (mut node, keepers) = UnixStream::pair().unwrap();
        node.write_all(format!("{}\n", serde_json::to_string(&spec).unwrap()).as_bytes()).unwrap();
        drop(node);
        let mut keeper = Command::new(paths::program());
        keeper.arg("keeper").current_dir(host.directory()).stdin(OwnedFd::from(keepers));
        assert!(keeper.status().unwrap().success());
        assert_eq!(host.output(), "");
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn keeper_rejects_reaper_only_containment() {
    let host = Host::new();
    let spec = host.spec(ContainmentKind::Reaper, within(WAIT_TIMEOUT), "echo started");
    let error = host.replicas.start(&spec).await.unwrap_err();
    assert!(matches!(&error, StartError::NotContained { tried } if tried[0].0 == ContainmentKind::Reaper), "{error}");
    assert_eq!(host.output(), "");
    host.assert_clean().await;
}

#[tokio::test]
async fn a_hundred_replicas_leave_nothing_behind() {
    for kind in kinds().await {
        let host = Host::new();
        let begun = Instant::now();
        for _ in 0..100 {
            assert_eq!(host.start(kind, WAIT_TIMEOUT, "exit").await.ended().await, ReplicaEnd::Exited { status: 0 });
        }
        eprintln!("{kind}: a start and an end take {} ms", begun.elapsed().as_millis() / 100);
        host.assert_clean().await;
        let is_dead_child = |process: &Path| {
            let stat = fs::read_to_string(process.join("stat")).unwrap_or_default();
            // A keeper is a session leader, unlike the nodes and relays that other tests have not reaped yet.
            let pid = stat.split(' ').next().unwrap_or_default();
            stat.rsplit_once(')')
                .is_some_and(|(_, rest)| rest.starts_with(&format!(" Z {} {pid} {pid} ", std::process::id())))
        };
        wait_until("no dead keeper is left", || processes(is_dead_child).is_empty()).await;
    }
}

/// Returns the limit controllers that cgroup v2 is missing on this host, usually because cgroup v1 has them.
fn missing_controllers() -> Vec<&'static str> {
    let available = cgroups().and_then(|root| fs::read_to_string(root.join("cgroup.controllers")).ok());
    let available = available.unwrap_or_default();
    let is_missing = |name: &&str| !available.split_whitespace().any(|controller| controller == *name);
    ["cpu", "memory", "pids"].into_iter().filter(is_missing).collect()
}

/// A node enforces every limit for which the host has a controller, and reports no other limit.
#[tokio::test]
async fn limits_are_enforced_where_cgroup_controllers_exist() {
    let host = Host::new();
    let wanted = Limits { memory_bytes: Some(64 << 20), cpu_percent: Some(50), tasks: Some(4) };
    let missing = missing_controllers();
    if !missing.is_empty() {
        // Only a reboot can move a controller to cgroup v2, so CI cannot require them.
        skip::note(format!("limits are not tested, because cgroup v2 has no controller for {}", missing.join(", ")));
    }
    for kind in kinds().await {
        let script = "for i in 1 2 3 4 5 6; do sleep 600 & done; echo all; wait";
        let replica =
            host.replicas.start(&ReplicaSpec { limits: wanted, ..host.spec(kind, within(WAIT_TIMEOUT), script) }).await;
        let replica = replica.unwrap();
        if kind == ContainmentKind::Cgroup && missing.is_empty() {
            assert_eq!(replica.limits(), wanted);
            wait_until("the shell cannot fork", || host.output().to_lowercase().contains("fork")).await;
        } else if kind == ContainmentKind::Cgroup && !missing.contains(&"pids") {
            assert_eq!(replica.limits().tasks, wanted.tasks);
            wait_until("the shell cannot fork", || host.output().to_lowercase().contains("fork")).await;
        } else {
            assert_eq!(replica.limits().tasks, None, "{kind} reports a limit that it cannot enforce");
            wait_until("all run", || host.output().contains("all")).await;
        }
        assert_eq!(replica.has_unenforced_limits(), replica.limits() != wanted);
        replica.order(Order::Kill).unwrap();
        replica.ended().await;
    }
}

/// A node that runs in its own process, so that it can be killed.
struct Node(Child);

impl Node {
    /// Starts the node with a replica.
    fn start(host: &Host, kind: ContainmentKind, lifetime: Duration) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "keeper::helper_node_process", "--nocapture"]);
        let spec = host.spec(kind, within(lifetime), STUBBORN);
        command.env("TEST_NODE", &host.data).env("TEST_SPEC", serde_json::to_string(&spec).unwrap());
        Self(command.spawn().unwrap())
    }

    /// Kills the node as a service manager would, together with everything in its cgroup if cgroups are available.
    fn kill(mut self) {
        let group = cgroups().map(|groups| groups.join(format!("test-node-{}", self.0.id())));
        let group = group.filter(|group| fs::create_dir(group).is_ok());
        if let Some(group) = &group {
            fs::write(group.join("cgroup.procs"), self.0.id().to_string()).unwrap();
            fs::write(group.join("cgroup.kill"), "1").unwrap();
        }
        let _ = self.0.kill();
        self.0.wait().unwrap();
        if let Some(group) = group {
            fs::remove_dir(group).unwrap();
        }
    }
}

/// This is not a real test. See [`Node`].
#[tokio::test]
async fn helper_node_process() {
    let (Some(data), Ok(spec)) = (std::env::var_os("TEST_NODE"), std::env::var("TEST_SPEC")) else { return };
    let spec: ReplicaSpec = serde_json::from_str(&spec).unwrap();
    let host = Host::at(data.as_ref(), spec.label.policy.to_string());
    let _replica = host.replicas.start(&spec).await.unwrap();
    sleep(WAIT_TIMEOUT).await;
}

// AV-51: the node is killed and not restarted, so the keeper alone stops the replica before the lease expires.
#[tokio::test]
async fn a_replica_stops_in_time_when_its_node_is_dead() {
    for kind in kinds().await {
        let host = Host::new();
        let until = now().saturating_add(ms(5_000));
        let node = Node::start(&host, kind, ms(5_000));
        wait_until("all run", || host.running().len() >= STUBBORN_PROCESSES).await;
        node.kill();
        sleep(ms(200)).await;
        assert!(host.running().len() >= STUBBORN_PROCESSES, "the replica stopped with its node");
        // The keeper removes its record once it has verified that nothing is left.
        wait_until("proved gone", || !host.record_file().exists()).await;
        // The node read the clock slightly later than this test did.
        assert!(now() < until.saturating_add(ms(500)));
        host.assert_clean().await;
    }
}

// A node is stopped and then started again, as in an upgrade. Its replica is not restarted.
#[tokio::test]
async fn restarted_node_adopts_running_replica() {
    for kind in kinds().await {
        let host = Host::new();
        let node = Node::start(&host, kind, ms(6_000));
        let lease_end = tokio::time::Instant::now() + ms(6_000);
        wait_until("all run", || host.running().len() >= STUBBORN_PROCESSES).await;
        node.kill();
        let stopping = host.replicas.find().await.unwrap();
        let found = host.replicas.find().await.unwrap();
        assert_eq!((stopping.len(), found.len()), (1, 1));
        assert_eq!((found[0].label().epoch, found[0].containment()), (Epoch(8), kind));
        found[0].order(Order::Extend(within(WAIT_TIMEOUT))).unwrap();
        tokio::time::sleep_until(lease_end).await;
        assert!(host.running().len() >= STUBBORN_PROCESSES);
        assert_eq!(host.output(), "started\n", "it was started again");
        found[0].order(Order::Stop).unwrap();
        assert_eq!(found[0].ended().await, ReplicaEnd::Stopped);
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn a_replica_stops_with_its_keeper() {
    for kind in kinds().await {
        // The node is running and detects the loss of the keeper.
        let host = Host::new();
        let replica = host.start(kind, WAIT_TIMEOUT, STUBBORN).await;
        wait_until("all run", || host.running().len() >= STUBBORN_PROCESSES).await;
        kill(host.keeper());
        let begun = Instant::now();
        assert_eq!(replica.ended().await, ReplicaEnd::KeeperLost);
        eprintln!("{kind}: proved gone {} ms after its keeper was killed", begun.elapsed().as_millis());
        host.assert_clean().await;

        // The node is not running when the keeper dies.
        let node = Node::start(&host, kind, WAIT_TIMEOUT);
        wait_until("all run", || host.running().len() >= STUBBORN_PROCESSES).await;
        node.kill();
        kill(host.keeper());
        wait_until("the kernel has stopped all", || host.running().is_empty()).await;
        let found = host.replicas.find().await.unwrap();
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].ended().await, ReplicaEnd::KeeperLost);
        host.assert_clean().await;
    }
}

#[tokio::test]
async fn process_that_reuses_pid_of_dead_keeper_is_not_killed() {
    for kind in kinds().await {
        let host = Host::new();
        let node = Node::start(&host, kind, WAIT_TIMEOUT);
        wait_until("all run", || host.running().len() >= STUBBORN_PROCESSES).await;
        node.kill();
        let mut record = host.record();
        kill(host.keeper());
        let mut stranger = Command::new("sleep").arg("600").spawn().unwrap();
        for process in ["keeper", "first"] {
            record[process]["pid"] = stranger.id().into();
        }
        fs::write(host.record_file(), record.to_string()).unwrap();
        let found = host.replicas.find().await.unwrap();
        assert_eq!(found[0].ended().await, ReplicaEnd::KeeperLost);
        assert_eq!(stranger.try_wait().unwrap(), None, "a stranger was killed");
        stranger.kill().unwrap();
        stranger.wait().unwrap();
        wait_until("the kernel has stopped all", || host.running().is_empty()).await;
    }
}

#[test]
fn keeper_tests_pass_as_unprivileged_user() {
    const NOBODY: u32 = 65_534;
    if !geteuid().is_root() {
        return;
    }
    let place = tempfile::Builder::new().permissions(std::os::unix::fs::PermissionsExt::from_mode(0o755)).tempdir();
    let place = place.unwrap();
    let [tests, program] =
        [(std::env::current_exe().unwrap(), "tests"), (paths::program().into(), "postroad")].map(|(from, name)| {
            // Another test's forked child would inherit the open file, which then cannot run until that child's `exec`.
            assert!(Command::new("cp").arg("-p").arg(from).arg(place.path().join(name)).status().unwrap().success());
            place.path().join(name)
        });
    let mut command = Command::new(tests);
    command.uid(NOBODY).gid(NOBODY).current_dir("/").env(paths::PROGRAM_VARIABLE, program);
    command.args(["keeper::", "--nocapture"]);
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && !printed.contains("ok. 0 passed"), "{printed}");
}
