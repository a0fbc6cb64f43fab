//! Decides when to close write connections. A probe result or a new primary can close them, but a stall of the balancer
//! alone never does.

use postroad_core::time::MonotonicTime;

use super::{DatabaseBalancer, Effect, choice::NodeExclusion};

impl DatabaseBalancer {
    /// Closes the write connections to all nodes that are not the primary.
    pub(super) fn close_writes(&mut self, effects: &mut Vec<Effect>) {
        self.doubted = None;
        if self.settings.close_rw_on_primary_change {
            let (but, why) = match &self.routing.write {
                Ok(target) => (Some(target.node.clone()), format!("the primary is {} now", target.node)),
                Err(why) => (None, why.to_string()),
            };
            effects.push(Effect::CloseWrites { but, why });
        }
    }

    /// Whether the latest probe, which checked `node`, established the primary's state after this balancer was stalled.
    /// `was_starting` is true if some initial probes were still outstanding before that probe.
    pub(super) fn is_uncertain_primary_resolved(&self, node: &str, was_starting: bool) -> bool {
        if !self.unheard.is_empty() {
            return false;
        }
        let Some(doubted) = &self.doubted else { return false };
        let Some(evidence) = self.evidence.get(doubted) else { return true };
        (doubted == node || was_starting)
            && (evidence.failures == 0 || evidence.failures >= self.settings.unhealthy_after)
    }

    /// Recomputes the routing after evidence has expired. Failed probes would have excluded the node sooner, so this
    /// balancer may have been stalled. If no primary is left, write connections therefore stay open until a probe
    /// establishes the primary's state.
    pub(super) fn expired(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let before = self.routed_primary();
        if !self.decide(now, effects) {
            return;
        }
        if self.routing.write.is_ok() {
            self.close_writes(effects);
        } else {
            self.doubted = before;
        }
    }

    pub(super) fn routed_primary(&self) -> Option<String> {
        self.routing.write.as_ref().ok().map(|target| target.node.clone())
    }

    /// Closes the write connections to the former primary `before`, unless its evidence merely expired and there is no
    /// new primary. After a stall, a probe result may arrive before the expiry timer fires, and it must not close more
    /// connections than the timer would.
    pub(super) fn leave_primary(&mut self, now: MonotonicTime, before: Option<String>, effects: &mut Vec<Effect>) {
        let is_stale = |node: &String| matches!(self.facts(now).valid_response(node), Err(NodeExclusion::Stale { .. }));
        if self.routing.write.is_err() && before.as_ref().is_some_and(is_stale) {
            self.doubted = before;
        } else {
            self.close_writes(effects);
        }
    }
}
