//! Defines the flow state that one worker hands over to the next, and the check that decides whether the flow can
//! resume.

use core::time::Duration;

use postroad_core::codec::{self, Message, WireError};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, NodeId, TunnelId},
    limits::{RETURN_RETRY_MAX, RETURN_RETRY_MIN},
};

/// The byte counts at one end of a flow, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Bytes read from the local application.
    pub sent: u64,
    /// Bytes received for the local application, whether delivered or pending.
    pub received: u64,
}

impl Position {
    /// Whether each end has received exactly what the other has sent. A flow that resumes under this condition neither
    /// loses nor repeats a byte, regardless of earlier failures.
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
    /// The ID that both ends use for the flow, or `None` until it has opened.
    pub tunnel: Option<TunnelId>,
}

/// What the next worker has to do with a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Open the flow. The attached bytes were read from the application.
    Unopened,
    /// Attach the flow to a new stream. The attached bytes are pending delivery to the application.
    Detached,
    /// Deliver the attached bytes and then EOF to the application. The other end has finished.
    Delivering,
}

/// The record of a flow that one worker hands over to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowRecord {
    pub flow: FlowIdentity,
    pub stage: Stage,
    /// How long the flow has been open.
    pub age_ms: u64,
    /// Bytes that were read from the application.
    pub sent: u64,
    /// Bytes written to the application. The next worker adds the pending bytes that it actually received, so that
    /// [`Position::meets`] detects any that were lost in the handover.
    pub delivered: u64,
    /// The expected value of that sum, for a flow whose other end has finished and can no longer confirm it.
    pub received: u64,
    /// Whether EOF has been sent to the application.
    pub is_shut: bool,
}

impl Message for FlowRecord {
    const NAME: &'static str = "flow record";
}

impl FlowRecord {
    /// Encodes the record's length as one byte, followed by the record and the flow's buffered bytes.
    #[must_use]
    pub fn pack(&self, bytes: &[u8]) -> Vec<u8> {
        let record = codec::encode(self);
        [&[record.len() as u8][..], &record, bytes].concat()
    }

    /// Decodes the output of [`FlowRecord::pack`].
    ///
    /// # Errors
    ///
    /// Fails if the input is malformed.
    pub fn unpack(packed: &[u8]) -> Result<(Self, &[u8]), WireError> {
        let parts = packed.split_first().and_then(|(length, rest)| rest.split_at_checked(usize::from(*length)));
        let (record, bytes) = parts.ok_or(WireError::Malformed { what: Self::NAME })?;
        Ok((codec::decode(record)?, bytes))
    }
}

/// Returns the delay before retrying a peer that is in a handover. The delay grows with the time already waited, so it
/// adds at most a quarter to the total wait.
#[must_use]
pub fn retry_pause(waited: Duration) -> Duration {
    (waited / 4).clamp(RETURN_RETRY_MIN, RETURN_RETRY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_match_only_if_each_end_received_all_the_other_sent() {
        let at = |sent, received| Position { sent, received };
        assert!(at(5, 9).meets(at(9, 5)));
        for other in [at(5, 9), at(8, 5), at(10, 5), at(9, 4), at(9, 6)] {
            assert!(!at(5, 9).meets(other), "{other:?}");
        }
    }

    #[test]
    fn largest_record_round_trips_and_truncated_records_are_rejected() {
        let link = LinkId(u64::MAX);
        let generation = Generation(u64::MAX);
        let peer = NodeId(u64::MAX);
        let flow = FlowIdentity { link, generation, peer, consumer: true, tunnel: Some(TunnelId(u64::MAX)) };
        let age_ms = u64::MAX;
        let sent = u64::MAX;
        let delivered = u64::MAX;
        let record =
            FlowRecord { flow, stage: Stage::Delivering, age_ms, sent, delivered, received: delivered, is_shut: true };
        let packed = record.pack(b"rest");
        assert_eq!(FlowRecord::unpack(&packed), Ok((record, &b"rest"[..])));
        assert!((0..packed.len() - 4).all(|length| FlowRecord::unpack(&packed[..length]).is_err()));
    }
}
