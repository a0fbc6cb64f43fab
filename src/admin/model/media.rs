//! Helpers that prepare the status of live media for pages and commands.

use std::time::Duration;

use postroad_actors::media::status::{AgentStatus, BalancerStatus, RelayStatus};
use postroad_cluster::{
    id::Name,
    media::{placement::RelayState, table::Table, view::BalancerReport},
};
use postroad_core::time::WallTime;
use postroad_host::output::format;

pub use crate::deprecated::in_model_media::*;

/// Builds a status from a single balancer's report, for when no leader responds. It has no version history.
pub fn own_status(name: Name, mut report: BalancerReport, table: Option<Table>, now: WallTime) -> AgentStatus {
    mark_drained(&mut report, table.as_ref());
    let relays = relays(&report, table.as_ref());
    let namespaces = std::mem::take(&mut report.namespaces);
    let balancers = vec![BalancerStatus { name, heard_ms: Some(0), is_silent: false, report: Some(report) }];
    AgentStatus { now, table, relays, balancers, namespaces, ..AgentStatus::default() }
}

/// Whether a status came from [`own_status`].
pub const fn is_own_status(status: &AgentStatus) -> bool {
    status.versions.is_empty() && !status.balancers.is_empty()
}

/// The relays as seen by one balancer.
pub fn relays(report: &BalancerReport, table: Option<&Table>) -> Vec<RelayStatus> {
    let relays = report.relays.iter().map(|(name, health)| {
        let loads = report.namespaces.iter().filter(|load| load.relay == *name);
        RelayStatus {
            name: name.clone(),
            address: table.and_then(|table| table.relays.get(name)).map_or_default(|relay| relay.address.clone()),
            state: Some(health.state),
            reason: Some(health.reason.clone()).filter(|reason| !reason.is_empty()),
            subscriptions: loads.map(|load| u64::from(load.subscriptions)).sum(),
        }
    });
    relays.collect()
}

/// Formats milliseconds for display.
pub fn duration(ms: u64) -> String {
    format::duration(Duration::from_millis(ms))
}

/// A one-line summary of a balancer.
pub fn summary(report: &BalancerReport) -> String {
    let version = report.version.map_or_else(|| "no table".to_owned(), |version| format!("table {version}"));
    let age = report.age_ms.map_or_default(|age| format!(", {} old", duration(age)));
    let refuses = if report.unavailable.is_some() { " · rejecting new requests" } else { "" };
    let up = report.relays.values().filter(|health| health.state == RelayState::Up).count();
    format!(
        "{version}{age}{refuses} · {} up · {}, {} · {}",
        format::plural(up as u64, "relay"),
        format::plural(report.totals.clients, "client"),
        format::plural(report.totals.subscriptions, "subscription"),
        format::bytes(report.totals.bytes)
    )
}
