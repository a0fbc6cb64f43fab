//! The report of a forced node removal.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::Name;

/// The effects of a forced removal, and the secrets that the node may have had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ForcedRemoval {
    /// What happens to the links, workloads, balancers and servers that depend on the node, each as a sentence.
    /// The worst losses come first, unless the node that sent the report runs an older release.
    pub changes: Vec<String>,
    /// The secrets that the node could read.
    pub secrets: BTreeSet<Name>,
    /// The workloads whose container definitions it could read. These may contain passwords.
    pub definitions: BTreeSet<Name>,
    /// The links that started or ended on it. It saw any passwords that they carried.
    pub links: BTreeSet<Name>,
    /// The host names whose ACME certificates and private keys it could read.
    pub certificates: BTreeSet<String>,
    /// The workloads whose backups it could decrypt. It also had the credentials for their storage.
    pub backups: BTreeSet<Name>,
    /// Whether it had the storage credentials and the key that decrypts every backup.
    pub has_backup_key: bool,
}
