//! Finds the containers and workloads that mount a workload's data. They may read the data, but must not write to it:
//! they are not frozen while the data is copied, and they stay behind when the data moves to another host.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use postroad_actors::ports::engine::EngineError;
use postroad_cluster::workload::{data::DataRoot, preparer::VolumeClaims};
use serde_json::{Value, json};

use super::unmounted;
use crate::workload::docker::{
    client::{Client, escaped},
    inspect::{items, restart_policy, text},
    names::{HOLDER, Names, OWNER, WORKLOAD},
};

/// A container that is running, will be restarted by the engine, or belongs to a workload. A workload that mounts a
/// volume counts as a user even while it has no container.
pub(crate) struct User {
    /// The container's ID, if there is a container.
    pub(crate) id: Option<String>,
    pub(crate) name: String,
    /// The workload that this node created the container for.
    pub(crate) workload: Option<String>,
    pub(crate) is_live: bool,
    mounts: Vec<Value>,
}

/// The kind of access that a user has to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Reads,
    Writes,
}

/// Returns whether a listed container is running, or will be started automatically by the engine.
pub(crate) async fn is_live(client: &Client, listed: &Value) -> bool {
    let path = format!("/containers/{}/json", escaped(text(&listed["Id"])));
    !["created", "dead", "exited"].contains(&text(&listed["State"]))
        || client.get(&path).await.is_ok_and(|inspected| restart_policy(&inspected) == "always")
}

pub(crate) async fn users(client: &Client, names: &Names, claims: &VolumeClaims) -> Result<Vec<User>, EngineError> {
    let listed = client.get("/containers/json?all=1").await?;
    let mut users = Vec::new();
    for container in items(&listed) {
        let labels = &container["Labels"];
        let mounts = items(&container["Mounts"]);
        if mounts.is_empty() || labels[HOLDER].is_string() {
            continue;
        }
        let workload = if labels[OWNER] == names.owner() { labels[WORKLOAD].as_str() } else { None };
        let is_live = is_live(client, container).await;
        if is_live || workload.is_some() {
            users.push(User {
                id: Some(text(&container["Id"]).to_owned()),
                name: text(&container["Names"][0]).trim_start_matches('/').to_owned(),
                workload: workload.map(str::to_owned),
                is_live,
                mounts: mounts.to_vec(),
            });
        }
    }
    for mounted in &claims.mounted {
        users.push(User {
            id: None,
            name: mounted.workload.to_string(),
            workload: Some(mounted.workload.to_string()),
            is_live: false,
            mounts: vec![json!({ "Name": mounted.volume, "RW": !mounted.is_read_only })],
        });
    }
    Ok(users)
}

/// Looks for a directory that an inspected container mounts, but that is no longer at its place in `root`. That happens
/// if a disk is mounted over the directory, or if the directory is renamed and recreated, while the container runs.
/// Returns a path in `/proc` that still leads to the directory.
///
/// `directory` is the root's path on the host. A mount that cannot be examined is ignored. Performs blocking I/O.
pub(crate) fn find_hidden_mount(inspected: &Value, root: &DataRoot, directory: &Path) -> Option<PathBuf> {
    let pid = inspected["State"]["Pid"].as_u64()?;
    // The PID may have been reused, or may be from another PID namespace.
    if !fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?.contains(text(&inspected["Id"])) {
        return None;
    }
    for mount in items(&inspected["Mounts"]) {
        let target = text(&mount["Destination"]);
        let source = text(&mount["Source"]);
        let expected = match root {
            DataRoot::Volume(name) if mount["Name"] == name.as_str() => {
                let requested =
                    items(&inspected["HostConfig"]["Mounts"]).iter().find(|other| other["Target"] == target);
                directory.join(requested.map_or("", |requested| text(&requested["VolumeOptions"]["Subpath"])))
            }
            DataRoot::Path(_) if mount["Type"] == "bind" && root.contains(&DataRoot::of_path(source)) => source.into(),
            DataRoot::Volume(_) | DataRoot::Path(_) => continue,
        };
        // A reader loses no writes. A target that is not in the mount table passes through a symbolic link, which the
        // node would resolve on the host, or belongs to a runtime with its own kernel.
        if mount["RW"] == false || !unmounted::is_mounted_for(pid, Path::new(target)) {
            continue;
        }
        let in_container = PathBuf::from(format!("/proc/{pid}/root{target}"));
        let Ok(used) = fs::metadata(&in_container) else { continue };
        let Ok(current) = fs::metadata(expected) else { continue };
        // Skip a single file, because editors replace it when they save it. Skip a deleted directory, because it has
        // no files to rescue, and a restore must remain possible.
        if used.is_dir() && used.nlink() > 0 && (used.dev(), used.ino()) != (current.dev(), current.ino()) {
            return Some(in_container);
        }
    }
    None
}

impl User {
    /// Returns this user's access if it mounts all or part of the data, or can write to a parent directory. A tool that
    /// mounts a system directory, such as a metrics exporter, is ignored.
    pub(crate) fn access(&self, root: &DataRoot, directory: &Path, is_system: fn(&Path) -> bool) -> Option<Access> {
        let mut strongest: Option<Access> = None;
        for mount in &self.mounts {
            let access = if mount["RW"] == false { Access::Reads } else { Access::Writes };
            let source = Path::new(text(&mount["Source"]));
            let overlaps = |path: &Path| {
                let writes_above = access == Access::Writes && path.starts_with(source) && !is_system(source);
                source.is_absolute() && (source.starts_with(path) || writes_above)
            };
            let is_named = match root {
                DataRoot::Volume(name) => mount["Name"] == name.as_str(),
                DataRoot::Path(path) => overlaps(Path::new(path)),
            };
            if is_named || overlaps(directory) {
                strongest = strongest.max(Some(access));
            }
        }
        strongest
    }

    /// Returns the error text for this user, phrased to follow the name of the data.
    pub(crate) fn refusal(&self, access: Access) -> String {
        let (who, step) = match &self.workload {
            Some(workload) => (format!("the workload {workload}"), "Give each workload its own data"),
            None => (format!("the container {}", self.name), "Stop that container"),
        };
        match access {
            Access::Reads => format!("is still being read by {who}. {step}"),
            Access::Writes => format!(
                "is also used by {who}, which would not pause during a copy or move with the data. {step}, mount the \
                 data read-only there, or put both in one Compose project"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_is_a_writer_if_any_of_its_data_mounts_is_writable() {
        let volume = |name: &str, is_writable: bool| json!({ "Name": name, "RW": is_writable });
        let bind = |source: &str, is_writable: bool| json!({ "Source": source, "RW": is_writable });
        for (mounts, expected) in [
            (vec![volume("db", false)], Some(Access::Reads)),
            (vec![volume("db", false), volume("dumps", true)], Some(Access::Reads)),
            (vec![volume("db", true), volume("db", false)], Some(Access::Writes)),
            (vec![json!({ "Name": "db" })], Some(Access::Writes)),
            (vec![bind("/volumes/db/base", false)], Some(Access::Reads)),
            (vec![bind("/volumes/db/base", true)], Some(Access::Writes)),
            (vec![bind("/volumes", true)], Some(Access::Writes)),
            (vec![bind("/volumes", false), volume("dumps", true)], None),
        ] {
            let user = User { id: None, name: "backup".to_owned(), workload: None, is_live: true, mounts };
            let access = user.access(&DataRoot::Volume("db".to_owned()), Path::new("/volumes/db"), |_| false);
            assert_eq!(access, expected, "{:?}", user.mounts);
        }
    }
}
