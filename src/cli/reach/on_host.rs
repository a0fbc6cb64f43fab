//! Forwards commands that need a host's own files, so that they run entirely on that host.

use std::{
    env,
    ffi::OsString,
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{self, Command, ExitCode, Stdio},
};

use clap::ArgMatches;
use nix::unistd::Uid;
use postroad_client::ssh::{Target, last_words, login_message, sudo};
use postroad_cluster::printable::plain_text;
use postroad_host::{
    input,
    output::{errors::Failure, result::Output},
};

use crate::cli::{
    Context, confirm,
    context::{
        NEEDS_CONFIRMATION,
        route::{self, THIS_HOST},
    },
    passphrase,
};

/// The first line of the remote command's stdout and stderr. Anything before it comes from login scripts.
const MARK: &str = "postroad-begins";

/// Flags that are not forwarded. Each takes a value.
const LOCAL_FLAGS: [&str; 4] = ["--context", "--node", "--token", "--token-file"];

/// One of these paths exists if the host's node is run by root or by a service.
const SERVICE_PATHS: [&str; 2] = ["/var/lib/postroad", "/etc/postroad"];

/// Runs on the host: re-executes the command through sudo if the host has a node but the SSH user does not.
pub(super) fn become_root(line: &[OsString]) -> Result<(), Failure> {
    if Uid::effective().is_root() || route::has_own_node() || !SERVICE_PATHS.iter().any(|path| Path::new(path).exists())
    {
        return Ok(());
    }
    let error = match env::current_exe() {
        Ok(program) => Command::new("sudo").args(["-n", "--"]).arg(program).args(line.iter().skip(1)).exec(),
        Err(error) => error,
    };
    Err(Failure::unreachable(format!(
        "connecting to this host's node requires root, and sudo could not be run: {error}"
    ))
    .hint("Log in as root, or install sudo"))
}

/// Returns the arguments without the program name and [`LOCAL_FLAGS`].
pub(super) fn forwarded_arguments(line: &[OsString]) -> Vec<String> {
    let mut words = line.iter().skip(1).map(|word| word.to_string_lossy().into_owned());
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        if LOCAL_FLAGS.contains(&word.as_str()) {
            words.next();
        } else if !word.split_once('=').is_some_and(|(flag, _)| LOCAL_FLAGS.contains(&flag)) {
            kept.push(word);
        }
    }
    kept
}

/// Runs `postroad` on a host against that host's own node, with the given arguments and stdin.
pub(in crate::cli) fn run(target: &Target, words: &[impl AsRef<str>], input: &str) -> Result<process::Output, Failure> {
    let mut line = vec!["postroad", "--context", THIS_HOST];
    line.extend(words.iter().map(AsRef::<str>::as_ref));
    let launch = sudo::launch(target, &line);
    let ended = run_once(target, &launch, input)?;
    // Retrying is safe, because the command runs sudo before it does anything else.
    let is_locked = !launch.has_password() && !ended.status.success() && sudo::has_failed(&ended.stderr);
    if is_locked && ended.stdout.is_empty() && sudo::unlock_node(target)? {
        return run_once(target, &sudo::launch(target, &line), input);
    }
    Ok(ended)
}

fn run_once(target: &Target, launch: &sudo::Launch, input: &str) -> Result<process::Output, Failure> {
    let script = format!("echo {MARK}; echo {MARK} >&2; exec \"$@\"");
    let mut words = vec!["sh", "-c", script.as_str(), "sh"];
    words.extend(launch.words.iter().map(String::as_str));
    let input = [launch.first_input.as_slice(), input.as_bytes()].concat();
    let mut command = target.command(&words)?;
    let ended =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().and_then(|mut child| {
            // Ignore write errors. A command that exits without reading its input reports its own error.
            let _ = child.stdin.take().map(|mut stdin| stdin.write_all(&input));
            child.wait_with_output()
        });
    let ended = ended.map_err(|error| target.not_started(&error))?;
    let stdout = after_mark(&ended.stdout);
    let stderr = after_mark(&ended.stderr).unwrap_or_else(|| ended.stderr.clone());
    match (target.lost(ended.status, &stderr), stdout) {
        (Some(lost), None) => Err(lost),
        (Some(lost), Some(_)) => Err(lost.hint("The command may have succeeded. Check before you try again")),
        (None, Some(_)) if matches!(ended.status.code(), Some(126 | 127)) => {
            Err(Failure::unreachable(format!("could not run postroad on {target}: {}", last_words(&stderr)))
                .hint("Install this release of postroad on that host, in the SSH user's PATH"))
        }
        (None, Some(stdout)) => Ok(process::Output { status: ended.status, stdout, stderr }),
        (None, None) => Err(Failure::refused(
            "HOST_FORCES_COMMAND",
            format!(
                "this SSH key is not allowed to run commands on {target}: {}",
                login_message(&ended.stdout, &stderr)
            ),
        )
        .hint("Use a key without a forced command in authorized_keys")),
    }
}

fn after_mark(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = String::from_utf8_lossy(bytes);
    let (_, rest) = text.split_once(&format!("{MARK}\n"))?;
    // Strip control sequences, so that the host cannot manipulate this terminal.
    Some(plain_text(rest).into_owned().into_bytes())
}

/// Runs the command line on a host, and passes its output and exit status through.
pub(super) fn forward(
    context: &Context,
    target: &Target,
    leaf: &ArgMatches,
    line: &[OsString],
) -> Result<Output, Failure> {
    let mut words = forwarded_arguments(line);
    let token = token(leaf)?;
    if token.is_some() {
        words.extend(["--token-file".to_owned(), "/dev/stdin".to_owned()]);
    }
    let token = token.unwrap_or_default();
    let mut ended = run(target, &words, &token)?;
    if let Some(what) = question(&ended.stderr)
        && passphrase::is_interactive()
    {
        confirm(false, &format!("On {target}, {what}"))?;
        words.push("--yes".to_owned());
        ended = run(target, &words, &token)?;
    }
    if context.global.json && ended.stdout.is_empty() {
        return Err(Failure::unreachable(format!("postroad failed on {target}: {}", last_words(&ended.stderr))));
    }
    // Ignore write errors, which only mean that the reader has gone away.
    if !context.global.json {
        let _ = writeln!(io::stderr(), "On {target}:");
    }
    let _ = io::stderr().write_all(&ended.stderr).and_then(|()| io::stdout().write_all(&ended.stdout));
    let status = ended.status.code().and_then(|code| u8::try_from(code).ok());
    let _ = context.exit.set(status.map_or(ExitCode::FAILURE, ExitCode::from));
    let _ = context.printed.set(());
    Ok(Output::default())
}

/// Returns the join token, if any. It is sent on stdin to keep it out of the host's process list.
fn token(leaf: &ArgMatches) -> Result<Option<String>, Failure> {
    if let Ok(Some(file)) = leaf.try_get_one::<PathBuf>("token_file") {
        return input::read_secret(file).map(Some).map_err(|error| {
            Failure::failed("TOKEN_UNREADABLE", format!("could not read token file {}: {error}", file.display()))
        });
    }
    Ok(leaf.try_get_one::<String>("token").ok().flatten().cloned())
}

/// Extracts the confirmation prompt from the error of a command that had no terminal.
fn question(stderr: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(stderr);
    let (_, rest) = text.split_once(NEEDS_CONFIRMATION)?;
    Some(rest.split_once(" (NOT_CONFIRMED)")?.0.to_owned())
}
