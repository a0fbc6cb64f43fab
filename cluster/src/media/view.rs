//! The media data in a node's snapshot, and the report that a media balancer sends back.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{codec::Message, collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{
    limits::{NAMESPACE_BYTES_MAX, NAMESPACES_REPORTED_MAX, OVERFLOW_MAX, RELAYS_MAX},
    namespace::Namespace,
    placement::{Findings, RelayHealth},
    table::Table,
};
use crate::{
    capability::holds,
    id::{Name, Version},
    limits::REASON_BYTES_MAX,
    printable::cleaned,
};

/// A time on a balancer's own monotonic clock. The agent echoes the timestamp of the balancer's last report with its
/// findings. This gives the balancer an upper bound on their age, regardless of delays and wall clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timestamp {
    /// Identifies the host's boot, at which the clock starts.
    pub boot: u64,
    /// The time since that boot.
    pub at: MonotonicTime,
}

impl Timestamp {
    /// Returns the time since `earlier`, or `None` if that is later or from a different boot.
    #[must_use]
    pub fn since(self, earlier: Self) -> Option<Duration> {
        (self.boot == earlier.boot && earlier.at <= self.at).then(|| self.at.duration_since(earlier.at))
    }
}

/// The media data in a node's snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaView {
    /// The balancer's view, if the table lists the node as a balancer.
    pub balancer: Option<Box<BalancerView>>,
}

impl Message for MediaView {
    const NAME: &'static str = "view of media";
}

/// Everything that a balancer needs to place requests (CA-1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerView {
    /// The version that last changed the table or the findings.
    pub version: Version,
    pub table: Table,
    /// Health and loads.
    pub findings: Findings,
    /// The findings were confirmed after this time.
    pub confirmed: Option<Timestamp>,
}

impl MediaView {
    /// Checks that a balancer can use this view (CA-2).
    ///
    /// # Errors
    /// Returns a human-readable description of the first problem.
    pub fn check(&self) -> Result<(), String> {
        self.balancer.as_ref().map_or(Ok(()), |view| check(&view.table, &view.findings))
    }
}

/// Checks that a table is valid and that the findings match it.
pub(super) fn check(table: &Table, findings: &Findings) -> Result<(), String> {
    if let Some(error) = table.errors().first() {
        return Err(error.to_string());
    }
    for relay in findings.health.keys().chain(findings.lost_by.keys()).chain(findings.overflow.values()) {
        holds(table.relays.contains_key(relay), || format!("the media relay {relay} is not in the table"))?;
    }
    holds(findings.overflow.len() <= OVERFLOW_MAX, || "the bound on load moves too many namespaces".to_owned())
}

/// A node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaReport {
    /// The balancer's report, if the table or the node's configuration gives the node a balancer.
    pub balancer: Option<Box<BalancerReport>>,
}

impl Message for MediaReport {
    const NAME: &'static str = "report of media";
}

/// A balancer's report on its own state (CA-4).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerReport {
    /// When the report was created.
    pub made: Timestamp,
    /// The version that the balancer is using.
    pub version: Option<Version>,
    /// An upper bound on that version's age. It is `None` if the version comes from a file or has not been confirmed
    /// since the host booted.
    pub age_ms: Option<u64>,
    /// Why the balancer accepts no new requests.
    pub unavailable: Option<String>,
    /// Why the last snapshot was rejected, unless another has been accepted since.
    pub refused_snapshot: Option<String>,
    /// The relay health that the balancer observes on its own sessions.
    pub relays: BTreeMap<Name, RelayHealth>,
    /// The namespaces with the most subscriptions.
    pub namespaces: Vec<NamespaceLoad>,
    /// The balancer's overall counters.
    pub totals: Totals,
}

impl BalancerReport {
    /// Truncates the report to the limits of a genuine one, and sanitizes its texts for display.
    pub fn clean(&mut self) {
        self.relays = core::mem::take(&mut self.relays).into_iter().take(RELAYS_MAX).collect_map();
        self.namespaces.retain(|load| load.namespace.as_str().len() <= NAMESPACE_BYTES_MAX);
        self.namespaces.truncate(NAMESPACES_REPORTED_MAX);
        let relay_reasons = self.relays.values_mut().map(|health| &mut health.reason);
        let namespace_reasons = self.namespaces.iter_mut().map(|load| &mut load.reason);
        for text in
            relay_reasons.chain(namespace_reasons).chain(&mut self.unavailable).chain(&mut self.refused_snapshot)
        {
            *text = cleaned(text, REASON_BYTES_MAX);
        }
    }
}

/// A balancer's traffic for one namespace on one relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceLoad {
    pub namespace: Namespace,
    pub relay: Name,
    pub reason: String,
    /// Clients with a subscription.
    pub viewers: u32,
    /// Their subscriptions, one for each track.
    pub subscriptions: u32,
    /// Clients that announce it.
    pub publishers: u32,
    /// The bytes that viewers received from this relay for the namespace.
    pub bytes: u64,
}

/// The counters of a balancer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Open client sessions.
    pub clients: u64,
    /// Open subscriptions.
    pub subscriptions: u64,
    /// Object bytes forwarded in both directions since the balancer started.
    pub bytes: u64,
    /// Subscriptions that moved to another relay.
    pub moves: u64,
    /// Requests that the balancer itself rejected or ended.
    pub refusals: u64,
    /// Clients that were redirected to a relay.
    pub redirects: u64,
}
