//! The tables for a rolling update: its plan and its progress.

use postroad_actors::update::status::{NodeStep, UpdateStatus};
use postroad_cluster::update::{plan::Plan, record::Phase};
use postroad_host::output::format::relative_time;

use super::{Cell, Grid, Layout, State, cell};

const fn state(phase: Phase) -> State {
    match phase {
        Phase::Waiting => State::Quiet,
        Phase::Preparing | Phase::Draining | Phase::Replacing | Phase::Rejoining | Phase::Observing => State::Busy,
        Phase::Done => State::Good,
        Phase::Absent => State::Silent,
        Phase::Held | Phase::Skipped | Phase::Unobserved => State::Warn,
        Phase::Failed => State::Bad,
    }
}

pub fn run(status: &UpdateStatus) -> Grid {
    let nodes = || status.run.iter().flat_map(|run| &run.nodes);
    // Put notes on their own lines, because a column would truncate them in a terminal.
    let note = |node: &NodeStep| cell(format!("{}: {}", node.name, node.note)).narrow();
    let notes = nodes().filter(|node| !node.note.is_empty()).map(note);
    let summary = status.run.iter().flat_map(|run| [Some(format!("The {}", run.summary())), run.advice()]);
    Grid::new("Update")
        .about("the latest run")
        .lines(notes.chain(summary.flatten().map(Cell::from)))
        .empty(if status.run.is_some() { "The update includes no nodes." } else { "No update has been started." })
        .of(nodes())
        .column("node", |node| node.name.as_str())
        .column("role", |node| node.kind.as_str())
        .column("phase", |node| state(node.phase).named(node.phase.as_str()))
        .column("since", |node| relative_time(node.since, status.now))
        .column("previous", |node| node.previous.as_ref())
        .column("target", |node| &node.goal)
        .column("running", |node| node.runs.as_ref())
        .wide("note", |node| cell(&node.note).layout(Layout::Wrap))
        .rows(|node, row| row.key = Some(node.name.to_string()))
        .done()
}

pub fn plan(plan: &Plan) -> Grid {
    Grid::new("Plan")
        .of(&plan.nodes)
        .column("node", |node| node.name.as_str())
        .column("role", |node| node.kind.as_str())
        .column("running", |node| node.release.as_ref())
        .column("action", |node| node.action.as_str())
        .done()
}
