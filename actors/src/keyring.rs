//! The encryption keys for secrets that this node holds. They are kept in memory, and on disk under a key derived from
//! the node's own key.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use postroad_cluster::{id::SecretKeyId, workload::secret::limits::KEY_UNUSED_FOR};
use postroad_core::{
    collect::Collect,
    time::{Entropy, WallTime},
};
use postroad_runtime::locks::lock;
use postroad_store::{KeyWrite, NodeStore, StoreError, Table};
use postroad_trust::{SecretKey, SigningKey};
use tokio::sync::oneshot;

/// The prefix of a key's row name, which is followed by the key ID.
const ROW: &[u8] = b"secret-key/";

/// The keys of secrets on one node.
pub struct Keyring {
    store: NodeStore,
    node_key: Mutex<SigningKey>,
    entropy: Arc<dyn Entropy>,
    keys: Arc<Mutex<BTreeMap<SecretKeyId, Held>>>,
}

struct Held {
    key: SecretKey,
    is_stored: bool,
    /// When the key became unreferenced, if it is.
    unused_since: Option<WallTime>,
}

fn row(id: SecretKeyId, value: Option<Vec<u8>>) -> KeyWrite {
    KeyWrite { table: Table::Identity, key: [ROW, &id.0.to_be_bytes()].concat(), value }
}

impl Keyring {
    /// Loads the keys from `store`. An unreadable key is skipped, which causes it to be fetched again.
    pub(crate) fn load(store: NodeStore, node_key: SigningKey, entropy: Arc<dyn Entropy>) -> Result<Self, StoreError> {
        let mut keys = BTreeMap::new();
        for (name, wrapped) in store.list(Table::Identity)? {
            let Some(number) = name.strip_prefix(ROW).and_then(|number| number.try_into().ok()) else { continue };
            let id = SecretKeyId(u64::from_be_bytes(number));
            if let Some(key) = SecretKey::from_wrapped(id, &node_key, &wrapped) {
                keys.insert(id, Held { key, is_stored: true, unused_since: None });
            } else {
                tracing::warn!(%id, "cannot read the stored key of a secret");
            }
        }
        Ok(Self { store, node_key: Mutex::new(node_key), entropy, keys: Arc::new(Mutex::new(keys)) })
    }

    /// The IDs of all keys.
    pub fn ids(&self) -> BTreeSet<SecretKeyId> {
        lock(&self.keys).keys().copied().collect_set()
    }

    pub(crate) fn get(&self, id: SecretKeyId) -> Option<SecretKey> {
        lock(&self.keys).get(&id).map(|held| held.key.clone())
    }

    /// Adds a key in memory. An existing key is never replaced.
    pub(crate) fn add(&self, key: SecretKey) {
        lock(&self.keys).entry(key.id()).or_insert(Held { key, is_stored: false, unused_since: None });
    }

    /// Queues the unsaved keys for writing, ahead of any later write by the node. The future only reports the outcome.
    pub(crate) fn store(&self) -> impl Future<Output = Result<(), String>> + use<> {
        let new: Vec<SecretKey> =
            lock(&self.keys).values().filter(|held| !held.is_stored).map(|held| held.key.clone()).collect();
        let (sender, outcome) = oneshot::channel();
        if new.is_empty() {
            let _ = sender.send(Ok(()));
        } else {
            let node_key = lock(&self.node_key);
            let writes = new.iter().map(|key| row(key.id(), Some(key.wrap(&node_key, &*self.entropy)))).collect();
            let keys = Arc::clone(&self.keys);
            let done = move |written: Result<(), StoreError>| {
                if written.is_ok() {
                    for key in &new {
                        lock(&keys).entry(key.id()).and_modify(|held| held.is_stored = true);
                    }
                }
                let _ = sender.send(written.map_err(|error| error.to_string()));
            };
            // `done` gets the error too.
            let _ = self.store.write_then(writes, Box::new(done));
        }
        async move { outcome.await.unwrap_or_else(|_| Err("the node's database is closed".to_owned())) }
    }

    /// Rewrites all keys after the node's own key has changed.
    pub(crate) fn store_with_key(&self, node_key: SigningKey) -> impl Future<Output = Result<(), String>> + use<> {
        *lock(&self.node_key) = node_key;
        for held in lock(&self.keys).values_mut() {
            held.is_stored = false;
        }
        self.store()
    }

    /// Deletes the keys that no state or snapshot has referred to for [`KEY_UNUSED_FOR`].
    ///
    /// That time is measured up to `agreed`, the time of the state or snapshot that `named` comes from. A node that is
    /// behind or cut off therefore deletes nothing, because an entry that it has not applied may refer to the key.
    pub(crate) fn forget_unused(&self, named: &BTreeSet<SecretKeyId>, now: WallTime, agreed: WallTime) {
        let mut writes = Vec::new();
        lock(&self.keys).retain(|id, held| {
            held.unused_since = (!named.contains(id)).then(|| held.unused_since.unwrap_or_else(|| now.max(agreed)));
            let is_due = held.unused_since.is_some_and(|since| agreed >= since.after(KEY_UNUSED_FOR));
            writes.extend(is_due.then(|| row(*id, None)));
            !is_due
        });
        if !writes.is_empty() {
            // A key that stays on disk is loaded at the next start, and deleted after that.
            let _ = self.store.write_then(writes, Box::new(drop));
        }
    }
}
