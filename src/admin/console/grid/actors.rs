//! The tables for a node's actors: the list, the supervision tree, and the details of one actor.

use std::time::Duration;

use postroad_core::time::WallTime;
use postroad_host::output::format::{self, microseconds, nanoseconds, nonzero, percent, rate, relative_time};
use postroad_runtime::inspect::{JournalEntryView, RestartView, Status};
use serde_json::Value;

use super::{Cell, CellStyle, Fold, Form, Grid, Layout, Mark, State, Target, cell};
use crate::model::{
    actor::{Actor, Shown, content, name},
    actors::Actors,
    node_stats::{DEEP, STUCK_MS},
    query::Query,
    state::{Change, Lines, short},
    tree::{ActorCondition, Branch, Tree},
};

/// How many of a message's effects the browser shows before the list is expanded.
const EFFECTS_NAMED: usize = 3;

const fn describe_status(status: Status) -> (State, &'static str) {
    match status {
        Status::Starting => (State::Quiet, "starting"),
        Status::Alive => (State::Good, "alive"),
        Status::Busy => (State::Busy, "busy"),
        Status::Restarting => (State::Warn, "restarting"),
        Status::Stopped => (State::Quiet, "stopped"),
        Status::Killed => (State::Bad, "killed"),
        Status::Failed => (State::Bad, "failed"),
    }
}

pub fn status(status: Status) -> Cell {
    let (state, word) = describe_status(status);
    state.named(word)
}

const fn describe_condition(condition: ActorCondition) -> (State, &'static str) {
    match condition {
        ActorCondition::Healthy => (State::Good, "healthy"),
        ActorCondition::Restarted => (State::Warn, "restarted"),
        ActorCondition::Deep => (State::Warn, "deep mailbox"),
        ActorCondition::Stuck => (State::Bad, "stuck"),
        ActorCondition::Restarting => (State::Warn, "restarting"),
        ActorCondition::Failed => (State::Bad, "failed"),
    }
}

/// The sender of a message, as a link if it is an actor on the same node.
pub fn sender(name: &str) -> Cell {
    if name == "node" || name.starts_with("node/") {
        cell(name).to(Target::Actor(name.to_owned()))
    } else {
        cell(name).dim()
    }
}

fn restart_count(restarts: u64) -> Cell {
    cell(nonzero(restarts)).style_if(restarts > 0, CellStyle::Warn)
}

/// The name that follows a path which ends in the ID of a node or link. The path stays, because commands take it.
fn subject(name: Option<&String>) -> Cell {
    cell(name.map(|name| format!(" ({name})")))
}

/// The list of actors.
pub fn actors(page: &Actors) -> Grid {
    let title =
        format!("{}: {} of {} actors, by {}, over {} s", page.node, page.found, page.total, page.sort, page.window);
    let order = (page.sort.as_str(), page.ascending);
    Grid::new(title)
        .of(page.rows.iter().map(|row| (&row.actor, row)))
        .column("actor", |(actor, row)| {
            let path = cell(&*actor.path).to(Target::Actor(actor.path.to_string()));
            path.and(subject(row.subject.as_ref())).layout(Layout::Path)
        })
        .sorts("path", order)
        .column("behavior", |(actor, _)| cell(&*actor.kind).dim())
        .column("state", |(actor, _)| match actor.busy_for_ms.filter(|ms| *ms >= STUCK_MS) {
            Some(ms) => State::Bad.named(format!("stuck {}", format::duration(Duration::from_millis(ms)))),
            None => status(actor.status),
        })
        .column(">waiting", |(actor, _)| {
            cell(nonzero(actor.depth as u64)).style_if(actor.depth >= DEEP, CellStyle::Warn)
        })
        .sorts("depth", order)
        .column(
            ">wait p99",
            |(actor, _)| if actor.rate > 0.0 { microseconds(actor.wait_p99_us) } else { "·".to_owned() },
        )
        .sorts("wait", order)
        .column(">turns/s", |(actor, _)| rate(actor.rate))
        .sorts("rate", order)
        .column("last minute", |(_, row)| Cell::sparkline(&row.seconds))
        .column(">busy %", |(actor, _)| percent(actor.busy_share))
        .sorts("busy", order)
        .wide("", |(actor, _)| {
            let bar = cell("").form(&Form::Bar(actor.busy_share));
            bar.style_if(actor.busy_share > 0.4, CellStyle::Warn).style_if(actor.busy_share > 0.8, CellStyle::Bad)
        })
        .column(">restarts", |(actor, _)| restart_count(actor.restarts))
        .sorts("restarts", order)
        .wide(">handled", |(actor, _)| cell(nonzero(actor.handled)).dim())
        .sorts("handled", order)
        .rows(|(actor, _), row| {
            row.key = Some(actor.path.to_string());
            row.target = Some(Target::Actor(actor.path.to_string()));
        })
        .done()
}

/// The supervision tree. A collapsed branch shows the worst condition inside it. The toggles modify `query`.
pub fn tree(page: &Tree, query: &Query, now: WallTime) -> Grid {
    let left_out = format!("{} more are not shown; search for them.", format::count(page.left_out as u64));
    Grid::new(format!("{}: {} actors", page.node, page.total))
        .lines((page.left_out > 0).then(|| cell(left_out).dim()))
        .of(&page.branches)
        .column("actor", |branch| {
            let open = (branch.children > 0).then_some(branch.open);
            let handle = cell(open.map_or("  ", |open| if open { "▾ " } else { "▸ " })).form(&Form::Toggle(open));
            cell("  ".repeat(branch.level))
                .narrow()
                .and(handle.to(open.map(|_| Target::Page("/tree".to_owned(), page.toggled(branch, query)))))
                .and(cell(&branch.name).to(Target::Actor(branch.path.clone())))
                .and(subject(branch.subject.as_ref()))
                .layout(Layout::Branch(branch.level))
        })
        .column("behavior", |branch| cell(&branch.kind).dim())
        .column("state", |branch| {
            let (state, word) = describe_condition(branch.condition);
            if branch.condition == ActorCondition::Healthy { status(branch.status) } else { state.named(word) }
        })
        .column("descendants", below)
        .column(">waiting", |branch| nonzero(branch.depth as u64))
        .column(">turns/s", |branch| rate(branch.rate))
        .column(">restarts", |branch| restart_count(branch.restarts))
        .rows(|branch, row| {
            row.key = Some(branch.path.clone());
            row.target = Some(Target::Actor(branch.path.clone()));
            row.mark = branch.found.then_some(Mark::Found);
            row.details = (!branch.history.is_empty()).then(|| restarts("last restarts", &branch.history, now));
        })
        .done()
}

fn below(branch: &Branch) -> Cell {
    let worst = branch.worst.as_ref().map(|(condition, path)| {
        let (state, word) = describe_condition(*condition);
        let text = format!("{word} {}", path.rsplit('/').next().unwrap_or_default());
        cell(" ").and(cell(text).style(state.style()).to(Target::Actor(path.clone())))
    });
    cell((branch.below > 0).then(|| format::count(branch.below as u64))).dim().and(worst)
}

fn state(lines: &Lines, title: String) -> Grid {
    let mut grid = Grid::new(title);
    for line in &lines.lines {
        let (mark, style) = match line.change {
            Change::Same => (' ', CellStyle::Plain),
            Change::Added => ('+', CellStyle::Good),
            Change::Removed => ('-', CellStyle::Bad),
            Change::Changed => ('~', CellStyle::Warn),
        };
        let before = line.before.as_ref().map_or_default(|before| format!("{before} → "));
        let key = format!("{}{}", "  ".repeat(line.depth.saturating_sub(1)), line.key);
        grid = grid.line(format!("{mark} {key:<28} {before}{}", line.value).trim_end(), style);
    }
    if lines.left_out > 0 {
        grid = grid.line(format!("  {} more lines; use --json to see them", lines.left_out), CellStyle::Dim);
    }
    grid
}

/// The text version of one actor's page.
pub fn actor(page: &Actor) -> Vec<Grid> {
    let view = &page.actor;
    let (status, word) = describe_status(view.status);
    let now = match (&view.busy_kind, view.busy_for_ms) {
        (Some(kind), Some(ms)) => {
            let from = view.busy_from.as_deref().unwrap_or("outside");
            format!("{word} with {kind} from {from} for {}", format::duration(Duration::from_millis(ms)))
        }
        _ => format!("{word}, last {}", view.last_kind.as_deref().unwrap_or("nothing")),
    };
    let mut head = Grid::new(format!("{} ({} on {})", view.path, view.kind, page.node)).line(now, status.style());
    if let Some(error) = &view.error {
        head = head.line(error.clone(), CellStyle::Bad);
    }
    head = head.line(
        format!(
            "{} waiting (at most {}), wait p50 {} p99 {}, {} turns/s, busy {} %, {} handled, {} rejected, {} restarts",
            view.depth,
            view.depth_max,
            microseconds(view.wait_p50_us),
            microseconds(view.wait_p99_us),
            rate(view.events_per_second),
            percent(view.busy_share),
            format::count(view.handled),
            view.refused,
            view.restarts
        ),
        CellStyle::Dim,
    );
    let age = page.age_ms.map_or_else(String::new, |ms| format::duration(Duration::from_millis(ms)));
    let title = match (page.shown, &page.past) {
        (Shown::Past, Some(past)) => format!("State after event {}", past.number),
        (Shown::PostMortem, _) => format!("State before it stopped, {age} ago"),
        (Shown::Nothing, _) => "State: not published yet".to_owned(),
        _ => format!("State, published {age} ago"),
    };
    [head, state(&page.state, title), messages(page)].into_iter().chain(history(page)).collect()
}

/// An actor's recent restarts, if there were any.
pub fn history(page: &Actor) -> Option<Grid> {
    let before = page.actor.history.last()?.state_before.as_ref();
    let before = before.map(|state| cell(format!("state before the last restart: {state}")).dim().narrow());
    let grid = restarts("Restarts", page.actor.history.iter().rev(), page.now);
    Some(grid.about(page.actor.restarts.to_string()).lines(before))
}

fn restarts<'a>(title: &str, newest_first: impl IntoIterator<Item = &'a RestartView>, now: WallTime) -> Grid {
    Grid::new(title)
        .class("folds")
        .of(newest_first)
        .column("when", |restart| relative_time(WallTime(restart.wall_ms), now))
        .column("on", |restart| {
            let event = cell(restart.event.map(|event| format!(" (event {event})"))).dim().wide();
            cell(restart.kind.as_ref()).form(&Form::Code).and(event)
        })
        .column(">backoff", |restart| format!("{} ms", restart.backoff_ms))
        .column("error", |restart| cell(&restart.error).style(CellStyle::Bad).layout(Layout::Wrap))
        .wide("", |restart| {
            let preformatted = Some(restart.state_before.clone()?);
            let key = format!("restart-{}", restart.wall_ms);
            Some(cell("state before").fold(Fold { key, preformatted, ..Fold::default() }))
        })
        .rows(|_, row| row.style = CellStyle::Warn)
        .done()
}

/// An actor's recent messages, newest first.
pub fn messages(page: &Actor) -> Grid {
    let at = page.past.as_ref().map(|past| past.number);
    Grid::new("Messages")
        .about("newest first")
        .empty("The actor has not handled a message yet.")
        .class("folds")
        .of(&page.messages)
        .column(">event", |message| cell(message.number.to_string()).to(Target::Event(message.number)))
        .column("kind", kind)
        .column("from", |message| sender(&message.sender).layout(Layout::Path))
        .column(">waited", |message| nanoseconds(message.waited_ns))
        .column(">took", |message| message.took_ns.map(nanoseconds))
        .column("effects", effects)
        .column(">age", |message| {
            let time = WallTime(message.wall_ms);
            let elapsed = page.now.since(time);
            let age = if elapsed < Duration::from_secs(1) {
                relative_time(time, page.now)
            } else {
                format::duration(elapsed)
            };
            let tooltip = "Trace this message through actors and nodes".to_owned();
            cell(age).to(Target::Trace(message.trace)).tooltip(tooltip)
        })
        .wide_heading("age, trace")
        .narrow("trace", |message| message.trace.to_string())
        .rows(|message, row| {
            row.key = Some(message.number.to_string());
            row.target = Some(Target::Event(message.number));
            if at == Some(message.number) {
                row.style = CellStyle::Good;
                row.mark = Some(Mark::Here);
            }
            if message.failure.is_some() {
                row.style = CellStyle::Bad;
            }
        })
        .done()
}

/// A message's kind, which expands to the full event in the browser.
fn kind(message: &JournalEntryView) -> Cell {
    let fold = Fold {
        key: format!("event-{}", message.number),
        items: message.failure.iter().map(|failure| cell(failure).style(CellStyle::Bad)).collect(),
        preformatted: Some(pretty(&message.event)),
    };
    let failed = cell(message.failure.as_ref().map(|_| " failed")).style(CellStyle::Bad).wide();
    cell(&message.kind).form(&Form::Code).and(failed).fold(fold)
}

fn effects(message: &JournalEntryView) -> Cell {
    let names: Vec<String> = message.effects.iter().map(name).collect();
    let text = cell(message.failure.clone().unwrap_or_else(|| names.join(", "))).narrow();
    if names.is_empty() {
        return text.and(cell("none").dim().wide());
    }
    let (named, more) = names.split_at(names.len().min(EFFECTS_NAMED));
    let summary = cell(named.join(", ")).and((!more.is_empty()).then(|| format!(" +{}", more.len())));
    let item = |effect| cell(name(effect)).form(&Form::Strong).and(cell(format!(" {}", content(effect))).dim());
    let items = message.effects.iter().map(item).collect();
    text.and(summary.wide()).fold(Fold { key: format!("effects-{}", message.number), items, preformatted: None })
}

/// Pretty-prints JSON, truncating it if it is very long.
fn pretty(value: &Value) -> String {
    const CHARS_MAX: usize = 4_000;
    let text = serde_json::to_string_pretty(value).unwrap_or_else(|_| short(value));
    if text.chars().count() > CHARS_MAX { text.chars().take(CHARS_MAX).chain(['…']).collect() } else { text }
}
