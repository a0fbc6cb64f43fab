//! The relays of the cluster, with their states and drains.

use std::collections::BTreeMap;

use postroad_cluster::{
    failure_domain::FailureDomain,
    id::NodeId,
    relays::{
        drain::{Phase, Progress},
        view::RelayView,
    },
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelayState {
    /// It counts as capacity.
    Ready,
    /// No node has reached its address yet (RP-7).
    Pending,
    /// It is being taken out of service.
    Draining,
    /// Most of the nodes that measure it do not reach it (RP-18).
    Unreachable,
}

impl RelayState {
    /// The name that people read.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Pending => "pending",
            Self::Draining => "draining",
            Self::Unreachable => "unreachable",
        }
    }
}

#[doc(hidden)]
pub const fn relay_state(view: &RelayView, is_unreachable: bool) -> RelayState {
    if !view.ready {
        RelayState::Pending
    } else if is_unreachable {
        RelayState::Unreachable
    } else if view.draining {
        RelayState::Draining
    } else {
        RelayState::Ready
    }
}

/// The relays, with their totals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relays {
    /// How many are ready.
    pub ready: usize,
    /// How many are pending.
    pub pending: usize,
    /// How many drain.
    pub draining: usize,
    /// How many are unreachable.
    pub unreachable: usize,
    /// How many of the ready ones are independent of each other (RP-3).
    pub independent: usize,
    /// How many of the ready ones are off the control nodes.
    pub off_control: usize,
    /// How many of those are independent of each other (RP-61).
    pub off_control_independent: usize,
    /// Ready relays that are not independent of another: both names, and what they share or what is not configured.
    pub shared: Vec<SharedDomain>,
    /// Each of them.
    pub list: Vec<Relay>,
    /// The fleet's circuits, the busiest first, bounded; on control nodes.
    pub circuits: Vec<CircuitLoad>,
}

impl Relays {
    /// Independent relays that may be lost while one is left.
    #[must_use]
    pub fn can_lose(&self) -> u64 {
        self.independent.saturating_sub(1) as u64
    }
}

/// Two relays that may fail together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedDomain {
    /// One.
    pub one: String,
    pub other: String,
    /// What they share, or what is not confirmed.
    pub what: String,
}

/// One relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    pub id: NodeId,
    pub name: String,
    /// Where other nodes reach it.
    pub address: String,
    pub state: RelayState,
    /// Why it is ready or not, from the cluster's state; empty where that is not known.
    pub reason: String,
    /// Whether it runs on a control node.
    pub local: bool,
    pub domain: FailureDomain,
    /// Nodes that reach it, with the round-trip time in microseconds.
    pub reachable_from: BTreeMap<String, u64>,
    /// Nodes that do not, with the reason.
    pub unreachable_from: BTreeMap<String, String>,
    /// Whether it has reported to the leader lately; `None` where the leader was not reached.
    pub connected: Option<bool>,
    /// Circuits that it carries in the whole fleet, by the nodes' reports.
    pub circuits: Option<u64>,
    /// Flows on them.
    pub flows: Option<u64>,
    /// Revoked routes that it has not applied yet, and those for which it is stale; known on control nodes (RP-35).
    pub revocations: Option<PendingRevocations>,
    /// Its drain, while it is out of service; known on control nodes.
    pub drain: Option<DrainView>,
    /// Whether it refuses the cluster everything that touches its host, as far as is known (RP-47).
    #[serde(default)]
    pub protected: bool,
    /// From when `relay remove` takes it, if it is a remote relay that is offline (RP-49).
    #[serde(default)]
    pub removable_after: Option<WallTime>,
    /// What it can do besides carrying; `None` where its release is not known. The two releases of format level 1
    /// cannot be told apart, and only the second votes on leases.
    #[serde(default)]
    pub capabilities: Option<Vec<String>>,
}

impl Relay {
    /// A relay from the cluster's state, without reports of nodes.
    #[must_use]
    pub fn agreed(id: NodeId, view: &RelayView) -> Self {
        Self {
            id,
            name: view.name.to_string(),
            address: view.address.clone(),
            state: relay_state(view, false),
            reason: String::new(),
            local: view.local,
            domain: view.domain.clone(),
            reachable_from: BTreeMap::new(),
            unreachable_from: BTreeMap::new(),
            connected: None,
            circuits: None,
            flows: None,
            revocations: None,
            drain: None,
            protected: false,
            removable_after: None,
            capabilities: None,
        }
    }

    /// The state with what is left of a drain: `draining (3 flows left, moving)`.
    #[must_use]
    pub fn describe_state(&self) -> String {
        let progress = self.drain.as_ref().and_then(|drain| drain.progress.as_ref());
        match (self.state, progress) {
            (RelayState::Draining, Some(progress)) if progress.phase == Phase::Over => "drained".to_owned(),
            (RelayState::Draining, Some(progress)) => {
                let flows = if progress.flows == 1 { "flow" } else { "flows" };
                format!("draining ({} {flows} left, {})", progress.flows, progress.phase.as_str())
            }
            _ => self.state.as_str().to_owned(),
        }
    }
}

/// Revocations that a relay has not applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRevocations {
    /// For less than 90 s.
    pub pending: usize,
    /// For longer: nothing of these routes is admitted through it.
    pub stale: usize,
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainView {
    /// When it began.
    pub since: WallTime,
    /// When the relay disconnects what is left.
    pub ends: WallTime,
    /// Circuits and flows that are left, and the phase; `None` where the leader was not reached.
    pub progress: Option<Progress>,
    /// Nodes that have not reported yet what they have there.
    pub unheard: Vec<String>,
}

/// A circuit of the fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitLoad {
    /// The nodes at its ends.
    pub between: [String; 2],
    /// Its number, as text since it takes all 64 bits.
    pub circuit: String,
    /// The relay that carries it.
    pub relay: Option<String>,
    /// Flows on it.
    pub flows: u64,
}
