//! Runs setup's two scripts on a host.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    process::{Child, Command, Output, Stdio},
    thread,
};

use postroad_client::ssh::{Target, last_words, login_message, sudo};
use postroad_cluster::printable::{plain_line, plain_text, some};
use postroad_host::output::errors::Failure;

use super::{facts::Facts, inputs::InspectedHost, program::Program};

/// How many hosts are handled concurrently. A jump host's sshd drops connections beyond ten concurrent logins.
const CONCURRENCY: usize = 8;

/// Runs its arguments as a command whose input is the data from descriptor 2, followed by the script's own input. The
/// shell closes its copy of stdout, so that the reader sees EOF when the command exits.
const STDIN_WRAPPER: &str = "exec 3<&0 4<&2 2>/dev/null; { cat <&4; exec cat <&3; } | \"$@\" & exec >&-; wait $!";

pub(super) const RESUME_HINT: &str = "Run the same command again to resume";

/// Prints a progress line for the operator.
pub(super) fn print_progress(text: &str) {
    // Ignore write errors, so that the work continues if stderr is closed.
    let _ = writeln!(io::stderr(), "{}", plain_text(text));
}

/// Runs `work` on each item, several items at a time.
pub(super) fn map_parallel<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    let finish =
        |thread: thread::ScopedJoinHandle<T>| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let mut results = Vec::new();
    let work = &work;
    for group in items.chunks(CONCURRENCY) {
        thread::scope(|scope| {
            let threads: Vec<_> = group.iter().map(|item| scope.spawn(move || work(item))).collect();
            results.extend(threads.into_iter().map(finish));
        });
    }
    results
}

/// Opens the shared SSH connection. SSH may prompt for a password or to confirm the host key.
pub(super) fn log_in(target: &Target) -> Result<(), Failure> {
    finish(target, spawn(target, target.command(&["true"])?)?, &[]).map(drop)
}

pub(super) fn inspect(target: &Target, program: &Program, is_named: bool) -> Result<InspectedHost, Failure> {
    let mut words = vec!["sh", "-c", include_str!("look.sh"), "sh"];
    words.extend(program.all().filter_map(|program| program.loader.as_deref()));
    let needs_root = |message: String| {
        Failure::refused("HOST_NEEDS_ROOT", message).hint(
            "Log in as root, or as a user with full sudo access. Enter the sudo password on a terminal, or add \
             \"USER ALL=(root) NOPASSWD: ALL\" to /etc/sudoers.d/zz-postroad on the host",
        )
    };
    let mut output = finish(target, spawn_as_root(target, &words)?, &[])?;
    if !output.status.success() && sudo::has_failed(&output.stderr) && sudo::unlock(target, needs_root)? {
        output = finish(target, spawn_as_root(target, &words)?, &[])?;
    }
    let facts = Facts::parse(&String::from_utf8_lossy(&output.stdout));
    if !facts.has("uid") && !sudo::has_failed(&output.stderr) {
        let message = format!("{target} did not run the command: {}", login_message(&output.stdout, &output.stderr));
        let hint = "Log in as a user that can run commands as root or with sudo. On a cloud server, that is usually \
                    the image's default user, such as ubuntu or admin";
        return Err(needs_root(message).hint(hint));
    }
    if facts.text("uid") != "0" {
        let why = last_words(&output.stderr);
        return Err(needs_root(format!("{target} cannot run commands as root: {why}")));
    }
    if !facts.has("end") {
        return Err(failed(target, "inspect the host", &output.stderr));
    }
    Ok(InspectedHost { target: target.clone(), dialled: target.host_name()?, is_named, facts })
}

/// Returns notes about the hosts on which sudo required a password.
pub(super) fn password_notes(inspected: &[InspectedHost]) -> Vec<String> {
    let mut hosts_by_advice: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for host in inspected {
        if host.is_named && sudo::launch(&host.target, &[]).has_password() {
            hosts_by_advice.entry(sudo::advice(&host.target)).or_default().push(host.target.host());
        }
    }
    let mut notes = Vec::new();
    for (advice, hosts) in hosts_by_advice {
        let hosts = some(hosts);
        notes.push(format!(
            "{hosts}: later commands will also need a terminal for the sudo password, unless you {advice}"
        ));
    }
    notes
}

fn step_words<'a>(step: &[&'a str]) -> Vec<&'a str> {
    let mut words = vec!["sh", "-c", include_str!("steps.sh"), "sh"];
    words.extend_from_slice(step);
    words
}

/// Builds the command for a step of `steps.sh`. The caller spawns it and connects its input and output. Its stderr is
/// discarded.
pub(super) fn quiet_command(target: &Target, step: &[&str]) -> Result<Command, Failure> {
    let words = step_words(step);
    let launch = sudo::launch(target, &words);
    if !launch.has_password() {
        let mut command = target.root_command(&words)?;
        command.stderr(Stdio::null());
        return Ok(command);
    }
    // The caller does not know about the password, so pass it through a pipe on stderr, the only descriptor that the
    // caller does not set.
    let (reader, mut writer) = io::pipe().map_err(|error| target.not_started(&error))?;
    writer.write_all(&launch.first_input).map_err(|error| target.not_started(&error))?;
    let login = target.command(&launch.words)?;
    let mut command = Command::new("sh");
    command.args(["-c", STDIN_WRAPPER, "sh"]).arg(login.get_program()).args(login.get_args()).stderr(reader);
    Ok(command)
}

pub(super) fn spawn_step(target: &Target, step: &[&str]) -> Result<Child, Failure> {
    spawn_as_root(target, &step_words(step))
}

fn spawn_as_root(target: &Target, words: &[&str]) -> Result<Child, Failure> {
    let launch = sudo::launch(target, words);
    if !launch.has_password() {
        return spawn(target, target.root_command(words)?);
    }
    let mut child = spawn(target, target.command(&launch.words)?)?;
    if let Some(stdin) = &mut child.stdin {
        // If SSH has already exited, its stderr gives the reason.
        let _ = stdin.write_all(&launch.first_input);
    }
    Ok(child)
}

/// Runs a step of `steps.sh`. `what` completes the error message "could not …".
pub(super) fn run(target: &Target, what: &str, step: &[&str], input: &[u8]) -> Result<Facts, Failure> {
    let output = finish(target, spawn_step(target, step)?, input).map_err(|failure| failure.hint(RESUME_HINT))?;
    if !output.status.success() {
        return Err(failed(target, what, &output.stderr));
    }
    Ok(Facts::parse(&String::from_utf8_lossy(&output.stdout)))
}

pub(super) fn failed(target: &Target, what: &str, stderr: &[u8]) -> Failure {
    /// Enough for a package manager's error or a node's final log lines.
    const ERROR_LINES_MAX: usize = 12;
    let text = String::from_utf8_lossy(stderr);
    let lines: Vec<_> = text.lines().filter(|line| !line.trim().is_empty()).map(plain_line).collect();
    let reason = lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join("\n  ");
    let reason = if reason.is_empty() { "the command was terminated without an error message" } else { &reason };
    Failure::failed("SETUP_FAILED", format!("could not {what} on {target}:\n  {reason}"))
        .hint("Fix the problem, and run the same command again to resume")
}

fn spawn(target: &Target, mut command: Command) -> Result<Child, Failure> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    child.map_err(|error| target.not_started(&error))
}

pub(super) fn finish(target: &Target, mut child: Child, input: &[u8]) -> Result<Output, Failure> {
    let stdin = child.stdin.take();
    let output = thread::scope(|scope| {
        // Ignore write errors. A command that stops reading reports the reason itself.
        scope.spawn(|| stdin.map(|mut stdin| stdin.write_all(input)));
        child.wait_with_output().map_err(|error| target.not_started(&error))
    })?;
    target.lost(output.status, &output.stderr).map_or(Ok(output), Err)
}

#[cfg(test)]
mod tests {
    use std::{fs, process};

    #[test]
    fn inspection_finds_the_ca_bundle_of_each_distribution() {
        let (_, rest) = include_str!("look.sh").split_once("\nfor file in /etc/ssl/").unwrap();
        let (body, _) = rest.split_once("\ndone\n").unwrap();
        let script = format!("fact() {{ echo $1; }}; for file in /etc/ssl/{body}\ndone").replace(" /etc/", " etc/");
        for (bundle, expected) in [
            ("etc/ssl/certs/ca-certificates.crt", "authorities\n"),
            ("etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "authorities\n"),
            ("etc/ssl/openssl.cnf", ""),
        ] {
            let root = tempfile::tempdir().unwrap();
            let file = root.path().join(bundle);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "certificates").unwrap();
            let output = process::Command::new("sh").args(["-c", &script]).current_dir(root.path()).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{bundle}");
        }
    }
}
