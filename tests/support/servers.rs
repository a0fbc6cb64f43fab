//! Shared code for tests that run their own servers: wait helpers, service accounts and certificates.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

pub use crate::deprecated::in_servers::*;

/// The timeout for every wait. It is long enough for a loaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// The monitoring account's password.
pub const MONITOR_PASSWORD: &str = "watching";
pub const APPLICATION_PASSWORD: &str = "working";

/// Waits until `done` returns `Some`.
#[track_caller]
pub fn until<T>(what: &str, mut done: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = done() {
            return value;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "timed out after {WAIT_TIMEOUT:?} waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The directory for a cluster of servers that refuse to run as root.
pub struct Home {
    directory: tempfile::TempDir,
    /// The user and group that the servers run as, if the tests run as root.
    pub user: Option<(u32, u32)>,
}

impl Home {
    /// Creates a directory for servers that run as the account `name`, which their Debian package creates.
    pub fn new(name: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("postroad-servers").tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let user = rustix::process::geteuid().is_root().then(|| account(name));
        let home = Self { directory, user };
        home.own(home.directory.path());
        home
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Makes the servers' account the owner of a file.
    pub fn own(&self, path: &Path) {
        if let Some((user, group)) = self.user {
            std::os::unix::fs::chown(path, Some(user), Some(group)).unwrap();
        }
    }

    /// Creates a CA (`ca.pem`) and a certificate that it issues for this host (`server.crt` and `server.key`).
    pub(crate) fn make_certificate(&self) {
        fs::write(self.path("names"), "subjectAltName=DNS:localhost,IP:127.0.0.1\n").unwrap();
        for arguments in [
            "req -newkey rsa:2048 -nodes -x509 -keyout ca.key -out ca.pem -subj /CN=tests -days 2",
            "req -newkey rsa:2048 -nodes -keyout server.key -out server.csr -subj /CN=localhost",
            "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 2 -extfile names -out server.crt",
        ] {
            let mut openssl = Command::new("openssl");
            openssl.env_clear().env("PATH", "/usr/bin:/bin").current_dir(self.directory()).stdin(Stdio::null());
            let output = openssl.args(arguments.split(' ')).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        for name in ["server.key", "server.crt"] {
            fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o600)).unwrap();
            self.own(&self.path(name));
        }
    }
}

fn account(name: &str) -> (u32, u32) {
    let accounts = fs::read_to_string("/etc/passwd").unwrap();
    let line = accounts.lines().find(|line| line.split(':').next() == Some(name));
    let fields: Vec<&str> = line.expect("the package should have created the account").split(':').collect();
    (fields[2].parse().unwrap(), fields[3].parse().unwrap())
}
