//! Runs the commands in `docs/first-link.md` verbatim and compares their output with the page. The three hosts are set
//! up manually, using the commands in `docs/installing.md`.
//!
//! Each `sh` block starts with `# on HOSTS`, and a `text` block after it contains lines of its output. `…` matches any
//! text.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use postroad_test_support::{hosts::WAIT_TIMEOUT, networks::Networks, paths, programs};

const NAMES: [&str; 3] = ["ams-1", "fra-1", "par-1"];

const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// These hosts have no systemd, so the test runs the unit's command directly. The package test runs the actual unit.
const START: &str = "systemctl enable --now postroad";
const NODE: &str = "postroad node";

/// Gives a host its own host name, `/etc`, `/var/lib` and `/run`. `cat` is the host's init process. When its input
/// closes, the kernel kills all other processes, even if the test itself was killed.
const BOOT: &str = "hostname \"$1\"
    mkdir -p etc state run home bin
    cp /etc/passwd /etc/group /etc/ld.so.cache hosts etc/
    echo 'hosts: files' >etc/nsswitch.conf
    touch bin/postroad
    mount -n --bind \"$0\" bin/postroad
    mount -n --bind state /var/lib
    mount -n --bind run /run
    mount -n --bind etc /etc
    echo up
    exec cat";

/// One block of commands on the page.
#[derive(Debug)]
struct Step {
    hosts: Vec<usize>,
    /// Whether the commands keep running in their own terminal.
    stays: bool,
    commands: String,
    shown: Vec<String>,
}

fn page(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name)).unwrap()
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').unwrap();
        if language == "text" {
            steps.last_mut().unwrap().shown = text.lines().map(str::to_owned).collect();
            continue;
        }
        let (place, commands) = text.split_once('\n').unwrap();
        let hosts: Vec<usize> = (0..NAMES.len()).filter(|host| place.contains(NAMES[*host])).collect();
        assert!(
            language == "sh" && place.starts_with("# on ") && !hosts.is_empty(),
            "the block does not specify a host:\n{block}"
        );
        let stays = place.ends_with("in a terminal of its own");
        steps.push(Step { hosts, stays, commands: commands.trim().to_owned(), shown: Vec::new() });
    }
    steps
}

/// Returns whether a line matches the line on the page, ignoring indentation.
fn matches_page(shown: &str, line: &str) -> bool {
    let shown = shown.trim();
    let line = line.trim();
    let Some((start, rest)) = shown.split_once('…') else { return shown == line };
    let Some(line) = line.strip_prefix(start) else { return false };
    (0..=line.len()).filter_map(|at| line.get(at..)).any(|tail| matches_page(rest, tail))
}

/// Returns whether the output contains the page's lines in order.
fn shows(output: &str, shown: &[String]) -> bool {
    let mut lines = output.lines();
    shown.iter().filter(|shown| shown.trim() != "…").all(|shown| lines.any(|line| matches_page(shown, line)))
}

/// Repeats `attempt` until it succeeds. Its error describes what it found instead.
#[track_caller]
fn until<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(seen) => assert!(Instant::now() < deadline, "{seen}"),
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// A machine with its own network, files and processes.
struct Host {
    directory: PathBuf,
    first: Child,
    terminals: usize,
}

impl Host {
    fn boot(networks: Networks, number: usize, directory: PathBuf) -> Self {
        let entry = |host: usize| format!("{} {}.example.com\n", Networks::address(host), NAMES[host]);
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("hosts"), (0..NAMES.len()).map(entry).collect::<String>()).unwrap();
        let mut command = networks.command(number, "unshare");
        command.args(["--uts", "--mount", "--pid", "--fork", "--mount-proc"]);
        command.args(["sh", "-ec", BOOT, paths::program(), NAMES[number]]);
        command.current_dir(&directory).env_clear().env("PATH", PATH);
        let mut first = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(first.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let host = Self { directory, first, terminals: 0 };
        assert_eq!(line, "up\n", "{} did not get its own files", NAMES[number]);
        host
    }

    /// Runs commands in a root shell on a new terminal.
    fn open(&mut self, commands: &str) -> Terminal {
        self.terminals += 1;
        let screen = self.directory.join(format!("terminal-{}", self.terminals));
        let namespaces = [("net", "net"), ("uts", "uts"), ("mount", "mnt"), ("pid", "pid_for_children")];
        let mut command = Command::new("/usr/bin/nsenter");
        command.args(namespaces.map(|(flag, file)| format!("--{flag}=/proc/{}/ns/{file}", self.first.id())));
        command.args(["script", "--quiet", "--flush", "--return", "--echo", "never", "--command"]);
        command.arg(format!("set -e; cd\n{commands}")).arg("/dev/null");
        command.env_clear().env("HOME", self.directory.join("home")).env("SHELL", "/bin/bash").env("NO_COLOR", "1");
        command.env("PATH", format!("{}:{PATH}", self.directory.join("bin").display()));
        let file = File::create(&screen).unwrap();
        let shell = command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        Terminal { shell, screen }
    }

    /// Runs commands to completion, and types a passphrase when prompted.
    fn run(&mut self, commands: &str) -> (ExitStatus, String) {
        let mut terminal = self.open(commands);
        let exit = until(|| {
            // The program discards input that was typed too early, so keep typing until it exits. The write may fail
            // once it has exited.
            if terminal.text().to_lowercase().contains("passphrase") {
                let _ = terminal.shell.stdin.as_mut().unwrap().write_all(b"four random words\n");
            }
            terminal.shell.try_wait().unwrap().ok_or_else(|| format!("{commands} does not end:\n{}", terminal.text()))
        });
        (exit, terminal.text())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // `wait` first closes the process's input.
        let _ = self.first.wait();
    }
}

struct Terminal {
    shell: Child,
    screen: PathBuf,
}

impl Terminal {
    fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.screen).unwrap()).replace("\r\n", "\n")
    }

    /// Returns how far the page's service has counted. A second connection would start again at 1.
    fn count(&self) -> usize {
        let text = self.text();
        let lines: Vec<&str> = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).collect();
        assert!(lines.iter().zip(1..).all(|(line, number): (_, usize)| line.parse() == Ok(number)), "{text}");
        lines.len()
    }
}

/// A user who follows the page.
struct Reader {
    hosts: Vec<Host>,
    /// The terminals that stay open, each with its host and its commands.
    open: Vec<(usize, String, Terminal)>,
    /// The output of all completed commands.
    printed: String,
}

impl Reader {
    fn follow(&mut self, step: &Step, host: usize) {
        let written = step.commands.trim_end_matches(START).trim_end();
        let commands = if written.contains('…') {
            let printed = self.printed.lines().find(|line| matches_page(written, line));
            printed.unwrap_or_else(|| panic!("no command printed {written}:\n{}", self.printed)).to_owned()
        } else {
            written.to_owned()
        };
        let as_shown = |output: String| {
            let name = NAMES[host];
            let shown = step.shown.join("\n");
            let differs = format!("on {name}: {commands}\n--- the page shows\n{shown}\n--- the output is\n{output}");
            if shows(&output, &step.shown) { Ok(output) } else { Err(differs) }
        };
        let output = if step.stays {
            let terminal = self.hosts[host].open(&commands);
            let output = until(|| as_shown(terminal.text()));
            self.open.push((host, commands.clone(), terminal));
            output
        } else if commands == "postroad status" {
            // A reader would also repeat this command.
            assert!(!step.shown.is_empty(), "the page does not say what to wait for");
            until(|| as_shown(self.hosts[host].run(&commands).1))
        } else {
            let (exit, output) = self.hosts[host].run(&commands);
            assert!(exit.success(), "on {}: {commands}: {exit}\n{output}", NAMES[host]);
            as_shown(output).unwrap_or_else(|differs| panic!("{differs}"))
        };
        println!("{}# {commands}\n{output}", NAMES[host]);
        self.printed.push_str(&output);
        if step.commands.ends_with(START) {
            self.start(host);
        }
    }

    /// Starts a node and waits until the cluster reports its relay as ready. The hosts must be started in order.
    fn start(&mut self, host: usize) {
        let terminal = self.hosts[host].open(NODE);
        self.open.push((host, NODE.to_owned(), terminal));
        let ready = [format!("relays    {} ready …", host + 1)];
        until(|| {
            let (_, output) = self.hosts[0].run("postroad status --verbose");
            if shows(&output, &ready) { Ok(()) } else { Err(output) }
        });
    }

    fn terminal(&mut self, name: &str, program: &str) -> &mut Terminal {
        let found =
            self.open.iter_mut().find(|(host, commands, _)| NAMES[*host] == name && commands.starts_with(program));
        &mut found.unwrap_or_else(|| panic!("the page does not run {program} on {name}")).2
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.hosts.clear();
        for (host, commands, terminal) in &mut self.open {
            let _ = terminal.shell.wait();
            println!("{}# {commands}\n{}", NAMES[*host], terminal.text());
        }
    }
}

#[test]
fn tutorial_creates_connection_that_survives_relay_loss() {
    let Some(_) = programs::find(&["ip", "unshare", "hostname", "script", "socat"]) else { return };
    let Some(namespaces) = Networks::make(NAMES.len()) else { return };
    let directory = tempfile::tempdir().unwrap();
    let boot = |host: usize| Host::boot(namespaces.networks, host, directory.path().join(NAMES[host]));
    let mut reader = Reader { hosts: (0..NAMES.len()).map(boot).collect(), open: Vec::new(), printed: String::new() };

    let installing = page("installing.md");
    let by_hand = installing.split("\n## ").find(|section| section.starts_with("Set up a cluster manually")).unwrap();
    for step in steps(by_hand).iter().chain(&steps(&page("first-link.md"))) {
        for host in &step.hosts {
            reader.follow(step, *host);
        }
    }

    let relay = reader.terminal("fra-1", NODE);
    let exit = until(|| relay.shell.try_wait().unwrap().ok_or_else(|| "the relay still runs".to_owned()));
    assert_eq!(exit.code(), Some(128 + 9), "the relay was not killed by SIGKILL");
    let client = reader.terminal("par-1", "socat");
    let before = client.count();
    until(|| (client.count() >= before + 2).then_some(()).ok_or_else(|| format!("the count stands at {before}")));
    assert_eq!(client.shell.try_wait().unwrap(), None, "the connection was closed");
}

#[test]
fn detects_output_that_differs_from_tutorial() {
    let shown = ["harbour · at risk · …", "…", "  count: … (1 by fra-1)"].map(str::to_owned);
    assert!(shows("harbour · at risk · can lose 1\n\n      count: 1 flow (1 by fra-1)\nwatch", &shown));
    assert!(!shows("harbour · at risk · can lose 1\ncount: 1 flow (1 by ams-1)", &shown));
    assert!(!shows("count: 1 flow (1 by fra-1)\nharbour · at risk · can lose 1", &shown));
    assert!(!matches_page("1", "12"));
}
