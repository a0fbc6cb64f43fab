//! Tests the database balancer in front of real MySQL, with its default settings and the documented privileges.
//! `POSTROAD_MYSQL` points to the directory that contains `bin/mysqld`.

use std::{
    env, fs,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};

use postroad_test_support::{
    balancer::Balancer,
    ports::free_ports,
    servers::{MONITOR_PASSWORD, until},
    skip::skip,
};

/// A MySQL server. It is killed on drop.
struct Server {
    programs: PathBuf,
    directory: tempfile::TempDir,
    port: u16,
    process: Child,
}

impl Server {
    fn start(programs: PathBuf, id: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = free_ports(1)[0];
        let server = || {
            let mut server = Command::new(programs.join("mysqld"));
            server.arg("--no-defaults").arg(format!("--datadir={}", directory.path().join("data").display()));
            // Only root needs `--user`. For other users it just causes a warning.
            server.args(["--user=root", "--innodb-buffer-pool-size=16M"]).stdin(Stdio::null());
            server
        };
        let output = server().arg("--initialize-insecure").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let mut server = server();
        server.args([format!("--port={port}"), format!("--server-id={id}")]);
        server.args(["--bind-address=127.0.0.1", "--socket=socket", "--mysqlx=OFF"]);
        server.args(["--gtid-mode=OFF", "--enforce-gtid-consistency=ON"]);
        let process = server.stderr(fs::File::create(directory.path().join("log")).unwrap()).spawn().unwrap();
        let server = Self { programs, directory, port, process };
        until("the server has started", || server.client(port, "SELECT 1").status.success().then_some(()));
        server
    }

    fn client(&self, port: u16, query: &str) -> Output {
        let mut client = Command::new(self.programs.join("mysql"));
        client.args(["--no-defaults", "--host=127.0.0.1", "--user=root", "--batch", "--skip-column-names"]);
        client.arg(format!("--port={port}")).args(["--execute", query]).stdin(Stdio::null()).output().unwrap()
    }

    #[track_caller]
    fn ask_at(&self, port: u16, query: &str) -> String {
        let output = self.client(port, query);
        assert!(output.status.success(), "{query}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    #[track_caller]
    fn ask(&self, query: &str) -> String {
        self.ask_at(self.port, query)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.directory.path().join("log")).unwrap_or_default());
        }
    }
}

#[test]
fn mysql_works_with_documented_privileges_or_reports_missing_setting() {
    let Some(prefix) = env::var_os("POSTROAD_MYSQL") else { return skip("POSTROAD_MYSQL is not set") };
    let [primary, replica] = [1, 2].map(|id| Server::start(PathBuf::from(&prefix).join("bin"), id));
    let account = "monitor@'127.0.0.1'";
    primary.ask(&format!("CREATE USER {account} IDENTIFIED BY '{MONITOR_PASSWORD}'"));
    primary.ask(&format!("GRANT PROCESS, REPLICATION CLIENT ON *.* TO {account}"));
    let source =
        format!("source_host = '127.0.0.1', source_port = {}, source_user = 'root', source_ssl = 1", primary.port);
    replica.ask(&format!("CHANGE REPLICATION SOURCE TO {source}; START REPLICA"));
    let nodes = format!("1 = \"127.0.0.1:{}\"\n2 = \"127.0.0.1:{}\"", primary.port, replica.port);
    let start = |monitor: &str, routing: &str| {
        let monitor = format!("user = \"monitor\"\npassword = \"{MONITOR_PASSWORD}\"\nperiod_ms = 300\n{monitor}");
        Balancer::start("engine = \"mysql\"", &nodes, &monitor, routing)
    };

    let ca = format!("tls_ca = \"{}\"", primary.directory.path().join("data/ca.pem").display());
    for tls in ["", "tls = \"disabled\"", &ca] {
        start(tls, "").reported("1", "probe_error", "set [routing] proxy_protocol = false");
        // An account's first login uses a different authentication path than later logins.
        primary.ask("FLUSH PRIVILEGES");
        let balancer = start(tls, "proxy_protocol = false");
        until("there is a primary", || balancer.primary());
    }

    start("", "proxy_protocol = false\nmax_lag_bytes = 0\nmax_lag_seconds = 0").settle("1", &["2"]);
    let balancer = start("", "proxy_protocol = false");
    balancer.reported("2", "no_reads", "gtid_mode = ON");
    for mode in ["OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"] {
        for server in [&replica, &primary] {
            server.ask(&format!("SET GLOBAL gtid_mode = {mode}"));
        }
    }
    balancer.settle("1", &["2"]);
    assert_eq!([balancer.rw, balancer.ro].map(|port| primary.ask_at(port, "SELECT @@server_id")), ["1", "2"]);

    // Transactions from another source must not hide that the replica has stopped applying the primary's transactions.
    replica.ask("SET GLOBAL gtid_purged = '+3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5000'; STOP REPLICA SQL_THREAD");
    primary.ask("CREATE DATABASE shop");
    balancer.reported("2", "no_reads", "behind");
    replica.ask("START REPLICA SQL_THREAD");
    balancer.settle("1", &["2"]);

    let password = format!("IDENTIFIED BY '{MONITOR_PASSWORD}'");
    for (trouble, cure, named) in [("ACCOUNT LOCK", "ACCOUNT UNLOCK", "3118"), ("PASSWORD EXPIRE", &password, "1862")] {
        primary.ask(&format!("ALTER USER {account} {trouble}"));
        assert_eq!(balancer.reported("1", "probe_error", named)["failures"], 0);
        primary.ask(&format!("ALTER USER {account} {cure}"));
        until("the balancer logs in again", || balancer.node("1")["probe_error"].is_null().then_some(()));
    }

    // Offline mode still admits administrators, and the monitor may be one.
    for grant in ["PROCESS", "CONNECTION_ADMIN"] {
        primary.ask(&format!("GRANT {grant} ON *.* TO {account}"));
        until("the grant is replicated", || replica.ask(&format!("SHOW GRANTS FOR {account}")).find(grant));
        replica.ask("SET GLOBAL offline_mode = ON");
        balancer.reported("2", "aside", "offline");
        assert_eq!(primary.ask_at(balancer.ro, "SELECT @@server_id"), "1");
        replica.ask("SET GLOBAL offline_mode = OFF");
        balancer.settle("1", &["2"]);
    }

    drop(primary);
    until("writes are rejected", || balancer.status()["no_primary"].as_str()?.contains("replicates").then_some(()));
    replica.ask("STOP REPLICA");
    balancer.settle("2", &[]);
}
