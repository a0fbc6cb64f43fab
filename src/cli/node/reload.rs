//! `postroad node reload`: asks the supervisor to replace the worker, and waits for the outcome.

use std::{
    io::ErrorKind,
    os::unix::net::UnixStream,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use postroad_actors::ports::handover::Deferred;
use postroad_api::{endpoint, types::ReloadRequest};
use postroad_cluster::refusal::Kind;
use postroad_core::time::WallTime;
use postroad_host::{
    output::{
        errors::Failure,
        format::{self, plural},
        result::Output,
    },
    system::handover::message::{Outcome, Reload, Report},
};
use serde_json::json;

use crate::{
    cli::{Context, read},
    version::version,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request fails if its worker exits. This many consecutive failures mean that the supervisor has exited too.
const FAILURES_MAX: u32 = 10;

/// The supervisor's timeouts for one reload add up to three minutes.
const TIMEOUT: Duration = Duration::from_mins(4);

pub(super) fn run(context: &Context, force: bool) -> Result<Output, Failure> {
    // The socket's path comes from the configuration. If that is invalid, the reload would fail with the same error.
    let client = context.client()?;
    let response = context.block_on(client.fetch(&endpoint::PROCESS_RELOAD.with(&ReloadRequest { force })));
    let response = response.map_err(|failure| {
        if client.target().is_some() { failure } else { explain_unreachable_node(failure, client.socket()) }
    })?;
    let tag = response.data["tag"].as_str().unwrap_or_default();
    let started = Instant::now();
    let mut failures = 0;
    while started.elapsed() < TIMEOUT {
        sleep(POLL_INTERVAL);
        match client.send(endpoint::PROCESS_SHOW.request()) {
            Ok(output) => {
                let report: Report = read(&output)?;
                match report.reload(tag) {
                    Some(reload) if reload.outcome == Outcome::UnderWay => failures = 0,
                    Some(reload) => return result(reload, &report, force),
                    None => return Err(Failure::unreachable("the node restarted during the reload")),
                }
            }
            Err(failure) if failures == FAILURES_MAX => return Err(failure),
            Err(_) => failures += 1,
        }
    }
    Err(Failure::timed_out(format!("the reload did not finish within {}", format::duration(TIMEOUT)))
        .hint("The reload continues in the background. To see the result: postroad status --verbose"))
}

/// Rewords an error about an unreachable node. If the configuration was edited, the node may still be running in its
/// previous data directory.
fn explain_unreachable_node(failure: Failure, socket: &Path) -> Failure {
    let Some(start) = failure.hint.clone() else { return failure };
    if failure.kind != Kind::Unreachable {
        return failure;
    }
    // In the first two cases, the client's message claims that no node is running. A `Failure` does not carry the I/O
    // error, so check the socket again.
    let cause = if socket.try_exists().is_ok_and(|exists| !exists) {
        format!("{} does not exist", socket.display())
    } else if UnixStream::connect(socket).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
        format!("nothing is listening on {}", socket.display())
    } else {
        failure.message
    };
    Failure { message: format!("could not reach a node at the configured socket ({cause})"), ..failure }.hint(format!(
        "A reload cannot change node.data or api.socket. Revert that change, or stop the node and move its \
         directory.\n\
         If the node is not running: {start}"
    ))
}

fn result(reload: &Reload, report: &Report, force: bool) -> Result<Output, Failure> {
    let Reload { outcome, kept, reset, .. } = *reload;
    let Report { worker, release, program, .. } = report;
    let data = json!({
        "outcome": outcome, "kept": kept, "reset": reset, "release": release, "worker": worker, "program": program,
        "reason": reload.reason, "cause": reload.code,
    });
    let message = format!("the reload {}", describe_outcome(reload));
    let failure = match outcome {
        Outcome::Done => {
            let human = format!("worker {worker} runs release {release}; {}", connections(reload));
            return Ok(Output::new(data, human).warn(report.warnings.clone()));
        }
        // An error code means that the new binary ran and reported the problem itself.
        Outcome::Refused => Failure::refused("RELOAD_REFUSED", message).hint(match reload.code {
            Some(_) => "Fix the problem and reload again. To check the configuration: postroad config check",
            None => "Install a working binary at that path and reload again",
        }),
        Outcome::Deferred => Failure::failed("RELOAD_DEFERRED", message).hint(hint_after_deferral(reload, force)),
        _ => Failure::failed("RELOAD_ROLLED_BACK", message)
            .hint("Fix the problem before the node restarts, because a restart cannot roll back"),
    };
    Err(failure.details(data))
}

fn hint_after_deferral(reload: &Reload, force: bool) -> &'static str {
    // Released supervisors report a deferral only as text, and a supervisor keeps running across updates.
    if reload.reason.as_deref().is_some_and(|reason| reason.starts_with(Deferred::FULL_DISK)) {
        "Free up disk space and reload again"
    } else if reload.reason.as_deref() == Some(Deferred::STALLED_DISK) {
        "Reload again when the disk has recovered"
    } else if force {
        "Try again"
    } else {
        "Try again. To reset connections that are not ready: postroad node reload --force"
    }
}

fn connections(reload: &Reload) -> String {
    let kept = format!("{} handed over", plural(reload.kept, "connection"));
    if reload.reset == 0 { kept } else { format!("{kept}, {} reset", reload.reset) }
}

fn describe_outcome(reload: &Reload) -> String {
    let reason = reload.reason.as_deref().unwrap_or_default();
    match reload.outcome {
        Outcome::UnderWay => "is in progress".to_owned(),
        Outcome::Done => format!("succeeded, with {}", connections(reload)),
        Outcome::Refreshed => "succeeded without replacing the worker".to_owned(),
        Outcome::Refused => format!("was rejected, and nothing was changed: {reason}"),
        Outcome::Deferred => format!("was deferred, and nothing was changed: {reason}"),
        Outcome::RolledBack => format!("failed and was rolled back to the previous binary and configuration: {reason}"),
        Outcome::Unknown => format!("ended with a result that this release does not recognize: {reason}"),
    }
}

/// Returns the lines of `status` that describe the node's processes.
pub(in crate::cli) fn status_lines(report: &Report, now: WallTime) -> Vec<String> {
    let Report { supervisor, worker, release, program, why, .. } = report;
    let ago = |ms| format::relative_time(WallTime(ms), now);
    let mut lines = vec![
        format!("release {release}, worker {worker}, supervisor {supervisor}"),
        format!("running {}, because {why}", program.display()),
    ];
    if release != version() {
        lines.push(format!(
            "this command is from release {}. To upgrade it, install the package or tarball of {release}",
            version()
        ));
    }
    lines.extend(report.warnings.iter().cloned());
    lines.extend(report.last_exit.iter().map(|exit| {
        format!("{}; the last was {}, because {}", plural(report.restarts, "restart"), ago(exit.at_ms), exit.reason)
    }));
    lines.extend(
        report
            .reloads
            .last()
            .map(|reload| format!("the last reload ({}) {}", ago(reload.at_ms), describe_outcome(reload))),
    );
    lines.into_iter().map(|line| line.replace('\n', "; ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn force_is_advised_only_where_it_could_help() {
        let full_disk = format!("{}: node.redb: tried to write", Deferred::FULL_DISK);
        for (reason, force, is_advised) in [
            ("2 flows are not ready", false, true),
            (Deferred::STALLED_DISK, false, false),
            ("4 other reloads are waiting", true, false),
            (full_disk.as_str(), false, false),
            (full_disk.as_str(), true, false),
        ] {
            let reload = Reload { outcome: Outcome::Deferred, reason: Some(reason.to_owned()), ..Reload::default() };
            let hint = result(&reload, &Report::default(), force).unwrap_err().hint.unwrap();
            assert_eq!(hint.contains("--force"), is_advised, "{reason}: {hint}");
        }
    }
}
