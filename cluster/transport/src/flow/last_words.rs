//! Holds an application's reset back until what it has sent just before can have arrived.
//!
//! A server that refuses an upload answers and closes, and its unread input makes that a reset. Over plain TCP the client
//! reads the answer first. The reset of a stream or a lane would overtake it, and QUIC does not tell when a stream's bytes
//! have been read. So the reset waits for a fixed time, which also works with peers of earlier releases.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use postroad_core::time::{Clock, MonotonicTime, Timer};

/// How long after the last bytes a reset follows at the earliest: a few round trips between continents.
const RESET_DELAY: Duration = Duration::from_secs(1);

pub(super) struct LastWords {
    clock: Arc<dyn Clock>,
    state: State,
}

enum State {
    /// The last read had bytes. They have been passed on when the next read comes.
    Sending,
    /// A reset may follow from this time on.
    Quiet(MonotonicTime),
    Holding(Timer),
    Reset,
}

impl LastWords {
    pub(super) fn new(clock: Arc<dyn Clock>, has_sent: bool) -> Self {
        let delay = if has_sent { RESET_DELAY } else { Duration::ZERO };
        Self { state: State::Quiet(clock.now().saturating_add(delay)), clock }
    }

    /// Pending while a reset is held back. Returns whether there is one.
    pub(super) fn poll_reset(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        if let State::Holding(timer) = &mut self.state {
            ready!(timer.as_mut().poll(context));
            self.state = State::Reset;
        }
        Poll::Ready(matches!(self.state, State::Reset))
    }

    /// Calls `read`, unless the connection was reset. `is_known_reset` says that a write has consumed the socket's
    /// error, so that an end of file from `read` really is a reset.
    pub(super) fn read(&mut self, is_known_reset: bool, read: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        let due = match self.state {
            State::Holding(_) => return Err(io::ErrorKind::WouldBlock.into()),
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
