//! Shows an update's progress until it finishes, even while the node that the command is connected to is replaced.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use clap::Args;
use postroad_api::{
    endpoint,
    status::update::{NodeStep, RunStatus, UpdateStatus},
};
use postroad_client::Client;
use postroad_cluster::{
    id::NodeId,
    refusal::Kind,
    update::{
        limits::CHECK_INTERVAL,
        record::{Phase, RunState},
    },
};
use postroad_core::collect::StableSort;
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use serde_json::json;

use crate::cli::{Context, read, token};

/// How long the node may be unresponsive. This is longer than a handover plus the rollback of a binary that hangs.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_mins(2);

const FOLLOW_HINT: &str = "To follow it: postroad update status --follow";

#[derive(Debug, Default, Args)]
pub(super) struct Follow {
    /// Do not wait for the update to finish
    #[arg(long)]
    no_wait: bool,
    /// How long to show progress, such as 90s or 5min. The update continues afterward [default: until it finishes]
    #[arg(long, value_name = "TIME", value_parser = token::lifetime, conflicts_with = "no_wait")]
    wait: Option<Duration>,
}

fn read_run(output: &Output) -> Result<RunStatus, Failure> {
    let status: UpdateStatus = read(output)?;
    status.run.ok_or_else(|| Failure::unreachable("the update has not reached this node yet").hint(FOLLOW_HINT))
}

/// Sets a response's text to the state of its update and the next steps.
pub(super) fn summarized(output: Output) -> Result<Output, Failure> {
    let run = read_run(&output)?;
    let lines = [Some(format!("The {}", run.summary())), run.advice()];
    Ok(Output { human: lines.into_iter().flatten().collect::<Vec<_>>().join("\n"), ..output })
}

impl Follow {
    /// Follows the update that the response `first` describes.
    pub(super) fn run(&self, context: &Context, first: Output) -> Result<Output, Failure> {
        if self.no_wait {
            let mut output = summarized(first)?;
            output.human = format!("{}\n{FOLLOW_HINT}", output.human);
            return Ok(output);
        }
        let mut shown = ProgressPrinter {
            progress: ProgressOutput::new(context.style, context.global.json),
            last: BTreeMap::new(),
        };
        if read_run(&first)?.is_active() {
            shown.progress.line(context.style.dim("The update continues if you press Ctrl-C"));
        }
        let client = context.client()?;
        let last = context.block_on(self.watch(&client, first, &mut shown));
        shown.progress.end_progress();
        outcome(last?)
    }

    /// Polls the update, and returns the last response.
    async fn watch(&self, client: &Client, mut output: Output, shown: &mut ProgressPrinter) -> Result<Output, Failure> {
        let mut run = read_run(&output)?;
        let started = Instant::now();
        let mut last_response = started;
        loop {
            shown.show(&run);
            if !run.is_active() || self.wait.is_some_and(|wait| started.elapsed() >= wait) {
                return Ok(output);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            let response = client.fetch(&endpoint::UPDATE_PAGE.request()).await;
            match response.and_then(|response| Ok((read_run(&response)?, response))) {
                Ok((next, _)) if next.id > run.id => {
                    let message = format!("the {} superseded the {}", next.title(), run.title());
                    return Err(Failure::failed("UPDATE_STOPPED", message).hint(FOLLOW_HINT));
                }
                // A control node that has just started may not have applied the newest entries yet.
                Ok((next, _)) if next.changed < run.changed => last_response = Instant::now(),
                Ok((next, response)) => {
                    run = next;
                    output = response;
                    last_response = Instant::now();
                }
                Err(_) if last_response.elapsed() < UNREACHABLE_TIMEOUT => {}
                Err(failure) => {
                    let hint = "The update continues. On another control node, run: postroad update status --follow";
                    return Err(failure.hint(hint));
                }
            }
        }
    }
}

/// Converts the last response about the update into the command's result.
fn outcome(output: Output) -> Result<Output, Failure> {
    let run = read_run(&output)?;
    let failure = match run.state {
        RunState::Running => return Ok(Output { exit: Some(Kind::TimedOut), ..summarized(output)? }),
        RunState::Finished if run.failure().is_none() => {
            let left = run.nodes.iter().filter(|node| node.phase != Phase::Done);
            return Ok(summarized(output)?.warn(left.map(|node| format!("{} was skipped: {}", node.name, node.note))));
        }
        RunState::Failed | RunState::Finished => {
            Failure::failed("UPDATE_FAILED", run.failure().unwrap_or_else(|| run.summary()))
        }
        RunState::Paused | RunState::Abandoned => Failure::failed("UPDATE_STOPPED", format!("the {}", run.summary())),
    };
    let hint = run.advice().unwrap_or_else(|| "To see the status of each node: postroad update status".to_owned());
    Err(failure.hint(hint).details(json!({ "run": run })))
}

/// Tracks what has been printed for each node.
struct ProgressPrinter {
    progress: ProgressOutput,
    last: BTreeMap<NodeId, (Phase, String)>,
}

impl ProgressPrinter {
    fn show(&mut self, run: &RunStatus) {
        let is_first = self.last.is_empty();
        let mut nodes: Vec<&NodeStep> = run.nodes.iter().collect();
        nodes.stable_sort_by_key(|node| node.since);
        for node in nodes {
            let before = self.last.insert(node.id, (node.phase, node.note.clone()));
            let (phase, note) = before.unwrap_or_default();
            let is_old = node.phase == Phase::Waiting || is_first && node.phase == Phase::Done;
            if !is_old && (phase, &note) != (node.phase, &node.note) {
                let reason =
                    if node.note.is_empty() || node.note == note { String::new() } else { format!(": {}", node.note) };
                self.progress.line(format!("  {} {}{reason}", node.name, activity(node)));
            }
        }
        self.progress.progress(run.done() as f64 / run.nodes.len().max(1) as f64, &counts(run));
    }
}

fn counts(run: &RunStatus) -> String {
    format!("{} of {} nodes", run.done(), run.nodes.len())
}

fn activity(node: &NodeStep) -> String {
    let goal = &node.goal;
    match node.phase {
        Phase::Waiting => "is waiting for its turn".to_owned(),
        Phase::Preparing => format!("is preparing {goal}"),
        Phase::Held => "is on hold".to_owned(),
        Phase::Draining => "is moving its flows to other relays".to_owned(),
        Phase::Replacing => format!("is handing over to {goal}"),
        Phase::Rejoining => "is returning to service".to_owned(),
        Phase::Observing => "is under observation before the other nodes are updated".to_owned(),
        Phase::Done | Phase::Unobserved => format!("is running {goal}"),
        Phase::Absent | Phase::Skipped => "was skipped".to_owned(),
        Phase::Failed => "failed".to_owned(),
    }
}
