//! Decides when to close the read connections to a database node that keeps serving outdated rows (DB-20).

use core::{mem, time::Duration};
use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::database::{DatabaseBalancer, reads::ReadExclusion};

/// Tracks how long each node has been stale.
#[derive(Debug, Default)]
pub struct StaleReads {
    nodes: BTreeMap<String, Staleness>,
}

/// The record of a node that was stale at the last check that could judge it.
#[derive(Clone, Copy, Debug)]
struct Staleness {
    checked: MonotonicTime,
    /// The time for which the node has been stale, without the time during which its own sessions delayed it.
    counted: Duration,
}

impl StaleReads {
    /// Checks every node. Returns the nodes whose read connections must be closed, each with the reason. These have been
    /// stale for `grace`, and their clients can reconnect to another node.
    pub fn find_overdue(
        &mut self,
        now: MonotonicTime,
        balancer: &DatabaseBalancer,
        grace: Duration,
    ) -> Vec<(String, ReadExclusion)> {
        let facts = balancer.facts(now);
        let primary = balancer.routing.write.as_ref().ok();
        let earlier = mem::take(&mut self.nodes);
        let mut overdue = Vec::new();
        for node in balancer.listed.keys() {
            let Some(why) = facts.staleness(node, primary) else {
                // Failed probes do not show that the node has caught up, so they must not restart its timer.
                if let Some(before) = earlier.get(node)
                    && !facts.can_compare(node, primary)
                {
                    self.nodes.insert(node.clone(), *before);
                }
                continue;
            };
            // The timer is paused and not reset, so that frequent short queries cannot keep a node's connections open.
            let is_paused = facts.healthy(node).is_ok_and(|answer| answer.sessions.delays_replay);
            let counted = match earlier.get(node) {
                Some(before) if is_paused => before.counted,
                Some(before) => before.counted.saturating_add(now.duration_since(before.checked)),
                None => Duration::ZERO,
            };
            self.nodes.insert(node.clone(), Staleness { checked: now, counted });
            if !is_paused && counted >= grace && has_other_server(now, balancer, node) {
                overdue.push((node.clone(), why));
            }
        }
        overdue
    }
}

/// Whether a node other than `stale` would accept a new read connection.
fn has_other_server(now: MonotonicTime, balancer: &DatabaseBalancer, stale: &str) -> bool {
    let routing = &balancer.routing;
    if routing.readers.iter().any(|reader| reader.target.node != stale) {
        return true;
    }
    let Ok(primary) = &routing.write else { return false };
    let Ok(answer) = balancer.facts(now).healthy(&primary.node) else { return false };
    answer.connections_max.saturating_sub(answer.connections) > routing.connection_reserve
}
