//! Tests the two processes of a node: a worker that crashes, hangs or is stopped, and every way in which a reload can
//! fail.

use std::{
    fs,
    io::{ErrorKind, Read as _},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::{fs::symlink, net::UnixListener},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use postroad_test_support::{
    archives::program_of,
    echo::{self, open},
    hosts::Hosts,
    paths,
    ports::free_address,
    wait::eventually,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const AMS: usize = 0;
const WEB: usize = 1;

/// The maximum private memory of a supervisor.
const OWN_KIBIBYTES_MAX: u64 = 1_464;

/// Adds a link from `web-1` to an echo server on `ams-1`, and returns its listen address.
fn linked(hosts: &mut Hosts) -> SocketAddr {
    hosts.init_cluster();
    hosts.join_as(WEB, "web-1", "node");
    let listen = free_address();
    let target = echo::serve(TcpListener::bind("127.0.0.1:0").unwrap());
    hosts.cli(AMS, &format!("link add db --from web-1={listen} --to ams-1={target}")).done();
    listen
}

/// Waits until the supervisor's report satisfies `wanted`, and returns it. The configuration is not read, because it
/// may be invalid.
#[track_caller]
fn process(hosts: &Hosts, host: usize, wanted: impl Fn(&Value) -> bool) -> Value {
    let line = format!("--node {} status", hosts.path(&format!("data-{host}/api.sock")).display());
    hosts.until(host, &line, |status| wanted(&status["process"]))["process"].clone()
}

fn last_reload(process: &Value) -> &Value {
    process["reloads"].as_array().and_then(|reloads| reloads.last()).unwrap_or(&Value::Null)
}

fn status_line(pid: Pid, name: &str) -> String {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    line.unwrap_or_default().to_owned()
}

/// Returns the private memory of a process. It excludes the tables that the loader fills in, whose size depends on how
/// the binary was built.
fn own_kibibytes(pid: Pid) -> u64 {
    let mut is_writable = false;
    let mut sum = 0;
    for line in fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap().lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Anonymous:", size, _] if is_writable => sum += size.parse::<u64>().unwrap(),
            [range, rights, ..] if range.contains('-') => is_writable = rights.contains('w'),
            _ => {}
        }
    }
    sum
}

// Covers requirement RP-54, together with `a_worker_that_hangs_is_replaced`,
// `relay_restart_moves_nothing_and_lost_node_is_unrouted_until_it_returns`,
// `status_reports_dead_node_and_its_link_with_time_since_last_contact` and `consecutive_dial_failures_back_off`.
#[test]
fn crashed_or_stopped_worker_restarts_with_same_sockets_and_configuration() {
    let mut hosts = Hosts::new(2);
    hosts.configure(WEB, "");
    let listen = linked(&mut hosts);
    let before = open(listen);
    let supervisor = hosts.supervisor(WEB);
    let first = hosts.worker(WEB);
    let own = own_kibibytes(supervisor);
    assert!((1..=OWN_KIBIBYTES_MAX).contains(&own), "{own} KiB");
    assert_eq!(status_line(supervisor, "Threads:"), "1");

    // While there is no worker, clients wait and the directory stays locked.
    kill_process(supervisor, Signal::STOP).unwrap();
    eventually("the supervisor is paused", || status_line(supervisor, "State:") == "T");
    kill_process(first, Signal::KILL).unwrap();
    eventually("the worker is dead", || status_line(first, "State:") == "Z" && status_line(first, "Threads:") == "1");
    assert!(!echo::works(&before));
    let waiting = TcpStream::connect(listen).unwrap();
    assert!(hosts.cli(WEB, "node").failed(3, "DATA_IN_USE").contains(&format!("process {supervisor}")));
    hosts.configure(WEB, "[half edited");
    kill_process(supervisor, Signal::CONT).unwrap();
    assert!(echo::works(&waiting), "{}", hosts.log(WEB));
    let report = process(&hosts, WEB, |process| process["restarts"] == 1);
    assert_eq!(report["last_exit"]["reason"], "the worker was killed by SIGKILL");
    hosts.configure(WEB, "");
    let text = String::from_utf8(hosts.command(WEB, &["status", "--verbose"]).output().unwrap().stdout).unwrap();
    assert!(text.contains("1 restart; the last was") && text.contains(&format!("supervisor {supervisor}")), "{text}");

    let began = Instant::now();
    kill_process(hosts.worker(WEB), Signal::TERM).unwrap();
    let report = process(&hosts, WEB, |process| process["restarts"] == 2);
    assert_eq!(report["last_exit"]["reason"], "the worker was stopped by a signal");
    assert!(began.elapsed() >= Duration::from_secs(2));
    open(listen);

    // Even a suspended worker exits when its supervisor dies, and the next start waits for that worker to exit.
    let last = hosts.worker(WEB);
    kill_process(last, Signal::STOP).unwrap();
    kill_process(supervisor, Signal::KILL).unwrap();
    hosts.nodes[WEB].take().unwrap().wait().unwrap();
    hosts.start(WEB);
    assert!(matches!(&*status_line(last, "State:"), "" | "Z"));
    open(listen);

    // A terminal or systemd signals both processes. That counts as one request to stop, not two.
    let supervisor = hosts.supervisor(WEB);
    let worker = hosts.worker(WEB);
    kill_process(worker, Signal::STOP).unwrap();
    eventually("the worker is paused", || status_line(worker, "State:") == "T");
    for (pid, signal) in [(supervisor, Signal::INT), (worker, Signal::INT), (worker, Signal::CONT)] {
        kill_process(pid, signal).unwrap();
    }
    assert_eq!(hosts.nodes[WEB].take().unwrap().wait().unwrap().code(), Some(0), "{}", hosts.log(WEB));
    assert!(!hosts.path("data-1/api.sock").exists());
}

#[test]
fn commands_report_why_workers_repeatedly_fail_to_start() {
    let mut hosts = Hosts::new(1);
    hosts.init_cluster();
    let store = hosts.path("data-0/node.redb");
    let aside = hosts.path("node.redb");
    fs::rename(&store, &aside).unwrap();
    fs::write(&store, "not a database").unwrap();
    fs::set_permissions(&store, fs::metadata(&aside).unwrap().permissions()).unwrap();
    kill_process(hosts.worker(AMS), Signal::KILL).unwrap();
    eventually("a worker has failed", || hosts.log(AMS).contains("because node.redb"));

    for line in ["status", "node reload"] {
        let output = hosts.cli(AMS, line).failed(1, "NODE_FAILED");
        assert!(output.contains("node.redb"), "{line}: {output}");
    }
    // A command from another machine must prefer any other host over this one.
    let connect = hosts.command(AMS, &["connect"]).stdin(Stdio::null()).output().unwrap();
    let greeting = String::from_utf8(connect.stdout).unwrap();
    assert!(greeting.contains(r#""contact":"silent""#), "{greeting}");

    fs::rename(&aside, &store).unwrap();
    process(&hosts, AMS, |process| process["last_exit"]["reason"].to_string().contains("node.redb"));
}

#[test]
fn a_worker_that_hangs_is_replaced() {
    let mut hosts = Hosts::new(1);
    hosts.init_cluster();
    assert_eq!(hosts.signal(AMS, Signal::TERM), Some(0));
    let mut command = hosts.command(AMS, &["node"]);
    command.env("WATCHDOG_USEC", "2000000");
    hosts.run(AMS, command);
    let hung = process(&hosts, AMS, |_| true)["worker"].as_i64().unwrap();
    // On an overloaded machine, the worker may already have been considered hung.
    let _ = kill_process(Pid::from_raw(hung as i32).unwrap(), Signal::STOP);
    let report = process(&hosts, AMS, |process| process["worker"] != hung);
    assert!(report["last_exit"]["reason"].to_string().contains("did not respond for 2"), "{report}");
}

#[test]
fn failed_reload_keeps_binary_configuration_and_connections() {
    let mut hosts = Hosts::new(2);
    let installed = hosts.path("postroad");
    let newer = program_of("0.6.1");
    let install = |program: &Path| {
        let _ = fs::remove_file(&installed);
        symlink(program, &installed).unwrap();
    };
    install(Path::new(paths::program()));
    hosts.programs[WEB].clone_from(&installed);
    hosts.configure(WEB, "");
    let listen = linked(&mut hosts);
    hosts.programs[WEB] = paths::program().into();
    let flow = open(listen);
    let supervisor = hosts.supervisor(WEB);
    let first = process(&hosts, WEB, |_| true);
    let runs = |program: &Path| {
        let program = program.canonicalize().unwrap();
        eventually("the supervisor runs the same binary as its worker", || {
            fs::read_link(format!("/proc/{supervisor}/exe")).is_ok_and(|found| found == program)
        });
    };

    // The check fails, and the worker keeps running.
    for (program, config, expected) in [
        (Path::new("/bin/false"), "", "/postroad exited with status 1 during its check"),
        (&hosts.path("passphrase"), "", "Permission denied"),
        (&hosts.path("absent"), "", "No such file"),
        (&newer, "[alert]\ncommand = \"/absent\"\n", "program not found"),
    ] {
        install(program);
        hosts.configure(WEB, config);
        let output = hosts.cli(WEB, "node reload").failed(3, "RELOAD_REFUSED");
        assert!(output.contains(expected), "{expected}: {output}");
        assert_eq!(output.contains("config check"), !config.is_empty(), "{output}");
    }
    let through_socket = format!("--node {} node reload", hosts.path("data-1/api.sock").display());
    hosts.configure(WEB, "[log]\nlevel = \"verbose\"\n");
    let output = hosts.cli(WEB, &through_socket).failed(3, "RELOAD_REFUSED");
    assert!(output.contains("verbose") && !output.contains(['·', '^']), "{output}");
    hosts.configure(WEB, "");

    // The other end does not respond, so the current worker keeps running.
    let peer = hosts.worker(AMS);
    kill_process(peer, Signal::STOP).unwrap();
    eventually("the peer is paused", || status_line(peer, "State:") == "T");
    hosts.cli(WEB, "node reload").failed(1, "RELOAD_DEFERRED");
    kill_process(peer, Signal::CONT).unwrap();
    assert!(echo::works(&flow), "{}", hosts.log(WEB));
    assert_eq!(process(&hosts, WEB, |_| true)["worker"], first["worker"]);

    // The new worker fails after it has taken over the connection.
    let _busy = UnixListener::bind(hosts.path("busy.sock")).unwrap();
    hosts.configure(WEB, &format!("[api]\nsocket = \"{}\"\n", hosts.path("busy.sock").display()));
    let output = hosts.cli(WEB, &through_socket).failed(1, "RELOAD_ROLLED_BACK");
    assert!(output.contains("another process is listening"), "{output}");
    assert!(echo::works(&flow), "{}", hosts.log(WEB));
    assert_eq!(process(&hosts, WEB, |_| true)["release"], first["release"]);

    hosts.configure(WEB, "");
    let done = hosts.cli(WEB, "node reload").done();
    assert_eq!((&done["release"], &done["kept"], &done["reset"]), (&"0.6.1".into(), &1.into(), &0.into()), "{done}");
    assert!(echo::works(&flow), "{}", hosts.log(WEB));
    runs(&newer);
    eventually("the new binary has set its process name", || status_line(supervisor, "Name:") == "postroad");

    // One crash may be a fluke. After three, the previous binary is restored, even though it is no longer at its path.
    for _ in 0..3 {
        let report = process(&hosts, WEB, |_| true);
        assert_eq!(report["release"], "0.6.1");
        kill_process(hosts.worker(WEB), Signal::KILL).unwrap();
        process(&hosts, WEB, |process| process["worker"] != report["worker"]);
    }
    let report = process(&hosts, WEB, |_| true);
    assert_eq!((&report["release"], &last_reload(&report)["outcome"]), (&first["release"], &"rolled_back".into()));
    runs(Path::new(paths::program()));
    let flow = open(listen);

    // With `--force`, a connection whose other end does not respond is reset instead.
    install(Path::new(paths::program()));
    kill_process(peer, Signal::STOP).unwrap();
    eventually("the peer is paused", || status_line(peer, "State:") == "T");
    let forced = hosts.cli(WEB, "node reload --force");
    kill_process(peer, Signal::CONT).unwrap();
    let forced = forced.done();
    assert_eq!((&forced["kept"], &forced["reset"]), (&0.into(), &1.into()), "{forced}");
    assert_eq!((&flow).read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    open(listen);
    assert_eq!(hosts.signal(WEB, Signal::TERM), Some(0));
}
