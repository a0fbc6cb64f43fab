//! A map through which the streams of a session share values, regardless of which stream arrives first.

use std::{collections::BTreeMap, sync::Arc};

use tokio::{sync::watch, time::timeout};

use super::limits::REORDER_MAX;

/// Values by key. If a key has several values, the newest one is used.
pub(super) struct Registry<K, V>(watch::Sender<BTreeMap<K, Vec<Arc<V>>>>);

/// A value that is registered until this is dropped.
pub(super) struct Registered<K: Ord, V> {
    registry: Registry<K, V>,
    key: K,
    pub(super) value: Arc<V>,
}

impl<K, V> Default for Registry<K, V> {
    fn default() -> Self {
        Self(watch::Sender::default())
    }
}

impl<K: Clone + Ord, V> Registry<K, V> {
    pub(super) fn insert(&self, key: K, value: Arc<V>) -> Registered<K, V> {
        self.0.send_modify(|all| all.entry(key.clone()).or_default().push(Arc::clone(&value)));
        Registered { registry: Self(self.0.clone()), key, value }
    }

    pub(super) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.0.borrow().get(key)?.last().cloned()
    }

    /// Waits until the key has a value for which `holds` is true.
    pub(super) async fn wait_until(&self, key: &K, holds: impl Fn(&V) -> bool) {
        let mut changes = self.0.subscribe();
        // `self` holds the sender, so this cannot fail.
        let _ = changes.wait_for(|all| all.get(key).and_then(|values| values.last()).is_some_and(|v| holds(v))).await;
    }

    /// Like `get`, but waits briefly if the key is not there yet.
    pub(super) async fn wait_for(&self, key: &K) -> Option<Arc<V>> {
        let mut changes = self.0.subscribe();
        timeout(REORDER_MAX, changes.wait_for(|all| all.contains_key(key))).await.ok()?.ok()?.get(key)?.last().cloned()
    }
}

impl<K: Ord, V> Drop for Registered<K, V> {
    fn drop(&mut self) {
        self.registry.0.send_if_modified(|all| {
            if let Some(values) = all.get_mut(&self.key)
                && let Some(own) = values.iter().position(|value| Arc::ptr_eq(value, &self.value))
            {
                values.remove(own);
                if values.is_empty() {
                    all.remove(&self.key);
                }
            }
            // No task waits for a removal, so do not notify.
            false
        });
    }
}
