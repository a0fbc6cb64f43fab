//! One flow: copies between an application's TCP connection and a stream of a circuit, half-closes and resets included.
//!
//! No buffer is held while a flow is idle. An error is never forwarded as an end of file: whatever ends the flow before
//! both directions have ended cleanly, dropping its future included, resets both sides.

use std::{
    cell::Cell,
    fmt,
    future::poll_fn,
    io::{self, IoSlice},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
};

use bytes::{Buf, Bytes};
use postroad_cluster::{
    limits::{FLOW_CHUNKS, FLOW_COPY_BYTES, FLOW_EARLY_DATA_BYTES, FLOW_READ_BYTES},
    relays::lane::sender::Burst,
};
use postroad_core::time::{Clock, MonotonicTime};
use quinn::{ReadError, RecvStream, SendStream, StoppedError, VarInt, WriteError};
use tokio::task::yield_now;

use crate::{
    lane::{Lane, LaneError, LaneQueue, LaneSource, OpeningLane, Receiving, Sending},
    network::{TcpRead, TcpStream, TcpWrite},
};

/// The sending half of a circuit's stream.
pub type Sender = SendStream;

/// The receiving half of a circuit's stream.
pub type Receiver = RecvStream;

/// The stream's code for a TCP connection that was reset.
pub const RESET_BY_APPLICATION: u32 = 0x10;

/// The stream's code for a flow that this node has given up.
pub const RESET_BY_NODE: u32 = 0x11;

thread_local! {
    /// An empty read buffer that the flows of a thread share. Allocating one for each small message would cost more than
    /// copying the message.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The bytes of a flow, readable from anywhere.
#[derive(Debug)]
pub struct FlowCounters {
    clock: Arc<dyn Clock>,
    began: MonotonicTime,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    last_activity: AtomicU64,
}

impl FlowCounters {
    /// The counters of a flow that begins now.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let began = clock.now();
        let zero = AtomicU64::new(0);
        Self {
            clock,
            began,
            sent_bytes: zero,
            received_bytes: AtomicU64::new(0),
            last_activity: AtomicU64::new(began.0),
        }
    }

    pub const fn began(&self) -> MonotonicTime {
        self.began
    }

    /// Bytes from the TCP connection into the circuit.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Bytes from the circuit into the TCP connection.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// When the last byte was carried.
    pub fn last_activity(&self) -> MonotonicTime {
        MonotonicTime(self.last_activity.load(Ordering::Relaxed))
    }

    /// Notes bytes that went to the other end.
    pub fn note_sent(&self, bytes: usize) {
        self.count(&self.sent_bytes, bytes);
    }

    /// Notes bytes that came from there.
    pub fn note_received(&self, bytes: usize) {
        self.count(&self.received_bytes, bytes);
    }

    fn count(&self, counter: &AtomicU64, bytes: usize) {
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
        self.last_activity.store(self.clock.now().0, Ordering::Relaxed);
    }
}

/// How a flow ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlowEnd {
    /// Both directions ended cleanly, and the other end has everything.
    Finished,
    /// The TCP connection was reset or failed; the other end's is reset too.
    TcpReset(io::ErrorKind),
    /// The other end reset the flow with this code; the TCP connection is reset too.
    PeerReset(u64),
    /// The circuit ended; the TCP connection is reset.
    CircuitLost(String),
}

impl FlowEnd {
    /// The end in one word, for counters.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Finished => "finished",
            Self::TcpReset(_) => "tcp_reset",
            Self::PeerReset(_) => "peer_reset",
            Self::CircuitLost(_) => "circuit_lost",
        }
    }

    const fn code(&self) -> u32 {
        match self {
            Self::TcpReset(_) | Self::PeerReset(_) => RESET_BY_APPLICATION,
            Self::Finished | Self::CircuitLost(_) => RESET_BY_NODE,
        }
    }
}

impl fmt::Display for FlowEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Finished => f.write_str("both directions ended"),
            Self::TcpReset(kind) => write!(f, "the local TCP connection was reset ({kind})"),
            Self::PeerReset(code) => write!(f, "the other end reset the flow (code {code})"),
            Self::CircuitLost(reason) => write!(f, "the circuit ended: {reason}"),
        }
    }
}

impl From<ReadError> for FlowEnd {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => Self::PeerReset(code.into_inner()),
            other => Self::CircuitLost(other.to_string()),
        }
    }
}

impl From<WriteError> for FlowEnd {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(code) => Self::PeerReset(code.into_inner()),
            other => Self::CircuitLost(other.to_string()),
        }
    }
}

impl From<LaneError> for FlowEnd {
    fn from(error: LaneError) -> Self {
        match error {
            LaneError::Application(kind) => Self::TcpReset(kind),
            LaneError::Peer => Self::PeerReset(RESET_BY_NODE.into()),
            LaneError::Circuit(error) => error.into(),
        }
    }
}

impl From<StoppedError> for FlowEnd {
    fn from(error: StoppedError) -> Self {
        Self::CircuitLost(error.to_string())
    }
}

/// Both sides of a flow. Dropped before `done` it resets them, since quinn would finish a dropped stream as if
/// everything had been sent.
struct Sides {
    read: Box<dyn TcpRead>,
    write: Box<dyn TcpWrite>,
    send: SendStream,
    recv: RecvStream,
    code: u32,
    done: bool,
}

impl Drop for Sides {
    fn drop(&mut self) {
        if !self.done {
            self.write.reset();
            // An error means that the stream has ended already.
            let _ = self.send.reset(VarInt::from_u32(self.code));
            let _ = self.recv.stop(VarInt::from_u32(self.code));
        }
    }
}

/// What an application sends before its flow is admitted: it is forwarded at once and kept until then, so that it can
/// be sent again if the target reports that it connected nothing.
#[derive(Debug, Default)]
pub struct EarlyData {
    kept: Vec<u8>,
    sent: usize,
    ended: bool,
}

impl EarlyData {
    /// The flow opens on another stream: everything is sent again.
    pub const fn rewind(&mut self) {
        self.sent = 0;
    }

    /// What was not sent yet, for [`pump_after`].
    #[must_use]
    pub fn unsent(mut self) -> Bytes {
        Bytes::from(self.kept.split_off(self.sent))
    }

    /// Forwards what the application sends, up to [`FLOW_EARLY_DATA_BYTES`]. Completes when its connection has failed,
    /// and may be dropped at any time.
    pub async fn run(&mut self, tcp: &mut TcpStream, send: &mut SendStream, counters: &FlowCounters) -> FlowEnd {
        loop {
            while let Some(rest) = self.kept.get(self.sent..).filter(|rest| !rest.is_empty()) {
                match send.write(rest).await {
                    Ok(count) => self.sent += count,
                    // The task that waits for the stream's end knows the reason.
                    Err(_) => std::future::pending().await,
                }
            }
            if self.ended || self.kept.len() >= FLOW_EARLY_DATA_BYTES {
                poll_fn(|context| tcp.write.poll_closed(context)).await;
                return FlowEnd::TcpReset(io::ErrorKind::ConnectionReset);
            }
            if let Err(error) = poll_fn(|context| tcp.read.poll_readable(context)).await {
                return tcp_reset(&error);
            }
            self.kept.reserve_exact(FLOW_EARLY_DATA_BYTES - self.kept.len());
            match tcp.read.try_read_behind(&mut self.kept) {
                Ok(0) => self.ended = true,
                Ok(count) => counters.count(&counters.sent_bytes, count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return tcp_reset(&error),
            }
        }
    }
}

/// Copies until both directions have ended or one has failed. What comes in bulk travels on `lanes`, if there are any.
pub async fn pump(
    tcp: TcpStream,
    send: SendStream,
    recv: RecvStream,
    counters: Arc<FlowCounters>,
    lanes: Option<&dyn LaneSource>,
) -> FlowEnd {
    pump_after(tcp, send, recv, Bytes::new(), counters, lanes).await
}

/// The same, after the first bytes of the application, which were read from it already.
pub async fn pump_after(
    tcp: TcpStream,
    send: SendStream,
    recv: RecvStream,
    first: Bytes,
    counters: Arc<FlowCounters>,
    lanes: Option<&dyn LaneSource>,
) -> FlowEnd {
    let TcpStream { read, write, .. } = tcp;
    let mut sides = Sides { read, write, send, recv, code: RESET_BY_NODE, done: false };
    let result = {
        let Sides { read, write, send, recv, .. } = &mut sides;
        // Pinned here, or each idle flow would have room for them twice.
        let up = pin!(async {
            if !first.is_empty() {
                send.write_chunk(first).await?;
            }
            upstream(&mut **read, send, &counters, lanes).await
        });
        let down = pin!(downstream(recv, &mut **write, &counters, lanes));
        tokio::try_join!(biased; up, down)
    };
    let end = result.err().unwrap_or(FlowEnd::Finished);
    sides.code = end.code();
    sides.done = end == FlowEnd::Finished;
    end
}

fn tcp_reset(error: &io::Error) -> FlowEnd {
    FlowEnd::TcpReset(error.kind())
}

/// The other end takes no more of the stream.
fn stopped_by(code: Option<VarInt>) -> FlowEnd {
    code.map_or(FlowEnd::Finished, |code| FlowEnd::PeerReset(code.into_inner()))
}

/// From the TCP connection into the circuit, and in bulk into lanes.
async fn upstream(
    read: &mut dyn TcpRead,
    send: &mut SendStream,
    counters: &FlowCounters,
    lanes: Option<&dyn LaneSource>,
) -> Result<(), FlowEnd> {
    let Some(mut lane) = on_stream(read, send, counters, lanes, None).await? else { return Ok(()) };
    let Some(source) = lanes else { return Ok(()) };
    // Few flows get this far, so none of the others has room for it.
    Box::pin(async move {
        loop {
            let mut sending = Sending::new(lane, counters.sent_bytes(), source.after_bytes());
            let end = sending.carry(read, |bytes| counters.note_sent(bytes)).await?;
            // The flow goes on while the rest of the lane arrives, so that a planned end leaves no gap.
            let next = on_stream(read, send, counters, lanes, end.needs_successor().then(|| source.open()));
            let ((), Some(next)) = tokio::try_join!(async { Ok(sending.finish().await?) }, next)? else {
                return Ok(());
            };
            lane = next;
        }
    })
    .await
}

/// Sends on the flow's own stream: to its end, or until it has a lane.
async fn on_stream(
    read: &mut dyn TcpRead,
    send: &mut SendStream,
    counters: &FlowCounters,
    lanes: Option<&dyn LaneSource>,
    mut opening: Option<OpeningLane>,
) -> Result<Option<Box<Lane>>, FlowEnd> {
    let mut stopped = pin!(send.stopped());
    let mut burst = Burst::default();
    loop {
        tokio::select! {
            biased;
            code = &mut stopped => return Err(stopped_by(code?)),
            opened = poll_fn(|context| opening.as_mut().map_or(Poll::Pending, |it| Pin::new(it).poll(context))) => {
                if let Ok(Some(lane)) = opened {
                    return Ok(Some(lane));
                }
                opening = None;
                burst.pause(counters.last_activity());
            }
            readable = poll_fn(|context| read.poll_readable(context)) => readable.map_err(|error| tcp_reset(&error))?,
        }
        // The flow has a buffer only as long as there is something to read.
        let mut buffer = SPARE_BUFFER.take();
        while !opening.as_ref().is_some_and(OpeningLane::is_finished) {
            buffer.reserve_exact(FLOW_READ_BYTES);
            let count = match read.try_read_behind(&mut buffer) {
                Ok(0) => {
                    SPARE_BUFFER.set(buffer);
                    drop(opening);
                    return finish(send, stopped).await.map(|()| None);
                }
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(tcp_reset(&error)),
            };
            send.write_chunk(take(&mut buffer)).await?;
            counters.note_sent(count);
            if let Some(lanes) = lanes.filter(|_| opening.is_none())
                && burst.add(counters.last_activity(), count) >= lanes.after_bytes()
            {
                opening = Some(lanes.open());
            }
            if count == FLOW_READ_BYTES {
                // It fills a send by itself; a second read would leave a remainder.
                yield_now().await;
            }
        }
        SPARE_BUFFER.set(buffer);
    }
}

/// Says that nothing more comes, and waits until the other end has everything.
async fn finish(
    send: &mut SendStream,
    stopped: Pin<&mut impl Future<Output = Result<Option<VarInt>, StoppedError>>>,
) -> Result<(), FlowEnd> {
    // An error means that the peer has stopped the stream, which `stopped` reports with its reason.
    let _ = send.finish();
    match stopped.await? {
        Some(code) => Err(FlowEnd::PeerReset(code.into_inner())),
        None => Ok(()),
    }
}

/// Takes the buffer's content. A little is copied, so that the large buffer can be reused; much takes the buffer along.
fn take(buffer: &mut Vec<u8>) -> Bytes {
    if buffer.len() >= FLOW_COPY_BYTES {
        return Bytes::from(std::mem::take(buffer));
    }
    let copy = Bytes::copy_from_slice(buffer);
    buffer.clear();
    copy
}

/// From the circuit and its lanes into the TCP connection.
async fn downstream(
    recv: &mut RecvStream,
    write: &mut dyn TcpWrite,
    counters: &FlowCounters,
    lanes: Option<&dyn LaneSource>,
) -> Result<(), FlowEnd> {
    let mut queue = LaneQueue::default();
    loop {
        let offset = counters.received_bytes();
        // An idle flow waits with no more than this.
        let first = tokio::select! {
            biased;
            first = recv.read_chunk(usize::MAX, true) => first?,
            lane = poll_fn(|context| lanes.map_or(Poll::Pending, |it| queue.poll_at(context, it.slot(), offset))) => {
                Receiving::new(lane, offset).carry(write, |bytes| counters.note_received(bytes)).await?;
                continue;
            }
            // While there is nothing to write, a reset would go unnoticed.
            () = poll_fn(|context| write.poll_closed(context)) => {
                return Err(FlowEnd::TcpReset(io::ErrorKind::ConnectionReset));
            }
        };
        let Some(first) = first else {
            return poll_fn(|context| write.poll_shutdown(context)).await.map_err(|error| tcp_reset(&error));
        };
        // A small message is one chunk, and needs no list.
        let Some(second) = at_once(recv.read_chunk(usize::MAX, true)).await.transpose()?.flatten() else {
            write_all(write, &mut [first.bytes], counters).await?;
            continue;
        };
        let mut chunks = vec![Bytes::new(); FLOW_CHUNKS];
        (chunks[0], chunks[1]) = (first.bytes, second.bytes);
        let more = at_once(recv.read_chunks(&mut chunks[2..])).await;
        let count = 2 + more.transpose()?.flatten().unwrap_or(0);
        write_all(write, &mut chunks[..count], counters).await?;
    }
}

/// The result of a future that is ready at its first poll.
async fn at_once<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Writes every chunk, as many as possible in one call.
async fn write_all(write: &mut dyn TcpWrite, chunks: &mut [Bytes], counters: &FlowCounters) -> Result<(), FlowEnd> {
    let mut first = 0;
    loop {
        while chunks.get(first).is_some_and(Bytes::is_empty) {
            first += 1;
        }
        if first == chunks.len() {
            return Ok(());
        }
        let written = poll_fn(|context| {
            let mut slices = [IoSlice::new(&[]); FLOW_CHUNKS];
            let unwritten = &chunks[first..];
            for (slice, chunk) in slices.iter_mut().zip(unwritten) {
                *slice = IoSlice::new(chunk);
            }
            write.poll_write(context, &slices[..unwritten.len()])
        });
        let written = written.await;
        let mut written = written.map_err(|error| tcp_reset(&error))?;
        if written == 0 {
            return Err(FlowEnd::TcpReset(io::ErrorKind::WriteZero));
        }
        counters.count(&counters.received_bytes, written);
        for chunk in &mut chunks[first..] {
            let part = written.min(chunk.len());
            chunk.advance(part);
            written -= part;
        }
    }
}
