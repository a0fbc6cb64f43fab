//! Live media as pages, commands and Prometheus are told of it.

use std::time::Duration;

use postroad_actors::media::status::{AgentStatus, BalancerStatus, RelayStatus};
use postroad_cluster::{
    id::Name,
    media::{placement::RelayState, table::Table, view::BalancerReport},
};
use postroad_core::time::WallTime;

use crate::output::{format, metrics::Text};

/// What one balancer knows, for when no leader answers. It has no versions.
pub fn own_status(name: Name, mut report: BalancerReport, table: Option<Table>, now: WallTime) -> AgentStatus {
    mark_drained(&mut report, table.as_ref());
    let relays = relays(&report, table.as_ref());
    let namespaces = std::mem::take(&mut report.namespaces);
    let balancers = vec![BalancerStatus { name, heard_ms: Some(0), is_silent: false, report: Some(report) }];
    AgentStatus { now, table, relays, balancers, namespaces, ..AgentStatus::default() }
}

/// Shows the relays that the table drains as draining, as the agent would: a balancer's own sessions find them up.
pub fn mark_drained(report: &mut BalancerReport, table: Option<&Table>) {
    for (name, _) in table.iter().flat_map(|table| &table.relays).filter(|(_, relay)| relay.drain) {
        if let Some(health) = report.relays.get_mut(name).filter(|health| health.state < RelayState::Draining) {
            (health.state, health.reason) = (RelayState::Draining, "the table drains it".to_owned());
        }
    }
}

/// Whether a status is one of [`own_status`].
pub const fn is_own_status(status: &AgentStatus) -> bool {
    status.versions.is_empty() && !status.balancers.is_empty()
}

/// The relays as one balancer finds them.
pub fn relays(report: &BalancerReport, table: Option<&Table>) -> Vec<RelayStatus> {
    let relays = report.relays.iter().map(|(name, health)| {
        let loads = report.namespaces.iter().filter(|load| load.relay == *name);
        RelayStatus {
            name: name.clone(),
            address: table.and_then(|table| table.relays.get(name)).map(|it| it.address.clone()).unwrap_or_default(),
            state: Some(health.state),
            reason: Some(health.reason.clone()).filter(|reason| !reason.is_empty()),
            subscriptions: loads.map(|load| u64::from(load.subscriptions)).sum(),
        }
    });
    relays.collect()
}

/// Milliseconds, for people.
pub fn duration(ms: u64) -> String {
    format::duration(Duration::from_millis(ms))
}

/// A balancer in a line.
pub fn summary(report: &BalancerReport) -> String {
    let version = report.version.map_or_else(|| "no table".to_owned(), |version| format!("table {version}"));
    let age = report.age_ms.map(|age| format!(", {} old", duration(age))).unwrap_or_default();
    let refuses = if report.unavailable.is_some() { " · refuses new requests" } else { "" };
    let up = report.relays.values().filter(|health| health.state == RelayState::Up).count();
    format!(
        "{version}{age}{refuses} · {} up · {}, {} · {}",
        format::plural(up as u64, "relay"),
        format::plural(report.totals.clients, "client"),
        format::plural(report.totals.subscriptions, "subscription"),
        format::bytes(report.totals.bytes)
    )
}

/// The metrics of a balancer. Namespaces are no label: clients choose them.
pub fn metrics(report: &BalancerReport) -> String {
    let (mut text, totals) = (Text::default(), report.totals);
    let help = "Whether the media balancer takes new requests.";
    text.gauge("postroad_media_available", help, u8::from(report.unavailable.is_none()));
    if let Some(version) = report.version {
        text.gauge("postroad_media_table_version", "The version that the media balancer places by.", version.0);
    }
    if let Some(age_ms) = report.age_ms {
        let help = "How long ago the control plane has confirmed that version, at most.";
        text.gauge("postroad_media_table_age_seconds", help, age_ms as f64 / 1e3);
    }
    let help = "Whether the last snapshot or file was refused.";
    text.gauge("postroad_media_table_refused", help, u8::from(report.refused_snapshot.is_some()));
    text.gauge("postroad_media_clients", "Open sessions of media clients.", totals.clients);
    text.gauge("postroad_media_subscriptions", "Open subscriptions.", totals.subscriptions);
    text.counter("postroad_media_bytes_total", "Bytes of objects in both directions.", totals.bytes);
    text.counter("postroad_media_moves_total", "Subscriptions that went on at another relay.", totals.moves);
    text.counter("postroad_media_refusals_total", "Requests that the balancer has refused or ended.", totals.refusals);
    text.counter("postroad_media_redirects_total", "Clients that were sent to a relay.", totals.redirects);
    let help = "A media relay's state as this balancer finds it; 1 for the current one.";
    let mut family = text.family("postroad_media_relay_state", "gauge", help);
    for (relay, health) in &report.relays {
        for state in [RelayState::Up, RelayState::Returning, RelayState::Draining, RelayState::Down] {
            family.value(&[("relay", relay.as_str()), ("state", &state.to_string())], u8::from(state == health.state));
        }
    }
    text.0
}
