//! The port for storing release archives, installing a release, and rolling back.
//!
//! An update consists of [`ArchiveFetcher::fetch`], [`ReleaseStore::prepare`] and [`ReleaseStore::install`]. The first
//! two do not affect the running node, and each may be retried.

use std::{collections::BTreeSet, fmt, future::Future, pin::Pin, sync::Arc};

pub use postroad_api::types::Held;
use postroad_cluster::{
    archive::{Archive, Digest},
    refusal::Refusal,
};
use serde::{Deserialize, Serialize};

pub type ReleaseFuture<T> = Pin<Box<dyn Future<Output = Result<T, Refusal>> + Send>>;

/// One attempt to replace the binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// A number chosen by the caller, which the next process uses to identify the outcome.
    pub number: u64,
    /// Whether connections that cannot be handed over are reset. Otherwise they defer the replacement.
    pub force: bool,
}

/// The state of the last attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Either binary may be running, and the node may still roll back.
    UnderWay,
    /// The new binary is healthy, and will also be started after a reboot. If it keeps crashing shortly after it
    /// starts, the supervisor still rolls back, and the outcome becomes `Failed`.
    Done,
    /// The old binary is running. The code is `RELEASE_DEFERRED` if the new binary is not at fault, and otherwise
    /// `RELEASE_NOT_STARTING`.
    Failed(Refusal),
}

/// The installation state of a node. It persists across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Installation {
    /// The archive that the node's binary came from. `None` for the host's own binary.
    pub installed: Option<Digest>,
    /// The version that [`ReleaseStore::go_back`] would restore.
    pub previous: Option<String>,
    /// The number of the last attempt, with its outcome.
    pub last: Option<(u64, Outcome)>,
}

/// The releases on this host.
pub trait ReleaseStore: Send + Sync + fmt::Debug + 'static {
    /// The architecture of the binaries that this host runs.
    fn architecture(&self) -> String;

    /// The ids of the keys in this node's own configuration, to compare with [`Archive::key`].
    fn keys(&self) -> BTreeSet<String>;

    /// There are no change notifications, so poll this while an attempt is in progress.
    fn installation(&self) -> Installation;

    /// The path of the host's own binary, if systemd starts it and it is older than the updated release.
    #[doc(hidden)]
    fn outdated_host_program(&self) -> Option<String> {
        None
    }

    fn held(&self, id: Digest) -> ReleaseFuture<Held>;

    /// Reads up to `length` bytes of a complete archive.
    fn read(&self, id: Digest, offset: u64, length: u64) -> ReleaseFuture<Vec<u8>>;

    /// Appends to an archive of `total` bytes if `offset` matches its current length. If the hash of the completed
    /// archive is wrong, the archive is removed and the error is `RELEASE_DAMAGED`.
    fn append(&self, id: Digest, total: u64, offset: u64, bytes: Vec<u8>) -> ReleaseFuture<Held>;

    /// Checks that a complete archive of any architecture was signed by one of this node's keys.
    fn verify(&self, archive: Archive) -> ReleaseFuture<()>;

    /// Verifies a complete archive, checks its architecture and that it is not older than the running binary, then
    /// unpacks the binary and test-runs it.
    fn prepare(&self, archive: Archive) -> ReleaseFuture<()>;

    /// Starts the handover to a prepared binary. On success, this process exits. [`Self::installation`] reports the
    /// outcome in either process. Repeating an attempt does nothing, unless it was deferred.
    fn install(&self, id: Digest, attempt: Attempt) -> ReleaseFuture<()>;

    /// Like `install`, for the binary that ran before the last installation. Only one step back is possible.
    fn go_back(&self, attempt: Attempt) -> ReleaseFuture<()>;

    /// Removes all other archives, except those from the last hour, whose update may be about to start.
    fn retain(&self, ids: BTreeSet<Digest>) -> ReleaseFuture<()>;
}

/// Downloads archives from the control nodes into this node's [`ReleaseStore`].
pub trait ArchiveFetcher: Send + Sync + 'static {
    /// Completes once the archive is fully downloaded. Resumes a partial download from an earlier call or process,
    /// switches to another control node on failure, and eventually fails with `RELEASE_UNAVAILABLE`.
    fn fetch(self: Arc<Self>, id: Digest, total: u64) -> ReleaseFuture<()>;
}
