//! What both ends of a lane are made of. Each end is one loop that tries every step and waits when none is ready.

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

/// The node of a lane. It is dropped with the lane.
pub trait LaneOwner: Send + Sync {
    /// What the flow's circuit knows of the relay.
    fn relay_state(&self) -> RelayState;
    /// Makes the circuit probe the relay.
    fn probe(&self);
    /// The sender has given the connection up.
    fn disconnected(&self);
    /// The flow has stood still for so long, since the lane was lost.
    fn stalled(&self, reason: LaneEnd, duration: Duration);
    /// Asks for so much memory, and returns what the lane gets.
    fn resize(&self, bytes: usize) -> usize;
    /// Counts bytes of the application.
    fn count(&self, bytes: usize);
    /// The sender ends the lane. Another reason follows if it is lost before all has arrived.
    fn ends(&mut self, reason: LaneEnd);

    /// How the small messages to the same node have fared.
    #[doc(hidden)]
    fn messages(&self) -> Messages {
        Messages::default()
    }

    /// The present round trip through the relay.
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

/// One end of a lane that its relay has joined with the other.
pub struct Lane {
    /// The connection to the relay, until it is given up.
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
    /// A lane with its control stream, which is one of `circuit`. In a box: every flow has room for one, and few have one.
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

    /// Counts so much of the lane's memory against the budget.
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

    /// Ready once `due` has come. A timer that is too early is left running, since setting one costs a system call.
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

/// Why the flow of a lane cannot go on.
#[derive(Debug)]
pub(crate) enum LaneError {
    /// The application's connection has failed.
    Application(ErrorKind),
    /// The other end has given the flow up, or has broken the protocol.
    Peer,
    /// The circuit has ended.
    Circuit(quinn::ReadError),
}

impl From<Violation> for LaneError {
    fn from(Violation: Violation) -> Self {
        Self::Peer
    }
}

/// A step of an end: ready if it has done something.
pub(super) type Step = Poll<Result<(), LaneError>>;

/// Ends a round of steps, which has moved at most one record. It yields, so that the runtime looks for packets before
/// the next round. Four rounds in a row doubled the round trip of small messages beside the lane.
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

/// What has come of a message of fixed length.
pub(super) struct Partial<const N: usize> {
    bytes: [u8; N],
    filled: usize,
}

impl<const N: usize> Partial<N> {
    pub(super) const fn new() -> Self {
        Self { bytes: [0; N], filled: 0 }
    }

    /// The next message; nothing if its source ends before.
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

/// The stream of the circuit on which the two ends talk.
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

    /// Writes some of the queued messages; pending if there are none.
    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_flushed() {
            return Poll::Pending;
        }
        // A write error is ignored, because a peer that has all it needs stops reading. Its messages show whether it
        // has.
        let written = ready!(Pin::new(&mut self.send).poll_write(context, &self.unsent));
        self.unsent.drain(..written.unwrap_or(self.unsent.len()));
        Poll::Ready(())
    }

    pub(super) fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Message, LaneError>> {
        let bytes = ready!(self.message.poll(|room| self.recv.poll_read(context, room))).map_err(LaneError::Circuit)?;
        Poll::Ready(Ok(Message::decode(bytes.ok_or(LaneError::Peer)?)?))
    }

    /// Writes records, behind the last message.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize, LaneError>> {
        if !self.is_flushed() {
            return Poll::Pending;
        }
        Pin::new(&mut self.send).poll_write(context, bytes).map_err(|_| LaneError::Peer)
    }

    pub(super) fn poll_read(&mut self, context: &mut Context<'_>, room: &mut [u8]) -> Poll<Result<usize, LaneError>> {
        self.recv.poll_read(context, room).map_err(LaneError::Circuit)
    }
}

pub(super) fn poll_read(read: &mut dyn TcpRead, context: &mut Context<'_>, room: &mut [u8]) -> Poll<io::Result<usize>> {
    loop {
        ready!(read.poll_readable(context))?;
        match read.try_read(room) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            read => return Poll::Ready(read),
        }
    }
}

/// Writes at least one byte; pending if there is none to write.
pub(super) fn poll_write(write: &mut dyn TcpWrite, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
    if bytes.is_empty() {
        return Poll::Pending;
    }
    match ready!(write.poll_write(context, &[IoSlice::new(bytes)])) {
        Ok(0) => Poll::Ready(Err(ErrorKind::WriteZero.into())),
        written => Poll::Ready(written),
    }
}
