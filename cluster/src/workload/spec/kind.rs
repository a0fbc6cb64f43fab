//! The kinds of a workload, and what follows from each. A kind is derived from the stored program, and is not stored.

use crate::workload::container::ContainerKind;

/// What a replica consists of.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadKind {
    /// A process of the host.
    Process,
    /// One container.
    Container,
    /// One container that is updated on its own host.
    Deployment,
    /// The containers of a Compose project.
    Compose,
}

impl WorkloadKind {
    /// The kind of a workload that has such containers, or none.
    #[must_use]
    pub const fn new(containers: Option<ContainerKind>) -> Self {
        match containers {
            None => Self::Process,
            Some(ContainerKind::Container) => Self::Container,
            Some(ContainerKind::Deployment) => Self::Deployment,
            Some(ContainerKind::Compose) => Self::Compose,
        }
    }

    /// The name that people read.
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

    /// Whether a new replica becomes ready beside the old one on the same host, if the mode allows an overlap.
    #[must_use]
    pub const fn updates_in_second_slot(self) -> bool {
        match self {
            Self::Process | Self::Container | Self::Compose => false,
            Self::Deployment => true,
        }
    }
}
