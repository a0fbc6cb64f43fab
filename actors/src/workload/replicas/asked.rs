//! What a node has on disk of its replicas.

use postroad_cluster::{
    id::{Name, Version},
    workload::lease::Epoch,
};
use postroad_core::{
    codec::{self, Message},
    time::WallTime,
};
use postroad_store::{KeyWrite, NodeStore, Table};
use serde::{Deserialize, Serialize};

/// The first part of the key of the newest record, and of the record of the replica in a deployment's other slot.
const NEWEST: &str = "asked";
const FORMER: &str = "former";

/// What a node stores before it asks for an epoch. Because of this record, the node never asks for a lower epoch, and
/// knows after a restart which version its replica runs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) epoch: Epoch,
    /// The version of what the replica will run.
    pub(super) version: Version,
    pub(super) at: WallTime,
}

impl Message for Asked {
    const NAME: &'static str = "asked epoch";
}

fn key(slot: &str, workload: &Name) -> Vec<u8> {
    format!("{slot}/{workload}").into_bytes()
}

impl Asked {
    /// What is on disk, if this node has ever asked.
    pub(crate) fn load(store: &NodeStore, workload: &Name) -> Result<Self, String> {
        Self::read(store, NEWEST, workload)
    }

    /// The record of a replica that was found. If there is none, the replica gets version 0, and is therefore replaced.
    pub(super) fn of_found(store: &NodeStore, workload: &Name, epoch: Epoch) -> Self {
        let mut stored = [NEWEST, FORMER].into_iter().filter_map(|slot| Self::read(store, slot, workload).ok());
        stored.find(|asked| asked.epoch == epoch).unwrap_or_default()
    }

    fn read(store: &NodeStore, slot: &str, workload: &Name) -> Result<Self, String> {
        let stored = store.get(Table::Promise, &key(slot, workload)).map_err(|error| error.to_string())?;
        stored.map_or(Ok(Self::default()), |bytes| codec::decode(&bytes).map_err(|error| error.to_string()))
    }

    /// The writes that store this as the newest record, beside that of a replica that goes on running.
    pub(super) fn writes(self, workload: &Name, former: Option<Self>) -> Vec<KeyWrite> {
        let write = |(slot, asked): (&str, Self)| KeyWrite {
            table: Table::Promise,
            key: key(slot, workload),
            value: Some(codec::encode(&asked)),
        };
        [(NEWEST, self)].into_iter().chain(former.map(|former| (FORMER, former))).map(write).collect()
    }
}
