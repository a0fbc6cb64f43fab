//! Secrets as the ports for replicas, engines and fences take them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A secret in the clear, on its way to a replica.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSecret {
    pub place: SecretPlace,
    pub value: Vec<u8>,
    /// The only service of a project that gets it; nothing if all do.
    #[doc(hidden)]
    #[serde(default)]
    pub service: Option<String>,
}

impl fmt::Debug for ReplicaSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaSecret").field("place", &self.place).finish_non_exhaustive()
    }
}

/// Where a replica finds a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretPlace {
    /// The name of a file in the replica's own directory of secrets, without a slash.
    File(String),
    /// The name of an environment variable.
    Variable(String),
}
