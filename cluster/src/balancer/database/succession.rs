//! Transfers a balancer's state during a handover, so that the new worker's balancer can continue with the connections
//! that it inherits.

use postroad_core::{
    codec::{self, Message},
    collect::Collect,
    level::Level,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::DatabaseBalancer;
use crate::balancer::limits::HANDOVER_TRUSTED_FOR;

/// The state that a balancer passes to its successor. The successor may be any release, so this layout must never
/// change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// The time of the last decision. It is comparable because both workers run during the same boot of the host.
    pub left: MonotonicTime,
    /// The node that the open write connections go to.
    pub primary: Option<String>,
    pub generation: u64,
    /// The complete [`DatabaseBalancer`], encoded at the newest format level. An earlier release may be unable to
    /// decode it.
    pub state: Vec<u8>,
}

impl Message for Predecessor {
    const NAME: &'static str = "balancer's state for its successor";
}

impl Message for DatabaseBalancer {
    const NAME: &'static str = "state of a database balancer";

    fn level(&self) -> Level {
        Level::NEWEST
    }
}

impl DatabaseBalancer {
    /// Returns the state to pass to the successor.
    #[must_use]
    pub fn as_predecessor(&self, now: MonotonicTime) -> Predecessor {
        let chosen = self.routing.write.as_ref().ok().map(|target| target.node.clone());
        Predecessor {
            left: now,
            primary: chosen.or_else(|| self.doubted.clone()),
            generation: self.routing.generation,
            state: codec::encode(self),
        }
    }

    /// Makes a balancer that has not started yet continue from `predecessor`. The balancer keeps its own node list,
    /// settings and agreed epochs.
    ///
    /// If the pause was short, the inherited evidence is used as it is. Otherwise every node is probed first, as on a
    /// normal start.
    #[must_use]
    pub fn succeed(mut self, now: MonotonicTime, predecessor: &Predecessor) -> Self {
        let listed = self.listed.clone();
        let agreed = self.agreed.clone();
        let earlier = codec::decode::<Self>(&predecessor.state).ok();
        let earlier = earlier.filter(|earlier| earlier.settings.cluster == self.settings.cluster);
        let is_known = earlier.is_some();
        if let Some(earlier) = earlier {
            self = Self { settings: self.settings, ..earlier };
            self.agree(agreed);
        }
        // Compare using the old list, because a list change alone must not close connections (DB-44).
        let is_same = self.primary(now).ok().map(|target| target.node) == predecessor.primary;
        let is_recent = now.duration_since(predecessor.left) <= HANDOVER_TRUSTED_FOR;
        self.routing.generation = predecessor.generation;
        if self.listed != listed {
            self.relist(listed);
        }
        if !(is_known && is_same && is_recent) {
            self.unheard = self.listed.keys().cloned().collect_set();
            self.doubted.clone_from(&predecessor.primary);
        }
        // The effects are discarded, because `Event::Started` publishes the routing.
        self.decide(now, &mut Vec::new());
        self
    }

    /// Whether inherited write connections must be paused until the next [`CloseWrites`](super::Effect::CloseWrites),
    /// because a failover may have happened while no balancer was watching.
    #[must_use]
    pub const fn holds_writes(&self) -> bool {
        self.doubted.is_some() && self.settings.close_rw_on_primary_change
    }
}
