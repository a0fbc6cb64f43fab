//! The engine operations on foreign containers: those that someone else created for a project's services, or on a
//! workload's data.

use std::{collections::BTreeSet, path::PathBuf};

use postroad_actors::ports::{
    engine::{ContainerPlan, Engine as _, EngineError, EngineFuture, ReplicaId},
    foreign::{
        ForeignContainer, ForeignEngine, ForeignList, ForeignQuery, ForeignRole, ForeignState, ReservationChanges,
    },
};
use postroad_cluster::{
    id::Name,
    workload::{container::mount::MountKind, record::ProgramSpec},
};
use serde_json::Value;
use tokio::task::spawn_blocking;

use super::{Shared, SystemEngine};
use crate::workload::docker::{
    client::escaped,
    fence::{all_original_groups, original_groups},
    inspect::{self, NETWORKS, items, text},
    mounts::users::is_live,
    project::{
        foreign, reservations,
        writers::{Containers, DataWriter},
    },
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
    /// Finds the containers in `all` that are outside the workload and mount its data for writing.
    async fn data_writers<'a>(
        &self,
        all: &'a [Value],
        plan: &ContainerPlan,
    ) -> Result<Vec<DataWriter<'a>>, EngineError> {
        if plan.program.data_roots().is_empty() {
            return Ok(Vec::new());
        }
        // A rediscovered replica does not know the adopted containers, but the names of their cgroups contain their IDs.
        let node = self.mounts.parent().map_or_default(PathBuf::from);
        let workload = plan.workload.clone();
        let read = move || Ok::<_, String>((original_groups(&node, &workload)?, all_original_groups(&node)?));
        let read = spawn_blocking(read).await.map_err(|lost| lost.to_string());
        let (groups, all_groups) = read.flatten().map_err(EngineError::unavailable)?;
        let has_group = |groups: &[PathBuf], id: &str| groups.iter().any(|group| group.to_string_lossy().contains(id));
        let is_adopted = |id: &str| {
            let mut recorded = plan.original.iter().flat_map(|original| &original.containers);
            recorded.any(|original| original.id == id) || has_group(&groups, id)
        };
        let mut containers = Containers::new(all, &self.names, plan, is_adopted);
        containers.exempt_adopted(|id| has_group(&all_groups, id));
        containers.locate_bound_volumes(&self.client).await;
        Ok(containers.writers())
    }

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
    fn list(&self, query: ForeignQuery) -> EngineFuture<ForeignList> {
        self.with(|shared| async move {
            let Shared { client, names, mounts, .. } = &*shared;
            let plan = &*query.plan;
            let is_podman = shared.cached_info().await?.is_podman;
            let wanted = reservations::wanted(plan, mounts, is_podman);
            let all = foreign::list_all(client).await?;
            let all = items(&all);
            let writers = shared.data_writers(all, plan).await?;
            Ok(ForeignList {
                containers: foreign::describe(client, all, &writers, names, &query, is_podman).await?,
                reservations: reservations::changes(all, names, &plan.workload, &wanted),
            })
        })
    }

    fn kill(&self, container: String) -> EngineFuture<()> {
        self.with(|shared| async move { shared.post_action(&container, "kill", &Value::Null).await })
    }

    fn change_reservations(&self, workload: Name, changes: ReservationChanges) -> EngineFuture<()> {
        self.with(|shared| async move {
            let Shared { client, names, images, .. } = &*shared;
            for name in &changes.missing {
                reservations::reserve(client, names, &workload, name, &images.empty().await?).await?;
            }
            for placeholder in &changes.outdated {
                reservations::release(client, placeholder).await?;
            }
            Ok(())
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
            if container.is_adopted || container.role != ForeignRole::Member {
                return Err(EngineError::refused("only a replacement that Compose created is ever removed"));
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
            reservations::release_others(&shared.client, &shared.names, &kept).await
        })
    }
}
