//! Rejects data that others are using, or that the workload's own containers are not actually using.

use std::{io, path::Path};

use postroad_cluster::{id::Name, workload::data::DataRoot};
use postroad_copier::Error;
use postroad_host::output::shell::quoted_path;

use super::{LocatedRoot, SystemData, engine_failed, fitness, on_disk};
use crate::workload::docker::{
    fence::original_groups,
    mounts::users::{Access, User},
};

impl SystemData {
    /// Marks a root as rejected if another user of the root has the access level `refused` or higher. A root is also
    /// rejected if the workload writes to other files than those at the root's path. Returns the name of one of the
    /// workload's own containers that is running on a root, if any.
    pub(super) async fn check_users(
        &self,
        workload: &Name,
        all: &mut [LocatedRoot],
        original: &[String],
        needs_engine: bool,
        refused: Access,
    ) -> Result<Option<String>, Error> {
        let users = match &self.engine {
            _ if all.is_empty() => return Ok(None),
            _ if needs_engine => self.engine()?.users().await.map_err(engine_failed)?,
            // Ignore engine errors. A process does not depend on the engine, so its copies must not either.
            Some(engine) => engine.users().await.unwrap_or_default(),
            None => return Ok(None),
        };
        let node = self.node.clone();
        let workload_name = workload.clone();
        let adopted = on_disk(move || original_groups(&node, &workload_name).map_err(io::Error::other)).await?;
        let is_original =
            |id: &String| original.contains(id) || adopted.iter().any(|group| group.to_string_lossy().contains(id));
        let is_own = |user: &User| {
            user.workload.as_deref() == Some(workload.as_str()) || user.id.as_ref().is_some_and(is_original)
        };
        let mut running = None;
        for LocatedRoot { root, path, refusal } in all {
            for user in &users {
                let Some(access) = user.access(root, path, fitness::is_system) else { continue };
                if is_own(user) {
                    if user.is_live {
                        running = Some(user.name.clone());
                        if refusal.is_none() {
                            *refusal = self.check_container_view(workload, user, root, path).await;
                        }
                    }
                } else if access >= refused {
                    refusal.get_or_insert_with(|| format!("{root} {}", user.refusal(access)));
                }
            }
        }
        Ok(running)
    }

    /// Returns the reason to reject a root if a running container sees another directory than the node. A copy would
    /// then succeed without any of the container's writes.
    async fn check_container_view(&self, workload: &Name, user: &User, root: &DataRoot, path: &Path) -> Option<String> {
        let hidden = self.engine.as_ref()?.hidden_mount(user.id.as_ref()?, root, path).await?;
        // Do not suggest `docker cp`. It mounts the source again, and would copy the visible files.
        Some(format!(
            "{root} was mounted or replaced after {container} started, so the container writes to a hidden directory. \
             Save those files on that host: sudo cp -a {hidden} rescued. Then switch to the visible files: postroad \
             workload restart {workload}",
            container = user.name,
            hidden = quoted_path(&hidden)
        ))
    }
}
