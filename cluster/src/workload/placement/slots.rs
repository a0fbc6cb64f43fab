//! The second slot of a deployment.
//!
//! An outdated replica keeps serving in this slot until its successor is ready, and stays on standby until the
//! successor is proven (AV-15, AV-16).

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Effect, Phase, Placement, Running};
use crate::{
    id::Version,
    workload::{lease::Epoch, view::PlacementView},
};

/// The replica that served before the current replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    pub epoch: Epoch,
    /// Log index of the program that this replica runs.
    pub version: Version,
    /// Whether this replica receives connections whenever the current replica does not. If false, it is draining or
    /// stopping.
    pub stands_by: bool,
}

impl PlacementView {
    /// How long the replica in the other slot keeps serving its open connections.
    #[must_use]
    pub fn drain_time(&self) -> Duration {
        Duration::from_secs(self.port.map_or(0, |_| self.drain_seconds).into())
    }
}

impl Placement {
    pub(super) fn standby(&self) -> Option<Former> {
        self.former.filter(|former| former.stands_by)
    }

    /// Replaces an outdated replica. The successor starts alongside it if a slot is available, and otherwise after it
    /// has stopped.
    pub(super) fn replace(&mut self, running: Running, effects: &mut Vec<Effect>) {
        // Stop the replica first if it cannot move to a second slot or is not serving. Also do so while the former
        // replica is on standby: the current replica is then unproven, so it is the one that gives up its slot.
        if !self.view.has_two_slots || !running.serves || self.standby().is_some() {
            return self.drain(running, effects);
        }
        // Never run a third replica.
        if self.former.is_none() {
            self.former = Some(Former { epoch: running.epoch, version: running.version, stands_by: true });
            effects.push(Effect::SetAside { epoch: running.epoch });
            self.begin(effects);
        }
    }

    /// Lets the former replica drain once it is no longer needed.
    pub(super) fn retire_former(&mut self, effects: &mut Vec<Effect>) {
        let Some(former) = self.standby() else { return };
        let has_successor =
            matches!(self.phase, Phase::Running(running) if running.serves && running.version >= self.view.oldest);
        if self.is_wanted() && (!has_successor || self.view.replica.prove_after_seconds.is_some()) {
            return;
        }
        self.former = Some(Former { stands_by: false, ..former });
        let after = self.view.drain_time();
        effects.extend([Effect::Close { epoch: former.epoch }, Effect::DrainedAfter { epoch: former.epoch, after }]);
    }
}
