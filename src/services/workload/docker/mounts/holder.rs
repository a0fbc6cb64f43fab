//! Keeps `docker volume prune` away from a workload's data while it has no replica.
//!
//! An engine deletes only volumes that no container names. A project that Compose has stopped still has its containers,
//! but those of a replica go with it. So a *holder* names the volumes: a container of an empty image that never starts.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use postroad_cluster::{
    id::Name,
    workload::{container::mount::MountOrigin, record::ProgramSpec},
};
use postroad_core::collect::Collect;
use serde_json::{Value, json};

use super::request::has_volume;
use crate::workload::docker::{
    client::{Client, escaped, filters},
    images::Images,
    inspect::{CONTAINERS, items, text},
    names::{Names, OWNER},
};

/// The label that names a holder's workload.
pub(super) const VOLUMES_OF: &str = "postroad.volumes-of";

pub(crate) struct Holders<'a> {
    pub(crate) client: &'a Client,
    pub(crate) names: &'a Names,
    pub(crate) images: &'a Images,
}

fn volumes(program: &ProgramSpec) -> BTreeSet<&str> {
    let lasting =
        program.containers.iter().flat_map(|containers| &containers.mounts).filter(|mount| mount.is_lasting());
    lasting.filter(|mount| mount.origin != MountOrigin::Bind).map(|mount| mount.source.as_str()).collect_set()
}

impl Holders<'_> {
    /// Revisions with the same volumes share a holder.
    fn name(&self, workload: &Name, program: &ProgramSpec) -> String {
        let digest = postroad_trust::sha256(&[json!([self.names.owner(), volumes(program)]).to_string().as_bytes()]);
        format!("postroad-volumes-{workload}-{}", HEXLOWER.encode(&digest[..4]))
    }

    pub(crate) async fn hold(&self, workload: &Name, program: &ProgramSpec) -> Result<(), EngineError> {
        let volumes = volumes(program);
        let name = escaped(&self.name(workload, program));
        if volumes.is_empty() {
            return Ok(());
        }
        match self.client.get(&format!("/containers/{name}/json")).await {
            Err(error) if error.kind == EngineErrorKind::Missing => {}
            answer => return answer.map(drop),
        }
        for volume in &volumes {
            // The engine would make an empty one, and the next start would not fail as it must.
            if !has_volume(self.client, volume).await? {
                return Err(EngineError::refused(format!("this host lacks the volume {volume}")));
            }
        }
        let mount = |volume: &&str| {
            let target = format!("/volumes/{volume}");
            let options = json!({ "NoCopy": true });
            json!({ "Type": "volume", "Source": volume, "Target": target, "ReadOnly": true, "VolumeOptions": options })
        };
        let request = json!({
            "Image": self.images.empty().await?,
            "Cmd": ["/never-started"],
            "Labels": { OWNER: self.names.owner(), VOLUMES_OF: workload },
            "HostConfig": { "NetworkMode": "none", "Mounts": volumes.iter().map(mount).collect::<Value>() },
        });
        self.client.post(&format!("/containers/create?name={name}"), &request).await.map(drop)
    }

    /// Removes the holders that none of these revisions needs, and never a volume.
    pub(crate) async fn keep_only(&self, revisions: &[(Name, ProgramSpec)]) -> Result<(), EngineError> {
        let needed = revisions.iter().map(|(workload, program)| self.name(workload, program)).collect_set();
        let listed = self.client.get(&format!("{CONTAINERS}{}", filters(&[("label", VOLUMES_OF)]))).await?;
        for holder in items(&listed).iter().filter(|holder| holder["Labels"][OWNER] == self.names.owner()) {
            if !needed.contains(text(&holder["Names"][0]).trim_start_matches('/')) {
                self.client.delete(&format!("/containers/{}", escaped(text(&holder["Id"])))).await?;
            }
        }
        Ok(())
    }
}
