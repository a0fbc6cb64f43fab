//! What is known of a flow while one of its ends changes its worker, and whether the flow may go on afterwards.

use core::time::Duration;

use postroad_core::codec::{self, Message, WireError};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, NodeId, TunnelId},
    limits::{RETURN_RETRY_MAX, RETURN_RETRY_MIN},
};

/// How far one end of a flow has come in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Bytes that it has read from its application.
    pub sent: u64,
    /// Bytes that it has for its application, delivered or pending.
    pub received: u64,
}

impl Position {
    /// Whether each end has exactly what the other has sent. Whatever has gone wrong before, a flow that goes on under
    /// this condition loses and repeats no byte.
    #[must_use]
    pub fn meets(self, other: Self) -> bool {
        if crate::mutation::ignores_positions() {
            return true;
        }
        self.sent == other.received && self.received == other.sent
    }
}

/// Which flow an end belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowIdentity {
    pub link: LinkId,
    /// The generation of the route that it was admitted for.
    pub generation: Generation,
    /// The node at the other end.
    pub peer: NodeId,
    /// Whether this node is the consumer's end.
    pub consumer: bool,
    /// The number by which both ends know it; none until it has opened.
    pub tunnel: Option<TunnelId>,
}

/// What the next worker has to do with a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Open it. Its bytes are those that were read from the application.
    Unopened,
    /// Attach it to a new stream. Its bytes are pending for the application.
    Detached,
    /// Give the application the bytes and an end of file. The other end has finished.
    Delivering,
}

/// A flow as one worker leaves it to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowRecord {
    pub flow: FlowIdentity,
    pub stage: Stage,
    /// For how long it has been open.
    pub age_ms: u64,
    /// Bytes that were read from the application.
    pub sent: u64,
    /// Bytes that were written to the application. The next worker adds the pending bytes that it really has, so that
    /// [`Position::meets`] finds any that were lost on the way.
    pub delivered: u64,
    /// What that sum should be, for a flow whose other end has finished and cannot tell.
    pub received: u64,
    /// Whether the application has had its end of file.
    pub is_shut: bool,
}

impl Message for FlowRecord {
    const NAME: &'static str = "flow record";
}

impl FlowRecord {
    /// The record's length in one byte, the record, and the flow's own bytes.
    #[must_use]
    pub fn pack(&self, bytes: &[u8]) -> Vec<u8> {
        let record = codec::encode(self);
        [&[record.len() as u8][..], &record, bytes].concat()
    }

    /// What [`FlowRecord::pack`] has packed.
    ///
    /// # Errors
    /// If it is anything else.
    pub fn unpack(packed: &[u8]) -> Result<(Self, &[u8]), WireError> {
        let parts = packed.split_first().and_then(|(length, rest)| rest.split_at_checked(usize::from(*length)));
        let (record, bytes) = parts.ok_or(WireError::Malformed { what: Self::NAME })?;
        Ok((codec::decode(record)?, bytes))
    }
}

/// The pause before a node asks again for a peer that is changing its worker. It grows with the wait so far, so it adds a
/// quarter to that wait at most.
#[must_use]
pub fn retry_pause(waited: Duration) -> Duration {
    (waited / 4).clamp(RETURN_RETRY_MIN, RETURN_RETRY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_ends_meet_only_if_each_has_what_the_other_has_sent() {
        let at = |sent, received| Position { sent, received };
        assert!(at(5, 9).meets(at(9, 5)));
        for other in [at(5, 9), at(8, 5), at(10, 5), at(9, 4), at(9, 6)] {
            assert!(!at(5, 9).meets(other), "{other:?}");
        }
    }

    #[test]
    fn the_largest_record_is_unpacked_and_a_cut_one_is_refused() {
        let (link, generation, peer) = (LinkId(u64::MAX), Generation(u64::MAX), NodeId(u64::MAX));
        let flow = FlowIdentity { link, generation, peer, consumer: true, tunnel: Some(TunnelId(u64::MAX)) };
        let (age_ms, sent, delivered) = (u64::MAX, u64::MAX, u64::MAX);
        let record =
            FlowRecord { flow, stage: Stage::Delivering, age_ms, sent, delivered, received: delivered, is_shut: true };
        let packed = record.pack(b"rest");
        assert_eq!(FlowRecord::unpack(&packed), Ok((record, &b"rest"[..])));
        assert!((0..packed.len() - 4).all(|length| FlowRecord::unpack(&packed[..length]).is_err()));
    }
}
