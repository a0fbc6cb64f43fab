//! What follows from a node's report for one workload.

use super::WorkloadReport;
use crate::{
    id::Name,
    workload::{
        container::{original::OriginalReport, preparation::Prepared},
        record::{ProgramSpec, WorkloadRecord},
    },
};

impl WorkloadReport {
    /// Why this host is of no use for a program, whatever it prepares and however long one waits.
    #[must_use]
    pub fn obstacle(&self, program: &ProgramSpec) -> Option<&'static str> {
        if !self.is_host {
            return Some("its host runs no workloads");
        }
        let containers = program.containers.as_ref()?;
        let Some(engine) = &self.engine else { return Some("its configuration names no container engine") };
        let fits = engine.platform.is_empty() || containers.images.values().all(|image| image.fits(&engine.platform));
        (!fits).then_some("an image was built for another platform, and no registry has it")
    }

    /// What the node says of one revision of a workload of containers.
    #[must_use]
    pub fn prepared(&self, name: &Name, record: &WorkloadRecord, revision: u32) -> Option<&Prepared> {
        self.preparations.get(name).filter(|report| report.added == record.added)?.revisions.get(&revision)
    }

    /// Why no container can start on this host for now.
    #[must_use]
    pub fn engine_problem(&self) -> Option<&str> {
        self.engine.as_ref()?.problem.as_deref()
    }

    /// Whether the node could start a replica of this revision at once.
    #[must_use]
    pub fn can_start(&self, name: &Name, record: &WorkloadRecord, revision: u32) -> bool {
        let is_ready = || self.prepared(name, record, revision) == Some(&Prepared::Ready);
        self.is_host && (!record.needs_preparation() || is_ready() && self.engine_problem().is_none())
    }

    /// What the node says of a workload's original. Only the original's own node is to be asked.
    #[must_use]
    pub fn original(&self, name: &Name, record: &WorkloadRecord) -> Option<&OriginalReport> {
        self.originals.get(name).filter(|report| report.added == record.added)
    }
}
