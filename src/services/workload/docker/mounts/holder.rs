//! Protects the volumes of this host's workloads from pruning.
//!
//! A prune removes stopped containers, and then all volumes that are not referenced by a container. The node therefore
//! keeps one placeholder container, the *holder*, which references every volume that a workload needs and is set up so
//! that the engine does not prune it. A container's mounts cannot change, so a different set of volumes needs a new
//! holder. The old holder is removed only after the new one is in place.
//!
//! - `request`: builds the holder for Docker and for Podman

mod request;

use std::{collections::BTreeSet, io, path::Path, sync::Arc};

use data_encoding::HEXLOWER;
use hyper::StatusCode;
use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use postroad_cluster::workload::preparer::VolumeClaims;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::volume::Volume;
use crate::workload::docker::{
    client::{Client, Request, escaped, filters},
    images::Images,
    inspect::{CONTAINERS, items, text},
    names::{HOLDER, Names, OWNER},
};

/// The label on holders from release 0.3.0, which creates one holder per workload and never starts it.
const VOLUMES_OF: &str = "postroad.volumes-of";

/// The holders of one node.
pub(crate) struct Holders<'a> {
    pub(crate) client: &'a Client,
    pub(crate) names: &'a Names,
}

/// An existing holder container.
struct Listed {
    id: String,
    name: String,
    state: String,
}

impl Listed {
    /// Returns whether Docker considers the holder running, and therefore does not prune it.
    fn is_running(&self) -> bool {
        ["paused", "restarting", "running"].contains(&self.state.as_str())
    }
}

impl Holders<'_> {
    /// Ensures that a holder exists for the claimed volumes that are present, and removes all other holders. Never
    /// removes a volume.
    pub(crate) async fn renew(
        &self,
        claims: Arc<VolumeClaims>,
        images: &Images,
        is_podman: bool,
    ) -> Result<(), EngineError> {
        let volumes = self.volumes_to_hold(claims, is_podman).await?;
        if volumes.is_empty() {
            return self.remove_all().await;
        }
        let name = self.name(&volumes);
        let mut others = self.list().await?;
        let mut current = others.iter().position(|holder| holder.name == name).map(|index| others.remove(index));
        // Docker cannot start a container whose removal failed partway.
        if let Some(dead) = current.take_if(|holder| holder.state == "dead") {
            self.remove(&dead).await?;
        }
        if current.is_none() {
            self.create(&name, &images.empty().await?, &volumes, is_podman).await?;
        }

        let mut started = Ok(());
        if !is_podman && !current.as_ref().is_some_and(Listed::is_running) {
            started = self.client.post(&format!("/containers/{name}/start"), &Value::Null).await.map(drop);
        }
        for other in &others {
            // If the new holder failed to start, keep any old holder that is running, because that still protects its
            // volumes.
            if started.is_ok() || !other.is_running() {
                self.remove(other).await?;
            }
        }
        started
    }

    pub(crate) async fn remove_all(&self) -> Result<(), EngineError> {
        let holders = self.list().await?;
        if holders.is_empty() {
            return Ok(());
        }
        for holder in &holders {
            self.remove(holder).await?;
        }
        // Also remove the pod that Podman needs. Docker has no such endpoint, but its response is the same as Podman's
        // for a missing pod, so the call is harmless there.
        self.delete(&format!("/libpod/pods/{}", self.pod())).await
    }

    async fn volumes_to_hold(
        &self,
        claims: Arc<VolumeClaims>,
        is_podman: bool,
    ) -> Result<BTreeSet<String>, EngineError> {
        if claims.is_empty() {
            return Ok(BTreeSet::new());
        }
        let listed = self.client.get("/volumes").await?;
        let chosen = spawn_blocking(move || choose(items(&listed["Volumes"]), &claims, is_podman)).await;
        chosen.map_err(|lost| EngineError::unavailable(format!("could not inspect the volumes: {lost}")))
    }

    fn name(&self, volumes: &BTreeSet<String>) -> String {
        let digest = postroad_trust::sha256(&[json!([self.names.owner(), volumes]).to_string().as_bytes()]);
        format!("postroad-volumes-{}", HEXLOWER.encode(&digest[..6]))
    }

    fn pod(&self) -> String {
        format!("postroad-volumes-{}", self.names.owner())
    }

    async fn list(&self) -> Result<Vec<Listed>, EngineError> {
        let filter = filters(&[("label", &format!("{OWNER}={}", self.names.owner()))]);
        let listed = self.client.get(&format!("{CONTAINERS}{filter}")).await?;
        let mut holders = Vec::new();
        for container in items(&listed) {
            let labels = &container["Labels"];
            let is_holder = labels[HOLDER] == "true" || labels[VOLUMES_OF].is_string();
            if is_holder && labels[OWNER] == self.names.owner() {
                holders.push(Listed {
                    id: text(&container["Id"]).to_owned(),
                    name: text(&container["Names"][0]).trim_start_matches('/').to_owned(),
                    state: text(&container["State"]).to_owned(),
                });
            }
        }
        Ok(holders)
    }

    async fn create(
        &self,
        name: &str,
        image: &str,
        volumes: &BTreeSet<String>,
        is_podman: bool,
    ) -> Result<(), EngineError> {
        if !is_podman {
            let body = request::for_docker(self.names, image, volumes);
            return self.client.post(&format!("/containers/create?name={name}"), &body).await.map(drop);
        }
        let pod = self.pod();
        let response = self.client.send(Request::post("/libpod/pods/create").json(&request::pod(&pod))).await?;
        if response.status != StatusCode::CONFLICT {
            response.success()?;
        }
        let body = request::for_podman(self.names, name, &pod, image, volumes);
        self.client.post("/libpod/containers/create", &body).await.map(drop)
    }

    async fn remove(&self, holder: &Listed) -> Result<(), EngineError> {
        self.delete(&format!("/containers/{}?force=1", escaped(&holder.id))).await
    }

    async fn delete(&self, path: &str) -> Result<(), EngineError> {
        match self.client.delete(path).await {
            Err(error) if error.kind == EngineErrorKind::Missing => Ok(()),
            deleted => deleted,
        }
    }
}

/// Returns the names of the listed volumes that a holder should mount. Performs blocking I/O.
fn choose(listed: &[Value], claims: &VolumeClaims, is_podman: bool) -> BTreeSet<String> {
    let mut chosen = BTreeSet::new();
    for volume in listed {
        let name = text(&volume["Name"]);
        let is_held = match Volume::from_inspection(volume) {
            // Skip a volume whose directory was deleted. It would keep the holder from starting, which would leave all
            // other volumes unprotected.
            Volume::Kept(directory) if claims.names(name) => directory.try_exists().unwrap_or(true),
            Volume::Kept(directory) => claims.remembers(name) && has_files(&directory),
            // Skip these volumes on Docker. It does not prune them, and its holder has to run, so the holder would
            // depend on their storage being available.
            Volume::Bound(_) | Volume::Elsewhere(_) => is_podman && claims.names(name),
            Volume::Missing => false,
        };
        if is_held {
            chosen.insert(name.to_owned());
        }
    }
    chosen
}

/// Returns whether a directory has files. An unreadable directory is assumed to have some.
fn has_files(directory: &Path) -> bool {
    match directory.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use postroad_cluster::id::Version;

    use super::*;

    #[test]
    fn a_holder_mounts_the_claimed_volumes_that_its_engine_would_prune() {
        let root = tempfile::tempdir().unwrap();
        for name in ["named", "copy", "discarded", "foreign"] {
            fs::create_dir(root.path().join(name)).unwrap();
        }
        for name in ["copy", "foreign"] {
            fs::write(root.path().join(name).join("row"), "1").unwrap();
        }
        let local = |name: &str| json!({ "Name": name, "Driver": "local", "Mountpoint": root.path().join(name) });
        let mut listed = ["named", "deleted", "copy", "discarded", "foreign"].map(local).to_vec();
        listed.push(json!({ "Name": "plugin", "Driver": "rclone" }));

        let mut claims = VolumeClaims::default();
        claims.named.insert(Version(1), ["named", "deleted", "plugin", "absent"].map(str::to_owned).into());
        claims.remembered.insert(Version(2), ["copy", "discarded"].map(str::to_owned).into());
        assert_eq!(Vec::from_iter(choose(&listed, &claims, false)), ["copy", "named"]);
        assert_eq!(Vec::from_iter(choose(&listed, &claims, true)), ["copy", "named", "plugin"]);
    }
}
