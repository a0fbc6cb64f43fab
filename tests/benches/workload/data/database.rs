//! Benchmarks copies and a move of PostgreSQL under `pgbench`. Clients connect through the workload's port on a third
//! host.

use std::{
    fs,
    process::{Child, Stdio},
    thread::sleep,
    time::Duration,
};

use postroad_test_support::{
    bench::{
        figures::{median, quantile},
        report::{Report, Table},
    },
    data_hosts::DATA,
    process::Process,
};
use serde_json::json;

use super::{COPY_INTERVAL_SECONDS, MB, OWNER, Pair, SETTINGS, number_after};

const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
const AS_USER: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";
const CLIENT: &str = "-h 127.0.0.1 -p 5433 -U postgres";

/// The `pgbench` scale at which the tables take 1 GB, not counting the write-ahead log.
pub(super) const SCALE: usize = 67;
const CLIENTS: usize = 4;
const LOAD_SECONDS: usize = 80;

/// Prints the time of each acknowledged write, and reconnects after a failure.
const PROBE: &str = "import psycopg2, time
while True:
    try:
        connection = psycopg2.connect(host='127.0.0.1', port=5433, user='postgres')
        connection.autocommit = True
        while True:
            connection.cursor().execute('insert into probes default values')
            print(time.time(), flush=True)
            time.sleep(0.02)
    except psycopg2.Error:
        time.sleep(0.02)";

/// Runs PostgreSQL with the tables of `pgbench` at this scale, and waits until the standby has a copy.
pub(super) fn install(pair: &Pair, scale: usize) {
    let log = pair.fleet.hosts().path("postgres.log");
    let server = format!("{PROGRAMS}/postgres -D {DATA} -k '' --log_line_prefix='%n ' 2>>{}", log.display());
    let program = pair.fleet.program("app", &format!("#!/bin/sh\nexec {AS_USER} {server}\n"));
    pair.shell(OWNER, &format!("chown 65534:65534 {DATA}; cd /; {AS_USER} {PROGRAMS}/initdb -U postgres -D {DATA}"));
    let port = "--port 5432 --from ams-1=127.0.0.1:5433 --stop-signal INT";
    pair.cli(&format!("add app --run {program} --data-in {DATA} --on fra-1 {port} {SETTINGS}"));
    let create = format!("{PROGRAMS}/psql {CLIENT} -c 'create table probes ()'");
    pair.fleet.bed.eventually("PostgreSQL responds", || pair.fleet.bed.engine(0).try_run(&create).is_ok());
    pair.shell(0, &format!("{PROGRAMS}/pgbench {CLIENT} --initialize --init-steps dtGvp --scale {scale} postgres"));
    execute(pair, "checkpoint");
    let size = pair.copy_after(|| pair.cli("set app --on par-1 --detach"))["bytes"].as_f64().unwrap() / MB;
    println!("\nPostgreSQL has {size:.0} MB with its write-ahead log.");
}

pub(super) fn execute(pair: &Pair, statement: &str) {
    pair.shell(0, &format!("{PROGRAMS}/psql {CLIENT} -c '{statement}'"));
}

/// Runs `pgbench` until the returned process is dropped.
pub(super) fn endless_load(pair: &Pair, more_flags: &str) -> Process {
    let flags = format!("{CLIENT} --no-vacuum --client {CLIENTS} --time 86400 {more_flags} postgres");
    let mut command = pair.fleet.bed.engine(0).command(format!("{PROGRAMS}/pgbench"));
    Process::start("pgbench", command.args(flags.split_whitespace()), &pair.fleet.hosts().path("pgbench.log")).unwrap()
}

pub(super) fn run(report: &mut Report, divisor: usize, has_pause: bool, has_gap: bool) {
    let pair = Pair::start();
    install(&pair, SCALE / divisor);
    if has_pause {
        pauses(report, &pair, if divisor == 1 { LOAD_SECONDS } else { LOAD_SECONDS / 2 });
    }
    if has_gap {
        gap(report, &pair);
    }
}

/// Starts `pgbench` at full speed. It logs the latency of each transaction to a file with the prefix `log`.
fn load(pair: &Pair, seconds: usize, log: &str) -> Child {
    let flags = format!("{CLIENT} --no-vacuum --client {CLIENTS} --time {seconds} --log --log-prefix {log} postgres");
    let mut command = pair.fleet.bed.engine(0).command(format!("{PROGRAMS}/pgbench"));
    command.args(flags.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn pauses(report: &mut Report, pair: &Pair, seconds: usize) {
    let mut clients = load(pair, seconds, "latencies");
    sleep(Duration::from_secs(3));
    pair.cli(&format!("set app --copy-every {COPY_INTERVAL_SECONDS} --detach"));
    let mut pauses = Vec::new();
    // Ignore the copy that finishes after the load, because it may have paused an idle database.
    loop {
        let pause = pair.copy_after(|| ())["pause_ms"].as_f64().unwrap() / 1e3;
        if clients.try_wait().unwrap().is_some() {
            assert!(!pauses.is_empty(), "no copy finished under load; the next copy paused the workload for {pause} s");
            break;
        }
        pauses.push(pause);
    }
    pair.cli("set app --copy-every 3600 --detach");
    let output = clients.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let failed =
        number_after(&printed, "number of failed transactions:") + printed.matches("error: client").count() as f64;
    assert!(output.status.success() || failed > 0.0, "{printed}");
    let lines = pair.shell(0, "cat latencies.*");
    let latencies = lines.lines().filter_map(|line| line.split(' ').nth(2)?.parse::<f64>().ok());
    let slowest = latencies.fold(0.0, f64::max) / 1e6;
    let rate = number_after(&printed, "tps =");
    let longest = quantile(&pauses, 1.0);
    let mut table = Table::new(["copies", "median pause", "longest pause", "transactions/s", "slowest", "failed"]);
    let [median, most, latency] = [median(&pauses), longest, slowest].map(|seconds| format!("{seconds:.2} s"));
    table.row([pauses.len().to_string(), median, most, format!("{rate:.0}"), latency, failed.to_string()]);
    let json = json!({ "pause_seconds": pauses, "tps": rate, "slowest_seconds": slowest, "failed": failed });
    report.part("pause", &format!("\nCopies under load from {CLIENTS} pgbench clients"), &table, json);
    report.goal("the longest pause", longest, 1.0, " s");
    report.goal("failed requests", failed, 0.0, "");
}

/// Returns the seconds between the last lines in PostgreSQL's log that contain `first` and `second`.
fn between(pair: &Pair, first: &str, second: &str) -> f64 {
    let log = fs::read_to_string(pair.fleet.hosts().path("postgres.log")).unwrap();
    let time = |words: &str| {
        number_after(log.lines().rfind(|line| line.contains(words)).expect("the line should be in the log"), "")
    };
    time(second) - time(first)
}

fn gap(report: &mut Report, pair: &Pair) {
    // Use rsync as an operator would: once while the database is running, and again after it has stopped.
    let mut clients = load(pair, 3600, "unread");
    pair.rsync();
    pair.rsync();
    pair.cli("stop app");
    let rest = pair.rsync().synced;
    clients.wait().unwrap();
    pair.cli("start app");

    let engine = pair.fleet.bed.engine(0);
    let times = pair.fleet.hosts().path("probes");
    let mut command = engine.command("/usr/bin/python3");
    let mut probe = command.args(["-c", PROBE]).stdout(fs::File::create(&times).unwrap()).spawn().unwrap();
    let written = || -> Vec<f64> { fs::read_to_string(&times).unwrap().lines().flat_map(str::parse).collect() };
    let await_progress = || {
        let before = written().len();
        pair.fleet.bed.eventually("writes succeed", || written().len() > before + 10);
    };
    await_progress();
    let mut clients = load(pair, 3600, "unread");
    sleep(Duration::from_secs(5));
    pair.cli("move app par-1");
    await_progress();
    for child in [&mut probe, &mut clients] {
        child.kill().unwrap();
        child.wait().unwrap();
    }
    let written = written();
    let kept =
        number_after(&pair.shell(0, &format!("{PROGRAMS}/psql {CLIENT} -Atc 'select count(*) from probes'")), "");
    assert!(kept >= written.len() as f64, "{} writes were acknowledged, but {kept} were kept", written.len());

    let gap = written.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max);
    let stop = between(pair, "received fast shutdown request", "database system is shut down");
    let start = between(pair, "starting PostgreSQL", "ready to accept connections");
    let added = gap - stop - start;
    let mut table = Table::new(["gap", "database stop", "database start", "Postroad's part", "rsync after the stop"]);
    table.row([gap, stop, start, added, rest].map(|seconds| format!("{seconds:.2} s")));
    let json = json!({ "gap_seconds": gap, "stop_seconds": stop, "start_seconds": start, "rsync_seconds": rest });
    report.part("gap", "\nA move under pgbench: the longest time without an acknowledged write", &table, json);
    report.goal("the gap, excluding the database's stop and start time", added, 10.0, " s");
}
