//! A host with a real systemd in namespaces of its own, which `systemd.sh` beside this file starts and removes.

use std::{
    fs::{self, Permissions},
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use super::{hosts::PATIENCE, paths, programs, skip::skip};

/// Creates a cluster of one node, after `postroad` and its flags.
pub const INIT: &str = "init harbour --name ams-1 --advertise 127.0.0.1:9443 --authority /tmp/authority \
                               --passphrase-file <(echo four random words)";

/// The host, which has this program as `postroad`. It is gone when this is dropped.
pub struct Systemd {
    script: Child,
    pid: String,
}

impl Systemd {
    /// Nothing where this machine does not allow it.
    pub fn boot() -> Option<Self> {
        programs::find(&["systemctl", "unshare", "nsenter", "setpriv", "useradd", "python3"])?;
        if !rustix::process::geteuid().is_root() {
            skip("a systemd in namespaces needs root");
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

    /// A file of the host, as this process reaches it. The path must have no symbolic link, which would lead outside.
    pub fn path(&self, path: &str) -> PathBuf {
        Path::new("/proc").join(&self.pid).join("root").join(path.trim_start_matches('/'))
    }

    /// Writes a file with this mode, and the directories above it.
    pub fn write(&self, path: &str, mode: u32, content: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn output(&self, script: &str) -> Output {
        let mut command = Command::new("timeout");
        command.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command.args([&(PATIENCE * 2).as_secs().to_string(), "nsenter", "--all", "--target", &self.pid]);
        // Only the host has that directory, whatever process has the pid by now.
        command.args(["bash", "-ec", &format!("test -d /run/whole-proc; cd /\n{script}")]);
        command.stdin(Stdio::null()).output().unwrap()
    }

    #[track_caller]
    fn expect_success(&self, script: &str, output: &Output) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let (said, errors) = (text(&output.stdout), text(&output.stderr));
        let journal = || text(&self.output("journalctl --no-pager --lines 60").stdout);
        assert!(output.status.success(), "{script}\n{said}\n{errors}\n{}", journal());
        said
    }

    /// Runs lines of a shell as the host's root, all of which have to succeed, and returns their output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.expect_success(script, &self.output(script))
    }

    /// The same, again and again until they do.
    #[track_caller]
    pub fn until(&self, script: &str) -> String {
        let began = Instant::now();
        loop {
            let output = self.output(script);
            if output.status.success() || began.elapsed() > PATIENCE {
                return self.expect_success(script, &output);
            }
            sleep(Duration::from_millis(200));
        }
    }

    /// Runs a command of `service`, and then the one that it advises after `label`. It returns all that the first said.
    #[track_caller]
    pub fn follow(&self, script: &str, label: &str) -> String {
        let said = self.run(script);
        self.run(advice(&said, label));
        said
    }

    /// Shuts the host down in order, and waits until it is.
    pub fn shut_down(&self) {
        // It may be killed before it has heard the answer.
        self.output("systemctl exit");
        let began = Instant::now();
        while self.path("/").exists() {
            assert!(began.elapsed() < PATIENCE, "{:?}", self.output("systemctl list-jobs"));
            sleep(Duration::from_millis(50));
        }
    }
}

/// The command on the line that begins with `label`. A quoted line break is part of it.
#[track_caller]
pub fn advice<'a>(said: &'a str, label: &str) -> &'a str {
    let (_, rest) = said.split_once(&format!("\n{label}")).unwrap_or_else(|| panic!("no {label} in {said}"));
    rest.split_once(": ").unwrap().1.split("\nTo ").next().unwrap()
}

/// The first command in the list of next steps that `init`, `join` or `control recover` has printed.
#[track_caller]
pub fn first_step(said: &str) -> &str {
    let (_, steps) = said.split_once("\nNext:\n").unwrap_or_else(|| panic!("no next steps in {said}"));
    steps.lines().next().unwrap().trim()
}

impl Drop for Systemd {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.script.wait();
    }
}
