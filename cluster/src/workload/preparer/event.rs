//! What happens to the preparer of a host, and what it does.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{behavior::DeliveryClass, codec::Since, collect::Collect, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use super::{Findings, volumes::VolumeClaims};
use crate::{
    id::{Name, Version},
    workload::{
        container::{
            EngineReport,
            original::{OriginalOrder, OriginalReport},
        },
        view::WorkloadView,
    },
};

/// What the cluster wants of a host's engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duties {
    pub workloads: BTreeMap<Name, Duty>,
    /// The digests of the images that are to be kept.
    pub images: BTreeSet<String>,
    /// The volumes that are to be kept from being pruned.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub volumes: VolumeClaims,
    /// The last restore of each workload. One that is new may have brought the images that this host has failed to get.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub restored: BTreeMap<Name, Version>,
}

/// What the cluster wants for one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duty {
    /// The log entry that added the workload.
    pub added: Version,
    /// The revisions that the host must be able to start.
    pub revisions: BTreeSet<u32>,
    /// What to do with the workload's original, if that is on this host.
    pub order: Option<OriginalOrder>,
}

impl Duties {
    /// A host that runs no workloads any more prepares nothing, and still looks after its originals.
    #[must_use]
    pub fn of(view: &WorkloadView, is_host: bool) -> Self {
        let mut duties =
            Self { volumes: VolumeClaims::from_view(view), restored: view.restored.clone(), ..Self::default() };
        for (name, preparation) in &view.preparations {
            let revisions = preparation.revisions.keys().copied().filter(|_| is_host).collect_set();
            duties.workloads.insert(name.clone(), Duty { added: preparation.added, revisions, order: None });
            duties.images.extend(preparation.images.iter().map(|image| image.digest.clone()));
        }
        for (name, original) in &view.originals {
            let duty = duties.workloads.entry(name.clone()).or_default();
            duty.added = original.added;
            duty.order = Some(original.order);
        }
        duties
    }

    pub(super) fn originals(&self) -> impl Iterator<Item = &Name> {
        self.workloads.iter().filter(|(_, duty)| duty.order.is_some()).map(|(name, _)| name)
    }

    pub(super) fn jobs(&self) -> impl Iterator<Item = Job> {
        let of_workloads = self.workloads.iter().flat_map(|(name, duty)| {
            let added = duty.added;
            let revision = move |number: &u32| Job::Revision { workload: name.clone(), added, number: *number };
            let original = duty.order.map(|_| Job::Original { workload: name.clone(), added });
            original.into_iter().chain(duty.revisions.iter().map(revision))
        });
        let volumes = if self.volumes.is_empty() { None } else { Some(Job::HoldVolumes) };
        [Job::Engine].into_iter().chain(volumes).chain(of_workloads).chain([Job::CleanUp])
    }
}

/// Something that is done again and again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Job {
    /// Ask the engine what it is.
    Engine,
    /// Carry out the order for an original.
    Original { workload: Name, added: Version },
    /// Make sure that a revision could start at once.
    Revision { workload: Name, added: Version, number: u32 },
    /// Remove the images and seals that no workload needs, and release the volumes if none needs any.
    CleanUp,
    /// Make sure that no prune can delete the volumes of workloads.
    #[doc(hidden)]
    HoldVolumes,
}

impl Job {
    pub(super) const fn workload(&self) -> Option<&Name> {
        match self {
            Self::Original { workload, .. } | Self::Revision { workload, .. } => Some(workload),
            Self::Engine | Self::CleanUp | Self::HoldVolumes => None,
        }
    }
}

/// How a job has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The revision is ready, the volumes are held, or the clean-up is done.
    Done,
    Engine(EngineReport),
    Original(OriginalReport),
    /// An image is not there, and the job was not allowed to pull it.
    Lacking,
    /// The job has met something that may pass.
    Delayed {
        reason: String,
    },
    /// The job was refused.
    Failed {
        reason: String,
    },
}

/// What happens.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The node has a new snapshot.
    Changed { duties: Box<Duties> },
    /// A container has started or stopped, or the engine has come or gone.
    EngineChanged,
    /// A replica that consists of containers is starting, nothing is left of it, or its data is changing hands.
    ReplicaChanged { workload: Name },
    /// A job has ended.
    Ended { job: Job, outcome: Outcome },
    /// A job may be due.
    Timer,
}

/// What the actor is to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Carry out a job, and send [`Event::Ended`].
    Begin { job: Job, may_pull: bool },
    /// Start replicas by these findings from now on, and report them at once.
    Report { findings: Box<Findings> },
    /// Send [`Event::Timer`] at this time, in place of any earlier request.
    WakeAt { at: MonotonicTime },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Changed { .. } => "changed",
            Self::EngineChanged => "engine-changed",
            Self::ReplicaChanged { .. } => "replica-changed",
            Self::Ended { .. } => "ended",
            Self::Timer => "timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Changed { .. } => DeliveryClass::Latest { key: 0 },
            Self::EngineChanged => DeliveryClass::Latest { key: 1 },
            Self::ReplicaChanged { .. } | Self::Ended { .. } | Self::Timer => DeliveryClass::Internal,
        }
    }
}
