//! What the cluster's state records about a workload's restore points: which revision and images belong to each.

use postroad_cluster::workload::{
    backup::revisions::RecordedBackup,
    container::ContainerSpec,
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
    /// The time at which each revision became current, oldest first.
    pub timeline: Vec<(WallTime, u32)>,
    /// The last successful backups, oldest first.
    pub backups: Vec<RecordedBackup>,
    /// The revisions in the workload's history.
    pub revisions: Vec<RevisionSummary>,
}

/// The properties of a revision that determine whether it is compatible with a restore point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevisionSummary {
    pub number: u32,
    pub images: Vec<String>,
    /// The volumes and directories that its containers keep data in.
    pub data: Vec<String>,
    /// The secrets that have a different value in the current revision.
    pub changed_secrets: Vec<String>,
    /// The revision to roll back to: this revision if it is proven, and otherwise its predecessor.
    pub rollback_target: Option<u32>,
    /// Whether some of its data stayed on a former owner, in which case `workload rollback` rejects this revision.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_data_left_behind: bool,
}

impl RestoreHistory {
    #[must_use]
    pub fn new(cluster: String, records: &WorkloadRecords, record: &WorkloadRecord) -> Self {
        let history = record.history();
        let mut revisions = Vec::new();
        for revision in &history.revisions {
            let program = &revision.template.program;
            let target = if revision.proven.is_some() { Some(revision.number) } else { revision.previous };
            let ownership = record.ownership.as_deref();
            revisions.push(RevisionSummary {
                number: revision.number,
                images: image_names(program),
                data: program.data_roots().iter().map(ToString::to_string).collect(),
                changed_secrets: changed_secrets(program, &record.spec.program),
                rollback_target: target.filter(|number| records.can_roll_back(record, *number)),
                is_data_left_behind: ownership.is_some_and(|owned| owned.stale_revisions.contains(&revision.number)),
            });
        }
        Self { cluster, timeline: history.timeline(), backups: record.backups.recorded.clone(), revisions }
    }

    /// The revision that wrote a restore point's data, if the cluster still knows it.
    #[must_use]
    pub fn revision_of(&self, point: &Moment) -> Option<u32> {
        // A pre-restore copy has the timestamp of the restore, not of its last write.
        if point.is_foreign || point.kind == MomentKind::BeforeRestore {
            return None;
        }
        let recorded = self.backups.iter().find(|backup| point.kind == MomentKind::Backup && backup.id == point.id);
        let by_time = || self.timeline.iter().rfind(|(since, _)| *since <= point.taken).map(|(_, revision)| *revision);
        recorded.map(|backup| backup.revision).or_else(by_time)
    }

    #[must_use]
    pub fn revision(&self, number: u32) -> Option<&RevisionSummary> {
        self.revisions.iter().find(|revision| revision.number == number)
    }
}

fn changed_secrets(earlier: &ProgramSpec, current: &ProgramSpec) -> Vec<String> {
    let mut names = Vec::new();
    for used in &earlier.secrets {
        let has_changed = current.secrets.iter().any(|now| now.name == used.name && now.version != used.version);
        if has_changed && !names.contains(&used.name.to_string()) {
            names.push(used.name.to_string());
        }
    }
    names
}

fn image_names(program: &ProgramSpec) -> Vec<String> {
    let mut names = Vec::new();
    for image in program.containers.iter().flat_map(ContainerSpec::all_images) {
        let reference = image.reference.split('@').next().unwrap_or_default();
        let digest: String = image.digest.chars().take(DIGEST_CHARS).collect();
        let name = format!("{reference}@{digest}");
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}
