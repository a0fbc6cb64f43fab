//! How a handover takes a flow off its stream. Each step only sets a flag, so two handovers at once cannot undo each other.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU8, Ordering},
    },
    task::{Poll, Waker},
};

use crate::{credit::FlowCredit, lane::trunk::FlowPieces};

const NAMED: u8 = 1;
const MARKED: u8 = 2;
const DRAINS: u8 = 4;
const STOPS: u8 = 8;
/// The flow has finished, and no flag can be set any more.
const ENDED: u8 = 16;
/// A write has found the application's connection reset. The flow's two directions share nothing else.
const RESET: u8 = 32;

/// What a handover wants of the flow on one stream, what trunks have brought for it, and its credit.
#[derive(Debug, Default)]
pub struct Tether {
    flags: AtomicU8,
    flow: Mutex<Option<Waker>>,
    #[doc(hidden)]
    pub pieces: FlowPieces,
    /// Absent if the other end is of a release that knows no credit.
    #[doc(hidden)]
    pub credit: Option<FlowCredit>,
}

impl Tether {
    #[doc(hidden)]
    pub fn with_credit(credit: Option<FlowCredit>) -> Self {
        Self { credit, ..Self::default() }
    }

    /// The other end is told of this stream, so the flow does not finish before [`Tether::stop`] or [`Tether::drain`].
    /// Returns false if it has finished already.
    pub fn name(&self) -> bool {
        self.set(NAMED)
    }

    /// The other end may finish the stream early, so its end is no end of file for the application. Returns false if
    /// the flow has finished already.
    pub fn mark(&self) -> bool {
        self.set(MARKED)
    }

    /// Both ends have marked the stream: the flow finishes it now, and reads it to its end.
    pub fn stop(&self) {
        self.set(MARKED | DRAINS | STOPS);
    }

    /// The flow reads the stream to its end, whether or not the application takes the bytes.
    pub fn drain(&self) {
        self.set(DRAINS);
    }

    /// Whether the stream was named or marked.
    pub fn is_in_handover(&self) -> bool {
        self.has(NAMED | MARKED)
    }

    /// Has every later step wake `flow`, in place of whatever it woke before.
    pub fn watch(&self, flow: &Waker) {
        *self.flow.lock().unwrap_or_else(PoisonError::into_inner) = Some(flow.clone());
    }

    pub(super) fn is_marked(&self) -> bool {
        self.has(MARKED)
    }

    pub(super) fn drains(&self) -> bool {
        self.has(DRAINS)
    }

    pub(super) fn note_reset(&self) {
        self.flags.fetch_or(RESET, Ordering::SeqCst);
    }

    pub(super) fn was_reset(&self) -> bool {
        self.has(RESET)
    }

    pub(super) fn stops(&self) -> bool {
        self.has(STOPS)
    }

    /// Keeps later handovers from a flow that only sends its last bytes. Returns false if one has begun already.
    pub(super) fn end_unless_in_handover(&self) -> bool {
        let end = |flags: u8| (flags & (NAMED | MARKED) == 0).then_some(flags | ENDED);
        self.flags.fetch_update(Ordering::SeqCst, Ordering::SeqCst, end).is_ok()
    }

    /// Whether a flow whose stream has ended in both directions goes on on another one.
    pub(super) fn poll_is_detached(&self) -> Poll<bool> {
        let end = |flags: u8| {
            let is_marked = flags & MARKED != 0;
            let awaits_answer = flags & NAMED != 0 && flags & DRAINS == 0;
            if is_marked || awaits_answer { None } else { Some(flags | ENDED) }
        };
        match self.flags.fetch_update(Ordering::SeqCst, Ordering::SeqCst, end) {
            Ok(_) => Poll::Ready(false),
            Err(flags) if flags & MARKED != 0 => Poll::Ready(true),
            Err(_) => Poll::Pending,
        }
    }

    fn has(&self, any: u8) -> bool {
        self.flags.load(Ordering::SeqCst) & any != 0
    }

    fn set(&self, more: u8) -> bool {
        let add = |flags| (flags & ENDED == 0).then_some(flags | more);
        let is_set = self.flags.fetch_update(Ordering::SeqCst, Ordering::SeqCst, add).is_ok();
        self.wake();
        is_set
    }

    /// Has the flow look at this again.
    #[doc(hidden)]
    pub fn wake(&self) {
        // Outside the lock, since a waker may do anything.
        let flow = self.flow.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(flow) = flow {
            flow.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_that_has_finished_cannot_be_marked() {
        let tether = Tether::default();
        assert_eq!(tether.poll_is_detached(), Poll::Ready(false));
        assert!(!tether.name() && !tether.mark());
    }

    #[test]
    fn a_flow_is_either_ended_or_handed_over() {
        let (ended, named) = (Tether::default(), Tether::default());
        assert!(ended.end_unless_in_handover() && !ended.name() && !ended.mark());
        assert!(named.name() && !named.end_unless_in_handover());
    }

    #[test]
    fn a_named_flow_waits_to_learn_whether_the_other_end_has_it() {
        for (answer, goes_on) in [(Tether::stop as fn(&Tether), true), (Tether::drain, false)] {
            let tether = Tether::default();
            assert!(tether.name());
            assert_eq!(tether.poll_is_detached(), Poll::Pending);
            answer(&tether);
            assert_eq!(tether.poll_is_detached(), Poll::Ready(goes_on));
        }
    }
}
