//! What a balancer finds in its node's snapshot, and what it reports.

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

/// A moment on a balancer's own monotonic clock. The agent sends the timestamp of the balancer's last report back with
/// its findings. So the balancer knows their greatest possible age, however late they arrive and whatever the wall
/// clocks show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timestamp {
    /// The boot of the host, with which the clock begins.
    pub boot: u64,
    /// The moment.
    pub at: MonotonicTime,
}

impl Timestamp {
    /// The time since an earlier moment of the same clock; nothing if it is none.
    #[must_use]
    pub fn since(self, earlier: Self) -> Option<Duration> {
        (self.boot == earlier.boot && earlier.at <= self.at).then(|| self.at.duration_since(earlier.at))
    }
}

/// A node's view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MediaView {
    /// That of its balancer, if the table names the node.
    pub balancer: Option<Box<BalancerView>>,
}

impl Message for MediaView {
    const NAME: &'static str = "view of media";
}

/// All that a balancer places by (CA-1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerView {
    /// The version that has last changed table or findings.
    pub version: Version,
    pub table: Table,
    /// Health and loads.
    pub findings: Findings,
    /// The findings were confirmed after this moment.
    pub confirmed: Option<Timestamp>,
}

impl MediaView {
    /// Whether a balancer can place by it (CA-2).
    ///
    /// # Errors
    /// The first thing that is wrong, for people.
    pub fn check(&self) -> Result<(), String> {
        self.balancer.as_ref().map_or(Ok(()), |view| check(&view.table, &view.findings))
    }
}

/// Whether a table is valid, and the findings are about it.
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
    /// That of its balancer, if the table or its own configuration says that it has one.
    pub balancer: Option<Box<BalancerReport>>,
}

impl Message for MediaReport {
    const NAME: &'static str = "report of media";
}

/// What a balancer says of itself (CA-4).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerReport {
    /// When it says so.
    pub made: Timestamp,
    /// The version that it places by.
    pub version: Option<Version>,
    /// How old that is at most; nothing if it was not confirmed since the host has started, or is from a file.
    pub age_ms: Option<u64>,
    /// Why it takes no new requests.
    pub unavailable: Option<String>,
    /// Why it has refused the last snapshot, unless it has accepted one since.
    pub refused_snapshot: Option<String>,
    /// The relays as its own sessions find them.
    pub relays: BTreeMap<Name, RelayHealth>,
    /// The namespaces with the most subscriptions.
    pub namespaces: Vec<NamespaceLoad>,
    /// Everything together.
    pub totals: Totals,
}

impl BalancerReport {
    /// Cuts it to what a true one can hold, and makes its texts safe to show.
    pub fn clean(&mut self) {
        self.relays = core::mem::take(&mut self.relays).into_iter().take(RELAYS_MAX).collect_map();
        self.namespaces.retain(|load| load.namespace.as_str().len() <= NAMESPACE_BYTES_MAX);
        self.namespaces.truncate(NAMESPACES_REPORTED_MAX);
        let of_relays = self.relays.values_mut().map(|health| &mut health.reason);
        let of_namespaces = self.namespaces.iter_mut().map(|load| &mut load.reason);
        for text in of_relays.chain(of_namespaces).chain(&mut self.unavailable).chain(&mut self.refused_snapshot) {
            *text = cleaned(text, REASON_BYTES_MAX);
        }
    }
}

/// What a balancer carries of a namespace over one relay.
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
    /// What viewers got of it from this relay.
    pub bytes: u64,
}

/// The counters of a balancer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Open sessions of clients.
    pub clients: u64,
    /// Open subscriptions.
    pub subscriptions: u64,
    /// Bytes of objects in both directions, since its start.
    pub bytes: u64,
    /// Subscriptions that went on at another relay.
    pub moves: u64,
    /// Requests that it has refused or ended itself.
    pub refusals: u64,
    /// Clients that it has sent to a relay.
    pub redirects: u64,
}
