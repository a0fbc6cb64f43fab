//! Applies the revocation of a deploy key to SSH connections that are already open. sshd reads `authorized_keys` only
//! at login, and then runs the key's forced command for as long as the connection lasts.

use std::{
    env, fs,
    path::PathBuf,
    process, thread,
    time::{Duration, SystemTime},
};

use nix::{
    time::{ClockId, clock_gettime},
    unistd::{SysconfVar, Uid, User, sysconf},
};
use postroad_api::types::deploy_key::DeployKey;
use postroad_host::output::errors::Failure;

use super::lines;

/// How long a running command can outlast its key.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many ancestors are searched for sshd. Only a login shell and sudo are usually in between.
const ANCESTORS_MAX: usize = 16;

/// The lines of `authorized_keys` that may have started this command. sshd does not reveal which line it matched.
pub(in crate::cli) struct Authorization {
    files: Vec<PathBuf>,
    key: DeployKey,
    lines: Vec<String>,
}

impl Authorization {
    /// Fails if the SSH connection is older than the last change to the login user's keys.
    pub(in crate::cli) fn check(key: &DeployKey) -> Result<Self, Failure> {
        let mut authorization = Self { files: key_files(), key: key.clone(), lines: Vec::new() };
        // Read the lines first, so that one of the two checks detects a concurrent change.
        authorization.lines = authorization.read_lines();
        if login_age().is_some_and(|age| authorization.has_changed_within(age)) {
            let message = "authorized_keys has changed since this SSH connection was opened";
            return Err(Failure::refused("SSH_LOGIN_OUTDATED", message).hint(
                "Run the command again on a new SSH connection. A shared connection closes after two idle minutes",
            ));
        }
        Ok(authorization)
    }

    /// Blocks until one of the lines has been removed or changed.
    pub(in crate::cli) fn wait_for_revocation(&self) {
        loop {
            thread::sleep(CHECK_INTERVAL);
            let current = self.read_lines();
            if self.lines.iter().any(|line| !current.contains(line)) {
                return;
            }
        }
    }

    fn read_lines(&self) -> Vec<String> {
        let contents = self.files.iter().filter_map(|file| fs::read(file).ok());
        contents.flat_map(|content| lines::granting(&content, &self.key)).collect()
    }

    /// Ignores a modification time in the future, which would lock out every deploy key until then.
    fn has_changed_within(&self, period: Duration) -> bool {
        let now = SystemTime::now();
        let mut times = self.files.iter().filter_map(|file| fs::metadata(file).ok()?.modified().ok());
        times.any(|modified| now.duration_since(modified).is_ok_and(|age| age < period))
    }
}

/// The files that `--revoke` edits for the login user, who may have run this command through sudo.
fn key_files() -> Vec<PathBuf> {
    let home = match env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok()) {
        Some(uid) => User::from_uid(Uid::from_raw(uid)).ok().flatten().map(|user| user.dir),
        None => env::var_os("HOME").map(PathBuf::from),
    };
    home.map_or_default(|home| vec![home.join(".ssh/authorized_keys"), home.join(".ssh/authorized_keys2")])
}

/// The age of the process that serves this SSH connection. It is the nearest ancestor called `sshd`, or `sshd-session`
/// from OpenSSH 9.8.
fn login_age() -> Option<Duration> {
    let mut pid = process::id();
    for _ in 0..ANCESTORS_MAX {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (head, tail) = stat.rsplit_once(')')?;
        let fields: Vec<&str> = tail.split_whitespace().collect();
        if head.split_once('(')?.1.starts_with("sshd") {
            let ticks: u64 = fields.get(19)?.parse().ok()?;
            let ticks_per_second = u32::try_from(sysconf(SysconfVar::CLK_TCK).ok()??).ok()?;
            let uptime = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME).ok()?);
            return uptime.checked_sub(Duration::from_secs(ticks).checked_div(ticks_per_second)?);
        }
        pid = fields.get(1)?.parse::<u32>().ok()?;
    }
    None
}
