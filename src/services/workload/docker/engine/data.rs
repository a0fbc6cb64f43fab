//! The engine operations that copies and backups of a workload's data need.

use std::{fs::File, path::PathBuf};

use postroad_actors::ports::engine::{ContainerPlan, EngineError, EngineErrorKind};
use postroad_cluster::workload::{
    container::{PinnedImage, mount::MountKind},
    data::DataRoot,
    record::ProgramSpec,
};

use super::SystemEngine;
use crate::workload::docker::{
    client::escaped,
    images::storage_directories,
    inspect::{items, text},
    mounts::{
        users::{User, users},
        volume::{Volume, creation},
    },
};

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
        match self.0.client.get(&format!("/volumes/{}", escaped(name))).await {
            // Compare the name, because Podman also returns a volume whose name merely starts with it.
            Ok(inspected) if inspected["Name"] == name => Ok(Volume::from_inspection(&inspected)),
            Err(error) if error.kind != EngineErrorKind::Missing => Err(error),
            Ok(_) | Err(_) => Ok(Volume::Missing),
        }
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
