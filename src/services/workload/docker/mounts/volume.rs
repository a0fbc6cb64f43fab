//! Determines where the engine stores a volume, and builds the request that creates a volume on a standby.

use std::path::PathBuf;

use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use postroad_cluster::workload::{container::mount::MountOrigin, record::ProgramSpec};
use serde_json::{Value, json};

use crate::workload::docker::{
    client::{Client, escaped},
    inspect::text,
    names::COMPOSE_PROJECT,
};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Volume {
    Missing,
    /// Stored in this engine-managed directory.
    Kept(PathBuf),
    /// Bound to a path that the operator chose.
    Bound(PathBuf),
    /// On the described storage, which the engine mounts only while a container uses it.
    Elsewhere(String),
}

impl Volume {
    pub(crate) async fn inspect(client: &Client, name: &str) -> Result<Self, EngineError> {
        match client.get(&format!("/volumes/{}", escaped(name))).await {
            // Compare the name, because Podman also returns a volume whose name merely starts with it.
            Ok(inspected) if inspected["Name"] == name => Ok(Self::from_inspection(&inspected)),
            Err(error) if error.kind != EngineErrorKind::Missing => Err(error),
            Ok(_) | Err(_) => Ok(Self::Missing),
        }
    }

    pub(crate) fn from_inspection(inspected: &Value) -> Self {
        let [kind, device, options] = ["type", "device", "o"].map(|key| text(&inspected["Options"][key]));
        let driver = text(&inspected["Driver"]);
        let directory = text(&inspected["Mountpoint"]);
        if driver != "local" || !directory.starts_with('/') {
            Self::Elsewhere(format!("the volume plugin {driver}"))
        } else if device.starts_with('/') && options.split(',').any(|option| ["bind", "rbind"].contains(&option)) {
            Self::Bound(device.into())
        } else if kind.is_empty() && device.is_empty() {
            Self::Kept(directory.into())
        } else {
            Self::Elsewhere(format!("an engine-managed mount ({kind})"))
        }
    }
}

/// Builds the request that creates a standby's volume. It includes the labels by which Compose recognizes its own
/// volumes.
pub(crate) fn creation(name: &str, program: &ProgramSpec) -> Value {
    let mounts = program.containers.iter().flat_map(|containers| &containers.mounts);
    let mut named =
        mounts.filter(|mount| mount.origin == MountOrigin::Volume && mount.source == name && !mount.service.is_empty());
    let labels = named.find_map(|mount| {
        let project = name.strip_suffix(&mount.name)?.strip_suffix('_')?;
        Some(json!({ COMPOSE_PROJECT: project, "com.docker.compose.volume": mount.name }))
    });
    json!({ "Name": name, "Labels": labels })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_local_volume_without_a_mount_of_its_own_has_a_directory() {
        let volume_with = |driver: &str, options: Value| {
            Volume::from_inspection(&json!({ "Driver": driver, "Mountpoint": "/v", "Options": options }))
        };
        assert_eq!(volume_with("local", Value::Null), Volume::Kept("/v".into()));
        assert_eq!(volume_with("local", json!({ "o": "uid=5" })), Volume::Kept("/v".into()));
        assert_eq!(
            volume_with("local", json!({ "type": "none", "o": "rw,bind", "device": "/db" })),
            Volume::Bound("/db".into())
        );
        let shared = json!({ "type": "nfs", "o": "addr=nas", "device": ":/db" });
        for (driver, options) in [("local", shared), ("rclone", Value::Null)] {
            assert!(matches!(volume_with(driver, options), Volume::Elsewhere(_)), "{driver}");
        }
    }
}
