//! The actor that schedules backups and backs up the cluster state. It runs on every control node, but is idle except
//! on the leader.

mod repository;

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use postroad_cluster::{
    id::{Name, NodeId, Version},
    state::ClusterState,
    workload::{
        WorkloadAction,
        archivist::view::ErrandState,
        backup::{
            BackupAction, BackupCause, BackupError, BackupResult, BackupSettings, BackupStep, Backups, Maintenance,
            history,
            lineage::{ClusterId, Lineage, Writer},
            scheduler::{Agreed, Effect, Event, Scheduler},
        },
        view::WorkloadReport,
    },
};
use postroad_core::{collect::Collect as _, level::Level};
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_trust::{Fingerprint, SecretValue, sha256};

pub(super) use self::repository::OpenRepository;
use super::Workloads;
use crate::{
    addresses, agreement,
    ports::backup::{BackupStore, Repository, Snapshot},
};

/// The key of the actor's only timer.
const TIMER: u64 = 0;

/// Derives the password of a workload's repository: the SHA-256 of `NAME:KEY`, in hexadecimal.
///
/// Because the password is derived from the name, the key alone opens every backup, even if the workload is newer than
/// the last backup of the cluster state. A host that knows one password cannot derive any other.
#[must_use]
pub fn workload_password(key: &SecretValue, workload: &Name) -> SecretValue {
    let mut password = String::with_capacity(64);
    for byte in sha256(&[workload.as_str().as_bytes(), b":", key.expose()]) {
        let _ = write!(password, "{byte:02x}");
    }
    SecretValue::new(password.into_bytes())
}

pub(super) fn key_missing() -> BackupError {
    BackupError::new(BackupCause::Other, "no control node has given this node the keys for its backups yet")
}

/// Executes the effects of the scheduler.
#[derive(Clone)]
pub(super) struct SchedulerHandler {
    pub(super) workloads: Arc<Workloads>,
    pub(super) consensus: Consensus,
}

impl SchedulerHandler {
    fn settings(&self) -> Option<BackupSettings> {
        self.consensus.state().workloads.backups.settings.clone()
    }

    async fn propose(&self, action: BackupAction) {
        if let Err(refusal) = self.workloads.control.propose(WorkloadAction::Backup(action).into()).await {
            tracing::debug!(%refusal, "failed to record a backup step; retrying");
        }
    }

    async fn make_passwords(&self, workloads: Vec<Name>) {
        let Some(settings) = self.settings() else { return };
        let control = &self.workloads.control;
        control.fetch_keys().await;
        // A missing key is not reported here, because the cluster's backup reports it.
        let Some(key) = self.workloads.node.open(&settings.target.key) else { return };
        let mut steps = BTreeMap::new();
        for workload in workloads {
            let Ok(sealed) = control.seal(&workload_password(&key, &workload)).await else { break };
            steps.insert(workload, BackupStep::Password(sealed));
        }
        if !steps.is_empty() {
            self.propose(BackupAction::Advance { settings: settings.version, steps }).await;
        }
    }

    async fn request_first_backup(&self, workload: Name) {
        match self.has_backups(&workload).await {
            Ok(false) => self.propose(BackupAction::Request { workload: Some(workload) }).await,
            Ok(true) => tracing::debug!(%workload, "the first backup waits for the night: earlier backups exist"),
            Err(error) => tracing::warn!(%workload, reason = error.reason, "could not start the first backup"),
        }
    }

    async fn has_backups(&self, workload: &Name) -> Result<bool, BackupError> {
        let settings = self.settings().ok_or_else(|| BackupError::new(BackupCause::Other, "backups were disabled"))?;
        self.workloads.control.fetch_keys().await;
        let mut repository = self.workloads.cluster_repository(&settings, None)?;
        repository.password = workload_password(&repository.password, workload);
        repository.workload = Some(workload.clone());
        match self.workloads.backup_store()?.snapshots(repository).await {
            Err(error) if error.cause == BackupCause::Absent => Ok(false),
            snapshots => Ok(!snapshots?.is_empty()),
        }
    }

    async fn back_up_cluster(&self) {
        let state = self.consensus.state();
        let Some(settings) = state.workloads.backups.settings.clone() else { return };
        let may_create = state.workloads.backups.cluster.last.is_none();
        let Backups { cluster: log, lineage, .. } = &state.workloads.backups;
        let maintenance = (state.level >= Level(5)).then(|| log.maintenance(&settings.target, lineage));
        let version = state.version;
        drop(state);
        let node = self.workloads.node.me;
        let began = self.workloads.node.wall();
        let result = Box::pin(self.store_cluster(&settings, version, may_create, maintenance)).await;
        if let Err(error) = &result {
            tracing::warn!(reason = error.reason, "cluster backup failed");
        }
        self.propose(BackupAction::ClusterEnded { settings: settings.version, version, began, node, result }).await;
    }

    async fn store_cluster(
        &self,
        settings: &BackupSettings,
        run: Version,
        may_create: bool,
        maintenance: Option<Maintenance>,
    ) -> BackupResult {
        let store = self.workloads.backup_store()?;
        let taken = self.workloads.control.take_backup().await;
        let (document, lacking) = taken.map_err(|refusal| BackupError::new(BackupCause::Other, refusal.message))?;
        let lineage = maintenance.as_ref().map(|maintenance| &maintenance.lineage);
        let repository = self.workloads.cluster_repository(settings, lineage)?;
        store.open(repository.clone(), may_create).await?;
        let opened = OpenRepository { store, repository, is_new: may_create, maintenance };
        opened.repair_if_requested().await?;
        let mut backup = opened.store.back_up_cluster(opened.repository.clone(), document, run).await?;
        if let Some(secret) = lacking.first() {
            backup.warning = Some(format!("the backup lacks a value of the secret {secret}"));
        }
        opened.finish(backup).await
    }
}

impl EffectHandler<Scheduler> for SchedulerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Scheduler>) {
        let handler = self.clone();
        let scheduler = me.clone();
        match effect {
            Effect::Propose { settings, steps } => {
                let action = WorkloadAction::Backup(BackupAction::Advance { settings, steps });
                agreement::propose(&self.workloads.node, &self.consensus, me, action, Event::ProposalDone);
            }
            Effect::MakePasswords { workloads } => me.spawn_in_trace(async move {
                handler.make_passwords(workloads).await;
                let _ = scheduler.send(Event::ProposalDone);
            }),
            Effect::BackUpCluster => me.spawn_in_trace(async move {
                handler.back_up_cluster().await;
                let _ = scheduler.send(Event::ClusterDone);
            }),
            Effect::RequestFirstBackup { workload } => me.spawn_in_trace(async move {
                handler.request_first_backup(workload).await;
                let _ = scheduler.send(Event::FirstRequestDone);
            }),
            Effect::WakeAfter { after } => me.set_timer_after(after, TIMER, Event::Timer),
        }
    }

    fn on_start(&mut self, me: &Handle<Scheduler>) -> Option<Event> {
        me.spawn(agreement::follow(
            self.consensus.clone(),
            me.clone(),
            |term| Event::LeadershipChanged { is_leader: term.is_some() },
            |state| Event::StateChanged { agreed: Agreed::of(&state.workloads, state.time).map(Box::new) },
        ));
        None
    }
}

impl Workloads {
    /// Returns this host's restic port.
    ///
    /// # Errors
    /// If the host has no such port.
    #[doc(hidden)]
    pub fn backup_store(&self) -> Result<Arc<dyn BackupStore>, BackupError> {
        let store = self.replicas.data().and_then(|host| host.backups());
        store.ok_or_else(|| BackupError::new(BackupCause::NoRestic, "this node cannot run restic"))
    }

    /// Lists the backups of a workload whose data is on this host, oldest first.
    ///
    /// # Errors
    /// If the repository cannot be read.
    #[doc(hidden)]
    pub async fn backup_snapshots(&self, workload: &Name) -> Result<Vec<Snapshot>, BackupError> {
        let (repository, may_be_new) = self.repository(workload)?;
        match self.backup_store()?.snapshots(repository).await {
            Err(error) if error.cause == BackupCause::Absent && may_be_new => Ok(Vec::new()),
            snapshots => {
                Ok(self.arrange(snapshots?, self.maintenance(workload).map(|maintenance| maintenance.lineage)))
            }
        }
    }

    /// Lists the backups of the cluster state, oldest first.
    ///
    /// # Errors
    /// If the repository cannot be read, or this node is not a control node.
    #[doc(hidden)]
    pub async fn cluster_snapshots(&self, state: &ClusterState) -> Result<Vec<Snapshot>, BackupError> {
        let backups = &state.workloads.backups;
        let Some(settings) = &backups.settings else { return Ok(Vec::new()) };
        let snapshots = self.backup_store()?.snapshots(self.cluster_repository(settings, None)?).await?;
        Ok(self.arrange(snapshots, (state.level >= Level(5)).then(|| backups.lineage.clone())))
    }

    /// Sorts the snapshots, and flags those that another cluster wrote. Below format level 5, a cluster has no lineage
    /// and treats every snapshot as its own.
    fn arrange(&self, snapshots: Vec<Snapshot>, lineage: Option<Lineage>) -> Vec<Snapshot> {
        match lineage {
            Some(lineage) => Writer { id: self.cluster_id(&lineage), lineage }.arrange(snapshots, self.node.wall()),
            None => history::in_order(snapshots, self.node.wall()),
        }
    }

    fn cluster_id(&self, lineage: &Lineage) -> ClusterId {
        let anchors = self.node.stored_identity().anchors();
        let authority = anchors.authorities.first().map_or(&[][..], Vec::as_slice);
        ClusterId::new(&Fingerprint::of(authority).to_string(), lineage.restored)
    }

    fn cluster_repository(
        &self,
        settings: &BackupSettings,
        lineage: Option<&Lineage>,
    ) -> Result<Repository, BackupError> {
        Ok(Repository {
            location: settings.target.location.clone(),
            workload: None,
            variables: self.node.open(&settings.target.variables).ok_or_else(key_missing)?,
            password: self.node.open(&settings.target.key).ok_or_else(key_missing)?,
            cluster: lineage.map(|lineage| self.cluster_id(lineage)),
        })
    }

    pub(super) fn maintenance(&self, workload: &Name) -> Option<Maintenance> {
        self.archivist_view(workload)?.repository?.maintenance
    }

    /// Returns a workload's repository, and whether it is allowed not to exist yet.
    pub(super) fn repository(&self, workload: &Name) -> Result<(Repository, bool), BackupError> {
        let view = self.archivist_view(workload).and_then(|view| view.repository).ok_or_else(key_missing)?;
        let repository = Repository {
            location: view.location,
            workload: Some(workload.clone()),
            variables: self.node.open(&view.variables).ok_or_else(key_missing)?,
            password: self.node.open(&view.password).ok_or_else(key_missing)?,
            cluster: view.maintenance.map(|maintenance| self.cluster_id(&maintenance.lineage)),
        };
        Ok((repository, view.may_create))
    }

    /// Forwards the progress of a node's backup and restore tasks to the scheduler. Most reports contain no tasks.
    pub(super) fn notify_scheduler(&self, from: NodeId, report: &WorkloadReport) {
        let errands =
            report.archivists.iter().filter_map(|(name, report)| Some((name.clone(), report.errand.clone()?)));
        let mut errands = errands.collect_map();
        // Clear these fields below format level 5. The log would otherwise reject the whole proposal, including its
        // steps for other workloads.
        for errand in errands.values_mut() {
            if let ErrandState::BackedUp(Ok(backup)) = &mut errand.state
                && self.node.snapshot().is_none_or(|snapshot| snapshot.content.level < Level(5))
            {
                backup.check = None;
                backup.contents = None;
            }
        }
        if !errands.is_empty()
            && let Some(scheduler) = addresses::backup_scheduler(&self.node.registry)
        {
            let _ = scheduler.send(Event::Reported { from, errands });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The manual tells users to compute this with `sha256sum`, and existing backups depend on it.
    #[test]
    fn the_password_of_a_workload_is_the_hash_of_its_name_and_the_key() {
        let password = workload_password(&SecretValue::new(b"key".to_vec()), &"shop".parse().unwrap());
        assert_eq!(password.expose(), b"9db39c7071b6fb78698064531f32a9ff26317ea052173232b0ce5e2d1d7fd98e");
    }
}
