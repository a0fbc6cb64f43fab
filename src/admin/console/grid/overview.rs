//! The tables for the overview: relays, nodes, lanes, and this node's rejected and stalled flows.

use std::time::Duration;

use postroad_actors::{
    problem::Severity,
    relays::status::{Relay, RelayState, Relays},
};
use postroad_cluster::{id::Role, printable::some, relays::drain::Phase};
use postroad_core::time::WallTime;
use postroad_host::output::format::{self, microseconds, nonzero};

use super::{Cell, CellStyle, Columns, Fold, Form, Grid, Mark, State, Target, button, cell, control};
use crate::{
    console::operate::catalog,
    model::{
        explain::current_reason,
        lanes,
        overview::{NodeCard, Overview, within},
        query::Query,
    },
};

/// A report younger than this many milliseconds is shown as "now".
const FRESH_MS: u64 = 5_000;

/// How many pairs of relays that share a failure domain are listed below the table.
const SHARED_SHOWN: usize = 3;

pub const fn severity_style(severity: Severity) -> CellStyle {
    match severity {
        Severity::Ok => CellStyle::Good,
        Severity::AtRisk => CellStyle::Warn,
        Severity::Degraded | Severity::Failing => CellStyle::Bad,
    }
}

pub(super) const fn relay_state(state: RelayState) -> State {
    match state {
        RelayState::Ready => State::Good,
        RelayState::Pending => State::Quiet,
        RelayState::Draining => State::Warn,
        RelayState::Unreachable => State::Bad,
    }
}

/// The text version of the page: the cluster's state, its problems and its tables.
pub fn overview(page: &Overview) -> Vec<Grid> {
    let head = Grid::default().line(format!("{}: {}", page.cluster, page.sentence), severity_style(page.severity));
    let mut alerts = Grid::new(format!("Alerts ({})", page.problems.len()));
    for problem in &page.problems {
        let since = format::duration(page.now.since(problem.since));
        alerts = alerts
            .line(
                format!("{} for {since}: {} ({})", problem.subject, problem.message, problem.code),
                severity_style(problem.severity),
            )
            .line(format!("    {}", problem.hint), CellStyle::Dim);
    }
    let grids = [
        Some(head),
        (!page.problems.is_empty()).then_some(alerts),
        page.control.as_ref().map(|view| control::summary(view, page.now)),
        Some(relays(&page.relays, &page.cards).done()),
        Some(nodes(&page.cards)),
        lanes(&page.cards),
        refusals(page),
        stalls(page),
    ];
    grids.into_iter().flatten().collect()
}

/// The relays, with the load that their `cards` report. `relay list` adds more columns.
pub fn relays<'a>(relays: &'a Relays, cards: &[NodeCard]) -> Columns<&'a Relay> {
    let last_report = |relay: &Relay| cards.iter().find(|card| card.name == relay.name).map(|card| &card.heard);
    let service = |relay: &Relay| {
        last_report(relay).filter(|last_report| last_report.silence.is_none())?.stats.as_ref()?.relay.as_ref()
    };
    let shared = relays.shared.iter().take(SHARED_SHOWN).map(|pair| {
        let names = cell(format!("{} and {}", pair.one, pair.other)).form(&Form::Strong).style(CellStyle::Warn);
        names.and(format!(" {}", pair.what)).wide()
    });
    let invite = cell("postroad relay add NAME --advertise HOST:PORT").form(&Form::Code);
    Grid::new("Relays")
        .about(format!("{} independent, {} not on control nodes", relays.independent, relays.off_control))
        .empty(cell("No relays yet. Add one: ").and(invite))
        .lines(shared)
        .of(&relays.list)
        .column("relay", |relay| {
            let tag = cell(relay.local.then_some("control")).form(&Form::Tag).wide();
            cell(&relay.name).to(Target::Node(relay.name.clone())).and(tag)
        })
        .column("state", describe_relay)
        .wide(">sessions", |relay| service(relay).map(|service| nonzero(service.sessions as u64)))
        .column(">flows", |relay| relay.flows.map(format::count))
        .column(">load", |relay| last_report(relay)?.forwards.map(|bytes| format!("{}/s", format::bytes(bytes))))
        .wide(">forwarded", |relay| service(relay).map(|service| format::bytes(service.bytes)))
        .column(">reached by", |relay| {
            let reached = relay.reachable_from.len();
            let missed = relay.unreachable_from.len();
            let share = (reached + missed > 0).then(|| format!("{reached} of {}", reached + missed));
            cell(share).style_if(missed > 0, CellStyle::Bad)
        })
        .narrow(">missed by", |relay| nonzero(relay.unreachable_from.len() as u64))
        .column(">nearest", |relay| relay.reachable_from.values().min().copied().map(microseconds))
        .wide_heading("round trip")
        .narrow("on", |relay| relay.domain.host.as_ref().map(ToString::to_string))
        .rows(|relay, row| {
            row.key = Some(format!("relay {}", relay.name));
            row.target = Some(Target::Relay(relay.name.clone()));
        })
}

/// The relay table for the browser. Each row has the common buttons, and the rare buttons are in a fold.
pub(in crate::console) fn relays_with_buttons(page: &Overview) -> Grid {
    relays(&page.relays, &page.cards)
        .wide("actions", |relay| usual_buttons(relay, page.now))
        .wide("", |relay| {
            let items = rare_buttons(relay);
            let has_items = !items.is_empty();
            let fold = Fold { key: format!("relay {}", relay.name), items, preformatted: None };
            has_items.then(|| cell("more").fold(fold))
        })
        .done()
        .class("traffic")
}

/// The buttons for the next step in taking a relay out of service or returning it. Only a drain works without a
/// connected relay.
fn usual_buttons(relay: &Relay, now: WallTime) -> Cell {
    let name = &relay.name;
    let is_connected = relay.connected == Some(true);
    let is_draining = relay.drain.is_some() || relay.state == RelayState::Draining;
    let phase = relay.drain.as_ref().and_then(|drain| drain.progress.as_ref()).map(|progress| progress.phase);
    let is_empty = is_connected && phase == Some(Phase::Over);
    let has_expired = relay.removable_after.is_some_and(|after| after <= now);
    let mut buttons = Cell::default();
    if !is_draining {
        buttons = buttons.and(button("Drain", &catalog::DRAIN_RELAY, name));
    } else if is_connected {
        buttons = buttons.and(button("Resume", &catalog::RESUME_RELAY, name));
    }
    if is_connected && phase == Some(Phase::Moving) {
        buttons = buttons.and(button("Force disconnect", &catalog::DISCONNECT_RELAY, name));
    }
    if !relay.local && (is_empty || has_expired) {
        buttons = buttons.and(button("Remove", &catalog::REMOVE_RELAY, name));
    }
    buttons
}

fn rare_buttons(relay: &Relay) -> Vec<Cell> {
    let mut buttons = Vec::new();
    if relay.connected == Some(true) {
        buttons.push(button("Renew certificate", &catalog::RENEW_RELAY, &relay.name));
    }
    // A control node only gets a new key after it is lost.
    if !relay.local || relay.connected == Some(false) {
        buttons.push(button("Re-enroll", &catalog::RE_ENROL_RELAY, &relay.name));
    }
    buttons
}

/// The state of a relay. In the browser, the details of a drain are in a tooltip.
fn describe_relay(relay: &Relay) -> Cell {
    let short = match relay.drain.as_ref().and_then(|drain| drain.progress.as_ref()) {
        Some(progress) if progress.phase == Phase::Over => cell("drained"),
        Some(progress) => cell(relay.state.as_str()).and(cell(format!(" {} left", progress.flows)).form(&Form::Small)),
        None => cell(relay.state.as_str()),
    };
    let long = relay.describe_state();
    let tooltip = current_reason(relay).map_or_else(|| long.clone(), |reason| format!("{long}: {reason}"));
    relay_state(relay.state).named(short.wide().and(cell(long).narrow())).tooltip(tooltip)
}

/// The nodes. Each row links to the host's page.
pub fn nodes(cards: &[NodeCard]) -> Grid {
    Grid::new("Nodes")
        .about(cards.len().to_string())
        .class("traffic")
        .of(cards)
        .column("node", |card| {
            cell(&card.name).to(Target::Node(card.name.clone())).and(card.leads.then(|| Cell::star("leader")))
        })
        .column("state", |card| {
            let drained = card.drained.then(|| cell("drained").form(&Form::Tag).wide());
            describe_node(card).and(drained).tooltip(card.heard.silence.clone())
        })
        .column("roles", |card| cell(roles(card)).dim())
        .column("release", |card| card.heard.stats.as_ref().map(|stats| cell(&stats.version).dim()))
        .column("workloads", |card| {
            let page = Target::Page("/workloads".to_owned(), Query::default());
            (!card.workloads.is_empty()).then(|| cell(some(&card.workloads)).to(page))
        })
        .column(">connections", |card| card.current().map(|stats| nonzero(stats.flows.open)))
        .column(">last report", |card| {
            card.heard.age_ms.map(|ms| match ms {
                0..FRESH_MS if !card.silent() => "now".to_owned(),
                _ => format!("{} ago", format::duration(Duration::from_millis(ms))),
            })
        })
        .wide("actions", node_button)
        .rows(|card, row| {
            row.key = Some(format!("node {}", card.name));
            row.target = Some(Target::Node(card.name.clone()));
            row.mark = card.silent().then_some(Mark::Silent);
        })
        .done()
}

fn node_button(card: &NodeCard) -> Option<Cell> {
    if card.drained {
        return Some(button("Resume", &catalog::RESUME_NODE, &card.name));
    }
    card.roles.contains(&Role::Node).then(|| button("Drain workloads", &catalog::DRAIN_NODE, &card.name))
}

pub(in crate::console) fn roles(card: &NodeCard) -> String {
    let words: Vec<&str> = card.roles.iter().filter(|role| **role != Role::Node).map(|role| role.as_str()).collect();
    if words.is_empty() { "node".to_owned() } else { words.join(", ") }
}

pub(in crate::console) fn describe_node(card: &NodeCard) -> Cell {
    let state = match card.severity {
        _ if card.silent() => return State::Silent.named("unreachable"),
        _ if card.heard.stats.is_none() => return State::Quiet.named("no report yet"),
        Severity::Ok => State::Good,
        Severity::AtRisk => State::Warn,
        Severity::Degraded | Severity::Failing => State::Bad,
    };
    state.named(card.severity.as_str())
}

/// The lanes of all nodes, if there are any.
pub fn lanes(cards: &[NodeCard]) -> Option<Grid> {
    let rows = lanes::fleet_rows(cards);
    let grid = Grid::new("Lanes")
        .about("TCP connections that carry large flows")
        .of(&rows)
        .column("node", |[node, ..]| node)
        .column("peer", |[_, peer, ..]| peer)
        .column("relay", |[.., relay, _]| relay)
        .column("lanes", |[.., state]| state);
    (!rows.is_empty()).then(|| grid.done())
}

pub fn refusals(page: &Overview) -> Option<Grid> {
    let grid = Grid::new("Connections rejected by this node")
        .about("since it started")
        .of(page.refusals())
        .column("reason", |(_, code, _)| cell(code).form(&Form::Code))
        .column("this node's end", |(end, ..)| cell(end).dim())
        .column(">connections", |(.., count)| nonzero(count))
        .rows(|(end, code, _), row| row.key = Some(format!("refused {end} {code}")));
    (page.flows.refused > 0).then(|| grid.done())
}

pub fn stalls(page: &Overview) -> Option<Grid> {
    let grid = Grid::new("Stalls of this node's flows")
        .about("time until traffic resumed")
        .of(&page.flows.stalls)
        .column("cause", |stall| &stall.cause)
        .column(">count", |stall| nonzero(stall.count))
        .column(">p50", |stall| within(stall, 50))
        .column(">p99", |stall| within(stall, 99))
        .rows(|stall, row| row.key = Some(format!("stall {}", stall.cause)));
    (!page.flows.stalls.is_empty()).then(|| grid.done())
}

#[cfg(test)]
mod tests {
    use postroad_api::status::relays::DrainView;
    use postroad_cluster::relays::drain::Progress;

    use super::*;
    use crate::model::diagnosis::tests::fleet;

    #[test]
    fn relay_buttons_depend_on_state() {
        let page = fleet();
        let later = page.now.after(Duration::from_hours(1));
        for (local, connected, phase, removable_after, expected) in [
            (false, true, None, None, "Drain, Renew certificate, Re-enroll"),
            (false, true, Some(Phase::Moving), None, "Resume, Force disconnect, Renew certificate, Re-enroll"),
            (false, true, Some(Phase::Over), None, "Resume, Remove, Renew certificate, Re-enroll"),
            (true, true, Some(Phase::Over), None, "Resume, Renew certificate"),
            (false, false, Some(Phase::Pending), Some(later), "Re-enroll"),
            (false, false, None, Some(page.now), "Drain, Remove, Re-enroll"),
        ] {
            let drain = phase.map(|phase| {
                let progress = Progress { phase, circuits: 0, flows: 0, unreported: std::collections::BTreeSet::new() };
                DrainView { since: page.now, ends: later, progress: Some(progress), unheard: Vec::new() }
            });
            let relay =
                Relay { local, connected: Some(connected), drain, removable_after, ..page.relays.list[0].clone() };
            let buttons = rare_buttons(&relay).into_iter().fold(usual_buttons(&relay, page.now), Cell::and);
            let labels: Vec<&str> = buttons.parts.iter().map(|part| part.text.as_str()).collect();
            assert_eq!(labels.join(", "), expected);
            assert_eq!(buttons.text(), "", "text outputs have no buttons");
        }
    }
}
