//! Decides when a node follows a forward jump in its host's clock.
//!
//! A node's time never goes back, so it does not follow a jump automatically. However, the jump may correct a clock
//! that was behind at boot. The node therefore follows once another control node confirms the new time. The leader also
//! follows once the hosts of most nodes have that time.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    limits::{CERTIFICATE_EARLY, TIME_JUMP_MAX},
    node,
};
use postroad_core::time::{MonotonicTime, WallTime};

use super::{ControlContext, certificate::KeyRenewal};
use crate::{addresses, ports::sleep};

/// How often a node checks its host's clock while it can reach the cluster, when a delay does little harm.
const POLL_INTERVAL: Duration = Duration::from_mins(1);

/// How often it checks while it cannot reach the cluster, because its wrong time may be the cause.
const ISOLATED_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The minimum time between two rounds of requests. Each round costs the control nodes a handshake and a certificate.
const QUERY_INTERVAL: Duration = Duration::from_secs(20);

/// The largest jump that a single-node cluster follows without confirmation. It covers a wrong time zone or an
/// overnight power outage, and is too short to expire a certificate.
const UNCONFIRMED_JUMP_MAX: Duration = Duration::from_hours(24);

/// Watches the host's clock for the lifetime of the node.
pub(crate) async fn follow_corrections(context: Arc<ControlContext>) {
    let node = &context.node;
    let host = context.node.clock.host_offset();
    let mut next_round = MonotonicTime::ZERO;
    loop {
        let jump = host.wall().since(node.wall());
        if jump > TIME_JUMP_MAX && node.now() >= next_round {
            let confirmed = if most_hosts_share(&context, jump) { Some(host.wall()) } else { ask(&context).await };
            next_round = node.now().saturating_add(QUERY_INTERVAL);
            if let Some(wall) = confirmed {
                node.clock.confirm(wall);
                node.save_time();
                let seconds = jump.as_secs();
                tracing::warn!(
                    seconds,
                    "the host's clock jumped forward and the cluster confirmed the new time; adopting it"
                );
                // The certificate may now be due for renewal.
                if let Some(root) = addresses::node(&node.registry) {
                    let _ = root.send(node::Event::RenewTimer);
                }
            }
        }
        sleep(&*node.clock, if is_isolated(&context) { ISOLATED_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

fn is_isolated(context: &ControlContext) -> bool {
    context.connections().is_empty()
        || context.node.missed_snapshot().is_some()
        || context.group().is_some_and(|group| group.leader().is_none())
}

/// Whether this node is the leader and most hosts' clocks are, like its own host's, about `jump` ahead of its time.
/// After a power outage all control nodes may have started with a slow clock, and then none can confirm another's time.
fn most_hosts_share(context: &ControlContext, jump: Duration) -> bool {
    let Some((group, reports)) = context.group().zip(context.fleet_reports()) else { return false };
    let others = reports.iter().filter(|(node, _)| **node != context.node.me);
    let ahead = others.filter_map(|(_, report)| u64::try_from(report.clock_ahead_seconds).ok());
    let sharing = ahead.filter(|ahead| Duration::from_secs(*ahead).abs_diff(jump) <= TIME_JUMP_MAX).count();
    2 * (sharing + 1) > group.state().nodes.len() && (sharing > 0 || jump <= UNCONFIRMED_JUMP_MAX)
}

/// Returns the host's time if another control node confirms it, by signing its own time into a new certificate.
///
/// The request uses the host's clock, because the control nodes' certificates may not be valid yet by the node's own
/// time.
async fn ask(context: &ControlContext) -> Option<WallTime> {
    let node = &context.node;
    let identity = context.node.stored_identity();
    let host = context.node.clock.host_offset();
    let renewal = KeyRenewal { clock: Arc::clone(&host), ..KeyRenewal::for_node(node, &identity) };
    for (_, address) in identity.controls.iter().filter(|(control, _)| **control != node.me) {
        let Ok(joined) = renewal.ask(std::slice::from_ref(address)).await else { continue };
        let chain: Vec<&[u8]> = joined.chain.iter().map(Vec::as_slice).collect();
        let wall = host.wall();
        let Ok(verified) = node.credentials.trust.current().verify_chain(&chain, wall) else { continue };
        let theirs = verified.get().starts.after(CERTIFICATE_EARLY);
        if wall.since(theirs).max(theirs.since(wall)) <= TIME_JUMP_MAX {
            return Some(wall);
        }
    }
    None
}
