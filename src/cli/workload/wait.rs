//! Waits until a change to a workload has taken effect, and reports the progress.

use std::{thread::sleep, time::Duration};

use postroad_actors::workload::status::{ReplicaStatus, WorkloadStatus};
use postroad_admin::api::types::Workload;
use postroad_cluster::{id::Name, refusal::Kind, workload::limits::STOP_TIMEOUT_SECONDS_MAX};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};

use super::{request::present, text};
use crate::cli::{Context, read};

/// How long a command waits for the next replica that is as it was asked to be. One starts within seconds, unless it
/// cannot.
const WAIT_MAX: Duration = Duration::from_secs(30);
const FAILING_MAX: Duration = Duration::from_secs(6);

/// How long a command waits while hosts get images, beside its other waits. Few pulls take longer.
const PREPARING_MAX: Duration = Duration::from_mins(15);
const ASK_EVERY: Duration = Duration::from_millis(300);

/// When a command says what it waits for. Most changes are done by then.
const EXPLAINED_AFTER: Duration = Duration::from_secs(9);

/// How many times in a row the same replicas have to run. A program that cannot run has stopped by then.
const STEADY_ANSWERS: usize = 4;

/// Unreached nodes that a command names; `status` has all.
const NAMED_MAX: usize = 5;

pub(super) fn runs(status: &WorkloadStatus) -> bool {
    status.is_settled()
}

/// Whether it runs as it should, and the replicas that are not wanted any more have stopped.
pub(super) fn has_moved(status: &WorkloadStatus) -> bool {
    runs(status) && !status.replicas.iter().any(ReplicaStatus::is_stopping)
}

/// Whether every replica has begun after the change.
pub(super) fn is_replaced(before: Option<&WorkloadStatus>, status: &WorkloadStatus) -> bool {
    let old = |epoch| before.is_some_and(|before| before.replicas.iter().any(|replica| replica.epoch == epoch));
    runs(status) && !status.replicas.iter().any(|replica| replica.is_old || old(replica.epoch))
}

/// Waits until the workload is as wanted, and says how it is then. `before` is what was known of it before the change.
pub(super) fn wait(
    context: &Context,
    name: &Name,
    before: Option<&WorkloadStatus>,
    is_wanted: impl Fn(&WorkloadStatus) -> bool,
) -> Result<Output, Failure> {
    let progress = ProgressOutput::new(context.style, context.global.json);
    let (failed_before, mut waited) = (before.and_then(WorkloadStatus::last_failure), Duration::ZERO);
    let (mut seen, mut times, mut counts, mut is_explained) = (Vec::new(), 0, None, false);
    let mut preparing = Duration::ZERO;
    loop {
        let mut output = present(context, name)?;
        let workload: Workload = read(&output)?;
        let Some(status) = &workload.status else { return Ok(output) };
        let epochs: Vec<u64> = status.replicas.iter().map(|replica| replica.epoch).collect();
        times = if seen == epochs { times + 1 } else { 1 };
        seen = epochs;
        let is_steady = seen.is_empty() || times >= STEADY_ANSWERS;
        let is_done = is_steady && is_wanted(status);
        // Several are started, moved and replaced one after the other.
        let old = status.replicas.iter().filter(|replica| replica.is_old).count();
        let earlier = earlier(before, status).count();
        let now = (status.serving().count(), old, earlier);
        if counts != Some(now) && !is_wanted(status) {
            if status.wanted > 1 && counts.is_some_and(|(serving, was_old, _)| (serving, was_old) != (now.0, old)) {
                progress.line(text::state(&workload));
            }
            (counts, waited) = (Some(now), Duration::ZERO);
        }
        let limit = match earlier {
            // One that fails for some seconds will go on to fail.
            _ if status.last_failure() > failed_before => FAILING_MAX,
            0 => WAIT_MAX,
            _ => {
                WAIT_MAX + workload.spec.stop_timeout() + Duration::from_secs(workload.spec.policy.drain_seconds.into())
            }
        };
        let is_preparing =
            preparing < PREPARING_MAX && status.is_wanted() && status.candidates.iter().any(|it| it.is_preparing);
        if is_done || waited >= limit || is_steady && !is_preparing && status.has_no_node_left() {
            output.human = text::state(&workload);
            output.warnings.extend(kills(&workload, before, status));
            if !is_done {
                output.exit = Some(Kind::TimedOut);
                output.warnings.extend(unreached(status));
                output.human.extend(text::next_step(name, status).map(|step| format!("\n{step}")));
            }
            return Ok(output);
        }
        if waited + preparing >= EXPLAINED_AFTER && !is_explained {
            is_explained = true;
            let timeout = workload.spec.stop_timeout().as_secs();
            let slow = (earlier > 0).then(|| format!("a replica has up to {timeout} s to stop"));
            let lines = [text::state(&workload)].into_iter().chain(slow).chain(unreached(status));
            progress.line(format!("still waiting: {}", lines.collect::<Vec<_>>().join("\n  ")));
        }
        sleep(ASK_EVERY);
        // Images do not help a replica that fails.
        if is_preparing && limit != FAILING_MAX {
            preparing += ASK_EVERY;
        } else {
            waited += ASK_EVERY;
        }
    }
}

/// The replicas of before the change that still run, on nodes that hear of it.
fn earlier<'a>(
    before: Option<&'a WorkloadStatus>,
    status: &'a WorkloadStatus,
) -> impl Iterator<Item = &'a ReplicaStatus> {
    status.replicas.iter().filter(move |replica| {
        let is_same = |known: &ReplicaStatus| (&known.node, known.epoch) == (&replica.node, replica.epoch);
        before.is_some_and(|before| before.replicas.iter().any(is_same))
            && status.unreached.iter().all(|(node, _)| *node != replica.node)
    })
}

/// A warning for each replica that was killed since the change.
pub(super) fn kills(workload: &Workload, before: Option<&WorkloadStatus>, status: &WorkloadStatus) -> Vec<String> {
    let new = status.killed.iter().filter(|kill| before.is_some_and(|before| !before.killed.contains(kill)));
    let longer = (2 * workload.spec.stop_timeout().as_secs()).min(STOP_TIMEOUT_SECONDS_MAX.into());
    let warnings = new.map(|kill| {
        format!(
            "the replica on {} did not stop in time, so its unsaved data is lost: {}. If it needs more time: \
             postroad workload set {} --stop-timeout {longer}",
            kill.node, kill.reason, workload.name
        )
    });
    warnings.collect()
}

pub(super) fn unreached(status: &WorkloadStatus) -> impl Iterator<Item = String> {
    status.unreached.iter().take(NAMED_MAX).map(|(node, why)| format!("{node} does not get this change: {why}"))
}
