//! The credit state shared by the flows of one circuit: their account, the peer's reported usage, and unsent notices.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use postroad_cluster::{
    id::NodeId,
    limits::{CIRCUIT_BULK_BYTES_MAX, CREDIT_NOTICES_BYTES_MAX, FLOW_BUDGET_BYTES},
    relays::credit::Notice,
};
use postroad_core::time::Clock;
use tokio::sync::{Notify, Semaphore};

use super::budget::{Account, Budget, Charge};

/// The credit state at one end of a circuit whose two nodes both support credit.
#[derive(Debug)]
pub struct CircuitCredit {
    pub(super) account: Arc<Account>,
    pub(super) clock: Arc<dyn Clock>,
    /// The budget usage that the peer last reported.
    pub(super) peer_used: AtomicU64,
    pub(super) round_trip_us: AtomicU64,
    pub(super) is_near: AtomicBool,
    pub(super) flows_awaiting_path: AtomicU64,
    /// Limits how many bytes from large reads may be queued in quinn. Waiting flows are served in order.
    pub(super) send_permits: Arc<Semaphore>,
    work: Mutex<Work>,
    pub(super) has_notices: Notify,
    pub(super) has_reviews: Notify,
}

#[derive(Debug, Default)]
pub(super) struct Work {
    /// Encoded notices for the peer.
    pub(super) notices: Vec<u8>,
    /// The flows that are due for a delayed review.
    pub(super) reviews: Vec<u64>,
}

impl CircuitCredit {
    pub fn new(budget: &Budget, peer: NodeId, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            account: budget.account(peer),
            clock,
            peer_used: AtomicU64::new(0),
            round_trip_us: AtomicU64::new(0),
            is_near: AtomicBool::new(false),
            flows_awaiting_path: AtomicU64::new(0),
            send_permits: Arc::new(Semaphore::new(CIRCUIT_BULK_BYTES_MAX)),
            work: Mutex::default(),
            has_notices: Notify::new(),
            has_reviews: Notify::new(),
        })
    }

    /// An empty charge on the peer's account.
    pub fn charge(&self) -> Charge {
        Charge::new(&self.account)
    }

    /// Whether the budget has space for another lane's buffers. Slow readers alone never reach this threshold, so fast
    /// flows still get lanes.
    pub fn has_room_for_lane(&self) -> bool {
        self.account.used_bytes() < FLOW_BUDGET_BYTES / 16 * 15
    }

    /// Whether any flow has a full window even though its reader is not slow, which means that the path is the
    /// bottleneck.
    pub fn has_flows_awaiting_path(&self) -> bool {
        self.flows_awaiting_path.load(Ordering::Relaxed) > 0
    }

    /// The higher budget usage of the two ends.
    pub(super) fn used_bytes(&self) -> u64 {
        self.account.used_bytes().max(self.peer_used.load(Ordering::Relaxed))
    }

    pub(super) fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a notice, or drops it if the queue is full. Only a peer that never reads can fill the queue, and that
    /// stalls only its own flows.
    pub(super) fn queue_notice(&self, notice: Notice) {
        let mut work = self.work();
        if work.notices.len() < CREDIT_NOTICES_BYTES_MAX {
            work.notices.extend(notice.encode());
        }
        drop(work);
        self.has_notices.notify_one();
    }

    pub(super) fn review_later(&self, flow: u64) {
        let mut work = self.work();
        work.reviews.push(flow);
        if work.reviews.len() == 1 {
            self.has_reviews.notify_one();
        }
    }
}
