//! Tests that real `psql` sessions survive reloads of the database balancer, with and without a cluster.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::fs::PermissionsExt as _,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
};

use postroad_test_support::{
    balancer::Balancer,
    hosts::{Hosts, WAIT_TIMEOUT},
    ports::free_port,
    postgres::PostgresCluster,
    servers::{APPLICATION_PASSWORD, MONITOR_PASSWORD, until},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// A running `psql`. It does not reconnect, because its input is not a terminal.
struct Psql {
    process: Child,
    lines: Receiver<String>,
}

impl Psql {
    fn open(port: u16) -> Self {
        let to = format!("host=127.0.0.1 port={port} user=application dbname=shop");
        let mut command = Command::new("/usr/bin/psql");
        command.env_clear().env("PGPASSWORD", APPLICATION_PASSWORD).args(["-X", "-A", "-t", "-d", &to]);
        let (output, writer) = std::io::pipe().unwrap();
        let process = command.stdin(Stdio::piped()).stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
        let (sender, lines) = channel();
        thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { process, lines }
    }

    fn send(&mut self, statement: &str) {
        // If it has exited, its next line of output shows why.
        let _ = writeln!(self.process.stdin.as_mut().unwrap(), "{statement};");
    }

    #[track_caller]
    fn line(&self) -> String {
        self.lines.recv_timeout(WAIT_TIMEOUT).expect("psql should print a line")
    }

    #[track_caller]
    fn ask(&mut self, statement: &str) -> String {
        self.send(statement);
        self.line()
    }
}

impl Drop for Psql {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Probe settings that are lenient enough that a busy machine does not cause a node to be excluded.
fn monitor() -> String {
    format!(
        "user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\nperiod_ms = 300\ntimeout_ms = 10000\nunhealthy_after = 50\n"
    )
}

/// A balancer in front of a primary and its standby.
struct Balanced<'a> {
    cluster: &'a PostgresCluster,
    rw: u16,
    ro: u16,
    status: &'a dyn Fn() -> Value,
    reload: &'a dyn Fn(),
}

impl Balanced<'_> {
    fn check(&self) {
        let nodes = || (self.status)()["nodes"].clone();
        until("traffic is routed to both nodes", || {
            ((self.status)()["primary"] == "db-1" && nodes()[1]["reads"] == true).then_some(())
        });
        let mut writer = Psql::open(self.rw);
        let mut reader = Psql::open(self.ro);
        assert_eq!(writer.ask("CREATE TABLE orders (id int)"), "CREATE TABLE");
        assert_eq!(writer.ask("BEGIN"), "BEGIN");
        assert_eq!(writer.ask("INSERT INTO orders VALUES (1)"), "INSERT 0 1");
        let transaction = "SELECT pg_backend_pid(), txid_current()";
        let before = writer.ask(transaction);
        assert_eq!(reader.ask("SELECT current_setting('tests.node')"), "db-2");
        reader.send("SELECT pg_sleep(600)");
        let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        until("the standby runs the query", || (self.cluster.ask(1, sleeping) == "1").then_some(()));

        for _ in 0..2 {
            (self.reload)();
            assert_eq!(Psql::open(self.rw).ask("SELECT count(*) FROM orders"), "0", "a new client should be served");
            assert_eq!(writer.ask(transaction), before);
        }
        assert_eq!(writer.ask("COMMIT"), "COMMIT");
        assert_eq!(Psql::open(self.rw).ask("SELECT count(*) FROM orders"), "1");
        until("the connections are counted", || (nodes()[0]["rw"] == 1 && nodes()[1]["ro"] == 1).then_some(()));

        // The cancel request uses a key from before the reloads.
        kill_process(Pid::from_child(&reader.process), Signal::INT).unwrap();
        while !reader.line().contains("canceling statement due to user request") {}

        // The old primary keeps running and accepts writes, so only the balancer can close the session.
        self.cluster.promote(1);
        until("the session is closed", || {
            ((self.status)()["primary"] == "db-2" && nodes()[0]["rw"] == 0).then_some(())
        });
        let output = writer.ask("INSERT INTO orders VALUES (2)");
        assert!(output.contains("server closed the connection") || output.contains("reset by peer"), "{output}");
        assert_eq!(Psql::open(self.rw).ask("SELECT current_setting('tests.node')"), "db-2");
    }
}

/// Triggers a handover of a standalone balancer, and waits until its new worker responds.
fn hand_over(balancer: &Balancer) {
    let taken_over = || balancer.log().matches("took over the balancer from the previous worker").count();
    let before = taken_over();
    kill_process(Pid::from_raw(balancer.supervisor().cast_signed()).unwrap(), Signal::USR2).unwrap();
    until("a new worker is running", || (taken_over() > before).then_some(()));
    balancer.status();
}

#[test]
fn transaction_survives_reloads_of_standalone_balancer() {
    let Some(cluster) = PostgresCluster::start(1, false) else { return };
    let nodes = format!("db-1 = \"{}\"\ndb-2 = \"{}\"\n", cluster.address(0), cluster.address(1));
    let balancer = Balancer::start("engine = \"postgres\"", &nodes, &monitor(), "max_lag_seconds = 0");
    let status = &|| balancer.status();
    let reload = &|| hand_over(&balancer);
    Balanced { cluster: &cluster, rw: balancer.rw, ro: balancer.ro, status, reload }.check();
}

// The primary is behind a link on the same node, so a session is both a flow and a balancer connection.
#[test]
fn transaction_survives_reloads_of_node_with_database_behind_link() {
    let Some(cluster) = PostgresCluster::start(1, false) else { return };
    let mut hosts = Hosts::new(2);
    let [rw, ro, admin, link] = [(); 4].map(|()| free_port());
    let ports = format!("rw = \"127.0.0.1:{rw}\"\nro = \"127.0.0.1:{ro}\"\nadmin = \"127.0.0.1:{admin}\"");
    let file =
        format!("[proxy]\n{ports}\nengine = \"postgres\"\n[monitor]\n{}[routing]\nmax_lag_seconds = 0\n", monitor());
    fs::write(hosts.path("orders.toml"), file).unwrap();
    fs::set_permissions(hosts.path("orders.toml"), fs::Permissions::from_mode(0o600)).unwrap();
    hosts.configure(1, "[balancers]\norders = \"orders.toml\"\n");
    hosts.init_cluster();
    hosts.join_as(1, "web-1", "node");
    hosts.cli(0, &format!("link add primary --from web-1=127.0.0.1:{link} --to ams-1={}", cluster.address(0))).done();
    let databases = format!("--to db-1=127.0.0.1:{link} --to db-2={}", cluster.address(1));
    hosts.cli(0, &format!("balancer add orders {databases} --on web-1")).done();
    let status = &|| hosts.until(1, &format!("balancer status --admin 127.0.0.1:{admin}"), |_| true);
    let reload = &|| _ = hosts.cli(1, "node reload").done();
    Balanced { cluster: &cluster, rw, ro, status, reload }.check();
}
