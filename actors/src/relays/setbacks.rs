//! Persists each pair's history of relay failures, so that a restart or reload does not end a probation (RP-17).

use std::collections::BTreeMap;

use postroad_cluster::{id::NodeId, limits::PROBATION_FORGOTTEN_AFTER, relays::assignment::Setbacks};
use postroad_core::{
    collect::Collect,
    time::{MonotonicTime, WallTime},
};
use postroad_store::{KeyWrite, StoreError, Table};
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;

/// The stored form of a relay's setbacks. It uses wall time, because the monotonic clock resets on each boot.
#[derive(Serialize, Deserialize)]
pub struct StoredSetbacks {
    relay: NodeId,
    count: u32,
    has_failed: bool,
    wait_ends: WallTime,
}

fn key(peer: NodeId) -> Vec<u8> {
    format!("setbacks/{}", peer.0).into_bytes()
}

/// Loads the stored setbacks that have not expired.
pub(super) fn load(node: &NodeContext, peer: NodeId) -> BTreeMap<NodeId, Setbacks> {
    let stored = read(node, peer).unwrap_or_else(|error| {
        tracing::warn!(%peer, error = error.to_string(), "ignoring the stored relay failure history");
        Vec::new()
    });
    let now = node.now();
    let wall = node.wall();
    let recent = stored.into_iter().filter(|setback| wall.since(setback.wait_ends) <= PROBATION_FORGOTTEN_AFTER);
    let restored = recent.map(|StoredSetbacks { relay, count, has_failed, wait_ends }| {
        let ended = MonotonicTime(now.0.saturating_sub(wall.since(wait_ends).as_nanos() as u64));
        (relay, Setbacks { count, has_failed, wait_ends: ended.saturating_add(wait_ends.since(wall)) })
    });
    restored.collect_map()
}

/// Why the stored setbacks cannot be read.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

fn read(node: &NodeContext, peer: NodeId) -> Result<Vec<StoredSetbacks>, ReadError> {
    let bytes = node.store.get(Table::Setting, &key(peer))?;
    bytes.map_or(Ok(Vec::new()), |bytes| Ok(serde_json::from_slice(&bytes)?))
}

/// Replaces the stored setbacks, without waiting for the disk.
pub(super) fn store(node: &NodeContext, peer: NodeId, all: &BTreeMap<NodeId, Setbacks>) {
    let now = node.now();
    let wall = node.wall();
    let stored = all.iter().map(|(relay, &Setbacks { count, has_failed, wait_ends })| StoredSetbacks {
        relay: *relay,
        count,
        has_failed,
        wait_ends: wall.after(wait_ends.duration_since(now)).before(now.duration_since(wait_ends)),
    });
    let value = serde_json::to_vec(&stored.collect::<Vec<_>>()).ok().filter(|_| !all.is_empty());
    let done = move |written: Result<(), StoreError>| {
        if let Err(error) = written {
            tracing::debug!(%peer, %error, "cannot store the relay failure history; it will be lost on restart");
        }
    };
    // Any error is also passed to `done`.
    let _ = node.store.write_then(vec![KeyWrite { table: Table::Setting, key: key(peer), value }], Box::new(done));
}

/// Removes the record for a node that is no longer a peer.
pub(super) fn forget(node: &NodeContext, peer: NodeId) {
    if node.store.get(Table::Setting, &key(peer)).is_ok_and(|bytes| bytes.is_some()) {
        store(node, peer, &BTreeMap::new());
    }
}
