//! Snapshots and reports that carry only what has changed. A cluster uses them from format level 2 on.

use postroad_core::trace::TraceId;
use serde::{Deserialize, Serialize};

use crate::{
    control::releases::Release,
    delta::Delta,
    id::{NodeId, Version},
    snapshot::SignedSnapshot,
};

/// Identifies a snapshot's content without its signatures, so all control nodes compute the same. Nodes only repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentDigest(pub [u8; 32]);

/// A node waits for a snapshot with another content or a newer lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPoll {
    /// The version that the node has.
    pub have: Version,
    /// The hash of its content, as it was signed.
    pub content_hash: Option<[u8; 32]>,
    /// The digest that came with that content. Without one, any newer version is sent.
    pub digest: Option<ContentDigest>,
    /// Whether the node expects the snapshot from another control node, which gets a head start.
    pub is_spare: bool,
}

/// The answer to a [`SnapshotPoll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotUpdate {
    /// It has no content if the node has the same, or if there is a delta.
    pub signed: SignedSnapshot,
    /// From the content that the node has to the new one.
    pub delta: Option<Delta>,
    pub digest: ContentDigest,
    /// The trace of the newest entry in it.
    pub trace: Option<TraceId>,
}

/// A node's report, which a control node forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedReport {
    pub from: NodeId,
    pub release: Release,
    /// From the node's previous report on this connection.
    pub report: Delta,
}
