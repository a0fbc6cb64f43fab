//! What the cluster's state records about a workload's restore points: which revision and images belong to each.

use postroad_cluster::workload::{
    backup::revisions::RecordedBackup,
    record::{ProgramSpec, WorkloadRecord, WorkloadRecords},
};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::restore::{Moment, MomentKind};

/// `sha256:` and the twelve digits that Docker shows.
const DIGEST_CHARS: usize = 19;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreHistory {
    /// This cluster's id, as its backups record it.
    pub cluster: String,
    /// From when each revision was the current one, oldest first.
    pub timeline: Vec<(WallTime, u32)>,
    /// The last successful backups, oldest first.
    pub backups: Vec<RecordedBackup>,
    /// The images of the current revision, and of each revision to which the workload can roll back.
    pub images: Vec<(u32, Vec<String>)>,
}

impl RestoreHistory {
    #[must_use]
    pub fn new(cluster: String, records: &WorkloadRecords, record: &WorkloadRecord) -> Self {
        let history = record.history();
        let mut images = Vec::new();
        for revision in &history.revisions {
            if revision.number == history.current || records.can_roll_back(record, revision.number) {
                images.push((revision.number, image_names(&revision.template.program)));
            }
        }
        Self { cluster, timeline: history.timeline(), backups: record.backups.recorded.clone(), images }
    }

    /// The revision that wrote a restore point's data, if the cluster still knows it.
    #[must_use]
    pub fn revision_of(&self, point: &Moment) -> Option<u32> {
        if point.is_foreign {
            return None;
        }
        let recorded = self.backups.iter().find(|backup| point.kind == MomentKind::Backup && backup.id == point.id);
        let by_time = || self.timeline.iter().rfind(|(since, _)| *since <= point.taken).map(|(_, revision)| *revision);
        recorded.map(|backup| backup.revision).or_else(by_time)
    }

    #[must_use]
    pub fn images_of(&self, revision: u32) -> Option<&[String]> {
        self.images.iter().find(|(number, _)| *number == revision).map(|(_, images)| images.as_slice())
    }
}

fn image_names(program: &ProgramSpec) -> Vec<String> {
    let mut names = Vec::new();
    for image in program.containers.iter().flat_map(|containers| containers.images.values()) {
        let reference = image.reference.split('@').next().unwrap_or_default();
        let digest: String = image.digest.chars().take(DIGEST_CHARS).collect();
        let name = format!("{reference}@{digest}");
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}
