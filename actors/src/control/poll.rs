//! Handles a node's long poll for its next snapshot on a control node.

use std::time::Duration;

use postroad_cluster::{
    control::wire::update::{SnapshotPoll, SnapshotUpdate},
    id::{NodeId, Version},
    limits::{SPARE_DELAY, VERSION_AHEAD_MAX},
    refusal::{Refusal, code},
};
use postroad_core::{
    level::Level,
    time::{Clock, MonotonicTime},
};
use postroad_raft::Consensus;

use super::{
    inbound::{LastSnapshot, NodeShare},
    publisher::Publisher,
    signer::Signer,
};
use crate::ports::sleep;

/// A poll gets its response one round trip before the deadline, so that the response arrives in time.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

/// A polling node, and everything that the control node needs to respond to it.
pub(super) struct PendingPoll<'a> {
    pub(super) node: NodeId,
    /// The highest format level that the node supports.
    pub(super) reads: Level,
    pub(super) takes_deltas: bool,
    pub(super) share: &'a NodeShare,
    pub(super) consensus: &'a Consensus,
    pub(super) publisher: &'a Publisher,
    pub(super) signer: Signer,
    pub(super) clock: &'a dyn Clock,
}

impl PendingPoll<'_> {
    /// Waits until the node's snapshot is out of date, and returns the update. Returns `None` if the deadline comes
    /// first.
    ///
    /// # Errors
    ///
    /// Fails if the node was removed or does not support the cluster's format level, or if this control node may no
    /// longer sign.
    pub(super) async fn answer(
        &self,
        mut poll: SnapshotPoll,
        deadline: MonotonicTime,
    ) -> Result<Option<SnapshotUpdate>, Refusal> {
        let mut limit =
            self.clock.sleep_until(MonotonicTime(deadline.0.saturating_sub(RESPONSE_MARGIN.as_nanos() as u64)));
        let mut applied = self.consensus.applied();
        // A version far ahead of the state comes from a removed control node. It is treated as 0, so that the node gets
        // a snapshot and learns of that removal.
        if poll.have.0 > self.consensus.state().version.0 + VERSION_AHEAD_MAX {
            poll.have = Version(0);
        }
        let mut confirmed = poll.have;
        while let Some(version) = self.publisher.confirm(self.consensus, self.node, &poll) {
            confirmed = confirmed.max(version);
            tokio::select! {
                biased;
                alive = applied.changed() => if !alive { return Ok(None) },
                () = &mut limit => return Ok(None),
            }
        }
        if poll.is_spare {
            // The node usually cancels the poll during this delay.
            tokio::select! {
                biased;
                () = sleep(self.clock, SPARE_DELAY) => {}
                () = &mut limit => {}
            }
        }
        let mut last = self.share.snapshot(self.clock, poll.have).await;
        let level = self.consensus.state().level;
        if self.reads < level {
            let message = format!("the cluster is at format level {level}, which requires {}", level.releases());
            return Err(Refusal::new(code::LEVEL_UNSUPPORTED, message, "Upgrade this node"));
        }
        let (version, update) = self
            .publisher
            .update(self.consensus, &self.signer, self.node, poll.content_hash, self.takes_deltas)
            .ok_or_else(|| Refusal::new(code::NODE_UNKNOWN, "this node was removed from the cluster", "Join again"))?;
        // This control node may have lost its role during the wait, and nobody would accept the grants that it just
        // signed.
        if !self.consensus.state().issuers.contains_key(&self.signer.node) {
            return Err(Refusal::new(
                code::NOT_CERTIFIED,
                "this control node no longer signs snapshots",
                "Try another control node",
            ));
        }
        *last = LastSnapshot { at: self.clock.now(), version };
        Ok(Some(SnapshotUpdate { trace: self.consensus.newest_trace(confirmed.0, version.0), ..update }))
    }
}
