//! How the balancer of a new worker goes on from that of the last one, whose connections it has taken over.

use postroad_core::{
    codec::{self, Message},
    collect::Collect,
    level::Level,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::DatabaseBalancer;
use crate::balancer::limits::HANDOVER_TRUSTED_FOR;

/// What a balancer tells its successor, which may be of any release. So this shape never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// When it made its last decision. Both workers run on the same boot of a host.
    pub left: MonotonicTime,
    /// The node to which its write connections lead.
    pub primary: Option<String>,
    pub generation: u64,
    /// The whole [`DatabaseBalancer`] at the newest format level, which an earlier release may not read.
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
    /// What its successor has to know.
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

    /// Makes a balancer that has not started yet go on from `predecessor`, with its own list, settings and agreed
    /// epochs.
    ///
    /// After a short pause the old evidence decides as before. Otherwise every node is probed first, as at any start.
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
        // By the old list, since a changed list alone closes no connection (DB-44).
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
        // The start publishes the routing.
        self.decide(now, &mut Vec::new());
        self
    }

    /// Whether the write connections that it has taken over must pass no byte until the next
    /// [`CloseWrites`](super::Effect::CloseWrites): a failover may have happened that no balancer has seen.
    #[must_use]
    pub const fn holds_writes(&self) -> bool {
        self.doubted.is_some() && self.settings.close_rw_on_primary_change
    }
}
