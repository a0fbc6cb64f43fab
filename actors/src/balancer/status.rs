//! Builds a database balancer's status from its routing decisions, open connections and counters (DB-41, DB-46).

pub use postroad_api::status::balancer::{BalancerStatus, NodeStatus, PortStatus};
use postroad_cluster::balancer::database::{report::Report, settings::Port};

use super::Shared;
// Deprecated names that this module exported in a release.
pub use crate::deprecated::in_balancer_status::*;

/// Combines the `database` actor's `report` with the connection counters and the state of the ports.
///
/// An *epoch* belongs to the database and increases with each election. The *generation* is this balancer's own count
/// of changes to the write target.
pub(super) fn collect(shared: &Shared, report: Report) -> BalancerStatus {
    let (rw, ro) = shared.connections.totals();
    let counts = shared.connections.counts();
    let ports = shared.frontends.iter().map(|frontend| PortStatus {
        port: frontend.port,
        address: frontend.address(),
        failure: frontend.failure(),
        totals: if frontend.port == Port::Rw { rw } else { ro },
    });
    let nodes = report.nodes.into_iter().map(|report| {
        let open = counts.get(&report.node).copied().unwrap_or_default();
        // This repeats the formula of `ReadTarget::score`, by which reads are routed. `report.active` counts the
        // database's sessions that are running a command.
        let weighted_active = report.active.saturating_mul(shared.config.settings.active_weight);
        NodeStatus { score: (open.rw + open.ro).saturating_add(weighted_active), open, report }
    });
    BalancerStatus {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: shared.clock.now().duration_since(shared.started).as_millis() as u64,
        generation: report.generation,
        epoch: report.primary.as_ref().map(|primary| primary.epoch),
        primary: report.primary.map(|primary| primary.node),
        no_primary: report.no_primary,
        ambiguous: report.ambiguous,
        old_write_connections: shared.connections.stale_writes() as u64,
        connections_max: shared.connections.capacity() as u64,
        ports: ports.collect(),
        nodes: nodes.collect(),
    }
}
