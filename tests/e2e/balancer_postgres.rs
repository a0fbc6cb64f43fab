//! Tests the database balancer with real PostgreSQL 15: a primary and two streaming standbys, with psql as the client.

use std::{
    fs,
    process::{Command, Output, Stdio},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use postroad_test_support::{
    balancer::{Balancer, make_manual_certificates},
    postgres::PostgresCluster,
    servers::{APPLICATION_PASSWORD, MONITOR_PASSWORD, until},
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// The probe period, timeout and miss count. On a busy machine, a healthy server may take two seconds to respond.
const PERIOD_MS: u64 = 300;
const TIMEOUT_MS: u64 = 3_000;
const MISSES: u64 = 3;
/// The maximum age of probe results, and the extra time allowed on a loaded machine.
const BOUND: Duration = Duration::from_millis(PERIOD_MS * MISSES + TIMEOUT_MS);
const SLACK: Duration = Duration::from_secs(4);

fn monitor() -> String {
    format!(
        "user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\nperiod_ms = {PERIOD_MS}\ntimeout_ms = {TIMEOUT_MS}\n\
         unhealthy_after = {MISSES}\n"
    )
}

fn nodes(cluster: &PostgresCluster, which: &[usize]) -> String {
    let lines = which.iter().map(|node| format!("db-{} = \"{}\"\n", node + 1, cluster.address(*node)));
    lines.collect::<Vec<_>>().concat()
}

fn balance(cluster: &PostgresCluster, which: &[usize], routing: &str) -> Balancer {
    Balancer::start("engine = \"postgres\"", &nodes(cluster, which), &monitor(), routing)
}

/// Runs psql as the application user through a port of the balancer.
fn psql(port: u16, more: &str, query: &str) -> Output {
    psql_command(port, more, query).output().unwrap()
}

fn psql_command(port: u16, more: &str, query: &str) -> Command {
    let to = format!("host=127.0.0.1 port={port} user=application dbname=shop connect_timeout=10 {more}");
    let mut command = Command::new("/usr/bin/psql");
    command.env_clear().env("PGPASSWORD", APPLICATION_PASSWORD).stdin(Stdio::null());
    command.args(["-X", "-A", "-t", "-q", "-d", &to, "-c", query]);
    command
}

#[track_caller]
fn asked(port: u16, query: &str) -> String {
    let output = psql(port, "", query);
    assert!(output.status.success(), "{query}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Returns the node that a new connection reaches, or psql's error message.
fn reached(port: u16) -> Result<String, String> {
    let output = psql(port, "", "SELECT current_setting('tests.node')");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().trim().to_owned();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// An application's open session, which detects when its connection is closed.
struct Session {
    runtime: tokio::runtime::Runtime,
    client: tokio_postgres::Client,
    /// When the connection was closed. The test itself may only check much later, after a slow command.
    closed_at: Arc<OnceLock<Instant>>,
}

impl Session {
    fn open(port: u16) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (client, connection) = runtime.block_on(async {
            let mut config = tokio_postgres::Config::new();
            config.user("application").password(APPLICATION_PASSWORD).dbname("shop");
            let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            config.connect_raw(stream, tokio_postgres::NoTls).await.unwrap()
        });
        let closed_at = Arc::new(OnceLock::new());
        let noted = Arc::clone(&closed_at);
        runtime.spawn(async move {
            // An error also means that the connection is closed.
            let _ = connection.await;
            noted.set(Instant::now()).unwrap();
        });
        Self { runtime, client, closed_at }
    }

    fn node(&self) -> Option<String> {
        let rows = self.runtime.block_on(self.client.simple_query("SELECT current_setting('tests.node')"));
        rows.ok()?.iter().find_map(|message| match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        })
    }

    fn is_open(&self) -> bool {
        self.closed_at.get().is_none()
    }

    /// Waits until the connection is closed, and returns how long after `since` that happened.
    #[track_caller]
    fn closed_after(&self, since: Instant) -> Duration {
        until("the write session is closed", || self.closed_at.get().copied()).saturating_duration_since(since)
    }
}

// Starts with a healthy cluster, and then covers an idle primary, paused replay, a read-only primary, an unresponsive
// primary, and lost nodes. DB-13, DB-22, DB-41
// DB-12 is covered by two tests: PostgreSQL (here); MariaDB.
// DB-23 is covered by two tests: a connection that stays open (here); one that is closed.
// DB-42 is covered by three tests: the start, closed writes and ordinary connections (here); a node that fails and
// returns; roles and epochs. DB-46 is covered by two tests: the status (here); loopback.
#[test]
fn handles_paused_replay_read_only_primary_and_node_failures() {
    let Some(mut cluster) = PostgresCluster::start(2, false) else { return };
    let balancer = balance(&cluster, &[0, 1, 2], "max_lag_seconds = 2\nmax_lag_bytes = 4194304");
    balancer.settle("db-1", &["db-2", "db-3"]);
    asked(balancer.rw, "CREATE TABLE orders (id int primary key, note text)");
    assert_eq!(reached(balancer.rw).as_deref(), Ok("db-1"));
    // Reads alternate between the replicas, because neither has open or active connections.
    let reads = [reached(balancer.ro).unwrap(), reached(balancer.ro).unwrap()];
    assert!(reads.contains(&"db-2".to_owned()) && reads.contains(&"db-3".to_owned()), "{reads:?}");
    statuses(&balancer);
    active_sessions_are_counted(&cluster, &balancer);
    idle_primary(&balancer);
    replay_paused(&cluster, &balancer);
    read_only_primary(&cluster, &balancer);
    black_holed_primary(&cluster, &balancer);
    two_of_three_down(&mut cluster, &balancer);
}

fn statuses(balancer: &Balancer) {
    let node = balancer.node("db-2");
    assert_eq!((&node["role"], &node["epoch"], &node["healthy"]), (&"Secondary".into(), &1.into(), &true.into()));
    assert_eq!(node["connections_max"], 40);
    assert!(node["connections"].as_u64().is_some_and(|count| (1..40).contains(&count)), "{node}");
    assert!(["active", "lag_bytes", "lag_ms", "rw", "ro", "score"].iter().all(|key| node[key].is_u64()), "{node}");
    assert!(node["address"].as_str().unwrap().starts_with("127.") && node["reads"] == true, "{node}");
    let status = balancer.status();
    assert!(status["version"].as_str().unwrap().contains(env!("CARGO_PKG_VERSION")), "{status}");
    assert!(status["uptime_ms"].as_u64() > Some(0) && status["generation"] == 1, "{status}");
    assert!(status["ports"][0]["passed"].as_u64().unwrap() >= 2 && status["ports"][1]["passed"].as_u64().unwrap() >= 2);
    let text = String::from_utf8(balancer.ask(&[]).stdout).unwrap();
    assert!(
        text.contains("writes go to db-1, database epoch 1") && text.contains("[routing] primary_in_ro is false"),
        "{text}"
    );
    let metrics = http(balancer.admin, "/metrics");
    assert!(metrics.contains("postroad_database_node_reads{node=\"db-3\"} 1"), "{metrics}");
    let log = balancer.log();
    assert!(log.contains("writes go to db-1, database epoch 1 (generation 1)"), "{log}");
    assert!(log.contains("database balancer started"), "{log}");
    asked(balancer.rw, "SELECT 1");
    asked(balancer.ro, "SELECT 1");
    assert_eq!(balancer.log(), log, "a normal connection should not be logged");
}

fn http(port: u16, path: &str) -> String {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

// Every session that is running a command counts as active, even if it bypasses the balancer, except the probe's own.
fn active_sessions_are_counted(cluster: &PostgresCluster, balancer: &Balancer) {
    // The command runs until it is cancelled, so that even the slowest probe sees it.
    let command = "DO $$ BEGIN PERFORM pg_sleep(150); EXCEPTION WHEN query_canceled THEN NULL; END $$";
    let sleeping = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.ask(1, command));
        until("the command is running", || {
            (cluster.ask(1, &format!("SELECT count(*) {sleeping}")) == "1").then_some(())
        });
        let node = until("a session is active", || Some(balancer.node("db-2")).filter(|node| node["active"] == 1));
        cluster.ask(1, &format!("SELECT pg_cancel_backend(pid) {sleeping}"));
        assert_eq!(node["score"], 4, "{node}");
    });
    until("the session is no longer active", || (balancer.node("db-2")["active"] == 0).then_some(()));
}

// With a lag limit of 2 s, no replica counts as lagging while the primary is idle for 30 s.
//
// PostgreSQL performs background writes up to 15 s after a change, and when it vacuums. A replica then correctly counts
// as lagging until a probe has seen it replay the write, and a busy machine may delay that beyond the limit. The 30 s
// therefore restart after a write or a probe without a response, but never if the replica is known to be up to date.
fn idle_primary(balancer: &Balancer) {
    const ATTEMPTS: usize = 4;
    for _ in 0..ATTEMPTS {
        balancer.settle("db-1", &["db-2", "db-3"]);
        let Some(replica) = replica_without_reads(balancer, Duration::from_secs(30)) else { return };
        println!("a replica got no reads: {replica}");
        assert!(replica["lag_bytes"].as_u64() > Some(0) || replica["healthy"] == false, "{replica}");
    }
    panic!("a replica lost its reads in each of {ATTEMPTS} attempts");
}

/// Watches the replicas for `duration`, and returns the status of the first one that is excluded from reads.
fn replica_without_reads(balancer: &Balancer, duration: Duration) -> Option<Value> {
    let began = Instant::now();
    while began.elapsed() < duration {
        let status = balancer.status();
        let nodes = status["nodes"].as_array().unwrap();
        let node = |id: &str| nodes.iter().find(|node| node["node"] == id).unwrap();
        assert_eq!(node("db-1")["reads"], false, "{status}");
        for id in ["db-2", "db-3"] {
            if node(id)["reads"] != true {
                return Some(node(id).clone());
            }
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    None
}

// A standby whose replay is paused is excluded from reads until it has caught up.
fn replay_paused(cluster: &PostgresCluster, balancer: &Balancer) {
    cluster.ask(1, "SELECT pg_wal_replay_pause()");
    let rows = "INSERT INTO orders SELECT n, repeat('x', 1000) FROM generate_series(1, 12000) n";
    asked(balancer.rw, rows);
    until("db-2 stops serving reads", || (balancer.readers() == ["db-3"]).then_some(()));
    // The probe that excluded it may have run while rows were still being written.
    until("the full lag is reported", || (balancer.node("db-2")["lag_bytes"].as_u64()? > 12 << 20).then_some(()));
    let lagging = balancer.node("db-2");
    assert!(lagging["no_reads"].as_str().unwrap().contains("behind"), "{lagging}");
    // db-3 may itself be behind while it replays these rows.
    until("a read goes to db-3", || {
        let node = reached(balancer.ro).ok()?;
        assert_ne!(node, "db-2");
        (node == "db-3").then_some(())
    });
    cluster.ask(1, "SELECT pg_wal_replay_resume()");
    balancer.settle("db-1", &["db-2", "db-3"]);
    assert!(balancer.node("db-2")["lag_ms"].as_u64().is_some());
}

// A primary that reports that it is read-only immediately stops counting as the primary.
fn read_only_primary(cluster: &PostgresCluster, balancer: &Balancer) {
    let keeping = balance(cluster, &[0], "close_rw_on_primary_change = false");
    keeping.settle("db-1", &[]);
    let session = Session::open(balancer.rw);
    let kept = Session::open(keeping.rw);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    let since = Instant::now();
    cluster.ask(0, "ALTER SYSTEM SET default_transaction_read_only = on");
    cluster.ask(0, "SELECT pg_reload_conf()");
    let closed = session.closed_after(since);
    assert!(closed < Duration::from_millis(PERIOD_MS + TIMEOUT_MS) + SLACK, "{closed:?}");
    // psql prints the error, which the balancer sends in the PostgreSQL protocol.
    let refused = reached(balancer.rw).unwrap_err();
    assert!(refused.contains("FATAL:  no node available for RW connections"), "{refused}");
    assert_eq!(reached(balancer.ro).map(|node| node != "db-1"), Ok(true), "reads should continue");
    assert!(balancer.status()["no_primary"].as_str().unwrap().contains("db-1 does not accept writes"));
    until("the kept connection is counted", || (keeping.status()["old_write_connections"] == 1).then_some(()));
    let error = until("the server's own error is returned", || {
        kept.runtime.block_on(kept.client.simple_query("DELETE FROM orders WHERE id = 0")).err()
    });
    assert_eq!(error.code(), Some(&tokio_postgres::error::SqlState::READ_ONLY_SQL_TRANSACTION), "{error:?}");
    cluster.ask(0, "ALTER SYSTEM RESET default_transaction_read_only");
    cluster.ask(0, "SELECT pg_reload_conf()");
    balancer.settle("db-1", &["db-2", "db-3"]);
}

// A setting of the monitoring account or its database does not apply to applications.
#[test]
fn read_only_monitoring_account_does_not_block_writes() {
    let Some(cluster) = PostgresCluster::start(0, false) else { return };
    for scope in ["ROLE monitor", "ROLE monitor IN DATABASE postgres", "DATABASE postgres"] {
        cluster.ask(0, &format!("ALTER {scope} SET default_transaction_read_only = on"));
        let balancer = balance(&cluster, &[0], "");
        balancer.settle("db-1", &[]);
        asked(balancer.rw, "CREATE TABLE written (id int); DROP TABLE written");
        cluster.ask(0, &format!("SET transaction_read_only = off; ALTER {scope} RESET ALL"));
    }
}

// A paused server accepts TCP but never responds. Its clients are disconnected within the bound, not at the first miss.
fn black_holed_primary(cluster: &PostgresCluster, balancer: &Balancer) {
    let session = Session::open(balancer.rw);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    let since = Instant::now();
    cluster.pause(0, true);
    let closed = session.closed_after(since);
    cluster.pause(0, false);
    assert!(
        closed > Duration::from_millis(PERIOD_MS),
        "a single missed probe should not close the session: {closed:?}"
    );
    assert!(closed < BOUND + SLACK, "took {closed:?}, but the limit is {BOUND:?}");
    balancer.settle("db-1", &["db-2", "db-3"]);
    let log = balancer.log();
    assert!(log.contains("node db-1 excluded") && log.contains(" write connections: "), "{log}");
}

// When two of the three nodes are down, no connection is routed to either of them.
fn two_of_three_down(cluster: &mut PostgresCluster, balancer: &Balancer) {
    cluster.stop(0);
    cluster.stop(1);
    until("db-1 and db-2 are excluded", || {
        (balancer.primary().is_none() && balancer.readers() == ["db-3"]).then_some(())
    });
    for _ in 0..5 {
        assert_eq!(reached(balancer.ro).as_deref(), Ok("db-3"));
        assert!(reached(balancer.rw).unwrap_err().contains("no node available for RW connections"));
    }
    balancer.reported("db-1", "probe_error_code", "TCP_REFUSED");
    let ports = balancer.status()["ports"].clone();
    assert!(ports[0]["refused"].as_u64().unwrap() >= 5 && ports[1]["refused"] == 0, "{ports}");
}

// DB-20: a failover, followed by two standbys that are promoted to the same timeline.
// DB-1 is covered by two tests: writes, and a read connection that stays open (here); the choice of node for reads.
// DB-16, with `handles_paused_replay_read_only_primary_and_node_failures` and
// `mariadb_sees_client_address_and_balancer_follows_failover_by_epoch`.
#[test]
fn follows_failovers_and_rejects_writes_with_two_primaries() {
    let Some(mut cluster) = PostgresCluster::start(2, false) else { return };
    let mut balancer = balance(&cluster, &[0, 1, 2], "");
    balancer.settle("db-1", &["db-2", "db-3"]);

    // db-2 is elected while db-1 is partitioned and continues as the primary of the old timeline.
    let session = Session::open(balancer.rw);
    let reader = Session::open(balancer.ro);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    let since = Instant::now();
    cluster.promote(1);
    let closed = session.closed_after(since);
    assert!(closed < Duration::from_millis(PERIOD_MS + TIMEOUT_MS) + SLACK, "{closed:?}");
    until("db-2 is the primary", || (balancer.primary().as_deref() == Some("db-2")).then_some(()));
    assert_eq!(
        reached(balancer.rw).as_deref(),
        Ok("db-2"),
        "writes should go to db-2, although the old primary still runs on timeline 1"
    );
    assert!(reader.is_open() && reader.node().is_some(), "open read connections should stay open");
    let status = until("the old write connections are closed", || {
        Some(balancer.status()).filter(|status| status["old_write_connections"] == 0)
    });
    assert_eq!(status["epoch"], 2);
    assert_eq!(balancer.node("db-1")["no_reads"], "it reports that it is a primary, but was not selected");

    // The other standby is also promoted manually, to the same timeline.
    let session = Session::open(balancer.rw);
    cluster.promote(2);
    session.closed_after(Instant::now());
    let status =
        until("both primaries are reported", || Some(balancer.status()).filter(|status| status["primary"].is_null()));
    assert_eq!(status["ambiguous"], serde_json::json!(["db-2", "db-3"]));
    // On a busy host, a probe of one primary can time out, and the other is then briefly the only one.
    until("a connection is rejected", || {
        reached(balancer.rw).err().filter(|error| error.contains("no node available for RW"))
    });
    until("the reason is reported", || {
        let text = String::from_utf8(balancer.ask(&[]).stdout).unwrap();
        text.contains("db-2 and db-3 are all primaries with the same database epoch").then_some(())
    });
    cluster.stop(2);
    until("db-2 serves again", || (balancer.primary().as_deref() == Some("db-2")).then_some(()));
    assert_eq!(reached(balancer.rw).as_deref(), Ok("db-2"));

    // The primary is lost.
    let session = Session::open(balancer.rw);
    let since = Instant::now();
    cluster.stop(1);
    let closed = session.closed_after(since);
    assert!(closed < SLACK, "{closed:?}");
    // The balancer remembers the last epoch, because db-1 must not accept writes that db-2's clients cannot see.
    until("a connection is rejected", || reached(balancer.rw).err());
    until("the reason is reported", || {
        let why = balancer.status()["no_primary"].as_str().unwrap_or_default().to_owned();
        why.contains("db-1 may be a former primary: its database epoch is older than epoch 2").then_some(())
    });
    // This also holds after a restart, when no node can report that there was a newer epoch.
    balancer.restart();
    until("the same reason is reported", || {
        let why = balancer.status()["no_primary"].as_str().unwrap_or_default().to_owned();
        why.contains("db-1 may be a former primary: its database epoch is older than epoch 2").then_some(())
    });
    assert!(reached(balancer.rw).is_err());
    // The operator removes the lost nodes. This needs no restart and drops no open connection.
    balancer.relist(&nodes(&cluster, &[0]));
    until("db-1 serves", || (balancer.primary().as_deref() == Some("db-1")).then_some(()));
    let session = Session::open(balancer.rw);
    // Add an address that points to a server that is already listed.
    balancer.relist(&format!("{}db-9 = \"{}\"\n", nodes(&cluster, &[0]), cluster.address(0)));
    let second = until("db-9 is excluded", || {
        Some(balancer.node("db-9")).filter(|node| node["aside"].as_str().is_some_and(|why| why.contains("db-1")))
    });
    assert_eq!(second["healthy"], false);
    assert!(session.is_open() && session.node().as_deref() == Some("db-1"), "a reload should not drop connections");
}

// Problems that only affect the monitoring account do not close any application connections.
#[test]
fn clients_stay_connected_while_the_monitoring_account_is_rejected() {
    let Some(cluster) = PostgresCluster::start(1, false) else { return };
    let balancer = balance(&cluster, &[0, 1], "");
    balancer.settle("db-1", &["db-2"]);
    let session = Session::open(balancer.rw);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    let unwatched = |code: &str| {
        cluster.ask(0, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'monitor'");
        until(code, || (balancer.node("db-1")["probe_error_code"] == code).then_some(()));
        std::thread::sleep(BOUND + Duration::from_secs(1));
        let node = balancer.node("db-1");
        assert_eq!((&node["probe_error_code"], &node["healthy"]), (&code.into(), &true.into()), "{node}");
        assert!(session.is_open() && session.node().as_deref() == Some("db-1"));
        assert_eq!(balancer.primary().as_deref(), Some("db-1"));
    };
    let watched =
        || until("the balancer logs in again", || balancer.node("db-1")["probe_error_code"].is_null().then_some(()));

    // The account's password changes on the servers first, and then in the balancer's configuration, without a restart.
    cluster.ask(0, "ALTER ROLE monitor PASSWORD 'changed'");
    unwatched("AUTHENTICATION_REFUSED");
    assert_eq!(reached(balancer.rw).as_deref(), Ok("db-1"), "new clients should be served");
    assert!(
        balancer.log().contains("node db-1 is up but cannot be monitored, and keeps its last known role"),
        "{}",
        balancer.log()
    );
    balancer.edit(&format!("password = \"{MONITOR_PASSWORD}\""), "password = \"changed\"");
    watched();

    // Other clients take all connection slots. The monitor is locked out meanwhile, or it would hold one of them.
    cluster.ask(0, "ALTER ROLE monitor NOLOGIN");
    cluster.ask(0, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'monitor'");
    let crowd = format!("host=127.0.0.1 port={} user=application dbname=shop", cluster.port(0));
    let client = || {
        let mut psql = Command::new("/usr/bin/psql");
        psql.env_clear().env("PGPASSWORD", APPLICATION_PASSWORD);
        psql.args(["-X", "-d", &crowd, "-c", "SELECT pg_sleep(600)"]);
        psql.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let open = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'application'";
    let places = cluster.ask(
        0,
        "SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int",
    );
    let mut crowd: Vec<_> = std::iter::repeat_with(client).take(places.parse().unwrap()).collect();
    until("the server is at its connection limit", || {
        // A client that was rejected while a slot was briefly occupied tries again.
        for gone in crowd.iter_mut().filter_map(|client| client.try_wait().unwrap().is_some().then_some(client)) {
            *gone = client();
        }
        (cluster.ask(0, open) == places).then_some(())
    });
    cluster.ask(0, "ALTER ROLE monitor LOGIN");
    unwatched("SATURATED");
    for client in &mut crowd {
        client.kill().unwrap();
        client.wait().unwrap();
    }
    cluster.ask(0, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'application'");
    watched();

    // A hung server serves existing sessions but accepts no new ones. The first session ended with the other clients.
    until("the other clients have disconnected", || (cluster.ask(0, open) == "0").then_some(()));
    balancer.settle("db-1", &["db-2"]);
    let session = Session::open(balancer.rw);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    let since = Instant::now();
    cluster.pause_accepting(0, true);
    let closed = session.closed_after(since);
    cluster.pause_accepting(0, false);
    assert!(closed < BOUND + Duration::from_millis(5 * PERIOD_MS) + SLACK, "{closed:?}");
    balancer.settle("db-1", &["db-2"]);
}

// A balancer that was paused has no fresh probe results, so it probes its nodes before it closes anything.
#[test]
fn paused_balancer_keeps_connections_to_a_healthy_primary() {
    let Some(cluster) = PostgresCluster::start(0, false) else { return };
    let balancer = balance(&cluster, &[0], "");
    until("db-1 is the primary", || (balancer.primary().as_deref() == Some("db-1")).then_some(()));
    let session = Session::open(balancer.rw);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    balancer.pause(true);
    std::thread::sleep(BOUND + Duration::from_secs(1));
    balancer.pause(false);
    until("db-1 is the primary again", || (balancer.primary().as_deref() == Some("db-1")).then_some(()));
    std::thread::sleep(Duration::from_millis(2 * PERIOD_MS));
    assert!(session.is_open() && session.node().as_deref() == Some("db-1"), "{}", balancer.log());
}

// DB-20: the network to the primary is cut without closing any connection. Its clients are disconnected within the
// bound, and it serves again once the network is restored.
#[test]
fn partitioned_primary_is_excluded_within_the_time_limit() {
    let Some(cluster) = PostgresCluster::start_apart() else { return };
    let balancer = balance(&cluster, &[0], "");
    until("db-1 is the primary", || (balancer.primary().as_deref() == Some("db-1")).then_some(()));
    let session = Session::open(balancer.rw);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    let since = Instant::now();
    cluster.cut(true);
    let closed = session.closed_after(since);
    assert!(closed < BOUND + SLACK, "took {closed:?}, but the limit is {BOUND:?}");
    assert!(reached(balancer.rw).unwrap_err().contains("no node available for RW connections"));
    cluster.cut(false);
    until("db-1 is available again", || (balancer.primary().as_deref() == Some("db-1")).then_some(()));
    assert_eq!(reached(balancer.rw).as_deref(), Ok("db-1"));
}

// DB-40: TLS passes through unchanged from client to server, SCRAM channel binding works, and probes verify the CA.
// DB-13 is covered by four tests: TLS and authentication (here); TCP; the source; the handshake.
#[test]
fn tls_is_end_to_end_and_scram_channel_binding_works() {
    let Some(cluster) = PostgresCluster::start(0, true) else { return };
    let ca = cluster.path("ca.pem");
    let with_ca = format!("{}tls_ca = \"{}\"\n", monitor(), ca.display());
    let balancer = Balancer::start("engine = \"postgres\"", &nodes(&cluster, &[0]), &with_ca, "");
    until("db-1 is the primary", || (balancer.primary().as_deref() == Some("db-1")).then_some(()));
    let more = format!("sslmode=verify-full sslrootcert={} channel_binding=require", ca.display());
    let query = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let output = psql(balancer.rw, &more, query);
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "t", "{}", String::from_utf8_lossy(&output.stderr));
    let probes =
        "SELECT bool_and(s.ssl) FROM pg_stat_activity a JOIN pg_stat_ssl s USING (pid) WHERE usename = 'monitor'";
    assert_eq!(cluster.ask(0, probes), "t", "the probe should use TLS");
    let variable = format!("POSTROAD_PROXY_PASSWORD={MONITOR_PASSWORD}");
    let engine = "engine = \"postgres\"";
    let user = "user = \"monitor\"";
    let without_password = Balancer::start_under(&["env", &variable], engine, &nodes(&cluster, &[0]), user, "");
    without_password.settle("db-1", &[]);
    assert!(without_password.log().contains("started"), "the log should be next to the configuration file");

    // A certificate from another CA and a wrong password are both rejected, and the node reports the specific error.
    let other_ca = cluster.path("server.crt");
    let wrong_ca = format!("{}tls_ca = \"{}\"\n", monitor(), other_ca.display());
    let wrong_password = monitor().replace(MONITOR_PASSWORD, "guessing");
    for (monitor, code) in [(wrong_ca, "TLS_FAILURE"), (wrong_password, "AUTHENTICATION_REFUSED")] {
        let other = Balancer::start("engine = \"postgres\"", &nodes(&cluster, &[0]), &monitor, "");
        // On a busy machine, the first probe may time out instead.
        other.reported("db-1", "probe_error_code", code);
        assert!(other.primary().is_none());
    }
}

// DB-13, DB-21, DB-42: covers a node that is unreachable from the start, a replica without a primary, an invalid source
// address, and a primary that swaps roles with its standby.
#[test]
fn a_balancer_starts_before_its_nodes() {
    let Some(mut cluster) = PostgresCluster::start(1, false) else { return };
    cluster.stop(0);
    let balancer = balance(&cluster, &[0, 1], "max_lag_seconds = 0\nmax_lag_bytes = 0");
    until("db-2 serves reads", || (balancer.readers() == ["db-2"]).then_some(()));
    assert_eq!(reached(balancer.ro).as_deref(), Ok("db-2"));
    assert!(reached(balancer.rw).is_err());
    cluster.launch(0);
    balancer.settle("db-1", &["db-2"]);
    let session = Session::open(balancer.rw);
    assert_eq!(session.node().as_deref(), Some("db-1"));
    let since = Instant::now();
    cluster.demote(0, 1);
    session.closed_after(since);
    until("there are two standbys", || (balancer.readers() == ["db-1", "db-2"]).then_some(()));
    // No node is promoted until this response has arrived, so a balancer that held the connection open would fail here.
    assert!(reached(balancer.rw).unwrap_err().contains("no node available for RW connections"));
    cluster.promote(1);
    balancer.settle("db-2", &["db-1"]);
    assert_eq!(reached(balancer.rw).as_deref(), Ok("db-2"));
    let log = balancer.log();
    assert!(
        log.contains("node db-2 changed from secondary to primary") && log.contains("epoch changed from 1 to 2"),
        "{log}"
    );
    let proxy = "engine = \"postgres\"\nsource = \"203.0.113.9\"\nlanguage = \"fr\"";
    let misconfigured = Balancer::start(proxy, &nodes(&cluster, &[0]), &monitor(), "");
    let node =
        until("a probe fails", || Some(misconfigured.node("db-1")).filter(|node| !node["probe_error"].is_null()));
    assert_eq!(node["probe_error_code"], "SOURCE_UNUSABLE", "{node}");
    let refused = reached(misconfigured.rw).unwrap_err();
    assert!(refused.contains("aucun nœud disponible pour les connexions RW"), "{refused}");
}

// DB-17
#[test]
fn common_setups_work_and_missing_privileges_are_reported() {
    let Some(cluster) = PostgresCluster::start(2, true) else { return };
    // db-3 streams from db-2 under its own application name.
    let source = format!("host=127.0.0.1 port={} user=admin application_name=far", cluster.port(1));
    cluster.ask(2, &format!("ALTER SYSTEM SET primary_conninfo = '{source}'"));
    cluster.ask(2, "SELECT pg_reload_conf()");
    let streaming = "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'";
    until("the cascading replica is streaming", || (cluster.ask(1, streaming) == "far").then_some(()));
    let by_name = nodes(&cluster, &[0, 1, 2]).replace("127.0.0.1", "localhost");
    let balancer = Balancer::start("engine = \"postgres\"", &by_name, &monitor(), "");
    balancer.settle("db-1", &["db-2", "db-3"]);
    queries_on_replicas_are_cancelled(&cluster, &balancer);
    certificates_of_the_manual_are_accepted(&cluster);
    account_errors_close_no_connections(&cluster, &balancer);
}

fn queries_on_replicas_are_cancelled(cluster: &PostgresCluster, balancer: &Balancer) {
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    for _ in 0..10 {
        let client = psql_command(balancer.ro, "", "SELECT pg_sleep(20)").stderr(Stdio::piped()).spawn().unwrap();
        until("the query is running", || [1, 2].iter().any(|node| cluster.ask(*node, sleeping) == "1").then_some(()));
        kill_process(Pid::from_child(&client), Signal::INT).unwrap();
        let output = String::from_utf8(client.wait_with_output().unwrap().stderr).unwrap();
        assert!(output.contains("canceling statement due to user request"), "{output}");
    }
}

fn certificates_of_the_manual_are_accepted(cluster: &PostgresCluster) {
    make_manual_certificates(&cluster.path(""));
    let start = |more: &str| Balancer::start("engine = \"postgres\"", &nodes(cluster, &[0]), &(monitor() + more), "");
    let trusting = |file: &str| start(&format!("tls_ca = \"{}\"", cluster.path(file).display()));
    for (certificate, trusted, other) in [("own.crt", "own.crt", "ca.pem"), ("plain.crt", "ca.pem", "own.crt")] {
        fs::write(cluster.data(0).join("server.crt"), fs::read(cluster.path(certificate)).unwrap()).unwrap();
        cluster.ask(0, "SELECT pg_reload_conf()");
        let verified = format!("sslmode=verify-ca sslrootcert={}", cluster.path(trusted).display());
        until("libpq accepts the certificate", || {
            psql(cluster.port(0), &verified, "SELECT 1").status.success().then_some(())
        });
        for balancer in [start("tls = \"required\""), trusting(trusted)] {
            until(certificate, || balancer.primary());
        }
        trusting(other).reported("db-1", "probe_error", "not issued by any of the configured CAs");
    }
    // A server that supports TLS but only accepts the monitoring account without it.
    let rules = cluster.data(0).join("pg_hba.conf");
    let before = fs::read_to_string(&rules).unwrap();
    fs::write(&rules, format!("hostssl all monitor all reject\n{before}")).unwrap();
    cluster.ask(0, "SELECT pg_reload_conf()");
    let balancer = start("");
    until("a login without TLS is attempted", || balancer.primary());
    fs::write(&rules, before).unwrap();
    cluster.ask(0, "SELECT pg_reload_conf()");
}

fn account_errors_close_no_connections(cluster: &PostgresCluster, balancer: &Balancer) {
    let session = Session::open(balancer.rw);
    let connect = "CONNECT ON DATABASE postgres";
    let table = [
        (format!("REVOKE {connect} FROM PUBLIC"), format!("GRANT {connect} TO PUBLIC"), "RIGHTS_MISSING"),
        ("ALTER ROLE monitor CONNECTION LIMIT 0".into(), "ALTER ROLE monitor CONNECTION LIMIT -1".into(), "ACCOUNT"),
    ];
    for (trouble, cure, code) in table {
        cluster.ask(0, &trouble);
        cluster.ask(0, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'monitor'");
        for node in ["db-1", "db-2"] {
            assert_eq!(balancer.reported(node, "probe_error_code", code)["failures"], 0);
        }
        assert_eq!(balancer.readers(), ["db-2", "db-3"]);
        cluster.ask(0, &cure);
        until("the balancer logs in again", || balancer.node("db-1")["probe_error"].is_null().then_some(()));
    }
    cluster.ask(0, "DROP ROLE monitor");
    for node in ["db-1", "db-2"] {
        balancer.reported(node, "probe_error", "pg_monitor");
    }
    assert_eq!(balancer.readers(), ["db-2", "db-3"]);
    assert_eq!(session.node().as_deref(), Some("db-1"));
}

#[test]
fn closes_read_connections_to_a_lagging_standby_after_the_configured_time() {
    let Some(cluster) = PostgresCluster::start(1, false) else { return };
    let options =
        ["close_ro_after_lag_seconds = 1", "close_ro_after_lag_seconds = 600", "close_ro_after_lag_seconds = 0"];
    let balancers = options.map(|option| balance(&cluster, &[0, 1], &format!("max_lag_seconds = 2\n{option}")));
    let [closed, within_grace, never] = balancers.each_ref().map(|balancer| {
        until("a read session is open", || {
            Some(Session::open(balancer.ro)).filter(|open| open.node().as_deref() == Some("db-2"))
        })
    });
    let closing = &balancers[0];
    let writer = Session::open(closing.rw);
    cluster.ask(1, "SELECT pg_wal_replay_pause()");
    asked(closing.rw, "CREATE TABLE orders (id int)");
    until("the read session is closed", || closed.node().is_none().then_some(()));
    until("the session is logged", || closing.log().find("closed 1 read connections to db-2: it is"));
    assert_eq!(reached(closing.ro).as_deref(), Ok("db-1"));
    assert!([writer, within_grace, never].iter().all(|open| open.node().is_some()));
}

// DB-20. The primary is idle, so the standby has no lag.
#[test]
fn closes_read_connections_to_a_disconnected_standby_by_default() {
    let Some(cluster) = PostgresCluster::start(1, false) else { return };
    let balancer = balance(&cluster, &[0, 1], "");
    balancer.settle("db-1", &["db-2"]);
    let pooled = Session::open(balancer.ro);
    assert_eq!(pooled.node().as_deref(), Some("db-2"));
    let since = Instant::now();
    cluster.ask(1, "ALTER SYSTEM SET primary_conninfo = ''");
    cluster.ask(1, "SELECT pg_reload_conf()");
    std::thread::sleep(Duration::from_secs(55));
    assert!(pooled.closed_after(since) >= Duration::from_mins(1));
    assert_eq!(reached(balancer.ro).as_deref(), Ok("db-1"));
}

#[test]
fn query_that_blocks_replay_is_not_closed_for_the_lag_that_it_causes() {
    let Some(cluster) = PostgresCluster::start(2, false) else { return };
    let balancer = balance(&cluster, &[0, 1, 2], "max_lag_seconds = 1\nclose_ro_after_lag_seconds = 2");
    balancer.settle("db-1", &["db-2", "db-3"]);
    asked(balancer.rw, "CREATE TABLE orders (id int)");
    cluster.ask(1, "ALTER SYSTEM SET max_standby_streaming_delay = -1");
    cluster.ask(1, "SELECT pg_reload_conf()");
    let [dump, pooled] = ["db-2", "db-3"].map(|node| {
        until(node, || Some(Session::open(balancer.ro)).filter(|open| open.node().as_deref() == Some(node)))
    });
    let run = |query: &str| dump.runtime.block_on(dump.client.batch_execute(query));
    until("the table is replicated", || run("TABLE orders").ok());
    run("BEGIN; LOCK orders IN ACCESS SHARE MODE").unwrap();
    asked(balancer.rw, "ALTER TABLE orders ADD note text");
    balancer.reported("db-2", "no_reads", "behind");

    // db-3 falls behind later than db-2, for a reason that is not its sessions' fault.
    cluster.ask(2, "SELECT pg_wal_replay_pause()");
    asked(balancer.rw, "INSERT INTO orders VALUES (1)");
    until("the session on db-3 is closed", || (!pooled.is_open()).then_some(()));
    run("COMMIT").unwrap();
}

// Otherwise any application could stop all writes.
#[test]
fn application_cannot_pose_as_patroni() {
    let Some(cluster) = PostgresCluster::start(1, false) else { return };
    let balancer = balance(&cluster, &[0, 1], "");
    balancer.settle("db-1", &["db-2"]);
    let writer = Session::open(balancer.rw);
    asked(balancer.ro, "SELECT set_config('application_name', 'Patroni', false), pg_sleep(3)");
    assert_eq!(writer.node().as_deref(), Some("db-1"));
}

#[test]
fn changes_on_an_old_timeline_do_not_hide_a_standbys_lag() {
    let Some(cluster) = PostgresCluster::start(2, false) else { return };
    let balancer = balance(&cluster, &[0, 1, 2], "");
    balancer.settle("db-1", &["db-2", "db-3"]);
    cluster.promote(1);
    balancer.settle("db-2", &[]);
    cluster.ask(0, "CREATE TABLE lost AS SELECT generate_series(1, 50000)");
    until("the lag is reported as unknown", || {
        let standby = balancer.node("db-3");
        (standby["aside"].is_null() && standby["lag_bytes"].is_null()).then_some(())
    });
}
