//! Builds the data part of a workload's status: its owner, the standby's copy, and any move or promotion in progress.

use std::{collections::BTreeSet, time::Duration};

use postroad_api::status::workload::{
    ChangeStatus, CopyStatus, DataCause, DataFault, DataStatus, DataStep, OutcomeStatus, ReplacedStatus, SendingStatus,
    StrayLinkStatus, TroubleStatus, WorkloadStatus,
};
use postroad_cluster::{
    id::{Name, NodeId},
    printable::shortened,
    workload::{
        data::{
            ChangeCause, ChangeOutcome, ChangeStep, DataReport, DataRole, DataTrouble, OwnerChange, Ownership,
            TroubleKind,
        },
        limits::{DATA_REASON_BYTES_MAX, STRAY_LINKS_MAX},
        record::WorkloadRecord,
    },
};
use postroad_core::collect::Collect;

use super::View;

/// The number of intervals after which a copy is stale. One or two copies may fail by chance, for example when a pause
/// is too short.
const STALE_INTERVALS: u32 = 3;

/// One workload's data, according to the log and the hosts' reports.
struct Data<'a> {
    view: &'a View<'a>,
    name: &'a Name,
    record: &'a WorkloadRecord,
    ownership: &'a Ownership,
}

impl View<'_> {
    /// Builds the data part of the status. `status` is the rest of the workload's status.
    pub(super) fn data(
        &self,
        name: &Name,
        record: &WorkloadRecord,
        status: &WorkloadStatus,
    ) -> Option<Box<DataStatus>> {
        let ownership = record.ownership.as_deref()?;
        Some(Box::new(Data { view: self, name, record, ownership }.status(status)))
    }
}

impl Data<'_> {
    fn status(&self, workload: &WorkloadStatus) -> DataStatus {
        let input = self.view.input;
        let ownership = self.ownership;
        let spec = &self.record.spec.data;
        let copy = self.copy();
        let without_copy = input.now.since(copy.map_or(ownership.standby_since, |copy| copy.taken));
        let expects_copies = ownership.standby.is_some() && self.record.is_wanted() && input.has_fleet_view();
        let replaced = ownership.replaced.iter();
        let nodes = self.nodes();
        let silent = nodes.iter().filter(|node| !input.reports.contains_key(node));
        let troubles: Vec<TroubleStatus> = nodes.iter().filter_map(|node| self.problem(*node)).collect();
        // A rejected first copy is shown immediately, instead of after three intervals.
        let is_refused = copy.is_none()
            && troubles
                .iter()
                .any(|trouble| matches!(trouble.kind, DataFault::Unsound | DataFault::Occupied | DataFault::NoRoom));
        let standby_report = ownership.standby.and_then(|standby| self.report(standby));
        let uncopied = standby_report.map_or_default(|report| self.record.uncopied_roots(report));
        let start_obstacle = standby_report.and_then(|report| report.start_obstacle.as_deref());
        DataStatus {
            owner: input.name(ownership.owner),
            term: ownership.term,
            standby: ownership.standby.map(|node| input.name(node)),
            next_standby: ownership.next_standby.map(|node| input.name(node)),
            copy,
            is_stale: expects_copies && (is_refused || without_copy > spec.copy_every() * STALE_INTERVALS),
            uncopied: uncopied.iter().map(ToString::to_string).collect(),
            stray_links: self.stray_links(),
            start_obstacle: start_obstacle.map(|reason| shortened(reason, DATA_REASON_BYTES_MAX)),
            sending: self.sending(),
            change: ownership.change.map(|change| self.change(&change, workload)),
            outcome: ownership.outcome.as_ref().map(|outcome| self.outcome(outcome)),
            replaced: replaced.map(|(node, since)| ReplacedStatus { node: input.name(*node), since: *since }).collect(),
            discarding: ownership.discarding.iter().map(|node| input.name(*node)).collect(),
            troubles,
            is_set_back: false,
            unreachable: silent.map(|node| input.name(*node)).collect(),
            is_doubted: ownership.is_doubted,
            copy_every_seconds: spec.copy_every().as_secs(),
            max_pause_ms: spec.max_pause().as_millis() as u64,
            promote_after_seconds: spec.promote_after_seconds,
            max_loss_seconds: spec.max_loss_seconds,
        }
    }

    /// The nodes that have or may get the data. Reports from other nodes are not trusted.
    fn nodes(&self) -> BTreeSet<NodeId> {
        let ownership = self.ownership;
        let former = ownership.replaced.keys().chain(&ownership.discarding);
        let present = ownership.standby.iter().chain(&ownership.next_standby).chain([&ownership.owner]);
        self.record.spec.on.iter().chain(present).chain(former).copied().collect_set()
    }

    /// A node's data report, unless it is about an earlier workload with the same name.
    fn report(&self, node: NodeId) -> Option<&DataReport> {
        let report = self.view.input.reports.get(&node)?.workloads.data.get(self.name)?;
        (report.added == self.record.added).then_some(report)
    }

    /// The standby's copy, according to the standby, which alone knows whether it still has the copy. While the standby
    /// is unreachable, this is the last copy that the owner sent.
    fn copy(&self) -> Option<CopyStatus> {
        let input = self.view.input;
        let standby = self.ownership.standby?;
        let sent = self.report(self.ownership.owner).and_then(|report| report.copy);
        let (reporter, copy) = if input.reports.contains_key(&standby) {
            let is_unusable = |trouble: &DataTrouble| matches!(trouble.kind, TroubleKind::Lost | TroubleKind::Occupied);
            let report = self.report(standby).filter(|report| !report.trouble.as_ref().is_some_and(is_unusable))?;
            (standby, report.copy.filter(|_| report.role == Some(DataRole::Standby))?)
        } else {
            (self.ownership.owner, sent?)
        };
        // The owner is the one that measured the pause and compared the hashes.
        let measured = sent.filter(|sent| sent.generation == copy.generation).unwrap_or(copy);
        let heard = input.heard.get(&reporter).copied().unwrap_or(input.now);
        let taken = heard.before(Duration::from_secs(copy.age_seconds.min(u32::MAX.into())));
        Some(CopyStatus {
            term: copy.generation.term,
            counter: copy.generation.counter,
            taken,
            age_seconds: (input.now.since(taken).as_millis() as u64).div_ceil(1_000),
            files: copy.files,
            bytes: copy.bytes,
            sent_bytes: measured.sent_bytes,
            pause_ms: measured.pause_ms,
            differences: measured.differences.max(copy.differences),
        })
    }

    /// The symlinks that point outside the data, as found by the owner during its last copy.
    fn stray_links(&self) -> Vec<StrayLinkStatus> {
        let Some(owner) = self.view.input.reports.get(&self.ownership.owner) else { return Vec::new() };
        match owner.workloads.archivists.get(self.name) {
            Some(report) if report.added == self.record.added => {
                report.stray_links.iter().take(STRAY_LINKS_MAX).map(StrayLinkStatus::from).collect()
            }
            _ => Vec::new(),
        }
    }

    fn sending(&self) -> Option<SendingStatus> {
        let sending = self.report(self.ownership.owner)?.sending?;
        Some(SendingStatus {
            to: self.view.input.name(sending.to),
            // Files may grow while they are read.
            total_bytes: sending.total_bytes.max(sending.read_bytes),
            read_bytes: sending.read_bytes,
            sent_bytes: sending.sent_bytes,
        })
    }

    fn problem(&self, node: NodeId) -> Option<TroubleStatus> {
        let trouble = self.report(node)?.trouble.as_ref()?;
        let kind = match trouble.kind {
            TroubleKind::Lost => DataFault::Lost,
            TroubleKind::Occupied => DataFault::Occupied,
            TroubleKind::Superseded => DataFault::Superseded,
            TroubleKind::Unsound => DataFault::Unsound,
            TroubleKind::NoRoom => DataFault::NoRoom,
            TroubleKind::PauseTooShort => DataFault::PauseTooShort,
            TroubleKind::Failed => DataFault::Failed,
        };
        let reason = shortened(&trouble.reason, DATA_REASON_BYTES_MAX);
        Some(TroubleStatus { node: self.view.input.name(node), kind, reason })
    }

    fn change(&self, change: &OwnerChange, workload: &WorkloadStatus) -> ChangeStatus {
        ChangeStatus {
            id: change.id.0,
            cause: cause(change.cause),
            step: step(change.step),
            to: self.view.input.name(change.to),
            began: change.began,
            waits_for: self.waits_for(change, workload),
        }
    }

    fn waits_for(&self, change: &OwnerChange, workload: &WorkloadStatus) -> String {
        let input = self.view.input;
        let owner = input.name(self.ownership.owner);
        let to = input.name(change.to);
        let is_move = matches!(change.step, ChangeStep::Copying | ChangeStep::Stopping);
        let mut needed = [change.to].into_iter().chain(is_move.then_some(self.ownership.owner));
        if !input.has_fleet_view() {
            return "the leader is unreachable".to_owned();
        }
        if let Some(silent) = needed.find(|node| input.is_silent(*node)) {
            return format!("{} is unreachable", input.name(silent));
        }
        let sending = self.report(self.ownership.owner).and_then(|report| report.sending);
        let sending = sending.filter(|sending| sending.for_move == Some(change.id));
        let arrived = self.report(change.to).and_then(|report| report.copy?.ends_move) == Some(change.id);
        let obstacle = workload
            .candidates
            .iter()
            .find(|candidate| candidate.node == to)
            .and_then(|candidate| candidate.obstacle.as_ref());
        match change.step {
            ChangeStep::Copying => match (sending.zip(self.sending()), obstacle) {
                (Some((report, shown)), _) if !report.awaits_stop => {
                    format!("{owner} is copying, {}", shown.progress())
                }
                (_, Some(obstacle)) => format!("{to} is not ready, because {obstacle}"),
                (Some(_), None) => "the copy has caught up, and the replica is about to stop".to_owned(),
                (None, None) => format!("{owner} is about to start copying"),
            },
            ChangeStep::Stopping if !workload.replicas.is_empty() => format!("the replica is stopping on {owner}"),
            ChangeStep::Stopping if !arrived => format!("{owner} is sending the final changes"),
            ChangeStep::Stopping => format!("{to} has all the data; waiting for the lease of {owner} to end"),
            ChangeStep::Closing => format!("waiting for the lease of {owner} to expire"),
            ChangeStep::Fencing => format!("waiting for {to} to record the ownership change"),
        }
    }

    fn outcome(&self, outcome: &ChangeOutcome) -> OutcomeStatus {
        let change = outcome.change;
        OutcomeStatus {
            id: change.id.0,
            cause: cause(change.cause),
            step: step(change.step),
            to: self.view.input.name(change.to),
            began: change.began,
            ended: outcome.ended,
            failure: outcome.failure.as_deref().map(|failure| shortened(failure, DATA_REASON_BYTES_MAX)),
        }
    }
}

const fn cause(cause: ChangeCause) -> DataCause {
    match cause {
        ChangeCause::Move => DataCause::Move,
        ChangeCause::Drain => DataCause::Drain,
        ChangeCause::Promotion => DataCause::Promotion,
        ChangeCause::AutomaticPromotion => DataCause::AutomaticPromotion,
    }
}

const fn step(step: ChangeStep) -> DataStep {
    match step {
        ChangeStep::Copying => DataStep::Copying,
        ChangeStep::Stopping => DataStep::Stopping,
        ChangeStep::Closing => DataStep::Closing,
        ChangeStep::Fencing => DataStep::Fencing,
    }
}
