//! The JSON with which a connection gives up its rights, except those of a deploy key.

use std::collections::BTreeSet;

use postroad_cluster::id::Name;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeployKey {
    /// What the audit calls it.
    pub name: Name,
    pub workloads: BTreeSet<Name>,
}
