//! The JSON of the load test of a relay.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// What a load test of one relay asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadRequest {
    /// The nodes that send at the same time.
    pub from: BTreeSet<String>,
}

/// The result of a load test of one relay, by node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredLoad {
    pub bits_per_second: BTreeMap<String, u64>,
    /// Why a node has measured nothing.
    pub failures: BTreeMap<String, String>,
}
