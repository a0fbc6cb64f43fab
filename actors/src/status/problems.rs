//! Detects problems of the node itself: its certificate, its policy lease, and its actors.

use std::time::Duration;

use postroad_cluster::limits::{CERTIFICATE_LEFT_MIN, CLOCK_AHEAD_MAX};
use postroad_core::time::WallTime;

use super::{Actors, Renewals};
use crate::{
    addresses,
    context::NodeContext,
    problem::{ProblemCollector, Severity, at_once, lasting},
};

/// A lease with less time left has not been renewed for a long while.
const LEASE_LEFT_MIN: Duration = Duration::from_hours(1);

pub(super) fn renewals(collector: &mut ProblemCollector<'_>, renewals: &Renewals, now: WallTime) {
    let failure = renewals.certificate_failure.as_deref();
    let reason = failure.map_or_else(String::new, |failure| format!(": {failure}"));
    if renewals.certificate_expires <= now {
        let message = format!("this node's certificate has expired, so no other node accepts its connections{reason}");
        let hint = "It is renewed as soon as the node reaches a control node; check that UDP gets there. On a relay, try \
                    it now: postroad relay renew-certificate NAME";
        collector.add_own(at_once(Severity::Failing, "CERTIFICATE_EXPIRED"), "certificate", message, hint);
    } else if failure.is_some() && renewals.certificate_renews <= now {
        let message = format!("this node's certificate was not renewed{reason}");
        let hint = "It is retried automatically; the node must reach a promoted control node. On a relay, try it now: \
                    postroad relay renew-certificate NAME";
        collector.add_own(lasting(Severity::AtRisk, "CERTIFICATE_NOT_RENEWED"), "certificate", message, hint);
    }
    let left = renewals.certificate_expires.since(now);
    if !left.is_zero() && left < CERTIFICATE_LEFT_MIN {
        let message = format!("this node's certificate expires within {} h", left.as_secs() / 3_600 + 1);
        let hint = "The node must reach a control node that signs certificates. See which do: postroad control list";
        collector.add_own(at_once(Severity::AtRisk, "CERTIFICATE_ENDING"), "certificate", message, hint);
    }
    match renewals.lease_ends {
        None => {
            let message = "this node has no snapshot yet, so it knows neither relays nor links";
            let hint = "The node waits for a promoted control node. On a control node, run: postroad control list";
            collector.add_own(lasting(Severity::Failing, "SNAPSHOT_NONE"), "snapshot", message, hint);
        }
        Some(ends) if ends <= now => {
            let message = "the lease of this node's policy has ended: its relay admits no new connections";
            let hint = "Bring the control nodes back: postroad control list";
            collector.add_own(at_once(Severity::Failing, "POLICY_LEASE_ENDED"), "policy", message, hint);
        }
        Some(ends) => {
            let left = ends.since(now);
            let whole = renewals.snapshot_issued.map_or(Duration::ZERO, |issued| ends.since(issued));
            if left < LEASE_LEFT_MIN && left < whole / 2 {
                let message = "the lease of this node's policy ends within the hour and is not renewed";
                let hint = "Bring the control nodes back: postroad control list";
                collector.add_own(at_once(Severity::Degraded, "POLICY_LEASE_ENDING"), "policy", message, hint);
            }
        }
    }
}

/// Reports snapshots that this node cannot apply or store. A control node reports the same problems under the same
/// subject, in which case only one of the two is shown.
pub(super) fn snapshot(collector: &mut ProblemCollector<'_>, node: &NodeContext) {
    let subject = format!("node {}", node.name);
    if let Some(failure) = node.store.failure() {
        collector.store_failure(node.name.as_str(), &failure.to_string(), true);
    }
    if let Some(reason) = node.missed_snapshot() {
        let message = format!("this node applies no new snapshots and keeps running on its last one: {reason}");
        let hint = "Compare its release and its clock with those of the control nodes: postroad node list";
        collector.add_own(lasting(Severity::Degraded, "SNAPSHOT_REFUSED"), subject.clone(), message, hint);
    }
    if let Some(held) = node.held_snapshot().filter(|held| !held.unreadable.is_empty()) {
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
        "this node has seen a time {hours} h later than its host's clock shows, and keeps counting from that \
         time: its certificate and its leases may count as expired"
    );
    let hint = "Check the host's clock; once it is right: postroad node reset-time";
    collector.add_own(at_once(Severity::Degraded, "CLOCK_BEHIND"), "clock", message, hint);
}

pub(super) fn configuration(collector: &mut ProblemCollector<'_>, node: &NodeContext) {
    let state = addresses::node(&node.registry).and_then(|handle| handle.published());
    let Some(refusal) = state.and_then(|(state, _)| state.configured.refusal.clone()) else { return };
    let message = format!("the cluster has refused this node's configured address or failure domain: {refusal}");
    let hint = "Change [relay] advertised or [domain] in its configuration, and run there: postroad node reload";
    collector.add_own(at_once(Severity::AtRisk, "CONFIGURATION_REFUSED"), "configuration", message, hint);
}

pub(super) fn actors(collector: &mut ProblemCollector<'_>, actors: &Actors) {
    for actor in &actors.down {
        let error = actor.error.as_deref().unwrap_or("no reason was given");
        let message = match actor.restart_in_ms {
            Some(ms) => format!("the actor {} has failed and restarts in {ms} ms: {error}", actor.path),
            None => format!("the actor {} has failed: {error}", actor.path),
        };
        let hint = "Unless the host is the cause, as with a full disk, this is a defect. Keep the log, and restart the \
                    node if it does not recover";
        collector.add_own(at_once(Severity::Degraded, "ACTOR_DOWN"), format!("actor {}", actor.path), message, hint);
    }
    for actor in &actors.warnings {
        // A short burst is not a problem. The conditions for stuck and restarting actors already include a delay.
        let kind = match actor.lint.as_str() {
            "growing" => lasting(Severity::AtRisk, "MAILBOX_GROWS"),
            "stuck" => at_once(Severity::AtRisk, "ACTOR_STUCK"),
            _ => at_once(Severity::AtRisk, "ACTOR_RESTARTS"),
        };
        let message = format!("the actor {} {}", actor.path, actor.what);
        let hint = format!("See what it does: postroad actor {}", actor.path);
        collector.add_own(kind, format!("actor {}", actor.path), message, hint);
    }
}
