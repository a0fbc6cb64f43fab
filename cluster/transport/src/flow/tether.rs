//! Detaches a flow from its stream during a handover, so that the flow can continue on a new stream.
//!
//! The node that hands over and its peer each have a [`Tether`] for the flow, and take these steps:
//!
//! 1. The node calls [`Tether::name`], and sends the peer the list of its streams.
//! 2. The peer calls [`Tether::mark`] for each flow that has not finished there, and replies with those streams.
//! 3. The node calls `mark` and [`Tether::stop`] for them, and [`Tether::drain`] for the others, which simply end.
//! 4. The node tells the peer to call `stop` too. Both finish the stream and read it to its end. The flow is then
//!    *detached*, and the application's connection stays open.
//!
//! Each step only sets flags, so concurrent handovers at both ends cannot undo each other.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU8, Ordering},
    },
    task::{Poll, Waker},
};

use crate::{credit::FlowCredit, lane::trunk::FlowPieces};

/// This node has listed the stream in a handover. The flow must not end before the peer has replied.
const NAMED: u8 = 1;
/// The end of the stream means that the flow is detached, so it is not passed to the application as EOF.
const MARKED: u8 = 2;
/// The flow reads its stream to the end, and buffers whatever the application does not accept.
const DRAINS: u8 = 4;
/// The flow stops reading from the application and finishes its stream.
const STOPS: u8 = 8;
/// The flow has finished or is only sending its last bytes, so a handover can no longer set any flag.
const ENDED: u8 = 16;
/// A write found that the application's connection was reset. The reading direction learns it from this flag, because a
/// socket reports its error only once.
const RESET: u8 = 32;

/// The state that a flow shares with other tasks while it is on one stream: the handover flags, the pieces that have
/// arrived on trunks, and the credit.
#[derive(Debug, Default)]
pub struct Tether {
    flags: AtomicU8,
    flow: Mutex<Option<Waker>>,
    #[doc(hidden)]
    pub pieces: FlowPieces,
    /// `None` if the other end runs an older version without credit.
    #[doc(hidden)]
    pub credit: Option<FlowCredit>,
}

impl Tether {
    #[doc(hidden)]
    pub fn with_credit(credit: Option<FlowCredit>) -> Self {
        Self { credit, ..Self::default() }
    }

    /// Notes that a handover lists this stream to the peer. The flow then does not finish before [`Tether::stop`] or
    /// [`Tether::drain`]. Returns false if it has finished already.
    pub fn name(&self) -> bool {
        self.set(NAMED)
    }

    /// Notes that the peer may finish the stream for a handover, which must not be forwarded to the application as EOF.
    /// Returns false if the flow has already finished.
    pub fn mark(&self) -> bool {
        self.set(MARKED)
    }

    /// Makes the flow finish its stream, and read the peer's half to the end. The flow is then detached, and continues
    /// on another stream. Both ends must have marked the stream before.
    pub fn stop(&self) {
        self.set(MARKED | DRAINS | STOPS);
    }

    /// Makes the flow read its stream to the end, whether or not the application takes the bytes.
    pub fn drain(&self) {
        self.set(DRAINS);
    }

    /// Whether the stream was named or marked.
    pub fn is_in_handover(&self) -> bool {
        self.has(NAMED | MARKED)
    }

    /// Registers the waker of the flow's task, which every later step wakes. It replaces an earlier waker.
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

    /// Excludes a flow that is only sending its last bytes from later handovers. Returns false if a handover has
    /// already started.
    pub(super) fn end_unless_in_handover(&self) -> bool {
        let end = |flags: u8| (flags & (NAMED | MARKED) == 0).then_some(flags | ENDED);
        self.flags.try_update(Ordering::SeqCst, Ordering::SeqCst, end).is_ok()
    }

    /// Once the stream has ended in both directions, returns whether the flow is detached (true) or finished (false).
    /// Returns `Pending` while a named stream is waiting for the peer's reply.
    pub(super) fn poll_is_detached(&self) -> Poll<bool> {
        let end = |flags: u8| {
            let is_marked = flags & MARKED != 0;
            let awaits_response = flags & NAMED != 0 && flags & DRAINS == 0;
            if is_marked || awaits_response { None } else { Some(flags | ENDED) }
        };
        match self.flags.try_update(Ordering::SeqCst, Ordering::SeqCst, end) {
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
        let is_set = self.flags.try_update(Ordering::SeqCst, Ordering::SeqCst, add).is_ok();
        self.wake();
        is_set
    }

    /// Wakes the flow's task, so that it checks the flags, the pieces and the credit again.
    #[doc(hidden)]
    pub fn wake(&self) {
        // Wake outside the lock, because a waker can run arbitrary code.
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
        let ended = Tether::default();
        let named = Tether::default();
        assert!(ended.end_unless_in_handover() && !ended.name() && !ended.mark());
        assert!(named.name() && !named.end_unless_in_handover());
    }

    #[test]
    fn flow_in_handover_waits_for_the_peers_response() {
        for (respond, is_detached) in [(Tether::stop as fn(&Tether), true), (Tether::drain, false)] {
            let tether = Tether::default();
            assert!(tether.name());
            assert_eq!(tether.poll_is_detached(), Poll::Pending);
            respond(&tether);
            assert_eq!(tether.poll_is_detached(), Poll::Ready(is_detached));
        }
    }
}
