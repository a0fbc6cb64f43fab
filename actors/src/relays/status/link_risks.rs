//! Finds the hosts that links depend on: each link's target, and a relay that is the only path between its ends.

use std::collections::BTreeMap;

use postroad_api::status::relays::{LinkRisk, Relay, RelayState};
use postroad_cluster::id::NodeId;

use crate::component::StatusInput;

/// The maximum number of hosts listed. `status` shows only the first few.
const RISKS_MAX: usize = 100;

/// Returns one entry for each such host, with the relays first.
pub(super) fn find(relays: &[Relay], input: &StatusInput<'_>) -> Vec<LinkRisk> {
    if !input.has_fleet_view() {
        return Vec::new();
    }
    let Some(state) = &input.agreed else { return Vec::new() };
    let host = |node: NodeId| {
        let declared = state.nodes.get(&node).and_then(|record| record.domain.host.as_ref());
        declared.map_or_else(|| input.name(node), ToString::to_string)
    };
    let ready = relays.iter().filter(|relay| relay.state == RelayState::Ready);
    let ready: Vec<(NodeId, String)> = ready.map(|relay| (relay.id, host(relay.id))).collect();
    let only_relay = |consumer: NodeId, target: NodeId| {
        let mut paths = ready.iter().filter(|(relay, _)| input.has_path(consumer, *relay, target));
        let (relay, place) = paths.next()?;
        // The loss of either end's own host stops the link anyway.
        let is_only = paths.all(|(_, other)| other == place) && *place != host(consumer) && *place != host(target);
        is_only.then_some(*relay)
    };

    let mut risks = BTreeMap::<(bool, NodeId), LinkRisk>::new();
    for link in state.links.values() {
        let target = link.spec.target;
        let consumers = link.spec.consumers.keys().filter(|consumer| **consumer != target);
        let relay = consumers.filter_map(|consumer| only_relay(*consumer, target)).min();
        for (is_target, node) in relay.map(|relay| (false, relay)).into_iter().chain([(true, target)]) {
            let first = || LinkRisk { node: input.name(node), is_target, link: link.name.to_string(), links: 0 };
            risks.entry((is_target, node)).or_insert_with(first).links += 1;
        }
    }
    risks.into_values().take(RISKS_MAX).collect()
}
