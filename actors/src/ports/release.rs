//! The port by which a node keeps the archives of releases, installs one, and goes back.
//!
//! An update is [`ArchiveFetcher::fetch`], [`ReleaseStore::prepare`] and [`ReleaseStore::install`]. The first two
//! change nothing about the running node, and each may be repeated.

use std::{collections::BTreeSet, fmt, future::Future, pin::Pin, sync::Arc};

pub use postroad_api::types::Held;
use postroad_cluster::{
    archive::{Archive, Digest},
    refusal::Refusal,
};
use serde::{Deserialize, Serialize};

pub type ReleaseFuture<T> = Pin<Box<dyn Future<Output = Result<T, Refusal>> + Send>>;

/// One try to replace the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The caller's own number, by which the next process recognizes the outcome.
    pub number: u64,
    /// Whether connections that cannot be handed over are reset. Otherwise they defer the replacement.
    pub force: bool,
}

/// How the last attempt stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Either program may be running, and the node may still return to the old one.
    UnderWay,
    /// The new program is healthy, and is also the one that starts after a reboot. If it keeps crashing in its first
    /// moments, the supervisor still returns to the old one, and the outcome becomes `Failed`.
    Done,
    /// The old program runs. The code is `RELEASE_DEFERRED` if the new one is not to blame, else
    /// `RELEASE_NOT_STARTING`.
    Failed(Refusal),
}

/// What is installed on a node. It outlives the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Installation {
    /// The archive that the node's program is from; nothing if it is the host's own program.
    pub installed: Option<Digest>,
    /// The version to which [`ReleaseStore::go_back`] leads.
    pub previous: Option<String>,
    /// The number of the last attempt, with its outcome.
    pub last: Option<(u64, Outcome)>,
}

/// The releases on this host.
pub trait ReleaseStore: Send + Sync + fmt::Debug + 'static {
    /// The architecture of the programs that this host runs.
    fn architecture(&self) -> String;

    /// The ids of the keys in this node's own configuration, to compare with [`Archive::key`].
    fn keys(&self) -> BTreeSet<String>;

    /// Nothing announces a change, so ask again while an attempt is under way.
    fn installation(&self) -> Installation;

    /// The path of the host's own program, if systemd starts that and an update has left it at an earlier release.
    #[doc(hidden)]
    fn outdated_host_program(&self) -> Option<String> {
        None
    }

    fn held(&self, id: Digest) -> ReleaseFuture<Held>;

    /// Up to `length` bytes of a whole archive.
    fn read(&self, id: Digest, offset: u64, length: u64) -> ReleaseFuture<Vec<u8>>;

    /// Adds to an archive of `total` bytes, unless `offset` is not where it ends now. If the last byte shows that the
    /// hash is wrong, the archive is removed and the refusal is `RELEASE_DAMAGED`.
    fn append(&self, id: Digest, total: u64, offset: u64, bytes: Vec<u8>) -> ReleaseFuture<Held>;

    /// Checks that one of this node's keys has signed a whole archive, which may be of any architecture.
    fn verify(&self, archive: Archive) -> ReleaseFuture<()>;

    /// Verifies a whole archive, checks its architecture and that it is no older than the running program, unpacks the
    /// program and runs it on trial.
    fn prepare(&self, archive: Archive) -> ReleaseFuture<()>;

    /// Begins the handover to a prepared program. If that succeeds, this process ends; [`Self::installation`] has the
    /// outcome in either process. An attempt that is repeated does nothing, unless it was deferred.
    fn install(&self, id: Digest, attempt: Attempt) -> ReleaseFuture<()>;

    /// The same for the program that ran before the last installation. There is only one step back.
    fn go_back(&self, attempt: Attempt) -> ReleaseFuture<()>;

    /// Removes all other archives, except those of the last hour, whose update may be about to start.
    fn retain(&self, ids: BTreeSet<Digest>) -> ReleaseFuture<()>;
}

/// Brings archives from the control nodes into this node's [`ReleaseStore`].
pub trait ArchiveFetcher: Send + Sync + 'static {
    /// Ends once the archive is whole. It continues what an earlier call or process has left, changes to another
    /// control node when one fails, and gives up with `RELEASE_UNAVAILABLE`.
    fn fetch(self: Arc<Self>, id: Digest, total: u64) -> ReleaseFuture<()>;
}
