//! Reads and writes the project state that must survive a restart of the worker or the replica. It has two parts: the
//! *notes*, which are stored on the host, and the record of finished services, which is stored with the workload's
//! data. `services` determines their content.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_cluster::workload::{container::mount::Mount, data::DataRoot};

use super::{host::Host, replica::Replica, services::data_directories};
use crate::ports::{
    engine::{Container, ContainerPlan, EngineError},
    services::{Finished, ProjectEngine, ProjectNotes},
};

/// How long a stopping replica waits for its notes to be written.
const WRITE_MAX: Duration = Duration::from_secs(5);

/// A cache of what is on disk, so that only changes are written.
pub(super) struct Stored {
    engine: Arc<dyn ProjectEngine>,
    /// `None` until the notes have been read.
    notes: Option<ProjectNotes>,
    records: BTreeMap<DataRoot, Finished>,
}

fn mounts(plan: &ContainerPlan) -> &[Mount] {
    match &plan.program.containers {
        Some(containers) => &containers.mounts,
        None => &[],
    }
}

impl Stored {
    pub(super) const fn new(engine: Arc<dyn ProjectEngine>) -> Self {
        Self { engine, notes: None, records: BTreeMap::new() }
    }

    /// Restores the state of zero-downtime updates (overlaps) from the notes. This must precede the first inspection,
    /// which makes the containers reachable.
    pub(super) async fn read_overlaps(&self, replica: &Replica) -> Result<(), EngineError> {
        if self.notes.is_none() {
            let notes = self.engine.read_notes(replica.id.workload.clone()).await?;
            replica.with_project(|project| project.services.restore_overlaps(&notes, replica.id.epoch));
        }
        Ok(())
    }

    /// Loads any stored state that the services do not have yet. The plan is needed to locate the record in the data.
    pub(super) async fn read(&mut self, replica: &Replica, containers: &[Container]) -> Result<(), EngineError> {
        let workload = &replica.id.workload;
        if self.notes.is_none() {
            let notes = self.engine.read_notes(workload.clone()).await?;
            self.notes = Some(notes.clone());
            replica.with_project(|project| project.services.restore_notes(notes, replica.id.epoch, containers));
        }
        let plan =
            replica.with_project(|project| if project.services.awaits_data() { project.plan.clone() } else { None });
        let Some(plan) = plan else { return Ok(()) };
        for root in data_directories(mounts(&plan)) {
            let record = self.engine.read_finished(workload.clone(), root.clone()).await?;
            self.records.insert(root, record);
        }
        replica.with_project(|project| project.services.restore_data(mounts(&plan), &self.records, containers));
        Ok(())
    }

    /// Writes what has changed. This happens before each step, so that the next worker can resume from there.
    pub(super) async fn write(&mut self, replica: &Replica, plan: &ContainerPlan) -> Result<(), EngineError> {
        let workload = &replica.id.workload;
        let notes = replica.with_project(|project| project.services.notes(replica.id.epoch, &project.terms));
        let Some(notes) = notes else { return Ok(()) };
        for root in data_directories(mounts(plan)) {
            let is_same = self.records.get(&root).map_or(notes.finished.is_empty(), |record| *record == notes.finished);
            if !is_same {
                self.engine.write_finished(workload.clone(), root.clone(), notes.finished.clone()).await?;
                self.records.insert(root, notes.finished.clone());
            }
        }
        if self.notes.as_ref() != Some(&notes) {
            self.engine.write_notes(workload.clone(), notes.clone()).await;
            self.notes = Some(notes);
        }
        Ok(())
    }
}

/// Records that a replica with persistent containers was told to stop, so that the next replica can distinguish that
/// from a shutdown.
pub(super) async fn note_end(host: &Host, replica: &Replica) {
    let is_stop_requested = replica.state().is_stop_requested;
    let Some(engine) = host.engine.projects() else { return };
    if !is_stop_requested || !replica.is_lasting() {
        return;
    }
    let workload = &replica.id.workload;
    let noting = async {
        if let Ok(notes) = engine.read_notes(workload.clone()).await {
            engine.write_notes(workload.clone(), ProjectNotes { was_told_to_stop: true, ..notes }).await;
        }
    };
    host.within(WRITE_MAX, noting).await;
}
