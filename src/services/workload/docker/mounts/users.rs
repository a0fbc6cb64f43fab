//! The containers that use a workload's data. A freeze reaches only the workload's own, and a move leaves others behind.

use std::path::Path;

use postroad_actors::ports::engine::EngineError;
use postroad_cluster::workload::data::DataRoot;
use serde_json::Value;

use super::holder::VOLUMES_OF;
use crate::workload::docker::{
    client::{Client, escaped},
    inspect::{items, restart_policy, text},
    names::{Names, OWNER, WORKLOAD},
};

/// A container that runs, will be started by its engine, or belongs to a workload.
pub(crate) struct User {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The workload for which this node has created it.
    pub(crate) workload: Option<String>,
    pub(crate) is_live: bool,
    mounts: Vec<Value>,
}

/// Whether a listed container runs, or the engine will start it by itself.
pub(super) async fn is_live(client: &Client, listed: &Value) -> bool {
    let path = format!("/containers/{}/json", escaped(text(&listed["Id"])));
    !["created", "dead", "exited"].contains(&text(&listed["State"]))
        || client.get(&path).await.is_ok_and(|inspected| restart_policy(&inspected) == "always")
}

pub(crate) async fn users(client: &Client, names: &Names) -> Result<Vec<User>, EngineError> {
    let listed = client.get("/containers/json?all=1").await?;
    let mut users = Vec::new();
    for container in items(&listed).iter().filter(|container| !items(&container["Mounts"]).is_empty()) {
        let labels = &container["Labels"];
        let workload = labels[WORKLOAD].as_str().or(labels[VOLUMES_OF].as_str());
        let user = User {
            id: text(&container["Id"]).to_owned(),
            name: text(&container["Names"][0]).trim_start_matches('/').to_owned(),
            workload: workload.filter(|_| labels[OWNER] == names.owner()).map(str::to_owned),
            is_live: is_live(client, container).await,
            mounts: items(&container["Mounts"]).to_vec(),
        };
        users.extend((user.is_live || user.workload.is_some()).then_some(user));
    }
    Ok(users)
}

impl User {
    /// Whether it mounts the data or a part of it, or can write to a directory above. A tool that mounts a system
    /// directory, such as an exporter of metrics, does not count.
    pub(crate) fn uses(&self, root: &DataRoot, directory: &Path, is_system: fn(&Path) -> bool) -> bool {
        self.mounts.iter().any(|mount| {
            let source = Path::new(text(&mount["Source"]));
            let overlaps = |path: &Path| {
                source.starts_with(path) || mount["RW"] != false && path.starts_with(source) && !is_system(source)
            };
            let is_named = match root {
                DataRoot::Volume(name) => mount["Name"] == name.as_str(),
                DataRoot::Path(path) => source.is_absolute() && overlaps(Path::new(path)),
            };
            is_named || source.is_absolute() && overlaps(directory)
        })
    }

    /// It continues a sentence that begins with the data's name.
    pub(crate) fn refusal(&self) -> String {
        let (who, step) = match &self.workload {
            Some(workload) => (format!("the workload {workload}"), "Give each its own data"),
            None => (format!("the container {}", self.name), "Stop that container"),
        };
        format!(
            "is also used by {who}, which would neither pause for a copy nor follow a move. {step}, or make both one \
             Compose project"
        )
    }
}
