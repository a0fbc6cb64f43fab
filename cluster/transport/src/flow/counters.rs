//! The byte counters and activity time of a flow.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use postroad_cluster::relays::handover::Position;
use postroad_core::time::{Clock, MonotonicTime};

/// A flow's counters, which any thread can read.
#[derive(Debug)]
pub struct FlowCounters {
    clock: Arc<dyn Clock>,
    began: MonotonicTime,
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    last_activity: AtomicU64,
    is_revoked: AtomicBool,
}

impl FlowCounters {
    /// Creates the counters for a new flow.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let began = clock.now();
        let zero = AtomicU64::new(0);
        Self {
            clock,
            began,
            sent_bytes: zero,
            received_bytes: AtomicU64::new(0),
            last_activity: AtomicU64::new(began.0),
            is_revoked: AtomicBool::new(false),
        }
    }

    /// Creates the counters for a flow that a previous worker carried up to `position`.
    #[must_use]
    pub fn resumed(clock: Arc<dyn Clock>, age: Duration, position: Position) -> Self {
        let new = Self::new(clock);
        let began = MonotonicTime(new.began.0.saturating_sub(age.as_nanos() as u64));
        Self { began, sent_bytes: position.sent.into(), received_bytes: position.received.into(), ..new }
    }

    /// The bytes sent and received so far.
    pub fn position(&self) -> Position {
        Position { sent: self.sent_bytes(), received: self.received_bytes() }
    }

    pub(super) fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.clock)
    }

    pub const fn began(&self) -> MonotonicTime {
        self.began
    }

    /// Bytes from the TCP connection into the circuit.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Bytes from the circuit into the TCP connection.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// When the last byte was carried.
    pub fn last_activity(&self) -> MonotonicTime {
        MonotonicTime(self.last_activity.load(Ordering::Relaxed))
    }

    /// Counts bytes sent to the other end.
    pub fn note_sent(&self, bytes: usize) {
        self.count(&self.sent_bytes, bytes);
    }

    /// Counts bytes received from the other end.
    pub fn note_received(&self, bytes: usize) {
        self.count(&self.received_bytes, bytes);
    }

    /// Records that the flow's route was revoked. The pump reports this to the other end when it is dropped.
    #[doc(hidden)]
    pub fn note_revoked(&self) {
        self.is_revoked.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    fn count(&self, counter: &AtomicU64, bytes: usize) {
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
        self.last_activity.store(self.clock.now().0, Ordering::Relaxed);
    }
}
