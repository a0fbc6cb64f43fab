//! Decides when to close the read connections to a database node that keeps serving outdated rows.

use core::{mem, time::Duration};
use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;

use super::database::{DatabaseBalancer, reads::ReadExclusion};

/// Tracks how long each node has been continuously stale.
#[derive(Debug, Default)]
pub struct StaleReads {
    since: BTreeMap<String, MonotonicTime>,
}

impl StaleReads {
    /// Checks every node. Returns the nodes that have been stale on every check for `grace`, each with the reason.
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
