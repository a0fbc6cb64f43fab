//! The status of the cluster's relays, including the progress of drains.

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
    /// Most of the nodes that measure it cannot reach it (RP-18).
    Unreachable,
}

impl RelayState {
    /// Returns the display name.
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

/// All relays, with totals by state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relays {
    /// The number of ready relays.
    pub ready: usize,
    /// The number of pending relays.
    pub pending: usize,
    /// The number of draining relays.
    pub draining: usize,
    /// The number of unreachable relays.
    pub unreachable: usize,
    /// The number of ready relays that are independent of each other (RP-3).
    pub independent: usize,
    /// The number of ready relays that are not on control nodes.
    pub off_control: usize,
    /// The number of those relays that are independent of each other (RP-61).
    pub off_control_independent: usize,
    /// Pairs of ready relays that are not independent, with the failure domain that they share or that is not
    /// configured.
    pub shared: Vec<SharedDomain>,
    /// The individual relays.
    pub list: Vec<Relay>,
    /// A size-limited list of the cluster's circuits, busiest first. Only set on control nodes.
    pub circuits: Vec<CircuitLoad>,
    /// A size-limited list of the nodes whose loss would stop a link. Only set on control nodes.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub link_risks: Vec<LinkRisk>,
}

/// A node whose loss would stop some links.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRisk {
    pub node: String,
    /// Whether the node is their target. Otherwise, it is the only relay that both of their ends reach.
    pub is_target: bool,
    /// The name of one of these links.
    pub link: String,
    /// The number of these links.
    pub links: usize,
}

impl Relays {
    /// Returns how many independent relays can fail while still leaving one.
    #[must_use]
    pub fn can_lose(&self) -> u64 {
        self.independent.saturating_sub(1) as u64
    }
}

/// Two relays that may fail together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedDomain {
    /// The name of the first relay.
    pub one: String,
    pub other: String,
    /// The failure domain that they share, or that is not confirmed to differ.
    pub what: String,
}

/// The status of one relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    pub id: NodeId,
    pub name: String,
    /// The address at which other nodes reach it.
    pub address: String,
    pub state: RelayState,
    /// Why it is or is not ready, according to the cluster state. Empty if unknown.
    pub reason: String,
    /// Whether it runs on a control node.
    pub local: bool,
    pub domain: FailureDomain,
    /// Nodes that can reach it, with the round-trip time in microseconds.
    pub reachable_from: BTreeMap<String, u64>,
    /// Nodes that cannot reach it, with the reason.
    pub unreachable_from: BTreeMap<String, String>,
    /// Whether it has reported to the leader recently. `None` if the leader was unreachable.
    pub connected: Option<bool>,
    /// The number of circuits that it carries across the cluster, according to the nodes' reports.
    pub circuits: Option<u64>,
    /// The number of flows on those circuits.
    pub flows: Option<u64>,
    /// The route revocations that it has not applied yet, both pending and stale. Only known on control nodes (RP-35).
    pub revocations: Option<PendingRevocations>,
    /// Its drain, while it is out of service. Only known on control nodes.
    pub drain: Option<DrainView>,
    /// Whether it is known to reject all requests from the cluster that affect its host (RP-47).
    #[serde(default)]
    pub protected: bool,
    /// The earliest time at which `relay remove` accepts it, if it is a remote relay that is offline (RP-49).
    #[serde(default)]
    pub removable_after: Option<WallTime>,
    /// Its capabilities other than forwarding. `None` if its release is unknown. The two releases at format level 1 are
    /// indistinguishable, and only the second one votes on leases.
    #[serde(default)]
    pub capabilities: Option<Vec<String>>,
}

impl Relay {
    /// Builds the status from the cluster state alone, without reports from nodes.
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

    /// Describes the state, including the progress of a drain: `draining (3 flows left, moving)`.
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
    /// Revocations that have been outstanding for less than 90 s.
    pub pending: usize,
    /// Revocations that have been outstanding for longer. Nothing on these routes is admitted through the relay.
    pub stale: usize,
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainView {
    /// When the drain started.
    pub since: WallTime,
    /// When the relay disconnects whatever remains.
    pub ends: WallTime,
    /// The remaining circuits and flows, and the phase. `None` if the leader was unreachable.
    pub progress: Option<Progress>,
    /// Nodes that have not yet reported their use of the relay.
    pub unheard: Vec<String>,
}

/// A circuit anywhere in the cluster, with its load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CircuitLoad {
    /// The nodes at its ends.
    pub between: [String; 2],
    /// The circuit number. It is a string because it uses all 64 bits.
    pub circuit: String,
    /// The relay that carries it.
    pub relay: Option<String>,
    /// The number of flows on it.
    pub flows: u64,
}
