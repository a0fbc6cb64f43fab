//! The current snapshot of a node: verified when it arrives, and stored for the next start.

use std::{fmt, time::Duration};

use postroad_cluster::{
    id::{NodeId, Version},
    snapshot::{ActiveSnapshot, SignedSnapshot, SnapshotRefusal, check_version},
};
use postroad_core::{codec, time::Clock as _};
use postroad_store::{KeyWrite, NodeStore, StoreError, Table};
use postroad_trust::{TrustError, verify_snapshot};

use crate::context::NodeContext;

const KEY: &[u8] = b"accepted";

/// The snapshot in `store`, if there is a readable one.
pub(crate) fn load(store: &NodeStore) -> Result<Option<ActiveSnapshot>, StoreError> {
    let Some(bytes) = store.get(Table::Snapshot, KEY)? else { return Ok(None) };
    match codec::decode(&bytes) {
        Ok(accepted) => Ok(Some(accepted)),
        Err(error) => {
            // A control node sends it again; nothing else is lost.
            tracing::warn!(%error, "stored snapshot unreadable, waiting for the next");
            Ok(None)
        }
    }
}

/// Stores a snapshot for the next start. It takes effect at once: a crash before it is on disk only means that it is
/// fetched again.
pub(crate) fn store(store: &NodeStore, accepted: &ActiveSnapshot) {
    store_then(store, accepted, || {});
}

/// The same, and calls `then` once it is on disk, or cannot be: a full disk must not hold back what is newer.
pub(crate) fn store_then(store: &NodeStore, accepted: &ActiveSnapshot, then: impl FnOnce() + Send + 'static) {
    let put = KeyWrite { table: Table::Snapshot, key: KEY.to_vec(), value: Some(codec::encode(accepted)) };
    let done = move |result: Result<(), StoreError>| {
        if let Err(error) = result {
            tracing::error!(%error, "cannot store the snapshot");
        }
        then();
    };
    // `done` gets the error too.
    let _ = store.write_then(vec![put], Box::new(done));
}

/// Why a snapshot was rejected.
#[derive(Debug)]
pub(crate) enum SnapshotError {
    /// Its signatures or its hash are wrong.
    Untrusted {
        /// Who has signed it, as it claims.
        signer: NodeId,
        /// What is wrong.
        error: TrustError,
    },
    /// It is not for this node, or not for now.
    Refused(SnapshotRefusal),
}

impl SnapshotError {
    /// Whether another control node was merely quicker.
    pub(crate) const fn is_overtaken(&self) -> bool {
        matches!(
            self,
            Self::Refused(SnapshotRefusal::NotNewer { .. })
                | Self::Untrusted { error: TrustError::ContentMismatch, .. }
        )
    }

    /// Whether the same snapshot would be refused again; not so once a wrong clock is set.
    pub(crate) const fn is_final(&self) -> bool {
        !self.is_overtaken() && !matches!(self, Self::Refused(SnapshotRefusal::Expired | SnapshotRefusal::Early { .. }))
    }
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Untrusted { signer, error } => write!(f, "the snapshot of {signer} is invalid: {error}"),
            Self::Refused(refusal) => refusal.fmt(f),
        }
    }
}

/// Checks a snapshot for this node: the authority's signature for the signer's key, the signature, the content's hash,
/// then recipient, version, lease and media table. It has just arrived, at most `age_max` after the leader has issued it.
///
/// # Errors
/// See [`SnapshotError`]; nothing was changed.
pub(crate) fn verify(
    context: &NodeContext,
    signed: &SignedSnapshot,
    age_max: Duration,
) -> Result<ActiveSnapshot, SnapshotError> {
    let present = context.snapshot();
    let held = present.as_ref().map(|accepted| codec::encode(&accepted.content));
    let accepted = verify_snapshot(signed, &context.credentials.trust.current(), held.as_deref())
        .map_err(|error| SnapshotError::Untrusted { signer: signed.signer, error })?
        .into_inner();
    // Before the check of its times, which a wrong clock fails.
    context.clock.compare(accepted.header.issued, age_max);
    let stays = present.filter(|present| !present.yields_to(&accepted));
    let active = stays.map_or(Version(0), |present| present.header.version);
    check_version(&accepted.header, &context.cluster, context.me, active, context.clock.wall())
        .and_then(|()| accepted.content.media.check().map_err(SnapshotRefusal::Invalid))
        .map_err(SnapshotError::Refused)?;
    context.clock.accept_issue_time(accepted.header.issued);
    Ok(accepted)
}
