//! The building blocks shared by both ends of a lane. Each end is a single loop that polls every step and sleeps when
//! none is ready.

use std::{
    fmt,
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use postroad_cluster::relays::lane::{LaneEnd, Message, Violation, courtesy::Messages, sender::RelayState};
use postroad_core::time::{Clock, MonotonicTime, Timer};
use quinn::{RecvStream, SendStream};

use super::record::LaneKey;
use crate::{
    credit::Charge,
    network::{TcpRead, TcpStream, TcpWrite},
};

/// The lane's interface to the node that owns it. It is dropped with the lane.
pub trait LaneOwner: Send + Sync {
    /// The state of the relay, as the flow's circuit sees it.
    fn relay_state(&self) -> RelayState;
    /// Makes the circuit probe the relay.
    fn probe(&self);
    /// Reports that the sender has abandoned the TCP connection.
    fn disconnected(&self);
    /// Reports that the flow stalled for `duration` because the lane was lost.
    fn stalled(&self, reason: LaneEnd, duration: Duration);
    /// Requests `bytes` of buffer memory and returns the amount granted.
    fn resize(&self, bytes: usize) -> usize;
    /// Counts application bytes.
    fn count(&self, bytes: usize);
    /// Reports why the sender is ending the lane. It is called again if the lane is lost before all data has arrived.
    fn ends(&mut self, reason: LaneEnd);

    /// Delay statistics for the small messages to the same node.
    #[doc(hidden)]
    fn messages(&self) -> Messages {
        Messages::default()
    }

    /// The current round-trip time through the relay.
    #[doc(hidden)]
    fn round_trip(&self) -> Option<Duration> {
        None
    }

    /// Whether flows of the lane's circuit wait for credit although their readers are not slow.
    #[doc(hidden)]
    fn has_flows_awaiting_path(&self) -> bool {
        false
    }

    /// An empty charge on the node's budget, if the flows of the lane's circuit have credit.
    #[doc(hidden)]
    fn charge(&self) -> Option<Charge> {
        None
    }
}

/// One end of a lane that the relay has connected to the other end.
pub struct Lane {
    /// The connection to the relay, or `None` once it has been abandoned.
    pub(super) tcp: Option<TcpStream>,
    pub(super) control: ControlStream,
    pub(super) key: LaneKey,
    pub(super) round_trip: Duration,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) owner: Box<dyn LaneOwner>,
    pub(super) charge: Option<Charge>,
    timer: Option<(MonotonicTime, Timer)>,
}

impl fmt::Debug for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lane").field("tcp", &self.tcp).finish_non_exhaustive()
    }
}

impl Lane {
    /// Creates a lane whose control stream belongs to `circuit`. It is boxed because every flow reserves space for a
    /// lane, but few have one.
    pub fn new(
        tcp: TcpStream,
        circuit: &quinn::Connection,
        (send, recv): (SendStream, RecvStream),
        round_trip: Duration,
        clock: Arc<dyn Clock>,
        owner: Box<dyn LaneOwner>,
    ) -> Box<Self> {
        let key = LaneKey::new(circuit, send.id().into());
        let control = ControlStream { send, recv, unsent: Vec::new(), message: Partial::new() };
        let charge = owner.charge();
        Box::new(Self { tcp: Some(tcp), control, key, round_trip, clock, owner, charge, timer: None })
    }

    /// Charges `bytes` of the lane's memory to the budget.
    pub(super) fn note_memory(&mut self, bytes: usize) {
        if let Some(charge) = &mut self.charge {
            charge.set(bytes as u64);
        }
    }

    pub(super) fn disconnect(&mut self) {
        if let Some(mut tcp) = self.tcp.take() {
            tcp.write.reset();
        }
    }

    /// Returns `Ready` once `due` is reached. A timer that would fire too early is left running, because resetting it
    /// costs a system call.
    pub(super) fn poll_due(&mut self, context: &mut Context<'_>, due: MonotonicTime) -> Poll<()> {
        if due == MonotonicTime::NEVER {
            return Poll::Pending;
        }
        loop {
            self.timer.take_if(|(set, _)| *set > due);
            let (set, timer) = self.timer.get_or_insert_with(|| (due, self.clock.sleep_until(due)));
            ready!(timer.as_mut().poll(context));
            let is_due = *set == due;
            self.timer = None;
            if is_due {
                return Poll::Ready(());
            }
        }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.disconnect();
    }
}

/// Why a lane's flow cannot continue.
#[derive(Debug)]
pub(crate) enum LaneError {
    /// The application's connection has failed.
    Application(ErrorKind),
    /// The other end aborted the flow or violated the protocol.
    Peer,
    /// The circuit has ended.
    Circuit(quinn::ReadError),
}

impl From<Violation> for LaneError {
    fn from(Violation: Violation) -> Self {
        Self::Peer
    }
}

/// The result of one step of a lane end. `Ready` means that the step made progress.
pub(super) type Step = Poll<Result<(), LaneError>>;

/// Ends a round of steps, which has moved at most one record. It yields so that the runtime polls for packets before
/// the next round. Running four rounds in a row doubled the round-trip time of small messages next to the lane.
pub(super) fn end_round<T>(
    context: &mut Context<'_>,
    has_progressed: bool,
    outcome: Option<T>,
) -> Poll<Result<T, LaneError>> {
    if has_progressed && outcome.is_none() {
        let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
    }
    outcome.map_or(Poll::Pending, |outcome| Poll::Ready(Ok(outcome)))
}

/// A partially received fixed-length message.
pub(super) struct Partial<const N: usize> {
    bytes: [u8; N],
    filled: usize,
}

impl<const N: usize> Partial<N> {
    pub(super) const fn new() -> Self {
        Self { bytes: [0; N], filled: 0 }
    }

    /// Reads the next message. Returns `None` if the source ends first.
    pub(super) fn poll<E>(
        &mut self,
        mut read: impl FnMut(&mut [u8]) -> Poll<Result<usize, E>>,
    ) -> Poll<Result<Option<[u8; N]>, E>> {
        while self.filled < N {
            match ready!(read(&mut self.bytes[self.filled..]))? {
                0 => return Poll::Ready(Ok(None)),
                count => self.filled += count,
            }
        }
        self.filled = 0;
        Poll::Ready(Ok(Some(self.bytes)))
    }
}

/// The circuit stream that carries the lane's control messages.
pub(super) struct ControlStream {
    send: SendStream,
    recv: RecvStream,
    unsent: Vec<u8>,
    message: Partial<{ Message::BYTES }>,
}

impl ControlStream {
    pub(super) fn queue(&mut self, message: Message) {
        // `Busy` is the only message that is repeated, and must not pile up for a peer that reads nothing.
        if message != Message::Busy || self.is_flushed() {
            self.unsent.extend(message.encode());
        }
    }

    pub(super) const fn is_flushed(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Writes some of the queued messages. Returns `Pending` if there are none.
    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_flushed() {
            return Poll::Pending;
        }
        // Ignore write errors, because a peer that has everything it needs stops reading. Its messages show whether
        // that is the case.
        let written = ready!(Pin::new(&mut self.send).poll_write(context, &self.unsent));
        self.unsent.drain(..written.unwrap_or(self.unsent.len()));
        Poll::Ready(())
    }

    pub(super) fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Message, LaneError>> {
        let bytes =
            ready!(self.message.poll(|unfilled| self.recv.poll_read(context, unfilled))).map_err(LaneError::Circuit)?;
        Poll::Ready(Ok(Message::decode(bytes.ok_or(LaneError::Peer)?)?))
    }

    /// Writes records, after all queued messages.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize, LaneError>> {
        if !self.is_flushed() {
            return Poll::Pending;
        }
        Pin::new(&mut self.send).poll_write(context, bytes).map_err(|_| LaneError::Peer)
    }

    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        unfilled: &mut [u8],
    ) -> Poll<Result<usize, LaneError>> {
        self.recv.poll_read(context, unfilled).map_err(LaneError::Circuit)
    }
}

pub(super) fn poll_read(
    read: &mut dyn TcpRead,
    context: &mut Context<'_>,
    unfilled: &mut [u8],
) -> Poll<io::Result<usize>> {
    loop {
        ready!(read.poll_readable(context))?;
        match read.try_read(unfilled) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            read => return Poll::Ready(read),
        }
    }
}

/// Writes at least one byte. Returns `Pending` if `bytes` is empty.
pub(super) fn poll_write(write: &mut dyn TcpWrite, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
    if bytes.is_empty() {
        return Poll::Pending;
    }
    match ready!(write.poll_write(context, &[IoSlice::new(bytes)])) {
        Ok(0) => Poll::Ready(Err(ErrorKind::WriteZero.into())),
        written => Poll::Ready(written),
    }
}
