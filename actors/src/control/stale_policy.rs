//! When a relay receives a new policy, records in the audit log how long it ran on the previous one (RP-29).

use std::sync::Arc;

use postroad_cluster::{
    command::Action,
    limits::{CALL_TIMEOUT, POLICY_STALE_AFTER},
};
use postroad_core::level::Level;

use super::{ControlContext, client};
use crate::ports::sleep;

/// A leader has just issued the new policy, so a few attempts should reach one. The relay's own log records the period
/// in any case.
const ATTEMPTS: usize = 3;

/// Compares each policy with the previous one. The task wakes up only for a new snapshot.
pub(super) async fn audit(context: Arc<ControlContext>) {
    let node = &context.node;
    let issued =
        || node.snapshot().filter(|snapshot| snapshot.content.policy.is_some()).map(|snapshot| snapshot.header.issued);
    let started = node.wall();
    loop {
        let next = node.next_snapshot();
        let before = issued();
        next.await;
        let Some((before, after)) = before.zip(issued()) else { continue };
        // Exclude the time during which the relay was not running.
        let from = before.max(started);
        let to = node.wall();
        if after.since(before).min(to.since(from)) < POLICY_STALE_AFTER {
            continue;
        }
        tracing::warn!(minutes = to.since(from).as_secs() / 60, "this relay was running on a stale policy");
        write_audit_entry(&context, Action::AuditStalePolicy { relay: node.me, from, to }).await;
    }
}

/// Proposes an audit entry about this relay's policy. This requires format level 2.
pub(super) async fn write_audit_entry(context: &ControlContext, line: Action) {
    for _ in (0..ATTEMPTS).filter(|_| context.level() > Level::FIRST) {
        match client::propose_own(context, line.clone()).await {
            Ok(()) => return,
            Err(refusal) => tracing::debug!(%refusal, "cannot add the entry to the audit log yet"),
        }
        sleep(&*context.node.clock, CALL_TIMEOUT).await;
    }
}
