//! Reads and replaces an SSH user's `authorized_keys` files by running `files.sh` on the host.

use std::{io, process::Stdio, time::Duration};

use data_encoding::BASE64;
use postroad_client::ssh::{Target, last_words, login_message};
use postroad_cluster::printable::shell_word;
use postroad_host::output::errors::Failure;
use tokio::{io::AsyncWriteExt as _, process::Command, time::timeout};

/// As long as sshd waits for a login, because SSH may prompt for a passphrase. SSH detects a dead host much sooner.
const HOST_TIMEOUT: Duration = Duration::from_mins(2);

/// Markers around the script's output. Anything outside them comes from login scripts.
const START_MARKER: &str = "\npostroad-begins\n";
const END_MARKER: &str = "postroad-ends\n";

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
pub(super) fn read(target: &Target) -> Result<Vec<KeyFile>, Failure> {
    let output = run(target, &["read"], &[])?;
    let files: Option<Vec<KeyFile>> = output.lines().map(KeyFile::parse).collect();
    match files {
        Some(files) if !files.is_empty() => Ok(files),
        _ => Err(not_edited("the host's response is malformed")),
    }
}

/// Replaces a file atomically, unless it has changed since it was read.
pub(super) fn write(target: &Target, file: &KeyFile, content: &[u8]) -> Result<(), Failure> {
    let size = content.len().to_string();
    run(target, &["write", file.name.as_str(), file.version.as_str(), size.as_str()], content).map(drop)
}

/// Runs one step of the script and returns its output.
fn run(target: &Target, step: &[&str], input: &[u8]) -> Result<String, Failure> {
    let mut words = vec!["sh", "-c", include_str!("files.sh"), "sh"];
    words.extend_from_slice(step);
    let command = Command::from(target.command(&words)?);
    let ended = postroad_client::runtime()?.block_on(async { timeout(HOST_TIMEOUT, feed(command, input)).await });
    let Ok(ended) = ended else {
        let message = format!("{target} did not respond within {} s", HOST_TIMEOUT.as_secs());
        let hint = format!("Check that this works: ssh {} true", shell_word(target.as_str()));
        return Err(Failure::timed_out(message).hint(hint));
    };
    let ended = ended.map_err(|error| target.not_started(&error))?;
    if let Some(lost) = target.lost(ended.status, &ended.stderr) {
        return Err(lost);
    }
    let stdout = String::from_utf8_lossy(&ended.stdout);
    let Some((_, rest)) = stdout.split_once(START_MARKER) else {
        return Err(Failure::refused(
            "HOST_FORCES_COMMAND",
            format!(
                "this login is not allowed to run commands on {target}: {}",
                login_message(&ended.stdout, &ended.stderr)
            ),
        )
        .hint("Log in with a key that has no forced command in authorized_keys"));
    };
    match rest.split_once(END_MARKER) {
        Some((output, _)) => Ok(output.to_owned()),
        None => Err(not_edited(&last_words(&ended.stderr))),
    }
}

/// Runs a command with `input` on stdin. Dropping the future kills the command.
async fn feed(mut command: Command, input: &[u8]) -> io::Result<std::process::Output> {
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
