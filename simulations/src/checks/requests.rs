//! Checks that no request reaches a strict replica without its lease, and that no unsafe request arrives twice. Both
//! are based on what the replicas received, not on the ingress's own view.

use std::collections::BTreeMap;

use crate::{network::Host, replicas::visit::Arrival, world::World};

#[derive(Debug, Default)]
pub(super) struct RequestCheck {
    /// The host that received each request that must not be retried.
    non_retryable: BTreeMap<u64, Host>,
}

impl RequestCheck {
    /// Returns the violations since the last call, each with the name of its property.
    pub(super) fn look(&mut self, world: &World) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        let arrivals = world.replicas.take_arrivals().into_iter().chain(world.engines.take_arrivals());
        for Arrival { visit, workload, host, admitted, lease_ends } in arrivals {
            let what = || format!("{} {} reached {workload} on {host:?}", visit.method(), visit.number);
            if admitted >= lease_ends {
                let late = admitted.duration_since(lease_ends);
                found.push(("request-lease", format!("{} {late:?} after the end of its lease", what())));
            }
            if (visit.is_write || visit.is_streamed)
                && let Some(first) = self.non_retryable.insert(visit.number, host)
            {
                found.push(("request-repeated", format!("{}, but {first:?} had already received it", what())));
            }
        }
        found
    }
}
