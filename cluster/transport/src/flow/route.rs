//! Chooses whether outgoing data uses the flow's stream or its circuit's trunk, and when the flow opens its own lane.

use std::{future::poll_fn, sync::Arc, task::Poll};

use bytes::Bytes;
use postroad_cluster::{
    limits::{FLOW_READ_BYTES, TRUNK_PIECE_DIVISOR, TRUNK_READ_BYTES},
    relays::lane::trunk::OwnDemand,
};
use quinn::{SendStream, WriteError};

use super::FlowCounters;
use crate::lane::{
    LaneSource,
    trunk::{FlowPieces, Outbox},
};

pub(super) struct Route<'a> {
    counters: &'a FlowCounters,
    pieces: &'a FlowPieces,
    lanes: Option<&'a dyn LaneSource>,
    /// The trunk that carries the flow's last piece, and the piece's end offset, until the piece is known to have
    /// arrived.
    in_flight: Option<(Arc<Outbox>, u64)>,
    demand: OwnDemand,
}

impl<'a> Route<'a> {
    pub(super) fn new(counters: &'a FlowCounters, pieces: &'a FlowPieces, lanes: Option<&'a dyn LaneSource>) -> Self {
        Self { counters, pieces, lanes, in_flight: None, demand: OwnDemand::default() }
    }

    /// Sends the next bytes. Returns true if they were sent on the stream.
    pub(super) async fn send(&mut self, stream: &mut SendStream, bytes: Bytes) -> Result<bool, WriteError> {
        self.in_flight.take_if(|(trunk, end)| trunk.has_arrived(*end));
        let is_large = |lanes: &&dyn LaneSource| bytes.len() as u64 >= lanes.after_bytes() / TRUNK_PIECE_DIVISOR;
        let trunk = match &self.in_flight {
            // Stay on the trunk, because on the stream these bytes would have to wait for the earlier pieces.
            Some((trunk, _)) => Some(Arc::clone(trunk)),
            None => self.lanes.filter(is_large).and_then(|lanes| lanes.trunk(bytes.len())),
        };
        self.await_window(bytes.len()).await;
        if let Some(trunk) = trunk
            && let Some(end) = self.push(&trunk, stream, &bytes)
        {
            trunk.has_capacity_after(end).await;
            return Ok(false);
        }
        self.wait_for_delivery().await;
        stream.write_chunk(bytes).await.map(|()| true)
    }

    /// Sends EOF on the trunk if pieces are still in flight, because the stream could send it only after they arrive.
    /// Returns true if EOF was sent.
    pub(super) fn send_end(&mut self, stream: &SendStream) -> bool {
        let in_flight = self.in_flight.clone().filter(|(trunk, end)| !trunk.has_arrived(*end));
        in_flight.and_then(|(trunk, _)| self.push(&trunk, stream, &Bytes::new())).is_some()
    }

    /// The maximum size of the next read.
    pub(super) fn read_bytes(&self) -> usize {
        if self.lanes.is_some_and(LaneSource::has_trunk) { TRUNK_READ_BYTES } else { FLOW_READ_BYTES }
    }

    fn push(&mut self, trunk: &Arc<Outbox>, stream: &SendStream, bytes: &Bytes) -> Option<u64> {
        if !self.pieces.has_window_for(bytes.len()) {
            return None;
        }
        let end = trunk.push(stream.id().into(), self.counters.sent_bytes(), bytes)?;
        self.pieces.note_sent(bytes.len());
        self.in_flight = Some((Arc::clone(trunk), end));
        Some(end)
    }

    /// Waits until the other end's window fits a piece, or until the bytes can be sent on the stream instead.
    async fn await_window(&mut self, bytes: usize) {
        let pieces = self.pieces;
        tokio::select! {
            biased;
            // The code that opens the window wakes this task.
            () = poll_fn(|_| if pieces.has_window_for(bytes) { Poll::Ready(()) } else { Poll::Pending }) => {}
            () = self.wait_for_delivery() => {}
        }
    }

    /// Waits until all pieces of the flow have arrived.
    pub(super) async fn wait_for_delivery(&mut self) {
        if let Some((trunk, end)) = &self.in_flight {
            trunk.arrival(*end).await;
        }
        self.in_flight = None;
    }

    /// Counts sent bytes, and returns whether the flow now qualifies for its own lane.
    pub(super) fn qualifies_for_lane(&mut self, bytes: usize) -> bool {
        let now = self.counters.last_activity();
        let received = self.counters.received_bytes();
        self.lanes.is_some_and(|lanes| self.demand.add(now, bytes, received, lanes.after_bytes(), lanes.shares()))
    }

    /// Notes that no lane could be opened, which delays the next attempt.
    pub(super) fn pause(&mut self) {
        self.demand.pause(self.counters.last_activity());
    }
}
