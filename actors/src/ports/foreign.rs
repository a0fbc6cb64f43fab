//! The port for *foreign* containers: containers that someone else created for a service of a workload's Compose
//! project, usually with `docker compose up`. They are not fenced by a keeper, and they may mount the service's data.

use std::{collections::BTreeSet, fmt, sync::Arc};

use postroad_cluster::id::Name;

use super::engine::{ContainerPlan, EngineFuture};

/// Finds foreign containers, and prevents them from starting. Every call is idempotent.
pub trait ForeignEngine: Send + Sync + fmt::Debug {
    /// Lists the foreign containers in any state, including the workload's adopted containers. Containers from
    /// `docker compose run` are not listed.
    fn list(&self, query: ForeignQuery) -> EngineFuture<Vec<ForeignContainer>>;

    /// Makes a stopped container unable to start, and keeps its files. Returns [`ForeignState::Blocked`] or
    /// [`ForeignState::Removed`]. Fails if the container is running.
    fn block(&self, workload: Name, container: ForeignContainer) -> EngineFuture<ForeignState>;

    /// Allows a container to start again, if it was blocked for this workload.
    fn unblock(&self, workload: Name, container: String) -> EngineFuture<()>;

    /// Unblocks one container per service for each workload that is not in `kept`, so that Compose can run the project
    /// again.
    fn release_others(&self, kept: BTreeSet<Name>) -> EngineFuture<()>;
}

#[derive(Clone, Debug)]
pub struct ForeignQuery {
    pub plan: Arc<ContainerPlan>,
    /// The Compose project of the replica's containers, if it has had any.
    pub project: Option<String>,
    /// The names of the plan's one-off services.
    pub one_offs: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignContainer {
    pub id: String,
    pub name: String,
    pub service: String,
    pub state: ForeignState,
    /// Whether it was part of the project at the adoption. Such a container is never removed or reported.
    pub is_adopted: bool,
    /// Whether someone tried to start it after it was blocked.
    pub has_failed_start: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ForeignState {
    /// It may have processes.
    #[default]
    Running,
    /// It is stopped, and anyone can start it.
    Stopped,
    /// The engine cannot start it.
    Blocked,
    /// The engine could not block it, so its files were saved in this image and it was removed.
    Removed { image: String },
}
