//! A host that runs a real systemd in its own namespaces. `systemd.sh` in this directory starts and removes the host.

use std::{
    fs::{self, Permissions},
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use super::{hosts::WAIT_TIMEOUT, paths, programs, skip::skip};

/// The arguments that create a single-node cluster. They follow `postroad` and its global flags.
pub const INIT: &str = "init harbour --name ams-1 --advertise 127.0.0.1:9443 --authority /tmp/authority \
                               --passphrase-file <(echo four random words)";

/// A host that has the binary under test installed as `postroad`. It is removed on drop.
pub struct Systemd {
    script: Child,
    pid: String,
}

impl Systemd {
    /// Boots the host, or returns `None` if this machine does not support it.
    pub fn boot() -> Option<Self> {
        programs::find(&["systemctl", "unshare", "nsenter", "setpriv", "useradd", "python3"])?;
        if !rustix::process::geteuid().is_root() {
            skip("running systemd in namespaces needs root");
            return None;
        }
        let mut command = Command::new("bash");
        command.arg(paths::repository().join("tests/support/systemd.sh")).arg(paths::program());
        let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut pid = String::new();
        BufReader::new(script.stdout.take().unwrap()).read_line(&mut pid).unwrap();
        let host = Self { script, pid: pid.trim().to_owned() };
        if host.pid.is_empty() {
            skip("systemd does not start in namespaces here");
            return None;
        }
        host.until("systemctl is-active test.target");
        Some(host)
    }

    /// Translates a path on the host for this process. It must not contain a symlink, which would resolve outside the
    /// host.
    pub fn path(&self, path: &str) -> PathBuf {
        Path::new("/proc").join(&self.pid).join("root").join(path.trim_start_matches('/'))
    }

    /// Writes a file with this mode, creating its parent directories.
    pub fn write(&self, path: &str, mode: u32, content: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn output(&self, script: &str) -> Output {
        let mut command = Command::new("timeout");
        command.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command.args([&(WAIT_TIMEOUT * 2).as_secs().to_string(), "nsenter", "--all", "--target", &self.pid]);
        // Only the host has this directory, so the check protects against a reused pid.
        command.args(["bash", "-ec", &format!("test -d /run/whole-proc; cd /\n{script}")]);
        command.stdin(Stdio::null()).output().unwrap()
    }

    #[track_caller]
    fn expect_success(&self, script: &str, output: &Output) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let printed = text(&output.stdout);
        let errors = text(&output.stderr);
        let journal = || text(&self.output("journalctl --no-pager --lines 60").stdout);
        assert!(output.status.success(), "{script}\n{printed}\n{errors}\n{}", journal());
        printed
    }

    /// Runs a shell script as root on the host, asserts that every command succeeds, and returns the output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.expect_success(script, &self.output(script))
    }

    /// Like [`Self::run`], but retries until the script succeeds.
    #[track_caller]
    pub fn until(&self, script: &str) -> String {
        let began = Instant::now();
        loop {
            let output = self.output(script);
            if output.status.success() || began.elapsed() > WAIT_TIMEOUT {
                return self.expect_success(script, &output);
            }
            sleep(Duration::from_millis(200));
        }
    }

    /// Runs a `service` command, and then the command that it recommends after `label`. Returns the first one's output.
    #[track_caller]
    pub fn follow(&self, script: &str, label: &str) -> String {
        let output = self.run(script);
        self.run(advice(&output, label));
        output
    }

    /// Shuts the host down gracefully, and waits until it is off.
    pub fn shut_down(&self) {
        // The command may be killed before it receives the response.
        self.output("systemctl exit");
        let began = Instant::now();
        while self.path("/").exists() {
            assert!(began.elapsed() < WAIT_TIMEOUT, "{:?}", self.output("systemctl list-jobs"));
            sleep(Duration::from_millis(50));
        }
    }
}

/// The command on the line that starts with `label`. It may include a quoted line break.
#[track_caller]
pub fn advice<'a>(output: &'a str, label: &str) -> &'a str {
    let (_, rest) = output.split_once(&format!("\n{label}")).unwrap_or_else(|| panic!("no {label} in {output}"));
    rest.split_once(": ").unwrap().1.split("\nTo ").next().unwrap()
}

/// The first command in the list of next steps that `init`, `join` or `control recover` has printed.
#[track_caller]
pub fn first_step(output: &str) -> &str {
    let (_, steps) = output.split_once("\nNext:\n").unwrap_or_else(|| panic!("no next steps in {output}"));
    steps.lines().next().unwrap().trim()
}

impl Drop for Systemd {
    fn drop(&mut self) {
        // `wait` closes the script's standard input first.
        let _ = self.script.wait();
    }
}
