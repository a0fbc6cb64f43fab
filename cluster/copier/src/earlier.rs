//! Earlier copies: the generations that a host keeps in addition to the newest one, and the files that a restore
//! replaced.
//!
//! An earlier copy is a stored index. Its blocks are looked up by hash, either in the standby's files or in the
//! *vault*. A block is added to the vault just before a journal overwrites its last occurrence, so an earlier copy only
//! uses disk space for the data that has changed since. A copy whose blocks are all in the vault is *self-contained*,
//! and remains valid when its host becomes the owner.
//!
//! - `retention`: selects the copies to keep
//! - `shrinkage`: detects that most of the data was deleted
//! - `notes`: records why a copy is kept longer, and which copies were dropped early
//! - `vault`: stores the catalog of copies and their blocks
//! - `keeping`: updates the earlier copies when a standby receives a new copy
//! - `takeover`: preserves the earlier copies when a standby becomes the owner

pub(crate) mod keeping;
pub(crate) mod notes;
pub(crate) mod retention;
mod shrinkage;
pub(crate) mod takeover;
pub(crate) mod vault;

use std::time::Duration;

use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// Describes a copy that can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierCopy {
    /// When the copy was taken, by this host's clock. This also identifies the copy on this host.
    pub taken: WallTime,
    pub files: u64,
    pub bytes: u64,
    pub hold: Option<Hold>,
}

/// The reason that a copy is held until the operator releases it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// The next copy deleted most of the data.
    Deletion,
    /// The owner's disk was rolled back, and the operator accepted its older files.
    SetBack,
    /// A restore replaced these files.
    Restore,
}

/// A host's settings for the copies that it sends and receives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keeping {
    /// For each age, one copy between one and two times that age is kept. If the list is empty, no copies are kept.
    pub ages: Vec<Duration>,
    /// The term in which the sender became the owner.
    pub owner_since: Option<u64>,
    /// Whether this host sends its counter before it offers a copy. A standby on release 0.3.0 cannot decode that
    /// frame.
    pub tells_counter: bool,
}

/// The disk space that a standby needs to keep one held copy through a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletionCost {
    pub taken: WallTime,
    /// This includes the copies that are completed before this one.
    pub bytes: u64,
}

/// The copies that can be restored from one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// The generation that is currently in a standby's files.
    pub newest: Option<EarlierCopy>,
    /// The names of the roots in that generation.
    pub roots: Vec<String>,
    /// The earlier copies, oldest first.
    pub earlier: Vec<EarlierCopy>,
    /// The disk space that their blocks use.
    pub bytes: u64,
    /// Whether a restore was interrupted, leaving a mix of old and restored files.
    pub is_half_restored: bool,
    /// The last restore that this host completed.
    pub restored: Option<u64>,
    /// The term in which the owner took over, if that owner offered files that are older than this standby's copy.
    pub set_back_since: Option<u64>,
    /// The last remaining earlier copy, if it was dropped for lack of disk space. Cleared once another copy is old
    /// enough.
    pub dropped_for_space: Option<WallTime>,
    /// The held copy that was most recently dropped because too many were held. Cleared when the operator releases the
    /// others.
    pub dropped_at_limit: Option<WallTime>,
    /// The oldest held copy that was removed within the last day because the files that it depended on changed.
    pub dropped_incomplete: Option<WallTime>,
    /// The held copies that depend on this standby's files.
    pub completion_costs: Vec<CompletionCost>,
}
