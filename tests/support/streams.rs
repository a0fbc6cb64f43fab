//! Checks how `workload exec` and `workload run` handle their standard streams. Works with any workload that has a
//! shell.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    os::fd::OwnedFd,
    process::{Child, Command, Output, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{Pid, Signal, kill_process},
    pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt},
    termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize},
};

use super::hosts::{Hosts, WAIT_TIMEOUT};

/// A script that only SIGKILL can stop.
const STUBBORN: &str = "trap '' HUP TERM PIPE; echo ready; while :; do sleep 1; done";

/// The start of a command line, such as `exec db`, and the host on which it runs.
#[derive(Clone, Copy)]
pub struct Streams<'a> {
    pub hosts: &'a Hosts,
    pub from: usize,
    pub line: &'a str,
}

/// The master side of a pseudoterminal, and the command that runs in it.
pub struct Terminal {
    outside: File,
    inside: OwnedFd,
    pub child: Child,
    seen: String,
}

impl Terminal {
    pub fn start(mut command: Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let outside = openpt(flags).unwrap();
        unlockpt(&outside).unwrap();
        tcsetwinsize(&outside, Winsize { ws_row: 31, ws_col: 97, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
        let inside = ioctl_tiocgptpeer(&outside, flags).unwrap();
        let copy = || inside.try_clone().unwrap();
        let child = command.stdin(copy()).stdout(copy()).stderr(copy()).spawn().unwrap();
        Self { outside: outside.into(), inside, child, seen: String::new() }
    }

    pub fn types(&mut self, keys: &str) {
        self.outside.write_all(keys.as_bytes()).unwrap();
    }

    #[track_caller]
    pub fn shows(&mut self, text: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut buffer = [0; 4_096];
        while !self.seen.contains(text) {
            let left = deadline.saturating_duration_since(Instant::now()).try_into().unwrap();
            let ready = poll(&mut [PollFd::new(&self.outside, PollFlags::IN)], Some(&left)).unwrap();
            assert!(ready > 0 && Instant::now() < deadline, "{text:?} is not in {:?}", self.seen);
            let length = self.outside.read(&mut buffer).unwrap();
            self.seen += &String::from_utf8_lossy(&buffer[..length]);
        }
        self.seen.drain(..self.seen.find(text).unwrap() + text.len());
    }

    fn is_raw(&self) -> bool {
        !tcgetattr(&self.inside).unwrap().local_modes.intersects(LocalModes::ICANON | LocalModes::ECHO)
    }

    #[track_caller]
    pub fn ends_with(mut self, status: i32) {
        assert_eq!((self.child.wait().unwrap().code(), self.is_raw()), (Some(status), false), "{}", self.seen);
    }
}

/// A unique argument that identifies a script's process on this machine.
pub struct Mark(String);

impl Mark {
    fn new() -> Self {
        static MARKS: AtomicU32 = AtomicU32::new(0);
        Self(format!("mark-{}-{}", std::process::id(), MARKS.fetch_add(1, Ordering::Relaxed)))
    }

    pub(crate) fn runs(&self) -> bool {
        let mut lines =
            fs::read_dir("/proc").unwrap().filter_map(|entry| fs::read(entry.ok()?.path().join("cmdline")).ok());
        let end = format!("\0{}\0", self.0);
        lines.any(|line| line.ends_with(end.as_bytes()) && !String::from_utf8_lossy(&line).contains("\0workload\0"))
    }

    #[track_caller]
    pub fn ends(&self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.runs() {
            assert!(Instant::now() < deadline, "the command is still running");
            thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Streams<'_> {
    pub fn command(self, flags: &str, words: &[&str]) -> Command {
        let line = format!("workload {} {flags} --", self.line);
        let mut command =
            self.hosts.command(self.from, &[&line.split_whitespace().collect::<Vec<_>>(), words].concat());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub fn shell(self, flags: &str, script: &str) -> Command {
        self.command(flags, &["sh", "-c", script])
    }

    /// Runs a script, asserts that it succeeds, and returns its output.
    #[track_caller]
    pub fn output_of(self, flags: &str, script: &str) -> String {
        let output = self.shell(flags, script).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a script that only SIGKILL can stop, and keeps its standard input open.
    pub fn start_ignoring_signals(self, flags: &str) -> (Child, Mark) {
        let mark = Mark::new();
        let mut child = self.command(flags, &["sh", "-c", STUBBORN, &mark.0]).stdin(Stdio::piped()).spawn().unwrap();
        let is_ready = child.stdout.as_mut().unwrap().read_exact(&mut [0; 5]).is_ok();
        assert!(is_ready, "{:?}", child.wait_with_output());
        assert!(mark.runs());
        (child, mark)
    }

    /// Like [`Self::start_ignoring_signals`], with a terminal as standard input and output.
    pub fn start_in_terminal(self, flags: &str) -> (Terminal, Mark) {
        let mark = Mark::new();
        let mut terminal = Terminal::start(self.command(flags, &["sh", "-c", STUBBORN, &mark.0]));
        terminal.shows("ready");
        (terminal, mark)
    }

    /// Runs all the checks below concurrently.
    pub fn behave_as_with_docker(self) {
        thread::scope(|scope| {
            for check in [Self::pass_bytes, Self::have_a_terminal, Self::end_with_their_client] {
                scope.spawn(move || check(self));
            }
        });
    }

    pub fn pass_bytes(self) {
        // The input exceeds all buffers on the path, and contains every byte value as well as Docker's detach keys.
        let noise = (0..8_u32 << 20).map(|index| (index.wrapping_mul(2_654_435_761) >> 24) as u8);
        let input: Vec<u8> = [16, 17].into_iter().chain(noise).collect();
        let mut child = self.shell("-i", r"cat; printf '\377\r\n' >&2; exit 42").stdin(Stdio::piped()).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let sent = &input;
        let Output { status, stdout, stderr } = thread::scope(|scope| {
            scope.spawn(move || stdin.write_all(sent));
            child.wait_with_output().unwrap()
        });
        assert_eq!((status.code(), &stderr[..]), (Some(42), &b"\xff\r\n"[..]), "{}", String::from_utf8_lossy(&stderr));
        assert!(stdout == input, "{} of {} bytes", stdout.len(), input.len());

        let endless = || File::open("/dev/zero").unwrap();
        let early = self.shell("-i", "head -c 3; exit 7").stdin(endless()).output().unwrap();
        assert_eq!((early.status.code(), &early.stdout[..]), (Some(7), &[0; 3][..]), "{early:?}");
        let full = File::options().write(true).open("/dev/full").unwrap();
        let unwritten = self.shell("-i", "echo dump").stdout(full).output().unwrap();
        assert_eq!(unwritten.status.code(), Some(1), "a full disk should be an error: {unwritten:?}");
        assert!(!self.command("-i", &["no-such-program"]).output().unwrap().status.success());
    }

    fn have_a_terminal(self) {
        for flags in ["-t", "-it"] {
            assert_eq!(self.output_of(flags, "echo dump; echo note >&2"), "dump\n", "{flags} should not alter a dump");
        }
        let mut terminal = Terminal::start(self.shell("-t", "test -t 1 && echo $TERM >&2"));
        terminal.shows("xterm");
        terminal.ends_with(0);

        let size = |size: &str| format!("until [ \"$(stty size)\" = '{size}' ]; do sleep 0.1; done; echo is {size}");
        let script = format!(
            "{}; {}; read line; echo \"<$line>\"; trap 'exit 9' INT; echo waits; while :; do sleep 0.1; done",
            size("31 97"),
            size("40 120")
        );
        let mut terminal = Terminal::start(self.shell("-it", &script));
        terminal.shows("is 31 97\r\n");
        assert!(terminal.is_raw());
        tcsetwinsize(&terminal.outside, Winsize { ws_row: 40, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
        // The signal is sent manually, because this is not the client's controlling terminal.
        kill_process(Pid::from_child(&terminal.child), Signal::WINCH).unwrap();
        terminal.shows("is 40 120");
        terminal.types("a\x10b\r");
        terminal.shows("<a\x10b>");
        terminal.shows("waits");
        terminal.types("\x03");
        terminal.ends_with(9);

        let (terminal, mark) = self.start_in_terminal("-it");
        kill_process(Pid::from_child(&terminal.child), Signal::TERM).unwrap();
        terminal.ends_with(143);
        mark.ends();
    }

    fn end_with_their_client(self) {
        let (mut child, mark) = self.start_ignoring_signals("-i");
        // The notification that the client has exited is queued behind input that is never read.
        let mut stdin = child.stdin.take().unwrap();
        rustix::io::ioctl_fionbio(&stdin, true).unwrap();
        let mut is_writable = true;
        while is_writable {
            while stdin.write(&[0; 4_096]).is_ok() {}
            let wait = Duration::from_millis(500).try_into().unwrap();
            is_writable = poll(&mut [PollFd::new(&stdin, PollFlags::OUT)], Some(&wait)).unwrap() > 0;
            assert!(child.try_wait().unwrap().is_none());
        }
        child.kill().unwrap();
        child.wait().unwrap();
        mark.ends();
    }
}

/// A cluster with process workloads, whose keepers would otherwise outlive the nodes by minutes.
pub struct Processes(pub Hosts);

impl Processes {
    /// Adds a workload, and waits until it runs.
    pub fn add(&self, name: &str, run: &str, flags: &str) {
        let line = format!("workload add {name} --prove-after 1 {flags} --run");
        let words: Vec<&str> = line.split_whitespace().chain([run]).collect();
        let output = self.0.command(0, &words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for host in 0..self.0.nodes.len() {
            if self.0.nodes[host].is_some() {
                self.0.signal(host, Signal::KILL);
            }
            let files = fs::read_dir(self.0.path(&format!("data-{host}/workloads"))).into_iter().flatten().flatten();
            let records = files
                .map(|file| file.path())
                .filter(|path| path.extension().is_some_and(|extension| extension == "json"));
            let keeper = |path| {
                let record: serde_json::Value = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
                Pid::from_raw(record["keeper"]["pid"].as_i64()?.try_into().ok()?)
            };
            for keeper in records.filter_map(keeper) {
                let _ = kill_process(keeper, Signal::TERM);
            }
        }
    }
}
