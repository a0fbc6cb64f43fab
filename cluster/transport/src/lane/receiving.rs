//! The receiving end of a lane. It hands the lane to its flow and carries out the decisions of the [`Receiver`].

use std::{
    future::poll_fn,
    io::ErrorKind,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker, ready},
};

use postroad_cluster::{
    limits::LANE_RECEIVE_BYTES,
    relays::lane::{
        Message,
        receiver::{Effect, Event, Receiver, Source},
    },
};

use super::{
    parts::{Lane, LaneError, Step, end_round, poll_read, poll_write},
    record::{Forged, RecordReader},
};
use crate::network::TcpWrite;

/// Holds the next incoming lane until its flow takes it. Clones share the same slot.
#[derive(Clone, Debug, Default)]
pub struct LaneSlot(Arc<Mutex<Slot>>);

#[derive(Debug, Default)]
struct Slot {
    is_reserved: bool,
    lane: Option<Box<Lane>>,
    flow: Option<Waker>,
}

/// A reservation of a slot, which is released on drop.
#[derive(Debug)]
pub struct ReservedSlot(LaneSlot);

impl LaneSlot {
    fn lock(&self) -> MutexGuard<'_, Slot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves the slot. Returns `None` while another lane is being opened for the flow or is waiting in the slot.
    pub fn reserve(&self) -> Option<ReservedSlot> {
        let mut slot = self.lock();
        let is_free = slot.lane.is_none() && !slot.is_reserved;
        slot.is_reserved |= is_free;
        is_free.then(|| ReservedSlot(self.clone()))
    }

    fn poll_take(&self, context: &Context<'_>) -> Poll<Box<Lane>> {
        let mut slot = self.lock();
        slot.flow.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        slot.lane.take().map_or(Poll::Pending, Poll::Ready)
    }
}

impl ReservedSlot {
    /// Hands the lane to the flow.
    pub fn put(self, lane: Box<Lane>) {
        let mut slot = self.0.lock();
        slot.lane = Some(lane);
        if let Some(flow) = slot.flow.take() {
            flow.wake();
        }
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        self.0.lock().is_reserved = false;
    }
}

/// The sequence of a flow's incoming lanes, which the flow polls while it reads its stream.
#[derive(Default)]
pub(crate) struct LaneQueue {
    next: Option<Box<Lane>>,
    begin: Option<u64>,
}

impl LaneQueue {
    /// Returns the next lane once the sender has announced that it starts at `offset`.
    pub(crate) fn poll_at(&mut self, context: &mut Context<'_>, slot: &LaneSlot, offset: u64) -> Poll<Box<Lane>> {
        while self.begin.is_none() {
            match &mut self.next {
                None => self.next = Some(ready!(slot.poll_take(context))),
                Some(lane) => match ready!(lane.control.poll_message(context)) {
                    Ok(Message::Begin(begin)) => self.begin = Some(begin),
                    // The other end did not need this lane.
                    _ => self.next = None,
                },
            }
        }
        self.begin.take_if(|begin| *begin == offset).and_then(|_| self.next.take()).map_or(Poll::Pending, Poll::Ready)
    }
}

/// The destination of a lane's data.
pub(crate) trait LaneOutlet: TcpWrite {
    /// Called when the sender has announced the lane's end offset, after which it may continue on the flow's stream.
    fn note_lane_ends(&mut self) {}
}

/// The receiving end of a lane.
pub(crate) struct Receiving {
    lane: Box<Lane>,
    receiver: Receiver,
    effects: Vec<Effect>,
    records: RecordReader,
    /// The unwritten remainder of the current acknowledgment.
    ack: Vec<u8>,
    /// The next offset to acknowledge. A newer offset replaces it.
    next_ack: Option<u64>,
}

impl Receiving {
    /// Creates a receiver for the flow's data from `offset` on.
    pub(crate) fn new(mut lane: Box<Lane>, offset: u64) -> Box<Self> {
        lane.note_memory(LANE_RECEIVE_BYTES);
        let mut effects = Vec::new();
        let receiver = Receiver::new(offset, &mut effects);
        Box::new(Self { lane, receiver, effects, records: RecordReader::default(), ack: Vec::new(), next_ack: None })
    }

    /// Writes all of the lane's data to the application. `count` is called with the size of each write.
    pub(crate) async fn carry(&mut self, write: &mut dyn LaneOutlet, count: impl Fn(usize)) -> Result<(), LaneError> {
        self.apply();
        poll_fn(|context| {
            self.inject_fault(context, write);
            let steps = [
                self.read_message(context, write)?,
                self.read_record(context)?,
                self.write_application(context, write, &count)?,
                self.tick(context)?,
                self.write_ack(context)?,
                self.lane.control.poll_flush(context),
            ];
            end_round(context, steps.iter().any(Poll::is_ready), self.is_done().then_some(()))
        })
        .await
    }

    fn is_done(&self) -> bool {
        self.receiver.is_complete() && self.records.content().is_empty() && self.lane.control.is_flushed()
    }

    fn read_message(&mut self, context: &mut Context<'_>, outlet: &mut dyn LaneOutlet) -> Step {
        if self.receiver.is_complete() || self.receiver.source() == Source::ControlStream {
            return Poll::Pending;
        }
        let message = ready!(self.lane.control.poll_message(context))?;
        if matches!(message, Message::End(_)) {
            outlet.note_lane_ends();
        }
        self.handle_event(Event::Message(message))
    }

    fn read_record(&mut self, context: &mut Context<'_>) -> Step {
        if self.receiver.is_complete() || !self.records.content().is_empty() {
            return Poll::Pending;
        }
        loop {
            match self.records.open(&mut self.lane.key, self.receiver.offset()) {
                Ok(Some(bytes)) => return self.handle_event(Event::Opened(bytes)),
                Ok(None) => {}
                Err(Forged) => return self.handle_event(Event::Broken),
            }
            let unfilled = self.records.room();
            let bytes = match (self.receiver.source(), &mut self.lane.tcp) {
                (Source::ControlStream, _) => ready!(self.lane.control.poll_read(context, unfilled))?,
                (_, Some(tcp)) => ready!(poll_read(&mut *tcp.read, context, unfilled)).unwrap_or(0),
                (_, None) => return Poll::Pending,
            };
            if bytes == 0 {
                return self.handle_event(Event::Broken);
            }
            self.records.filled(bytes);
        }
    }

    fn write_application(
        &mut self,
        context: &mut Context<'_>,
        write: &mut dyn TcpWrite,
        count: impl Fn(usize),
    ) -> Step {
        if self.records.content().is_empty() {
            // Watch for a reset, which would otherwise go unnoticed while there is nothing to write.
            return write.poll_closed(context).map(|()| Err(LaneError::Application(ErrorKind::ConnectionReset)));
        }
        let written = ready!(poll_write(write, context, self.records.content()));
        let bytes = written.map_err(|error| LaneError::Application(error.kind()))?;
        self.records.taken(bytes);
        self.lane.owner.count(bytes);
        count(bytes);
        if self.records.content().is_empty() { self.handle_event(Event::Delivered) } else { Poll::Ready(Ok(())) }
    }

    fn write_ack(&mut self, context: &mut Context<'_>) -> Step {
        let Some(tcp) = &mut self.lane.tcp else { return Poll::Pending };
        if let Some(offset) = self.next_ack.take_if(|_| self.ack.is_empty()) {
            self.ack.extend(self.lane.key.seal_ack(offset));
        }
        let Ok(bytes) = ready!(poll_write(&mut *tcp.write, context, &self.ack)) else {
            return self.handle_event(Event::Broken);
        };
        self.ack.drain(..bytes);
        Poll::Ready(Ok(()))
    }

    fn tick(&mut self, context: &mut Context<'_>) -> Step {
        ready!(self.lane.poll_due(context, self.receiver.next_due()));
        self.handle_event(Event::Tick)
    }

    fn handle_event(&mut self, event: Event) -> Step {
        self.receiver.on(self.lane.clock.now(), event, &mut self.effects)?;
        self.apply();
        Poll::Ready(Ok(()))
    }

    fn apply(&mut self) {
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Send(message) => self.lane.control.queue(message),
                Effect::Acknowledge(offset) => self.next_ack = Some(offset),
                Effect::Disconnect => {
                    self.lane.disconnect();
                    self.records.discard_sealed();
                }
            }
        }
    }

    /// Performs any injected fault that is enabled.
    fn inject_fault(&mut self, context: &mut Context<'_>, write: &mut dyn TcpWrite) {
        use crate::mutation::{acknowledges_early, trusts_lane_ends};
        if trusts_lane_ends() && self.receiver.source() == Source::None && !self.receiver.is_complete() {
            let _ = write.poll_shutdown(context);
        }
        if let (true, Some(length), Some(tcp)) = (acknowledges_early(), self.records.next_length(), &mut self.lane.tcp)
        {
            let ack = self.lane.key.seal_ack(self.receiver.offset() + (length - super::record::HEADER_BYTES) as u64);
            let _ = poll_write(&mut *tcp.write, context, &ack);
        }
    }
}
