//! Where a balancer keeps what a restart must not forget: a value in a database of its host.

use postroad_cluster::balancer::database::memory::Memory;
use postroad_core::codec;
use postroad_store::{KeyWrite, NodeStore, Table};

/// The place of one balancer.
#[derive(Clone, Debug)]
pub(super) struct PersistentMemory {
    store: NodeStore,
    key: Vec<u8>,
}

impl PersistentMemory {
    /// The place of the balancer `name` in `store`.
    pub(super) fn new(store: NodeStore, name: &str) -> Self {
        Self { store, key: format!("balancer/{name}").into_bytes() }
    }

    /// What was kept. If that cannot be read, the balancer serves without it.
    pub(super) fn load(&self) -> Memory {
        let read = self.store.get(Table::Setting, &self.key).map_err(|error| error.to_string());
        let kept = read
            .and_then(|bytes| bytes.map(|bytes| codec::decode(&bytes).map_err(|error| error.to_string())).transpose());
        kept.unwrap_or_else(|error| {
            tracing::error!(error, "the stored database epochs are lost: a former primary may get writes");
            None
        })
        .unwrap_or_default()
    }

    /// Keeps it from now on.
    pub(super) fn keep(&self, memory: &Memory) {
        let write = KeyWrite { table: Table::Setting, key: self.key.clone(), value: Some(codec::encode(memory)) };
        let done = |kept: Result<(), _>| {
            if let Err(error) = kept {
                tracing::error!(%error, "cannot store the database epochs: a restart will forget them");
            }
        };
        // An error is also told to `done`.
        let _ = self.store.write_then(vec![write], Box::new(done));
    }
}
