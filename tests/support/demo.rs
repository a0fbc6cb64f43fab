//! Runs `postroad demo`, either as the cluster that the console tests share or as the command under test.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::channel,
    },
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{paths, wait::WAIT_TIMEOUT};

/// A running demo. It is stopped on drop.
pub struct DemoFleet {
    process: Child,
    /// The console of the first control node, as a URL with a token that has the role `read`.
    pub console: String,
    /// The console URL including the key, as the demo prints it.
    pub operator_url: String,
    pub directory: PathBuf,
}

impl DemoFleet {
    /// Starts the demo, which first kills the active relay `deaths` times.
    pub fn start(deaths: u32) -> Self {
        let arguments = "demo --act --transfer-mib 1 --flows 8 --drains 0 --reloads 0 --blocks 0 --deaths".split(' ');
        let deaths = deaths.to_string();
        let mut process =
            Command::new(paths::program()).args(arguments).arg(deaths).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (sender, receiver) = channel();
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                println!("{line}");
                let _ = sender.send(line);
            }
        });
        let mut directory = None;
        let mut console = None;
        let until = Instant::now() + 2 * WAIT_TIMEOUT;
        while console.is_none() {
            let wait = until.saturating_duration_since(Instant::now());
            let line = receiver.recv_timeout(wait).expect("the demo should print its console address");
            if let Some((_, path)) = line.split_once(" nodes on this machine, in ") {
                directory = Some(PathBuf::from(path.trim()));
            }
            console = line.split_whitespace().find(|word| word.starts_with("http://")).map(str::to_owned);
        }
        let directory = directory.expect("the demo should print its location");
        let mut fleet = Self { process, console: String::new(), operator_url: console.unwrap(), directory };
        fleet.console = fleet.console_of("control-1");
        fleet
    }

    /// The demo process itself, which restarts nodes that have exited.
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.process.id().cast_signed()).unwrap()
    }

    pub fn pid_of(&self, node: &str) -> Pid {
        self.try_pid_of(node).unwrap_or_else(|| panic!("{node} is not running"))
    }

    /// The node's supervisor.
    pub fn try_pid_of(&self, node: &str) -> Option<Pid> {
        let config = self.directory.join(format!("{node}.toml"));
        let own = |entry: &Path| {
            let line = fs::read(entry.join("cmdline")).ok()?;
            let line = String::from_utf8_lossy(&line).into_owned();
            // The path ensures that the process belongs to this demo and not to another.
            (line.contains(config.to_str()?) && line.ends_with("node\0")).then_some(())?;
            (line.split('\0').nth(1) != Some("worker")).then_some(())?;
            Pid::from_raw(entry.file_name()?.to_str()?.parse().ok()?)
        };
        fs::read_dir("/proc").unwrap().find_map(|entry| own(&entry.ok()?.path()))
    }

    /// The URL of a node's console, with a new token that has the role `read`.
    pub fn console_of(&self, node: &str) -> String {
        static READERS: AtomicUsize = AtomicUsize::new(0);
        let text = fs::read_to_string(self.directory.join(format!("{node}.toml"))).unwrap();
        let (_, console) = text.split_once("[console]").unwrap();
        let address = console.split('"').nth(1).unwrap();
        let name = format!("reader-{}", READERS.fetch_add(1, Ordering::Relaxed));
        format!("http://{address}/#key={}", self.token(node, &name, "read"))
    }

    pub fn run(&self, node: &str, arguments: &[&str]) -> Value {
        let output = Command::new(paths::program())
            .arg("--json")
            .arg("--data")
            .arg(self.directory.join(node))
            .args(arguments)
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {text}"))
    }

    /// Creates a token that allows operations from a node's console.
    pub fn token(&self, node: &str, name: &str, role: &str) -> String {
        let output = self.run(node, &["console", "--make-token", name, "--role", role]);
        output["data"]["token"].as_str().unwrap_or_else(|| panic!("{output}")).to_owned()
    }
}

impl Drop for DemoFleet {
    fn drop(&mut self) {
        // A failed test may have left it paused.
        let _ = kill_process(self.pid(), Signal::CONT);
        let _ = kill_process(self.pid(), Signal::TERM);
        let until = Instant::now() + Duration::from_secs(15);
        while Instant::now() < until && self.process.try_wait().is_ok_and(|ended| ended.is_none()) {
            thread::sleep(Duration::from_millis(50));
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A demo command that keeps its directory in `temporary`. The load is small enough for an unoptimized build.
pub fn demo(temporary: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(paths::program());
    command.args(["demo", "--transfer-mib", "4", "--flows", "5"]).args(arguments).env("TMPDIR", temporary);
    command
}

/// Returns the `/proc` directory and command line of each process whose command line contains `temporary`.
pub fn processes(temporary: &Path) -> Vec<(PathBuf, String)> {
    let name = temporary.display().to_string();
    let all = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
    let lines = all.filter_map(|place| Some((fs::read(place.join("cmdline")).ok()?, place)));
    let lines = lines.map(|(line, place)| (place, String::from_utf8_lossy(&line).replace('\0', " ")));
    lines.filter(|(_, line)| line.contains(&name)).collect()
}

/// Waits until all processes of the demo have exited.
pub fn assert_all_gone(temporary: &Path) {
    let until = Instant::now() + Duration::from_mins(1);
    while !processes(temporary).is_empty() {
        assert!(Instant::now() < until, "left: {:?}", processes(temporary));
        thread::sleep(Duration::from_millis(50));
    }
}
