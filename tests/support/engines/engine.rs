//! One host of a test environment, and its container engine. `host.sh` in this directory creates and removes the host.

use std::{
    env,
    ffi::OsStr,
    fs::{self, Permissions},
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::unix::{
        fs::{PermissionsExt as _, symlink},
        net::UnixStream,
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Mutex, MutexGuard, PoisonError},
    thread::sleep,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{
    super::{
        hosts::{Hosts, WAIT_TIMEOUT},
        networks::Networks,
        skip::skip,
    },
    image::Image,
};
use crate::paths;

const CONTAINERD: &str = r#"version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
"#;

/// The socket is on the host's disk, because the engine reports its path and the image tests use it outside the host.
const CONTAINERD_SOCKET: &str = "containerd.sock";

/// Podman's default limits need privileges and cgroup controllers that a test machine may not have.
const PODMAN: &str = r#"[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
pids_limit = 0
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
"#;

/// What is installed on a host.
#[derive(Clone, Default)]
pub struct Setup {
    pub product: Product,
    pub cgroups: Cgroups,
    /// Additional arguments for the engine, such as `--live-restore`.
    pub arguments: Vec<String>,
    /// A directory whose programs replace this machine's, such as those of a newer engine.
    pub programs: Option<PathBuf>,
    /// A shell script that runs on each boot before the engine starts, for example to mount disks.
    pub at_boot: Option<&'static str>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Product {
    #[default]
    Docker,
    Podman,
    /// A host without an engine.
    None,
}

#[derive(Clone, Copy, Default)]
pub enum Cgroups {
    /// Only cgroup version 2. On a machine that uses both versions it has no controllers, so limits have no effect.
    #[default]
    Unified,
    /// The cgroup versions that this machine uses, with working limits.
    Machine,
}

#[derive(Default)]
struct Processes {
    /// The running `host.sh`, and the pid of a process inside the host.
    host: Option<(Child, String)>,
    containerd: Option<Child>,
    engine: Option<Child>,
}

pub struct Engine {
    directory: PathBuf,
    networks: Networks,
    host: usize,
    setup: Setup,
    processes: Mutex<Processes>,
}

/// Finds the Compose tool, or prints a skip notice and returns `None`. Hosts provide the tool as both `docker-compose`
/// and `docker compose`.
pub fn compose_tool() -> Option<PathBuf> {
    let tool = find_compose();
    if tool.is_none() {
        skip("POSTROAD_COMPOSE does not point to a Compose binary");
    }
    tool
}

fn find_compose() -> Option<PathBuf> {
    env::var_os("POSTROAD_COMPOSE").map(PathBuf::from).filter(|path| path.is_file())
}

fn quote(word: &OsStr) -> String {
    shlex::try_quote(word.to_str().unwrap()).unwrap().into_owned()
}

impl Engine {
    /// Creates the files on the host's disk.
    pub(super) fn new(hosts: &Hosts, host: usize, setup: Setup) -> Self {
        let directory = hosts.path(&format!("engine-{host}"));
        let networks = hosts.networks();
        let engine = Self { directory, networks, host, setup, processes: Mutex::default() };
        fs::create_dir_all(engine.path("bin")).unwrap();
        fs::create_dir_all(engine.path("client/cli-plugins")).unwrap();
        fs::write(engine.path("containerd.toml"), CONTAINERD).unwrap();
        fs::write(engine.path("containers.conf"), PODMAN).unwrap();
        for program in engine.setup.programs.iter().flat_map(|directory| fs::read_dir(directory).unwrap()) {
            let program = program.unwrap();
            symlink(program.path(), engine.path("bin").join(program.file_name())).unwrap();
        }
        if let Some(tool) = find_compose() {
            symlink(&tool, engine.path("bin/docker-compose")).unwrap();
            symlink(&tool, engine.path("client/cli-plugins/docker-compose")).unwrap();
        }
        engine
    }

    /// Installs a `postroad` wrapper on the host that talks to the host's node.
    pub(super) fn install_postroad(&self, hosts: &Hosts) {
        let command = hosts.command(self.host, &[]);
        let variables = command.get_envs().map(|(key, value)| format!("{}={}", key.display(), quote(value.unwrap())));
        let words: Vec<String> = variables.chain(command.get_args().map(quote)).collect();
        self.install("postroad", &format!("#!/bin/sh\nexec env {} \"$@\"\n", words.join(" ")));
    }

    /// Installs a script, such as a credential helper, at the front of the host's `PATH`.
    pub fn install(&self, name: &str, script: &str) {
        let path = self.path("bin").join(name);
        // The path may be a symlink to a program on this machine.
        let _ = fs::remove_file(&path);
        fs::write(&path, script).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }

    fn processes(&self) -> MutexGuard<'_, Processes> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn product(&self) -> Product {
        self.setup.product
    }

    /// The path of a file on the host's disk, valid both in the host and in the test. `client` is the host's
    /// `DOCKER_CONFIG`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub fn socket(&self) -> PathBuf {
        self.path("docker.sock")
    }

    /// The pid of a process that stays in the host's namespaces while the host is powered on.
    pub fn host_pid(&self) -> String {
        self.processes().host.as_ref().expect("the host should be powered on").1.clone()
    }

    /// Translates a path that exists only inside the host, such as one under `/run` or `/sys/fs/cgroup`, for the test.
    pub fn inside(&self, path: &str) -> PathBuf {
        Path::new("/proc").join(self.host_pid()).join("root").join(path.trim_start_matches('/'))
    }

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.path("log")).unwrap_or_default()).into_owned()
    }

    /// Builds a command that runs on the host with `DOCKER_HOST` set. The program keeps the pid of the spawned process,
    /// and does not outlive the host.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(self.path("enter"));
        command.env_clear().env("HOME", &self.directory).current_dir(&self.directory).arg(program).stdin(Stdio::null());
        command
    }

    /// Runs a shell script on the host, in the directory of [`Self::path`]. Returns its standard output, or all of its
    /// output as an error if a command fails.
    pub fn try_run(&self, script: &str) -> Result<String, String> {
        let limit = (2 * WAIT_TIMEOUT).as_secs().to_string();
        let output = self.command("timeout").args([&limit, "bash", "-ec", script]).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let printed = text(&output.stdout);
        let errors = text(&output.stderr);
        if output.status.success() { Ok(printed) } else { Err(format!("{}\n{printed}\n{errors}", output.status)) }
    }

    /// Like [`Self::try_run`], but panics if the script fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        match self.try_run(script) {
            Ok(output) => output,
            Err(error) => panic!("on host {}: {script}\n{error}", self.host),
        }
    }

    /// Sends a request to the engine without waiting for the response. A hung engine executes it later.
    pub fn send(&self, method: &str, path: &str, body: &[u8]) -> io::Result<Request> {
        let mut stream = UnixStream::connect(self.socket())?;
        stream.set_read_timeout(Some(2 * WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(2 * WAIT_TIMEOUT))?;
        // An HTTP/1.0 response is not chunked and ends when the connection closes.
        let headers = format!("Host: engine\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        stream.write_all(&[format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n").as_bytes(), body].concat())?;
        Ok(Request(stream))
    }

    /// Calls the engine's API, which is much cheaper than running `docker`, and returns the status and the response
    /// body. A null request body is omitted.
    #[track_caller]
    pub fn api(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        match self.send(method, path, body.as_bytes()).and_then(Request::answer) {
            Ok(response) => response,
            Err(error) => panic!("{method} {path} on host {}: {error}\n{}", self.host, self.log()),
        }
    }

    /// The `docker inspect` output for a container, or null if it does not exist.
    #[track_caller]
    pub fn inspect(&self, container: &str) -> Value {
        let (status, response) = self.api("GET", &format!("/containers/{container}/json"), &Value::Null);
        // Podman returns 500 for a container that it is currently removing.
        assert!(
            matches!(status, 200 | 404) || response["cause"] == "no such container",
            "{container}: {status} {response}"
        );
        if status == 200 { response } else { Value::Null }
    }

    /// Lists all containers, including stopped ones.
    #[track_caller]
    pub fn containers(&self) -> Vec<Value> {
        let (status, response) = self.api("GET", "/containers/json?all=1", &Value::Null);
        assert_eq!(status, 200, "{response}");
        response.as_array().unwrap().clone()
    }

    /// The sorted names of the running containers, except for the container that holds the volumes.
    #[track_caller]
    pub fn running(&self) -> Vec<String> {
        let name = |container: &Value| container["Names"][0].as_str().unwrap().trim_start_matches('/').to_owned();
        let runs =
            |container: &&Value| container["State"] == "running" && container["Labels"]["postroad.holder"].is_null();
        let mut names: Vec<String> = self.containers().iter().filter(runs).map(name).collect();
        names.sort();
        names
    }

    #[track_caller]
    pub fn load(&self, image: &Image) {
        let (status, response) = self.send("POST", "/images/load?quiet=1", &image.archive()).unwrap().answer().unwrap();
        assert!(
            status == 200 && response.to_string().contains("Loaded image"),
            "{}: {status} {response}",
            image.name()
        );
    }

    /// Freezes the engine and its containerd. Connections are still accepted, and containers keep running.
    pub fn hang(&self) {
        self.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let processes = self.processes();
        for child in processes.engine.iter().chain(&processes.containerd) {
            kill_process(Pid::from_child(child), signal).unwrap();
        }
    }

    /// Crashes the engine. Its containers keep running.
    pub fn kill(&self) {
        self.end(Signal::KILL);
    }

    /// Stops the engine gracefully. Without `--live-restore`, it stops its containers first.
    pub fn stop(&self) {
        self.end(Signal::TERM);
    }

    fn end(&self, signal: Signal) {
        self.resume();
        let mut engine = self.processes().engine.take().expect("the engine should be running");
        kill_process(Pid::from_child(&engine), signal).unwrap();
        engine.wait().unwrap();
    }

    /// Stops the engine gracefully and starts it again.
    pub fn restart(&self) {
        self.stop();
        self.start();
    }

    /// Starts a stopped engine and waits until it responds.
    pub fn start(&self) {
        let address = format!("unix://{}", self.socket().display());
        let mut command = match self.setup.product {
            Product::None => return,
            Product::Docker => {
                let _ = fs::remove_file(self.inside("/run/docker.pid"));
                let mut command = self.command("dockerd");
                command.arg("--data-root").arg(self.path("data")).arg("--containerd").arg(self.path(CONTAINERD_SOCKET));
                command.args(["--pidfile", "/run/docker.pid", "--exec-opt", "native.cgroupdriver=cgroupfs"]);
                command.args(["--host", &address]);
                command
            }
            Product::Podman => {
                let mut command = self.command("podman");
                command.env("CONTAINERS_CONF", self.path("containers.conf")).arg("--root").arg(self.path("data"));
                if let Some(programs) = &self.setup.programs {
                    command.env("CONTAINERS_HELPER_BINARY_DIR", programs.with_file_name("lib/podman"));
                }
                command.args(["system", "service", "--time", "0", &address]);
                command
            }
        };
        assert!(self.processes().engine.is_none(), "the engine is already running");
        let _ = fs::remove_file(self.socket());
        self.processes().engine = Some(self.spawn(command.args(&self.setup.arguments)));
        self.wait_for("the engine", || self.send("GET", "/_ping", &[]).and_then(Request::answer).is_ok());
    }

    fn spawn(&self, command: &mut Command) -> Child {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.path("log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
    }

    fn wait_for(&self, what: &str, is_ready: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_ready() {
            assert!(began.elapsed() < 2 * WAIT_TIMEOUT, "{what} of host {} did not start:\n{}", self.host, self.log());
            sleep(Duration::from_millis(20));
        }
    }

    pub fn boot(&self) {
        assert!(self.processes().host.is_none(), "the host is already powered on");
        let mut command = Command::new("bash");
        command.arg(paths::repository().join("tests/support/engines/host.sh")).arg(&self.directory);
        command.arg(self.networks.name(self.host)).arg(self.networks.name("bridge")).arg(match self.setup.cgroups {
            Cgroups::Unified => "unified",
            Cgroups::Machine => "machine",
        });
        // A separate process group lets the script outlive an interrupted test and clean up.
        let mut script = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut pid = String::new();
        BufReader::new(script.stdout.take().unwrap()).read_line(&mut pid).unwrap();
        self.processes().host = Some((script, pid.trim().to_owned()));
        assert!(!pid.is_empty(), "host.sh could not create host {}", self.host);
        if let Some(script) = self.setup.at_boot {
            self.run(script);
        }
        if self.setup.product == Product::Docker {
            let mut command = self.command("containerd");
            command.arg("--config").arg(self.path("containerd.toml")).arg("--root").arg(self.path("containerd"));
            let socket = self.path(CONTAINERD_SOCKET);
            let _ = fs::remove_file(&socket);
            self.processes().containerd = Some(self.spawn(command.arg("--address").arg(&socket)));
            self.wait_for("containerd", || socket.exists());
        }
        self.start();
    }

    pub(super) fn power_off(&self) {
        let Processes { host, containerd, engine } = std::mem::take(&mut *self.processes());
        if let Some((mut script, _)) = host {
            let _ = script.stdin.take().unwrap().write_all(b"off\n");
            let _ = script.wait();
        }
        for mut child in containerd.into_iter().chain(engine) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.power_off();
    }
}

/// A request that has been sent to an engine. Dropping it closes the connection.
pub struct Request(UnixStream);

impl Request {
    /// Returns the status and the body. The body is parsed as JSON if possible, and is a string otherwise.
    pub fn answer(mut self) -> io::Result<(u16, Value)> {
        let mut bytes = Vec::new();
        self.0.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let parts = text.split_once("\r\n\r\n").and_then(|(head, body)| Some((head.get(9..12)?.parse().ok()?, body)));
        let (status, body) = parts.ok_or_else(|| io::Error::other(format!("not an HTTP response: {text:?}")))?;
        Ok((status, serde_json::from_str(body).unwrap_or_else(|_| body.into())))
    }
}
