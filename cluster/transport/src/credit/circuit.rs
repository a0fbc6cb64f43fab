//! What the flows of one circuit share about credit: their account, what the peer has said, and what it is to be told.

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
    /// What the peer has last said that it uses of its budget.
    pub(super) peer_used: AtomicU64,
    pub(super) round_trip_us: AtomicU64,
    pub(super) is_near: AtomicBool,
    pub(super) flows_awaiting_path: AtomicU64,
    /// Permits for the bytes that large reads may still leave with quinn. Those who wait are served in their order.
    pub(super) room: Arc<Semaphore>,
    work: Mutex<Work>,
    pub(super) has_notices: Notify,
    pub(super) has_reviews: Notify,
}

#[derive(Debug, Default)]
pub(super) struct Work {
    /// Encoded notices for the peer.
    pub(super) notices: Vec<u8>,
    /// The flows that are looked at again after a delay.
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
            room: Arc::new(Semaphore::new(CIRCUIT_BULK_BYTES_MAX)),
            work: Mutex::default(),
            has_notices: Notify::new(),
            has_reviews: Notify::new(),
        })
    }

    /// An empty charge on the peer's account.
    pub fn charge(&self) -> Charge {
        Charge::new(&self.account)
    }

    /// Whether another lane may take its buffers. Slow readers alone never use so much, so fast ones still get lanes.
    pub fn has_room_for_lane(&self) -> bool {
        self.account.used_bytes() < FLOW_BUDGET_BYTES / 16 * 15
    }

    /// Whether flows have full windows although their readers are not slow.
    pub fn has_flows_awaiting_path(&self) -> bool {
        self.flows_awaiting_path.load(Ordering::Relaxed) > 0
    }

    /// The use of the budget at the end that uses more.
    pub(super) fn used_bytes(&self) -> u64 {
        self.account.used_bytes().max(self.peer_used.load(Ordering::Relaxed))
    }

    pub(super) fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a notice. Only a peer that reads none can fill the queue, and what is dropped then stalls only its own flows.
    pub(super) fn tell(&self, notice: Notice) {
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
