//! The tables of past events: a workload's timeline, and the circuits that rebalancing has moved.

use postroad_api::{
    page::explain::{CircuitExplanation, Explanation, Rebalanced},
    types::timeline::{EventState, TimelineEvent},
};
use postroad_cluster::printable::some;
use postroad_core::{collect::StableSort, time::WallTime, trace::TraceId};
use postroad_host::output::{
    format::{relative_time, time_of_day},
    result::Style,
};

use super::{Cell, CellStyle, Form, Grid, Layout, State, Target, cell};
use crate::{api::types::WorkloadHistory, console::prose::wrap};

/// How many moves the Explain page lists. A large cluster may have thousands.
const REBALANCES_SHOWN: usize = 50;

fn when(at: WallTime, now: WallTime) -> Cell {
    cell(time_of_day(at)).and(cell(format!(" ({})", relative_time(at, now))).dim())
}

/// A link to a trace. Text outputs show the ID, for `postroad trace`.
pub(super) fn trace_link(trace: Option<TraceId>) -> Cell {
    let Some(trace) = trace else { return Cell::default() };
    cell(trace.to_string()).form(&Form::Code).to(Target::Trace(trace))
}

/// Shows the preferred nodes and any backup node in use, unless the workload may run on any node.
pub fn placement(history: &WorkloadHistory) -> Option<Cell> {
    let preferred = match &history.preferred_nodes[..] {
        [] => return None,
        [only] => format!("Preferred node: {only}."),
        several => format!("Preferred nodes: {}.", some(several)),
    };
    let is_running = history.status.as_ref().is_some_and(|status| !status.replicas.is_empty());
    let current = match &history.backup_nodes[..] {
        [] if is_running => cell(" No backup node is in use."),
        [] => Cell::default(),
        [only] => cell(format!(" Currently running on the backup node {only}.")).style(CellStyle::Warn),
        several => cell(format!(" Currently running on the backup nodes {}.", some(several))).style(CellStyle::Warn),
    };
    Some(cell(preferred).and(current))
}

/// A note for a cluster that does not record every kind of event yet.
pub fn gap(history: &WorkloadHistory) -> Option<Cell> {
    let note = "Failovers, moves and restarts are recorded only after the cluster has reached format level 5.";
    (!history.is_timeline_recorded).then(|| cell(note).dim())
}

/// Builds the table of a workload's events, newest first.
pub fn timeline(events: &[TimelineEvent], now: WallTime) -> Grid {
    let state = |event: &TimelineEvent| match event.state {
        EventState::InProgress => State::Busy,
        EventState::Succeeded => State::Good,
        EventState::Failed => State::Bad,
        EventState::Cancelled => State::Quiet,
    };
    Grid::new("Timeline")
        .empty("No events have been recorded.")
        .of(events.iter().rev())
        .column("when", |event| when(event.began, now))
        .column("event", |event| state(event).named(event.kind.as_str()))
        .column("cause", |event| cell(&event.cause).layout(Layout::Wrap))
        .column("outcome", |event| cell(&event.outcome).layout(Layout::Wrap))
        .column("trace", |event| trace_link(event.trace))
        .done()
}

/// The timeline for a command, newest first. Causes and outcomes are too long for a table, so they are wrapped.
pub fn timeline_lines(events: &[TimelineEvent], now: WallTime, style: Style) -> Vec<String> {
    let mut lines = Vec::new();
    for event in events.iter().rev() {
        let kind = event.kind.as_str();
        let kind = match event.state {
            EventState::InProgress => style.warning(kind),
            EventState::Succeeded => style.good(kind),
            EventState::Failed => style.bad(kind),
            EventState::Cancelled => style.dim(kind),
        };
        lines.push(format!("{}  {kind}", when(event.began, now).text()));
        lines.extend(wrap("  cause    ", &event.cause));
        lines.extend(wrap("  outcome  ", &event.outcome));
        lines.extend(event.trace.map(|trace| format!("  trace    {trace}")));
    }
    lines
}

/// The most recent moves of all pairs on the page, or `None` if there were none.
pub fn rebalances(page: &Explanation) -> Option<Grid> {
    let mut moves: Vec<(&CircuitExplanation, &Rebalanced)> = Vec::new();
    for circuit in &page.circuits {
        moves.extend(circuit.rebalances.iter().map(|moved| (circuit, moved)));
    }
    if moves.is_empty() {
        return None;
    }
    moves.stable_sort_by_key(|(_, moved)| moved.at);
    let grid = Grid::new("Rebalancing")
        .about("newest first")
        .of(moves.into_iter().rev().take(REBALANCES_SHOWN))
        .column("when", |(_, moved)| when(moved.at, page.now))
        .column("between", |(circuit, _)| format!("{} and {}", circuit.node, circuit.peer))
        .column("from", |(_, moved)| moved.from.clone())
        .column("to", |(_, moved)| cell(&moved.to))
        .column("cause", |(_, moved)| cell(&moved.cause).layout(Layout::Wrap))
        .column("trace", |(_, moved)| trace_link(moved.trace))
        .done();
    Some(grid)
}

#[cfg(test)]
mod tests {
    use postroad_api::types::timeline::EventKind;
    use postroad_host::output::table::COLUMNS_MAX;

    use super::*;

    #[test]
    fn long_causes_and_outcomes_are_wrapped_and_complete() {
        let trace = TraceId::sampled(1);
        let event = TimelineEvent {
            kind: EventKind::Restart,
            state: EventState::Failed,
            began: WallTime(1_000),
            ended: None,
            from: None,
            to: None,
            cause: "because ".repeat(40),
            outcome: "result ".repeat(40),
            trace: Some(trace),
        };
        let lines = timeline_lines(&[event], WallTime(2_000), Style::default());
        assert!(lines.iter().all(|line| line.chars().count() <= COLUMNS_MAX), "{lines:#?}");
        let text = lines.join("\n");
        assert_eq!([text.matches("because").count(), text.matches("result").count()], [40, 40]);
        assert!(text.contains(&trace.to_string()), "{text}");
    }
}
