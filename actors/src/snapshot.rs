//! The current snapshot of a node: verified when it arrives, and stored for the next start.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use postroad_cluster::{
    compat::v0,
    id::{NodeId, Version},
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

/// The key of the decoded snapshot, which is all that release 0.1.0 reads and writes. It is written for as long as the
/// cluster is at level 1, so that this release can be put back.
const DECODED: &[u8] = b"accepted";

#[derive(Serialize, Deserialize)]
struct StoredSnapshot {
    header: SnapshotHeader,
    signer: Option<NodeId>,
    /// As it was signed.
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
    Ok(rows.iter().map(|(_, bytes)| codec::level_of(bytes)).fold(store.level(), Ord::max))
}

/// The snapshot in `store`, if there is a readable one.
///
/// # Errors
/// [`StoreError::Newer`] if its level is above `reads`, and the failures of the store.
pub(crate) fn load(store: &NodeStore, reads: Level) -> Result<Option<HeldSnapshot>, StoreError> {
    let level = stored_level(store)?;
    if level > reads {
        return Err(StoreError::Newer { file: "node.redb", level, release: None });
    }
    let signed = store.get(Table::Snapshot, SIGNED)?.and_then(|bytes| readable(read_signed(&bytes)));
    let decoded = store.get(Table::Snapshot, DECODED)?.and_then(|bytes| readable(read_decoded(&bytes)));
    Ok(match (signed, decoded) {
        (Some(signed), Some(decoded)) if signed.active.header == decoded.header => Some(signed),
        // An older release has run here since, or ever.
        (_, Some(decoded)) => {
            Some(HeldSnapshot { active: Arc::new(decoded), signed: None, signature: None, unreadable: Vec::new() })
        }
        (signed, None) => signed,
    })
}

fn read_signed(bytes: &[u8]) -> Result<HeldSnapshot, WireError> {
    let StoredSnapshot { header, signer, content, signature } = codec::decode(bytes)?;
    Ok(HeldSnapshot { signature: signature.map(Arc::new), ..HeldSnapshot::read(header, signer, &content)? })
}

fn read_decoded(bytes: &[u8]) -> Result<ActiveSnapshot, WireError> {
    codec::decode(bytes).or_else(|error| v0::snapshot::decode(bytes).map_err(|_| error))
}

fn readable<T>(read: Result<T, WireError>) -> Option<T> {
    // A control node sends it again; nothing else is lost.
    read.inspect_err(|error| tracing::warn!(%error, "stored snapshot unreadable, waiting for the next")).ok()
}

/// Stores the current snapshot for the next start, and calls `then` once it is on disk, or cannot be: a full disk must not hold
/// back what is newer. A crash before that only means that it is fetched again.
pub(crate) fn store_then(node: &NodeContext, then: impl FnOnce() + Send + 'static) {
    // One without its signed bytes came from the disk.
    let Some(HeldSnapshot { active, signed: Some(signed), signature, .. }) = node.held_snapshot() else {
        return then();
    };
    let (level, version, on_disk) = (active.content.level, active.header.version, Arc::clone(&node.snapshot.stored));
    let was_stored = Arc::clone(&node.snapshot.was_stored);
    let done = move |result: Result<(), StoreError>| {
        match result {
            Ok(()) => on_disk.store(version.0, Ordering::Relaxed),
            Err(error) => tracing::error!(%error, "cannot store the snapshot"),
        }
        was_stored.notify_waiters();
        then();
    };
    if let Err(error) = node.store.raise_level(level) {
        return done(Err(error));
    }
    let stored = StoredSnapshot {
        header: active.header.clone(),
        signer: active.signer,
        content: signed.to_vec(),
        signature: signature.as_deref().cloned(),
    };
    let write = |key: &[u8], value| KeyWrite { table: Table::Snapshot, key: key.to_vec(), value };
    let writes = vec![
        write(SIGNED, Some(codec::encode_at(level, &stored))),
        write(DECODED, (level == Level::FIRST).then(|| codec::encode(&*active))),
    ];
    // `done` gets the error too.
    let _ = node.store.write_then(writes, Box::new(done));
}

/// Deletes the stored snapshot and revocations, so that the next start trusts the control nodes of the identity.
pub(crate) fn forget(store: &NodeStore) -> Result<(), StoreError> {
    let rows = store.list(Table::Snapshot)?.into_iter();
    store.write(rows.map(|(key, _)| KeyWrite { table: Table::Snapshot, key, value: None }).collect())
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
    /// It revokes control nodes that the agreed state has.
    RevokesControls { signer: NodeId },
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
            Self::RevokesControls { signer } => {
                write!(f, "the snapshot of {signer} falsely revokes control nodes, so {signer} may be compromised")
            }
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
) -> Result<HeldSnapshot, SnapshotError> {
    let present = context.held_snapshot();
    let content = present.as_ref().and_then(|held| held.signed.as_deref());
    let level = signed.content.as_deref().map_or(Level::FIRST, codec::level_of);
    let newer = |level| SnapshotError::Refused(SnapshotRefusal::Newer(level));
    let held = match verify_snapshot(signed, &context.credentials.trust.current(), content) {
        Ok(verified) => verified.into_inner(),
        Err(TrustError::ContentMalformed { .. }) if level > Level::NEWEST => return Err(newer(level)),
        Err(error) => return Err(SnapshotError::Untrusted { signer: signed.signer, error }),
    };
    let accepted = &held.active;
    // The level goes into the header of this node's database, where a false one would keep the node from starting.
    let level = level.max(accepted.content.level);
    if level > context.settings.release.level {
        return Err(newer(level));
    }
    // Before the check of its times, which a wrong clock fails.
    context.clock.compare(accepted.header.issued, age_max);
    let stays = present.filter(|present| !present.active.yields_to(accepted));
    let active = stays.map_or(Version(0), |present| present.active.header.version);
    check_version(&accepted.header, &context.cluster, context.me, active, context.clock.wall())
        .and_then(|()| accepted.content.media.check().map_err(SnapshotRefusal::Invalid))
        .map_err(SnapshotError::Refused)?;
    context.clock.accept_issue_time(accepted.header.issued);
    Ok(held)
}
