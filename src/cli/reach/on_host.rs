//! Commands that need a host's own files, and so run there as a whole.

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
use postroad_client::ssh::{Target, last_words, sudo};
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

/// The line that each stream of the host's command begins with. What comes before is from the login's scripts.
const MARK: &str = "postroad-begins";

/// Flags with a value that stays on this machine.
const LOCAL_FLAGS: [&str; 4] = ["--context", "--node", "--token", "--token-file"];

/// One of these paths exists if the host's node is run by root or by a service.
const SERVICE_PATHS: [&str; 2] = ["/var/lib/postroad", "/etc/postroad"];

/// On the host: runs the command line again through sudo, if the login has no node but the host has one.
pub(super) fn become_root(line: &[OsString]) -> Result<(), Failure> {
    if Uid::effective().is_root() || route::has_own_node() || !SERVICE_PATHS.iter().any(|path| Path::new(path).exists())
    {
        return Ok(());
    }
    let error = match env::current_exe() {
        Ok(program) => Command::new("sudo").args(["-n", "--"]).arg(program).args(line.iter().skip(1)).exec(),
        Err(error) => error,
    };
    Err(Failure::unreachable(format!("only root reaches this host's node, and sudo could not be run: {error}"))
        .hint("Log in as root, or install sudo"))
}

/// The command line without the program and [`LOCAL_FLAGS`].
pub(super) fn own_words(line: &[OsString]) -> Vec<String> {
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

/// Runs `postroad` with these words and this input on a host, for its own node.
pub(in crate::cli) fn run(target: &Target, words: &[impl AsRef<str>], input: &str) -> Result<process::Output, Failure> {
    let mut line = vec!["postroad", "--context", THIS_HOST];
    line.extend(words.iter().map(AsRef::<str>::as_ref));
    let launch = sudo::launch(target, &line);
    let ended = run_once(target, &launch, input)?;
    // sudo comes before anything else that the command does, so running it again repeats nothing.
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
            // A failed write is ignored. A command that exits without reading its input reports the reason itself.
            let _ = child.stdin.take().map(|mut stdin| stdin.write_all(&input));
            child.wait_with_output()
        });
    let ended = ended.map_err(|error| target.not_started(&error))?;
    let stdout = after_mark(&ended.stdout);
    let stderr = after_mark(&ended.stderr).unwrap_or_else(|| ended.stderr.clone());
    match (target.lost(ended.status, &stderr), stdout) {
        (Some(lost), None) => Err(lost),
        (Some(lost), Some(_)) => Err(lost.hint("The command may have succeeded: check before you try again")),
        (None, Some(_)) if matches!(ended.status.code(), Some(126 | 127)) => {
            Err(Failure::unreachable(format!("could not run postroad on {target}: {}", last_words(&stderr)))
                .hint("Install this release of postroad there, on the login's PATH"))
        }
        (None, Some(stdout)) => Ok(process::Output { status: ended.status, stdout, stderr }),
        (None, None) => {
            Err(Failure::refused("HOST_FORCES_COMMAND", format!("{target} does not let this key run commands"))
                .hint("Use a key that has no command in authorized_keys"))
        }
    }
}

fn after_mark(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = String::from_utf8_lossy(bytes);
    let (_, rest) = text.split_once(&format!("{MARK}\n"))?;
    // The host does not get to control this terminal.
    Some(plain_text(rest).into_owned().into_bytes())
}

/// Runs this command line on a host. Its output and exit status become this command's.
pub(super) fn forward(
    context: &Context,
    target: &Target,
    leaf: &ArgMatches,
    line: &[OsString],
) -> Result<Output, Failure> {
    let mut words = own_words(line);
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
    // Failed writes are ignored, because they only mean that the reader has gone.
    if !context.global.json {
        let _ = writeln!(io::stderr(), "On {target}:");
    }
    let _ = io::stderr().write_all(&ended.stderr).and_then(|()| io::stdout().write_all(&ended.stdout));
    let status = ended.status.code().and_then(|code| u8::try_from(code).ok());
    let _ = context.exit.set(status.map_or(ExitCode::FAILURE, ExitCode::from));
    let _ = context.printed.set(());
    Ok(Output::default())
}

/// The token of a join, which goes through standard input to stay off the host's command lines.
fn token(leaf: &ArgMatches) -> Result<Option<String>, Failure> {
    if let Ok(Some(file)) = leaf.try_get_one::<PathBuf>("token_file") {
        return input::read_secret(file).map(Some).map_err(|error| {
            Failure::failed("TOKEN_UNREADABLE", format!("could not read token file {}: {error}", file.display()))
        });
    }
    Ok(leaf.try_get_one::<String>("token").ok().flatten().cloned())
}

/// What a command without a terminal would have asked.
fn question(stderr: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(stderr);
    let (_, rest) = text.split_once(NEEDS_CONFIRMATION)?;
    Some(rest.split_once(" (NOT_CONFIRMED)")?.0.to_owned())
}
