//! Builds the status of a workload's restores, and of the copies that it can be restored from.

use std::cmp::Reverse;

use postroad_api::status::workload::{
    DataFault, DataStatus, TroubleStatus, WorkloadStatus,
    restore::{
        CleanupStatus, DropCause, DroppedCopy, Moment, MomentKind, RestoreOutcomeStatus, RestoreShortfall,
        RestoreStatus,
    },
    restore_history::RestoreHistory,
};
use postroad_cluster::{
    id::{Name, NodeId, Version},
    printable::shortened,
    workload::{
        archivist::view::{ArchivistReport, ErrandState, KeptCopy, KeptKind},
        backup::lineage::ClusterId,
        data::SET_BACK,
        limits::DATA_REASON_BYTES_MAX,
        record::WorkloadRecord,
        restore::{Restore, RestoreOrder, RestoreOutcome, RestoreSource},
    },
};
use postroad_core::{collect::StableSort as _, time::WallTime};
use postroad_trust::Fingerprint;

use super::View;

/// An upper bound on a host's copies: two for each age, three from before routine shrinking, eight on hold, and the
/// newest copy.
const COPIES_PER_HOST_MAX: usize = 20;

impl View<'_> {
    /// Returns a node's report, unless it is about an earlier workload with the same name.
    fn archivist_report(&self, name: &Name, record: &WorkloadRecord, node: NodeId) -> Option<&ArchivistReport> {
        let report = self.input.reports.get(&node)?.workloads.archivists.get(name)?;
        if report.added == record.added { Some(report) } else { None }
    }

    /// Adds the workload's retained copies and restores to `status`. Only reports from hosts that store its data or a
    /// copy are trusted.
    pub(super) fn add_restores(&self, name: &Name, record: &WorkloadRecord, status: &mut WorkloadStatus) {
        for node in record.hosts_of_copies() {
            if !self.input.reports.contains_key(&node) {
                status.silent_hosts.push(self.input.name(node));
            }
            let Some(report) = self.archivist_report(name, record, node) else { continue };
            for copy in report.copies.iter().rev().take(COPIES_PER_HOST_MAX) {
                let is_released = copy.kind.is_held() && record.restores.released.contains(&(node, copy.taken));
                if !is_released {
                    let is_dropped_by_promotion = report.dropped_by_promotion.contains(&copy.taken);
                    status.kept_copies.push(Moment { is_dropped_by_promotion, ..self.describe_copy(node, copy) });
                }
            }
            for (taken, cause) in [
                (report.dropped.for_space, DropCause::NoSpace),
                (report.dropped.incomplete, DropCause::Incomplete),
                (report.dropped.at_limit, DropCause::TooManyHeld),
            ] {
                status.dropped_copies.extend(taken.map(|taken| DroppedCopy {
                    id: copy_id(node, taken),
                    age_seconds: self.input.now.since(taken).as_secs(),
                    node: self.input.name(node),
                    cause,
                }));
            }
            status.earlier_bytes = status.earlier_bytes.saturating_add(report.earlier_bytes);
            status.cleanups.extend(self.cleanup(record, node, report));
        }
        status.kept_copies.stable_sort_by_key(|copy| Reverse(copy.taken));
        status.restore_shortfall = self.restore_shortfall(name, record, status).map(Box::new);
        if let Some(restore) = &record.restores.current {
            status.restore = Some(Box::new(self.describe_restore(name, record, restore, status)));
        }
        if let Some(outcome) = &record.restores.outcome {
            status.last_restore = Some(Box::new(self.describe_outcome(name, record, outcome)));
        }
        let held = status.backup.as_ref().and_then(|backup| backup.held.as_ref());
        let restored =
            held.and_then(|held| status.when_deletion_was_undone(held.taken, status.when_deletion_was_found(held)));
        if let Some(held) = status.backup.as_mut().and_then(|backup| backup.held.as_mut()) {
            held.is_restored = restored.is_some();
        }
        if let Some(data) = &mut status.data
            && (self.is_set_back(name, record) || data.loss().is_some_and(|loss| loss.reason == SET_BACK))
        {
            mark_set_back(data);
        }
    }

    /// Returns the disk space that a restore would be short of. A restore needs space for the files that it replaces,
    /// and for downloading a backup.
    fn restore_shortfall(
        &self,
        name: &Name,
        record: &WorkloadRecord,
        status: &WorkloadStatus,
    ) -> Option<RestoreShortfall> {
        let node = record.data_host()?;
        let space = self.archivist_report(name, record, node)?.restore_space?;
        let download = record.backups.log.last.as_ref().map(|last| last.made.bytes);
        if download.is_none() && record.spec.data.earlier_ages().is_empty() {
            return None;
        }
        let newest_copy = status.kept_copies.iter().find(|copy| copy.kind == MomentKind::NewestCopy);
        let backed_up = record.backups.baseline.as_ref().map(|baseline| baseline.contents.total().bytes);
        let replaced = newest_copy.and_then(|copy| copy.bytes).or(backed_up).or(download)?;
        let missing_bytes = space.shortfall(replaced, download.unwrap_or(0));
        (missing_bytes > 0).then(|| RestoreShortfall { node: self.input.name(node), missing_bytes })
    }

    pub(super) fn restore_history(&self, record: &WorkloadRecord) -> Option<Box<RestoreHistory>> {
        let state = self.input.agreed.as_ref().filter(|_| record.needs_backups())?;
        let authority = state.authorities.first().map(|authority| Fingerprint::of(authority).to_string());
        let cluster = ClusterId::new(&authority.unwrap_or_default(), state.workloads.backups.lineage.restored);
        Some(Box::new(RestoreHistory::new(cluster.to_string(), &state.workloads, record)))
    }

    fn describe_copy(&self, node: NodeId, copy: &KeptCopy) -> Moment {
        let kind = match copy.kind {
            KeptKind::Newest => MomentKind::NewestCopy,
            KeptKind::Earlier => MomentKind::EarlierCopy,
            KeptKind::BeforeDeletion => MomentKind::BeforeDeletion,
            KeptKind::BeforeSetBack => MomentKind::BeforeSetBack,
            KeptKind::BeforeRestore => MomentKind::BeforeRestore,
        };
        Moment {
            id: copy_id(node, copy.taken),
            taken: copy.taken,
            age_seconds: self.input.now.since(copy.taken).as_secs(),
            kind,
            node: Some(self.input.name(node)),
            snapshot: None,
            bytes: Some(copy.bytes),
            files: Some(copy.files),
            ..Moment::default()
        }
    }

    fn cleanup(&self, record: &WorkloadRecord, node: NodeId, report: &ArchivistReport) -> Option<CleanupStatus> {
        // The files are also half restored while a restore is writing them, which is normal.
        let is_writing = record.restores.current.as_ref().is_some_and(|restore| restore.is_writing);
        let is_half_restored = report.is_half_restored && !is_writing && record.data_host() == Some(node);
        let failure = report.trouble.as_deref().map(|trouble| shortened(trouble, DATA_REASON_BYTES_MAX));
        if !is_half_restored && failure.is_none() {
            return None;
        }
        Some(CleanupStatus { node: self.input.name(node), is_half_restored, failure })
    }

    fn describe_restore(
        &self,
        name: &Name,
        record: &WorkloadRecord,
        restore: &Restore,
        status: &WorkloadStatus,
    ) -> RestoreStatus {
        let node = self.input.name(restore.node);
        let promotion = status.data.as_ref().and_then(|data| data.change.as_ref());
        let waits_for = if let Some(promotion) = promotion.filter(|promotion| promotion.id == restore.id.0) {
            promotion.summary()
        } else if restore.is_writing && !status.replicas.is_empty() {
            format!("the replica is stopping on {node}")
        } else {
            self.task_progress(name, record, restore.node, restore.id)
        };
        RestoreStatus {
            id: restore.id.0,
            moment: restore_point_id(&restore.order),
            taken: restore.order.taken,
            node,
            directory: restore.order.directory.clone(),
            began: restore.began,
            is_writing: restore.is_writing,
            has_only_images: restore.roots.is_empty(),
            waits_for,
        }
    }

    fn describe_outcome(&self, name: &Name, record: &WorkloadRecord, outcome: &RestoreOutcome) -> RestoreOutcomeStatus {
        let restore = &outcome.restore;
        // A cancellation that arrives after the last write does not undo the restore.
        let report = self.archivist_report(name, record, restore.node);
        let is_written = record.data_host() == Some(restore.node)
            && report.is_some_and(|report| report.restored == Some(restore.id));
        RestoreOutcomeStatus {
            id: restore.id.0,
            moment: restore_point_id(&restore.order),
            taken: restore.order.taken,
            node: self.input.name(restore.node),
            directory: restore.order.directory.clone(),
            began: restore.began,
            ended: outcome.ended,
            was_writing: restore.is_writing,
            has_only_images: restore.roots.is_empty(),
            failure: if is_written { None } else { outcome.result.clone().err() },
            untouched: outcome.result.as_ref().map_or_default(|restored| restored.untouched.clone()),
        }
    }

    /// Describes a node's progress on a backup or restore, as a message without a final period.
    pub(super) fn task_progress(&self, name: &Name, record: &WorkloadRecord, node: NodeId, id: Version) -> String {
        if !self.input.has_fleet_view() {
            return "the leader is unreachable".to_owned();
        }
        let errand = self.archivist_report(name, record, node).and_then(|report| report.errand.as_ref());
        let state = errand.filter(|errand| errand.id == id).map(|errand| &errand.state);
        let what = match state {
            None if !self.input.reports.contains_key(&node) => "is unreachable",
            None | Some(ErrandState::Waiting | ErrandState::Opening) => "is about to start",
            Some(ErrandState::Copying) => "is copying the current files",
            Some(ErrandState::Uploading) => "is uploading",
            Some(ErrandState::Checking) => "is verifying the repository",
            Some(ErrandState::HandedOver) => "has sent the standby a fresh copy",
            Some(ErrandState::Fetching) => "is fetching and verifying the files",
            Some(ErrandState::Verified) => "has verified the files and is waiting until the data is no longer in use",
            Some(ErrandState::Writing) => "is writing the files",
            Some(ErrandState::BackedUp(_) | ErrandState::Restored(_)) => "has finished",
        };
        format!("{} {what}", self.input.name(node))
    }

    /// Whether a standby has rejected the current owner's files because they are older than its copy.
    fn is_set_back(&self, name: &Name, record: &WorkloadRecord) -> bool {
        let Some(ownership) = &record.ownership else { return false };
        let mut reports = ownership.receivers().filter_map(|node| self.archivist_report(name, record, node));
        reports.any(|report| report.set_back_since == Some(ownership.since))
    }
}

/// Replaces the owner's error, which only says that its copy was rejected, with the actual cause. Any other error that
/// prevents the owner from starting is kept.
fn mark_set_back(data: &mut DataStatus) {
    if data.loss().is_some_and(|loss| loss.reason != SET_BACK) {
        return;
    }
    let owner = data.owner.clone();
    data.troubles.retain(|trouble| trouble.node != owner);
    data.troubles.insert(0, TroubleStatus { node: owner, kind: DataFault::Lost, reason: SET_BACK.to_owned() });
    data.is_set_back = true;
}

/// Builds a copy's id from its host and timestamp. The hyphen distinguishes it from a backup id and from an age.
fn copy_id(node: NodeId, taken: WallTime) -> String {
    format!("c{}-{:x}", node.0, taken.0)
}

fn restore_point_id(order: &RestoreOrder) -> String {
    match &order.source {
        RestoreSource::Copy { node } => copy_id(*node, order.taken),
        RestoreSource::Backup { snapshot } => Moment::id_of_backup(snapshot),
    }
}
