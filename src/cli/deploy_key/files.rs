//! Reads and replaces an SSH user's `authorized_keys` files by running `files.sh` on the host.

use std::{
    io,
    process::{Output, Stdio},
    time::Duration,
};

use data_encoding::BASE64;
use postroad_client::ssh::{Target, last_words, login_message, sudo};
use postroad_cluster::printable::shell_word;
use postroad_host::output::errors::Failure;
use tokio::{io::AsyncWriteExt as _, process::Command, time::timeout};

/// As long as sshd waits for a login, because SSH may prompt for a passphrase. SSH detects a dead host much sooner.
const HOST_TIMEOUT: Duration = Duration::from_mins(2);

/// Markers around the script's output. Anything outside them comes from login scripts.
const START_MARKER: &str = "\npostroad-begins\n";
const END_MARKER: &str = "postroad-ends\n";

/// The error code for a login that cannot run commands as root.
pub(super) const NEEDS_ROOT: &str = "HOST_NEEDS_ROOT";

/// A user account on a host.
pub(super) struct Account {
    pub(super) name: String,
    home: String,
}

/// The user that runs the script.
#[derive(Clone, Copy)]
pub(super) enum RunAs<'a> {
    Login,
    Root,
    /// Root never edits another account's files, because that account could redirect the write with a symbolic link.
    Account(&'a Account),
}

/// A file in `~/.ssh`. A missing file has empty content.
pub(super) struct KeyFile {
    name: String,
    /// A checksum, which the host uses to detect changes made after the file was read.
    version: String,
    pub(super) content: Vec<u8>,
}

impl KeyFile {
    fn parse(line: &str) -> Option<Self> {
        let (name, rest) = line.split_once(' ')?;
        let (version, encoded) = rest.split_once(' ')?;
        let content = BASE64.decode(encoded.as_bytes()).ok()?;
        Some(Self { name: name.to_owned(), version: version.to_owned(), content })
    }
}

/// Reads `authorized_keys`, followed by `authorized_keys2` if it exists.
pub(super) fn read(target: &Target, user: RunAs<'_>) -> Result<Vec<KeyFile>, Failure> {
    let output = run(target, user, &["read"], &[])?;
    let files: Option<Vec<KeyFile>> = output.lines().map(KeyFile::parse).collect();
    match files {
        Some(files) if !files.is_empty() => Ok(files),
        _ => Err(not_edited("the host's response is malformed")),
    }
}

/// Replaces a file atomically, unless it has changed since it was read.
pub(super) fn write(target: &Target, user: RunAs<'_>, file: &KeyFile, content: &[u8]) -> Result<(), Failure> {
    let size = content.len().to_string();
    run(target, user, &["write", file.name.as_str(), file.version.as_str(), size.as_str()], content).map(drop)
}

/// Lists the accounts on the host whose files may contain `key`. Fails with [`NEEDS_ROOT`] without root access.
pub(super) fn accounts_with(target: &Target, key: &str) -> Result<Vec<Account>, Failure> {
    let encoded = key.split_once(' ').map_or(key, |(_, encoded)| encoded);
    let output = run(target, RunAs::Root, &["accounts", encoded], &[])?;
    let mut accounts: Vec<Account> = Vec::new();
    for line in output.lines() {
        let (name, home) = line.split_once(':').ok_or_else(|| not_edited("the host's response is malformed"))?;
        // A later account with the same home usually cannot access it, such as `operator` with `/root` on RHEL.
        if accounts.iter().all(|account| account.home != home) {
            accounts.push(Account { name: name.to_owned(), home: home.to_owned() });
        }
    }
    Ok(accounts)
}

/// Runs one step of the script and returns its output.
fn run(target: &Target, user: RunAs<'_>, step: &[&str], input: &[u8]) -> Result<String, Failure> {
    let mut words = vec!["sh", "-c", include_str!("files.sh"), "sh"];
    words.extend_from_slice(step);
    let ended = match user {
        RunAs::Login => execute(target, target.command(&words)?, input)?,
        RunAs::Root => execute_as_root(target, &words, input)?,
        RunAs::Account(account) => {
            let home = format!("HOME={}", account.home);
            let switch_user = ["runuser", "-u", account.name.as_str(), "--", "env", home.as_str()];
            execute_as_root(target, &[switch_user.as_slice(), words.as_slice()].concat(), input)?
        }
    };
    let stdout = String::from_utf8_lossy(&ended.stdout);
    let Some((_, rest)) = stdout.split_once(START_MARKER) else {
        return Err(match user {
            RunAs::Login => forces_command(target, &ended),
            RunAs::Root => Failure::refused(NEEDS_ROOT, last_words(&ended.stderr)),
            RunAs::Account(_) => not_edited(&last_words(&ended.stderr)),
        });
    };
    match rest.split_once(END_MARKER) {
        Some((output, _)) => Ok(output.to_owned()),
        None => Err(not_edited(&last_words(&ended.stderr))),
    }
}

/// Runs `words` as root, and prompts for the sudo password if it is required.
fn execute_as_root(target: &Target, words: &[&str], input: &[u8]) -> Result<Output, Failure> {
    let attempt = || -> Result<Output, Failure> {
        let launch = sudo::launch(target, words);
        let command =
            if launch.has_password() { target.command(&launch.words)? } else { target.root_command(words)? };
        execute(target, command, &[launch.first_input.as_slice(), input].concat())
    };
    let ended = attempt()?;
    let has_sudo_failed = !ended.status.success() && sudo::has_failed(&ended.stderr);
    if has_sudo_failed && sudo::unlock(target, |message| Failure::refused(NEEDS_ROOT, message))? {
        return attempt();
    }
    Ok(ended)
}

fn execute(target: &Target, command: std::process::Command, input: &[u8]) -> Result<Output, Failure> {
    let command = Command::from(command);
    let ended = postroad_client::runtime()?.block_on(async { timeout(HOST_TIMEOUT, feed(command, input)).await });
    let Ok(ended) = ended else {
        let message = format!("{target} did not respond within {} s", HOST_TIMEOUT.as_secs());
        let hint = format!("Check that this works: ssh {} true", shell_word(target.as_str()));
        return Err(Failure::timed_out(message).hint(hint));
    };
    let ended = ended.map_err(|error| target.not_started(&error))?;
    target.lost(ended.status, &ended.stderr).map_or(Ok(ended), Err)
}

fn forces_command(target: &Target, ended: &Output) -> Failure {
    let reason = login_message(&ended.stdout, &ended.stderr);
    Failure::refused("HOST_FORCES_COMMAND", format!("this login is not allowed to run commands on {target}: {reason}"))
        .hint("Log in with a key that has no forced command in authorized_keys")
}

/// Runs a command with `input` on stdin. Dropping the future kills the command.
async fn feed(mut command: Command, input: &[u8]) -> io::Result<Output> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    let stdin = child.stdin.take();
    let send = async move {
        if let Some(mut stdin) = stdin {
            // Ignore write errors. A command that stops reading reports its own error.
            let _ = stdin.write_all(input).await;
        }
    };
    let ((), ended) = tokio::join!(send, child.wait_with_output());
    ended
}

fn not_edited(why: &str) -> Failure {
    Failure::failed("FILE_UNWRITABLE", format!("could not edit authorized_keys: {why}"))
        .hint("Fix the problem, or edit the file on the host manually")
}
