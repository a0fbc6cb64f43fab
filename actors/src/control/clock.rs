//! When a node follows its host's clock after that has jumped forward.
//!
//! A node's time never goes back, so it does not follow a jump by itself. But the jump may be the correction of a clock
//! that was behind when the host started. So the node follows once another control node has that time, and the leader also
//! once the hosts of most nodes have it.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    limits::{CERTIFICATE_EARLY, TIME_JUMP_MAX},
    node,
};
use postroad_core::time::{MonotonicTime, WallTime};

use super::{ControlContext, certificate::Claimant};
use crate::{addresses, ports::sleep};

/// How often a node checks its host's clock while it reaches the cluster. A delay then does little harm.
const LOOK_INTERVAL: Duration = Duration::from_mins(1);

/// How often it checks while it does not reach the cluster, because its wrong time may be the cause.
const LOOK_INTERVAL_CUT_OFF: Duration = Duration::from_secs(5);

/// The least time between two rounds of questions. Each costs the control nodes a handshake and a certificate.
const ASK_INTERVAL: Duration = Duration::from_secs(20);

/// The longest jump that the only node of a cluster follows, which nobody can confirm. That covers a wrong time zone and
/// a night without power, and no certificate expires by it.
const LONE_JUMP_MAX: Duration = Duration::from_hours(24);

/// Runs for as long as the node does.
pub(crate) async fn follow_corrections(context: Arc<ControlContext>) {
    let node = &context.node;
    let host = context.node.clock.of_host();
    let mut next_round = MonotonicTime::ZERO;
    loop {
        let jump = host.wall().since(node.wall());
        if jump > TIME_JUMP_MAX && node.now() >= next_round {
            let confirmed = if most_hosts_share(&context, jump) { Some(host.wall()) } else { ask(&context).await };
            next_round = node.now().saturating_add(ASK_INTERVAL);
            if let Some(wall) = confirmed {
                node.clock.confirm(wall);
                node.save_time();
                let seconds = jump.as_secs();
                tracing::warn!(
                    seconds,
                    "the cluster confirms that the host's clock was set forward, so this node follows"
                );
                // Its certificate may be due now.
                if let Some(root) = addresses::node(&node.registry) {
                    let _ = root.send(node::Event::RenewTimer);
                }
            }
        }
        sleep(&*node.clock, if is_cut_off(&context) { LOOK_INTERVAL_CUT_OFF } else { LOOK_INTERVAL }).await;
    }
}

fn is_cut_off(context: &ControlContext) -> bool {
    context.connections().is_empty()
        || context.node.missed_snapshot().is_some()
        || context.group().is_some_and(|group| group.leader().is_none())
}

/// Whether this node leads, and the clocks of most hosts are about `jump` ahead of its time, as its own host's clock
/// is. After a power cut all control nodes may have started behind, and then none can confirm another's time.
fn most_hosts_share(context: &ControlContext, jump: Duration) -> bool {
    let Some((group, reports)) = context.group().zip(context.fleet_reports()) else { return false };
    let others = reports.iter().filter(|(node, _)| **node != context.node.me);
    let ahead = others.filter_map(|(_, report)| u64::try_from(report.clock_ahead_seconds).ok());
    let sharing = ahead.filter(|ahead| Duration::from_secs(*ahead).abs_diff(jump) <= TIME_JUMP_MAX).count();
    2 * (sharing + 1) > group.state().nodes.len() && (sharing > 0 || jump <= LONE_JUMP_MAX)
}

/// The host's time, if another control node has it too. That one signs its time into a new certificate.
///
/// The node asks by the host's clock, since by its own time the control nodes' certificates may not be valid yet.
async fn ask(context: &ControlContext) -> Option<WallTime> {
    let node = &context.node;
    let identity = context.node.stored_identity();
    let host = context.node.clock.of_host();
    let claimant = Claimant { clock: Arc::clone(&host), ..Claimant::of(node, &identity) };
    for (_, address) in identity.controls.iter().filter(|(control, _)| **control != node.me) {
        let Ok(joined) = claimant.ask(std::slice::from_ref(address)).await else { continue };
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
