//! What a workload without data has to back up: its images that no registry has.

use crate::{id::NodeId, workload::record::WorkloadRecord};

impl WorkloadRecord {
    /// Whether it has something that only a backup can bring back: data, or an image that no registry has.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_backups(&self) -> bool {
        self.has_data() || self.has_own_image()
    }

    fn has_own_image(&self) -> bool {
        let programs = self.programs_in_use().chain([&self.spec.program]);
        let mut images =
            programs.filter_map(|program| program.containers.as_ref()).flat_map(|spec| spec.images.values());
        images.any(|image| image.upstream.is_none())
    }

    /// The node that backs up and restores its images, if it has no data.
    pub(in crate::workload) fn image_host(&self) -> Option<NodeId> {
        let host = self.backups.image_host?;
        if self.has_data() { None } else { Some(host) }
    }

    /// Whether a backup of its images has to wait, because their host may not have those of a new revision yet.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_images_of_rollout(&self) -> bool {
        let is_rolling_out = self.history.rollout().is_some_and(|rollout| rollout.state.is_under_way());
        is_rolling_out && self.is_wanted() && !self.has_data()
    }

    /// Whether a new backup has to wait for an update. It would otherwise contain the images of a revision that may fail
    /// its trial, and not those of the revision that the workload then returns to.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_end_of_update(&self) -> bool {
        let is_rolling_out = self.history.rollout().is_some_and(|rollout| rollout.state.is_under_way());
        is_rolling_out && self.history.is_updating() && self.is_wanted() && self.has_own_image()
    }
}
