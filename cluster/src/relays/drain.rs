//! Tracks the progress of a drain, which takes a relay out of service while its traffic moves to other relays.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};
use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Version},
    limits::DRAIN_TIMEOUT,
};

/// A drain as recorded in the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The version of the log entry that started the drain. Nodes with a snapshot at this version or later know about
    /// it.
    pub version: Version,
    /// When the drain started.
    pub since: WallTime,
    /// The deadline, at which the relay disconnects any remaining connections.
    pub ends: WallTime,
    /// Whether the audit log has an entry for the connections cut at the deadline. The leader at that time writes one
    /// per drain.
    pub audited: bool,
}

impl Drain {
    /// Creates a drain that starts at this log entry. Connections that cannot move may continue for [`DRAIN_TIMEOUT`]
    /// (RP-40).
    #[must_use]
    pub const fn new(version: Version, since: WallTime) -> Self {
        Self { version, since, ends: since.after(DRAIN_TIMEOUT), audited: false }
    }
}

/// A relay's drain status, with the state version that it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainNotice {
    pub version: Version,
    /// Whether the relay is draining.
    pub draining: bool,
}

/// Whether a relay is draining, according to the node's own snapshot and the relay's notice on the session. The newer
/// source wins, because either node may be cut off from the control nodes.
#[must_use]
pub fn is_draining(agreed: Option<DrainNotice>, notice: Option<DrainNotice>) -> bool {
    match (agreed, notice) {
        (Some(agreed), Some(notice)) if notice.version > agreed.version => notice.draining,
        (Some(agreed), _) => agreed.draining,
        (None, notice) => notice.is_some_and(|notice| notice.draining),
    }
}

/// The phase of a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The relay is not connected to the control nodes. It starts draining as soon as it connects (RP-41).
    Pending,
    /// Flows are moving to other relays.
    Moving,
    /// No flows remain.
    Over,
    /// The deadline has passed, and the relay is disconnecting the remaining flows.
    Disconnecting,
}

impl Phase {
    /// Returns a human-readable name for the phase.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "waits for the relay",
            Self::Moving => "moving",
            Self::Over => "drained",
            Self::Disconnecting => "disconnecting",
        }
    }
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub phase: Phase,
    /// Circuits that the relay still carries.
    pub circuits: u64,
    /// The number of flows on those circuits.
    pub flows: u64,
    /// Nodes that have not reported their load on the relay since the drain started.
    pub unreported: BTreeSet<NodeId>,
}

/// The load that one node puts on a relay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayLoad {
    pub circuits: u64,
    /// The flows on those circuits, plus flows with a lane through the relay unless it is draining.
    pub flows: u64,
}

/// The parts of a node's report that a drain needs.
pub trait LoadReport {
    /// The version of the node's active snapshot.
    fn snapshot(&self) -> Version;

    /// Returns the node's load on the relay.
    fn load(&self, relay: NodeId) -> RelayLoad;
}

/// Returns the relay's circuits and flows according to the nodes' reports. Both ends report each one, so the sums are
/// halved.
#[must_use]
pub fn relay_load<R: LoadReport>(relay: NodeId, reports: &BTreeMap<NodeId, R>) -> (u64, u64) {
    sum_reports(relay, reports.values())
}

fn sum_reports<'a, R: LoadReport + 'a>(relay: NodeId, reports: impl Iterator<Item = &'a R>) -> (u64, u64) {
    let loads = reports.map(|report| report.load(relay));
    // A compromised node may report any number.
    let (circuits, flows) = loads.fold((0_u64, 0_u64), |(circuits, flows), load| {
        (circuits.saturating_add(load.circuits), flows.saturating_add(load.flows))
    });
    (circuits.div_ceil(2), flows.div_ceil(2))
}

/// Computes a drain's progress from the reports of the `present` nodes. Other nodes are ignored.
#[must_use]
pub fn progress<R: LoadReport>(
    drain: &Drain,
    relay: NodeId,
    reports: &BTreeMap<NodeId, R>,
    present: &BTreeSet<NodeId>,
    now: WallTime,
) -> Progress {
    let there: BTreeMap<NodeId, &R> =
        reports.iter().filter(|(node, _)| present.contains(node)).map(|(node, report)| (*node, report)).collect_map();
    let unreported: BTreeSet<NodeId> =
        there.iter().filter(|(_, report)| report.snapshot() < drain.version).map(|(node, _)| *node).collect_set();
    let (circuits, flows) = sum_reports(relay, there.values().copied());
    let phase = if !there.contains_key(&relay) || unreported.contains(&relay) {
        Phase::Pending
    } else if flows == 0 && unreported.is_empty() {
        Phase::Over
    } else if drain.ends <= now {
        Phase::Disconnecting
    } else {
        Phase::Moving
    };
    Progress { phase, circuits, flows, unreported }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn notice(version: u64, draining: bool) -> DrainNotice {
        DrainNotice { version: Version(version), draining }
    }

    // The relay's notice races with the snapshot, and the newer one wins.
    #[test]
    fn newer_drain_notice_wins() {
        for (agreed, notice, is) in [
            (None, None, false),
            (Some(notice(7, true)), None, true),
            (None, Some(notice(7, true)), true),
            (Some(notice(7, false)), Some(notice(8, true)), true),
            (Some(notice(8, true)), Some(notice(7, false)), true),
            (Some(notice(9, false)), Some(notice(8, true)), false),
            (Some(notice(8, true)), Some(notice(9, false)), false),
            (Some(notice(8, true)), Some(notice(8, true)), true),
        ] {
            assert_eq!(is_draining(agreed, notice), is, "{agreed:?} {notice:?}");
        }
    }

    /// A report with a snapshot version and the load on relay 9.
    struct FakeReport(Version, RelayLoad);

    impl LoadReport for FakeReport {
        fn snapshot(&self) -> Version {
            self.0
        }

        fn load(&self, relay: NodeId) -> RelayLoad {
            if relay == NodeId(9) { self.1 } else { RelayLoad::default() }
        }
    }

    fn reports(list: &[(u64, u64, u64)]) -> BTreeMap<NodeId, FakeReport> {
        let report = |&(node, version, flows): &(u64, u64, u64)| {
            (NodeId(node), FakeReport(Version(version), RelayLoad { circuits: u64::from(flows > 0), flows }))
        };
        list.iter().map(report).collect()
    }

    #[test]
    fn drain_completes_when_all_online_nodes_report_no_flows() {
        let drain = Drain::new(Version(20), WallTime(1_000));
        assert_eq!(drain.ends, WallTime(601_000));
        let at = |list: &[(u64, u64, u64)], present: &[u64], now: u64| {
            let present = present.iter().map(|node| NodeId(*node)).collect();
            progress(&drain, NodeId(9), &reports(list), &present, WallTime(now))
        };
        let empty = at(&[(1, 20, 0), (2, 21, 0), (9, 20, 0)], &[1, 2, 9], 1_500);
        assert_eq!((empty.phase, empty.flows, empty.circuits), (Phase::Over, 0, 0));
        let unheard = at(&[(1, 19, 0), (2, 21, 0), (9, 20, 0)], &[1, 2, 9], 1_500);
        assert_eq!((unheard.phase, unheard.unreported), (Phase::Moving, BTreeSet::from([NodeId(1)])));
        let moving = at(&[(1, 20, 4), (2, 21, 4), (9, 20, 0)], &[1, 2, 9], 1_500);
        assert_eq!((moving.phase, moving.flows, moving.circuits), (Phase::Moving, 4, 1));
        let lying = at(&[(1, 20, 4), (2, 21, u64::MAX - 3), (9, 20, 0)], &[1, 2, 9], 1_500);
        assert_eq!(lying.phase, Phase::Moving, "the sum must not overflow to zero");
        let late = at(&[(1, 20, 4), (2, 21, 4), (9, 20, 0)], &[1, 2, 9], 601_000);
        assert_eq!(late.phase, Phase::Disconnecting);
        let gone = at(&[(1, 20, 4), (2, 21, 0), (9, 20, 0)], &[2, 9], 1_500);
        assert_eq!(gone.phase, Phase::Over, "offline nodes must not block the drain");
        for list in [&[(1, 20, 0)][..], &[(1, 20, 0), (9, 19, 0)]] {
            assert_eq!(at(list, &[1, 9], 1_500).phase, Phase::Pending, "the relay has not seen the drain yet");
        }
    }
}
