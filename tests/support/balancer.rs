//! Runs the database balancer as an operator would: starts the binary, edits its configuration and reads its status.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{
    mysql_node::CUSTOM,
    paths,
    ports::{free_address, free_ports},
    process::worker_of,
    servers::until,
};

/// A running balancer. It is stopped on drop.
pub struct Balancer {
    directory: tempfile::TempDir,
    process: Child,
    pub rw: u16,
    pub ro: u16,
    pub admin: u16,
}

impl Balancer {
    /// Starts a balancer. Each argument contains additional lines for the configuration section of the same name.
    pub fn start(proxy: &str, nodes: &str, monitor: &str, routing: &str) -> Self {
        Self::start_under(&[], proxy, nodes, monitor, routing)
    }

    /// Starts a balancer under a wrapper that limits it. `limits` is the wrapper program and its arguments.
    pub fn start_under(limits: &[&str], proxy: &str, nodes: &str, monitor: &str, routing: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ports = free_ports(3);
        let rw = ports[0];
        let ro = ports[1];
        let admin = ports[2];
        let text = format!(
            "[proxy]\nrw = \"127.0.0.1:{rw}\"\nro = \"127.0.0.1:{ro}\"\nadmin = \"127.0.0.1:{admin}\"\n\
             log_file = \"balancer.log\"\n{proxy}\n[monitor]\n{monitor}\n[routing]\n{routing}\n[nodes]\n{nodes}\n"
        );
        let file = directory.path().join("proxy.toml");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let process = spawn(limits, directory.path().join("proxy.toml"));
        let balancer = Self { directory, process, rw, ro, admin };
        until("the balancer has started", || balancer.try_status());
        balancer
    }

    /// Pauses or resumes the balancer's processes.
    pub fn pause(&self, pause: bool) {
        let which = if pause { Signal::STOP } else { Signal::CONT };
        for process in [self.supervisor(), self.pid()] {
            kill_process(Pid::from_raw(process.cast_signed()).unwrap(), which).unwrap();
        }
    }

    /// Stops the balancer and starts it again with the same configuration.
    pub fn restart(&mut self) {
        kill_process(Pid::from_raw(self.process.id().cast_signed()).unwrap(), Signal::TERM).unwrap();
        self.process.wait().unwrap();
        self.process = spawn(&[], self.directory.path().join("proxy.toml"));
        until("the balancer has restarted", || self.try_status());
    }

    /// The process id of its worker.
    pub fn pid(&self) -> u32 {
        until("the balancer's worker is running", || worker_of(self.supervisor()))
    }

    pub fn supervisor(&self) -> u32 {
        self.process.id()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("balancer.log")).unwrap_or_default()
    }

    /// Replaces the list of nodes and reloads it.
    pub fn relist(&self, nodes: &str) {
        let file = self.directory.path().join("proxy.toml");
        let text = fs::read_to_string(&file).unwrap();
        let (before, _) = text.split_once("[nodes]\n").unwrap();
        self.reload(&format!("{before}[nodes]\n{nodes}\n"));
    }

    /// Replaces a string in the configuration and reloads it.
    pub fn edit(&self, from: &str, to: &str) {
        let file = self.directory.path().join("proxy.toml");
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{text}");
        self.reload(&text.replacen(from, to, 1));
    }

    /// Replaces the configuration atomically and reloads it.
    fn reload(&self, text: &str) {
        let file = self.directory.path().join("proxy.toml");
        let new = file.with_extension("new");
        fs::write(&new, text).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(0o600)).unwrap();
        fs::rename(new, file).unwrap();
        kill_process(Pid::from_raw(self.process.id().cast_signed()).unwrap(), Signal::HUP).unwrap();
    }

    fn try_status(&self) -> Option<Value> {
        let output = self.ask(&["--json"]);
        let response: Value = serde_json::from_slice(&output.stdout).ok()?;
        output.status.success().then(|| response["data"].clone())
    }

    /// Runs `postroad balancer status`.
    pub fn ask(&self, arguments: &[&str]) -> std::process::Output {
        let admin = format!("127.0.0.1:{}", self.admin);
        let mut command = Command::new(paths::program());
        command.env_clear().args(["balancer", "status", "--admin", &admin]).args(arguments).output().unwrap()
    }

    #[track_caller]
    pub fn status(&self) -> Value {
        // Retry once, because a request that a worker accepts just before its handover gets no response.
        self.try_status()
            .or_else(|| self.try_status())
            .unwrap_or_else(|| panic!("cannot get the balancer's status; log:\n{}", self.log()))
    }

    /// The id of the primary.
    pub fn primary(&self) -> Option<String> {
        self.status()["primary"].as_str().map(str::to_owned)
    }

    /// The status of one node.
    pub fn node(&self, id: &str) -> Value {
        let status = self.status();
        status["nodes"].as_array().unwrap().iter().find(|node| node["node"] == id).cloned().unwrap_or(Value::Null)
    }

    /// Waits until writes go to `primary` and reads go to exactly `readers`.
    #[track_caller]
    pub fn settle(&self, primary: &str, readers: &[&str]) {
        until(&format!("{primary} is the primary and {readers:?} are the readers"), || {
            (self.primary().as_deref() == Some(primary) && self.readers() == readers).then_some(())
        });
    }

    /// Waits until `field` in a node's status contains `part`, and returns that status.
    #[track_caller]
    pub fn reported(&self, id: &str, field: &str, part: &str) -> Value {
        until(&format!("{field} of {id} contains {part:?}"), || {
            Some(self.node(id)).filter(|node| node[field].as_str().is_some_and(|text| text.contains(part)))
        })
    }

    /// The ids of the nodes that get reads.
    pub fn readers(&self) -> Vec<String> {
        let status = self.status();
        let nodes = status["nodes"].as_array().unwrap();
        let reads = nodes.iter().filter(|node| node["reads"] == true);
        reads.map(|node| node["node"].as_str().unwrap().to_owned()).collect()
    }
}

fn spawn(limits: &[&str], config: PathBuf) -> Child {
    let words: Vec<&str> = limits.iter().copied().chain([paths::program()]).collect();
    let mut command = Command::new(words[0]);
    command
        .args(&words[1..])
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .args(["balancer", "database", "--config"])
        .arg(config);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

impl Drop for Balancer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the balancer's status:\n{}", String::from_utf8_lossy(&self.ask(&[]).stdout));
        }
        let process = Pid::from_raw(self.process.id().cast_signed()).unwrap();
        let _ = kill_process(process, Signal::TERM);
        // A failed test may have left the balancer paused.
        let worker = worker_of(self.supervisor()).and_then(|pid| Pid::from_raw(pid.cast_signed()));
        for paused in worker.into_iter().chain([process]) {
            let _ = kill_process(paused, Signal::CONT);
        }
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("the balancer's log:\n{}", self.log());
        }
    }
}

/// The ports of a balancer that runs as a role of a node.
pub struct RolePorts {
    pub rw: SocketAddr,
    pub ro: SocketAddr,
    pub admin: SocketAddr,
}

impl RolePorts {
    pub fn free() -> Self {
        Self { rw: free_address(), ro: free_address(), admin: free_address() }
    }

    /// The balancer's configuration file, with `more` inserted before the first section. The probe timeout is long,
    /// because a probe that is delayed on a busy machine would otherwise close the write connections.
    pub fn file(&self, more: &str) -> String {
        let Self { rw, ro, admin } = self;
        format!(
            "{more}\n[proxy]\nrw = \"{rw}\"\nro = \"{ro}\"\nadmin = \"{admin}\"\nengine = \"custom\"\n\
             [monitor]\nuser = \"monitor\"\npassword = \"watching\"\ntls = \"disabled\"\n\
             period_ms = 300\ntimeout_ms = 30000\n\
             [routing]\nproxy_protocol = true\nmax_lag_seconds = 0\n{CUSTOM}"
        )
    }
}

/// Creates certificates for `server.key` in `directory`, following the databases' manuals. `plain.crt` is issued by
/// `ca.pem` and has no extensions, which makes it X.509 version 1. `own.crt` is self-signed.
pub fn make_manual_certificates(directory: &Path) {
    for arguments in [
        "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 2 -out plain.crt",
        "req -new -x509 -key server.key -subj /CN=db.example -days 2 -out own.crt",
    ] {
        let output = Command::new("openssl").current_dir(directory).args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
