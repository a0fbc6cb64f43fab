//! The page for one actor: its current activity, its state and recent changes, its messages, and its earlier states.

use maud::{Markup, html};
use postroad_core::time::WallTime;
use postroad_host::output::format::{self, microseconds, nanoseconds, nonzero, percent, rate};
use postroad_runtime::inspect::ActorView;

use super::{
    parts::actor_address,
    table::{parts, section},
};
use crate::{
    console::{
        chart,
        grid::{
            self,
            actors::{sender, status},
        },
        page::{Page, read},
    },
    model::{
        actor::{Actor, Shown},
        node_stats::STUCK_MS,
        query::Query,
        state::{Change, Line, Lines},
    },
};

pub const PAGE: Page = Page {
    path: "/actor/PATH",
    of_a_node: true,
    html: Some(|output, query| {
        let page: Actor = read(output)?;
        Ok((page.actor.path.clone(), render(&page, query)))
    }),
    grids: Some(|output| Ok(grid::actor(&read(output)?))),
    ..Page::EMPTY
};

fn render(page: &Actor, query: &Query) -> Markup {
    let actor = &page.actor;
    html! {
        div.head {
            h1 {
                (trail(&actor.path, query))
                @if let Some(name) = &page.subject { " (" (name) ")" }
                small { (actor.kind) " on " (page.node) }
            }
        }
        (now(actor, query))
        (numbers(actor))
        (slider(page, query))
        div.columns.wide {
            (state(page))
            (section(&grid::messages(page), query))
        }
        @if let Some(history) = grid::actors::history(page) { (section(&history, query)) }
        @if !actor.children.is_empty() {
            section { h2 { "Children" small { (actor.children.len()) } }
                p.children { @for child in actor.children.iter().take(200) {
                    a href=(actor_address(child, query)) { (child.rsplit('/').next().unwrap_or_default()) } " "
                } }
            }
        }
    }
}

/// The actor's path as breadcrumb links.
fn trail(path: &str, query: &Query) -> Markup {
    let ends = path.match_indices('/').map(|(offset, _)| offset).chain([path.len()]);
    html! {
        @for end in ends {
            @let part = &path[..end];
            @if part.contains('/') { span.muted { "/" } }
            @if end == path.len() { (part.rsplit('/').next().unwrap_or_default()) }
            @else { a href=(actor_address(part, query)) { (part.rsplit('/').next().unwrap_or_default()) } }
        }
    }
}

fn now(actor: &ActorView, query: &Query) -> Markup {
    let stuck = actor.busy_for_ms.is_some_and(|ms| ms >= STUCK_MS);
    html! {
        p.now.(if stuck || actor.error.is_some() { "bad" } else { "" }) {
            (parts(&status(actor.status), query))
            @if let (Some(kind), Some(ms)) = (&actor.busy_kind, actor.busy_for_ms) {
                " with " code { (kind) } " from " (parts(&sender(actor.busy_from.as_deref().unwrap_or("outside")), query))
                " for " (format::duration(std::time::Duration::from_millis(ms)))
                @if stuck { ". Turns never block, so the actor is stuck. Its last published state is shown below" }
            } @else if let Some(kind) = &actor.last_kind {
                span.muted { " · last " } code { (kind) }
            }
            @if let Some(error) = &actor.error { " · " (error) }
            @if let Some(ms) = actor.restart_in_ms { span.muted { " · restarts in " (ms) " ms" } }
        }
    }
}

fn numbers(actor: &ActorView) -> Markup {
    html! {
        dl.figures.small {
            div { dt { "waiting" } dd {
                (format::count(actor.depth as u64)) small { " peak " (format::count(actor.depth_max as u64)) }
            } }
            div { dt { "wait p50, p99" } dd {
                @if actor.events_per_second > 0.0 { (microseconds(actor.wait_p50_us)) small { " " (microseconds(actor.wait_p99_us)) } } @else { "·" }
            } }
            div { dt { "turns/s" } dd { (rate(actor.events_per_second)) } }
            div { dt { "last minute" } dd { (chart::sparkline(&actor.seconds, "turns")) } }
            div { dt { "busy" } dd { (percent(actor.busy_share)) small { " %" } } }
            div { dt { "handled" } dd { (format::count(actor.handled)) } }
            div { dt { "rejected" } dd.(if actor.refused > 0 { "warn" } else { "" }) { (nonzero(actor.refused)) } }
            div { dt { "replaced" } dd { (nonzero(actor.replaced)) } }
            div { dt { "tasks, timers, callers" } dd { (actor.tasks) ", " (actor.timers) ", " (actor.askers) } }
            div { dt { "restarts" } dd.(if actor.restarts > 0 { "warn" } else { "" }) { (nonzero(actor.restarts)) } }
        }
    }
}

/// The slider for stepping through the events whose states can be recomputed.
fn slider(page: &Actor, query: &Query) -> Markup {
    let Some((first, last)) = page.known.filter(|(first, last)| last > first) else { return html! {} };
    let at = page.past.as_ref().map_or(last, |past| past.number);
    let path = format!("/actor/{}", page.actor.path);
    let to = |number: u64| query.with("at", &number.to_string()).address(&path);
    html! {
        section.time aria-label="Time travel" {
            form action=(path) {
                (super::parts::hidden_filters(query, &["at"]))
                @if at > first { a rel="prev" href=(to(at - 1)) title="Previous message" data-key="[" { "◂" } } @else { span.muted { "◂" } }
                input type="range" name="at" min=(first) max=(last) value=(at) aria-label="Event" data-at=(at);
                @if at < last { a rel="next" href=(to(at + 1)) title="Next message" data-key="]" { "▸" } } @else { span.muted { "▸" } }
                output { "event " (format::count(at)) span.muted { " of " (format::count(last)) } }
                noscript { button { "Show" } }
                @if page.past.is_some() { a href=(query.with("at", "").address(&path)) { "Back to now" } }
                a href=(query.with("at", &at.to_string()).address(&format!("/recording/{}", page.actor.path))) download { "Save as simulation" }
            }
            @if let Some(past) = &page.past {
                p {
                    @match &past.message {
                        Some(message) => {
                            b { "after " code { (message.kind) } } " from " (parts(&sender(&message.sender), query))
                            span.muted { " · " (format::relative_time(WallTime(message.wall_ms), page.now)) ", waited " (nanoseconds(message.waited_ns)) " · " a href={ "/trace/" (message.trace) } { "view trace" } }
                        },
                        None => span.muted { "after event " (past.number) ", which is no longer listed" },
                    }
                    @if let Some(failure) = &past.failure { " · " span.bad { (failure) } }
                }
            }
        }
    }
}

fn state(page: &Actor) -> Markup {
    let age = page.age_ms.map(|ms| format::duration(std::time::Duration::from_millis(ms)));
    html! {
        section.state-view {
            h2 { "State" small {
                @match page.shown {
                    Shown::Nothing => "not published yet",
                    Shown::Published => { "published " (age.unwrap_or_default()) " ago" },
                    Shown::PostMortem => { "last published before it stopped, " (age.unwrap_or_default()) " ago" },
                    Shown::Past => { "recomputed from the journal" },
                }
                @if page.state.changed > 0 { " · " (page.state.changed) " changed by the last turn" }
            } }
            @if page.shown == Shown::Nothing {
                p.empty { "An actor publishes its state as soon as it has started." }
            } @else {
                (lines(&page.state))
                @if !page.stats.is_null() { h3 { "Effect handler counters" } (lines(&crate::model::state::lines(None, &page.stats))) }
            }
        }
    }
}

fn lines(lines: &Lines) -> Markup {
    html! {
        table.lines {
            tbody { @for line in &lines.lines { (state_line(line)) } }
        }
        @if lines.left_out > 0 { p.note { (format::count(lines.left_out as u64)) " more lines; see this page's JSON for the rest." } }
    }
}

fn state_line(line: &Line) -> Markup {
    let (class, mark) = match line.change {
        Change::Same => ("", ""),
        Change::Added => ("added", "+"),
        Change::Removed => ("removed", "−"),
        Change::Changed => ("changed", "~"),
    };
    html! {
        tr.(class) {
            td.mark { (mark) }
            td.key data-level=(line.depth.min(8)) { (line.key) }
            td.value {
                @if let Some(before) = &line.before { del { (before) } " " }
                (line.value)
            }
        }
    }
}
