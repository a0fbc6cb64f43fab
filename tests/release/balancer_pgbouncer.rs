//! Tests the database balancer in front of real `PgBouncer`, with pools that are full, paused, closed or have no
//! server.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use postroad_test_support::{
    balancer::Balancer,
    ports::free_ports,
    postgres::PostgresCluster,
    programs,
    servers::{APPLICATION_PASSWORD, MONITOR_PASSWORD, until},
};

/// A pooler in front of one node, with two server connections shared by all accounts. It is killed on drop.
struct Pooler {
    port: u16,
    process: Child,
}

impl Pooler {
    fn start(program: &Path, cluster: &PostgresCluster, node: usize) -> Self {
        let port = free_ports(1)[0];
        let users = cluster.path("users");
        let accounts = format!("\"monitor\" \"{MONITOR_PASSWORD}\"\n\"application\" \"{APPLICATION_PASSWORD}\"\n");
        fs::write(&users, accounts).unwrap();
        let text = format!(
            "[databases]\nshop = host=127.0.0.1 port={} user=application pool_size=2\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\npool_mode = transaction\n\
             auth_type = scram-sha-256\nauth_file = {}\nadmin_users = application\n",
            cluster.port(node),
            users.display()
        );
        let file = cluster.path(&format!("pooler-{node}.ini"));
        fs::write(&file, text).unwrap();
        let mut pooler = Command::new(program);
        if rustix::process::geteuid().is_root() {
            pooler.arg("--user=postgres");
        }
        let pooler = Self { port, process: pooler.arg("--quiet").arg(file).stdin(Stdio::null()).spawn().unwrap() };
        until("the pooler has started", || psql(port, "shop", "SELECT 1").status.success().then_some(()));
        pooler
    }

    #[track_caller]
    fn order(&self, command: &str) {
        let output = psql(self.port, "pgbouncer", command);
        assert!(output.status.success(), "{command}: {output:?}");
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn client(mut command: Command, port: u16, database: &str) -> Command {
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.envs([("PGHOST", "127.0.0.1"), ("PGUSER", "application"), ("PGPASSWORD", APPLICATION_PASSWORD)]);
    command.env("PGPORT", port.to_string()).env("PGDATABASE", database).env("PGCONNECT_TIMEOUT", "30");
    command
}

fn psql(port: u16, database: &str, query: &str) -> Output {
    client(Command::new("/usr/bin/psql"), port, database).args(["-XAtq", "-c", query]).output().unwrap()
}

/// A primary and a standby, each behind its pooler, with the path of `pgbench`.
fn pooled() -> Option<(PostgresCluster, [Pooler; 2], Balancer, PathBuf)> {
    let programs = programs::find(&["pgbouncer", "pgbench"])?;
    let cluster = PostgresCluster::start(1, false)?;
    cluster.ask(0, "GRANT pg_monitor TO application");
    let poolers = [0, 1].map(|node| Pooler::start(&programs[0], &cluster, node));
    let nodes = format!("db-1 = \"127.0.0.1:{}\"\ndb-2 = \"127.0.0.1:{}\"", poolers[0].port, poolers[1].port);
    let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\ndatabase = \"shop\"");
    let balancer = Balancer::start("engine = \"postgres\"", &nodes, &monitor, "");
    balancer.settle("db-1", &["db-2"]);
    Some((cluster, poolers, balancer, programs[1].clone()))
}

#[test]
fn every_transaction_commits_while_the_probe_waits_in_a_full_pool() {
    let Some((cluster, _poolers, balancer, pgbench)) = pooled() else { return };
    assert!(psql(balancer.rw, "shop", "CREATE TABLE orders (id int)").status.success());
    let script = cluster.path("slow.sql");
    fs::write(&script, "BEGIN;\nINSERT INTO orders VALUES (:client_id);\nSELECT pg_sleep(5);\nCOMMIT;\n").unwrap();
    let mut bench = client(Command::new(pgbench), balancer.rw, "shop");
    let output = bench.args(["--no-vacuum", "--client=6", "--transactions=1", "--file"]).arg(script).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(psql(balancer.rw, "shop", "SELECT count(*) FROM orders").stdout, b"6\n");
    assert!(balancer.log().contains("but not to the probe"), "the pool was never full");
    balancer.settle("db-1", &["db-2"]);
    assert_eq!(balancer.status()["generation"], 1);
}

#[test]
fn pooler_that_queues_or_rejects_sessions_is_healthy_unless_it_has_no_server() {
    let Some((mut cluster, poolers, balancer, _)) = pooled() else { return };
    for (trouble, cure, named) in [("PAUSE", "RESUME", "but not to the probe"), ("DISABLE", "ENABLE", "is disabled")] {
        for pooler in &poolers {
            pooler.order(&format!("{trouble} shop"));
        }
        for node in ["db-1", "db-2"] {
            balancer.reported(node, "probe_error", named);
        }
        // Wait until all earlier probe results have expired.
        std::thread::sleep(std::time::Duration::from_secs(6));
        balancer.settle("db-1", &[]);
        let clients = String::from_utf8(psql(poolers[0].port, "pgbouncer", "SHOW CLIENTS").stdout).unwrap();
        assert!(clients.matches("|monitor|").count() <= 3, "each probe leaked a client connection: {clients}");
        for pooler in &poolers {
            pooler.order(&format!("{cure} shop"));
        }
        balancer.settle("db-1", &["db-2"]);
        assert_eq!(balancer.status()["generation"], 1, "{trouble} closed the write connections");
    }
    cluster.stop(0);
    balancer.reported("db-1", "aside", "consecutive probes failed");
    cluster.promote(1);
    balancer.settle("db-2", &[]);
}

// The probe's existing connection still gets responses.
#[test]
fn standby_that_rejects_new_sessions_gets_no_reads() {
    let Some(cluster) = PostgresCluster::start(1, false) else { return };
    let nodes = format!("db-1 = \"{}\"\ndb-2 = \"{}\"", cluster.address(0), cluster.address(1));
    let monitor =
        format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\ndatabase = \"shop\"\nperiod_ms = 300");
    let balancer = Balancer::start("engine = \"postgres\"", &nodes, &monitor, "");
    for (trouble, cure) in
        [("ALLOW_CONNECTIONS false", "ALLOW_CONNECTIONS true"), ("CONNECTION LIMIT 0", "CONNECTION LIMIT -1")]
    {
        balancer.settle("db-1", &["db-2"]);
        cluster.ask(0, &format!("ALTER DATABASE shop {trouble}"));
        assert_eq!(balancer.reported("db-2", "probe_error", "shop")["reads"], false, "{trouble}");
        cluster.ask(0, &format!("ALTER DATABASE shop {cure}"));
    }
}
