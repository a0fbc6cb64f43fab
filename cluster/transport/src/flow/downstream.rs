//! The incoming direction of a flow. It merges the data from the stream, the trunk and lanes in order, and writes it to
//! the application.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::pin,
    task::Poll,
};

use bytes::{Buf as _, Bytes};
use postroad_cluster::{limits::FLOW_CHUNKS, relays::lane::trunk::Piece};
use quinn::RecvStream;

use super::{
    counters::FlowCounters,
    end::{FlowEnd, tcp_reset},
    sink::Sink,
};
use crate::{
    lane::{LaneError, LaneQueue, LaneSource, Receiving, trunk::FlowPieces},
    network::TcpWrite as _,
};

/// Copies until the stream ends. Any code that adds a trunk piece must wake this task.
pub(super) async fn downstream(
    recv: &mut RecvStream,
    write: &mut Sink,
    (counters, pieces): (&FlowCounters, &FlowPieces),
    lanes: Option<&dyn LaneSource>,
) -> Result<(), FlowEnd> {
    let mut queue = LaneQueue::default();
    let mut out = AppWriter { write, counters, pieces, has_ended: false };
    while !out.has_ended {
        let offset = counters.received_bytes();
        let has_piece = || pieces.next_offset().is_some_and(|next| next <= offset);
        // This is all the state that an idle flow holds while it waits. The second slot shows whether there is more
        // than one chunk, which would otherwise take another read of the stream.
        let mut first = [Bytes::new(), Bytes::new()];
        let count = tokio::select! {
            biased;
            () = poll_fn(|_| if has_piece() { Poll::Ready(()) } else { Poll::Pending }) => {
                out.write(&mut []).await?;
                continue;
            }
            count = recv.read_chunks(&mut first) => count?,
            lane = poll_fn(|context| {
                lanes.map_or(Poll::Pending, |lanes| queue.poll_at(context, lanes.slot(), offset))
            }) => {
                out.write.is_on_lane = true;
                Receiving::new(lane, offset).carry(out.write, |bytes| counters.note_received(bytes)).await?;
                continue;
            }
            // Watch for a reset, which would otherwise go unnoticed while there is nothing to write.
            () = poll_fn(|context| out.write.poll_closed(context)) => {
                return Err(FlowEnd::TcpReset(out.write.failure));
            }
        };
        let Some(count) = count else {
            // Trunk pieces may have arrived since the last check.
            out.write(&mut []).await?;
            return if pieces.next_offset().is_some() { Err(LaneError::Peer.into()) } else { out.shut_down().await };
        };
        // A small message is a single chunk, so avoid allocating a vector for it.
        if count == 1 {
            out.write(&mut first[..1]).await?;
            continue;
        }
        let mut chunks = vec![Bytes::new(); FLOW_CHUNKS];
        chunks[..2].swap_with_slice(&mut first);
        let more = poll_once(recv.read_chunks(&mut chunks[2..])).await;
        let count = 2 + more.transpose()?.flatten().unwrap_or(0);
        out.write(&mut chunks[..count]).await?;
    }
    // The EOF came in a trunk piece. The sender learns that it arrived when this end stops the stream.
    Ok(())
}

/// Polls a future once and returns its output if it is ready.
async fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// The writer to the application, and its progress.
struct AppWriter<'a> {
    write: &'a mut Sink,
    counters: &'a FlowCounters,
    pieces: &'a FlowPieces,
    has_ended: bool,
}

impl AppWriter<'_> {
    /// Writes chunks from the stream, along with the trunk pieces that belong before, between and directly after them.
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), FlowEnd> {
        loop {
            let offset = self.counters.received_bytes();
            let before_piece = self.pieces.next_offset().map_or(Some(u64::MAX), |next| next.checked_sub(offset));
            match before_piece.ok_or(LaneError::Peer)? {
                // Boxed, so that the many flows without pieces reserve no memory for this future.
                0 => Box::pin(self.write_pieces(offset)).await?,
                _ if chunks.iter().all(Bytes::is_empty) => return Ok(()),
                bytes_max => self.write_some(chunks, usize::try_from(bytes_max).unwrap_or(usize::MAX)).await?,
            }
        }
    }

    async fn write_pieces(&mut self, offset: u64) -> Result<(), FlowEnd> {
        let mut taken = self.pieces.take(offset);
        let weight = taken.iter().map(|bytes| Piece::weight(bytes.len())).sum();
        let is_last = taken.iter().any(Bytes::is_empty);
        while !taken.iter().all(Bytes::is_empty) {
            self.write_some(&mut taken, usize::MAX).await?;
        }
        self.pieces.note_taken(weight);
        if is_last { self.shut_down().await } else { Ok(()) }
    }

    /// Performs one write of at most `bytes_max` bytes.
    async fn write_some(&mut self, chunks: &mut [Bytes], bytes_max: usize) -> Result<(), FlowEnd> {
        let written = poll_fn(|context| {
            if let [chunk] = &*chunks {
                return self.write.poll_write(context, &[IoSlice::new(&chunk[..chunk.len().min(bytes_max)])]);
            }
            let mut slices = [IoSlice::new(&[]); FLOW_CHUNKS];
            let mut count = 0;
            let mut remaining = bytes_max;
            for chunk in chunks.iter().filter(|chunk| !chunk.is_empty()) {
                let part = &chunk[..chunk.len().min(remaining)];
                slices[count] = IoSlice::new(part);
                remaining -= part.len();
                count += usize::from(!part.is_empty());
            }
            self.write.poll_write(context, &slices[..count])
        });
        let mut written = written.await.map_err(|error| tcp_reset(&error))?;
        if written == 0 {
            return Err(FlowEnd::TcpReset(io::ErrorKind::WriteZero));
        }
        self.counters.note_received(written);
        for chunk in chunks {
            let part = written.min(chunk.len());
            chunk.advance(part);
            written -= part;
        }
        Ok(())
    }

    async fn shut_down(&mut self) -> Result<(), FlowEnd> {
        self.has_ended = true;
        poll_fn(|context| self.write.poll_shutdown(context)).await.map_err(|error| tcp_reset(&error))
    }
}
