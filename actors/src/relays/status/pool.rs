//! Builds the `status` section for the relay pool: readiness, failure domain independence, and reachability.

use std::collections::BTreeMap;

use postroad_api::status::relays::relay_state;
pub use postroad_api::status::relays::{
    CircuitLoad, DrainView, PendingRevocations, Relay, RelayState, Relays, SharedDomain,
};
use postroad_cluster::{
    failure_domain,
    id::NodeId,
    relays::{
        drain::{self, Drain},
        reach,
        revocation::Revocations,
    },
    report::CircuitReport,
};
use postroad_core::{
    collect::{Collect, StableSort},
    level::Level,
};

use crate::{addresses, component::StatusInput, relays::RelaysContext};

/// A relay with this capability votes on the leases of workloads. The name is kept stable (RP-62).
const FAILOVER_CAPABILITY: &str = "availability_lease_v2";

/// The maximum number of circuits listed, which is more than anyone would read.
const CIRCUITS_SHOWN: usize = 1_000;

pub(super) fn relays(context: &RelaysContext, input: &StatusInput<'_>) -> Relays {
    let state = input.agreed.as_ref();
    let known = match state {
        Some(state) => state.relays(),
        None => context.node.snapshot().map_or_default(|accepted| accepted.content.relays.clone()),
    };
    let measured = known.keys().copied().collect();
    let reports = input.reports.iter().map(|(from, report)| (*from, &report.relays)).collect_map();
    let unreachable = reach::unreachable(&measured, &reports, |relay| input.is_silent(relay));
    let list = known.into_iter().map(|(id, relay)| {
        let mut reachable_from = BTreeMap::new();
        let mut unreachable_from = BTreeMap::new();
        // A relay's own report says nothing about the network path to it.
        for (from, report) in input.reports.iter().filter(|(from, _)| **from != id) {
            match report.relays.get(&id) {
                Some(Ok(round_trip_us)) => drop(reachable_from.insert(input.name(*from), *round_trip_us)),
                Some(Err(reason)) => drop(unreachable_from.insert(input.name(*from), reason.clone())),
                None => {}
            }
        }
        let record = state.and_then(|state| state.nodes.get(&id));
        // Without the other nodes' reports, use the recorded verdict and this node's own session.
        let is_dialled = || addresses::session(&context.node.registry, id).is_some();
        let missed_here =
            input.present.is_none() && (relay.is_unreachable || context.session(id).is_none() && is_dialled());
        let release = if id == input.me { Some(&context.node.settings.release) } else { input.releases.get(&id) };
        Relay {
            state: relay_state(&relay, missed_here || unreachable.contains(&id)),
            reason: record.map_or_default(|record| record.ready_reason.clone()),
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
    let list: Vec<Relay> = list.collect();
    Relays { circuits: circuits(input), link_risks: super::link_risks::find(&list, input), ..summed(list) }
}

/// Counts the revocations that a relay has not applied, based on what it reported to the leader and on its sessions.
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

/// Lists the fleet's circuits, busiest first, from the reports of the nodes that dial them.
fn circuits(input: &StatusInput<'_>) -> Vec<CircuitLoad> {
    let all = input.reports.iter().flat_map(|(from, report)| report.circuits.iter().map(|circuit| (*from, circuit)));
    let mut all: Vec<_> = all.filter(|(from, circuit)| *from < circuit.peer).collect();
    all.stable_sort_by_key(|(from, circuit)| (std::cmp::Reverse(circuit.flows), *from, circuit.peer));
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
    for (index, one) in ready.iter().enumerate() {
        for other in &ready[index + 1..] {
            let between = one.domain.independence(&other.domain);
            if !between.is_independent() {
                let one = one.name.clone();
                let other = other.name.clone();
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
        link_risks: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use postroad_cluster::{
        failure_domain::FailureDomain,
        relays::{
            drain::{Phase, Progress},
            view::RelayView,
        },
    };
    use postroad_core::time::WallTime;

    use super::*;

    fn relay(name: &str, state: RelayState, local: bool, place: &str) -> Relay {
        let part = |kind: &str| (!place.is_empty()).then(|| format!("{kind}-{place}").parse().unwrap());
        let domain = FailureDomain { host: part("h"), power: part("p"), network: part("n"), zone: None };
        let name = name.parse().unwrap();
        let address = "r:9443".to_owned();
        let agreed = RelayView {
            name,
            address,
            domain,
            local,
            ready: true,
            draining: false,
            is_unreachable: false,
            awaits_promotion: false,
        };
        Relay { state, ..Relay::agreed(NodeId(1), &agreed) }
    }

    #[test]
    fn draining_relay_shows_its_remaining_flows() {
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

    // Independence is computed from failure domains, and unconfigured domains do not count.
    #[test]
    fn counts_independent_relays_and_lists_shared_failure_domains() {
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
    fn relay_is_ready_only_if_reachable_and_not_draining_or_pending() {
        let view = |ready, draining| RelayView {
            name: "fra".parse().unwrap(),
            address: "fra:9443".into(),
            domain: FailureDomain::default(),
            local: false,
            ready,
            draining,
            is_unreachable: false,
            awaits_promotion: false,
        };
        assert_eq!(relay_state(&view(true, false), false), RelayState::Ready);
        assert_eq!(relay_state(&view(true, true), false), RelayState::Draining);
        assert_eq!(relay_state(&view(true, true), true), RelayState::Unreachable);
        assert_eq!(relay_state(&view(false, false), true), RelayState::Pending);
    }
}
