//! Extends a circuit's timeouts when one relay has stopped responding and probes are queuing up at the others.
//!
//! A node's pings take two seconds to detect this overload. By then the probes of its circuits may have filled the
//! queues so much that no ping gets through.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{Circuit, channel::Channel};
use crate::{
    id::NodeId,
    limits::{LATENESS_MIN, PROBE_GRACE_FACTOR, PROBE_GRACE_MAX},
};

/// The two sources of a circuit's grace: the node's lateness and delayed probes. The larger value applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Graces {
    pub(super) node_grace: Duration,
    by_probes: Duration,
    probes_count_until: MonotonicTime,
}

impl Circuit {
    /// Updates the grace from the probe reply that just arrived through `relay`.
    pub(super) fn note_queues(&mut self, now: MonotonicTime, relay: NodeId) {
        if crate::mutation::ignores_lateness() {
            return;
        }
        let delay = self.channels.get(&relay).map_or_default(Channel::last_delay);
        // Do not delay the failover away from the unresponsive relay itself.
        let mut others = self.channels.iter().filter(|(other, _)| self.path.relay != Some(**other));
        if !others.any(|(_, channel)| channel.just_became_unresponsive(now)) {
            self.graces.by_probes = Duration::ZERO;
        } else if delay >= LATENESS_MIN {
            self.graces.by_probes = (delay * PROBE_GRACE_FACTOR).min(PROBE_GRACE_MAX);
            self.graces.probes_count_until = now.saturating_add(PROBE_GRACE_MAX);
        }
        self.apply_graces();
    }

    pub(super) fn expire_grace(&mut self, now: MonotonicTime) {
        if now >= self.graces.probes_count_until {
            self.graces.by_probes = Duration::ZERO;
            self.apply_graces();
        }
    }

    pub(super) fn apply_graces(&mut self) {
        let grace = self.graces.node_grace.max(self.graces.by_probes);
        if std::mem::replace(&mut self.grace, grace) != grace {
            for channel in self.channels.values_mut() {
                channel.grace = grace;
            }
        }
    }
}
