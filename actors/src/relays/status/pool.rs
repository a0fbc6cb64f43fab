//! The relays: ready or not, independent of each other or not, and which nodes reach them.

use std::collections::BTreeMap;

use postroad_cluster::{
    failure_domain::{self, FailureDomain},
    id::NodeId,
    relays::{
        drain::{self, Drain, Phase, Progress},
        revocation::Revocations,
        view::RelayView,
    },
    report::CircuitReport,
};
use postroad_core::{level::Level, time::WallTime};
use serde::{Deserialize, Serialize};

use super::reach;
use crate::{addresses, component::StatusInput, relays::RelaysContext};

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

/// A relay with this capability votes on the leases of workloads. The name is kept stable (RP-62).
const FAILOVER_CAPABILITY: &str = "availability_lease_v2";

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

impl Relays {
    /// Independent relays that may be lost while one is left.
    #[must_use]
    pub fn can_lose(&self) -> u64 {
        self.independent.saturating_sub(1) as u64
    }
}

/// The maximum of circuits that are listed: more than a person reads.
const CIRCUITS_SHOWN: usize = 1_000;

const fn relay_state(view: &RelayView, is_unreachable: bool) -> RelayState {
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

pub(super) fn relays(context: &RelaysContext, input: &StatusInput<'_>) -> Relays {
    let state = input.agreed.as_ref();
    let known = match state {
        Some(state) => state.relays(),
        None => context.node.snapshot().map(|accepted| accepted.content.relays.clone()).unwrap_or_default(),
    };
    let measured = known.keys().copied().collect();
    let unreachable = reach::unreachable(&measured, &input.reports, |relay| input.is_silent(relay));
    let list = known.into_iter().map(|(id, relay)| {
        let mut reachable_from = BTreeMap::new();
        let mut unreachable_from = BTreeMap::new();
        // A relay's own report says nothing of the path to it.
        for (from, report) in input.reports.iter().filter(|(from, _)| **from != id) {
            match report.relays.get(&id) {
                Some(Ok(round_trip_us)) => drop(reachable_from.insert(input.name(*from), *round_trip_us)),
                Some(Err(reason)) => drop(unreachable_from.insert(input.name(*from), reason.clone())),
                None => {}
            }
        }
        let record = state.and_then(|state| state.nodes.get(&id));
        // A node that does not know the reports of others counts what it reaches itself.
        let is_dialled = || addresses::session(&context.node.registry, id).is_some();
        let missed_here = state.is_none() && context.session(id).is_none() && is_dialled();
        let release = if id == input.me { Some(&context.node.settings.release) } else { input.releases.get(&id) };
        Relay {
            state: relay_state(&relay, missed_here || unreachable.contains(&id)),
            reason: record.map(|record| record.ready_reason.clone()).unwrap_or_default(),
            reachable_from,
            unreachable_from,
            connected: input.present.as_ref().map(|present| present.contains(&id)),
            circuits: input.present.as_ref().map(|_| drain::relay_load(id, &input.reports).0),
            flows: input.present.as_ref().map(|_| drain::relay_load(id, &input.reports).1),
            revocations: state.and_then(|state| outstanding(input, id, &state.revocations)),
            drain: record.and_then(|record| record.drain).map(|drain| drain_view(input, id, &drain)),
            protected: input.reports.get(&id).is_some_and(|report| report.is_protected)
                || id == input.me && context.node.settings.is_protected,
            removable_after: state
                .filter(|_| input.is_silent(id))
                .and_then(|state| state.removable_after(id, input.heard.get(&id).copied(), input.now)),
            capabilities: release
                .filter(|release| release.level > Level::FIRST)
                .map(|_| vec![FAILOVER_CAPABILITY.to_owned()]),
            ..Relay::agreed(id, &relay)
        }
    });
    Relays { circuits: circuits(input), ..summed(list.collect()) }
}

/// Revocations that a relay has not applied, by its own reports to the leader and to nodes with a session.
fn outstanding(input: &StatusInput<'_>, relay: NodeId, revocations: &Revocations) -> Option<PendingRevocations> {
    input.present.as_ref()?;
    let applied = input.applied.get(&relay).copied().unwrap_or_default();
    let (pending, stale) = revocations.outstanding(applied, input.now);
    Some(PendingRevocations { pending, stale })
}

fn drain_view(input: &StatusInput<'_>, relay: NodeId, drain: &Drain) -> DrainView {
    let progress =
        input.present.as_ref().map(|present| drain::progress(drain, relay, &input.reports, present, input.now));
    let unheard = progress.iter().flat_map(|progress| &progress.unreported).map(|node| input.name(*node)).collect();
    DrainView { since: drain.since, ends: drain.ends, unheard, progress }
}

/// The fleet's circuits by the reports of the nodes that dial them, the busiest first.
fn circuits(input: &StatusInput<'_>) -> Vec<CircuitLoad> {
    let all = input.reports.iter().flat_map(|(from, report)| report.circuits.iter().map(|circuit| (*from, circuit)));
    let mut all: Vec<_> = all.filter(|(from, circuit)| *from < circuit.peer).collect();
    all.sort_by_key(|(from, circuit)| (std::cmp::Reverse(circuit.flows), *from, circuit.peer));
    let carried = |(from, circuit): (NodeId, &CircuitReport)| CircuitLoad {
        between: [input.name(from), input.name(circuit.peer)],
        circuit: circuit.circuit.0.to_string(),
        relay: circuit.relay.map(|relay| input.name(relay)),
        flows: circuit.flows,
    };
    all.into_iter().take(CIRCUITS_SHOWN).map(carried).collect()
}

fn summed(list: Vec<Relay>) -> Relays {
    let count = |state| list.iter().filter(|relay| relay.state == state).count();
    let ready: Vec<&Relay> = list.iter().filter(|relay| relay.state == RelayState::Ready).collect();
    let off: Vec<&Relay> = ready.iter().copied().filter(|relay| !relay.local).collect();
    let independent = |relays: &[&Relay]| failure_domain::independent_count(relays.iter().map(|relay| &relay.domain));
    let mut shared = Vec::new();
    for (at, one) in ready.iter().enumerate() {
        for other in &ready[at + 1..] {
            let between = one.domain.independence(&other.domain);
            if !between.is_independent() {
                let (one, other) = (one.name.clone(), other.name.clone());
                shared.push(SharedDomain { one, other, what: between.to_string() });
            }
        }
    }
    Relays {
        ready: ready.len(),
        pending: count(RelayState::Pending),
        draining: count(RelayState::Draining),
        unreachable: count(RelayState::Unreachable),
        independent: independent(&ready),
        off_control: off.len(),
        off_control_independent: independent(&off),
        shared,
        list,
        circuits: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn relay(name: &str, state: RelayState, local: bool, place: &str) -> Relay {
        let part = |kind: &str| (!place.is_empty()).then(|| format!("{kind}-{place}").parse().unwrap());
        let domain = FailureDomain { host: part("h"), power: part("p"), network: part("n"), zone: None };
        let (name, address) = (name.parse().unwrap(), "r:9443".to_owned());
        let agreed = RelayView { name, address, domain, local, ready: true, draining: false };
        Relay { state, ..Relay::agreed(NodeId(1), &agreed) }
    }

    // RP-40
    #[test]
    fn a_draining_relay_shows_what_is_left() {
        let describe = |phase, flows| {
            let progress = Some(Progress { phase, circuits: 1, flows, unreported: BTreeSet::new() });
            let drain = DrainView { since: WallTime(1), ends: WallTime(2), progress, unheard: Vec::new() };
            Relay { drain: Some(drain), ..relay("fra", RelayState::Draining, false, "a") }.describe_state()
        };
        assert_eq!(describe(Phase::Moving, 3), "draining (3 flows left, moving)");
        assert_eq!(describe(Phase::Disconnecting, 1), "draining (1 flow left, disconnecting)");
        assert_eq!(describe(Phase::Over, 0), "drained");
        assert_eq!(relay("fra", RelayState::Draining, false, "a").describe_state(), "draining");
    }

    // RP-3, RP-59, RP-61: independence is counted from domains; what is not configured is not counted.
    #[test]
    fn independence_is_counted_and_what_is_shared_is_named() {
        let ready = RelayState::Ready;
        let relays = summed(vec![
            relay("ams", ready, true, "a"),
            relay("fra", ready, false, "b"),
            relay("par", ready, false, "b"),
            relay("nyc", RelayState::Draining, false, "c"),
        ]);
        assert_eq!((relays.ready, relays.draining, relays.independent), (3, 1, 2));
        assert_eq!((relays.off_control, relays.off_control_independent, relays.can_lose()), (2, 1, 1));
        assert_eq!(relays.shared.len(), 1);
        assert_eq!(relays.shared[0].what, "share host h-b, power p-b, network n-b");
        let unconfigured = summed(vec![relay("ams", ready, true, ""), relay("fra", ready, false, "")]);
        assert_eq!((unconfigured.independent, unconfigured.can_lose()), (0, 0));
        assert!(unconfigured.shared[0].what.starts_with("unconfirmed"));
    }

    #[test]
    fn a_relay_counts_as_capacity_while_it_is_ready_and_reached() {
        let view = |ready, draining| RelayView {
            name: "fra".parse().unwrap(),
            address: "fra:9443".into(),
            domain: FailureDomain::default(),
            local: false,
            ready,
            draining,
        };
        assert_eq!(relay_state(&view(true, false), false), RelayState::Ready);
        assert_eq!(relay_state(&view(true, true), false), RelayState::Draining);
        assert_eq!(relay_state(&view(true, true), true), RelayState::Unreachable);
        assert_eq!(relay_state(&view(false, false), true), RelayState::Pending);
    }
}
