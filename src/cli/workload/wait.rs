//! Waits for a workload, and prints the progress and the result.

use std::time::{Duration, Instant};

use postroad_api::{Failure, Output, endpoint, status::workload::WorkloadStatus, types::Workload};
use postroad_client::plan::{
    self,
    goal::Goal,
    present,
    starting::{start_period, starting, unstarted_services},
    wait::{Progress, Waited},
};
use postroad_cluster::{id::Name, printable::printable, refusal::Kind, workload::limits::STOP_TIMEOUT_SECONDS_MAX};
use postroad_host::output::progress::ProgressOutput;

use super::text;
use crate::cli::Context;

/// The maximum number of unreachable nodes or unstarted services to list.
const NAMED_MAX: usize = 5;

/// Waits until the workload reaches the goal, and reports its state. `before` is its status before the change.
pub(super) fn wait(
    context: &Context,
    name: &Name,
    before: Option<&WorkloadStatus>,
    goal: Goal<'_>,
    timeout_seconds: Option<u32>,
) -> Result<Output, Failure> {
    let deadline = timeout_seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
    let printer = ProgressOutput::new(context.style, context.global.json);
    let mut report = |progress: Progress<'_>| printer.line(describe(progress));
    let waited = plan::wait::wait(&context.client()?, name, before, goal, deadline, &mut report)?;
    build_result(context, name, before, waited)
}

/// Reports the workload's state at the end of a wait.
pub(super) fn build_result(
    context: &Context,
    name: &Name,
    before: Option<&WorkloadStatus>,
    waited: Waited,
) -> Result<Output, Failure> {
    let Waited { is_reached, workload, answer: mut output } = waited;
    let Some(status) = &workload.status else { return Ok(output) };
    output.human = text::state(&workload);
    output.warnings.extend(kill_warnings(&workload, before, status));
    if let Some(failed) = status.failed_command()
        && !is_reached
    {
        let (history, _) = present::history(&context.client()?, name)?;
        let written =
            history.rollouts.into_iter().find(|entry| entry.rollout.id == failed.id).and_then(|entry| entry.output);
        output.exit = Some(Kind::TimedOut);
        output
            .human
            .extend(written.iter().flat_map(|written| text::failed_output(written)).map(|line| format!("\n{line}")));
    } else if !is_reached {
        output.exit = Some(Kind::TimedOut);
        output.warnings.extend(undelivered_warnings(status));
        output.warnings.extend(unstarted_warnings(&workload));
        if let Some(written) = last_output(context, &workload) {
            output.human.extend(text::failed_output(&written).iter().flat_map(|line| ["\n", line.as_str()]));
            output.data["output"] = written.into();
        }
        output.human.extend(text::next_step(name, status).map(|step| format!("\n{step}")));
    }
    Ok(output)
}

/// Returns the last output of the failed or unhealthy replica. If its node does not provide it, the command's next step
/// still points to the logs.
fn last_output(context: &Context, workload: &Workload) -> Option<String> {
    let status = workload.status.as_ref().filter(|status| status.is_wanted())?;
    let halted = status.restart_error.as_ref().and_then(|error| error.node.as_ref());
    let unhealthy = starting(workload).next().map(|replica| &replica.node);
    let idle = status.candidates.iter().filter(|host| status.serving().all(|replica| replica.node != host.node));
    let failed = idle.filter_map(|host| Some((host.failure.as_ref()?.0, &host.node))).max().map(|(_, node)| node);
    let node = halted.or(unhealthy).or(failed)?;
    let request = endpoint::WORKLOAD_LAST_OUTPUT.request(&workload.name).query("node", node.as_str());
    let (lines, response) = context.call(request).ok()?;
    // A warning means that the response is a stale cached copy.
    if lines.is_empty() || !response.warnings.is_empty() {
        return None;
    }
    Some(lines.join("\n"))
}

pub(super) fn describe(progress: Progress<'_>) -> String {
    match progress {
        Progress::Advanced(workload) => text::state(workload),
        Progress::Slow { workload, awaits_stop } => {
            let mut lines = vec![text::state(workload)];
            if awaits_stop {
                lines.push(format!(
                    "a replica has up to {} s to stop",
                    workload.effective_spec().stop_timeout().as_secs()
                ));
            }
            if let Some(period) = start_period(workload) {
                lines.push(format!("a replica has a start period of {} s to become healthy", period.as_secs()));
            }
            lines.extend(unstarted_warnings(workload));
            lines.extend(workload.status.iter().flat_map(undelivered_warnings));
            if workload.status.as_ref().is_some_and(|status| !status.unreached.is_empty()) {
                lines.push("the change is stored, and takes effect on each node when it arrives there".to_owned());
                lines.push(
                    "it is safe to interrupt this wait, but Ctrl-C skips any later steps of the command".to_owned(),
                );
                lines.push("to see what is wrong with the node and how to fix it: postroad status".to_owned());
            }
            format!("still waiting: {}", lines.join("\n  "))
        }
    }
}

/// Returns a warning for each replica that was killed since the change.
pub(super) fn kill_warnings(
    workload: &Workload,
    before: Option<&WorkloadStatus>,
    status: &WorkloadStatus,
) -> Vec<String> {
    let new = status.killed.iter().filter(|kill| before.is_some_and(|before| !before.killed.contains(kill)));
    let longer = (2 * workload.effective_spec().stop_timeout().as_secs()).min(STOP_TIMEOUT_SECONDS_MAX.into());
    let warnings = new.map(|kill| {
        format!(
            "the replica on {} did not stop in time, so any unsaved data was lost: {}. To give it more time: postroad \
             workload set {} --stop-timeout {longer}",
            kill.node, kill.reason, workload.name
        )
    });
    warnings.collect()
}

fn unstarted_warnings(workload: &Workload) -> impl Iterator<Item = String> {
    unstarted_services(workload).take(NAMED_MAX).map(|(node, service)| {
        printable(&format!("service {} has not started on {node}: it {}", service.name, service.state)).into_owned()
    })
}

pub(super) fn undelivered_warnings(status: &WorkloadStatus) -> impl Iterator<Item = String> {
    status.unreached.iter().take(NAMED_MAX).map(|(node, why)| format!("this change has not reached {node}: {why}"))
}
