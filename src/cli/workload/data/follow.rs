//! Implements `postroad workload move` for a workload with data, and prints the progress of a change of owner.

use std::time::{Duration, Instant};

use postroad_api::{
    Failure, Output, endpoint,
    status::workload::{DataCause, DataStep, OutcomeStatus, SendingStatus, WorkloadStatus},
    types::{Workload, WorkloadDataOrder, WorkloadOrder},
};
use postroad_client::plan::{
    data::{self, Aim, Followed},
    goal::Goal,
    outcome::Outcome,
    present,
    rollout::Progress,
};
use postroad_cluster::{id::Name, printable::printable};
use postroad_host::output::progress::ProgressOutput;
use serde_json::json;

use super::super::{follow::interrupt::Interrupt, wait::wait};
use crate::cli::{Context, read};

/// How often the transfer progress is printed when the output goes to a log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Moves a workload with its data. `response` describes the workload's current state.
pub(in crate::cli::workload) fn move_to(
    context: &Context,
    response: Output,
    to: &str,
    detach: bool,
) -> Result<Output, Failure> {
    let before: Workload = read(&response)?;
    let name = &before.name;
    let data = data::status(&before);
    // If the command is repeated, follow the move that is already in progress.
    let (entry, response) =
        if let Some(change) = data.and_then(|data| data.change.as_ref()).filter(|change| change.to == to) {
            (change.id, response)
        } else {
            let order = WorkloadOrder::Move { to: to.to_owned() };
            let (accepted, response) = context.call(endpoint::WORKLOAD_ORDER.with(name, &order))?;
            (accepted.entry.unwrap_or(accepted.as_of), response)
        };
    if detach {
        return Ok(Outcome::Detached.mark(Output { human: continuation_hint(name, "The move continues"), ..response }));
    }
    let mut output = follow(context, response, before.status.as_ref(), Aim::To(entry, to))?;
    if let Some(old) = data.map(|data| &data.owner).filter(|old| output.exit.is_none() && *old != to) {
        output.human = format!("{}\nTo undo: postroad workload move {name} {old}", output.human);
    }
    Ok(output)
}

pub(in crate::cli::workload) fn cancel(context: &Context, name: &Name) -> Result<Output, Failure> {
    let (before, _) = present::workload(&context.client()?, name)?;
    let (after, response) = context.call(endpoint::WORKLOAD_DATA_ORDER.with(name, &WorkloadDataOrder::Cancel))?;
    let data = super::required(&after)?;
    let summary = match data::status(&before).and_then(|data| data.change.as_ref()) {
        Some(change) => format!("the {} to {} was cancelled", change.cause.as_str(), change.to),
        None => "no move or promotion is in progress".to_owned(),
    };
    let mut output = Output { human: format!("{summary}. {} owns the data", data.owner), ..response };
    if after.status.as_ref().is_some_and(WorkloadStatus::is_wanted) && !data.is_unreachable(&data.owner) {
        let waited = wait(context, name, None, Goal::On(&data.owner), None)?;
        output = Output { human: format!("{}\n{}", output.human, waited.human), ..waited };
    }
    Ok(super::super::change::with_wait_outcome(output))
}

pub(super) fn continuation_hint(name: &Name, what: &str) -> String {
    format!(
        "{what}. Check its progress: postroad workload data {name}\nTo cancel it: postroad workload move {name} \
         --cancel"
    )
}

/// Follows a change of owner and reports its outcome. `first` describes the workload's initial state.
pub(in crate::cli::workload) fn follow(
    context: &Context,
    first: Output,
    before: Option<&WorkloadStatus>,
    aim: Aim<'_>,
) -> Result<Output, Failure> {
    let name = &read::<Workload>(&first)?.name;
    let interrupt = Interrupt::catch(context.global.json);
    let output = ProgressOutput::new(context.style, context.global.json);
    let mut printer = Printer { output, step: String::new(), printed: Instant::now() };
    let followed = data::follow(&context.client()?, first, aim, &mut |progress| match progress {
        Progress::Continues(view) => {
            let human = match data::status(&view.workload).and_then(|data| data.change.as_ref()) {
                Some(change) => continuation_hint(
                    name,
                    &format!("The command was interrupted, but the {} continues", change.cause.as_str()),
                ),
                None => format!("The command was interrupted. Check the current state: postroad workload data {name}"),
            };
            interrupt.prepare(Outcome::Interrupted.mark(Output { human: format!("\n{human}"), ..view.answer.clone() }));
            printer.print(&view.workload, aim);
        }
        Progress::Silence(failure) => printer.output.line(format!("still waiting: {}", printable(&failure.message))),
        Progress::Queued(_) => {}
    });
    printer.output.end_progress();
    drop(interrupt);
    build_result(context, followed?, before)
}

fn build_result(context: &Context, followed: Followed, before: Option<&WorkloadStatus>) -> Result<Output, Failure> {
    let Followed { outcome, view, ended, gap } = followed;
    let name = &view.workload.name;
    let data = data::status(&view.workload);
    let (Some(data), Outcome::Done | Outcome::Failed) = (data, outcome) else {
        let why = match outcome {
            Outcome::Superseded => "Another command changed the owner in the meantime",
            Outcome::Unknown => "The result is unknown, because the node stopped responding",
            _ => "The command timed out, and the owner has not changed yet",
        };
        let human = format!("{why}. Check the current state: postroad workload data {name}");
        return Ok(outcome.mark(Output { human, ..view.answer }));
    };
    let can_run = view.workload.status.as_ref().is_some_and(WorkloadStatus::is_wanted)
        && (outcome == Outcome::Done || !data.is_unreachable(&data.owner) && data.loss().is_none());
    let mut lines: Vec<String> =
        ended.iter().filter(|_| outcome == Outcome::Failed).map(OutcomeStatus::summary).collect();
    let mut output = if can_run {
        wait(context, name, before, Goal::On(&data.owner), None)?
    } else {
        Output { human: super::super::text::state(&view.workload), ..view.answer.clone() }
    };
    lines.push(output.human.clone());
    lines.extend(gap.map(|gap| format!("Downtime was at most {:.1} s", gap.as_secs_f64())));
    lines.push(match (&data.standby, outcome) {
        (_, Outcome::Failed) => {
            format!("{} still owns the data. For details: postroad workload data {name}", data.owner)
        }
        (Some(standby), _) => format!("{} owns the data, and {standby} is the standby", data.owner),
        (None, _) => format!("{} owns the data. There is no standby", data.owner),
    });
    output.human = lines.join("\n");
    output.data["down_ms"] = json!(gap.map(|gap| gap.as_millis() as u64));
    Ok(if outcome == Outcome::Failed { outcome.mark(output) } else { super::super::change::with_wait_outcome(output) })
}

/// Prints a line for each step, and the transfer progress between steps.
struct Printer {
    output: ProgressOutput,
    step: String,
    printed: Instant,
}

impl Printer {
    fn print(&mut self, workload: &Workload, aim: Aim<'_>) {
        let Some(data) = data::status(workload) else { return };
        let name = &workload.name;
        let owner = &data.owner;
        let (Aim::To(entry, _) | Aim::Off(entry, _)) = aim;
        let step = match &data.change {
            Some(change) => match (change.cause, change.step) {
                (DataCause::Move | DataCause::Drain, DataStep::Copying) => {
                    format!("copying the data of {name} from {owner} to {}", change.to)
                }
                (_, DataStep::Stopping) => format!("stopping {name} on {owner} and copying the remaining changes"),
                (_, DataStep::Closing) => format!("waiting until {name} can no longer run on {owner}"),
                (_, DataStep::Fencing) => format!("making {} the owner", change.to),
                _ => change.summary(),
            },
            None if data.outcome.as_ref().is_some_and(|ended| ended.id >= entry) => {
                format!("starting {name} on {owner}")
            }
            None => return,
        };
        if step != self.step {
            self.output.line(&step);
            self.step = step;
            self.printed = Instant::now();
        }
        let Some(change) = &data.change else { return };
        let sending = data.sending.as_ref().filter(|sending| sending.to == change.to && sending.total_bytes > 0);
        if let Some(sending) = sending
            && self.output.is_terminal()
        {
            self.output.progress(sending.read_bytes as f64 / sending.total_bytes as f64, &sending.progress());
        } else if self.printed.elapsed() >= PROGRESS_INTERVAL {
            self.output
                .line(format!("  {}", sending.map_or_else(|| change.waits_for.clone(), SendingStatus::progress)));
            self.printed = Instant::now();
        }
    }
}
