//! Backups of a workload without data. They contain only the images that cannot be pulled from a registry.

use crate::{
    id::NodeId,
    workload::{container::ContainerSpec, record::WorkloadRecord},
};

impl WorkloadRecord {
    /// Whether the workload has something that only a backup can recover: data, or an image that cannot be pulled from
    /// a registry.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_backups(&self) -> bool {
        self.has_data() || self.has_own_image()
    }

    fn has_own_image(&self) -> bool {
        let programs = self.programs_in_use().chain([&self.spec.program]);
        let mut images = programs.filter_map(|program| program.containers.as_ref()).flat_map(ContainerSpec::all_images);
        images.any(|image| image.upstream.is_none())
    }

    /// The node that backs up and restores the workload's images, if the workload has no data.
    pub(in crate::workload) fn image_host(&self) -> Option<NodeId> {
        let host = self.backups.image_host?;
        if self.has_data() { None } else { Some(host) }
    }

    /// Whether an image backup has to wait for a rollout, because the host may not have the new revision's images yet.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_images_of_rollout(&self) -> bool {
        let is_rolling_out = self.history.rollout().is_some_and(|rollout| rollout.state.is_under_way());
        is_rolling_out && self.is_wanted() && !self.has_data()
    }

    /// Whether a new backup has to wait for an update. Otherwise it would contain the images of a revision that may
    /// fail its trial, instead of the images of the revision that the workload would roll back to.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_end_of_update(&self) -> bool {
        let is_rolling_out = self.history.rollout().is_some_and(|rollout| rollout.state.is_under_way());
        is_rolling_out && self.history.is_updating() && self.is_wanted() && self.has_own_image()
    }
}
