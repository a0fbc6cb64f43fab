//! Formats a media balancer's report for its admin port and the console.

use postroad_cluster::media::{placement::RelayState, table::Table, view::BalancerReport};

use super::metrics::Text;

/// Marks the relays that the table drains as draining, as the agent would. The balancer's own sessions still see them
/// as up.
pub fn mark_drained(report: &mut BalancerReport, table: Option<&Table>) {
    for (name, _) in table.iter().flat_map(|table| &table.relays).filter(|(_, relay)| relay.drain) {
        if let Some(health) = report.relays.get_mut(name).filter(|health| health.state < RelayState::Draining) {
            health.state = RelayState::Draining;
            health.reason = String::from("drain is set in the media table");
        }
    }
}

/// Renders a balancer's metrics. Namespaces are not used as labels, because clients choose them.
pub fn metrics(report: &BalancerReport) -> String {
    let mut text = Text::default();
    let totals = report.totals;
    let help = "Whether the media balancer accepts new requests.";
    text.gauge("postroad_media_available", help, u8::from(report.unavailable.is_none()));
    if let Some(version) = report.version {
        text.gauge("postroad_media_table_version", "The version of the media table that the balancer uses.", version.0);
    }
    if let Some(age_ms) = report.age_ms {
        let help = "Upper bound on the time since the control plane last confirmed the table version in use.";
        text.gauge("postroad_media_table_age_seconds", help, age_ms as f64 / 1e3);
    }
    let help = "Whether the last snapshot or file was rejected.";
    text.gauge("postroad_media_table_refused", help, u8::from(report.refused_snapshot.is_some()));
    text.gauge("postroad_media_clients", "Open sessions of media clients.", totals.clients);
    text.gauge("postroad_media_subscriptions", "Open subscriptions.", totals.subscriptions);
    text.counter("postroad_media_bytes_total", "Object bytes transferred in both directions.", totals.bytes);
    text.counter("postroad_media_moves_total", "Subscriptions that were moved to another media relay.", totals.moves);
    text.counter("postroad_media_refusals_total", "Requests that the balancer rejected or closed.", totals.refusals);
    text.counter("postroad_media_redirects_total", "Clients redirected to a media relay.", totals.redirects);
    let help = "A media relay's state as seen by this balancer. The current state has the value 1.";
    let mut family = text.family("postroad_media_relay_state", "gauge", help);
    for (relay, health) in &report.relays {
        for state in [RelayState::Up, RelayState::Returning, RelayState::Draining, RelayState::Down] {
            family.value(&[("relay", relay.as_str()), ("state", &state.to_string())], u8::from(state == health.state));
        }
    }
    text.0
}
