//! The project state that survives a restart of the worker or the replica. It consists of the *notes*, which are stored
//! on the host, and the record of finished services, which is stored with the data. The project's loop reads both
//! before making any decision.
//!
//! | Notes written by | What is restored |
//! |---|---|
//! | this replica | everything |
//! | an earlier replica with the same containers | finished services, and after a shutdown also stopped services |
//! | any other replica | nothing |
//!
//! In a new replica, the record in the data takes precedence over the notes.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::workload::{
    container::mount::{Mount, MountKind, MountOrigin},
    data::DataRoot,
    lease::Epoch,
};
use postroad_core::collect::Collect;

use super::{Phase, Services, records::Disposition, stops::has_exited};
use crate::ports::{
    engine::Container,
    services::{Finished, ProjectNotes},
};

/// The progress of loading the state left by earlier replicas and workers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RestoredState {
    /// Whether the notes have been read, but the record in the data has not.
    awaits_data: bool,
    /// Whether the notes were written by this replica.
    has_own_notes: bool,
    /// Whether the last replica had the same containers and ended without being told to, as in a reboot.
    is_after_shutdown: bool,
}

const fn is_written(mount: &Mount) -> bool {
    matches!(mount.kind, MountKind::Data) && !mount.is_read_only
}

fn root(mount: &Mount) -> DataRoot {
    match mount.origin {
        MountOrigin::Bind => DataRoot::of_path(&mount.source),
        MountOrigin::Volume | MountOrigin::Anonymous => DataRoot::Volume(mount.source.clone()),
    }
}

/// The volumes and paths in which the record of finished services is stored.
pub(in super::super) fn data_directories(mounts: &[Mount]) -> BTreeSet<DataRoot> {
    mounts.iter().filter(|mount| is_written(mount)).map(root).collect_set()
}

impl Services {
    /// Loads the overlaps from the host's notes. This happens first, so that connections are not routed to a new
    /// container that is not ready.
    pub(in super::super) fn restore_overlaps(&mut self, notes: &ProjectNotes, epoch: Epoch) {
        if notes.epoch == epoch {
            self.overlaps.clone_from(&notes.overlaps);
            self.announced.clone_from(&notes.announced);
        }
    }

    /// Loads the host's notes. `containers` is the first container list for which every running container was
    /// registered with the keeper.
    pub(in super::super) fn restore_notes(&mut self, notes: ProjectNotes, epoch: Epoch, containers: &[Container]) {
        let has_own_notes = notes.epoch == epoch;
        let has_same_gate = self.is_lasting() && notes.lasting_gate == self.lasting_gate;
        let is_after_shutdown = !has_own_notes && has_same_gate && !notes.was_told_to_stop;
        self.restored = RestoredState { awaits_data: true, has_own_notes, is_after_shutdown };
        if has_own_notes || is_after_shutdown {
            self.stopped = notes.stopped;
        }
        // Finished services stay finished only if the containers were kept. New containers do not have the files that
        // such a service wrote outside the data.
        let is_kept = |container: &Container| {
            self.is_original(container) || (self.is_lasting() && container.lasting_gate == self.lasting_gate)
        };
        if has_own_notes || containers.iter().any(is_kept) {
            self.finished = notes.finished;
        }
        // If the same containers were adopted again, the settings differ and the earlier adoption's list is stale.
        if has_own_notes || self.adopted == notes.adopted {
            self.replaced = notes.replaced;
        }

        if has_own_notes {
            self.interrupted = notes.interrupted;
        } else if self.is_lasting() || self.has_never_run() {
            for container in containers {
                if has_exited(container) && !self.replaced.contains(&container.id) {
                    self.interrupted.insert(container.id.clone(), container.run.clone());
                }
            }
        }
    }

    /// Loads the record from each of the [`data_directories`], once the plan is known.
    pub(in super::super) fn restore_data(
        &mut self,
        mounts: &[Mount],
        records: &BTreeMap<DataRoot, Finished>,
        containers: &[Container],
    ) {
        self.restored.awaits_data = false;
        if !self.restored.has_own_notes {
            for service in self.all.clone() {
                self.restore_finished(&service.name, mounts, records);
            }
        }
        self.skip_finished();
        if !self.restored.is_after_shutdown {
            return;
        }
        self.note_shutdown();
        for container in containers {
            let settings = if self.is_original(container) {
                self.adopted.get(&container.service)
            } else {
                Some(&container.settings)
            };
            let is_current = self.service(&container.service).map(|service| &service.settings) == settings;
            if is_current && self.interrupted.contains_key(&container.id) {
                self.keep_stopped_by_policy(&container.service);
            }
        }
    }

    /// Restores a service's history from the records in the data. The service runs again only if all the data that it
    /// may have written is new, because a second run may destroy data.
    fn restore_finished(&mut self, service: &str, mounts: &[Mount], records: &BTreeMap<DataRoot, Finished>) {
        let dependencies = self.dependencies(service);
        let is_reached = |mount: &Mount| mount.service == service || dependencies.contains(&mount.service);
        if mounts.iter().any(|mount| mount.kind == MountKind::Scratch && is_reached(mount)) {
            // Each replica has new scratch volumes.
            self.finished.remove(service);
            return;
        }
        // Ignore bind mounts that only this service uses, because they usually contain its script and not data.
        let mut shared = mounts.to_vec();
        shared.retain(|mount| {
            mount.origin != MountOrigin::Bind
                || mounts.iter().any(|other| other.source == mount.source && other.service != service)
        });
        let mut reached = shared.clone();
        reached.retain(is_reached);
        // Prefer the data that the service or its dependencies mount. If there is none, consider all data, because the
        // service may have written to any of it over the network.
        let choices = [reached.as_slice(), shared.as_slice(), mounts].map(data_directories);
        let Some(directories) = choices.into_iter().find(|directories| !directories.is_empty()) else { return };
        match directories.iter().find_map(|directory| records.get(directory)?.get(service)) {
            Some(history) => self.finished.insert(service.to_owned(), history.clone()),
            None => self.finished.remove(service),
        };
    }

    pub(super) const fn may_decide(&self) -> bool {
        self.has_plan() && !self.restored.awaits_data
    }

    pub(in super::super) const fn awaits_data(&self) -> bool {
        self.restored.awaits_data
    }

    pub(super) const fn missing_notes(&self) -> bool {
        !self.restored.has_own_notes
    }

    /// The notes to store now. `None` while the services' view of their containers may still be wrong.
    pub(in super::super) fn notes(&self, epoch: Epoch, terms: &str) -> Option<ProjectNotes> {
        if !self.may_decide() || self.phase == Phase::Resuming {
            return None;
        }
        let mut notes = ProjectNotes {
            epoch,
            terms: terms.to_owned(),
            lasting_gate: self.lasting_gate.clone(),
            stopped: self.stopped.clone(),
            interrupted: self.interrupted.clone(),
            originals: self.originals.clone(),
            replaced: self.originals.clone(),
            finished: self.finished.clone(),
            overlaps: self.overlaps.clone(),
            announced: self.announced.clone(),
            ..ProjectNotes::default()
        };
        notes.finished.retain(|_, history| !history.is_empty());
        for container in &self.containers {
            let Some(record) = self.container_records.get(&container.id) else { continue };
            if self.is_original(container) && record.disposition == Disposition::Desired {
                notes.replaced.remove(&container.id);
                notes.adopted.insert(container.service.clone(), record.settings.clone());
            }
        }
        Some(notes)
    }
}
