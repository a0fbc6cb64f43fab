//! The engine operations that copies and backups of a workload's data need.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use postroad_actors::ports::engine::{ContainerPlan, EngineError};
use postroad_cluster::{
    id::Name,
    workload::{
        container::{PinnedImage, mount::MountKind},
        data::DataRoot,
        record::ProgramSpec,
    },
};
use tokio::task::spawn_blocking;

use super::SystemEngine;
use crate::workload::docker::{
    client::escaped,
    images::storage_directories,
    inspect::{items, text},
    mounts::{
        users::{User, find_hidden_mount, users},
        volume::{Volume, creation},
    },
    names::{OWNER, PERSISTENT, WORKLOAD},
};

/// The `Kind` of an entry in a container's list of changes if the file was deleted.
const CHANGE_DELETED: u8 = 2;

/// Adapts a plan for a dry run, which must not write to the data. The engine normally copies an image's files into an
/// empty volume when it creates a container, so that is turned off. A standby may not have the data yet, so its dry run
/// mounts scratch volumes instead.
pub(super) fn for_trial(plan: &ContainerPlan) -> ContainerPlan {
    let mut trial = plan.clone();
    let mounts = trial.program.containers.iter_mut().flat_map(|containers| &mut containers.mounts);
    for mount in mounts.filter(|mount| mount.kind == MountKind::Data) {
        mount.is_uncopied = true;
        if plan.data.is_standby {
            mount.kind = MountKind::Scratch;
        }
    }
    trial
}

impl SystemEngine {
    pub(crate) async fn volume(&self, name: &str) -> Result<Volume, EngineError> {
        Volume::inspect(&self.0.client, name).await
    }

    pub(crate) async fn storage_directories(&self) -> Result<Vec<PathBuf>, EngineError> {
        storage_directories(&self.0.client, &self.0.cached_info().await?).await
    }

    /// Where the engine would keep the files of a new volume.
    pub(crate) async fn path_of_new_volume(&self, name: &str) -> Result<PathBuf, EngineError> {
        let info = self.0.client.get("/info").await?;
        Ok([text(&info["DockerRootDir"]), "volumes", name, "_data"].into_iter().collect())
    }

    /// Creates the volumes that are missing on a standby, and protects them from pruning.
    pub(crate) async fn provide_volumes(&self, roots: &[DataRoot], program: &ProgramSpec) -> Result<(), EngineError> {
        let mut has_created_any = false;
        for root in roots {
            if let DataRoot::Volume(name) = root
                && self.volume(name).await? == Volume::Missing
            {
                self.0.client.post("/volumes/create", &creation(name, program)).await?;
                has_created_any = true;
            }
        }
        if has_created_any {
            self.0.hold_new_volumes().await;
        }
        Ok(())
    }

    pub(crate) async fn users(&self) -> Result<Vec<User>, EngineError> {
        let claims = self.0.claims.latest();
        users(&self.0.client, &self.0.names, &claims).await
    }

    /// Returns a path to a directory that a running container mounts, but that is no longer at the root's `path`.
    pub(crate) async fn hidden_mount(&self, container: &str, root: &DataRoot, path: &Path) -> Option<PathBuf> {
        // The container may have been removed since it was listed.
        let inspected = self.0.client.get(&format!("/containers/{}/json", escaped(container))).await.ok()?;
        let root = root.clone();
        let path = path.to_owned();
        spawn_blocking(move || find_hidden_mount(&inspected, &root, &path)).await.ok()?
    }

    /// Looks for a container that the workload will start again, and whose own layer has a file next to its mount of
    /// `root`. The file's name is the mount's target followed by `suffix`. Returns the container's name and that file.
    pub(crate) async fn find_file_next_to(
        &self,
        workload: &Name,
        root: &DataRoot,
        suffix: &str,
    ) -> Result<Option<(String, String)>, EngineError> {
        let files = self.0.notes.clone();
        let name = workload.clone();
        let notes = spawn_blocking(move || files.read_notes(&name)).await.unwrap_or_default();
        let listed = self.0.client.get("/containers/json?all=1").await?;
        for container in items(&listed) {
            let id = text(&container["Id"]);
            let labels = &container["Labels"];
            let is_own = labels[OWNER] == self.0.names.owner() && labels[WORKLOAD] == workload.as_str();
            let is_adopted = notes.originals.contains(id) && !notes.replaced.contains(id);
            let is_reused = is_adopted || (is_own && labels[PERSISTENT].is_string());
            for mount in items(&container["Mounts"]) {
                if !is_reused || DataRoot::of_path(text(&mount["Source"])) != *root {
                    continue;
                }
                let file = format!("{}{suffix}", text(&mount["Destination"]));
                let changes = self.0.client.get(&format!("/containers/{}/changes", escaped(id))).await?;
                if items(&changes).iter().any(|change| change["Path"] == file && change["Kind"] != CHANGE_DELETED) {
                    return Ok(Some((text(&container["Names"][0]).trim_start_matches('/').to_owned(), file)));
                }
            }
        }
        Ok(None)
    }

    pub(crate) async fn export_image(&self, image: &PinnedImage, file: File) -> Result<(), EngineError> {
        self.0.images.export(image, file).await
    }

    /// Loads an image that [`Self::export_image`] wrote on any host, unless the engine already has it.
    pub(crate) async fn import_image(&self, image: PinnedImage, file: File) -> Result<(), EngineError> {
        let images = self.0.images.clone();
        // Spawn a task, because an import that is canceled along with its caller would leave an untracked image.
        let importing = tokio::spawn(async move { images.import(&image, file).await });
        importing
            .await
            .unwrap_or_else(|lost| Err(EngineError::unavailable(format!("the import was interrupted: {lost}"))))
    }

    pub(crate) async fn has_image(&self, image: &PinnedImage) -> Result<bool, EngineError> {
        self.0.images.has(image).await
    }

    /// Describes how container user IDs map to IDs on disk.
    pub(crate) async fn user_mapping(&self) -> Result<String, EngineError> {
        let info = self.0.client.get("/info").await?;
        let has = |option: &str| items(&info["SecurityOptions"]).iter().any(|listed| listed == option);
        Ok(if has("name=rootless") {
            "a rootless engine".to_owned()
        } else if has("name=userns") {
            // The directory is named after the UID and GID that root is mapped to.
            format!("users remapped to {}", text(&info["DockerRootDir"]).rsplit('/').next().unwrap_or_default())
        } else {
            "the host's users".to_owned()
        })
    }
}
