//! Runs PostgreSQL clusters on loopback. The primary is created by `initdb` and the standbys by `pg_basebackup`. Each
//! server is a separate process.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

use super::{
    ports::free_ports,
    programs,
    servers::{APPLICATION_PASSWORD, Home, MONITOR_PASSWORD, until},
    skip::skip,
};

/// The programs that must be installed.
const PROGRAMS: [&str; 5] = ["initdb", "postgres", "pg_basebackup", "psql", "openssl"];

/// A cluster; its servers stop when it is dropped.
pub struct PostgresCluster {
    home: Home,
    /// The path of each of [`PROGRAMS`].
    programs: Vec<PathBuf>,
    nodes: Vec<Node>,
    tls: bool,
    /// The network namespace of the first node, if that node is not on loopback.
    namespace: Option<NetworkNamespace>,
}

struct Node {
    host: String,
    port: u16,
    server: Option<Child>,
}

/// A separate network whose only connection can be cut. It is removed when this is dropped.
struct NetworkNamespace {
    name: String,
    near: String,
    /// The address inside the namespace.
    far: String,
}

impl NetworkNamespace {
    fn make() -> Self {
        let number = std::process::id();
        let name = format!("postroad-{number}");
        let near = format!("prn{number}");
        let network = format!("10.98.{}", number % 250);
        let apart = Self { far: format!("{network}.2"), name, near };
        let gateway = format!("{network}.1");
        let peer = format!("prf{number}");
        apart.ip(&["netns", "add", &apart.name]);
        apart.ip(&["link", "add", &apart.near, "type", "veth", "peer", "name", &peer, "netns", &apart.name]);
        apart.ip(&["addr", "add", &format!("{gateway}/24"), "dev", &apart.near]);
        apart.ip(&["link", "set", &apart.near, "up"]);
        apart.ip(&["-n", &apart.name, "addr", "add", &format!("{}/24", apart.far), "dev", &peer]);
        apart.ip(&["-n", &apart.name, "link", "set", &peer, "up"]);
        apart
    }

    fn ip(&self, arguments: &[&str]) {
        let output = Command::new("ip").args(arguments).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{}: ip {arguments:?}: {printed}", self.name);
    }
}

impl Drop for NetworkNamespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.name]).output();
    }
}

impl PostgresCluster {
    /// Starts the primary `db-1` and its streaming standbys, `db-2` and so on. Returns `None` if PostgreSQL is missing.
    #[track_caller]
    pub fn start(standbys: usize, tls: bool) -> Option<Self> {
        Self::make(standbys, tls, false)
    }

    /// Starts only a primary, in a separate network that [`PostgresCluster::cut`] can disconnect.
    #[track_caller]
    pub fn start_apart() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            skip("network namespaces need root");
            return None;
        }
        programs::find(&["ip", "setpriv"])?;
        Self::make(0, false, true)
    }

    fn make(standbys: usize, tls: bool, apart: bool) -> Option<Self> {
        let programs = programs::find(&PROGRAMS)?;
        let namespace = apart.then(NetworkNamespace::make);
        let host = namespace.as_ref().map_or("127.0.0.1", |apart| apart.far.as_str());
        let ports = free_ports(1 + standbys).into_iter();
        let nodes = ports.map(|port| Node { host: host.to_owned(), port, server: None }).collect();
        let mut cluster = Self { home: Home::new("postgres"), programs, nodes, tls, namespace };
        cluster.make_primary();
        for standby in 1..=standbys {
            cluster.make_standby(standby);
        }
        let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        until("the standbys are streaming", || (cluster.ask(0, streaming) == standbys.to_string()).then_some(()));
        Some(cluster)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path(name)
    }

    pub fn data(&self, node: usize) -> PathBuf {
        self.path(&format!("db-{}", node + 1))
    }

    pub fn port(&self, node: usize) -> u16 {
        self.nodes[node].port
    }

    /// `host:port` of a node.
    pub fn address(&self, node: usize) -> String {
        format!("{}:{}", self.nodes[node].host, self.port(node))
    }

    /// Disconnects the cluster's separate network without closing any connection, or reconnects it.
    pub fn cut(&self, cut: bool) {
        let apart = self.namespace.as_ref().unwrap();
        apart.ip(&["link", "set", &apart.near, if cut { "down" } else { "up" }]);
    }

    fn program(&self, name: &str) -> Command {
        let index = PROGRAMS.iter().position(|program| *program == name).unwrap();
        let mut command = Command::new(&self.programs[index]);
        command.env_clear().env("PATH", "/usr/bin:/bin").current_dir(self.home.directory()).stdin(Stdio::null());
        if let Some((user, group)) = self.home.user {
            command.uid(user).gid(group);
        }
        command
    }

    #[track_caller]
    fn run(command: &mut Command) {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn make_primary(&mut self) {
        let data = self.data(0);
        let mut initdb = self.program("initdb");
        initdb.args(["--auth=trust", "--username=admin", "--no-sync", "--encoding=UTF8", "--locale=C", "--pgdata"]);
        Self::run(initdb.arg(&data));
        // The administrator and replication connect without a password, as they would over a local socket.
        let rules = "host replication all 127.0.0.1/32 trust\nhost all admin 127.0.0.1/32 trust\n\
                     host all admin 10.98.0.0/16 trust\n\
                     host all all all scram-sha-256\n";
        fs::write(data.join("pg_hba.conf"), rules).unwrap();
        if self.tls {
            self.make_certificate(&data);
        }
        self.launch(0);
        self.ask(0, &format!("CREATE ROLE monitor LOGIN PASSWORD '{MONITOR_PASSWORD}' IN ROLE pg_monitor"));
        self.ask(0, &format!("CREATE ROLE application LOGIN PASSWORD '{APPLICATION_PASSWORD}'"));
        self.ask(0, "CREATE DATABASE shop OWNER application");
    }

    /// Puts a certificate into the data directory, so that standbys copy it.
    fn make_certificate(&self, data: &Path) {
        self.home.make_certificate();
        for name in ["server.key", "server.crt"] {
            fs::copy(self.path(name), data.join(name)).unwrap();
            fs::set_permissions(data.join(name), fs::Permissions::from_mode(0o600)).unwrap();
            self.home.own(&data.join(name));
        }
    }

    fn make_standby(&mut self, node: usize) {
        let mut backup = self.program("pg_basebackup");
        backup.args([
            "--host=127.0.0.1",
            "--username=admin",
            "--checkpoint=fast",
            "--no-sync",
            "--write-recovery-conf",
        ]);
        backup.arg(format!("--port={}", self.port(0))).arg("--pgdata").arg(self.data(node));
        Self::run(&mut backup);
        self.launch(node);
    }

    /// Starts a node's server and waits until it responds.
    pub fn launch(&mut self, node: usize) {
        let mut server = self.program("postgres");
        if let (Some(apart), Some((user, group))) = (&self.namespace, self.home.user) {
            let user = format!("--reuid={user}");
            let group = format!("--regid={group}");
            let program = server.get_program().to_owned();
            server = Command::new("ip");
            server.current_dir(self.home.directory()).stdin(Stdio::null());
            server.args(["netns", "exec", &apart.name, "setpriv", &user, &group, "--clear-groups"]).arg(program);
        }
        server.arg("-D").arg(self.data(node));
        // Only the tests use this name. `cluster_name` is the same on all servers, as in Debian's default
        // configuration.
        let name = format!("tests.node=db-{}", node + 1);
        let port = format!("port={}", self.port(node));
        let tls = if self.tls { "ssl=on" } else { "ssl=off" };
        let listen = format!("listen_addresses={}", self.nodes[node].host);
        let settings = [
            name.as_str(),
            "cluster_name=15/main",
            &port,
            tls,
            &listen,
            "unix_socket_directories=",
            "fsync=off",
            "shared_buffers=16MB",
            "max_connections=40",
            "wal_level=replica",
            "max_wal_senders=6",
            "wal_keep_size=256MB",
            "hot_standby=on",
            "wal_retrieve_retry_interval=200ms",
            "recovery_target_timeline=latest",
        ];
        for setting in settings {
            server.args(["-c", setting]);
        }
        let log = fs::OpenOptions::new().create(true).append(true).open(self.path(&format!("{node}.log"))).unwrap();
        server.stdout(log.try_clone().unwrap()).stderr(log);
        self.nodes[node].server = Some(server.spawn().unwrap());
        until("the server has started", || self.psql(node, "SELECT 1").status.success().then_some(()));
    }

    fn psql(&self, node: usize, query: &str) -> Output {
        let mut psql = Command::new("/usr/bin/psql");
        psql.env_clear().env("PGCONNECT_TIMEOUT", "5").stdin(Stdio::null());
        let to = format!("host={} port={} user=admin dbname=postgres", self.nodes[node].host, self.port(node));
        psql.args(["-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", "-d", &to, "-c", query]).output().unwrap()
    }

    /// Runs a query on a node as the administrator, and returns the result.
    #[track_caller]
    pub fn ask(&self, node: usize, query: &str) -> String {
        let output = self.psql(node, query);
        assert!(output.status.success(), "db-{}: {query}: {}", node + 1, String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Promotes a standby to primary, which starts the next timeline.
    pub fn promote(&self, node: usize) {
        assert_eq!(self.ask(node, "SELECT pg_promote(true, 60)"), "t");
    }

    /// Stops a server cleanly; its clients are disconnected.
    pub fn stop(&mut self, node: usize) {
        let Some(mut server) = self.nodes[node].server.take() else { return };
        signal(server.id(), Signal::INT);
        let ended = until("the server has exited", || server.try_wait().unwrap());
        assert!(ended.success() || ended.code().is_some(), "{ended}");
    }

    /// Pauses or resumes all processes of a server. A paused server still accepts TCP connections but never responds.
    pub fn pause(&self, node: usize, pause: bool) {
        let server = self.nodes[node].server.as_ref().unwrap().id();
        let which = if pause { Signal::STOP } else { Signal::CONT };
        if pause {
            signal(server, which);
        }
        for child in children(server) {
            signal(child, which);
        }
        if !pause {
            signal(server, which);
        }
    }

    /// Pauses or resumes only the postmaster. While it is paused, open sessions continue and new ones get no response.
    pub fn pause_accepting(&self, node: usize, pause: bool) {
        let server = self.nodes[node].server.as_ref().unwrap().id();
        signal(server, if pause { Signal::STOP } else { Signal::CONT });
    }

    /// Restarts a primary as a standby of `of`.
    pub fn demote(&mut self, node: usize, of: usize) {
        self.stop(node);
        let primary = format!("primary_conninfo = 'host=127.0.0.1 port={} user=admin'\n", self.port(of));
        let file = self.data(node).join("postgresql.auto.conf");
        let before = fs::read_to_string(&file).unwrap_or_default();
        fs::write(&file, before + &primary).unwrap();
        fs::write(self.data(node).join("standby.signal"), "").unwrap();
        self.home.own(&self.data(node).join("standby.signal"));
        self.launch(node);
    }
}

impl Drop for PostgresCluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(mut server) = node.server.take() {
                for child in children(server.id()) {
                    signal(child, Signal::CONT);
                }
                signal(server.id(), Signal::CONT);
                signal(server.id(), Signal::QUIT);
                let _ = server.wait();
            }
        }
    }
}

fn signal(process: u32, signal: Signal) {
    // A process that has already exited needs no signal.
    let _ = kill_process(Pid::from_raw(process.cast_signed()).unwrap(), signal);
}

/// The processes that `parent` has started.
fn children(parent: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let is_child = |process: &u32| {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
        let after_name = stat.rsplit(')').next().unwrap_or_default();
        after_name.split_whitespace().nth(1) == Some(&parent.to_string())
    };
    numbers.filter(is_child).collect()
}
