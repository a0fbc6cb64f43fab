//! When the engine's port renews the holder of this host's volumes, and when it lets them go.

use std::{fs, path::Path};

use postroad_actors::ports::engine::EngineError;
use postroad_cluster::workload::preparer::VolumeClaims;

use super::{DIRECTORY, OWNER_FILE, Shared, SystemEngine};
use crate::workload::docker::{client::Client, mounts::holder::Holders, names::Names};

impl Shared {
    /// Holds the volumes that a snapshot claims.
    pub(super) async fn keep_volumes(&self, claims: VolumeClaims) -> Result<(), EngineError> {
        let mut has_claims = self.has_claims.lock().await;
        self.claims.replace(claims).await;
        *has_claims = true;
        self.renew_holder().await
    }

    /// Holds a volume that this node has just made, before a copy is written to it.
    pub(super) async fn hold_new_volumes(&self) {
        let has_claims = self.has_claims.lock().await;
        // The stored claims may lack volumes that a holder has. The first snapshot's claims follow in a moment.
        if !*has_claims {
            return;
        }
        // A copy without a holder is better than none. The preparer tries again, and warns.
        if let Err(error) = self.renew_holder().await {
            tracing::debug!(%error, "a new volume has no holder yet");
        }
    }

    async fn renew_holder(&self) -> Result<(), EngineError> {
        let info = self.known_info().await?;
        let holders = Holders { client: &self.client, names: &self.names };
        holders.renew(self.claims.latest(), &self.images, info.is_podman).await
    }
}

impl SystemEngine {
    /// Removes the holder of the node with this data directory, which would otherwise run on without that node. The
    /// volumes stay. A node that still runs makes a new holder.
    #[doc(hidden)]
    pub async fn release_volumes(data: &Path, socket: &Path) -> Result<(), EngineError> {
        // A node without a mark has created nothing.
        let Ok(owner) = fs::read_to_string(data.join(DIRECTORY).join(OWNER_FILE)) else { return Ok(()) };
        let client = Client::new(socket.to_owned());
        let names = Names::new(owner);
        let holders = Holders { client: &client, names: &names };
        holders.remove_all().await
    }
}
