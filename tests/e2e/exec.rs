//! Tests running commands in replicas and reading the output of replicas, from a control node for a replica on another
//! node.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    process::Stdio,
};

use postroad_test_support::{
    hosts::Hosts,
    programs,
    servers::until,
    streams::{Processes, Streams},
};
use rustix::process::{Signal, geteuid};
use serde_json::{Value, json};

const NAMES: [&str; 2] = ["ams-1", "fra-1"];

/// Starts a control node and a second node, both of which run workloads.
fn two_hosts() -> Processes {
    let mut hosts = Hosts::new(2);
    (0..2).for_each(|host| hosts.configure(host, "[workload]\nrun = \"on\"\n"));
    hosts.init_cluster();
    hosts.cli(1, &Hosts::join(&hosts.token("node"), NAMES[1])).done();
    hosts.start(1);
    Processes(hosts)
}

#[test]
fn exec_runs_command_in_context_of_process_replica() {
    let mut cluster = two_hosts();
    let hosts = &cluster.0;
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(hosts.path("value"), "hush").unwrap();
    hosts.cli(0, &format!("secret set key --file {}", hosts.path("value").display())).done();
    let user = if geteuid().is_root() { 65_534 } else { geteuid().as_raw() };
    let workdir = directory.path().display();
    let flags =
        format!("--on fra-1 --mode available --user {user} --workdir {workdir} --env COLOUR=red --secret-env KEY=key");
    cluster.add("app", "/bin/sleep 600", &flags);

    let streams = Streams { hosts, from: 0, line: "exec app" };
    let script = "echo $(id -u) $PWD $COLOUR $KEY $(cat /dev/stdin); cmp /proc/1/cgroup /proc/self/cgroup >/dev/stderr";
    for flags in ["", "-i"] {
        assert_eq!(streams.output_of(flags, script), format!("{user} {workdir} red hush\n"));
    }
    streams.behave_as_with_docker();
    assert!(hosts.cli(0, "audit").done().to_string().contains("`no-such-program` is run in workload app on fra-1"));
    let one_off = Streams { line: "run app", ..streams };
    assert_eq!(one_off.output_of("", "echo $(id -u) $PWD $COLOUR $KEY"), format!("{user} {workdir} red hush\n"));
    one_off.behave_as_with_docker();
    assert_eq!(one_off.shell("", "exit 77").output().unwrap().status.code(), Some(77));
    hosts.cli(0, "workload run app").failed(2, "USAGE");
    hosts.cli(1, "workload exec app -i -- true").failed(3, "NOT_CONTROL");
    hosts.cli(0, "workload exec app -i --service db -- true").failed(2, "USAGE");
    hosts.cli(0, "workload exec app -i --timeout 9 -- true").failed(2, "USAGE");
    assert!(hosts.cli(0, "workload exec app -i -- nothing").failed(1, "EXEC_FAILED").contains("could not run nothing"));

    // Without `-i` and `-t`, the command behaves as it does for containers.
    let failed = hosts.cli(0, "workload exec app -- head -c 99999 /dev/zero /absent");
    let data = &failed.json["data"];
    assert_eq!((failed.exit, &data["exit_code"], &data["is_cut"]), (1, &json!(1), &json!(true)), "{}", data["stderr"]);
    assert_eq!(hosts.cli(0, "workload exec app --timeout 1 -- sleep 600").exit, 5);
    assert_eq!(
        streams.output_of("", "sleep 600 & echo left"),
        "left\n",
        "exec should not wait for background processes"
    );

    let (child, mark) = streams.start_ignoring_signals("-i");
    cluster.0.signal(1, Signal::KILL);
    mark.ends();
    let cut = child.wait_with_output().unwrap();
    assert_eq!(cut.status.code(), Some(4), "{cut:?}");
    assert!(String::from_utf8_lossy(&cut.stderr).contains("the output is incomplete"), "{cut:?}");

    cluster.0.start(1);
    let hosts = &cluster.0;
    hosts.until(0, "workload exec app -i -- true", |_| true);
    let (terminal, mark) = Streams { hosts, from: 0, line: "exec app" }.start_in_terminal("-t");
    hosts.cli(0, "workload stop app").done();
    mark.ends();
    terminal.ends_with(137);
}

#[test]
fn redirected_output_is_complete_and_unchanged_without_flags() {
    let cluster = two_hosts();
    cluster.add("app", "/bin/sleep 600", "--on fra-1 --mode available");
    let streams = Streams { hosts: &cluster.0, from: 0, line: "exec app" };
    let dump: Vec<u8> = (0..=u8::MAX).cycle().take(1 << 20).collect();
    let path = cluster.0.path("dump");
    fs::write(&path, &dump).unwrap();
    let copied = streams.shell("", &format!("cat {}; echo note >&2", path.display())).output().unwrap();
    assert_eq!((copied.status.code(), &*String::from_utf8_lossy(&copied.stderr)), (Some(0), "note\n"));
    assert!(copied.stdout == dump, "{} of {} bytes", copied.stdout.len(), dump.len());

    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    assert_eq!(streams.shell("", "echo dump").stdout(full).output().unwrap().status.code(), Some(1));
    assert_eq!(streams.shell("", "exit 7").output().unwrap().status.code(), Some(1));
    assert_eq!(streams.shell("--timeout 1", "sleep 600").output().unwrap().status.code(), Some(5));

    for flags in ["", "-t"] {
        let output = streams.shell(flags, "echo ran").stdin(fs::File::open(&path).unwrap()).output().unwrap();
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(2), &b""[..]), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("Add -i"), "{output:?}");
    }
}

/// A script that writes a mix of long and short lines, each in its own packet. It creates a file once its output is
/// blocked or closed.
const CHATTY: &str = r"
import os, select, signal, sys, time
signal.signal(signal.SIGHUP, signal.SIG_IGN)
is_held = False
try:
    for length in [450, 5, 5, 5] * 4000:
        if not is_held:
            time.sleep(0.001)
            if is_held := not select.select([], [1], [], 1)[1]:
                open(sys.argv[1], 'w').close()
        os.write(1, b'x' * length)
finally:
    open(sys.argv[1], 'w').close()
";

#[test]
fn paused_reader_applies_backpressure_to_command_output() {
    if programs::find(&["python3"]).is_none() {
        return;
    }
    let cluster = two_hosts();
    cluster.add("app", "/bin/sleep 600", "--on fra-1 --mode available");
    let held = cluster.0.path("held");
    let streams = Streams { hosts: &cluster.0, from: 0, line: "exec app" };
    let child = streams.command("-i", &["python3", "-c", CHATTY, held.to_str().unwrap()]).spawn().unwrap();
    until("the output buffer is full", || held.exists().then_some(()));
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.stdout.len(), 465 * 4_000);
}

#[test]
fn the_output_of_all_replicas_is_merged_by_time() {
    let cluster = two_hosts();
    let hosts = &cluster.0;
    fs::write(hosts.path("data-1/workloads/app.log"), "of an earlier release\n").unwrap();
    cluster.add("app", "/bin/sleep 600", "--on ams-1 --on fra-1 --replicas 2");
    let write = |host: usize, text: &str| {
        let streams = Streams { hosts, from: 0, line: "exec app" };
        streams.output_of(&format!("--on {}", NAMES[host]), &format!("echo {text} >/proc/$(pgrep -x sleep)/fd/1"));
        let is_there = |data: &Value| data["logs"][0]["lines"] == json!([text]) && data["logs"][0]["times"][0].is_u64();
        let line = format!("workload logs app --on {} --lines 1", NAMES[host]);
        hosts.until(0, &line, is_there)["logs"][0]["times"][0].as_u64().unwrap()
    };
    let times = [write(1, "one"), write(0, "two"), write(1, "three"), write(0, "four")];
    let logs = |flags: &[&str]| hosts.command(0, &[&["workload", "logs", "app"], flags].concat());
    let text = |flags: &[&str]| {
        let output = logs(flags).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let all = "fra-1: one\nams-1: two\nfra-1: three\nams-1: four\n";
    assert_eq!(text(&[]), format!("fra-1: of an earlier release\n{all}"));
    let third = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(times[2]) * 1_000_000).unwrap();
    let third = third.format(&time::format_description::well_known::Rfc3339).unwrap();
    assert_eq!(text(&["--since", &third]), "fra-1: three\nams-1: four\n");
    assert!(text(&["--since", "1h"]).starts_with(&format!("{all}warning: --since skipped lines")));
    hosts.cli(0, "workload logs app --service web").failed(2, "USAGE");

    let mut following = logs(&["--follow", "--lines", "1"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(following.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut found: Vec<String> = lines.by_ref().take(2).collect();
    write(1, "five");
    write(0, "six");
    found.extend(lines.take(2));
    following.kill().unwrap();
    following.wait().unwrap();
    assert_eq!(found, ["fra-1: three", "ams-1: four", "fra-1: five", "ams-1: six"]);
}
