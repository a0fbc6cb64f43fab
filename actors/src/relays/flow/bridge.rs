//! Adapts a stream for use by this process itself, such as by the ingress or an image transfer.
//!
//! The application uses the stream directly until a handover affects it. From then on, an in-memory connection sits
//! between the two, and a task carries it like any other flow. The task is needed because the application may be busy
//! for a long time, and cannot be relied on to read the stream to its end.
//!
//! Bulk data also goes through the task, because only the task can use lanes and receive trunk pieces. So does data for
//! a slow reader, which must not pile up in the stream.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Wake, Waker, ready},
    time::Duration,
};

use postroad_cluster::relays::{credit::Carrier, handover::Position};
use postroad_runtime::locks::lock;
use postroad_transport::{
    credit::FlowCredit,
    flow::{FlowCounters, LocalEnd},
    network::{TcpStream, memory},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{carrying, kept::FlowPlace, stream::Stream};
use crate::{
    relays::{RelaysContext, circuits::StreamGuard},
    routed_link::BoxFuture,
};

/// The application's end. If it is dropped without a shutdown, the flow is reset.
pub(super) struct Bridge(Arc<Mutex<Mode>>);

enum Mode {
    Direct(Direct),
    InMemory(TcpStream),
}

struct Direct {
    context: Arc<RelaysContext>,
    /// The flow's number in the node's list.
    number: u64,
    stream: Stream,
    guard: StreamGuard,
    position: Position,
    is_shut_down: bool,
    /// The application's wakers for reading and for writing. They are kept here because the stream forgets them once
    /// the task polls it.
    waiting: [Option<Waker>; 2],
    /// Completes when the other end stops reading. Created once a write has to wait for credit.
    stopped: Option<BoxFuture<'static, ()>>,
}

/// Woken by the stream's tether.
struct Watcher(Weak<Mutex<Mode>>);

impl Bridge {
    pub(super) fn new(context: &Arc<RelaysContext>, number: u64, stream: Stream, guard: StreamGuard) -> Self {
        let context = Arc::clone(context);
        let tether = guard.tether().cloned();
        let position = Position { sent: 0, received: 0 };
        let direct = Direct {
            context,
            number,
            stream,
            guard,
            position,
            is_shut_down: false,
            waiting: [None, None],
            stopped: None,
        };
        let mode = Arc::new(Mutex::new(Mode::Direct(direct)));
        if let Some(tether) = tether {
            let watcher = Waker::from(Arc::new(Watcher(Arc::downgrade(&mode))));
            tether.watch(&watcher);
            // A handover may have started while the flow was opening.
            watcher.wake();
        }
        Self(mode)
    }

    /// Whether the application still uses the stream itself.
    pub(super) fn is_direct(&self) -> bool {
        matches!(*lock(&self.0), Mode::Direct(_))
    }

    pub(super) fn allow_lanes(&self) {
        lock(&self.0).leave_to_task();
    }
}

impl Wake for Watcher {
    /// Moves the stream from the application to the task when a handover marks it. That happens before the other end
    /// learns of the mark, so the application never sees the stream end early. The stream also moves for a trunk's
    /// piece, which must come before the stream's next bytes.
    fn wake(self: Arc<Self>) {
        let Some(mode) = self.0.upgrade() else { return };
        let mut mode = lock(&mode);
        let Mode::Direct(direct) = &mut *mode else { return };
        let Some(tether) = direct.guard.tether() else { return };
        let has_peer_waited = direct.credit().is_some_and(FlowCredit::has_peer_waited);
        if tether.is_in_handover() || tether.pieces.next_offset().is_some() || has_peer_waited {
            mode.leave_to_task();
        } else if let Some(writer) = direct.waiting[1].take() {
            // More credit may have arrived.
            writer.wake();
        }
    }
}

impl Mode {
    fn leave_to_task(&mut self) {
        let Self::Direct(direct) = self else { return };
        let [mut application, flow] = memory::pair();
        if direct.is_shut_down {
            // This completes immediately, and cannot fail on a new connection.
            let _ = application.write.poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
        if let Self::Direct(direct) = std::mem::replace(self, Self::InMemory(application)) {
            direct.carry(LocalEnd::new(flow));
        }
    }
}

impl Direct {
    fn carry(self, end: LocalEnd) {
        let Self { context, number, mut stream, guard, position, waiting, .. } = self;
        for waker in waiting.into_iter().flatten() {
            waker.wake();
        }
        let Some(listed) = context.flows.place(number) else { return };
        // The listed counters count what the application reads and writes. These new ones count the bytes on the
        // stream.
        let counters = Arc::new(FlowCounters::resumed(context.node.clock.clone(), Duration::ZERO, position));
        let place = FlowPlace { counters, ..listed };
        context.node.io_runtime.clone().spawn(async move {
            let pumped = carrying::pump(&context, end, (&mut stream, &guard), &place.counters, false).await;
            carrying::resume(&context, place, pumped, Some(guard)).await;
        });
    }

    fn credit(&self) -> Option<&FlowCredit> {
        self.guard.tether()?.credit.as_ref()
    }

    fn note_waiting<T>(&mut self, half: usize, context: &Context<'_>, polled: Poll<T>) -> Poll<T> {
        if polled.is_pending() {
            self.waiting[half].get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        }
        polled
    }
}

impl AsyncRead for Bridge {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut *lock(&self.0) {
            Mode::Direct(direct) => {
                let (_, receive) = direct.stream.halves().ok_or(io::ErrorKind::NotConnected)?;
                let before = buffer.filled().len();
                let polled = AsyncRead::poll_read(Pin::new(receive), context, buffer);
                direct.position.received += (buffer.filled().len() - before) as u64;
                if let Some(credit) = direct.credit() {
                    credit.note_taken(direct.position.received);
                }
                direct.note_waiting(0, context, polled)
            }
            Mode::InMemory(tcp) => {
                ready!(tcp.read.poll_readable(context))?;
                let count = tcp.read.try_read(buffer.initialize_unfilled())?;
                buffer.advance(count);
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for Bridge {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *lock(&self.0) {
            Mode::Direct(direct) => {
                let available_bytes = direct.credit().map_or(usize::MAX, |credit| credit.room(Carrier::Circuit));
                let (send, _) = direct.stream.halves().ok_or(io::ErrorKind::NotConnected)?;
                if available_bytes == 0 {
                    // A stopped or lost stream gets no more credit, so fall through to a write, which returns the
                    // error.
                    let stopped = direct.stopped.get_or_insert_with(|| {
                        let stopped = send.stopped();
                        Box::pin(async move { _ = stopped.await })
                    });
                    if stopped.as_mut().poll(context).is_pending() {
                        return direct.note_waiting(1, context, Poll::Pending);
                    }
                    direct.stopped = None;
                }
                let allowed = &bytes[..bytes.len().min(available_bytes.max(1))];
                let polled = AsyncWrite::poll_write(Pin::new(send), context, allowed);
                let written = ready!(direct.note_waiting(1, context, polled))?;
                direct.position.sent += written as u64;
                if let Some(credit) = direct.credit() {
                    credit.note_sent(written, Carrier::Circuit);
                }
                Poll::Ready(Ok(written))
            }
            Mode::InMemory(tcp) => tcp.write.poll_write(context, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *lock(&self.0) {
            Mode::Direct(direct) => {
                let (send, _) = direct.stream.halves().ok_or(io::ErrorKind::NotConnected)?;
                ready!(AsyncWrite::poll_shutdown(Pin::new(send), context))?;
                direct.is_shut_down = true;
                Poll::Ready(Ok(()))
            }
            Mode::InMemory(tcp) => tcp.write.poll_shutdown(context),
        }
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        if let Mode::Direct(Direct { stream, is_shut_down: true, .. }) = &mut *lock(&self.0) {
            // Skip the reset, so that the data already sent still arrives.
            drop(stream.take());
        }
    }
}
