//! The reports that each node sends to the leader. They are soft state, and the newest report wins.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    codec::{self, Since, part},
    level::Level,
};
use serde::{Deserialize, Serialize};

use crate::{
    capabilities::capabilities,
    capability::Capability,
    disks::DiskUsage,
    id::{CircuitId, LinkId, NodeId, Version},
    limits::{REPORT_BYTES_MAX, REPORT_CIRCUITS_MAX},
    refusal::{Refusal, code},
    relays::{
        drain::{LoadReport, RelayLoad},
        target_health::TargetFailure,
    },
    shared::Shared,
};

macro_rules! fleet_report {
    ($first:ident: $first_module:ident::$first_name:ident, $($field:ident: $module:ident::$name:ident,)*) => {
        /// A node's report about itself and its relays.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct FleetReport {
            /// Each relay that it tried: the round-trip time in microseconds, or why it was not reached.
            pub relays: BTreeMap<NodeId, Result<u64, String>>,
            /// The relays that it reaches over TCP because UDP gets no response.
            #[serde(default, with = "Since::<3>")]
            pub relays_over_tcp: BTreeSet<NodeId>,
            /// On a relay: the nodes that recently lost their session, with the time since in milliseconds.
            #[doc(hidden)]
            #[serde(default, with = "Since::<3>")]
            pub lost_sessions: BTreeMap<NodeId, u64>,
            /// The version of its active snapshot.
            pub snapshot: Version,
            /// The views in that snapshot that it cannot read.
            #[serde(default, with = "Since::<2>")]
            pub unreadable: Vec<String>,
            /// Why its database cannot be written.
            #[serde(default, with = "Since::<2>")]
            pub store_failure: Option<String>,
            /// The disks that it depends on, at most [`crate::limits::DISKS_MAX`].
            #[doc(hidden)]
            #[serde(default, with = "Since::<5>")]
            pub disks: Vec<DiskUsage>,
            /// Open flows.
            pub flows: u64,
            /// The traffic that each relay carries for it.
            pub loads: BTreeMap<NodeId, RelayLoad>,
            /// Its individual circuits, at most [`crate::limits::REPORT_CIRCUITS_MAX`].
            pub circuits: Vec<CircuitReport>,
            /// Where its circuits lose full-size packets.
            #[doc(hidden)]
            #[serde(default, with = "Since::<5>")]
            pub narrow_paths: NarrowPaths,
            /// The links whose target it cannot reach, at most [`crate::limits::REPORT_TARGETS_MAX`].
            #[serde(default, with = "Since::<2>")]
            pub failing_targets: BTreeMap<LinkId, TargetFailure>,
            /// The links for which it cannot listen, at most [`crate::limits::REPORT_TARGETS_MAX`].
            #[serde(default, with = "Since::<2>")]
            pub failing_listeners: BTreeMap<LinkId, ListenFailure>,
            /// The relays to which it failed to move flows, each with one of the affected peers (RP-17).
            #[serde(default, with = "Since::<2>")]
            pub failed_moves: BTreeMap<NodeId, NodeId>,
            /// Whether it is protected, and so rejects every cluster request that would touch its host (RP-47).
            #[serde(default, with = "Since::<2>")]
            pub is_protected: bool,
            /// The snapshot version that each relay with a session reports to have applied.
            pub applied: BTreeMap<NodeId, Version>,
            #[doc = concat!("The report of the capability `", stringify!($first_module), "`.")]
            pub $first: <crate::$first_module::$first_name as Capability>::Report,
            /// How many seconds the host's clock is ahead of the leader's time (negative if behind). 0 if the offset is
            /// below [`crate::limits::CLOCK_OFF_MIN`].
            #[serde(default)]
            pub clock_ahead_seconds: i64,
            $(#[doc = concat!("The report of the capability `", stringify!($module), "`.")]
            #[serde(default, with = "part")]
            pub $field: <crate::$module::$name as Capability>::Report,)*
        }
    };
}

capabilities!(fleet_report);

impl FleetReport {
    /// Checks that the report is small enough for the leader to keep.
    ///
    /// # Errors
    /// Returns `TOO_MANY` if it is larger than any legitimate report. The combined reports of all nodes might then not
    /// fit in a message.
    pub fn check_size(&self) -> Result<(), Refusal> {
        let bytes = codec::encode_at(Level::NEWEST, self).len();
        if bytes <= REPORT_BYTES_MAX {
            return Ok(());
        }
        let found = format!("the report is {bytes} bytes, which exceeds the limit of {REPORT_BYTES_MAX}");
        Err(Refusal::new(code::TOO_MANY, found, "Check that this node and the control nodes run the same release"))
    }
}

impl LoadReport for FleetReport {
    fn snapshot(&self) -> Version {
        self.snapshot
    }

    fn load(&self, relay: NodeId) -> RelayLoad {
        self.loads.get(&relay).copied().unwrap_or_default()
    }
}

impl LoadReport for Shared<FleetReport> {
    fn snapshot(&self) -> Version {
        self.snapshot
    }

    fn load(&self, relay: NodeId) -> RelayLoad {
        FleetReport::load(self, relay)
    }
}

/// A link's listener that a consumer could not open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenFailure {
    /// The consumer's listen address, as configured in the link.
    pub address: String,
    /// Why the last attempt failed.
    pub reason: String,
}

/// The paths of a node's circuits that carry only small packets, because their MTU is too low.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NarrowPaths {
    /// The relays on those paths.
    pub relays: BTreeSet<NodeId>,
    /// The peers to which a circuit has no other path, at most [`crate::limits::REPORT_CIRCUITS_MAX`].
    pub blocked_peers: BTreeSet<NodeId>,
}

impl NarrowPaths {
    /// Adds a circuit to `peer`, given each relay that could carry it and whether that relay drops full-size packets.
    pub fn add_circuit(&mut self, peer: NodeId, candidates: impl Iterator<Item = (NodeId, bool)>) {
        let mut has_narrow_path = false;
        let mut has_working_path = false;
        for (relay, is_narrow) in candidates {
            if is_narrow {
                self.relays.insert(relay);
                has_narrow_path = true;
            } else {
                has_working_path = true;
            }
        }
        if has_narrow_path && !has_working_path && self.blocked_peers.len() < REPORT_CIRCUITS_MAX {
            self.blocked_peers.insert(peer);
        }
    }
}

/// A circuit as the node at one end reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitReport {
    /// The node at the other end.
    pub peer: NodeId,
    pub circuit: CircuitId,
    /// The relay that carries the circuit. `None` while that relay is unresponsive and there is no alternative.
    pub relay: Option<NodeId>,
    /// Open flows on it.
    pub flows: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SESSIONS_MAX;

    #[test]
    fn accepts_a_full_report_and_rejects_an_oversized_report() {
        let last = NodeId(u64::MAX);
        let circuit = CircuitReport { peer: last, circuit: CircuitId(u64::MAX), relay: Some(last), flows: u64::MAX };
        let reason = |length: usize| Err("x".repeat(length));
        let relays = (0..SESSIONS_MAX as u64).map(|relay| (NodeId(relay), reason(250))).collect();
        let circuits = vec![circuit; REPORT_CIRCUITS_MAX];
        let mut report = FleetReport { relays, circuits, ..FleetReport::default() };
        assert_eq!(report.check_size(), Ok(()));
        report.relays.insert(last, reason(REPORT_BYTES_MAX));
        assert_eq!(report.check_size().unwrap_err().code, code::TOO_MANY);
    }
}
