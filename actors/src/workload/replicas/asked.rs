//! Persists the epoch and version of each replica before it starts.

use postroad_cluster::{
    id::{Name, Version},
    workload::lease::Epoch,
};
use postroad_core::{
    codec::{self, Message, WireError},
    time::WallTime,
};
use postroad_store::{KeyWrite, NodeStore, StoreError, Table};
use serde::{Deserialize, Serialize};

/// The key prefixes of the newest replica's record, and of the previous replica's record during an update.
const NEWEST: &str = "asked";
const FORMER: &str = "former";

/// The record that a node stores before it requests an epoch. It ensures that the node never requests a lower epoch,
/// and tells it after a restart which version its replica runs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RequestedEpoch {
    pub(crate) epoch: Epoch,
    /// The version that the replica will run.
    pub(super) version: Version,
    pub(super) at: WallTime,
}

impl Message for RequestedEpoch {
    const NAME: &'static str = "asked epoch";
}

/// Why the stored record cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Malformed(#[from] WireError),
}

fn key(slot: &str, workload: &Name) -> Vec<u8> {
    format!("{slot}/{workload}").into_bytes()
}

impl RequestedEpoch {
    /// Loads the stored record, or the default if this node has never requested an epoch.
    pub(crate) fn load(store: &NodeStore, workload: &Name) -> Result<Self, LoadError> {
        Self::read(store, NEWEST, workload)
    }

    /// Loads the record of a rediscovered replica. If there is none, the replica gets version 0, and is therefore
    /// replaced.
    pub(super) fn load_for_found(store: &NodeStore, workload: &Name, epoch: Epoch) -> Self {
        let mut stored = [NEWEST, FORMER].into_iter().filter_map(|slot| Self::read(store, slot, workload).ok());
        stored.find(|asked| asked.epoch == epoch).unwrap_or_default()
    }

    fn read(store: &NodeStore, slot: &str, workload: &Name) -> Result<Self, LoadError> {
        let stored = store.get(Table::Promise, &key(slot, workload))?;
        stored.map_or(Ok(Self::default()), |bytes| Ok(codec::decode(&bytes)?))
    }

    /// The writes that store this as the newest record, along with the record of a replica that keeps running.
    pub(super) fn writes(self, workload: &Name, former: Option<Self>) -> Vec<KeyWrite> {
        let write = |(slot, asked): (&str, Self)| KeyWrite {
            table: Table::Promise,
            key: key(slot, workload),
            value: Some(codec::encode(&asked)),
        };
        [(NEWEST, self)].into_iter().chain(former.map(|former| (FORMER, former))).map(write).collect()
    }
}
