//! What the leader remembers of a workload's data between two plans.

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::{
    id::Version,
    workload::data::{ChangeStep, SendingReport},
};

/// What the leader has seen of a workload's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenData {
    /// The term in which the owner that this is about has begun.
    pub(super) since: u64,
    /// The last moment at which the owner may have shown a sign of life.
    pub(super) alive: MonotonicTime,
    /// The last moment at which its replica may have written.
    pub(super) wrote: MonotonicTime,
    /// The change that is under way, and how far its copy has come.
    pub(super) progress: Option<(Version, ChangeStep, Option<SendingReport>)>,
    /// When that has changed last.
    pub(super) progressed: MonotonicTime,
    /// The last change that has failed, and since when this leader knows that.
    pub(super) failed: Option<(Version, MonotonicTime)>,
    /// How many have failed with this owner.
    pub(super) failures: u32,
}
