//! The Audit page: the audit log, and a form for each action that takes a token and a reason.

use maud::{Markup, html};
use postroad_actors::relays::status::Relay;
use postroad_cluster::id::Role;
use postroad_core::time::WallTime;
use postroad_host::output::format::relative_time;

use super::table::{body, section};
use crate::{
    api::types::Audit,
    console::{
        actions::ConsoleAuditEntry,
        grid::{Grid, audit},
        page::Page,
    },
    model::{overview::Overview, query::Query},
};

/// The page definition. The server renders it, because the API does not know who may act from this console.
pub const PAGE: Page = Page { path: "/act", name: "Audit", key: Some('x'), ..Page::EMPTY };

/// The data that the page shows.
pub struct Shown<'a> {
    /// The cluster overview, if available.
    pub overview: Option<&'a Overview>,
    /// Whether this console allows actions.
    pub may: bool,
    /// The node that serves this console.
    pub node: &'a str,
    /// The actions of this console, with their results.
    pub lines: &'a [ConsoleAuditEntry],
    /// The cluster's audit log, which comes from a control node.
    pub audit: Option<Audit>,
    /// The time at which the page is rendered.
    pub now: WallTime,
}

/// The number of audit entries on the page.
const AUDIT_SHOWN: usize = 50;

const REMOVAL: &str = "Permanently removes a drained or offline remote relay from the cluster. The service stays on \
                       its host: stop it there, and run postroad leave --forget.";

/// Renders the page. If actions are disabled, it explains how to enable them.
pub fn render(page: &Shown<'_>, query: &Query) -> Markup {
    html! {
        (heading())
        (cluster_audit(page.audit.as_ref(), query))
        (section(&audit::console(page.node, page.lines, page.now).class("traffic"), query))
        @if page.may { (forms(page, query)) } @else {
            p.note {
                "This page is read-only. To restart actors here, start the node with " code { "console.act = \"on\"" }
                " and create a token: " code { "postroad console --make-token NAME" }
            }
        }
    }
}

/// Renders the page on an operator's machine. `node_page` is the URL of the same page in the node's own console.
pub(in crate::console) fn render_remote(audit: Option<&Audit>, node_page: &str, query: &Query) -> Markup {
    html! {
        (heading())
        (cluster_audit(audit, query))
        p.note { "With a token, " a href=(node_page) { "the node's own console" } " can restart actors." }
    }
}

fn heading() -> Markup {
    html! { div.head { h1 { "Audit log" small { "every change in the cluster, newest first" } } } }
}

fn cluster_audit(agreed: Option<&Audit>, query: &Query) -> Markup {
    let grid = match agreed {
        Some(agreed) => audit::cluster(agreed, AUDIT_SHOWN),
        None => Grid::new("Audit").empty("The audit log is unavailable, because no control node is reachable."),
    };
    html! { section { (body(&grid.class("traffic"), query)) } }
}

fn forms(page: &Shown<'_>, query: &Query) -> Markup {
    let relays: Vec<&str> =
        page.overview.into_iter().flat_map(|page| &page.relays.list).map(|relay| relay.name.as_str()).collect();
    let cards = page.overview.map_or_default(|overview| overview.cards.as_slice());
    let control = cards.iter().any(|card| card.name == page.node && card.roles.contains(&Role::Control));
    html! {
        h2 { "Actions with a token" small { "for tokens with the act role" } }
        @if !control && !cards.is_empty() {
            p.warning { (page.node) " is not a control node, so this console can only restart its own actors. Use the console of a control node for other actions." }
        }
        div.action-forms {
            (form("drain", "Drain a relay", "New connections use other relays. Open connections move without interruption.", &choice("Relay", "what", &relays, query.get("what"))))
            (form("resume", "Resume a relay", "The relay accepts connections again.", &choice("Relay", "what", &relays, query.get("what"))))
            (form("remove", "Remove a relay", REMOVAL, &removable(page.overview.map_or(&[][..], |overview| &overview.relays.list), page.now)))
            (form("rebalance", "Rebalance the relays", "Circuits move from the busiest relay to others with a similar round trip, without interruption.", &html! {}))
            (form("step-down", "Change the leader", "Another control node becomes the leader within a second.", &html! {}))
            (form("restart", "Restart an actor", "The actor is stopped, and its supervisor starts it again.", &html! {
                @let names: Vec<&str> = cards.iter().map(|card| card.name.as_str()).collect();
                @let on = if query.get("on").is_empty() { page.node } else { query.get("on") };
                @if names.is_empty() { input type="hidden" name="on" value=(page.node); } @else { (choice("Node", "on", &names, on)) }
                label { "Path " input name="what" value=(query.get("what")) placeholder="node/control" required; }
            }))
        }
    }
}

/// A menu of remote relays with none preselected. Relays that cannot be removed yet are disabled and show why (RP-49).
fn removable(relays: &[Relay], now: WallTime) -> Markup {
    let obstacle = |relay: &Relay| match relay.removable_after {
        Some(after) if after > now => Some(format!("offline, can be removed {}", relative_time(after, now))),
        None if relay.drain.is_none() => Some("drain it first".to_owned()),
        _ => None,
    };
    html! { label { "Relay " select name="what" required {
        option value="" { "choose one" }
        @for relay in relays.iter().filter(|relay| !relay.local) {
            @let obstacle = obstacle(relay);
            option value=(relay.name) disabled[obstacle.is_some()] {
                (relay.name) @if let Some(obstacle) = &obstacle { ": " (obstacle) }
            }
        }
    } } }
}

fn choice(label: &str, name: &str, options: &[&str], chosen: &str) -> Markup {
    html! { label { (label) " " select name=(name) { @for option in options { option value=(option) selected[*option == chosen] { (option) } } } } }
}

fn form(action: &str, title: &str, description: &str, what: &Markup) -> Markup {
    html! {
        form.action-form method="post" action="/act" {
            h3 { (title) }
            p.muted { (description) }
            input type="hidden" name="do" value=(action);
            (what)
            label { "Reason " input name="reason" required minlength="4" maxlength="200" autocomplete="off"; }
            label { "Token " input name="token" type="password" required autocomplete="off"; }
            button { (title) }
        }
    }
}
