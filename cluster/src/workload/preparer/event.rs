//! The events, effects and jobs of the preparer, which keeps a host ready to start containers.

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

/// The desired state of a host's engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duties {
    pub workloads: BTreeMap<Name, Duty>,
    /// The digests of the images to keep.
    pub images: BTreeSet<String>,
    /// The volumes to protect from pruning.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub volumes: VolumeClaims,
    /// The last restore of each workload. A new restore may have provided images that this host failed to get.
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub restored: BTreeMap<Name, Version>,
}

/// The desired state for one workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duty {
    /// The log entry that added the workload.
    pub added: Version,
    /// The revisions that the host must be able to start.
    pub revisions: BTreeSet<u32>,
    /// What to do with the container or project that the workload adopted (the *original*), if it is on this host.
    pub order: Option<OriginalOrder>,
    /// The digests of the images that the host must have although it does not prepare their revisions.
    #[serde(default, with = "Since::<6>")]
    pub mirrored: BTreeSet<String>,
}

impl Duties {
    /// Derives the duties from a node's view. A host that no longer runs workloads prepares no images, but still
    /// manages its adopted containers.
    #[must_use]
    pub fn of(view: &WorkloadView, is_host: bool) -> Self {
        let mut duties =
            Self { volumes: VolumeClaims::from_view(view), restored: view.restored.clone(), ..Self::default() };
        for (name, preparation) in &view.preparations {
            let revisions = preparation.revisions.keys().copied().filter(|_| is_host).collect_set();
            let mirrored =
                preparation.mirrored.iter().filter(|_| is_host).map(|image| image.digest.clone()).collect_set();
            duties.workloads.insert(name.clone(), Duty { added: preparation.added, revisions, order: None, mirrored });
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
        let workload_jobs = self.workloads.iter().flat_map(|(name, duty)| {
            let added = duty.added;
            let revision = move |number: &u32| Job::Revision { workload: name.clone(), added, number: *number };
            let original = duty.order.map(|_| Job::Original { workload: name.clone(), added });
            let mirror = (!duty.mirrored.is_empty()).then(|| Job::Mirror { workload: name.clone(), added });
            original.into_iter().chain(duty.revisions.iter().map(revision)).chain(mirror)
        });
        let volumes = if self.volumes.is_empty() { None } else { Some(Job::HoldVolumes) };
        [Job::Engine].into_iter().chain(volumes).chain(workload_jobs).chain([Job::CleanUp])
    }
}

/// A recurring job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Job {
    /// Query the engine's version and platform.
    Engine,
    /// Carry out the order for an original.
    Original { workload: Name, added: Version },
    /// Ensure that a revision could start immediately.
    Revision { workload: Name, added: Version, number: u32 },
    /// Remove unused images and seals (the frozen cgroups that block originals from starting). If no workload needs a
    /// volume, also stop protecting volumes from pruning.
    CleanUp,
    /// Ensure that pruning cannot delete the workloads' volumes.
    #[doc(hidden)]
    HoldVolumes,
    /// Fetch the images that a rollback may need.
    Mirror { workload: Name, added: Version },
}

impl Job {
    pub(super) const fn workload(&self) -> Option<&Name> {
        match self {
            Self::Original { workload, .. } | Self::Revision { workload, .. } | Self::Mirror { workload, .. } => {
                Some(workload)
            }
            Self::Engine | Self::CleanUp | Self::HoldVolumes => None,
        }
    }
}

/// The result of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The revision is ready, the images are present, the volumes are protected, or the cleanup is done.
    Done,
    Engine(EngineReport),
    Original(OriginalReport),
    /// An image is missing, and the job was not allowed to pull it.
    Lacking,
    /// The job hit an error that may be transient.
    Delayed {
        reason: String,
    },
    /// The job was rejected.
    Failed {
        reason: String,
    },
}

/// An input to the preparer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The node has a new snapshot.
    Changed { duties: Box<Duties> },
    /// A container or the engine has started or stopped.
    EngineChanged,
    /// A container replica is starting or has stopped completely, or its data is changing owners.
    ReplicaChanged { workload: Name },
    /// A job has ended.
    Ended { job: Job, outcome: Outcome },
    /// A job may be due.
    Timer,
}

/// An action for the actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Run a job, and send [`Event::Ended`].
    Begin { job: Job, may_pull: bool },
    /// Use these findings for starting replicas from now on, and report them immediately.
    Report { findings: Box<Findings> },
    /// Send [`Event::Timer`] at this time. Replaces any earlier timer.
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
