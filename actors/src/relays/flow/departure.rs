//! The state shared between a worker that is handing over and the detach exchange on each of its circuits.

use std::sync::{Arc, Mutex};

use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use tokio::sync::Notify;

use crate::relays::circuits::Circuit;

/// The step that the departing worker requests from an exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DepartureRequest {
    /// Neither end opens new flows. Open flows continue.
    #[default]
    Hold,
    /// Detach the flows from their streams.
    Detach,
    /// This worker is exiting, so ask the other end to close the circuit.
    Leave,
    /// The handover was canceled, so just end the exchange.
    Stay,
}

/// The progress of an exchange.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// The other end has not agreed yet.
    #[default]
    Asked,
    /// Neither end opens new flows, and both know the same set of open flows.
    Holding,
    /// Both ends have detached their flows.
    Complete,
    /// The other end cannot detach flows or timed out, or the circuit has ended. The handover does not wait for it.
    Unable,
}

/// The departing end's state for one exchange. The wish and the progress only move forward.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    state: Mutex<(DepartureRequest, Progress)>,
    requested: Notify,
}

/// A circuit of a departing worker.
#[derive(Debug)]
pub(super) struct Departure {
    pub(super) circuit: Arc<Circuit>,
    pub(super) exchange: Arc<Exchange>,
    /// When its exchange started.
    pub(super) since: MonotonicTime,
}

impl Exchange {
    pub(super) fn request(&self, request: DepartureRequest) {
        let mut state = lock(&self.state);
        state.0 = state.0.max(request);
        self.requested.notify_waiters();
    }

    pub(super) fn reach(&self, progress: Progress) {
        let mut state = lock(&self.state);
        state.1 = state.1.max(progress);
    }

    pub(super) fn progress(&self) -> Progress {
        lock(&self.state).1
    }

    /// Waits for a wish that goes beyond `done`, and returns it.
    pub(super) async fn request_after(&self, done: DepartureRequest) -> DepartureRequest {
        loop {
            let requested = self.requested.notified();
            let request = lock(&self.state).0;
            if request > done {
                return request;
            }
            requested.await;
        }
    }
}
