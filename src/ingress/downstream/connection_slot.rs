//! The slot of one connection, and the signal that it was given to a new client.

use std::{
    future::poll_fn,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use futures_util::task::AtomicWaker;
use postroad_host::system::limiter::Permit;
use postroad_runtime::locks::lock;

use super::admission::Overload;

/// How long a drain or a full port waits for a TLS handshake and a first request, which clients do not retry.
pub(super) const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);

/// A connection's slot in its port's connection limit.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    /// `None` once the slot was given to another client.
    permit: Mutex<Option<Permit>>,
    /// The limit that the connection exceeds, if it was accepted only to receive an error response.
    pub(crate) overload: Option<Overload>,
    is_evicted: AtomicBool,
    task: AtomicWaker,
}

impl ConnectionSlot {
    pub(crate) fn new(permit: Permit, overload: Option<Overload>) -> Self {
        Self {
            permit: Mutex::new(Some(permit)),
            overload,
            is_evicted: AtomicBool::new(false),
            task: AtomicWaker::new(),
        }
    }

    /// Whether the connection has lost its slot, and must close as soon as it has no request.
    pub(crate) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::SeqCst)
    }

    /// Completes once the connection has lost its slot. Only the connection's own task may wait for this.
    pub(crate) fn evicted(&self) -> impl Future<Output = ()> {
        let mut registered: Option<Waker> = None;
        // This future is polled whenever its connection is, so a poll is normally a single load.
        poll_fn(move |context| {
            if !registered.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
                self.task.register(context.waker());
                registered = Some(context.waker().clone());
            }
            if self.is_evicted() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    pub(super) fn evict(&self) {
        *lock(&self.permit) = None;
        self.is_evicted.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}
