//! The grace that a circuit takes by itself when one relay has fallen silent, and probes wait in queues at the others.
//!
//! A node's pings need two seconds to show that. By then the probes of its circuits may have filled those queues so far that
//! no ping gets through.

use core::time::Duration;

use postroad_core::time::MonotonicTime;

use super::{Circuit, channel::Channel};
use crate::{
    id::NodeId,
    limits::{LATENESS_MIN, PROBE_GRACE_FACTOR, PROBE_GRACE_MAX},
};

/// The two graces of a circuit. The larger one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Graces {
    pub(super) of_node: Duration,
    by_probes: Duration,
    probes_count_until: MonotonicTime,
}

impl Circuit {
    /// Takes the answer that has just come through `relay`.
    pub(super) fn note_queues(&mut self, now: MonotonicTime, relay: NodeId) {
        if crate::mutation::ignores_lateness() {
            return;
        }
        let delay = self.channels.get(&relay).map(Channel::last_delay).unwrap_or_default();
        // The failover from the silent relay itself is not put off.
        let mut others = self.channels.iter().filter(|(other, _)| self.path.relay != Some(**other));
        if !others.any(|(_, channel)| channel.has_just_fallen_silent(now)) {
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
        let grace = self.graces.of_node.max(self.graces.by_probes);
        if std::mem::replace(&mut self.grace, grace) != grace {
            for channel in self.channels.values_mut() {
                channel.grace = grace;
            }
        }
    }
}
