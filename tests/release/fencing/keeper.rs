//! Tests the container keeper with a real engine that hangs whenever the keeper has to act.

use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_actors::ports::{
    engine::CgroupDriver,
    fence::{Fence as _, FenceStart, FenceSubject, FirstProcess},
    replica::ReplicaEnd,
};
use postroad_cluster::{
    id::Name,
    workload::{
        lease::{claimant::Cause, keeper::Order},
        record::Limits,
        settings::ProcessSignal,
    },
};
use postroad_core::time::MonotonicTime;
use postroad_test_support::{
    engines::{
        EngineEnv,
        engine::{Cgroups, Product, Setup},
        image::Image,
    },
    hosts::WAIT_TIMEOUT,
};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::node::{IMAGE, Node, WORKLOAD, gated, is_alive, replica, status};

/// A script that ignores its stop signal, and has a child in another session.
const STUBBORN: &str = "trap '' TERM; setsid sleep 600 & while :; do sleep 1; done";

/// Waits without using CPU, but still runs its traps immediately.
const IDLE: &str = "while :; do sleep 600 & wait $!; done";

const STOPPED: ReplicaEnd = ReplicaEnd { cause: Cause::Kept, failure: None, kill: None };

fn new_env(product: Product) -> Option<EngineEnv> {
    let env = EngineEnv::with(&[Setup { product, ..Setup::default() }])?;
    env.load(&Image::busybox(IMAGE));
    Some(env)
}

fn signal(process: &FirstProcess, signal: Signal) {
    kill_process(Pid::from_raw(process.pid.cast_signed()).unwrap(), signal).unwrap();
}

#[test]
fn containers_are_fenced_while_docker_hangs() {
    let Some(env) = new_env(Product::Docker) else { return };
    a_stop_closes_the_gate_and_then_signals_and_kills(&env);
    a_queued_start_runs_nothing(&env);
    containers_end_with_their_keeper(&env);
    the_next_node_kills_what_is_not_tied(&env);
    a_tied_program_behaves_as_usual(&env);
    a_crash_ends_a_tied_program(&env);
    nothing_runs_after_a_proof_in_the_middle_of_a_start(&env);
}

#[test]
fn containers_are_fenced_while_podman_hangs() {
    let Some(env) = new_env(Product::Podman) else { return };
    a_stop_closes_the_gate_and_then_signals_and_kills(&env);
    a_queued_start_runs_nothing(&env);
    containers_end_with_their_keeper(&env);
}

fn a_stop_closes_the_gate_and_then_signals_and_kills(env: &EngineEnv) {
    let node = Node::start(env.engine(0));
    let keeper = node.open(&gated());
    let gate = keeper.gate().unwrap();
    let is_open = || node.engine.try_run(&format!("test -d {}", gate.directory)).is_ok();
    let stubborn = node.run(&keeper, STUBBORN);
    let never_held = node.launch(Some(&keeper), STUBBORN);
    // 37 is SIGRTMIN+3. The secret is read after the keeper has blocked further starts, by a user who does not own it.
    let last_words = "su nobody -c \"cat /run/postroad/secrets/key\" >/shared/last; exit";
    let graceful = node.launch(Some(&keeper), &format!("trap '{last_words}' 37; echo yes >/shared/ready; {IDLE}"));
    let graceful = FirstProcess { stop_signal: Some("SIGRTMIN+3".to_owned()), ..graceful };
    for _ in 0..2 {
        node.wait(keeper.hold(graceful.clone())).unwrap();
    }
    let outsider = node.launch(None, IDLE);
    assert!(node.wait(keeper.hold(outsider.clone())).unwrap_err().contains("outside the replica's v2 cgroup"));
    assert!(node.wait(keeper.detach()).unwrap_err().contains("only an original"));
    assert_eq!((node.gap(&keeper), is_open()), (None, true));
    env.eventually("the cooperative container has set its trap", || !node.shared("ready").is_empty());

    node.engine.hang();
    keeper.order(Order::StopTimeout(WAIT_TIMEOUT * 10));
    keeper.order(Order::Stop);
    env.eventually("the cooperative container has exited", || !is_alive(graceful.pid));
    assert_eq!((node.shared("last").as_str(), is_open(), is_alive(stubborn.pid)), ("sesame", false, true));
    keeper.order(Order::Kill);
    assert!(node.ended(&keeper).kill.is_some());
    assert!(!is_alive(stubborn.pid) && is_alive(outsider.pid));
    // The process has left its cgroup by now, and is about to become a zombie.
    assert_eq!(fs::read(format!("/proc/{}/cmdline", never_held.pid)).unwrap_or_default(), b"");
    node.engine.resume();

    assert_eq!(fs::read_dir(node.engine.inside("/run/postroad-gates")).unwrap().count(), 0);
    env.eventually("the replica's cgroup is removed", || !node.engine.inside(&gate.cgroup).exists());
}

fn a_queued_start_runs_nothing(env: &EngineEnv) {
    let node = Node::start(env.engine(0));
    let keeper = node.open(&gated());
    let container = node.create(Some(&keeper), "echo ran >/shared/late");
    node.engine.hang();
    let queued = node.engine.send("POST", &format!("/containers/{container}/start"), &[]).unwrap();
    keeper.order(Order::Stop);
    assert_eq!(node.ended(&keeper), STOPPED);
    node.engine.resume();
    let (code, response) = queued.answer().unwrap();
    assert!(code >= 400 && response.to_string().contains("postroad-gates"), "{code} {response}");
    node.try_start(&container).unwrap_err();
    assert_eq!(node.shared("late"), "");
}

/// Kills the node and then the replica's keeper. Returns a new node, which has not searched for replicas yet.
fn kill_node_and_keeper<'a>(env: &'a EngineEnv, node: Node<'a>, start: &FenceStart) -> Node<'a> {
    let keeper = node.keeper_pid(start);
    drop(node);
    kill_process(keeper, Signal::KILL).unwrap();
    // The test is the keeper's parent, so it reaps the keeper as the host's init process would.
    env.eventually("the keeper is gone", || waitpid(Some(keeper), WaitOptions::NOHANG).is_err());
    Node::start(env.engine(0))
}

#[track_caller]
fn expect_lost_keeper(node: &Node) {
    let found = node.wait(node.fence.find()).unwrap();
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(node.ended(&found[0].handle).failure.unwrap().contains("its keeper"));
}

fn containers_end_with_their_keeper(env: &EngineEnv) {
    let node = Node::start(env.engine(0));
    let start = gated();
    let keeper = node.open(&start);
    let running = node.run(&keeper, STUBBORN);
    let waiting = node.create(Some(&keeper), IDLE);
    node.engine.hang();
    let node = kill_node_and_keeper(env, node, &start);
    env.eventually("the kernel has killed the container", || !is_alive(running.pid));
    node.engine.resume();
    assert!(
        node.try_start(&waiting).unwrap_err().contains("postroad-gates"),
        "the gate should have closed automatically"
    );
    expect_lost_keeper(&node);
}

fn the_next_node_kills_what_is_not_tied(env: &EngineEnv) {
    let node = Node::start(env.engine(0));
    let start = FenceStart { is_tied: false, ..gated() };
    let keeper = node.open(&start);
    let running = node.run(&keeper, STUBBORN);
    assert!(node.gap(&keeper).unwrap().contains("the workload has --tie off"));
    assert_eq!(status(running.pid, "TracerPid"), "0");
    node.engine.hang();
    let node = kill_node_and_keeper(env, node, &start);
    assert!(is_alive(running.pid));
    expect_lost_keeper(&node);
    assert_eq!(fs::read(format!("/proc/{}/cmdline", running.pid)).unwrap_or_default(), b"");
    node.engine.resume();

    // The keeper detects the exit even if the container is not tied to it.
    let keeper = node.open(&FenceStart { is_tied: false, ..gated() });
    signal(&node.run(&keeper, IDLE), Signal::KILL);
    assert_eq!(node.ended(&keeper).failure.unwrap(), "its container stopped");
}

fn a_tied_program_behaves_as_usual(env: &EngineEnv) {
    let node = Node::start(env.engine(0));
    let keeper = node.open(&gated());
    let main = node.run(&keeper, &format!("trap 'exit 7' HUP; echo yes >/shared/trapped; {IDLE}"));
    let other = node.run(&keeper, STUBBORN);
    let one_off = FirstProcess { is_one_off: true, ..node.launch(Some(&keeper), IDLE) };
    node.wait(keeper.hold(one_off.clone())).unwrap();
    node.wait(keeper.started()).unwrap();
    env.eventually("the program has set its trap", || !node.shared("trapped").is_empty());
    signal(&one_off, Signal::KILL);
    env.eventually("the one-off container is gone", || status(one_off.pid, "State").is_empty());
    // A SIGSEGV sent by a process is not a crash, and the first process of a namespace ignores it.
    signal(&main, Signal::SEGV);
    signal(&main, Signal::STOP);
    env.eventually("the program has stopped", || status(main.pid, "State").to_lowercase().starts_with('t'));

    // Both the node and the engine are killed, and only the node restarts.
    node.engine.kill();
    drop(node);
    let node = Node::start(env.engine(0));
    let found = node.wait(node.fence.find()).unwrap().remove(0);
    assert!(found.is_started && found.original.is_empty() && found.handle.gate() == keeper.gate(), "{found:?}");
    assert_ne!(status(main.pid, "TracerPid"), "0");
    node.wait(found.handle.signal(main.container.clone(), ProcessSignal::Hup)).unwrap();
    signal(&main, Signal::CONT);
    let end = node.ended(&found.handle);
    assert_eq!((end.cause, end.failure.unwrap().as_str()), (Cause::Exited, "its program exited with status 7"));
    assert!(!is_alive(other.pid));
    node.engine.start();
}

/// While the first process of a namespace is traced, the kernel shields it from its own crash.
fn a_crash_ends_a_tied_program(env: &EngineEnv) {
    let node = Node::start(env.engine(0));
    let keeper = node.open(&gated());
    let script = "ulimit -c 0; ulimit -s 512; until [ -e /shared/crash ]; do usleep 20000; done; f() { f; }; f";
    let process = node.run(&keeper, script);
    fs::write(node.engine.path("shared/crash"), "").unwrap();
    assert_eq!(node.ended(&keeper).cause, Cause::Exited);
    let state = || node.engine.inspect(&process.container)["State"].clone();
    env.eventually("the engine reports the exit", || state()["Running"] == false);
    assert_eq!(state()["ExitCode"], 128 + 11);
}

fn nothing_runs_after_a_proof_in_the_middle_of_a_start(env: &EngineEnv) {
    const ROUNDS: u32 = 10;
    let node = Node::start(env.engine(0));
    let mut whole = Duration::ZERO;
    for round in 0..=ROUNDS {
        let keeper = node.open(&gated());
        let container = node.create(Some(&keeper), "while :; do echo >>/shared/beats; usleep 5000; done");
        let began = Instant::now();
        let mut starting = Some(node.engine.send("POST", &format!("/containers/{container}/start"), &[]).unwrap());
        // The first round measures how long a start takes, and the other rounds spread their kills over that time.
        if round == 0 {
            assert_eq!(starting.take().unwrap().answer().unwrap().0, 204);
            whole = began.elapsed();
            env.eventually("the container writes", || !node.shared("beats").is_empty());
        }
        sleep(whole * round / ROUNDS);
        keeper.order(Order::Kill);
        assert_eq!(node.ended(&keeper), STOPPED);
        let at_the_proof = node.shared("beats").len();
        let response = starting.map(|request| request.answer().unwrap());
        env.eventually("the container has stopped", || node.engine.inspect(&container)["State"]["Running"] == false);
        assert_eq!(node.shared("beats").len(), at_the_proof, "round {round}: {response:?}");
    }
}

#[test]
fn unenforced_limit_is_reported() {
    let Some(env) = EngineEnv::with(&[Setup { cgroups: Cgroups::Machine, ..Setup::default() }]) else { return };
    env.load(&Image::busybox(IMAGE));
    let node = Node::start(env.engine(0));
    let limits = Limits { tasks: Some(20), ..Limits::default() };
    let subject = FenceSubject::Gated { cgroup_driver: CgroupDriver::Cgroupfs, limits, secrets: Vec::new() };
    let keeper = node.open(&replica(subject));
    let process = node.run(&keeper, IDLE);
    // Only cgroup version 2 can limit all containers together.
    let is_hybrid = node.engine.inside("/sys/fs/cgroup/unified").exists();
    assert_eq!(node.gap(&keeper).is_some_and(|gap| gap.contains("limits are not enforced")), is_hybrid);
    node.engine.run(&format!("docker update --pids-limit 20 {}", process.container));
    assert_eq!(node.gap(&keeper), None);

    node.engine.hang();
    keeper.order(Order::Kill);
    assert_eq!(node.ended(&keeper), STOPPED);
    node.engine.resume();
    let left = || node.engine.run("find /sys/fs/cgroup -type d -name 'my_shop_*' 2>&1 || true");
    env.eventually("the replica's cgroups of both versions are removed", || left().is_empty());
}

#[test]
fn keeper_holds_releases_kills_and_seals_original_container() {
    let Some(mut env) = new_env(Product::Docker) else { return };
    let node = Node::start(env.engine(0));
    let workload = WORKLOAD.parse::<Name>().unwrap();
    let both = [node.launch(None, STUBBORN), node.launch(None, STUBBORN)];
    let original = |processes: &[FirstProcess]| replica(FenceSubject::Original(processes.to_vec()));
    let are_untouched = || both.iter().all(|process| is_alive(process.pid) && status(process.pid, "TracerPid") == "0");

    let [first, second] = both.clone();
    let mut too_late = original(&both);
    too_late.deadline.until = MonotonicTime(1);
    let refused = [
        (original(&[first.clone(), FirstProcess { pid: first.pid, ..second.clone() }]), "is not in a cgroup"),
        (original(&[FirstProcess { container: "docker".to_owned(), ..first.clone() }]), "is not a full container id"),
        (original(&[FirstProcess { stop_signal: Some("NONE".to_owned()), ..first.clone() }]), "unknown stop signal"),
        (too_late, ""),
    ];
    for (start, why) in refused {
        let end = node.wait(node.fence.open(start)).unwrap_err();
        assert!(end.failure.clone().unwrap_or_default().contains(why), "{end:?}");
        assert!(are_untouched() && node.fence.originals().is_empty(), "{why}");
    }

    let keeper = node.open(&original(&both));
    assert_eq!((keeper.gate(), node.gap(&keeper)), (None, None));
    assert_ne!(status(second.pid, "TracerPid"), "0");
    assert!(node.wait(node.fence.seal(&workload)).unwrap_err().contains("it is running"));
    node.wait(keeper.detach()).unwrap();
    assert_eq!(node.ended(&keeper), STOPPED);
    assert!(node.wait(node.fence.find()).unwrap().is_empty());
    assert!(are_untouched() && node.fence.originals().is_empty());

    let keeper = node.open(&original(&both));
    node.engine.hang();
    keeper.order(Order::Kill);
    assert_eq!(node.ended(&keeper), STOPPED);
    assert!(!is_alive(first.pid) && !is_alive(second.pid));
    assert!(node.wait(node.fence.seal(&workload)).unwrap_err().contains("has not removed its cgroup"));
    node.engine.resume();
    let group = node.engine.inside(&format!("/sys/fs/cgroup/docker/{}", first.container));
    env.eventually("the engine has removed the cgroup", || !group.exists());
    node.wait(node.fence.find()).unwrap();
    assert!(!group.exists(), "within one boot, a node seals only what the engine has reported as stopped");
    env.eventually("the original is sealed", || node.wait(node.fence.seal(&workload)).is_ok());
    env.eventually("the engine reports the exits", || node.engine.running().is_empty());
    for process in [&first, &second, &first] {
        assert!(node.try_start(&process.container).unwrap_err().contains("frozen"));
    }

    drop(node);
    env.power_off(0);
    env.power_on(0);
    let node = Node::start(env.engine(0));
    assert!(node.wait(node.fence.find()).unwrap().is_empty());
    assert!(node.try_start(&first.container).unwrap_err().contains("frozen"));
    assert_eq!(node.fence.originals(), std::slice::from_ref(&workload));
    // This process blocks in a sealed cgroup, as a start by crun does.
    let seal = format!("/sys/fs/cgroup/docker/{}", second.container);
    let mut waiting = node.engine.command("sh").args(["-c", &format!("echo $$ >{seal}/cgroup.procs")]).spawn().unwrap();
    let events = node.engine.inside(&format!("{seal}/cgroup.events"));
    env.eventually("the process is in the sealed cgroup", || {
        fs::read_to_string(&events).unwrap().contains("populated 1")
    });
    node.wait(node.fence.unseal(&workload)).unwrap();
    env.eventually("the process has resumed", || waiting.try_wait().unwrap().is_some());
    waiting.wait().unwrap();
    assert!(is_alive(node.try_start(&first.container).unwrap().pid) && node.fence.originals().is_empty());
}
