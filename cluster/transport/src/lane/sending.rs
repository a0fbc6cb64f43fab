//! The sending end of a lane, which carries out the decisions of the [`Sender`].

use std::{
    future::poll_fn,
    task::{Context, Poll, ready},
};

use postroad_cluster::relays::lane::{
    LaneEnd,
    sender::{Effect, Event, Sender},
};

use super::{
    parts::{Lane, LaneError, Partial, Step, end_round, poll_read, poll_write},
    record::ACK_BYTES,
    ring::Ring,
};
use crate::{credit::Charge, network::TcpRead};

/// The sending end of a lane.
pub(crate) struct Sending {
    lane: Box<Lane>,
    sender: Sender,
    effects: Vec<Effect>,
    ring: Ring,
    /// The partially received next acknowledgment, or `None` once no more can arrive.
    ack: Option<Partial<ACK_BYTES>>,
    /// Whether the ring is being resent on the control stream, which is the lane's final step.
    resends: bool,
    pub(super) is_trunk: bool,
    /// How many small messages the flows had sent to the peer at the last tick.
    sent_messages: Option<u64>,
}

impl Sending {
    /// Creates a sender for the flow's data from `offset` on.
    pub(crate) fn new(lane: Box<Lane>, offset: u64, after_bytes: u64) -> Box<Self> {
        let mut effects = Vec::new();
        let mut sender = Sender::new(lane.clock.now(), offset, lane.round_trip, after_bytes, &mut effects);
        if lane.charge.is_some() {
            sender.rely_on_credit();
        }
        Box::new(Self {
            lane,
            sender,
            effects,
            ring: Ring::new(offset),
            ack: Some(Partial::new()),
            resends: false,
            is_trunk: false,
            sent_messages: None,
        })
    }

    /// Sends the application's data until the flow should return to its stream. `count` is called with the size of each
    /// read.
    pub(crate) async fn carry(&mut self, read: &mut dyn TcpRead, count: impl Fn(usize)) -> Result<LaneEnd, LaneError> {
        self.apply()?;
        poll_fn(|context| {
            let has_progressed = self.read_application(context, read, &count)?.is_ready() | self.round(context)?;
            end_round(context, has_progressed, self.sender.end())
        })
        .await
    }

    /// Waits until all data that the lane accepted has arrived or has been handed to the circuit.
    pub(crate) async fn finish(mut self: Box<Self>) -> Result<(), LaneError> {
        poll_fn(|context| {
            let has_progressed = self.round(context)?;
            let is_done = self.resends && self.lane.control.is_flushed() && self.ring.unwritten().is_empty();
            end_round(context, has_progressed, is_done.then_some(()))
        })
        .await
    }

    fn round(&mut self, context: &mut Context<'_>) -> Result<bool, LaneError> {
        if self.resends {
            return Ok(self.lane.control.poll_flush(context).is_ready() | self.resend(context)?.is_ready());
        }
        let steps = [
            self.lane.control.poll_flush(context),
            self.write_records(context)?,
            self.read_ack(context)?,
            self.tick(context)?,
            self.read_message(context)?,
        ];
        Ok(steps.iter().any(Poll::is_ready))
    }

    fn read_application(&mut self, context: &mut Context<'_>, read: &mut dyn TcpRead, count: impl Fn(usize)) -> Step {
        // Read only when the ring is flushed, so that data is written while it is still in the CPU cache.
        let bytes_max = self.sender.record_bytes().filter(|_| self.ring.unwritten().is_empty());
        let Some(unfilled) = bytes_max.and_then(|bytes_max| self.ring.room(bytes_max)) else { return Poll::Pending };
        let bytes = ready!(poll_read(read, context, unfilled)).map_err(|error| LaneError::Application(error.kind()))?;
        if bytes == 0 {
            return self.handle_event(Event::ApplicationEnded);
        }
        self.ring.seal(&mut self.lane.key, bytes);
        self.lane.owner.count(bytes);
        count(bytes);
        self.handle_event(Event::Sealed(bytes))
    }

    fn write_records(&mut self, context: &mut Context<'_>) -> Step {
        let Some(tcp) = &mut self.lane.tcp else { return Poll::Pending };
        let Ok(bytes) = ready!(poll_write(&mut *tcp.write, context, self.ring.unwritten())) else {
            return self.handle_event(Event::Broken);
        };
        self.ring.written(bytes);
        Poll::Ready(Ok(()))
    }

    fn read_ack(&mut self, context: &mut Context<'_>) -> Step {
        let Some(tcp) = &mut self.lane.tcp else { return Poll::Pending };
        let Some(ack) = &mut self.ack else { return Poll::Pending };
        let ack = ready!(ack.poll(|unfilled| poll_read(&mut *tcp.read, context, unfilled))).ok().flatten();
        if let Some(Ok(offset)) = ack.map(|ack| self.lane.key.open_ack(&ack)) {
            return self.handle_event(Event::Acknowledged(offset));
        }
        self.ack = None;
        // A receiver that has everything resets the connection, and the reset may arrive before its control message.
        if self.sender.end().is_some() { Poll::Ready(Ok(())) } else { self.handle_event(Event::Broken) }
    }

    fn read_message(&mut self, context: &mut Context<'_>) -> Step {
        let message = ready!(self.lane.control.poll_message(context))?;
        self.handle_event(Event::Message(message))
    }

    fn tick(&mut self, context: &mut Context<'_>) -> Step {
        ready!(self.lane.poll_due(context, self.sender.next_due()));
        self.count_messages();
        self.sender.set_grace(self.lane.clock.grace());
        if let Some(round_trip) = self.lane.owner.round_trip() {
            self.sender.measured(round_trip);
        }
        // Without the trunk these flows would fill their slow streams again as soon as they get credit.
        if self.is_trunk && self.lane.owner.has_flows_awaiting_path() {
            self.sender.expect_more(self.lane.clock.now());
        }
        self.handle_event(Event::Tick(self.lane.owner.relay_state()))
    }

    /// Updates the small-message statistics, but only while applications are sending messages. Credit notices are small
    /// packets too, and the lane would otherwise shrink to make way for its own flow's notices.
    fn count_messages(&mut self) {
        let sent_messages = self.lane.charge.as_ref().map(Charge::sent_messages);
        if sent_messages.is_none() || sent_messages != self.sent_messages {
            self.sender.count_messages(self.lane.owner.messages());
        }
        self.sent_messages = sent_messages;
    }

    fn resend(&mut self, context: &mut Context<'_>) -> Step {
        if self.ring.unwritten().is_empty() {
            return Poll::Pending;
        }
        self.lane.control.poll_write(context, self.ring.unwritten()).map_ok(|bytes| self.ring.written(bytes))
    }

    fn handle_event(&mut self, event: Event) -> Step {
        let before = self.sender.end();
        self.sender.on(self.lane.clock.now(), event, &mut self.effects)?;
        if let Some(reason) = self.sender.end().filter(|reason| Some(*reason) != before) {
            self.lane.owner.ends(reason);
        }
        Poll::Ready(self.apply())
    }

    fn apply(&mut self) -> Result<(), LaneError> {
        let Self { lane, ring, .. } = self;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Send(message) => lane.control.queue(message),
                Effect::Release(offset) => ring.release(offset),
                Effect::Resize(bytes) => ring.resize(lane.owner.resize(bytes.max(ring.used_bytes())).min(bytes)),
                Effect::Probe => lane.owner.probe(),
                Effect::Disconnect => {
                    lane.disconnect();
                    lane.owner.disconnected();
                }
                Effect::Stalled(reason, duration) => lane.owner.stalled(reason, duration),
                Effect::Resend(offset) => {
                    ring.rewind(offset)?;
                    self.resends = true;
                }
            }
        }
        lane.note_memory(ring.unfilled_bytes());
        Ok(())
    }
}
