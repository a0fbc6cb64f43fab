//! Runs child processes that stop with their test or benchmark, and looks up optional programs.

use std::{
    env,
    fs::{self, File},
    io,
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// How long a process may take to exit after SIGTERM.
const END_WITHIN: Duration = Duration::from_secs(1);

/// A process that is stopped and reaped when it is dropped.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command`; its output goes to `log`.
    pub fn start(name: &str, command: &mut Command, log: &Path) -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot start {name}: {error}");
        let out = File::create(log).map_err(failed)?;
        let err = out.try_clone().map_err(failed)?;
        let child = command.stdin(Stdio::null()).stdout(out).stderr(err).spawn().map_err(failed)?;
        Ok(Self { name: name.to_owned(), child, log: log.to_owned() })
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until it accepts connections on `address`.
    pub fn listens(&mut self, address: SocketAddr, limit: Duration) -> Result<(), String> {
        let until = Instant::now() + limit;
        while TcpStream::connect(address).is_err() {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(format!("{} exited ({status}): {}", self.name, self.printed()));
            }
            if Instant::now() > until {
                return Err(format!("{} is not listening on {address}: {}", self.name, self.printed()));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Waits until `find` returns a value for the output of the process.
    pub fn await_output<T>(&mut self, limit: Duration, find: impl Fn(&str) -> Option<T>) -> Result<T, String> {
        let until = Instant::now() + limit;
        loop {
            if let Some(found) = find(&self.printed()) {
                return Ok(found);
            }
            if Instant::now() > until || matches!(self.child.try_wait(), Ok(Some(_))) {
                return Err(format!("{} did not print the expected output: {}", self.name, self.printed()));
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Sends it SIGKILL.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
    }

    /// Its output so far.
    pub fn printed(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Send SIGTERM first, because a killed master process leaves its workers running.
        let _ =
            rustix::process::kill_process(rustix::process::Pid::from_child(&self.child), rustix::process::Signal::TERM);
        let until = Instant::now() + END_WITHIN;
        while Instant::now() < until && matches!(self.child.try_wait(), Ok(None)) {
            thread::sleep(Duration::from_millis(5));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Looks for a program in `PATH`, the `sbin` directories and Cargo's `bin` directory. If it is missing, prints a notice
/// so that the benchmark can continue without it, or fails if `POSTROAD_REQUIRE_ALL=1` is set.
pub fn program(name: &str) -> Result<Option<PathBuf>, String> {
    let cargo = env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")));
    let path = env::var_os("PATH").unwrap_or_default();
    let more =
        [PathBuf::from("/usr/sbin"), PathBuf::from("/sbin")].into_iter().chain(cargo.map(|home| home.join("bin")));
    if let Some(found) = env::split_paths(&path).chain(more).map(|place| place.join(name)).find(|path| path.is_file()) {
        return Ok(Some(found));
    }
    if env::var_os("POSTROAD_REQUIRE_ALL").is_some_and(|value| value == "1") {
        return Err(format!("{name} is not installed, and POSTROAD_REQUIRE_ALL=1 forbids skipping it"));
    }
    println!("{name} is not installed: skipped");
    Ok(None)
}

/// `count` unused ports on loopback.
pub fn ports(count: usize) -> Result<Vec<u16>, String> {
    let bound = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<Vec<_>>>();
    let bound = bound.map_err(|error| format!("no free port on 127.0.0.1: {error}"))?;
    bound
        .iter()
        .map(|listener| listener.local_addr().map(|address| address.port()).map_err(|error| error.to_string()))
        .collect()
}

/// The worker of the supervisor with this process id. During a reload, it is the older of the two.
pub(super) fn worker_of(supervisor: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children")).ok()?;
    let is_worker = |pid: &u32| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"postroad-worker\n");
    children.split_whitespace().filter_map(|pid| pid.parse().ok()).find(is_worker)
}
