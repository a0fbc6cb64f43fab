//! The request that restricts a connection to the permissions of a deploy key.

use std::collections::BTreeSet;

use postroad_cluster::id::Name;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeployKey {
    /// The key's name in the audit log.
    pub name: Name,
    pub workloads: BTreeSet<Name>,
}
