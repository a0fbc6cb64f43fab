//! Decides when to renew or remove the holder, the container that protects this host's volumes from pruning.

use std::{collections::BTreeSet, fs, path::Path};

use postroad_actors::ports::engine::EngineError;
use postroad_cluster::workload::preparer::VolumeClaims;

use super::{DIRECTORY, OWNER_FILE, Shared, SystemEngine};
use crate::workload::docker::{client::Client, mounts::holder::Holders, names::Names, project::reservations};

impl Shared {
    /// Protects the volumes that this host's workloads need according to a new cluster snapshot.
    pub(super) async fn keep_volumes(&self, claims: VolumeClaims) -> Result<(), EngineError> {
        let mut has_claims = self.has_claims.lock().await;
        self.claims.replace(claims).await;
        *has_claims = true;
        self.renew_holder().await
    }

    /// Protects a volume that this node has just created, before a copy is written to it.
    pub(super) async fn hold_new_volumes(&self) {
        let has_claims = self.has_claims.lock().await;
        // Until the first cluster snapshot arrives, which happens shortly, only the claims on disk are known. They may
        // omit volumes that the current holder container protects, so do not replace that container yet.
        if !*has_claims {
            return;
        }
        // Continue after an error, because an unprotected copy is better than no copy. The actor that prepares
        // workloads retries this later, and logs a warning.
        if let Err(error) = self.renew_holder().await {
            tracing::debug!(%error, "could not attach a new volume to the holder container yet");
        }
    }

    async fn renew_holder(&self) -> Result<(), EngineError> {
        let info = self.cached_info().await?;
        let holders = Holders { client: &self.client, names: &self.names };
        holders.renew(self.claims.latest(), &self.images, info.is_podman).await
    }
}

impl SystemEngine {
    /// Removes the holder container of the node with this data directory. The container would otherwise keep running
    /// after the node is gone. The volumes are kept. If the node is still running, it creates a new holder.
    #[doc(hidden)]
    pub async fn release_volumes(data: &Path, socket: &Path) -> Result<(), EngineError> {
        // A node that has no owner ID has never created a container.
        let Ok(owner) = fs::read_to_string(data.join(DIRECTORY).join(OWNER_FILE)) else { return Ok(()) };
        let client = Client::new(socket.to_owned());
        let names = Names::new(owner);
        let holders = Holders { client: &client, names: &names };
        holders.remove_all().await?;
        reservations::release_others(&client, &names, &BTreeSet::new()).await
    }
}
