//! Persists the state that a balancer needs after a restart as a single value in the host's store.

use postroad_cluster::balancer::database::memory::Memory;
use postroad_core::codec;
use postroad_store::{KeyWrite, NodeStore, Table};

/// The row of the store that holds one balancer's [`Memory`].
#[derive(Clone, Debug)]
pub(super) struct StateStore {
    store: NodeStore,
    key: Vec<u8>,
    /// Whether the balancer runs without a node. A node retries its store's failed writes itself.
    is_standalone: bool,
}

impl StateStore {
    /// The row of the balancer `name` in `store`.
    pub(super) fn new(store: NodeStore, name: &str) -> Self {
        Self { store, key: format!("balancer/{name}").into_bytes(), is_standalone: false }
    }

    /// The row of a standalone balancer, which is the only user of `store`.
    pub(super) fn standalone(store: NodeStore) -> Self {
        Self { is_standalone: true, ..Self::new(store, "nodes") }
    }

    /// Retries a write that failed on a full disk. Otherwise, it would stay in memory until the next failover.
    pub(super) fn retry(&self) {
        if self.is_standalone {
            self.store.retry();
        }
    }

    /// Loads the persisted state. If it cannot be read, the balancer starts with an empty state.
    pub(super) fn load(&self) -> Memory {
        let read = self.store.get(Table::Setting, &self.key).map_err(|error| error.to_string());
        let kept = read
            .and_then(|bytes| bytes.map(|bytes| codec::decode(&bytes).map_err(|error| error.to_string())).transpose());
        kept.unwrap_or_else(|error| {
            tracing::error!(error, "the stored database epochs were lost, so a former primary may receive writes");
            None
        })
        .unwrap_or_default()
    }

    /// Replaces the persisted state without waiting for the disk.
    pub(super) fn save(&self, memory: &Memory) {
        let write = KeyWrite { table: Table::Setting, key: self.key.clone(), value: Some(codec::encode(memory)) };
        let done = |kept: Result<(), _>| {
            if let Err(error) = kept {
                tracing::error!(%error, "cannot store the database epochs; they will be lost on restart");
            }
        };
        // Errors are also passed to `done`.
        let _ = self.store.write_then(vec![write], Box::new(done));
    }
}
