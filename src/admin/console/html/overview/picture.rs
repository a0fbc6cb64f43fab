//! Renders the cluster diagram as HTML. Every state has a label or symbol in addition to its color.

use maud::{Markup, html};
use postroad_actors::{problem::Severity, relays::status::RelayState};
use postroad_cluster::printable::some;
use postroad_host::output::format::plural;

use super::fleet::{Chip, Fleet, Host, Presence, Site};
use crate::{
    console::{
        grid::{
            Cell, State,
            overview::{describe_node, roles},
        },
        html::table::parts,
    },
    model::{answers::Condition, links::Link, query::Query},
};

/// How many workloads are shown per host. Those that need attention come first.
const CHIPS_SHOWN: usize = 8;

/// How many links are shown per relay. The least healthy and the busy links come first.
const LINKS_SHOWN: usize = 4;

pub(super) fn draw(fleet: &Fleet<'_>) -> Markup {
    let hosts: usize = fleet.sites.iter().map(|site| site.hosts.len()).sum();
    let has_tiles = fleet.sites.iter().flat_map(|site| &site.hosts).any(|host| !host.is_full);
    let has_sites = fleet.sites.iter().any(|site| site.name.is_some());
    html! {
        section.fleet id="fleet" {
            h2 { "Fleet" small {
                (plural(hosts as u64, "host"))
                @if has_tiles { "; a small tile shows its number of workloads" }
            } }
            div.sites { @for site in &fleet.sites { (draw_site(site, has_sites)) } }
            @if !fleet.unplaced.is_empty() {
                div.unplaced { span.muted { "Not placed" } (draw_chips(&fleet.unplaced)) }
            }
        }
    }
}

fn draw_site(site: &Site<'_>, has_frame: bool) -> Markup {
    let (full, small): (Vec<&Host<'_>>, Vec<&Host<'_>>) = site.hosts.iter().partition(|host| host.is_full);
    html! {
        div.site.framed[has_frame] id={ "site-" (site.name.unwrap_or_default()) } {
            @if has_frame {
                h3 { (site.name.unwrap_or("other hosts")) small { (plural(site.hosts.len() as u64, "host")) } }
            }
            ul.hosts { @for host in full { (draw_host(host)) } }
            ul.tiles { @for host in small { (draw_tile(host)) } }
        }
    }
}

fn host_address(host: &Host<'_>) -> String {
    Query::default().address(&format!("/hosts/{}", host.card.name))
}

fn draw_host(host: &Host<'_>) -> Markup {
    let card = host.card;
    let state = describe_node(card);
    let relay_state = host.relay.map(|relay| relay.state).filter(|state| *state != RelayState::Ready);
    html! {
        li class={ "host " (state.state.map_or("", State::class)) } id={ "host-" (card.name) } {
            p.title {
                a href=(host_address(host)) { (card.name) }
                span.state title=[&card.heard.silence] { (parts(&state, &Query::default())) }
            }
            p.roles {
                (roles(card))
                @if card.leads { span.tag.lead { "leader" } }
                @if card.drained { span.tag { "drained" } }
                @if let Some(state) = relay_state { span.tag { "relay " (state.as_str()) } }
            }
            (draw_chips(&host.chips))
            (draw_links(&card.name, &host.links))
        }
    }
}

/// Draws a host as a small tile. Keyboard navigation skips tiles, because the node table has the same links.
fn draw_tile(host: &Host<'_>) -> Markup {
    let card = host.card;
    let needs_attention = card.silent()
        || card.severity != Severity::Ok
        || host.chips.iter().any(|chip| chip.presence <= Presence::Unknown);
    let state = describe_node(card);
    let is_active = |chip: &&Chip<'_>| chip.presence <= Presence::Running;
    let workloads: Vec<&str> = host.chips.iter().filter(is_active).map(|chip| chip.workload).collect();
    let runs = if workloads.is_empty() { "no workload".to_owned() } else { some(&workloads) };
    html! {
        li class=[state.state.map(State::class)] id={ "host-" (card.name) } {
            a href=(host_address(host)) tabindex="-1" title={ (card.name) ", " (state.text()) ": " (runs) } {
                @if needs_attention { b { "!" } }
                span { (card.name) }
                @if !workloads.is_empty() { small { (workloads.len()) } }
            }
        }
    }
}

/// A chip's CSS class, and the label after its name.
const fn describe(presence: Presence) -> (&'static str, &'static str) {
    match presence {
        Presence::Lost => ("lost", "lost"),
        Presence::Down => ("bad", "down"),
        Presence::Unhealthy => ("warn", "unhealthy"),
        Presence::Unknown => ("faint", "unknown"),
        Presence::Starting => ("busy", "starting"),
        Presence::Next => ("busy faint", "next"),
        Presence::Stopping => ("warn", "stopping"),
        Presence::Started | Presence::Running => ("good", "running"),
        Presence::Standby => ("faint", "standby"),
        Presence::Stopped => ("faint", "stopped"),
    }
}

/// A chip's label as a table cell.
pub(in crate::console::html) fn state(presence: Presence) -> Cell {
    let state = match presence {
        Presence::Lost | Presence::Down => State::Bad,
        Presence::Unhealthy | Presence::Stopping => State::Warn,
        Presence::Starting | Presence::Next => State::Busy,
        Presence::Started | Presence::Running => State::Good,
        Presence::Unknown | Presence::Standby | Presence::Stopped => State::Quiet,
    };
    state.named(describe(presence).1)
}

fn draw_chips(chips: &[Chip<'_>]) -> Markup {
    html! {
        ul.chips {
            @for chip in chips.iter().take(CHIPS_SHOWN) {
                @let (class, word) = describe(chip.presence);
                li { a class={ "chip " (class) } href={ "/workloads/" (chip.workload) } {
                    span { (chip.workload) } " " small { (word) }
                } }
            }
            @if chips.len() > CHIPS_SHOWN {
                li { a.more href="/workloads" { "and " (chips.len() - CHIPS_SHOWN) " more" } }
            }
        }
    }
}

fn draw_links(relay: &str, links: &[&Link]) -> Markup {
    html! {
        ul.chips.carried {
            @for link in links.iter().take(LINKS_SHOWN) {
                @let address = Query::default().with("link", &link.name).with("relay", relay).address("/explain");
                @let from = some(link.from.iter().map(|end| &end.node));
                @let is_ok = link.state == Condition::Ok;
                li { a.chip.link.warn[!is_ok] href=(address) title={ "The link from " (from) " to " (link.to.node) } {
                    span { (link.name) } " " small { @if is_ok { "link" } @else { "link " (link.state.as_str()) } }
                } }
            }
            @if links.len() > LINKS_SHOWN {
                @let address = Query::default().with("q", relay).address("/links");
                li { a.more href=(address) { "and more links" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        super::fleet::{
            arrange,
            tests::{hosts, replica, workload},
        },
        *,
    };
    use crate::model::links::Endpoint;

    #[test]
    fn crowded_host_shows_problems_first_and_counts_the_rest() {
        let overview = hosts(200);
        let running = |number: usize| {
            workload(&json!({ "name": format!("a{number}"), "state": "running", "copies": [replica("n7", 900, None)] }))
        };
        let mut workloads: Vec<_> = (0..199).map(running).collect();
        workloads.push(workload(&json!({ "starting": ["n7"] })));
        let links = [Link {
            name: "orders".to_owned(),
            from: Vec::new(),
            to: Endpoint { node: "n1".to_owned(), address: None },
            state: Condition::Ok,
            connections: None,
            rate: None,
            relays: vec!["n7".to_owned()],
            why: String::new(),
        }];
        let page = draw(&arrange(&overview, &workloads, &links)).into_string();
        assert_eq!(page.matches("id=\"host-").count(), 200);
        assert_eq!(page.matches("href=\"/workloads/").count(), CHIPS_SHOWN);
        for part in ["<span>shop</span> <small>starting", "and 192 more", "/explain?link=orders&amp;relay=n7"] {
            assert!(page.contains(part), "{part} is not in\n{page}");
        }
    }
}
