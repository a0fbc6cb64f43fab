//! The I/O for trunks, which are lanes shared by the flows of a circuit. [`postroad_cluster::relays::lane::trunk`]
//! describes the protocol. A *piece* is one large read of a flow that travels on a trunk.
//!
//! - `outbox`: the pieces that are waiting to be sent on the lane
//! - `inbox`: the pieces that are waiting for their application
//! - `sorter`: splits the lane's data into pieces

mod inbox;
mod outbox;
mod sorter;

use std::{future::poll_fn, io::IoSlice, sync::Arc};

use postroad_cluster::{limits::LANE_ACK_DELAY, relays::lane::trunk::Notice};
use postroad_core::time::Clock;
use quinn::{ReadExactError, RecvStream, SendStream};

pub use self::{inbox::FlowPieces, outbox::Outbox};
use self::{inbox::Notices, outbox::Pieces, sorter::Demultiplexer};
use super::{Lane, LaneError, LaneQueue, LaneSlot, Receiving, Sending};
use crate::network::TcpWrite as _;

/// The flows of a trunk's circuit.
pub trait TrunkFlows: Send + Sync + 'static {
    /// Calls `act` with the pieces of the flow on `stream`, unless that flow has ended or cannot have started yet.
    /// Wakes the flow if `act` returns true.
    fn with(&self, stream: u64, act: &mut dyn FnMut(&FlowPieces) -> bool);
    /// The stream IDs of all flows.
    fn streams(&self) -> Vec<u64>;
}

/// Whether the other end accepts a trunk on this stream.
pub async fn is_accepted(recv: &mut RecvStream) -> bool {
    matches!(read_notice(recv).await, Ok(Some(Notice::Arrived(0))))
}

async fn read_notice(recv: &mut RecvStream) -> Result<Option<Notice>, LaneError> {
    let mut encoded = [0; Notice::BYTES];
    match recv.read_exact(&mut encoded).await {
        Ok(()) => Ok(Some(Notice::decode(&encoded)?)),
        Err(ReadExactError::FinishedEarly(_)) => Ok(None),
        Err(ReadExactError::ReadError(error)) => Err(LaneError::Circuit(error)),
    }
}

/// Sends pieces until the lane has ended and the receiver has finished. Returns whether all of them have arrived.
pub async fn send(
    outbox: &Arc<Outbox>,
    (lane, after_bytes): (Box<Lane>, u64),
    (mut send, mut recv): (SendStream, RecvStream),
    flows: &dyn TrunkFlows,
) -> bool {
    let pieces = async {
        let mut sending = Sending::new(lane, 0, after_bytes);
        sending.is_trunk = true;
        sending.carry(&mut Pieces::new(outbox), |_| {}).await?;
        let mut rest = outbox.close();
        let last = async {
            send.write_all_chunks(&mut rest).await.map_err(|_| LaneError::Peer)?;
            send.finish().map_err(|_| LaneError::Peer)
        };
        tokio::try_join!(biased; sending.finish(), last)
    };
    let notices = async {
        while let Some(notice) = read_notice(&mut recv).await? {
            match notice {
                Notice::Arrived(bytes) => outbox.arrived(bytes)?,
                Notice::Taken { flow, weight } => flows.with(flow, &mut |pieces| {
                    pieces.note_taken_by_peer(weight);
                    true
                }),
            }
        }
        // Return an error to stop the other half too. It has nothing left to do unless the receiver failed.
        Err::<(), _>(LaneError::Peer)
    };
    let _ = tokio::try_join!(biased; pieces, notices);
    outbox.close();
    outbox.is_settled()
}

/// Dispatches pieces to their flows until the sender has finished. After a failure, the sender detects that pieces are
/// missing.
pub async fn receive(
    slot: &LaneSlot,
    (mut send, mut recv): (SendStream, RecvStream),
    flows: Arc<dyn TrunkFlows>,
    clock: &dyn Clock,
) {
    let notices = Arc::new(Notices::default());
    if send.write_all(&Notice::Arrived(0).encode()).await.is_err() {
        return;
    }
    for stream in flows.streams() {
        flows.with(stream, &mut |pieces| {
            pieces.resend_consumed(&notices);
            false
        });
    }
    let pieces = async {
        let mut queue = LaneQueue::default();
        let mut sorter = Demultiplexer::new(flows, Arc::clone(&notices));
        let lane = tokio::select! {
            biased;
            lane = poll_fn(|context| queue.poll_at(context, slot, 0)) => lane,
            // The sender could not open a lane.
            _ = recv.read_chunk(1, true) => return Err(LaneError::Peer),
        };
        Receiving::new(lane, 0).carry(&mut sorter, |_| {}).await?;
        while let Some(chunk) = recv.read_chunk(usize::MAX, true).await.map_err(LaneError::Circuit)? {
            let sorted = poll_fn(|context| sorter.poll_write(context, &[IoSlice::new(&chunk.bytes)])).await;
            sorted.map_err(|_| LaneError::Peer)?;
        }
        notices.end();
        Ok(())
    };
    let send_notices = async {
        loop {
            notices.changed().await;
            tokio::select! {
                biased;
                () = notices.urgent() => {}
                () = clock.sleep_until(clock.now().saturating_add(LANE_ACK_DELAY)) => {}
            }
            let (encoded, is_last) = notices.take();
            send.write_all(&encoded).await.map_err(|_| LaneError::Peer)?;
            if is_last {
                return Ok(());
            }
        }
    };
    // Dropping the stream finishes it.
    let _ = tokio::try_join!(biased; pieces, send_notices);
}
