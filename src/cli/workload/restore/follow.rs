//! Prints the progress and outcome of a restore, and cancels a restore.

use postroad_api::{
    Failure, Output, endpoint,
    restore_points::{RestorePoints, Selector},
    status::workload::{WorkloadStatus, restore::RestoreOutcomeStatus},
    types::{Workload, backups::WorkloadRestoreOrder},
};
use postroad_client::plan::{
    goal::Goal,
    outcome::Outcome,
    present,
    restore::{
        self, Followed,
        trial::{self, Watched},
    },
    rollout::Progress,
    wait::Waited,
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
};
use postroad_host::output::progress::ProgressOutput;
use serde_json::json;

use crate::cli::{
    Context, read,
    workload::{
        change::with_wait_outcome,
        follow::interrupt::Interrupt,
        text,
        wait::{self, wait},
    },
};

fn continuation_hint(name: &Name, what: &str) -> String {
    format!(
        "{what}. Check its progress: postroad workload data {name}\nTo cancel it: postroad workload restore {name} \
         --cancel"
    )
}

/// Warns about the files that `--to` writes. The host redirects links and the settings of common databases, but cannot
/// know where other programs store paths and addresses.
fn live_data_warning(name: &Name, directory: &str) -> String {
    format!(
        "links and database settings in {directory} are redirected away from the live files of {name}. Before you start \
         another program on the restored files, check its own settings for paths and addresses"
    )
}

/// Follows the restore that log entry `id` started. `first` describes the workload's initial state, and `directory` is
/// the value of `--to`.
pub(super) fn follow(
    context: &Context,
    first: Output,
    before: &WorkloadStatus,
    id: u64,
    directory: Option<&str>,
    detach: bool,
) -> Result<Output, Failure> {
    let name = &before.name;
    let warning = match directory {
        Some(directory) if before.has_data => Some(live_data_warning(name, directory)),
        _ => None,
    };
    if detach {
        let detached = Output { human: continuation_hint(name, "The restore continues"), ..first };
        return Ok(Outcome::Detached.mark(detached.warn(warning)));
    }
    let interrupt = Interrupt::catch(context.global.json);
    let output = ProgressOutput::new(context.style, context.global.json);
    let mut printed = String::new();
    let followed = restore::follow(&context.client()?, first, id, &mut |progress| match progress {
        Progress::Continues(view) => {
            let running = view.workload.status.as_ref().and_then(|status| status.restore.as_ref());
            let human = if running.is_some() {
                continuation_hint(name, "The command was interrupted, but the restore continues")
            } else {
                format!("The command was interrupted. Check the current state: postroad workload data {name}")
            };
            let interrupted = Output { human: format!("\n{human}"), ..view.answer.clone() };
            interrupt.prepare(Outcome::Interrupted.mark(interrupted.warn(warning.clone())));
            if let Some(step) = step(&view.workload, id)
                && step != printed
            {
                output.line(&step);
                printed = step;
            }
        }
        Progress::Silence(failure) => output.line(format!("still waiting: {}", printable(&failure.message))),
        Progress::Queued(_) => {}
    });
    drop(interrupt);
    let followed = followed?;
    let has_failed = followed.ended.as_ref().is_some_and(|ended| ended.failure.is_some());
    let result = build_result(context, followed, before)?;
    Ok(if has_failed { result } else { result.warn(warning) })
}

/// Returns what the restore is currently waiting for.
fn step(workload: &Workload, id: u64) -> Option<String> {
    let status = workload.status.as_ref()?;
    if let Some(restore) = &status.restore {
        return Some(restore.waits_for.clone());
    }
    let last = status.last_restore.as_ref().filter(|last| last.id == id)?;
    Some(format!("starting {} on {}", workload.name, last.node))
}

fn build_result(context: &Context, followed: Followed, before: &WorkloadStatus) -> Result<Output, Failure> {
    let Followed { outcome, view, ended, mut gap } = followed;
    let name = &before.name;
    let (Some(ended), Some(status)) = (ended, &view.workload.status) else {
        let human = match outcome {
            Outcome::Superseded => {
                format!("Another restore finished in the meantime. Check its result: postroad workload data {name}")
            }
            Outcome::Unknown => continuation_hint(name, "The result is unknown, because the node stopped responding"),
            _ => continuation_hint(name, "The command timed out, and the restore has not finished yet"),
        };
        return Ok(outcome.mark(Output { human, ..view.answer }));
    };
    let mut lines = vec![format!("workload {name}: {}", ended.summary())];
    let has_loaded_images = ended.has_only_images && ended.failure.is_none();
    let points = RestorePoints::of_copies(status);
    let missing_images = points.missing_images(&ended.node).filter(|_| ended.was_writing && status.is_wanted());
    let mut output = if let Some(why) = missing_images {
        let human = format!(
            "{name} cannot start, because {} does not have its images: {why}\n{}",
            ended.node,
            image_advice(name, points.rollback_target_of_last_restore())
        );
        Outcome::Failed.mark(Output { human, ..view.answer.clone() })
    } else if status.is_wanted() && (ended.was_writing || has_loaded_images) {
        wait(context, name, Some(before), Goal::Running, None)?
    } else {
        Output { human: text::state(&view.workload), ..view.answer.clone() }
    };
    let mut trial_outcome = None;
    let mut still_failing = Vec::new();
    if outcome == Outcome::Done && ended.was_writing && status.is_wanted() && output.exit.is_none() {
        let watched = watch_replica(context, &view.workload, output.clone(), before)?;
        if watched.was_interrupted {
            gap = None;
        }
        if watched.outcome == Outcome::Done {
            still_failing = watched.still_failing;
        } else {
            trial_outcome = Some(watched.outcome);
            output = describe_failed_trial(context, before, watched)?;
        }
    }
    // An application without data of its own may still be failing because of its database.
    let is_working = output.exit.is_none() && still_failing.is_empty();
    if !still_failing.is_empty() {
        output.warnings.push(format!(
            "these services were already failing before the restore, and did not stay healthy after it: {}. Check \
             their state: postroad workload show {name}",
            printable(&some(&still_failing))
        ));
    }
    let gap = gap.filter(|_| is_working);
    lines.push(output.human.clone());
    lines.extend(gap.map(|gap| format!("Downtime was at most {:.1} s", gap.as_secs_f64())));
    lines.extend(describe_leftovers(status, &ended, is_working));
    output.human = lines.join("\n");
    output.data["down_ms"] = json!(gap.map(|gap| gap.as_millis() as u64));
    if outcome == Outcome::Failed || missing_images.is_some() {
        return Ok(Outcome::Failed.mark(output));
    }
    Ok(match trial_outcome {
        Some(outcome) => outcome.mark(output),
        None => with_wait_outcome(output),
    })
}

/// Waits for the trial of the replica that `running` shows.
fn watch_replica(
    context: &Context,
    workload: &Workload,
    running: Output,
    before: &WorkloadStatus,
) -> Result<Watched, Failure> {
    let seconds = trial::period(workload).as_secs();
    let progress = ProgressOutput::new(context.style, context.global.json);
    progress.line(format!("checking that {} stays healthy for {seconds} s", workload.name));
    trial::watch(&context.client()?, running, before)
}

/// Reports the workload's state and last output after a trial that it did not pass.
fn describe_failed_trial(context: &Context, before: &WorkloadStatus, watched: Watched) -> Result<Output, Failure> {
    let name = &before.name;
    let Watched { outcome, view, .. } = watched;
    if outcome != Outcome::Failed {
        let human = format!(
            "{name} was not observed working with the restored data. Check its state: postroad workload show {name}"
        );
        return Ok(outcome.mark(Output { human, ..view.answer }));
    }
    let waited = Waited { is_reached: false, workload: view.workload, answer: view.answer };
    let output = wait::build_result(context, name, Some(before), waited)?;
    let human = format!("{name} started with the restored data, but keeps failing\n{}", output.human);
    Ok(Output { human, ..output })
}

/// Explains what to do if the current revision's images are lost. `target` is the revision that wrote the restored
/// data.
fn image_advice(name: &Name, target: Option<u32>) -> String {
    match target {
        Some(revision) => {
            format!("Roll back to the revision that wrote this data: postroad workload rollback {name} {revision}")
        }
        None => format!("Deploy it again with --build or --push: postroad workload set {name}"),
    }
}

/// Describes what a finished restore leaves behind. Unless the workload `is_working`, the replaced files may be the
/// only usable data, so deleting them is not suggested.
fn describe_leftovers(status: &WorkloadStatus, ended: &RestoreOutcomeStatus, is_working: bool) -> Vec<String> {
    let name = &status.name;
    let node = &ended.node;
    let mut lines = Vec::new();
    if ended.failure.is_some() {
        if let Some(directory) = &ended.directory {
            lines.push(format!("Any files that were already written remain in {directory} on {node}"));
        } else if ended.was_writing {
            lines
                .push(format!("{node} is reverting to the previous files. For details: postroad workload data {name}"));
        } else if !ended.has_only_images {
            lines.push("Its data was not modified".to_owned());
        }
        return lines;
    }
    if !ended.untouched.is_empty() {
        let what = if ended.directory.is_some() { "nothing was written for" } else { "these were left untouched:" };
        lines.push(format!(
            "The restore point does not contain all of the data, so {what} {}",
            ended.untouched.join(", ")
        ));
    }
    if ended.was_writing && RestorePoints::of_copies(status).choose(&Selector::Undo).is_ok() {
        lines.push(format!("To undo: postroad workload restore {name} --undo"));
        if is_working {
            lines.push(format!(
                "The replaced files still use disk space on {node}. After you have checked the data, delete them: \
                 postroad workload data {name} --release"
            ));
        }
    }
    lines
}

pub(super) fn cancel(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (before, response) = present::workload(&context.client()?, name)?;
    let Some(restore) = before.status.and_then(|status| status.restore) else {
        return Ok(Outcome::Done.mark(Output { human: format!("no restore of {name} is in progress"), ..response }));
    };
    let (accepted, mut output) = context.call(endpoint::WORKLOAD_RESTORE.with(name, &WorkloadRestoreOrder::Cancel))?;
    let starts_again = accepted.status.as_ref().is_some_and(|status| {
        let was_writing = status.last_restore.as_ref().is_some_and(|last| last.was_writing);
        was_writing && status.is_wanted() && !status.silent_hosts.contains(&restore.node)
    });
    if starts_again {
        output = wait(context, name, None, Goal::Running, None)?;
    }

    // The host may have finished before it received the cancellation. If so, it has reported that by the time the
    // workload starts.
    let after: Workload = read(&output)?;
    let status = after.status.as_ref();
    let ended = status.and_then(|status| status.last_restore.as_deref()).filter(|last| last.id == restore.id);
    let (Some(status), Some(ended)) = (status, ended) else {
        let human = format!("the restore was cancelled. Check the current state: postroad workload data {name}");
        return Ok(Outcome::Done.mark(Output { human, ..output }));
    };
    let mut lines = vec![format!("workload {name}: {}", ended.summary())];
    lines.extend(describe_leftovers(status, ended, output.exit.is_none()));
    if starts_again {
        lines.push(output.human.clone());
    }
    output.human = lines.join("\n");
    Ok(with_wait_outcome(output))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_restore_reports_leftover_files() {
        let replaced = json!([{ "kind": "before-restore" }]);
        for (ended, copies, expected) in [
            (
                json!({ "was_writing": true }),
                &replaced,
                &["shop --undo", "delete them: postroad workload data shop"][..],
            ),
            (json!({ "was_writing": true, "untouched": ["/srv/b"] }), &json!([]), &["left untouched: /srv/b"]),
            (json!({ "directory": "/srv/restored" }), &replaced, &[]),
            (json!({ "failure": "x" }), &replaced, &["was not modified"]),
            (json!({ "failure": "x", "was_writing": true }), &replaced, &["a is reverting to the previous files"]),
        ] {
            let status = json!({
                "name": "shop", "state": "running", "copies": [], "wanted": 1, "failover": "calm", "candidates": [],
                "voters": [], "kept_copies": copies,
            });
            let ended = RestoreOutcomeStatus { node: "a".to_owned(), ..serde_json::from_value(ended).unwrap() };
            let status: WorkloadStatus = serde_json::from_value(status).unwrap();
            assert!(!describe_leftovers(&status, &ended, false).concat().contains("--release"));
            let lines = describe_leftovers(&status, &ended, true);
            assert_eq!(lines.len(), expected.len(), "{lines:?}");
            assert!(lines.iter().zip(expected).all(|(line, part)| line.contains(part)), "{lines:?}");
        }
    }
}
