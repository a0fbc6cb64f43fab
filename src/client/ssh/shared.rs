//! The ssh options that let commands share one connection per host (multiplexing) and detect when it is lost. The
//! user's own settings take precedence.

use std::{
    env,
    fs::{self, DirBuilder},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, IsTerminal as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use postroad_api::Failure;

use super::{Target, last_words};

/// The connect timeout. It survives two lost packets, and is short enough to wait for before trying the next host.
const CONNECT_SECONDS: u32 = 5;

/// ssh's connect timeout includes logging in to a jump host or opening a proxy's tunnel, which can take many seconds.
const JUMP_SECONDS: u32 = 30;

/// On a terminal, a jump host may also prompt for a passphrase or a second factor. Its sshd does not wait longer.
const INTERACTIVE_JUMP_SECONDS: u32 = 120;

/// The keepalive interval. ssh disconnects after three keepalives without a response.
const ALIVE_SECONDS: u32 = 3;

/// How long an idle connection stays open. It covers the time that a person spends thinking between two commands.
const PERSIST_SECONDS: u32 = 120;

/// Some systems limit a socket path to 103 bytes. The file name takes 17, and ssh adds another 17 while creating it.
const DIRECTORY_BYTES_MAX: usize = 69;

/// How ssh reaches a target.
#[derive(Debug)]
pub(super) struct Connection {
    /// The options for a shared connection.
    pub(super) options: Vec<String>,
    pub(super) has_jump_host: bool,
    pub(super) user: String,
}

/// Builds the command that prints ssh's configuration. With `BatchMode`, Debian's ssh defaults to a keepalive interval
/// of five minutes, which would look like the user's own setting.
fn query() -> Command {
    let mut command = Command::new("ssh");
    command.args(["-G", "-oBatchMode=no"]).stdin(Stdio::null());
    command
}

/// Returns ssh's effective configuration for the target, with one setting per line.
pub(super) fn settings(target: &Target) -> Result<String, Failure> {
    let output = query().args(target.destination()).output();
    let output = output.map_err(|error| target.not_started(&error))?;
    if !output.status.success() {
        let why = last_words(&output.stderr);
        return Err(Failure::unreachable(format!("ssh could not read its configuration for {target}: {why}")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The value of a setting, or `None` if it is disabled.
pub(super) fn setting<'a>(settings: &'a str, name: &str) -> Option<&'a str> {
    let value = settings.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.filter(|value| !matches!(*value, "none" | "0"))
}

pub(super) fn connection(target: &Target) -> Result<Connection, Failure> {
    let settings = settings(target)?;
    let has_jump_host = ["proxyjump", "proxycommand"].iter().any(|proxy| setting(&settings, proxy).is_some());
    let connect_seconds = match (has_jump_host, io::stderr().is_terminal()) {
        (false, _) => CONNECT_SECONDS,
        (true, false) => JUMP_SECONDS,
        (true, true) => INTERACTIVE_JUMP_SECONDS,
    };
    let mut options = Vec::new();
    for (name, seconds) in [("connecttimeout", connect_seconds), ("serveraliveinterval", ALIVE_SECONDS)] {
        if setting(&settings, name).is_none() {
            options.push(format!("-o{name}={seconds}"));
        }
    }
    if setting(&settings, "controlpath").is_none() {
        // ssh's own %C ignores the key, so a command with a restricted key could reuse another key's connection.
        let mut hasher = DefaultHasher::new();
        (&settings, env::var_os("SSH_AUTH_SOCK")).hash(&mut hasher);
        options.push(format!("-ocontrolpath={}/{:016x}", directory()?.display(), hasher.finish()));
        options.extend(["-ocontrolmaster=auto".to_owned(), format!("-ocontrolpersist={PERSIST_SECONDS}")]);
    }
    let user = setting(&settings, "user").unwrap_or_default().to_owned();
    Ok(Connection { options, has_jump_host, user })
}

/// A private directory for control sockets. Anyone who could put a socket there would receive the commands and their
/// secrets.
fn directory() -> Result<PathBuf, Failure> {
    let user = rustix::process::geteuid().as_raw();
    let name = format!("postroad-ssh-{user}");
    // ssh would split the path at a space, and expand `%` and `$` in it.
    let fits = |path: &PathBuf| {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_.".contains(byte);
        let bytes = path.as_os_str().as_encoded_bytes();
        path.is_absolute() && bytes.len() <= DIRECTORY_BYTES_MAX && bytes.iter().all(is_plain)
    };
    let is_private = |path: &PathBuf| {
        // The directory may already exist. Either way, the check below decides whether it is safe.
        let _ = DirBuilder::new().mode(0o700).create(path);
        fs::symlink_metadata(path)
            .is_ok_and(|found| found.is_dir() && found.uid() == user && found.mode() & 0o777 == 0o700)
    };
    let last = Path::new("/tmp").join(&name);
    let given = ["XDG_RUNTIME_DIR", "TMPDIR"].into_iter().filter_map(env::var_os);
    given.map(|above| Path::new(&above).join(&name)).chain([last.clone()]).filter(fits).find(is_private).ok_or_else(
        || {
            Failure::unreachable(format!(
                "cannot store SSH sockets in {}, because it is not a private directory of this user",
                last.display()
            ))
            .hint("Set XDG_RUNTIME_DIR to a directory that you own")
        },
    )
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_an_explicit_keepalive_interval_counts_as_the_users_setting() {
        if Command::new("ssh").arg("-V").output().is_err() {
            assert!(env::var_os("POSTROAD_REQUIRE_ALL").is_none_or(|value| value != "1"), "ssh is missing");
            writeln!(io::stderr(), "skipped the test of SSH keepalives: ssh is missing").unwrap();
            return;
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        for (config, expected) in [("BatchMode yes\n", None), ("BatchMode yes\nServerAliveInterval 300\n", Some("300"))]
        {
            fs::write(file.path(), config).unwrap();
            let output = query().arg("-F").arg(file.path()).arg("ams-1").output().unwrap();
            assert!(output.status.success(), "{output:?}");
            assert_eq!(setting(&String::from_utf8_lossy(&output.stdout), "serveraliveinterval"), expected, "{config}");
        }
    }
}
