//! Records the highest epoch (failover count) that each database node has had. All balancers of the cluster share these
//! records, so that each can recognize a former primary.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The highest epoch that a database node has had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownEpoch {
    /// The node's listed address at the time. The same id at a different address counts as a different node.
    pub listed: String,
    /// The database cluster that the epoch belongs to, if the engine has a cluster identifier.
    pub cluster: Option<String>,
    pub epoch: u64,
}

/// The highest known epochs by node id.
pub type KnownEpochs = BTreeMap<String, KnownEpoch>;

impl KnownEpoch {
    /// Whether this record adds information to the `known` record for the same node.
    #[must_use]
    pub fn is_news(&self, known: Option<&Self>) -> bool {
        known.is_none_or(|known| {
            known.epoch < self.epoch || known.listed != self.listed || known.cluster != self.cluster
        })
    }
}
