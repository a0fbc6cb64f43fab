//! How a control node answers a node that waits for its next snapshot.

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

/// A poll is answered a round trip before its deadline, so that the answer arrives in time.
const ANSWER_MARGIN: Duration = Duration::from_millis(500);

/// A node that waits, and what the control node answers it with.
pub(super) struct Waiter<'a> {
    pub(super) node: NodeId,
    /// The highest format level that it reads.
    pub(super) reads: Level,
    pub(super) takes_deltas: bool,
    pub(super) share: &'a NodeShare,
    pub(super) consensus: &'a Consensus,
    pub(super) publisher: &'a Publisher,
    pub(super) signer: Signer,
    pub(super) clock: &'a dyn Clock,
}

impl Waiter<'_> {
    /// Waits until the node lacks something, and returns its snapshot. Returns none if the deadline comes first.
    ///
    /// # Errors
    /// If the node was removed, or does not read the cluster's format level, or this control node may no longer sign.
    pub(super) async fn answer(
        &self,
        mut poll: SnapshotPoll,
        deadline: MonotonicTime,
    ) -> Result<Option<SnapshotUpdate>, Refusal> {
        let mut limit =
            self.clock.sleep_until(MonotonicTime(deadline.0.saturating_sub(ANSWER_MARGIN.as_nanos() as u64)));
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
            // The node usually withdraws the poll meanwhile.
            tokio::select! {
                biased;
                () = sleep(self.clock, SPARE_DELAY) => {}
                () = &mut limit => {}
            }
        }
        let mut last = self.share.snapshot(self.clock, poll.have).await;
        let level = self.consensus.state().level;
        if self.reads < level {
            let message = format!("the cluster is at format level {level}, which needs {}", level.releases());
            return Err(Refusal::new(code::LEVEL_UNSUPPORTED, message, "Upgrade this node"));
        }
        let (version, update) = self
            .publisher
            .update(self.consensus, &self.signer, self.node, poll.content_hash, self.takes_deltas)
            .ok_or_else(|| Refusal::new(code::NODE_UNKNOWN, "this node was removed from the cluster", "Join again"))?;
        // It has lost its role during the wait. Nobody would accept the grants that it has just signed.
        if !self.consensus.state().issuers.contains_key(&self.signer.node) {
            return Err(Refusal::new(code::NOT_CERTIFIED, "this node signs no more", "Ask another control node"));
        }
        *last = LastSnapshot { at: self.clock.now(), version };
        Ok(Some(SnapshotUpdate { trace: self.consensus.newest_trace(confirmed.0, version.0), ..update }))
    }
}
