//! Tests commands in replicas: in a project, with PostgreSQL's tools and slow readers, over every route, and with old
//! releases.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    process::Command,
    thread,
    time::Duration,
};

use postroad_test_support::{
    containers::{PASSWORD, SITES},
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::Hosts,
    programs,
    releases::{NO_CONSOLE, Release, hosts_of, switch},
    streams::{Processes, Streams, Terminal},
};
use rustix::process::{Signal, geteuid, kill_process};
use serde_json::{Value, json};

fn runs_workloads(hosts: &Hosts, host: usize) {
    hosts.configure(host, &format!("{NO_CONSOLE}[workload]\nrun = \"on\"\n"));
}

/// The peak memory usage of a host's worker, in KiB.
fn peak(hosts: &Hosts, host: usize) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", hosts.worker(host).as_raw_nonzero())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn exec_supports_psql_and_gigabyte_dump() {
    let Some(found) = programs::find(&["initdb", "postgres", "psql", "pg_dump", "setpriv"]) else { return };
    let mut hosts = hosts_of(Release::This, 2);
    runs_workloads(&hosts, 1);
    hosts.init_cluster();
    hosts.join_as(1, "db-1", "node");
    let directory = tempfile::tempdir().unwrap();
    let cluster = Processes(hosts);
    let place = directory.path().display();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let user = if geteuid().is_root() { 65_534 } else { geteuid().as_raw() };
    let mut init = Command::new(&found[4]);
    init.arg(format!("--reuid={user}")).arg(&found[0]).args(["-N", "-U", "shop", &format!("{place}/data")]);
    assert!(init.current_dir("/").output().unwrap().status.success());
    let run = format!("{} -D {place}/data -k {place} -c listen_addresses=", found[1].display());
    let variables = format!("--env PGHOST={place} --env PGUSER=shop --env PGDATABASE=postgres");
    cluster.add("db", &run, &format!("--on db-1 --mode available --user {user} {variables}"));
    let streams = Streams { hosts: &cluster.0, from: 0, line: "exec db" };
    let hosts = &cluster.0;
    hosts.until(0, "workload exec db -- psql -l", |data| data["exit_code"] == 0);

    let mut psql = Terminal::start(streams.command("-it", &["psql"]));
    psql.shows("postgres=# ");
    psql.types("select pg_sleep(600);\r");
    let asleep = "psql -Atc \"select count(*) from pg_stat_activity where wait_event = 'PgSleep'\"";
    assert!((0..200).any(|_| streams.output_of("", asleep) == "1\n"));
    psql.types("\x03");
    psql.shows("canceling statement");
    psql.shows("postgres=# ");
    psql.types("create table big as select repeat(lpad(n::text, 8, '0'), 131072) from generate_series(1, 1024) n;\r");
    psql.shows("SELECT 1024");
    psql.shows("postgres=# ");
    psql.types("\x04");
    psql.ends_with(0);

    let before = [peak(hosts, 0), peak(hosts, 1)];
    let mut dump = streams.command("-i", &["pg_dump"]).spawn().unwrap();
    // Any component that buffers without a limit would do so during this pause.
    thread::sleep(Duration::from_secs(5));
    let lines = BufReader::new(dump.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut rows = 0;
    for row in lines.filter(|line| line.starts_with('0')) {
        rows += 1;
        assert!(row == format!("{rows:08}").repeat(131_072), "row {rows} is altered");
    }
    assert_eq!((rows, dump.wait().unwrap().code()), (1_024, Some(0)));
    let grown = [0, 1].map(|host| peak(hosts, host) - before[host]);
    println!("the workers grew by {grown:?} KiB");
    assert!(grown.iter().all(|grown| *grown < 32 << 10), "{grown:?} KiB");
}

#[test]
fn exec_runs_in_project_service_and_logs_are_filtered() {
    let Some(mut env) = compose_tool().and_then(|_| EngineEnv::fleet()) else { return };
    let site = SITES[2];
    env.engine(1).load(&Image::web("web:1", "one"));
    site.run_original(&env);
    site.cli(&env, "adopt", "--on fra-1 --service web --prove-after 1 --failover normal --yes").done();

    let streams = Streams { hosts: &env.hosts, from: 0, line: "exec shop --service cache" };
    streams.behave_as_with_docker();

    let one_off = Streams { line: "run shop --service web", ..streams };
    assert_eq!(
        one_off.output_of("", "test -e /www/epoch || echo $PASSWORD"),
        format!("{PASSWORD}\n"),
        "the command should run in a new container"
    );
    one_off.behave_as_with_docker();

    streams.output_of("-i", "echo one >/proc/1/fd/1");
    Streams { line: "exec shop", ..streams }.output_of("-i", "seq 20000 | sed 's/^/request /' >/proc/1/fd/1");
    let lines = |data: &Value| data["logs"][0]["lines"].clone();
    env.hosts.until(0, "workload logs shop --lines 1", |data| lines(data) == json!(["web | request 20000"]));
    let quiet = env.hosts.until(0, "workload logs shop --service cache --since 1h", |data| lines(data) != json!([]));
    assert_eq!(lines(&quiet), json!(["cache | one"]));
    site.cli(&env, "logs", "--service db").failed(2, "USAGE");

    // On its own, the engine would let the command run forever.
    let (terminal, mark) = streams.start_in_terminal("-t");
    kill_process(env.hosts.worker(1), Signal::KILL).unwrap();
    mark.ends();
    terminal.ends_with(4);

    let (child, _) = streams.start_ignoring_signals("-i");
    env.engine(1).kill();
    assert_eq!(
        child.wait_with_output().unwrap().status.code(),
        Some(1),
        "losing the engine should be an error, not EOF"
    );
    env.power_off(1);
}

#[test]
fn slow_reader_gets_complete_output_of_container_command() {
    let Some(mut env) = EngineEnv::new(1) else { return };
    env.start_fleet();
    env.load(&Image::web("web:1", "one"));
    env.hosts.until(0, "workload add web --image web:1 --on ams-1 --mode available --prove-after 1", |_| true);
    let streams = Streams { hosts: &env.hosts, from: 0, line: "exec web" };
    // One of these commands exits while its last bytes are still in the pipes to the engine.
    let sizes = (8..36).map(|tenths| tenths * 100_000);
    let start = |size: usize| (size, streams.shell("-i", &format!("head -c {size} /dev/zero")).spawn().unwrap());
    let running: Vec<_> = sizes.map(start).collect();
    thread::sleep(Duration::from_secs(20));
    for (size, child) in running {
        let output = child.wait_with_output().unwrap();
        let found = (output.status.code(), output.stdout.len());
        assert_eq!(found, (Some(0), size), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn every_control_node_reaches_every_replica() {
    let mut hosts = hosts_of(Release::This, 4);
    (2..4).for_each(|host| runs_workloads(&hosts, host));
    hosts.init_cluster();
    for (host, name) in [(1, "fra-1"), (2, "par-1")] {
        hosts.join_control(host, name);
        hosts.promote(host, name).done();
    }
    hosts.join_as(3, "web-1", "node");
    let cluster = Processes(hosts);
    cluster.add("app", "/bin/sleep 600", "--on par-1 --on web-1 --replicas 2");
    // A node is connected to two control nodes, so the third has to forward through one of them.
    for from in 0..3 {
        for line in ["exec app --on par-1", "exec app --on web-1"] {
            Streams { hosts: &cluster.0, from, line }.pass_bytes();
        }
    }
}

#[test]
fn older_node_or_keeper_rejects_exec_clearly_and_logs_stay_readable() {
    let mut hosts = hosts_of(Release::Third, 2);
    runs_workloads(&hosts, 1);
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    let mut cluster = Processes(hosts);
    cluster.add("app", "/bin/sh -c 'echo hello; exec sleep 600'", "--on web-1 --mode available");
    let hosts = &mut cluster.0;
    let refuses = |hosts: &Hosts, flags: &str, code: &str| {
        let cli = || hosts.cli(0, &format!("workload exec app {flags} -- true"));
        // The node first has to reconnect and report again.
        let output = (0..200).map(|_| (thread::sleep(Duration::from_millis(100)), cli()).1);
        let output = output.take_while(|output| output.exit != 0).find(|output| output.json["error"]["code"] == code);
        output.unwrap_or_else(cli).json["error"]["message"].to_string()
    };
    let reads_output = |hosts: &Hosts| {
        hosts.until(0, "workload logs app", |data| data["logs"][0]["lines"][0] == "hello");
        let since = hosts.cli(0, "workload logs app --since 1h");
        assert!(since.json["warnings"].to_string().contains("without timestamps"), "{}", since.text);
    };
    hosts.programs[0] = Release::This.program();
    assert!(refuses(hosts, "-i", "NODE_TOO_OLD").contains("older release than this command"));

    switch(hosts, 0, Release::This);
    for flags in ["-i", ""] {
        let message = refuses(hosts, flags, "NODE_TOO_OLD");
        assert!(message.contains("runs an older release") && !message.contains("than this command"), "{message}");
    }
    reads_output(hosts);

    switch(hosts, 1, Release::This);
    assert!(refuses(hosts, "-i", "EXEC_FAILED").contains("must be restarted first"));
    reads_output(hosts);
    hosts.cli(0, "workload restart app").done();
    hosts.until(0, "workload exec app -i -- true", |_| true);
}
