//! Delta-encoded snapshots and reports, which a cluster uses at format level 2 and above.

use postroad_core::trace::TraceId;
use serde::{Deserialize, Serialize};

use crate::{
    control::releases::Release,
    delta::Delta,
    id::{NodeId, Version},
    snapshot::SignedSnapshot,
};

/// A digest of a snapshot's content. It excludes signatures, so every control node computes the same value. Nodes only
/// echo it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentDigest(pub [u8; 32]);

/// A long poll for a snapshot with different content or a newer lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPoll {
    /// The version that the node has.
    pub have: Version,
    /// The signed hash of that snapshot's content.
    pub content_hash: Option<[u8; 32]>,
    /// The digest that came with that content. If it is `None`, any newer version is sent.
    pub digest: Option<ContentDigest>,
    /// Whether the node expects the snapshot from another control node, which gets a head start.
    pub is_spare: bool,
}

/// The response to a [`SnapshotPoll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotUpdate {
    /// The signed snapshot. Its content is omitted if the node already has it, or if `delta` is set.
    pub signed: SignedSnapshot,
    /// The delta from the node's current content to the new content.
    pub delta: Option<Delta>,
    pub digest: ContentDigest,
    /// The trace ID of the newest log entry that the snapshot reflects.
    pub trace: Option<TraceId>,
}

/// A node's report, which a control node forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedReport {
    pub from: NodeId,
    pub release: Release,
    /// The delta from the node's previous report on this connection.
    pub report: Delta,
}
