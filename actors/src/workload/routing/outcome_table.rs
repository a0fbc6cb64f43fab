//! The recent outcomes of clients' requests and connections, for each address.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::{
    id::LinkId,
    workload::failing::{AddressHistory, Digest},
};
use postroad_runtime::locks::lock;

/// This node's link to itself, and the URL. A TCP port has no URL.
pub(super) type Key = (LinkId, Option<Digest>);

/// The history of each address that has had a client. Each report drops the addresses that no longer exist.
#[derive(Default)]
pub(super) struct Outcomes(pub(super) Mutex<BTreeMap<Key, AddressHistory>>);

impl Outcomes {
    pub(super) fn update(&self, key: Key, change: impl FnOnce(&mut AddressHistory)) {
        change(lock(&self.0).entry(key).or_default());
    }
}
