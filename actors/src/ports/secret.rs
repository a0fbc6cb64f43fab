//! Decrypted secrets, as passed to the replica, engine and fence ports.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A plaintext secret for a replica.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSecret {
    pub place: SecretPlace,
    pub value: Vec<u8>,
    /// The only service in a project that gets the secret. `None` if all services do.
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
