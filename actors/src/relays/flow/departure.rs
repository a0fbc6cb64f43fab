//! What a worker that leaves shares with the exchange on each of its circuits.

use std::sync::{Arc, Mutex};

use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use tokio::sync::Notify;

use crate::relays::circuits::Circuit;

/// What the worker that leaves wants of an exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wish {
    /// Neither end opens new flows. Open flows go on.
    #[default]
    Hold,
    /// The flows leave their streams.
    Detach,
    /// This worker exits, and asks the other end to close the circuit.
    Leave,
    /// This worker stays, so the exchange just ends.
    Stay,
}

/// How far an exchange has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// The other end has not agreed yet.
    #[default]
    Asked,
    /// Neither end opens new flows, and both know the same open ones.
    Holding,
    /// Both ends have detached their flows.
    Complete,
    /// The other end cannot detach flows, has taken too long, or the circuit has ended. Nobody waits for it.
    Unable,
}

/// One exchange, at the end that leaves. Wish and progress only ever rise.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    state: Mutex<(Wish, Progress)>,
    wished: Notify,
}

/// A circuit of a worker that leaves.
#[derive(Debug)]
pub(super) struct Departure {
    pub(super) circuit: Arc<Circuit>,
    pub(super) exchange: Arc<Exchange>,
    /// When its exchange began.
    pub(super) since: MonotonicTime,
}

impl Exchange {
    pub(super) fn wish(&self, wish: Wish) {
        let mut state = lock(&self.state);
        state.0 = state.0.max(wish);
        self.wished.notify_waiters();
    }

    pub(super) fn reach(&self, progress: Progress) {
        let mut state = lock(&self.state);
        state.1 = state.1.max(progress);
    }

    pub(super) fn progress(&self) -> Progress {
        lock(&self.state).1
    }

    /// The first wish that goes beyond this one.
    pub(super) async fn wish_after(&self, done: Wish) -> Wish {
        loop {
            let wished = self.wished.notified();
            let wish = lock(&self.state).0;
            if wish > done {
                return wish;
            }
            wished.await;
        }
    }
}
