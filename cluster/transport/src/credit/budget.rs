//! Accounts for the memory that a node's flows use: bytes waiting for local readers, bytes in flight to peers, and lane
//! buffers.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_cluster::{id::NodeId, relays::credit::CLASS_COUNT};

/// The budget of one node.
#[derive(Debug, Default)]
pub struct Budget {
    used: Arc<AtomicU64>,
    accounts: Mutex<BTreeMap<NodeId, Weak<Account>>>,
}

impl Budget {
    pub fn used_bytes(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    pub(super) fn account(&self, peer: NodeId) -> Arc<Account> {
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(account) = accounts.get(&peer).and_then(Weak::upgrade) {
            return account;
        }
        accounts.retain(|_, account| account.strong_count() > 0);
        let account = Arc::new(Account { node: Arc::clone(&self.used), ..Account::default() });
        accounts.insert(peer, Arc::downgrade(&account));
        account
    }
}

/// The share of the budget that the flows to and from one peer use.
#[derive(Debug, Default)]
pub(super) struct Account {
    node: Arc<AtomicU64>,
    used: AtomicU64,
    /// The bytes in flight to the peer for each class of flows.
    pub(super) classes: [AtomicU64; CLASS_COUNT],
    /// How many small messages the flows have sent to the peer.
    pub(super) sent_messages: AtomicU64,
}

impl Account {
    /// Returns the budget usage as these flows see it. Their own share counts double, because one peer may use only
    /// half of the budget.
    pub(super) fn used_bytes(&self) -> u64 {
        self.node.load(Ordering::Relaxed).max(2 * self.used.load(Ordering::Relaxed))
    }
}

/// Replaces one term of an atomic sum. Small messages leave the term unchanged, so they cause no writes to shared
/// memory.
pub(super) fn replace_term(sum: &AtomicU64, old: u64, new: u64) {
    if old != new {
        sum.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
    }
}

/// Bytes that count against a budget until this is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Arc<Account>,
    bytes: u64,
}

impl Charge {
    pub(super) fn new(account: &Arc<Account>) -> Self {
        Self { account: Arc::clone(account), bytes: 0 }
    }

    /// How many small messages the account's flows have sent. Callers only check whether the count has grown.
    pub(crate) fn sent_messages(&self) -> u64 {
        self.account.sent_messages.load(Ordering::Relaxed)
    }

    pub fn set(&mut self, bytes: u64) {
        replace_term(&self.account.node, self.bytes, bytes);
        replace_term(&self.account.used, self.bytes, bytes);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
