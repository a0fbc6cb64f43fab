//! Runs MariaDB on loopback, with a primary and replicas that use GTID replication. Each server is a separate process,
//! and accepts PROXY headers only from the balancer's address.

use std::{
    fs,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

use super::{
    ports::free_ports,
    programs,
    servers::{APPLICATION_PASSWORD, Home, MONITOR_PASSWORD, until},
};

/// The balancer's source address. The servers accept PROXY headers only from this address.
pub const BALANCER: &str = "127.0.0.9";

/// A primary and its replicas; the servers stop when it is dropped.
pub struct Mariadb {
    home: Home,
    ports: Vec<u16>,
    servers: Vec<Option<Child>>,
}

impl Mariadb {
    /// Starts the primary `1` and its replicas, `2` and so on. Returns `None` if MariaDB is not installed.
    #[track_caller]
    pub fn start(replicas: usize) -> Option<Self> {
        let mut cluster = Self::installed(1 + replicas)?;
        for node in 0..=replicas {
            cluster.launch(node, &[]);
        }
        cluster.accounts();
        for node in 1..=replicas {
            cluster.follow(node);
        }
        Some(cluster)
    }

    /// Creates the data directories of `count` servers without starting them.
    #[track_caller]
    pub fn installed(count: usize) -> Option<Self> {
        programs::find(&["mariadbd", "mariadb-install-db", "mariadb", "openssl"])?;
        let servers = (0..count).map(|_| None).collect();
        let cluster = Self { home: Home::new("mysql"), ports: free_ports(count), servers };
        cluster.home.make_certificate();
        for node in 0..count {
            cluster.install(node);
        }
        Some(cluster)
    }

    /// What a server has logged since its start.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.path(&format!("{node}.log"))).unwrap_or_default()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path(name)
    }

    pub fn port(&self, node: usize) -> u16 {
        self.ports[node]
    }

    /// The lines of `[nodes]`.
    pub fn lines(&self) -> String {
        let lines = self.ports.iter().enumerate().map(|(node, port)| format!("{} = \"127.0.0.1:{port}\"", node + 1));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(name);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").current_dir(self.home.directory());
        command.stdin(Stdio::null());
        if let Some((user, group)) = self.home.user {
            command.uid(user).gid(group);
        }
        command
    }

    /// A server deletes all temporary tables in its `tmpdir` on startup, so servers must not share that directory.
    fn directories(&self, node: usize) -> [String; 2] {
        ["datadir", "tmpdir"].map(|option| format!("--{option}={}", self.path(&format!("db-{node}")).display()))
    }

    fn install(&self, node: usize) {
        let mut install = self.program("mariadb-install-db");
        install.args(["--no-defaults", "--auth-root-authentication-method=normal", "--skip-test-db"]);
        install.args(["--skip-name-resolve", "--innodb-buffer-pool-size=16M"]);
        let output = install.args(self.directories(node)).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Starts a node's server and waits until it responds. `options` override the defaults.
    pub fn launch(&mut self, node: usize, options: &[&str]) {
        let mut server = self.program("mariadbd");
        server.arg("--no-defaults").args(self.directories(node));
        for (option, name) in [("socket", format!("{node}.sock")), ("ssl-ca", "ca.pem".into())] {
            server.arg(format!("--{option}={}", self.path(&name).display()));
        }
        server.arg(format!("--ssl-cert={}", self.path("server.crt").display()));
        server.arg(format!("--ssl-key={}", self.path("server.key").display()));
        server.args([
            format!("--port={}", self.port(node)),
            format!("--server-id={}", node + 1),
            format!("--read-only={}", u8::from(node > 0)),
            format!("--proxy-protocol-networks={BALANCER}"),
        ]);
        server.args(["--bind-address=127.0.0.1", "--log-bin=bin", "--log-slave-updates=1", "--gtid-strict-mode=0"]);
        server.args(["--innodb-buffer-pool-size=16M", "--innodb-flush-log-at-trx-commit=0", "--sync-binlog=0"]);
        server.args(["--skip-name-resolve", "--skip-slave-start"]).args(options);
        let log = fs::File::create(self.path(&format!("{node}.log"))).unwrap();
        server.stdout(log.try_clone().unwrap()).stderr(log);
        self.servers[node] = Some(server.spawn().unwrap());
        until("the server has started", || {
            client(self.port(node), "root", "", &[], "SELECT 1").status.success().then_some(())
        });
    }

    pub fn accounts(&self) {
        self.ask(0, &format!("CREATE USER monitor@'{BALANCER}' IDENTIFIED BY '{MONITOR_PASSWORD}'"));
        self.ask(0, &format!("GRANT PROCESS, REPLICATION CLIENT ON *.* TO monitor@'{BALANCER}'"));
        // The account is for the client's own address, so a login from the balancer's address would be rejected.
        self.ask(0, &format!("CREATE USER application@'127.0.0.1' IDENTIFIED BY '{APPLICATION_PASSWORD}'"));
        self.ask(0, "CREATE USER replica@'127.0.0.1' IDENTIFIED BY 'following'");
        self.ask(0, "GRANT REPLICATION SLAVE ON *.* TO replica@'127.0.0.1'");
        self.ask(
            0,
            "CREATE DATABASE ops; CREATE TABLE ops.failover (epoch BIGINT); INSERT INTO ops.failover VALUES (1)",
        );
        self.ask(0, "GRANT SELECT ON ops.* TO monitor@'127.0.0.9'");
        self.ask(0, "CREATE DATABASE shop; GRANT ALL ON shop.* TO application@'127.0.0.1'");
    }

    pub fn follow(&self, node: usize) {
        let primary = self.port(0);
        self.ask(
            node,
            &format!(
                "CHANGE MASTER TO master_host = '127.0.0.1', master_port = {primary}, master_user = 'replica', \
                 master_password = 'following', master_use_gtid = slave_pos; START SLAVE"
            ),
        );
        let written = self.ask(0, "SELECT @@gtid_binlog_pos");
        until("the replica has caught up", || (self.ask(node, "SELECT @@gtid_slave_pos") == written).then_some(()));
    }

    /// Runs a query on a node as the administrator, and returns the result.
    #[track_caller]
    pub fn ask(&self, node: usize, query: &str) -> String {
        let output = client(self.port(node), "root", "", &[], query);
        assert!(output.status.success(), "{query}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Stops a server cleanly.
    pub fn stop(&mut self, node: usize) {
        if let Some(mut server) = self.servers[node].take() {
            let _ = kill_process(Pid::from_raw(server.id().cast_signed()).unwrap(), Signal::TERM);
            until("the server has exited", || server.try_wait().unwrap());
        }
    }
}

/// Runs the `mariadb` client the way a user would.
pub fn client(port: u16, user: &str, password: &str, more: &[&str], query: &str) -> Output {
    let mut client = Command::new("mariadb");
    client.env_clear().env("PATH", "/usr/bin:/bin").env("MYSQL_PWD", password).stdin(Stdio::null());
    client.args(["--no-defaults", "--host=127.0.0.1", "--batch", "--skip-column-names", "--connect-timeout=20"]);
    client.arg(format!("--port={port}")).arg(format!("--user={user}")).args(more);
    client.args(["--execute", query]).output().unwrap()
}

impl Drop for Mariadb {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (0..self.servers.len()).for_each(|node| eprintln!("the log of server {node}:\n{}", self.log(node)));
        }
        for server in &mut self.servers {
            if let Some(mut server) = server.take() {
                let _ = server.kill();
                let _ = server.wait();
            }
        }
    }
}
