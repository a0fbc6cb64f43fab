//! JSON types for relay load tests.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The request for a load test of one relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadRequest {
    /// The nodes that send concurrently.
    pub from: BTreeSet<String>,
}

/// The result of a load test of one relay, by node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredLoad {
    pub bits_per_second: BTreeMap<String, u64>,
    /// The error for each node that produced no measurement.
    pub failures: BTreeMap<String, String>,
}
