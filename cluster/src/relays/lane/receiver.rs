//! The state machine for the receiving end of a lane. It decides where to read the next record and when to acknowledge.

use postroad_core::time::MonotonicTime;

use super::{Message, Violation};
use crate::limits::{LANE_ACK_BYTES, LANE_ACK_DELAY, LANE_IDLE_TICK};

/// The inputs of the receiving end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A record with this many bytes arrived and was authenticated.
    Opened(usize),
    /// The application has consumed the whole record.
    Delivered,
    /// A message on the control stream.
    Message(Message),
    /// The source ended, failed, or delivered data that the sender did not seal.
    Broken,
    /// The time from [`Receiver::next_due`] was reached.
    Tick,
}

/// The actions of the receiving end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Writes to the control stream.
    Send(Message),
    /// Acknowledges on the TCP connection that the application has consumed everything before this offset.
    Acknowledge(u64),
    /// Resets the connection and discards any data buffered for later records.
    Disconnect,
}

/// Where records come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The connection through the relay.
    Connection,
    /// There is no source, because the sender does not know yet that the connection is gone.
    None,
    /// The control stream, which now carries only records.
    ControlStream,
}

/// The receiving end.
#[derive(Debug)]
pub struct Receiver {
    opened: u64,
    delivered: u64,
    acknowledged: u64,
    end: Option<u64>,
    source: Source,
    due: MonotonicTime,
}

impl Receiver {
    /// Creates a receiver for a lane that starts at `offset`. The application has consumed everything before that
    /// offset.
    pub fn new(offset: u64, effects: &mut Vec<Effect>) -> Self {
        effects.push(Effect::Send(Message::Started));
        let source = Source::Connection;
        let due = MonotonicTime::NEVER;
        Self { opened: offset, delivered: offset, acknowledged: offset, end: None, source, due }
    }

    /// The offset of the next record.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.opened
    }

    /// The source of the next record.
    #[must_use]
    pub const fn source(&self) -> Source {
        self.source
    }

    /// Whether all records have arrived.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.end == Some(self.opened)
    }

    /// When the next [`Event::Tick`] is due.
    #[must_use]
    pub fn next_due(&self) -> MonotonicTime {
        if self.source == Source::Connection { self.due } else { MonotonicTime::NEVER }
    }

    /// Handles one event and appends the resulting actions to `effects`.
    pub fn on(&mut self, now: MonotonicTime, event: Event, effects: &mut Vec<Effect>) -> Result<(), Violation> {
        match event {
            Event::Opened(bytes) => {
                self.opened += bytes as u64;
                self.due = self.due.min(now.saturating_add(LANE_ACK_DELAY));
            }
            Event::Delivered => {
                self.delivered = self.opened;
                self.due = self.due.min(now.saturating_add(LANE_ACK_DELAY));
                self.acknowledge(LANE_ACK_BYTES, effects);
            }
            Event::Message(Message::End(offset)) if self.end.is_none() => self.end = Some(offset),
            Event::Message(Message::Abort) if self.end.is_some() => {
                self.disconnect(effects);
                self.source = Source::ControlStream;
            }
            Event::Broken if self.source != Source::ControlStream => self.disconnect(effects),
            Event::Message(_) | Event::Broken => return Err(Violation),
            Event::Tick => self.tick(now, effects),
        }
        if self.is_complete() {
            self.disconnect(effects);
        }
        if self.end.is_some_and(|end| end < self.opened) { Err(Violation) } else { Ok(()) }
    }

    fn tick(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let has_progressed = self.delivered > self.acknowledged;
        self.acknowledge(1, effects);
        self.due = if self.delivered == self.opened {
            MonotonicTime::NEVER
        } else if has_progressed {
            now.saturating_add(LANE_ACK_DELAY)
        } else {
            effects.push(Effect::Send(Message::Busy));
            now.saturating_add(LANE_IDLE_TICK)
        };
    }

    /// Acknowledges the bytes that the application has consumed, if at least `bytes_min` are unacknowledged.
    fn acknowledge(&mut self, bytes_min: u64, effects: &mut Vec<Effect>) {
        if self.source == Source::Connection && self.delivered - self.acknowledged >= bytes_min {
            self.acknowledged = self.delivered;
            self.due = MonotonicTime::NEVER;
            effects.push(Effect::Acknowledge(self.delivered));
        }
    }

    fn disconnect(&mut self, effects: &mut Vec<Effect>) {
        if self.source == Source::Connection {
            self.source = Source::None;
            effects.extend([Effect::Send(Message::Received(self.opened)), Effect::Disconnect]);
        }
    }
}

#[cfg(test)]
mod tests {
    use Effect::{Acknowledge, Disconnect, Send};
    use Event::{Broken, Delivered, Opened, Tick};

    use super::*;

    const END: Event = Event::Message(Message::End(130));
    const ABORT: Event = Event::Message(Message::Abort);

    /// Runs the events on a lane that starts at offset 100. Returns the effects and whether the lane is complete.
    fn run(events: &[Event]) -> Result<(Vec<Effect>, bool), Violation> {
        let mut receiver = Receiver::new(100, &mut Vec::new());
        let mut effects = Vec::new();
        events.iter().try_for_each(|event| receiver.on(MonotonicTime::ZERO, *event, &mut effects))?;
        Ok((effects, receiver.is_complete()))
    }

    #[test]
    fn only_the_sender_can_complete_a_lane() {
        let cases: [(&str, &[Event], u64, bool); 6] = [
            ("the end comes last", &[Opened(30), END], 130, true),
            ("the end overtakes the records", &[END, Opened(10), Opened(20)], 130, true),
            ("an end of file is a loss", &[Opened(10), Broken], 110, false),
            ("EOF after the end was announced", &[END, Opened(10), Broken], 110, false),
            ("the sender notices a loss", &[Opened(10), END, ABORT, Opened(20)], 110, true),
            ("both ends detect the loss simultaneously", &[Opened(10), Broken, END, ABORT, Opened(20)], 110, true),
        ];
        for (name, events, received, is_complete) in cases {
            assert_eq!(run(events), Ok((vec![Send(Message::Received(received)), Disconnect], is_complete)), "{name}");
        }
    }

    #[test]
    fn acknowledges_only_data_delivered_to_the_application() {
        let cases: [(&[Event], &[Effect]); 4] = [
            (&[Opened(10), Delivered], &[]),
            (&[Opened(10), Delivered, Tick, Tick], &[Acknowledge(110)]),
            (&[Opened(1 << 20), Delivered], &[Acknowledge(100 + (1 << 20))]),
            (&[Opened(10), Delivered, Opened(1 << 20), Tick, Tick], &[Acknowledge(110), Send(Message::Busy)]),
        ];
        for (events, effects) in cases {
            assert_eq!(run(events), Ok((effects.to_vec(), false)), "{events:?}");
        }
    }

    #[test]
    fn no_tick_is_due_once_everything_is_acknowledged() {
        let mut receiver = Receiver::new(0, &mut Vec::new());
        for (event, is_due) in [(Opened(1 << 20), true), (Delivered, false), (Opened(1), true), (Delivered, true)] {
            receiver.on(MonotonicTime::ZERO, event, &mut Vec::new()).unwrap();
            assert_eq!(receiver.next_due() != MonotonicTime::NEVER, is_due, "{event:?}");
        }
    }

    #[test]
    fn rejects_protocol_violations() {
        for events in [&[ABORT][..], &[END, END], &[Opened(31), END], &[END, Opened(31)], &[END, ABORT, Broken]] {
            assert_eq!(run(events), Err(Violation), "{events:?}");
        }
    }
}
