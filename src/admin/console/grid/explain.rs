//! The tables for the Explain page: how each circuit ranks the relays, and what it would do if a relay failed.

use postroad_cluster::relays::assignment::RelayRole;
use postroad_host::output::format::{microseconds, nonzero, plural};

use super::{Cell, CellStyle, Form, Grid, Layout, Mark, State, Target, cell};
use crate::model::explain::{CircuitExplanation, Explanation, Outcome, RankedRelay};

/// The text version of the page.
pub fn explain(page: &Explanation) -> Vec<Grid> {
    let head = Grid::default().lines(page.about.iter().chain(&page.relay).map(cell));
    let mut grids = if head.lines.is_empty() { Vec::new() } else { vec![head] };
    grids.extend((!page.assignment.is_empty()).then(|| assignment(page)));
    grids.push(relay_loss(page, ""));
    grids.extend(super::timeline::rebalances(page));
    grids.extend(page.circuits.iter().map(circuit));
    if !page.silent.is_empty() {
        grids.push(Grid::default().line(format!("no response from {}", page.silent.join(", ")), CellStyle::Warn));
    }
    grids
}

/// Each relay of a link, with its round-trip time from both ends, its role, and the reason for that role.
pub fn assignment(page: &Explanation) -> Grid {
    let cost = |node: &str, us: Option<u64>| format!("{node} {}", us.map_or_else(|| "-".to_owned(), microseconds));
    Grid::new("Relays for this link")
        .about("round-trip times and the resulting roles")
        .lines(page.price.iter().map(|price| cell(price).dim()))
        .whole()
        .of(&page.assignment)
        .column("relay", |row| cell(&row.relay).to(Target::Relay(row.relay.clone())))
        .column("from", |row| cost(&row.node, row.node_us))
        .column("and from", |row| cost(&row.peer, row.peer_us))
        .column(">end to end", |row| row.path_us.map(microseconds))
        .column("role", |row| row.role.as_str())
        .column("reason", |row| cell(&row.why).layout(Layout::Wrap))
        .rows(|assigned, row| {
            row.style = match assigned.role {
                RelayRole::Primary => CellStyle::Good,
                RelayRole::Backup | RelayRole::Spare => CellStyle::Plain,
                RelayRole::Unused => CellStyle::Dim,
            };
        })
        .done()
}

/// The effect of each relay failing. `chosen` is the relay that the page is about.
pub fn relay_loss(page: &Explanation, chosen: &str) -> Grid {
    Grid::new("If a relay failed now")
        .about("simulated with the actual failover logic")
        .of(&page.relay_loss)
        .column("if it fails", |loss| cell(&loss.relay).to(Target::Relay(loss.relay.clone())))
        .wide_heading("relay")
        .column(">circuits moved", |loss| nonzero(loss.moving as u64))
        .column(">with flows", |loss| nonzero(loss.flows))
        .wide_heading("affected flows")
        .column(">circuits waiting", |loss| {
            cell(nonzero(loss.waiting as u64)).style_if(loss.waiting > 0, CellStyle::Bad)
        })
        .column(">spare relays left", |loss| {
            cell(loss.can_lose.to_string()).style_if(loss.can_lose == 0, CellStyle::Warn)
        })
        .rows(|loss, row| {
            row.key = Some(loss.relay.clone());
            row.target = Some(Target::Relay(loss.relay.clone()));
            row.mark = (loss.relay == chosen).then_some(Mark::Here);
            row.style = if loss.waiting > 0 { CellStyle::Bad } else { CellStyle::Plain };
        })
        .done()
}

pub fn circuit(circuit: &CircuitExplanation) -> Grid {
    let relay = circuit.relay.as_deref().unwrap_or("no relay");
    let links = if circuit.links.is_empty() { String::new() } else { format!(" of {}", circuit.links.join(", ")) };
    let carried = cell(format!(" over {relay}, {}{links}", plural(circuit.flows, "flow")));
    let carried = carried.form(&Form::Small).style_if(circuit.relay.is_none(), CellStyle::Bad);
    Grid::new(cell(format!("{} → {}", circuit.node, circuit.peer)).and(carried))
        .lines([note(circuit)])
        .of(&circuit.choices)
        .column("relay", |choice| cell(&choice.relay).and(choice.carries.then(|| Cell::star("in use"))))
        .column("usable", |choice| {
            if choice.candidate {
                State::Good.named("yes")
            } else {
                State::Bad.named("no").and(cell(": its last probe got no response").wide())
            }
        })
        .column(">round trip", |choice| choice.round_trip_us.map(microseconds))
        .column("drawbacks", |choice| cell(describe_drawbacks(choice)).dim().layout(Layout::Wrap))
        .column(">rank", |choice| choice.place.map(|place| format!("{place}.")))
        .column("if it fails", |choice| match &choice.on_loss {
            Outcome::Stays => cell("stays").dim(),
            Outcome::Moves { to } => cell("moves to ").and(cell(to).form(&Form::Strong)),
            Outcome::Waits => cell("waits").style(CellStyle::Bad),
        })
        .rows(|choice, row| {
            row.target = Some(Target::Relay(choice.relay.clone()));
            row.mark = choice.carries.then_some(Mark::Here);
            row.style = match (choice.carries, choice.candidate) {
                (true, _) => CellStyle::Good,
                (_, true) => CellStyle::Plain,
                (_, false) => CellStyle::Dim,
            };
        })
        .done()
}

/// Describes which new flows the circuit takes, how often it has moved, and which end decides its moves.
fn note(circuit: &CircuitExplanation) -> Cell {
    let opens = (!circuit.opens.is_empty()).then(|| format!("New flows: {}.", circuit.describe_opening()));
    let last = circuit.move_reason.as_ref().map_or_else(String::new, |reason| format!(", last: {reason}"));
    let moves = (circuit.moves > 0).then(|| format!(" {}{last}.", plural(circuit.moves, "move")));
    let chooses = if circuit.chooses {
        " This end moves the circuit once another relay has been both 30 % and 5 ms faster for 30 s.".to_owned()
    } else {
        format!(
            " {} moves the circuit to faster relays. This end moves it only off an unreachable relay.",
            circuit.peer
        )
    };
    cell(opens).and(cell(moves).and(chooses).wide()).dim()
}

fn describe_drawbacks(choice: &RankedRelay) -> String {
    let reasons = [
        (choice.last_resort, "draining, or its MTU is too small"),
        (choice.shares_domain && !choice.carries, "shares a failure domain"),
        (choice.unheard, "no response since the stall began"),
    ];
    reasons.into_iter().filter_map(|(holds, reason)| holds.then_some(reason)).collect::<Vec<_>>().join(", ")
}
