//! Tests the database balancer with the `mariadb` client and real MariaDB 10.11 servers: a primary and a GTID replica,
//! both of which accept PROXY headers natively.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Child, Command, Output, Stdio},
};

use postroad_test_support::{
    balancer::{Balancer, make_manual_certificates},
    mariadb::{BALANCER, Mariadb, client},
    servers::{APPLICATION_PASSWORD, MONITOR_PASSWORD, until},
};

fn balance(cluster: &Mariadb, language: &str) -> Balancer {
    balance_with(cluster, language, "")
}

/// `more` contains additional lines for the `[monitor]` section.
fn balance_with(cluster: &Mariadb, language: &str, more: &str) -> Balancer {
    let proxy = format!("engine = \"mariadb\"\nsource = \"{BALANCER}\"\nlanguage = \"{language}\"");
    let monitor = format!(
        "user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\nperiod_ms = 300\ntimeout_ms = 3000\n\
         epoch_query = \"SELECT epoch FROM ops.failover\"\n{more}"
    );
    Balancer::start(&proxy, &cluster.lines(), &monitor, "")
}

fn application(port: u16, more: &[&str], query: &str) -> Output {
    client(port, "application", APPLICATION_PASSWORD, more, query)
}

#[track_caller]
fn asked(port: u16, more: &[&str], query: &str) -> String {
    let output = application(port, more, query);
    assert!(output.status.success(), "{query}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Returns the client's error output. TLS is disabled, because the client would otherwise first warn about an unsigned
/// certificate.
#[track_caller]
fn refused(port: u16) -> String {
    let output = application(port, &["--skip-ssl"], "SELECT 1");
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stderr).unwrap().trim().to_owned()
}

/// Starts a client with a persistent connection.
fn session(port: u16) -> Child {
    let mut client = Command::new("mariadb");
    client.env_clear().env("PATH", "/usr/bin:/bin").env("MYSQL_PWD", APPLICATION_PASSWORD);
    client.args(["--no-defaults", "--host=127.0.0.1", "--user=application", "--batch", "--skip-column-names"]);
    client.args(["--unbuffered", "--skip-reconnect", &format!("--port={port}")]);
    client.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

// DB-6, DB-7, DB-12, DB-13, DB-23, DB-31, DB-34
// DB-17 is covered by two tests: MariaDB's privileges and the source address of probes (here); `pg_monitor`.
#[test]
fn mariadb_sees_client_address_and_balancer_follows_failover_by_epoch() {
    let Some(mut cluster) = Mariadb::start(1) else { return };
    let balancer = balance(&cluster, "en");
    balancer.settle("1", &["2"]);
    assert_eq!(asked(balancer.rw, &[], "SELECT @@server_id, @@read_only"), "1\t0");
    assert_eq!(asked(balancer.ro, &[], "SELECT @@server_id, @@read_only"), "2\t1");
    the_node_sees_the_client(&cluster, &balancer);
    active_sessions_are_counted(&cluster, &balancer);
    a_rejected_proxy_header_is_reported(&cluster);
    tls_goes_from_the_client_to_the_node(&cluster, &balancer);
    probes_accept_the_certificates_of_the_manual(&cluster);
    two_writable_nodes_are_refused_until_one_has_a_higher_epoch(&cluster, &balancer);
    cluster.stop(0);
    cluster.stop(1);
    until("both nodes are excluded", || (balancer.primary().is_none() && balancer.readers().is_empty()).then_some(()));
    assert_eq!(refused(balancer.rw), "ERROR 9043 (HY000): no node available for RW connections");
    let output = application(balancer.rw, &[], "SELECT 1");
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.trim().ends_with("9043 - no node available for RW connections"), "{printed}");
    assert_eq!(refused(balancer.ro), "ERROR 9043 (HY000): no node available for RO connections");
    let french = balance(&cluster, "fr");
    assert_eq!(refused(french.rw), "ERROR 9043 (HY000): aucun nœud disponible pour les connexions RW");
}

/// The session bypasses the balancer and does not use the monitoring account.
fn active_sessions_are_counted(cluster: &Mariadb, balancer: &Balancer) {
    let has_active = |count: u64| Some(balancer.node("1")).filter(|node| node["active"] == count);
    let mut open = session(cluster.port(0));
    let mut typed = open.stdin.take().unwrap();
    until("no session is active", || has_active(0));
    typed.write_all(b"SELECT SLEEP(600);\n").unwrap();
    let node = until("a session is active", || has_active(1));
    let maximum = cluster.ask(0, "SELECT @@max_connections");
    assert!(
        node["connections"].as_u64() > Some(1) && node["connections_max"].as_u64() == maximum.parse().ok(),
        "{node}"
    );
    cluster.ask(0, "KILL QUERY USER application");
    until("the session is sleeping", || has_active(0));
    drop(typed);
    open.wait().unwrap();
}

fn a_rejected_proxy_header_is_reported(cluster: &Mariadb) {
    let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"");
    let without_source = Balancer::start("engine = \"mariadb\"", &cluster.lines(), &monitor, "");
    let node = without_source.reported("1", "probe_error_code", "HANDSHAKE_CLOSED");
    assert!(node["probe_error"].as_str().unwrap().contains("PROXY header"), "{node}");
}

/// Both the account match and the process list use the client's address, even though the connection comes from the
/// balancer's address.
fn the_node_sees_the_client(cluster: &Mariadb, balancer: &Balancer) {
    let host = asked(balancer.rw, &[], "SELECT host FROM information_schema.processlist WHERE id = CONNECTION_ID()");
    assert!(host.starts_with("127.0.0.1:"), "{host}");
    assert_eq!(asked(balancer.rw, &[], "SELECT CURRENT_USER()"), "application@127.0.0.1");
    // Probes come from the balancer's own address.
    let monitors = cluster.ask(
        0,
        "SELECT DISTINCT SUBSTRING_INDEX(host, ':', 1) FROM information_schema.processlist WHERE user = 'monitor'",
    );
    assert_eq!(monitors, BALANCER);
}

fn tls_goes_from_the_client_to_the_node(cluster: &Mariadb, balancer: &Balancer) {
    let ca = format!("--ssl-ca={}", cluster.path("ca.pem").display());
    let verified = [ca.as_str(), "--ssl-verify-server-cert"];
    let cipher = asked(balancer.rw, &verified, "SHOW STATUS LIKE 'Ssl_cipher'");
    assert!(cipher.starts_with("Ssl_cipher\tTLS"), "{cipher}");
}

fn probes_accept_the_certificates_of_the_manual(cluster: &Mariadb) {
    make_manual_certificates(&cluster.path(""));
    let trusting = |file: &str| balance_with(cluster, "en", &format!("tls_ca = \"{}\"", cluster.path(file).display()));
    for (certificate, trusted, other) in [("own.crt", "own.crt", "ca.pem"), ("plain.crt", "ca.pem", "own.crt")] {
        fs::copy(cluster.path(certificate), cluster.path("server.crt")).unwrap();
        cluster.ask(0, "FLUSH LOCAL SSL");
        for balancer in [balance(cluster, "en"), trusting(trusted)] {
            until(certificate, || balancer.primary());
        }
        trusting(other).reported("1", "probe_error", "not issued by any of the configured CAs");
    }
    assert!(
        cluster.log(0).contains("Access denied for user 'postroad-declined'"),
        "the log should show the aborted handshake"
    );
}

fn two_writable_nodes_are_refused_until_one_has_a_higher_epoch(cluster: &Mariadb, balancer: &Balancer) {
    let mut open = session(balancer.rw);
    let mut printed = BufReader::new(open.stdout.take().unwrap());
    let mut typed = open.stdin.take().unwrap();
    typed.write_all(b"SELECT @@server_id;\n").unwrap();
    let mut line = String::new();
    printed.read_line(&mut line).unwrap();
    assert_eq!(line, "1\n");

    cluster.ask(1, "STOP SLAVE; SET GLOBAL read_only = 0");
    until("writes are rejected", || {
        let output = application(balancer.rw, &[], "SELECT 1");
        String::from_utf8_lossy(&output.stderr).contains("9043").then_some(())
    });
    assert_eq!(balancer.primary(), None);
    // `close_rw_on_primary_change` closes the open connection, which the client notices on its next query.
    typed.write_all(b"SELECT 1;\n").unwrap();
    drop(typed);
    let ended = open.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert!(!ended.status.success() && (printed.contains("2013") || printed.contains("2006")), "{printed}");

    cluster.ask(1, "SET sql_log_bin = 0; UPDATE ops.failover SET epoch = 2");
    until("the new primary is detected", || (balancer.primary().as_deref() == Some("2")).then_some(()));
    assert_eq!(asked(balancer.rw, &[], "SELECT @@server_id"), "2");
}

// Servers with MariaDB's defaults: no TLS, host names, and a replica that accepts writes.
#[test]
fn default_servers_keep_roles_during_monitor_errors_and_replicas_get_no_writes() {
    const DEFAULTS: [&str; 4] = ["--skip-ssl", "--skip-name-resolve=0", "--read-only=0", "--performance-schema=1"];
    let Some(mut cluster) = Mariadb::installed(2) else { return };
    cluster.launch(0, &DEFAULTS);
    cluster.launch(1, &[&DEFAULTS[..], &["--skip-log-bin"]].concat());
    cluster.accounts();
    cluster.follow(1);
    let balancer = balance(&cluster, "en");
    balancer.settle("1", &["2"]);
    monitor_errors_do_not_affect_clients(&cluster, &balancer);
    probes_need_no_disk_space(&cluster, &balancer);
    probes_leave_no_transaction_open(&cluster, &balancer);

    let no_primary = |part: &str| {
        until(part, || balancer.status()["no_primary"].as_str().filter(|why| why.contains(part)).map(drop));
        assert!(refused(balancer.rw).contains("9043"));
    };
    cluster.stop(0);
    no_primary("2 accepts writes but replicates from another server");
    let circular = balance_with(&cluster, "en", "circular_replication = true");
    until("the status reports the next problem", || {
        circular.status()["no_primary"].as_str()?.contains("has no replication log").then_some(())
    });
    drop(circular);
    cluster.ask(1, "STOP SLAVE");
    no_primary("2 accepts writes but has no replication log");
    cluster.stop(1);
    cluster.launch(1, &[&DEFAULTS[..], &["--skip-slave-start=0"]].concat());
    no_primary("2 accepts writes but replicates from another server");
    balance_with(&cluster, "en", "circular_replication = true").settle("2", &[]);
    cluster.ask(1, "STOP SLAVE");
    balancer.settle("2", &[]);
}

/// Demotes the primary and promotes it again, which proves that probes have succeeded on both nodes.
fn demotion_is_detected(cluster: &Mariadb, balancer: &Balancer) {
    cluster.ask(0, "SET GLOBAL read_only = 1");
    until("the balancer has detected the demotion", || {
        balancer.status()["no_primary"].as_str()?.starts_with("2 accepts writes but replicates").then_some(())
    });
    cluster.ask(0, "SET GLOBAL read_only = 0");
    balancer.settle("1", &["2"]);
}

/// The size limit makes temporary tables fail, as they do on a full disk.
fn probes_need_no_disk_space(cluster: &Mariadb, balancer: &Balancer) {
    for node in 0..2 {
        cluster.ask(node, "SET GLOBAL tmp_disk_table_size = 1024; KILL USER monitor");
    }
    demotion_is_detected(cluster, balancer);
    active_sessions_are_counted(cluster, balancer);
    for node in ["1", "2"] {
        until("the probes succeed", || balancer.node(node)["probe_error"].is_null().then_some(()));
    }
    for node in 0..2 {
        cluster.ask(node, "SET GLOBAL tmp_disk_table_size = DEFAULT");
    }
}

fn probes_leave_no_transaction_open(cluster: &Mariadb, balancer: &Balancer) {
    cluster.ask(0, "SET GLOBAL autocommit = 0; KILL USER monitor");
    demotion_is_detected(cluster, balancer);
    cluster.ask(0, "SET lock_wait_timeout = 20; ALTER TABLE ops.failover COMMENT 'changed'");
    cluster.ask(0, "SET GLOBAL autocommit = 1");
}

fn monitor_errors_do_not_affect_clients(cluster: &Mariadb, balancer: &Balancer) {
    let mut open = session(balancer.rw);
    let mut typed = open.stdin.take().unwrap();
    let generation = balancer.status()["generation"].clone();
    let account = format!("monitor@'{BALANCER}'");
    let alter = |how: &str| format!("ALTER USER {account} {how}");
    let password = alter(&format!("IDENTIFIED BY '{MONITOR_PASSWORD}'"));
    let right = |what: &str| (format!("REVOKE {what} FROM {account}"), format!("GRANT {what} TO {account}"));
    let table = [
        ((alter("IDENTIFIED BY 'changed'"), password.clone()), "error 1045"),
        ((alter("ACCOUNT LOCK"), alter("ACCOUNT UNLOCK")), "error 4151"),
        ((alter("PASSWORD EXPIRE"), password), "error 1820"),
        ((alter("WITH MAX_USER_CONNECTIONS -1"), alter("WITH MAX_USER_CONNECTIONS 0")), "error 1226"),
        (right("PROCESS ON *.*"), "needs the PROCESS privilege"),
        (right("SELECT ON ops.*"), "monitor.epoch_query: error 1142"),
    ];
    assert!(!cluster.log(0).contains("user: 'monitor'"), "a probe's connection was aborted");
    for ((trouble, cure), named) in table {
        cluster.ask(0, &format!("{trouble}; KILL USER monitor"));
        let node = balancer.reported("1", "probe_error", named);
        assert_eq!((&node["healthy"], &node["failures"]), (&true.into(), &0.into()), "{node}");
        assert!(String::from_utf8(balancer.ask(&[]).stdout).unwrap().contains("unwatched"));
        assert_eq!(asked(balancer.rw, &[], "SELECT @@server_id"), "1");
        assert_eq!(asked(balancer.ro, &[], "SELECT @@server_id"), "2", "{named}");
        cluster.ask(0, &cure);
        until("the balancer logs in again", || balancer.node("1")["probe_error"].is_null().then_some(()));
    }
    assert_eq!(balancer.status()["generation"], generation);
    typed.write_all(b"SELECT 'still open';\n").unwrap();
    drop(typed);
    assert_eq!(open.wait_with_output().unwrap().stdout, b"still open\n");

    // Only a few of the fifteen probes attempt to log in.
    let tls_required = balance_with(cluster, "en", "tls = \"required\"");
    tls_required.reported("1", "probe_error", "the node does not support TLS");
    until("more probes have run", || (tls_required.node("1")["failures"].as_u64()? >= 15).then_some(()));
    let logins = cluster.log(0).matches("Access denied for user 'postroad-declined'").count() as u64;
    let probes = tls_required.node("1")["failures"].as_u64().unwrap();
    assert!((1..=probes / 2).contains(&logins), "{logins} logins in {probes} probes");
    let errors = "SELECT IFNULL(SUM(count_handshake_errors), 0) FROM performance_schema.host_cache";
    assert_eq!(cluster.ask(0, errors), "0");
}

#[test]
fn transactions_from_another_source_do_not_hide_replica_lag() {
    let Some(mut cluster) = Mariadb::installed(3) else { return };
    for node in 0..3 {
        cluster.launch(node, &[]);
    }
    cluster.accounts();
    cluster.follow(1);
    let source = format!("master_host = '127.0.0.1', master_port = {}, master_user = 'root'", cluster.port(2));
    cluster.ask(1, &format!("CHANGE MASTER 'other' TO {source}, master_use_gtid = no; START SLAVE 'other'"));
    let proxy = format!("engine = \"mariadb\"\nsource = \"{BALANCER}\"");
    let nodes = cluster.lines().lines().take(2).collect::<Vec<_>>().join("\n");
    let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\nperiod_ms = 300");
    let balancer = Balancer::start(&proxy, &nodes, &monitor, "max_lag_seconds = 1");
    // The other replication source either has its own GTID domain or, by default, shares the primary's domain.
    for domain in [7, 0] {
        cluster.ask(2, &format!("SET gtid_domain_id = {domain}, gtid_seq_no = 5000; CREATE DATABASE other{domain}"));
        until("the transaction is replicated", || {
            cluster.ask(1, "SELECT @@gtid_slave_pos").find(&format!("{domain}-3-5000"))
        });
        balancer.settle("1", &["2"]);
        cluster.ask(1, "STOP SLAVE SQL_THREAD");
        cluster.ask(0, &format!("CREATE DATABASE own{domain}"));
        balancer.reported("2", "no_reads", "behind");
        cluster.ask(1, "START SLAVE SQL_THREAD");
        balancer.settle("1", &["2"]);
    }
}

// DB-20
#[test]
fn read_connections_to_a_lagging_replica_are_closed_unless_a_dump_causes_the_lag() {
    let Some(cluster) = Mariadb::start(2) else { return };
    let proxy = format!("engine = \"mariadb\"\nsource = \"{BALANCER}\"");
    let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\nperiod_ms = 300\ntimeout_ms = 3000");
    let balancer =
        Balancer::start(&proxy, &cluster.lines(), &monitor, "max_lag_seconds = 1\nclose_ro_after_lag_seconds = 2");
    balancer.settle("1", &["2", "3"]);
    cluster.ask(0, "CREATE TABLE shop.orders (id INT)");
    for node in 1..3 {
        until("the table is replicated", || (cluster.ask(node, "SHOW TABLES IN shop") == "orders").then_some(()));
    }
    let run = |client: &mut Child, query: &str| {
        writeln!(client.stdin.as_mut().unwrap(), "{query}; SELECT @@server_id;").unwrap();
        let mut line = String::new();
        BufReader::new(client.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        line.trim().to_owned()
    };
    let [mut dump, pooled] = ["2", "3"].map(|id| {
        until(id, || {
            let mut client = session(balancer.ro);
            if run(&mut client, "DO 0") == id {
                return Some(client);
            }
            client.wait().unwrap();
            None
        })
    });
    assert_eq!(run(&mut dump, "LOCK TABLES shop.orders READ"), "2");
    cluster.ask(0, "INSERT INTO shop.orders VALUES (1)");
    balancer.reported("2", "no_reads", "behind");

    // Node 3 falls behind later than node 2, for a reason that is not its sessions' fault.
    cluster.ask(2, "STOP SLAVE SQL_THREAD");
    cluster.ask(0, "INSERT INTO shop.orders VALUES (2)");
    until("the session on node 3 is closed", || balancer.log().find("closed 1 read connections to 3"));
    assert_eq!(run(&mut dump, "UNLOCK TABLES"), "2");
    for mut client in [dump, pooled] {
        client.wait().unwrap();
    }
}
