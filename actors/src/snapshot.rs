//! Verifies a node's snapshots when they arrive, and stores the current snapshot for the next start.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use postroad_cluster::{
    compat::v0,
    id::{NodeId, Version},
    limits::TIME_JUMP_MAX,
    snapshot::{ActiveSnapshot, HeldSnapshot, SignedSnapshot, SnapshotHeader, SnapshotRefusal, check_version},
};
use postroad_core::{
    codec::{self, Message, Since, WireError},
    level::Level,
    time::Clock as _,
};
use postroad_store::{KeyWrite, NodeStore, StoreError, Table};
use postroad_trust::{TrustError, verify_snapshot};
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;

/// The key of the [`StoredSnapshot`].
const SIGNED: &[u8] = b"signed";

/// The key of the decoded snapshot, which is the only row that release 0.1.0 reads and writes. It is written while the
/// cluster is at level 1, so that the node can be rolled back to that release.
const DECODED: &[u8] = b"accepted";

#[derive(Serialize, Deserialize)]
struct StoredSnapshot {
    header: SnapshotHeader,
    signer: Option<NodeId>,
    /// The content, in the bytes that were signed.
    content: Vec<u8>,
    #[serde(default, with = "Since::<2>")]
    signature: Option<SignedSnapshot>,
}

impl Message for StoredSnapshot {
    const NAME: &'static str = "stored snapshot";
}

/// The highest format level in `store`.
pub(crate) fn stored_level(store: &NodeStore) -> Result<Level, StoreError> {
    let rows = store.list(Table::Snapshot)?;
    let mut level = store.level();
    for (_, bytes) in &rows {
        level = level.max(codec::level_of(bytes));
    }
    Ok(level)
}

/// The snapshot in `store`, if there is a readable one.
///
/// # Errors
/// Returns [`StoreError::Newer`] if its level is above `reads`, or any error from the store.
pub(crate) fn load(store: &NodeStore, reads: Level) -> Result<Option<HeldSnapshot>, StoreError> {
    let level = stored_level(store)?;
    if level > reads {
        return Err(StoreError::Newer { file: "node.redb", level, release: None });
    }
    let signed = store.get(Table::Snapshot, SIGNED)?.and_then(|bytes| ok_or_warn(read_signed(&bytes)));
    let decoded = store.get(Table::Snapshot, DECODED)?.and_then(|bytes| ok_or_warn(read_decoded(&bytes)));
    Ok(match (signed, decoded) {
        (Some(signed), Some(decoded)) if signed.active.header == decoded.header => Some(signed),
        // The signed row is missing or outdated, which happens when release 0.1.0 ran here last.
        (_, Some(decoded)) => {
            Some(HeldSnapshot { active: Arc::new(decoded), signed: None, signature: None, unreadable: Vec::new() })
        }
        (signed, None) => signed,
    })
}

fn read_signed(bytes: &[u8]) -> Result<HeldSnapshot, WireError> {
    let StoredSnapshot { header, signer, content, signature } = codec::decode(bytes)?;
    let mut held = HeldSnapshot::read(header, signer, &content)?;
    held.signature = signature.map(Arc::new);
    Ok(held)
}

/// Falls back to the oldest format. If that also fails, returns the error from the current format.
fn read_decoded(bytes: &[u8]) -> Result<ActiveSnapshot, WireError> {
    codec::decode(bytes).or_else(|error| v0::snapshot::decode(bytes).map_err(|_| error))
}

/// An unreadable snapshot is only worth a warning, because a control node sends it again.
fn ok_or_warn<T>(read: Result<T, WireError>) -> Option<T> {
    read.inspect_err(|error| tracing::warn!(%error, "cannot read the stored snapshot; waiting for a new one")).ok()
}

/// Stores the current snapshot for the next start, and calls `then` once it is on disk.
///
/// `then` is also called if the write fails, because a full disk must not hold back newer snapshots. After a crash
/// before the write, the node just fetches the snapshot again.
pub(crate) fn store_then(node: &NodeContext, then: impl FnOnce() + Send + 'static) {
    // A snapshot without its signed bytes came from the disk, and need not be stored again.
    let Some(HeldSnapshot { active, signed: Some(signed), signature, .. }) = node.current_signed_snapshot() else {
        return then();
    };
    let level = active.content.level;
    let version = active.header.version;
    let version_on_disk = Arc::clone(&node.snapshot.stored);
    let was_stored = Arc::clone(&node.snapshot.was_stored);
    let done = move |result: Result<(), StoreError>| {
        match result {
            Ok(()) => version_on_disk.store(version.0, Ordering::Relaxed),
            Err(error) => tracing::error!(%error, "cannot store the snapshot"),
        }
        was_stored.notify_waiters();
        then();
    };
    node.store.raise_level_with_next_write(level);
    let stored = StoredSnapshot {
        header: active.header.clone(),
        signer: active.signer,
        content: signed.to_vec(),
        signature: signature.as_deref().cloned(),
    };
    let signed_row = Some(codec::encode_at(level, &stored));
    // Above level 1, `None` deletes the row.
    let decoded_row = if level == Level::FIRST { Some(codec::encode(&*active)) } else { None };
    let writes = vec![
        KeyWrite { table: Table::Snapshot, key: SIGNED.to_vec(), value: signed_row },
        KeyWrite { table: Table::Snapshot, key: DECODED.to_vec(), value: decoded_row },
    ];
    // The result can be ignored, because `done` gets the error too.
    let _ = node.store.write_then(writes, Box::new(done));
}

/// Deletes the stored snapshot and revocations, so that the next start trusts the control nodes of the identity.
pub(crate) fn forget(store: &NodeStore) -> Result<(), StoreError> {
    store.write(deletions(store)?)
}

/// Returns the writes that [`forget`] applies.
pub(crate) fn deletions(store: &NodeStore) -> Result<Vec<KeyWrite>, StoreError> {
    let rows = store.list(Table::Snapshot)?;
    Ok(rows.into_iter().map(|(key, _)| KeyWrite { table: Table::Snapshot, key, value: None }).collect())
}

/// Why a snapshot was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    /// Its signatures or its hash are wrong.
    #[error("the snapshot from {signer} is invalid: {error}")]
    Untrusted {
        /// The claimed signer.
        signer: NodeId,
        /// What is wrong.
        error: TrustError,
    },
    /// It is signed correctly, but this node cannot use it, or not at this time.
    #[error("{0}")]
    Refused(SnapshotRefusal),
    /// It revokes control nodes that are still members according to the cluster state.
    #[error("the snapshot from {signer} revokes valid control nodes, so {signer} may be compromised")]
    RevokesControls { signer: NodeId },
}

impl SnapshotError {
    /// Whether the error may just mean that another control node's snapshot arrived first.
    pub(crate) const fn is_superseded(&self) -> bool {
        matches!(
            self,
            Self::Refused(SnapshotRefusal::NotNewer { .. })
                | Self::Untrusted { error: TrustError::ContentMismatch, .. }
        )
    }

    /// Whether the same snapshot would be rejected again. A rejection based on time is not final, because this node's
    /// clock may be wrong and get corrected.
    pub(crate) const fn is_final(&self) -> bool {
        !self.is_superseded()
            && !matches!(self, Self::Refused(SnapshotRefusal::Expired | SnapshotRefusal::Early { .. }))
    }
}

/// Verifies a snapshot that just arrived, at most `age_max` after the leader issued it.
///
/// The checks run in this order: the authority's signature for the signer's key, the snapshot's signature, the content
/// hash, the format level, the recipient, the version, the lease and the media table.
///
/// # Errors
/// See [`SnapshotError`]. Nothing is changed in that case.
pub(crate) fn verify(
    context: &NodeContext,
    signed: &SignedSnapshot,
    age_max: Duration,
) -> Result<HeldSnapshot, SnapshotError> {
    let present = context.current_signed_snapshot();
    // A snapshot without content refers to the content that the node has.
    let present_content = present.as_ref().and_then(|held| held.signed.as_deref());
    let encoded_level = signed.content.as_deref().map_or(Level::FIRST, codec::level_of);
    let held = match verify_snapshot(signed, &context.credentials.trust.current(), present_content) {
        Ok(verified) => verified.into_inner(),
        Err(TrustError::ContentMalformed { .. }) if encoded_level > Level::NEWEST => {
            return Err(SnapshotError::Refused(SnapshotRefusal::Newer(encoded_level)));
        }
        Err(error) => return Err(SnapshotError::Untrusted { signer: signed.signer, error }),
    };
    let accepted = &held.active;

    // Reject a level that this release cannot read. It would be written to the header of this node's database, and
    // prevent the node from starting.
    let level = encoded_level.max(accepted.content.level);
    if level > context.settings.release.level {
        return Err(SnapshotError::Refused(SnapshotRefusal::Newer(level)));
    }

    // Compare the clocks first, because a wrong clock fails the check of the snapshot's times.
    context.clock.compare(accepted.header.issued, age_max);
    let version_to_exceed = match present {
        Some(present) if !present.active.yields_to(accepted) => present.active.header.version,
        _ => Version(0),
    };
    check_version(&accepted.header, &context.cluster, context.me, version_to_exceed, context.clock.wall())
        .map_err(SnapshotError::Refused)?;
    if let Err(invalid) = accepted.content.media.check() {
        return Err(SnapshotError::Refused(SnapshotRefusal::Invalid(invalid)));
    }
    let time_jump = accepted.header.issued.since(context.clock.wall());
    context.clock.accept_issue_time(accepted.header.issued);
    if time_jump > TIME_JUMP_MAX {
        context.save_time();
    }
    Ok(held)
}
