//! Takes a backup of a running cluster's state, which `recovery` can restore.

use std::collections::BTreeMap;

use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{
    id::{Name, SecretKeyBytes, SecretKeyId},
    refusal::Refusal,
    state::ClusterState,
};
use postroad_core::{
    codec::{self, Message},
    collect::Collect,
    level::Level,
};
use postroad_trust::SecretValue;
use serde::{Deserialize, Serialize};

use super::{ControlContext, client, secret_keys};
use crate::context::NodeContext;

/// The first level at which nodes follow a restored control node.
const LEVEL: Level = Level(2);

/// Everything that a new control node needs, apart from the authority (the cluster's root CA). It contains no node's
/// private key, so it grants no access to the cluster, but it does reveal every secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub state: ClusterState,
    pub keys: BTreeMap<SecretKeyId, SecretKeyBytes>,
}

impl Message for Backup {
    const NAME: &'static str = "backup";

    fn level(&self) -> Level {
        self.state.level
    }
}

impl Backup {
    /// Takes a backup on a control node. Also returns the secrets whose keys no control node could provide.
    ///
    /// # Errors
    ///
    /// Fails if this is not a control node, or below format level 2.
    pub async fn take(context: &ControlContext) -> Result<(Self, Vec<Name>), Refusal> {
        let group = context.group().ok_or_else(client::not_control)?;
        postroad_cluster::capability::ClusterInfo::check_level(&*group.state(), LEVEL)?;
        // Copy the state before fetching keys, so that the keys cover this state.
        let state = ClusterState::clone(&group.state());
        secret_keys::fetch_missing(context).await;
        let held = state.sealed().filter_map(|sealed| context.node.keyring.get(sealed.key));
        let keys: BTreeMap<_, _> = held.map(|key| (key.id(), key.expose())).collect_map();
        let secrets = state.workloads.secrets.0.iter();
        let without_key =
            secrets.filter(|(_, versions)| versions.values().any(|secret| !keys.contains_key(&secret.sealed.key)));
        let without_key = without_key.map(|(name, _)| name.clone()).collect();
        Ok((Self { state, keys }, without_key))
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Returns the backup's file contents before encryption. `node` is the node that took the backup.
    #[doc(hidden)]
    #[must_use]
    pub fn to_document(&self, node: &NodeContext) -> BackupDocument {
        BackupDocument {
            cluster: node.cluster.clone(),
            node: node.name.clone(),
            release: node.settings.release.version.clone(),
            time: self.state.time,
            content: SecretValue::new(self.encode()).to_base64(),
        }
    }
}
