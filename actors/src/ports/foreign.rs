//! The port for *foreign* containers: containers that someone else created for a service of a workload's Compose
//! project, usually with `docker compose up`, or that mount a workload's data for writing. No keeper fences them.

use std::{collections::BTreeSet, fmt, sync::Arc};

use postroad_cluster::id::Name;

use super::engine::{ContainerPlan, EngineFuture};

/// Finds foreign containers, and prevents them from starting. Every call is idempotent.
pub trait ForeignEngine: Send + Sync + fmt::Debug {
    /// Lists the foreign containers in any state, including a project's adopted containers.
    fn list(&self, query: ForeignQuery) -> EngineFuture<ForeignList>;

    /// Kills a running container, without giving it time to shut down.
    fn kill(&self, container: String) -> EngineFuture<()>;

    /// Reserves and releases container names for a workload. A name that another container has taken is skipped.
    fn change_reservations(&self, workload: Name, changes: ReservationChanges) -> EngineFuture<()>;

    /// Makes a stopped container unable to start, and keeps its files. Returns [`ForeignState::Blocked`] or
    /// [`ForeignState::Removed`]. Fails if the container is running.
    fn block(&self, workload: Name, container: ForeignContainer) -> EngineFuture<ForeignState>;

    /// Allows a container to start again, if it was blocked for this workload.
    fn unblock(&self, workload: Name, container: String) -> EngineFuture<()>;

    /// Releases the reserved names of each workload that is not in `kept`, and unblocks one container per service, so
    /// that Compose can run the project again.
    fn release_others(&self, kept: BTreeSet<Name>) -> EngineFuture<()>;
}

#[derive(Clone, Debug)]
pub struct ForeignQuery {
    pub plan: Arc<ContainerPlan>,
    /// Whether the replica runs the services of a project individually. Otherwise, only its data is guarded.
    pub is_project: bool,
    /// The Compose project of the replica's containers, if it has had any.
    pub project: Option<String>,
    /// The names of the plan's one-off services.
    pub one_offs: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignList {
    pub containers: Vec<ForeignContainer>,
    pub reservations: ReservationChanges,
}

/// How the workload's reserved container names have to change. Compose cannot create a container with a reserved name,
/// so it fails before it starts anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReservationChanges {
    /// The names that should be reserved and are free.
    pub missing: Vec<String>,
    /// The IDs of the placeholder containers that are no longer needed.
    pub outdated: Vec<String>,
}

/// How a foreign container relates to the workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ForeignRole {
    /// Compose created it for a service of the workload's project.
    #[default]
    Member,
    /// It is outside the project, but mounts a service's data for writing and has that service's command line.
    Duplicate,
    /// Any other running container that can write to the data. It may be a backup, so it is never stopped.
    Writer,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignContainer {
    pub id: String,
    pub name: String,
    pub service: String,
    pub role: ForeignRole,
    pub state: ForeignState,
    /// Whether one of the workload's containers is running the same command line on the same data.
    pub has_running_owner: bool,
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
