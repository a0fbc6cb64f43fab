//! The table for a request traced across nodes. In text, each step is indented below its cause. The browser draws a
//! timeline instead of indenting.

use postroad_host::output::format::microseconds;

use super::{Cell, CellStyle, Form, Grid, Layout, Mark, Target, cell};
use crate::model::trace::{Trace, TraceSpan};

/// The maximum indentation depth.
const DEPTH_MAX: usize = 8;

/// Shown instead of the steps if no node has any.
pub(in crate::console) const NO_STEPS: &str = "No messages found for this trace.";

/// Shown with every trace, because a node cannot tell that it has lost steps.
pub(in crate::console) const RETENTION: &str =
    "Nodes keep only recent steps, in memory, and lose them when they restart, reload or update.";

/// The length of each step's causal chain.
fn depths(steps: &[TraceSpan]) -> Vec<usize> {
    let mut depths: Vec<usize> = Vec::with_capacity(steps.len());
    for (index, step) in steps.iter().enumerate() {
        // A step's cause is listed before it, unless the clocks are skewed.
        let depth = step.cause.filter(|cause| *cause < index).map_or(0, |cause| depths[cause] + 1);
        depths.push(depth);
    }
    depths
}

/// Notes about steps that are missing from the trace.
pub fn gaps(page: &Trace) -> impl Iterator<Item = String> {
    let unreachable = page
        .silent
        .iter()
        .map(|silent| format!("{} is unreachable, so its steps are missing: {}", silent.node, silent.reason));
    unreachable.chain(page.cut.iter().map(|node| format!("{node} has more steps than are shown")))
}

/// The steps in chronological order.
pub fn trace(page: &Trace) -> Grid {
    let depths = depths(&page.steps);
    Grid::new(cell(format!("Trace {}", page.id)).narrow().and(cell("Steps").wide()))
        .about("by the nodes' wall clocks")
        .empty(NO_STEPS)
        .class("steps")
        .lines([cell(page.describe()).dim().narrow()])
        .lines(gaps(page).map(|gap| cell(gap).style(CellStyle::Warn).narrow()))
        .lines([cell(RETENTION).dim().narrow()])
        .of(page.steps.iter().enumerate())
        .column(">after", |(_, step)| microseconds(step.after_us))
        .column("node", |(_, step)| cell(&step.node).to(Target::Node(step.node.clone())))
        .narrow("actor and message", |(index, step)| {
            let place = step.shown_place().strip_prefix("node/").unwrap_or(step.shown_place());
            format!("{}{place} {}", " ".repeat(depths[index].min(DEPTH_MAX)), step.kind)
        })
        .wide("actor", |(_, step)| cell(step.shown_place()).to(event_target(step)).layout(Layout::Path))
        .wide("message", |(_, step)| cell(&step.kind).form(&Form::Code))
        .wide("from", |(_, step)| cell(step.shown_sender()).dim())
        .column(">waited", |(_, step)| step.event.map(|_| microseconds(step.waited_us)))
        .column(">took", |(_, step)| duration_cell(step))
        .column("led to", |(_, step)| {
            cell(step.failure.clone().unwrap_or_else(|| step.effects.join(", "))).layout(Layout::Wrap)
        })
        .rows(|(index, step), row| {
            row.key = Some(index.to_string());
            row.target = event_target(step);
            if step.failure.is_some() {
                row.style = CellStyle::Bad;
                row.mark = Some(Mark::Failed);
            }
        })
        .done()
}

fn event_target(step: &TraceSpan) -> Option<Target> {
    Some(Target::Turn { node: step.node.clone(), path: step.place.clone(), event: step.event? })
}

fn duration_cell(step: &TraceSpan) -> Cell {
    match step.took_us {
        Some(us) => cell(microseconds(us)),
        None => cell(if step.failure.is_some() { "failed" } else { "running" }).dim(),
    }
}
