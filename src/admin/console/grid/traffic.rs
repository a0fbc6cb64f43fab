//! The grids of the pages Links, Addresses and Balancers.

use std::time::Duration;

use postroad_cluster::printable::some;
use postroad_host::output::format::{bytes, count, duration, nonzero, relative_time};

use super::{Cell, CellStyle, Form, Grid, Layout, State, Target, cell};
use crate::model::{
    addresses::{Address, Addresses},
    answers::{Condition, Excerpt},
    balancers::{Backend, Balancer, Balancers, Kind},
    links::{Endpoint, Link, Links},
    query::Query,
};

/// The consumers of a link that the browser shows; the JSON of the page has all.
const CONSUMERS_SHOWN: usize = 3;

const fn state(condition: Condition) -> State {
    match condition {
        Condition::Failing => State::Bad,
        Condition::Degraded => State::Warn,
        Condition::Unknown => State::Silent,
        Condition::Pending => State::Quiet,
        Condition::Ok => State::Good,
    }
}

fn named(condition: Condition) -> Cell {
    state(condition).named(condition.as_str())
}

/// How many there are in which state: `3 failing, 97 ok`.
pub fn summary(excerpt: &Excerpt) -> String {
    let states = excerpt.by_state.iter().map(|(state, found)| format!("{} {}", count(*found as u64), state.as_str()));
    states.collect::<Vec<_>>().join(", ")
}

/// A grid for a part of a list. The browser has its own heading, filters and pager, so these lines are for text.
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
    // The browser lists them above the table. A terminal may be too narrow for the last column.
    let causes = page.causes.iter().map(|cause| {
        let links =
            if cause.links == 1 { cause.names.clone() } else { format!("{} links ({})", cause.links, cause.names) };
        cell(format!("{links}: {}", cause.why)).style(state(cause.state).style()).narrow()
    });
    listing("Links", &page.excerpt, page.links.len(), cell("There is no link yet. Add one: ").and(add))
        .lines(causes)
        .of(&page.links)
        .column("link", |link| cell(&link.name).to(explain(explained(link))))
        .column("state", |link| named(link.state))
        .column("from", consumers)
        .column("to", |link| endpoint(&link.to))
        .column(">connections", |link| link.connections.map(nonzero))
        .column(">rate", rate)
        .column("relay", |link| {
            let relays = link.relays.iter().map(|relay| cell(relay).to(explain(explained(link).with("relay", relay))));
            let linked = cell(relays.reduce(|all, relay| all.and(", ").and(relay)));
            linked.wide().and(cell(some(&link.relays)).narrow())
        })
        .column("why", |link| {
            cell(&link.why).style_if(link.state == Condition::Ok, CellStyle::Dim).layout(Layout::Wrap)
        })
        .rows(|link, row| {
            row.key = Some(format!("link {}", link.name));
            row.target = Some(explain(explained(link)));
        })
        .done()
}

#[doc(hidden)]
pub fn addresses(page: &Addresses) -> Grid {
    let add = command("postroad link add NAME --from NODE=https://HOST --to NODE=HOST:PORT");
    let key = |it: &Address| format!("{} on {}", it.url, it.node);
    let details = |it: &Address| match it.kind.as_str() {
        "link" => Target::Page("/links".to_owned(), Query::default().with("q", &it.name)),
        _ => Target::Page("/workloads".to_owned(), Query::default()),
    };
    let causes = page.addresses.iter().filter(|it| !it.why.is_empty());
    listing("Addresses", &page.excerpt, page.addresses.len(), cell("There is no HTTP address yet. Add one: ").and(add))
        .lines(causes.map(|it| cell(format!("{}: {}", key(it), it.why)).style(state(it.state).style()).narrow()))
        .of(&page.addresses)
        .column("address", |it| cell(&it.url).and(it.hsts.clone().map(|policy| cell(" HSTS").dim().tooltip(policy))))
        .column("state", |it| named(it.state))
        .column("node", |it| node(&it.node))
        .column("leads to", |it| match &it.redirect {
            Some(to) => cell("redirect ").dim().and(to),
            None => cell(format!("{} ", it.kind)).dim().and(cell(&it.name).to(details(it))),
        })
        .column("certificate", |it| it.certificate.as_ref().and_then(|shown| Some(shown.source?.as_str())))
        .column("expires", |it| it.certificate.as_ref().and_then(|shown| Some(relative_time(shown.expires?, page.now))))
        .wide("why", |it| cell(&it.why).layout(Layout::Wrap))
        .rows(|it, row| {
            row.key = Some(key(it));
            row.target = Some(details(it));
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
    let empty = cell("There is no balancer yet. Add one for a database: ").and(add);
    let causes = page.balancers.iter().filter_map(|it| {
        let line = format!("{} on {}: {}", it.name, it.node, it.why.as_ref()?);
        Some(cell(line).style(state(it.state).style()).narrow())
    });
    listing("Balancers", &page.excerpt, page.balancers.len(), empty)
        .lines(causes)
        .of(&page.balancers)
        .column("balancer", |it| cell(&it.name).to(details(it)))
        .column("state", |it| named(it.state))
        .column("kind", |it| cell(it.kind.as_str()).dim())
        .column("node", |it| node(&it.node))
        .column("listens on", |it| {
            let port = |port: &String| cell(format!("{port} ")).dim();
            Cell::list(it.listens.iter().map(|listener| cell(listener.port.as_ref().map(port)).and(&listener.address)))
        })
        .column("sends", routing)
        .column(">connections", |it| it.connections.map(nonzero))
        .wide("why", |it| cell(it.why.as_ref()).layout(Layout::Wrap))
        .rows(|it, row| {
            row.key = Some(key(it));
            row.target = Some(details(it));
        })
        .done()
}

fn lag(backend: &Backend) -> Option<String> {
    Some(format!("{}, {}", duration(Duration::from_millis(backend.lag_ms?)), bytes(backend.lag_bytes?)))
}

/// The backends of the balancers on the page, if they have any.
pub fn backends(page: &Balancers) -> Option<Grid> {
    let grid = Grid::new("Backends")
        .about("as each balancer finds them")
        .class("traffic")
        .whole()
        .of(page.balancers.iter().flat_map(|balancer| balancer.backends.iter().map(move |it| (balancer, it))))
        .column("balancer", |(of, _)| cell(&of.name).to(details(of)).and(cell(format!(" on {}", of.node)).dim()))
        .column("backend", |(_, it)| &it.name)
        .column("health", |(_, it)| named(it.state))
        .column("address", |(_, it)| cell(it.address.as_ref()).dim())
        .column("role", |(_, it)| it.role.as_ref())
        .column(">lag", |(_, it)| lag(it))
        .column(">connections", |(_, it)| it.connections.map(nonzero))
        .column("why", |(_, it)| cell(it.why.as_ref()).layout(Layout::Wrap))
        .rows(|(of, it), row| {
            row.key = Some(format!("{} {}", key(of), it.name));
            row.target = Some(details(of));
        })
        .done();
    (!grid.rows.is_empty()).then_some(grid)
}
