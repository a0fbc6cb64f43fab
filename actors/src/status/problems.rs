//! Detects problems of the node itself: its certificate, its policy lease, and its actors.

use std::time::Duration;

use postroad_cluster::limits::{CERTIFICATE_LEFT_MIN, CLOCK_AHEAD_MAX};
use postroad_core::time::WallTime;

use super::{Actors, Renewals};
use crate::{
    addresses,
    context::NodeContext,
    problem::{ProblemCollector, Severity, immediate, persistent},
};

/// A lease with less time left has not been renewed for a long while.
const LEASE_LEFT_MIN: Duration = Duration::from_hours(1);

pub(super) fn renewals(collector: &mut ProblemCollector<'_>, renewals: &Renewals, now: WallTime) {
    let failure = renewals.certificate_failure.as_deref();
    let reason = failure.map_or_else(String::new, |failure| format!(": {failure}"));
    if renewals.certificate_expires <= now {
        let message =
            format!("other nodes reject this node's connections, because its certificate has expired{reason}");
        let hint = "The certificate is renewed as soon as the node reaches a control node, so check that UDP traffic \
            gets through. To renew a relay's certificate now: postroad relay renew-certificate NAME";
        collector.add_own(immediate(Severity::Failing, "CERTIFICATE_EXPIRED"), "certificate", message, hint);
    } else if failure.is_some() && renewals.certificate_renews <= now {
        let message = format!("this node's certificate could not be renewed{reason}");
        let hint = "Renewal is retried automatically and requires a connection to a promoted control node. To renew a \
            relay's certificate now: postroad relay renew-certificate NAME";
        collector.add_own(persistent(Severity::AtRisk, "CERTIFICATE_NOT_RENEWED"), "certificate", message, hint);
    }
    let left = renewals.certificate_expires.since(now);
    if !left.is_zero() && left < CERTIFICATE_LEFT_MIN {
        let message = format!("this node's certificate expires within {} h", left.as_secs() / 3_600 + 1);
        let hint = "Make sure that the node can reach a control node that signs certificates. To list them: postroad \
            control list";
        collector.add_own(immediate(Severity::AtRisk, "CERTIFICATE_ENDING"), "certificate", message, hint);
    }
    match renewals.lease_ends {
        None => {
            let message = "this node does not know any relays or links yet, because it has not received a snapshot";
            let hint = "The node is waiting for a promoted control node. On a control node, run: postroad control list";
            collector.add_own(persistent(Severity::Failing, "SNAPSHOT_NONE"), "snapshot", message, hint);
        }
        Some(ends) if ends <= now => {
            let message = "this node's relay rejects new connections, because its policy lease has expired";
            let hint = "Bring the control nodes back online. To see their state: postroad control list";
            collector.add_own(immediate(Severity::Failing, "POLICY_LEASE_ENDED"), "policy", message, hint);
        }
        Some(ends) => {
            let left = ends.since(now);
            let lease_duration = renewals.snapshot_issued.map_or(Duration::ZERO, |issued| ends.since(issued));
            if left < LEASE_LEFT_MIN && left < lease_duration / 2 {
                let message = "this node's policy lease expires within an hour and is not being renewed";
                let hint = "Bring the control nodes back online. To see their state: postroad control list";
                collector.add_own(immediate(Severity::Degraded, "POLICY_LEASE_ENDING"), "policy", message, hint);
            }
        }
    }
}

/// Reports snapshots that this node cannot apply. A control node reports the same problems under the same
/// subject, in which case only one of the two is shown.
pub(super) fn snapshot(collector: &mut ProblemCollector<'_>, node: &NodeContext) {
    let subject = format!("node {}", node.name);
    if let Some(reason) = node.missed_snapshot() {
        let message = format!("this node is not applying new snapshots and keeps running on its last one: {reason}");
        let hint = "Check that its release and clock match the control nodes: postroad node list";
        collector.add_own(persistent(Severity::Degraded, "SNAPSHOT_REFUSED"), subject.clone(), message, hint);
    }
    if let Some(held) = node.current_signed_snapshot().filter(|held| !held.unreadable.is_empty()) {
        collector.unreadable_parts(node.name.as_str(), held.unreadable.iter().map(ToString::to_string), true);
    }
}

/// Reports a clock that is or was wrong.
pub(super) fn clock(collector: &mut ProblemCollector<'_>, ahead: Duration) {
    if ahead <= CLOCK_AHEAD_MAX {
        return;
    }
    let hours = ahead.as_secs() / 3_600;
    let message = format!(
        "this node's certificate and leases may be treated as expired: the node once saw a time {hours} h ahead of the \
         host's clock and still counts from that time"
    );
    let hint = "Make sure that the host's clock is correct, then run: postroad node reset-time";
    collector.add_own(immediate(Severity::Degraded, "CLOCK_BEHIND"), "clock", message, hint);
}

pub(super) fn configuration(collector: &mut ProblemCollector<'_>, node: &NodeContext) {
    let state = addresses::node(&node.registry).and_then(|handle| handle.published());
    let Some(refusal) = state.and_then(|(state, _)| state.configured.refusal.clone()) else { return };
    let message = format!("the cluster rejected this node's configured address or failure domain: {refusal}");
    let hint =
        "Change [relay] advertised or [domain] in this node's configuration, then reload it: postroad node reload";
    collector.add_own(immediate(Severity::AtRisk, "CONFIGURATION_REFUSED"), "configuration", message, hint);
}

pub(super) fn actors(collector: &mut ProblemCollector<'_>, actors: &Actors) {
    for actor in &actors.down {
        let error = actor.error.as_deref().unwrap_or("no reason was given");
        let message = match actor.restart_in_ms {
            Some(ms) => format!("actor {} failed and will restart in {ms} ms: {error}", actor.path),
            None => format!("actor {} failed: {error}", actor.path),
        };
        let hint = "This is a bug, unless the host has a problem such as a full disk. Save the log, and restart the \
            node if it does not recover";
        collector.add_own(immediate(Severity::Degraded, "ACTOR_DOWN"), format!("actor {}", actor.path), message, hint);
    }
    for actor in &actors.warnings {
        // A short burst is not a problem. The conditions for stuck and restarting actors already include a delay.
        let kind = match actor.lint.as_str() {
            "growing" => persistent(Severity::AtRisk, "MAILBOX_GROWS"),
            "stuck" => immediate(Severity::AtRisk, "ACTOR_STUCK"),
            _ => immediate(Severity::AtRisk, "ACTOR_RESTARTS"),
        };
        let message = format!("actor {} {}", actor.path, actor.what);
        let hint = format!("Inspect the actor: postroad actor {}", actor.path);
        collector.add_own(kind, format!("actor {}", actor.path), message, hint);
    }
}
