//! One node's report on its ends of links. Empty fields are omitted, so that 4,000 links fit in one response.

use std::{collections::BTreeMap, time::Duration};

use postroad_actors::{relays::flow::LinkTraffic, status::Status};
use postroad_cluster::{
    id::{LinkId, NodeId},
    limits::REASON_BYTES_MAX,
    printable::shortened,
    relays::target_health::TargetFailure,
};
use postroad_core::{collect::StableSort, time::MonotonicTime};
use postroad_host::output::format::{microseconds, plural};
use serde::{Deserialize, Serialize};

/// The minimum interval for measuring a rate. More frequent requests get the previous rate.
const RATE_OVER_MIN: Duration = Duration::from_secs(1);

/// An average over a longer interval does not reflect the current rate.
const RATE_OVER_MAX: Duration = Duration::from_secs(15);

/// The maximum number of relays that a node may list per link or peer. It exceeds the maximum spread.
const RELAYS_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// Whether the rates are valid. The first request only starts the measurement.
    pub has_rates: bool,
    /// The node's ends of links, sorted by link ID.
    pub ends: Vec<End>,
    /// The peers with a working circuit, sorted by node ID.
    pub paths: Vec<Path>,
}

/// A node's end of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub id: LinkId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub connections: u64,
    /// Bytes per second sent to the other end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sends: u64,
    /// Bytes per second received from the other end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub receives: u64,
    /// The relays that carry its open connections.
    #[serde(default, skip_serializing_if = "is_default")]
    pub relays: Vec<String>,
    /// Why the consumer cannot listen, or why the target's node cannot connect to the target.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: Option<String>,
    /// Whether this is the target's end, and no relay has registered it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_unregistered: bool,
}

/// The circuits to one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    pub peer: NodeId,
    /// The relays that carry them. The first one has the most flows.
    pub relays: Vec<String>,
    /// The last round trip to the peer over the first relay, in microseconds.
    pub round_trip_us: Option<u64>,
    /// How many other relays could take its circuit over.
    pub spare_relays: u64,
}

impl Path {
    /// Describes a working path in one sentence.
    pub(super) fn describe(&self) -> String {
        let round_trip = self.round_trip_us.zip(self.relays.first());
        let round_trip = round_trip.map_or_default(|(us, relay)| format!("{} over {relay}; ", microseconds(us)));
        match self.spare_relays {
            0 => format!("{round_trip}no other relay can take over"),
            spare => format!("{round_trip}{} can take over", plural(spare, "other relay")),
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl LinkReport {
    /// Builds the report from a node's status.
    pub fn new(
        status: &Status,
        failing_targets: &BTreeMap<LinkId, TargetFailure>,
        rates: Option<&BTreeMap<LinkId, LinkTraffic>>,
    ) -> Self {
        let ends = status.links.iter().filter(|link| !link.id.leads_to_replica()).map(|link| {
            let rate = rates.and_then(|rates| rates.get(&link.id)).copied().unwrap_or_default();
            End {
                id: link.id,
                connections: link.flows,
                sends: rate.sent_bytes,
                receives: rate.received_bytes,
                relays: link.flows_by_relay.keys().filter(|relay| !relay.is_empty()).cloned().collect(),
                failure: link.failure.clone().or_else(|| Some(failing_targets.get(&link.id)?.reason.clone())),
                is_unregistered: link.target_address.is_some() && link.registered_at.is_empty(),
            }
        });
        let mut circuits: Vec<_> =
            status.circuits.iter().filter(|circuit| circuit.connected && !circuit.stranded).collect();
        circuits.stable_sort_by_key(|circuit| (std::cmp::Reverse(circuit.flows), circuit.circuit));
        let mut paths = BTreeMap::<NodeId, Path>::new();
        for circuit in circuits {
            let Some(relay) = &circuit.relay_name else { continue };
            let own = circuit.channels.iter().find(|channel| Some(channel.relay) == circuit.relay);
            let spares =
                circuit.channels.iter().filter(|channel| channel.candidate && Some(channel.relay) != circuit.relay);
            let first = || Path {
                peer: circuit.peer,
                relays: Vec::new(),
                round_trip_us: own.and_then(|channel| channel.round_trip_us),
                spare_relays: spares.count() as u64,
            };
            paths.entry(circuit.peer).or_insert_with(first).relays.push(relay.clone());
        }
        Self { has_rates: rates.is_some(), ends: ends.collect(), paths: paths.into_values().collect() }.checked()
    }

    /// Sorts the report and truncates its strings. The node may be compromised, and pages display its text.
    #[must_use]
    pub fn checked(mut self) -> Self {
        self.ends.stable_sort_by_key(|end| end.id);
        self.paths.stable_sort_by_key(|path| path.peer);
        let end_parts = self.ends.iter_mut().map(|end| (&mut end.relays, end.failure.as_mut()));
        let path_parts = self.paths.iter_mut().map(|path| (&mut path.relays, None));
        for (relays, reason) in end_parts.chain(path_parts) {
            relays.truncate(RELAYS_MAX);
            for text in relays.iter_mut().chain(reason) {
                *text = shortened(text, REASON_BYTES_MAX);
            }
        }
        self
    }

    pub(super) fn end(&self, link: LinkId) -> Option<&End> {
        self.ends.get(self.ends.binary_search_by_key(&link, |end| end.id).ok()?)
    }

    pub(super) fn path(&self, peer: NodeId) -> Option<&Path> {
        self.paths.get(self.paths.binary_search_by_key(&peer, |path| path.peer).ok()?)
    }
}

/// Converts the byte counters of a node's links into bytes per second.
#[derive(Debug, Default)]
pub struct RateMeter {
    last: Option<(MonotonicTime, BTreeMap<LinkId, LinkTraffic>)>,
    rates: Option<BTreeMap<LinkId, LinkTraffic>>,
}

impl RateMeter {
    /// The rates since the last reading, or `None` if there was no recent reading.
    pub fn read(
        &mut self,
        now: MonotonicTime,
        counters: impl FnOnce() -> BTreeMap<LinkId, LinkTraffic>,
    ) -> Option<&BTreeMap<LinkId, LinkTraffic>> {
        if self.last.as_ref().is_none_or(|(at, _)| now.duration_since(*at) >= RATE_OVER_MIN) {
            let counters = counters();
            let recent = self.last.take().filter(|(at, _)| now.duration_since(*at) <= RATE_OVER_MAX);
            self.rates = recent.map(|(at, before)| {
                let ms = now.duration_since(at).as_millis() as u64;
                let rate = |after: u64, before: u64| after.saturating_sub(before).saturating_mul(1_000) / ms;
                let link_rates = |(link, after): (&LinkId, &LinkTraffic)| {
                    let before = before.get(link).copied().unwrap_or_default();
                    let sent_bytes = rate(after.sent_bytes, before.sent_bytes);
                    (
                        *link,
                        LinkTraffic { sent_bytes, received_bytes: rate(after.received_bytes, before.received_bytes) },
                    )
                };
                counters.iter().map(link_rates).collect()
            });
            self.last = Some((now, counters));
        }
        self.rates.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_two_recent_readings() {
        let mut meter = RateMeter::default();
        let mut read = |ms: u64, sent_bytes: u64| {
            let now = MonotonicTime::ZERO.saturating_add(Duration::from_millis(ms));
            let counters = || BTreeMap::from([(LinkId(1), LinkTraffic { sent_bytes, received_bytes: 0 })]);
            meter.read(now, counters).map(|rates| rates[&LinkId(1)].sent_bytes)
        };
        assert_eq!(read(0, 500), None);
        assert_eq!(read(2_000, 4_500), Some(2_000));
        assert_eq!(read(2_001, 9_000), Some(2_000), "a millisecond is too short to measure");
        assert_eq!(read(4_000, 100), Some(0), "the counter was reset to zero");
        assert_eq!(read(60_000, 1 << 30), None, "a one-minute average is not the current rate");
    }
}
