//! Runs a PostgreSQL cluster under Patroni, with etcd and two members that each have their own loopback address.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use super::{
    ports::free_ports,
    programs,
    servers::{APPLICATION_PASSWORD, Home, MONITOR_PASSWORD, until},
};

/// The number of seconds for which the leader lock remains valid after its last renewal.
pub const LOCK_SECONDS: u64 = 8;

/// The default port of the REST API.
pub const DEFAULT_PORT: u16 = 8008;

/// A running cluster. All its processes are stopped on drop.
pub struct Patroni {
    home: Home,
    programs: Vec<PathBuf>,
    etcd: Option<Child>,
    members: [Option<Child>; 2],
    /// The ports of etcd, PostgreSQL and the REST API.
    etcd_port: u16,
    postgres: u16,
    pub rest: u16,
    /// Whether the REST API uses TLS and `db-2` has the tag `noloadbalance`.
    is_special: bool,
}

impl Patroni {
    /// Starts a cluster with streaming replication between `db-1` and `db-2`. Returns `None` if a program is missing.
    #[track_caller]
    pub fn start() -> Option<Self> {
        Self::start_with(false)
    }

    /// Like [`Self::start`], with the REST API on Patroni's default port.
    #[track_caller]
    pub fn start_on_default_port() -> Option<Self> {
        Self::start_on(Some(DEFAULT_PORT), false)
    }

    /// Like [`Self::start`]. If `is_special` is set, the REST API uses TLS with the CA in `ca.pem`, and `db-2` has the
    /// tag `noloadbalance`.
    #[track_caller]
    pub fn start_with(is_special: bool) -> Option<Self> {
        Self::start_on(None, is_special)
    }

    #[track_caller]
    fn start_on(rest: Option<u16>, is_special: bool) -> Option<Self> {
        let programs = programs::find(&["etcd", "patroni", "pg_controldata", "psql", "openssl"])?;
        let ports = free_ports(4);
        let mut cluster = Self {
            home: Home::new("postgres"),
            programs,
            etcd: None,
            members: [None, None],
            etcd_port: ports[0],
            postgres: ports[1],
            rest: rest.unwrap_or(ports[2]),
            is_special,
        };
        if is_special {
            cluster.home.make_certificate();
        }
        let client = format!("http://127.0.0.1:{}", ports[0]);
        let peer = format!("http://127.0.0.1:{}", ports[3]);
        let cluster_of_one = format!("default={peer}");
        let data = cluster.home.path("etcd");
        let mut etcd = cluster.program(0);
        etcd.arg("--data-dir").arg(data);
        for (flag, value) in [
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster", &cluster_of_one),
        ] {
            etcd.args([flag, value]);
        }
        cluster.etcd = Some(cluster.spawn(&mut etcd, "etcd.log"));
        until("etcd listens", || TcpStream::connect(("127.0.0.1", ports[0])).ok());
        for member in 0..2 {
            fs::write(cluster.home.path(&format!("{member}.yml")), cluster.configuration(member)).unwrap();
            cluster.launch(member);
            // The first member becomes the primary.
            let role = if member == 0 { "/primary" } else { "/replica" };
            let logged = if member == 0 { "the leader with the lock" } else { "following a leader" };
            until(role, || {
                if is_special {
                    return cluster.log(member).contains(logged).then_some(());
                }
                (cluster.ask(member, "GET", role, "")? == 200).then_some(())
            });
        }
        Some(cluster)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path(name)
    }

    /// A member's loopback address. It is derived from a reserved port, so no other test uses it.
    pub fn host(&self, member: usize) -> String {
        let [high, low] = self.postgres.to_be_bytes();
        format!("127.{high}.{low}.{}", 11 + member)
    }

    /// `host:port` of a member's database.
    pub fn address(&self, member: usize) -> String {
        format!("{}:{}", self.host(member), self.postgres)
    }

    fn configuration(&self, member: usize) -> String {
        let host = self.host(member);
        let postgres = self.postgres;
        let rest = self.rest;
        let etcd = self.etcd_port;
        let home = self.home.directory().display();
        let programs = self.programs[2].parent().map_or(Path::new("").display(), Path::display);
        let tls = format!(", certfile: {home}/server.crt, keyfile: {home}/server.key");
        let (tls, tagged) = if self.is_special { (tls.as_str(), member == 1) } else { ("", false) };
        format!(
            "scope: shop\nname: db-{number}\ntags: {{noloadbalance: {tagged}}}\n\
             restapi: {{listen: '{host}:{rest}', connect_address: '{host}:{rest}'{tls}}}\n\
             etcd3: {{host: '127.0.0.1:{etcd}'}}\n\
             bootstrap:\n  \
               dcs: {{ttl: {LOCK_SECONDS}, loop_wait: 1, retry_timeout: 3, postgresql: {{parameters: {{fsync: 'off'}}}}}}\n  \
               initdb: [no-sync, {{encoding: UTF8}}, {{locale: C}}]\n\
             postgresql:\n  \
               listen: '{host}:{postgres}'\n  connect_address: '{host}:{postgres}'\n  \
               data_dir: {home}/data-{number}\n  bin_dir: {programs}\n  pgpass: {home}/pass-{number}\n  \
               pg_hba: ['host all admin 127.0.0.0/8 trust', 'host replication admin 127.0.0.0/8 trust',\n    \
                        'host all all 127.0.0.0/8 scram-sha-256']\n  \
               authentication: {{superuser: {{username: admin}}, replication: {{username: admin}}}}\n  \
               parameters: {{unix_socket_directories: '', shared_buffers: 16MB}}\n",
            number = member + 1,
        )
    }

    fn program(&self, which: usize) -> Command {
        let mut command = Command::new(&self.programs[which]);
        command.env_clear().env("PATH", "/usr/bin:/bin").current_dir(self.home.directory()).stdin(Stdio::null());
        if let Some((user, group)) = self.home.user {
            command.uid(user).gid(group);
        }
        command
    }

    fn spawn(&self, command: &mut Command, log: &str) -> Child {
        let log = fs::File::create(self.home.path(log)).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
    }

    fn launch(&mut self, member: usize) {
        let mut patroni = self.program(1);
        patroni.arg(self.home.path(&format!("{member}.yml")));
        self.members[member] = Some(self.spawn(&mut patroni, &format!("{member}.log")));
    }

    /// Sends a request to a member's REST API and returns the status, or `None` if there is no response.
    pub fn ask(&self, member: usize, method: &str, path: &str, body: &str) -> Option<u16> {
        let mut stream = TcpStream::connect((self.host(member).as_str(), self.rest)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let length = body.len();
        write!(stream, "{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        response.split(' ').nth(1)?.parse().ok()
    }

    /// Runs a query on a member as the administrator, and returns the result.
    #[track_caller]
    pub fn query(&self, member: usize, query: &str) -> String {
        let to = format!("host={} port={} user=admin dbname=postgres", self.host(member), self.postgres);
        let mut psql = Command::new(&self.programs[3]);
        psql.env_clear().env("PGCONNECT_TIMEOUT", "5").stdin(Stdio::null());
        let output = psql.args(["-X", "-A", "-t", "-q", "-d", &to, "-c", query]).output().unwrap();
        assert!(output.status.success(), "{query}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Creates the accounts of the balancer and the application.
    pub fn make_accounts(&self) {
        self.query(0, &format!("CREATE ROLE monitor LOGIN PASSWORD '{MONITOR_PASSWORD}' IN ROLE pg_monitor"));
        self.query(0, &format!("CREATE ROLE application LOGIN PASSWORD '{APPLICATION_PASSWORD}'"));
        self.query(0, "CREATE TABLE orders (id int PRIMARY KEY)");
        self.query(0, "GRANT ALL ON orders TO application");
    }

    /// Kills a member's Patroni agent. Its database keeps running.
    pub fn kill_agent(&mut self, member: usize) {
        let mut agent = self.members[member].take().unwrap();
        agent.kill().unwrap();
        agent.wait().unwrap();
    }

    /// Freezes a member's Patroni agent, which keeps its sockets open.
    pub fn freeze_agent(&self, member: usize) {
        kill_process(Pid::from_child(self.members[member].as_ref().unwrap()), Signal::STOP).unwrap();
    }

    pub fn log(&self, member: usize) -> String {
        fs::read_to_string(self.path(&format!("{member}.log"))).unwrap_or_default()
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("Patroni of db-1:\n{}\nof db-2:\n{}", self.log(0), self.log(1));
        }
        for member in 0..2 {
            // Kill the agent and stop the database directly, because Patroni would be slow to stop it.
            if let Some(mut agent) = self.members[member].take() {
                let _ = agent.kill();
                let _ = agent.wait();
            }
            let file = self.home.path(&format!("data-{}/postmaster.pid", member + 1));
            let server = fs::read_to_string(file).ok().and_then(|text| text.lines().next()?.trim().parse::<i32>().ok());
            if let Some(server) = server.and_then(Pid::from_raw) {
                let _ = kill_process(server, Signal::QUIT);
                until("the server has exited", || kill_process(server, Signal::QUIT).is_err().then_some(()));
            }
        }
        if let Some(mut etcd) = self.etcd.take() {
            let _ = etcd.kill();
            let _ = etcd.wait();
        }
    }
}
