//! Delays forwarding an application's reset until the data that it sent just before has had time to arrive.
//!
//! A server that rejects an upload sends a response and closes the connection, and its unread input turns the close
//! into a reset. Over plain TCP, the client still reads the response first. A stream or lane reset would overtake the
//! response, and QUIC does not report when a stream's data has been read. The reset is delayed by a fixed time, which
//! works with peers of every release. If the peer supports credit, the reset also waits until the peer confirms the
//! data, which takes longer on a slow path or an overloaded host.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use postroad_core::time::{Clock, MonotonicTime, Timer};

/// The minimum delay between the last data and a reset. It covers a few intercontinental round trips.
const RESET_DELAY: Duration = Duration::from_secs(1);

/// How much longer a reset waits for the peer's confirmation, which may never come.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ResetDelay {
    clock: Arc<dyn Clock>,
    state: State,
}

enum State {
    /// The last read returned data, which will have been forwarded by the time of the next read or poll.
    Sending,
    /// A reset may be forwarded from this time on.
    Quiet(MonotonicTime),
    Holding(Timer),
    AwaitingConfirmation(Timer),
    Reset,
}

impl ResetDelay {
    pub(super) fn new(clock: Arc<dyn Clock>, has_sent: bool) -> Self {
        let delay = if has_sent { RESET_DELAY } else { Duration::ZERO };
        Self { state: State::Quiet(clock.now().saturating_add(delay)), clock }
    }

    /// Returns `Pending` while a reset is being delayed, and otherwise whether the connection was reset.
    /// `is_data_in_transit` must arrange for the task to be woken when its result changes.
    pub(super) fn poll_reset(
        &mut self,
        context: &mut Context<'_>,
        is_data_in_transit: impl FnOnce() -> bool,
    ) -> Poll<bool> {
        if matches!(self.state, State::Sending) {
            self.state = State::Quiet(self.clock.now().saturating_add(RESET_DELAY));
        }
        // Ask for the confirmation during the fixed delay, so that it does not add a round trip.
        let is_delayed = matches!(self.state, State::Holding(_) | State::AwaitingConfirmation(_));
        let is_unconfirmed = is_delayed && is_data_in_transit();
        if let State::Holding(timer) = &mut self.state {
            ready!(timer.as_mut().poll(context));
            let deadline = self.clock.now().saturating_add(CONFIRMATION_TIMEOUT);
            self.state = State::AwaitingConfirmation(self.clock.sleep_until(deadline));
        }
        if let State::AwaitingConfirmation(timer) = &mut self.state {
            if is_unconfirmed {
                ready!(timer.as_mut().poll(context));
            }
            self.state = State::Reset;
        }
        Poll::Ready(matches!(self.state, State::Reset))
    }

    /// Calls `read`, unless the connection was reset. `is_known_reset` means that a write has consumed the socket's
    /// error, so EOF from `read` is really a reset.
    pub(super) fn read(&mut self, is_known_reset: bool, read: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        let due = match self.state {
            State::Holding(_) | State::AwaitingConfirmation(_) => return Err(io::ErrorKind::WouldBlock.into()),
            State::Reset => return Err(io::ErrorKind::ConnectionReset.into()),
            State::Sending => self.clock.now().saturating_add(RESET_DELAY),
            State::Quiet(due) => due,
        };
        let result = read();
        let is_reset = match &result {
            Ok(count) => *count == 0 && is_known_reset,
            Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
        };
        if is_reset {
            self.state = State::Holding(self.clock.sleep_until(due));
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.state = if matches!(result, Ok(1..)) { State::Sending } else { State::Quiet(due) };
        result
    }
}
