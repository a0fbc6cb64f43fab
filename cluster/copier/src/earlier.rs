//! Earlier copies: generations that a host keeps beside the newest one, and the files that a restore has replaced.
//!
//! An earlier copy is a stored index. Its blocks are found by their hashes, either in the standby's files or in the
//! *vault*, which gets a block just before a journal overwrites its last occurrence. So an earlier copy takes only the
//! room of what has changed since. One that has all its blocks in the vault is *self-contained*, and stays valid when
//! its host becomes the owner.
//!
//! - `retention`: which copies are kept
//! - `shrinkage`: whether most of the data was deleted
//! - `notes`: why a copy is kept longer, and which copies were dropped early
//! - `vault`: the list of the copies, and their blocks
//! - `keeping`: what a standby does with them when a new copy comes
//! - `takeover`: what happens to them when a standby becomes the owner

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
    /// The moment that it shows, by this host's clock. It also identifies the copy on this host.
    pub taken: WallTime,
    pub files: u64,
    pub bytes: u64,
    pub hold: Option<Hold>,
}

/// Why a copy stays until the operator releases it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// The next copy has deleted most of the data.
    Deletion,
    /// The owner's disk was set back, and the operator has accepted its older files.
    SetBack,
    /// A restore has replaced these files.
    Restore,
}

/// What a host needs to know about the copies that it receives and sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keeping {
    /// For each of these ages, a copy is kept that is between once and twice as old. Without any, none is kept.
    pub ages: Vec<Duration>,
    /// The term since which the sender has owned the data.
    pub owner_since: Option<u64>,
    /// Whether this host tells its counter before it offers a copy, which a standby of release 0.3.0 cannot read.
    pub tells_counter: bool,
}

/// The disk space that a standby needs to keep one held copy through a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletionCost {
    pub taken: WallTime,
    /// This includes the copies that are completed before this one.
    pub bytes: u64,
}

/// What can be restored from one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// The generation that is in a standby's files.
    pub newest: Option<EarlierCopy>,
    /// The names of the roots that this generation has.
    pub roots: Vec<String>,
    /// The oldest comes first.
    pub earlier: Vec<EarlierCopy>,
    /// The room that their blocks take.
    pub bytes: u64,
    /// Whether a restore was interrupted, so that the files are a mix of two moments.
    pub is_half_restored: bool,
    /// The last restore that this host has finished.
    pub restored: Option<u64>,
    /// Set if the owner that began in this term has offered files that are older than this standby's copy.
    pub set_back_since: Option<u64>,
    /// The copy whose removal for lack of disk space left no earlier copy, until there is an old enough one again.
    pub dropped_for_space: Option<WallTime>,
    /// The held copy that was removed last because too many were held, until the operator releases the others.
    pub dropped_at_limit: Option<WallTime>,
    /// The oldest held copy that was removed within the last day because the files that it depended on changed.
    pub dropped_incomplete: Option<WallTime>,
    /// The held copies that depend on this standby's files.
    pub completion_costs: Vec<CompletionCost>,
}
