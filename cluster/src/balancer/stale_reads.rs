//! Decides when the read connections of a node are closed because its rows stay too old.

use core::{mem, time::Duration};
use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::database::{DatabaseBalancer, reads::ReadExclusion};

/// Since when each node has been stale without a break.
#[derive(Debug, Default)]
pub struct StaleReads {
    since: BTreeMap<String, MonotonicTime>,
}

impl StaleReads {
    /// Looks at every node, and returns those that have been stale at each look for `grace`, with the reason.
    pub fn find_overdue(
        &mut self,
        now: MonotonicTime,
        balancer: &DatabaseBalancer,
        grace: Duration,
    ) -> Vec<(String, ReadExclusion)> {
        let facts = balancer.facts(now);
        let earlier = mem::take(&mut self.since);
        let mut overdue = Vec::new();
        for node in balancer.listed.keys() {
            let Some(why) = facts.staleness(node, balancer.routing.write.as_ref().ok()) else { continue };
            let since = earlier.get(node).copied().unwrap_or(now);
            self.since.insert(node.clone(), since);
            if now.duration_since(since) >= grace {
                overdue.push((node.clone(), why));
            }
        }
        overdue
    }
}
