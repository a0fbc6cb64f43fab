//! Workload kinds and their properties. The kind is derived from the stored program, and is not stored itself.

use crate::workload::container::ContainerKind;

/// What a replica consists of.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadKind {
    /// A process on the host.
    Process,
    /// One container.
    Container,
    /// One container that is updated in a second slot on the same host.
    Deployment,
    /// The containers of a Compose project.
    Compose,
}

impl WorkloadKind {
    /// Returns the workload kind for this container kind, or `Process` if there are no containers.
    #[must_use]
    pub const fn new(containers: Option<ContainerKind>) -> Self {
        match containers {
            None => Self::Process,
            Some(ContainerKind::Container) => Self::Container,
            Some(ContainerKind::Deployment) => Self::Deployment,
            Some(ContainerKind::Compose) => Self::Compose,
        }
    }

    /// The name that is shown to users.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Container => ContainerKind::Container.as_str(),
            Self::Deployment => ContainerKind::Deployment.as_str(),
            Self::Compose => ContainerKind::Compose.as_str(),
        }
    }

    /// Whether a container engine runs the replica. Otherwise the node starts the command itself.
    #[must_use]
    pub const fn needs_engine(self) -> bool {
        match self {
            Self::Process => false,
            Self::Container | Self::Deployment | Self::Compose => true,
        }
    }

    /// Whether a node has to get images before it can start a replica. Rollouts and moves wait for that.
    #[must_use]
    pub const fn needs_preparation(self) -> bool {
        match self {
            Self::Process => false,
            Self::Container | Self::Deployment | Self::Compose => true,
        }
    }

    /// Whether a replica consists of named services, which a Compose file defines.
    #[must_use]
    pub const fn has_services(self) -> bool {
        match self {
            Self::Process | Self::Container | Self::Deployment => false,
            Self::Compose => true,
        }
    }

    /// Whether a new replica becomes ready alongside the old replica on the same host, if the mode allows overlap.
    #[must_use]
    pub const fn updates_in_second_slot(self) -> bool {
        match self {
            Self::Process | Self::Container | Self::Compose => false,
            Self::Deployment => true,
        }
    }
}
