//! Identifies the kind of image store that an incoming image goes into, and checks its disk space.

use std::{
    fs,
    path::{Path, PathBuf},
};

use postroad_actors::ports::engine::{EngineError, EngineInfo};
use serde_json::Value;
use tokio::net::UnixStream;

use super::archive::FREE_BYTES_MIN;
use crate::workload::docker::{
    client::Client,
    inspect::{items, text},
};

/// containerd's default root directory.
const CONTAINERD_DIRECTORY: &str = "/var/lib/containerd";

/// A file in that directory that containerd always has open.
const CONTAINERD_DATABASE: &str = "io.containerd.metadata.v1.bolt/meta.db";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreKind {
    Classic,
    Containerd,
    Podman,
}

pub(super) struct Destination {
    pub(super) kind: StoreKind,
    directory: PathBuf,
    /// The engine's own directory, which differs from `directory` if containerd stores the images.
    engine_directory: PathBuf,
}

impl Destination {
    pub(super) async fn find(client: &Client, info: &EngineInfo) -> Result<Self, EngineError> {
        let about = client.get("/info").await?;
        let own_directory = PathBuf::from(text(&about["DockerRootDir"]));
        let engine_directory = own_directory.clone();
        if info.is_podman {
            return Ok(Self { kind: StoreKind::Podman, directory: own_directory, engine_directory });
        }
        let is_snapshotter = |status: &Value| status[0] == "driver-type" && status[1] == "io.containerd.snapshotter.v1";
        if !items(&about["DriverStatus"]).iter().any(is_snapshotter) {
            return Ok(Self { kind: StoreKind::Classic, directory: own_directory, engine_directory });
        }
        // Docker reports its containerd socket since version 27.
        let directory = match containerd_directory(text(&about["Containerd"]["Address"])).await {
            Some(directory) => directory,
            None if Path::new(CONTAINERD_DIRECTORY).exists() => PathBuf::from(CONTAINERD_DIRECTORY),
            None => own_directory,
        };
        Ok(Self { kind: StoreKind::Containerd, directory, engine_directory })
    }

    /// Fails if writing `bytes` would nearly fill the disk. Succeeds if the node cannot measure the disk.
    pub(super) fn check_space(&self, bytes: u64) -> Result<(), EngineError> {
        let Ok(disk) = rustix::fs::statvfs(self.directory.as_path()) else { return Ok(()) };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let needed = bytes.saturating_add(FREE_BYTES_MIN);
        // Some file systems report a size of zero.
        if disk.f_blocks == 0 || free >= needed {
            return Ok(());
        }
        Err(EngineError::unavailable(format!(
            "the engine needs {} MiB in {} to unpack the image, but only {} MiB are free",
            needed.div_ceil(1 << 20),
            self.directory.display(),
            free >> 20
        )))
    }
}

/// The directories in which the engine stores containers and images.
pub(crate) async fn storage_directories(client: &Client, info: &EngineInfo) -> Result<Vec<PathBuf>, EngineError> {
    let Destination { directory, engine_directory, .. } = Destination::find(client, info).await?;
    Ok(vec![engine_directory, directory])
}

/// Finds the root directory of the containerd that listens on this socket. No API reports it, and it can be set by a
/// flag or by several files, so it is inferred from the process's open files.
async fn containerd_directory(socket: &str) -> Option<PathBuf> {
    if socket.is_empty() {
        return None;
    }
    let connection = UnixStream::connect(socket).await.ok()?;
    let pid = connection.peer_cred().ok()?.pid()?;
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let mut files = descriptors.flatten().filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
    let database = files.find(|file| file.ends_with(CONTAINERD_DATABASE))?;
    Some(database.parent()?.parent()?.to_owned())
}
