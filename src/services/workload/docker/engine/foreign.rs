//! The engine operations on foreign containers: those that someone other than a node created for a project's services.

use std::collections::BTreeSet;

use postroad_actors::ports::{
    engine::{Engine as _, EngineError, EngineFuture, ReplicaId},
    foreign::{ForeignContainer, ForeignEngine, ForeignQuery, ForeignState},
};
use postroad_cluster::{
    id::Name,
    workload::{container::mount::MountKind, record::ProgramSpec},
};

use super::{Shared, SystemEngine};
use crate::workload::docker::{
    client::escaped,
    inspect::{self, NETWORKS, items, text},
    mounts::users::is_live,
    project::foreign,
};

impl SystemEngine {
    /// Disables the restart policies of stopped foreign containers that mount a standby's copy of the data. The engine
    /// would otherwise start them after a reboot, so they would count as other writers of the data. If the standby is
    /// promoted, the new replica blocks them from starting at all.
    pub(crate) async fn disable_leftover_restarts(&self, program: &ProgramSpec) -> Result<(), EngineError> {
        let client = &self.0.client;
        for listed in items(&foreign::list_all(client).await?) {
            let is_leftover = foreign::is_foreign(listed)
                && foreign::is_stopped(listed)
                && foreign::shares_mount(listed, program, &[MountKind::Data]);
            if is_leftover && is_live(client, listed).await {
                // If this fails, the later check for other users of the data reports the container.
                let _ = self.set_restart_policy(text(&listed["Id"]).to_owned(), "no".to_owned()).await;
            }
        }
        Ok(())
    }
}

impl Shared {
    /// Removes a replica's networks. A project network is kept while an unmanaged container is attached to it.
    pub(super) async fn remove_networks(&self, replica: &ReplicaId) -> Result<(), EngineError> {
        for id in inspect::list_for_replica(&self.client, &self.names, NETWORKS, replica).await? {
            if replica.is_lasting() && foreign::uses_network(&self.client, &id).await? {
                continue;
            }
            match self.delete(format!("/networks/{}", escaped(&id))).await {
                // The operator may have attached their own container to the project's network.
                Err(error) if replica.is_lasting() && !error.is_transient() => {}
                removed => removed?,
            }
        }
        Ok(())
    }
}

impl ForeignEngine for SystemEngine {
    fn list(&self, query: ForeignQuery) -> EngineFuture<Vec<ForeignContainer>> {
        self.with(|shared| async move {
            let is_podman = shared.cached_info().await?.is_podman;
            foreign::list(&shared.client, &shared.names, &query, is_podman).await
        })
    }

    fn block(&self, workload: Name, container: ForeignContainer) -> EngineFuture<ForeignState> {
        self.with(|shared| async move {
            let client = &shared.client;
            let inspected = client.get(&format!("/containers/{}/json", escaped(&container.id))).await?;
            if foreign::can_block(&inspected, shared.cached_info().await?.is_podman) {
                foreign::block(client, &shared.names.block(&workload), &container.id).await?;
                return Ok(ForeignState::Blocked);
            }
            if container.is_adopted {
                return Err(EngineError::refused("an adopted container is never removed"));
            }
            Ok(ForeignState::Removed { image: foreign::save_and_remove(client, &container.id).await? })
        })
    }

    fn unblock(&self, workload: Name, container: String) -> EngineFuture<()> {
        self.with(
            |shared| async move { foreign::unblock(&shared.client, &shared.names.block(&workload), &container).await },
        )
    }

    fn release_others(&self, kept: BTreeSet<Name>) -> EngineFuture<()> {
        self.with(|shared| async move {
            let all = foreign::list_all(&shared.client).await?;
            for (id, network) in foreign::releasable(items(&all), &shared.names, &kept) {
                foreign::unblock(&shared.client, network, id).await?;
            }
            Ok(())
        })
    }
}
