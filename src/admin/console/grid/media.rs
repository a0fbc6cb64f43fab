//! The tables for live media: the media table's version and history, media relays, balancers and namespaces.

use postroad_actors::media::status::{AgentStatus, BalancerStatus, RelayStatus, VersionStatus};
use postroad_cluster::{
    id::{Name, Version},
    media::{
        placement::RelayState,
        table::Mode,
        view::{BalancerReport, NamespaceLoad},
    },
    printable::some,
};
use postroad_host::{
    config::media::table::mode_name,
    output::format::{bytes, count, nonzero, plural, relative_time},
};

use super::{Cell, CellStyle, Grid, Layout, State, Target, cell};
use crate::model::media::{self, duration, is_own_status};

/// The message shown until the first media table is published.
pub const NO_TABLE: &str = "There is no media table yet. Start from the example: postroad balancer example --media";

/// All tables except the history.
pub fn status(status: &AgentStatus) -> Vec<Grid> {
    if status.table.is_none() && !is_own_status(status) {
        return vec![Grid::default().line(NO_TABLE, CellStyle::Dim)];
    }
    vec![summary(status), relays(&status.relays), balancers(status), placed(status)]
}

/// The tables for a standalone balancer that is not in a cluster.
pub fn standalone(report: &BalancerReport) -> Vec<Grid> {
    let totals = report.totals;
    let [moves, refused, redirects] = [totals.moves, totals.refusals, totals.redirects].map(count);
    let summary = Grid::new("Media balancer")
        .line(media::summary(report), CellStyle::Plain)
        .line(format!("{moves} moved, {refused} rejected, {redirects} redirected"), CellStyle::Plain)
        .lines(refusal_lines("it", report));
    vec![summary, relays(&media::relays(report, None)), namespaces(&report.namespaces)]
}

/// Describes what a balancer is rejecting, and why.
pub fn refusals(name: &str, report: &BalancerReport) -> Vec<String> {
    let requests = report.unavailable.iter().map(|why| format!("{name} is rejecting new requests: {why}"));
    requests.chain(report.refused_snapshot.iter().map(|why| format!("{name} rejected an update: {why}"))).collect()
}

fn refusal_lines(name: &str, report: &BalancerReport) -> Vec<Cell> {
    refusals(name, report).into_iter().map(|line| cell(line).style(CellStyle::Bad)).collect()
}

/// The current version, and the maximum age compared with the time that an update takes to propagate (CA-5).
pub fn summary(status: &AgentStatus) -> Grid {
    let mut grid = Grid::new("Media table");
    if let Some(VersionStatus { version, at, reason, .. }) = status.versions.first() {
        grid = grid.line(format!("{version} · {} · {reason}", relative_time(*at, status.now)), CellStyle::Plain);
    }
    let Some(table) = &status.table else { return grid.line("this node is not in any media table", CellStyle::Warn) };
    let limit = format!("{} mode · maximum age {} s", mode_name(table.mode), table.max_age_seconds);
    match status.versions.iter().find_map(|version| Some((version.version, version.slowest.as_ref()?))) {
        Some((version, slowest)) => {
            let took = format!(
                "{version} took {} to reach the slowest balancer, {}",
                duration(slowest.after_ms),
                slowest.balancer
            );
            let is_close = u128::from(slowest.after_ms) > table.max_age().as_millis() / 2;
            grid.line(format!("{limit} · {took}"), if is_close { CellStyle::Warn } else { CellStyle::Plain })
        }
        None => grid.line(format!("{limit} · propagation time unknown"), CellStyle::Plain),
    }
}

pub fn relays(relays: &[RelayStatus]) -> Grid {
    let state = |relay: &RelayStatus| match (relay.state, &relay.reason) {
        (Some(RelayState::Up), None) => State::Good,
        (Some(RelayState::Down), _) => State::Bad,
        _ => State::Warn,
    };
    let word = |relay: &RelayStatus| relay.state.map_or_else(|| "unknown".to_owned(), |state| state.to_string());
    // Put reasons on their own lines, because a cell would truncate them.
    let reasons = relays.iter().filter_map(|relay| {
        let line = format!("{} is {}: {}", relay.name, word(relay), relay.reason.as_ref()?);
        Some(cell(line).style(state(relay).style()))
    });
    let grid = Grid::new("Media relays")
        .class("media")
        .lines(reasons)
        .lines(relays.is_empty().then(|| cell("no media relay has been tried yet").style(CellStyle::Warn)))
        .of(relays)
        .column("relay", |relay| relay.name.as_str())
        .column("state", |relay| state(relay).named(word(relay)))
        .column(">subscriptions", |relay| nonzero(relay.subscriptions));
    // A balancer's own report has no addresses.
    let has_addresses = relays.iter().any(|relay| !relay.address.is_empty());
    if has_addresses { grid.column("address", |relay| &relay.address) } else { grid }.done()
}

/// Each balancer with its table version and the age of that version (CA-4).
pub fn balancers(status: &AgentStatus) -> Grid {
    /// The balancer's report and its age, unless the balancer is unreachable.
    fn current_report(balancer: &BalancerStatus) -> Option<(&BalancerReport, u64)> {
        balancer.report.as_ref().zip(balancer.heard_ms).filter(|_| !balancer.is_silent)
    }
    let totals = |balancer: &BalancerStatus| current_report(balancer).map(|(report, _)| report.totals);
    let current = status.versions.first().map(|version| version.version);
    let problems = status.balancers.iter().flat_map(|balancer| {
        let name = balancer.name.as_str();
        if let Some((report, _)) = current_report(balancer) {
            return refusal_lines(name, report);
        }
        let since = balancer.heard_ms.map_or_else(|| "to this leader".to_owned(), |ms| format!("for {}", duration(ms)));
        let line = format!("{name} has not reported {since}; after the maximum age, it rejects new requests");
        vec![cell(line).style(balancer_state(balancer, current).1.style())]
    });
    Grid::new("Balancers")
        .class("media")
        .lines(problems)
        .lines(status.balancers.is_empty().then(|| cell("the table lists no balancers").style(CellStyle::Warn)))
        .of(&status.balancers)
        .column("balancer", |balancer| balancer.name.as_str())
        .column("state", |balancer| {
            let (word, state) = balancer_state(balancer, current);
            state.named(word)
        })
        .column("version", |balancer| {
            balancer
                .report
                .as_ref()
                .map(|report| report.version.map_or_else(|| "none".to_owned(), |version| version.to_string()))
        })
        .column(">age", |balancer| {
            let (report, heard_ms) = current_report(balancer)?;
            Some(report.age_ms.map_or_else(|| "unknown".to_owned(), |age| duration(age.saturating_add(heard_ms))))
        })
        .column(">clients", |balancer| totals(balancer).map(|totals| nonzero(totals.clients)))
        .column(">bytes", |balancer| totals(balancer).map(|totals| bytes(totals.bytes)))
        .column(">moved", |balancer| totals(balancer).map(|totals| nonzero(totals.moves)))
        .column(">rejected", |balancer| totals(balancer).map(|totals| nonzero(totals.refusals)))
        .column(">redirected", |balancer| totals(balancer).map(|totals| nonzero(totals.redirects)))
        .rows(|balancer, row| row.target = Some(Target::Node(balancer.name.to_string())))
        .done()
}

/// A one-word summary of a balancer's state.
pub fn balancer_state(balancer: &BalancerStatus, current: Option<Version>) -> (&'static str, State) {
    match balancer.report.as_ref().filter(|_| !balancer.is_silent) {
        None => ("unreachable", State::Bad),
        Some(report) if report.unavailable.is_some() => ("refusing", State::Bad),
        Some(report) if report.version < current || report.refused_snapshot.is_some() => ("behind", State::Warn),
        Some(_) => ("serving", State::Good),
    }
}

/// The namespaces of all balancers, and how many were moved by the load limit (CA-10).
pub fn placed(status: &AgentStatus) -> Grid {
    let mut grid = namespaces(&status.namespaces);
    if status.table.as_ref().is_some_and(|table| table.mode == Mode::Redirect) {
        grid = grid.line("balancers cannot see what redirected clients are watching", CellStyle::Dim);
    }
    let unreachable =
        some(status.balancers.iter().filter(|balancer| balancer.is_silent).map(|balancer| balancer.name.as_str()));
    if !unreachable.is_empty() {
        grid = grid.line(format!("these figures exclude {unreachable}, whose traffic is unknown"), CellStyle::Warn);
    }
    if status.overflow > 0 {
        let moved = plural(status.overflow as u64, "namespace");
        grid = grid.line(format!("the load limit moved {moved} to other relays"), CellStyle::Plain);
    }
    grid
}

fn namespaces(loads: &[NamespaceLoad]) -> Grid {
    Grid::new("Namespaces")
        .class("media")
        .lines(loads.is_empty().then(|| cell("no namespace is in use").dim()))
        .of(loads)
        .column("namespace", |load| load.namespace.as_str())
        .column("relay", |load| load.relay.as_str())
        .column(">viewers", |load| nonzero(load.viewers.into()))
        .column(">publishers", |load| nonzero(load.publishers.into()))
        .column(">bytes", |load| bytes(load.bytes))
        .column("reason", |load| cell(&load.reason).layout(Layout::Wrap))
        .done()
}

/// The table versions, newest first (CA-6).
pub fn history(status: &AgentStatus) -> Grid {
    let slowest = |version: &VersionStatus| {
        let missing: Vec<_> =
            version.after_ms.iter().filter(|(_, after)| after.is_none()).map(|(name, _)| name.as_str()).collect();
        match &version.slowest {
            Some(slowest) => cell(format!("{}, {}", slowest.balancer, duration(slowest.after_ms))),
            None if missing.is_empty() => cell("not measured"),
            None => State::Warn.named(format!("not at {}", some(missing))),
        }
    };
    Grid::new("History")
        .class("media")
        .empty(NO_TABLE)
        .of(&status.versions)
        .column("version", |version| version.version.to_string())
        .column("when", |version| relative_time(version.at, status.now))
        .column("used by", |version| some(version.used_by.iter().map(Name::as_str)))
        .column("slowest", slowest)
        .column("reason", |version| cell(&version.reason).layout(Layout::Wrap))
        .done()
}
