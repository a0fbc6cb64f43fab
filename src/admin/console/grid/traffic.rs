//! The tables for the Links, Addresses and Balancers pages.

use std::time::Duration;

use postroad_cluster::printable::some;
use postroad_host::output::format::{bytes, count, duration, nonzero, relative_time};

use super::{Cell, CellStyle, Form, Grid, Layout, State, Target, button, cell};
use crate::{
    console::operate::catalog,
    model::{
        addresses::{Address, Addresses},
        answers::{Condition, Excerpt},
        balancers::{Backend, Balancer, Balancers, Kind},
        links::{Endpoint, Link, Links},
        query::Query,
    },
};

/// How many consumers of a link the browser shows. The page's JSON has all of them.
const CONSUMERS_SHOWN: usize = 3;

pub(in crate::console) const fn state(condition: Condition) -> State {
    match condition {
        Condition::Failing => State::Bad,
        Condition::Degraded => State::Warn,
        Condition::Unknown => State::Silent,
        Condition::Pending => State::Quiet,
        Condition::Ok => State::Good,
    }
}

fn condition_cell(condition: Condition) -> Cell {
    state(condition).named(condition.as_str())
}

/// The counts by state, such as `3 failing, 97 ok`.
pub fn summary(excerpt: &Excerpt) -> String {
    let states = excerpt.by_state.iter().map(|(state, found)| format!("{} {}", count(*found as u64), state.as_str()));
    states.collect::<Vec<_>>().join(", ")
}

/// Builds the grid for one page of a list. The summary line appears only in text output, because the browser has its
/// own heading, filters and pager.
fn listing(title: &str, excerpt: &Excerpt, shown: usize, empty: Cell) -> Grid {
    let part = (shown < excerpt.total && shown > 0).then(|| {
        let [last, found] = [excerpt.first.saturating_add(shown), excerpt.found].map(|number| count(number as u64));
        format!("; showing {}–{last} of {found}", excerpt.first.saturating_add(1))
    });
    Grid::new(title)
        .class("traffic")
        .whole()
        .empty(if excerpt.total == 0 { empty } else { cell("Nothing matches the filter.") })
        .lines([cell(summary(excerpt)).and(part).dim().narrow()])
}

fn command(text: &str) -> Cell {
    cell(text).form(&Form::Code)
}

fn node(name: &str) -> Cell {
    cell(name).to(Target::Node(name.to_owned()))
}

fn endpoint(endpoint: &Endpoint) -> Cell {
    node(&endpoint.node).and(cell(endpoint.address.as_ref().map(|address| format!(" {address}"))).dim())
}

fn consumers(link: &Link) -> Cell {
    let more = |shown: usize| (link.from.len() > shown).then(|| cell(format!(" and {} more", link.from.len() - shown)));
    let wide = Cell::list(link.from.iter().take(CONSUMERS_SHOWN).map(endpoint)).and(more(CONSUMERS_SHOWN)).wide();
    wide.and(cell(link.from.first().map(endpoint)).and(more(1)).narrow())
}

fn rate(link: &Link) -> Option<Cell> {
    let rate = link.rate?;
    let text = match rate.to_target.saturating_add(rate.from_target) {
        0 => nonzero(0),
        sum => format!("{}/s", bytes(sum)),
    };
    Some(cell(text).tooltip(format!("{}/s to the target, {}/s back", bytes(rate.to_target), bytes(rate.from_target))))
}

pub fn links(page: &Links) -> Grid {
    let explained = |link: &Link| Query::default().with("link", &link.name);
    let explain = |query: Query| Target::Page("/explain".to_owned(), query);
    let add = command("postroad link add NAME --from NODE=127.0.0.1:PORT --to NODE=HOST:PORT");
    // The browser lists the causes above the table. Text output gets them as separate lines, because a narrow terminal
    // may cut off the last column.
    let causes = page.causes.iter().map(|cause| {
        let links =
            if cause.links == 1 { cause.names.clone() } else { format!("{} links ({})", cause.links, cause.names) };
        cell(format!("{links}: {}", cause.why)).style(state(cause.state).style()).narrow()
    });
    listing("Links", &page.excerpt, page.links.len(), cell("No links yet. Add one: ").and(add))
        .lines(causes)
        .of(&page.links)
        .column("link", |link| cell(&link.name).to(explain(explained(link))))
        .column("state", |link| condition_cell(link.state))
        .column("from", consumers)
        .column("to", |link| endpoint(&link.to))
        .column(">connections", |link| link.connections.map(nonzero))
        .column(">rate", rate)
        .column("relay", |link| {
            let relays = link.relays.iter().map(|relay| cell(relay).to(explain(explained(link).with("relay", relay))));
            let linked = cell(relays.reduce(|all, relay| all.and(", ").and(relay)));
            linked.wide().and(cell(some(&link.relays)).narrow())
        })
        .column("reason", |link| {
            cell(&link.why).style_if(link.state == Condition::Ok, CellStyle::Dim).layout(Layout::Wrap)
        })
        // Internal links to workload replicas are not on this page, so every link here can be removed.
        .wide("actions", |link| button("Remove", &catalog::REMOVE_LINK, &link.name))
        .rows(|link, row| {
            row.key = Some(format!("link {}", link.name));
            row.target = Some(explain(explained(link)));
        })
        .done()
}

#[doc(hidden)]
pub fn addresses(page: &Addresses) -> Grid {
    let add = command("postroad link add NAME --from NODE=https://HOST --to NODE=HOST:PORT");
    let key = |address: &Address| format!("{} on {}", address.url, address.node);
    let details = |address: &Address| match address.kind.as_str() {
        "link" => Target::Page("/links".to_owned(), Query::default().with("q", &address.name)),
        _ => Target::Page("/workloads".to_owned(), Query::default()),
    };
    let causes = page.addresses.iter().filter(|address| !address.why.is_empty());
    listing("Addresses", &page.excerpt, page.addresses.len(), cell("No HTTP addresses yet. Add one: ").and(add))
        .lines(causes.map(|address| {
            cell(format!("{}: {}", key(address), address.why)).style(state(address.state).style()).narrow()
        }))
        .of(&page.addresses)
        .column("address", |address| {
            cell(&address.url).and(address.hsts.clone().map(|policy| cell(" HSTS").dim().tooltip(policy)))
        })
        .column("state", |address| condition_cell(address.state))
        .column("node", |address| node(&address.node))
        .column("target", |address| match &address.redirect {
            Some(to) => cell("redirect ").dim().and(to),
            None => cell(format!("{} ", address.kind))
                .dim()
                .and(cell(&address.name).to(details(address)))
                .and(address.service.as_ref().map(|service| cell(format!(", service {service}"))))
                .and(address.port.map(|port| cell(format!(", port {port}")))),
        })
        .column("certificate", |address| address.certificate.as_ref().and_then(|shown| Some(shown.source?.as_str())))
        .column("expires", |address| {
            address.certificate.as_ref().and_then(|shown| Some(relative_time(shown.expires?, page.now)))
        })
        .wide("reason", |address| cell(&address.why).layout(Layout::Wrap))
        .rows(|address, row| {
            row.key = Some(key(address));
            row.target = Some(details(address));
        })
        .done()
}

/// The page that has the details of a balancer.
fn details(balancer: &Balancer) -> Target {
    let (path, query) = match balancer.kind {
        Kind::Database => {
            let actors = format!("balancers/{}-", balancer.name);
            ("/actors", Query::default().with("node", &balancer.node).with("q", &actors))
        }
        Kind::Media => ("/media", Query::default()),
        Kind::Http => ("/workloads", Query::default()),
    };
    Target::Page(path.to_owned(), query)
}

fn key(balancer: &Balancer) -> String {
    format!("{} {} on {}", balancer.kind.as_str(), balancer.name, balancer.node)
}

fn routing(balancer: &Balancer) -> Cell {
    let to =
        |what: &str, backends: String| (!backends.is_empty()).then(|| cell(format!("{what} ")).dim().and(backends));
    let readers = some(&balancer.reads_to);
    let parts = match balancer.kind {
        Kind::Database => [to("writes to", some(&balancer.writes_to)), to("reads to", readers)],
        Kind::Media => [balancer.table.and_then(|table| to("table", table.to_string())), to("relays", readers)],
        Kind::Http => [to("requests to", readers), None],
    };
    Cell::list(parts.into_iter().flatten())
}

pub fn balancers(page: &Balancers) -> Grid {
    let add = command("postroad balancer add NAME --to ID=HOST:PORT --on NODE");
    let empty = cell("No balancers yet. Add one for a database: ").and(add);
    let causes = page.balancers.iter().filter_map(|balancer| {
        let line = format!("{} on {}: {}", balancer.name, balancer.node, balancer.why.as_ref()?);
        Some(cell(line).style(state(balancer.state).style()).narrow())
    });
    listing("Balancers", &page.excerpt, page.balancers.len(), empty)
        .lines(causes)
        .of(&page.balancers)
        .column("balancer", |balancer| cell(&balancer.name).to(details(balancer)))
        .column("state", |balancer| condition_cell(balancer.state))
        .column("kind", |balancer| cell(balancer.kind.as_str()).dim())
        .column("node", |balancer| node(&balancer.node))
        .column("listens on", |balancer| {
            let port = |port: &String| cell(format!("{port} ")).dim();
            Cell::list(
                balancer.listens.iter().map(|listener| cell(listener.port.as_ref().map(port)).and(&listener.address)),
            )
        })
        .column("routing", routing)
        .column(">connections", |balancer| balancer.connections.map(nonzero))
        .wide("reason", |balancer| cell(balancer.why.as_ref()).layout(Layout::Wrap))
        .rows(|balancer, row| {
            row.key = Some(key(balancer));
            row.target = Some(details(balancer));
        })
        .done()
}

fn lag(backend: &Backend) -> Option<String> {
    Some(format!("{}, {}", duration(Duration::from_millis(backend.lag_ms?)), bytes(backend.lag_bytes?)))
}

/// The backends of the balancers on the page, if they have any.
pub fn backends(page: &Balancers) -> Option<Grid> {
    let grid = Grid::new("Backends")
        .about("as seen by each balancer")
        .class("traffic")
        .whole()
        .of(page.balancers.iter().flat_map(|balancer| balancer.backends.iter().map(move |backend| (balancer, backend))))
        .column("balancer", |(balancer, _)| {
            cell(&balancer.name).to(details(balancer)).and(cell(format!(" on {}", balancer.node)).dim())
        })
        .column("backend", |(_, backend)| &backend.name)
        .column("health", |(_, backend)| condition_cell(backend.state))
        .column("address", |(_, backend)| cell(backend.address.as_ref()).dim())
        .column("role", |(_, backend)| backend.role.as_ref())
        .column(">lag", |(_, backend)| lag(backend))
        .column(">connections", |(_, backend)| backend.connections.map(nonzero))
        .column("reason", |(_, backend)| cell(backend.why.as_ref()).layout(Layout::Wrap))
        .rows(|(balancer, backend), row| {
            row.key = Some(format!("{} {}", key(balancer), backend.name));
            row.target = Some(details(balancer));
        })
        .done();
    (!grid.rows.is_empty()).then_some(grid)
}
