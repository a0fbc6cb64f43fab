//! The descriptors that outlive a worker. The supervisor holds them, and each new worker gets duplicates of all of
//! them.

use std::{
    collections::BTreeMap,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

use serde::{Deserialize, Serialize};

/// Descriptors, filed under names that are opaque to the supervisor.
#[derive(Debug, Default)]
pub struct Store {
    /// Listeners and locks by their number, each with its key.
    pub kept: BTreeMap<u64, (String, OwnedFd)>,
    /// The kind and descriptors of each deposit, oldest first.
    pub parcels: Vec<(String, Vec<OwnedFd>)>,
}

/// Describes a store without its descriptors, which are sent alongside in the same order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Index {
    kept: Vec<(u64, String)>,
    parcels: Vec<(String, usize)>,
}

impl Store {
    pub fn lend(&self) -> (Index, Vec<BorrowedFd<'_>>) {
        let index = Index {
            kept: self.kept.iter().map(|(id, (key, _))| (*id, key.clone())).collect(),
            parcels: self.parcels.iter().map(|(kind, descriptors)| (kind.clone(), descriptors.len())).collect(),
        };
        let kept = self.kept.values().map(|(_, descriptor)| descriptor);
        let deposited = self.parcels.iter().flat_map(|(_, descriptors)| descriptors);
        (index, kept.chain(deposited).map(OwnedFd::as_fd).collect())
    }

    /// Rebuilds a store, taking as many descriptors as the index lists.
    pub fn assemble(index: Index, descriptors: &mut impl Iterator<Item = OwnedFd>) -> Self {
        let kept = index.kept.into_iter().zip(&mut *descriptors).map(|((id, key), file)| (id, (key, file))).collect();
        let parcels = index.parcels.into_iter().map(|(kind, count)| (kind, descriptors.by_ref().take(count).collect()));
        Self { kept, parcels: parcels.collect() }
    }
}
