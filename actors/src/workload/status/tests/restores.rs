//! Tests of the status and problems of earlier copies, backups and restores.

use postroad_api::status::{problem::Problem, workload::backup::BackupFault};
use postroad_cluster::{
    id::SecretKeyId,
    relays::drain::Drain,
    sealed::{Ciphertext, Sealed},
    workload::{
        archivist::view::{ArchivistReport, DroppedCopies, KeptCopy, KeptKind, RestoreSpace},
        backup::{BackupCause, BackupError, BackupSettings, BackupTarget, FailedBackup, LastBackup, MadeBackup},
        data::{DataRoot, Ownership, SET_BACK},
        restore::{Restore, RestoreOrder, RestoreOutcome, RestoreSource, Restored},
    },
};

use super::*;
use crate::{problem::ProblemCollector, workload::problems};

const HOUR_MS: u64 = 3_600_000;
const NOW: WallTime = WallTime(100 * HOUR_MS);

/// The workload's data is on node 1, and node 2 is the standby.
fn with_standby() -> ClusterState {
    let mut state = with_members(Wanted::Running);
    let record = record_in(&mut state);
    record.spec.on = vec![NodeId(1), NodeId(2)];
    record.spec.data.directories = vec!["/srv/api".to_owned()];
    record.lease.candidates = vec![NodeId(1)];
    let ownership = Ownership { standby: Some(NodeId(2)), standby_since: NOW, ..Ownership::new(NodeId(1), Version(1)) };
    record.ownership = Some(Box::new(ownership));
    state
}

fn record_in(state: &mut ClusterState) -> &mut WorkloadRecord {
    state.workloads.workloads.get_mut(&api()).expect("the workload exists")
}

/// The reports of nodes 1 to 3, without any running replica.
fn reports(archivists: Vec<(u64, ArchivistReport)>) -> BTreeMap<NodeId, FleetReport> {
    let mut reports: BTreeMap<_, _> = (1..=3).map(|node| (NodeId(node), report(None, None))).collect();
    for (node, archivist) in archivists {
        reports.get_mut(&NodeId(node)).expect("the node has a report").workloads.archivists.insert(api(), archivist);
    }
    reports
}

fn keeping(copies: &[(u64, KeptKind)]) -> ArchivistReport {
    let copy = |(taken, kind): &(u64, KeptKind)| KeptCopy { taken: WallTime(*taken), files: 1, bytes: 9, kind: *kind };
    let copies = copies.iter().map(copy).collect();
    ArchivistReport { added: Version(1), copies, earlier_bytes: 5, ..ArchivistReport::default() }
}

/// The workload's status, and the problems that are shown once they have lasted.
fn status_and_problems(state: ClusterState, reports: BTreeMap<NodeId, FleetReport>) -> (WorkloadStatus, Vec<Problem>) {
    let seen = ProblemAges::default();
    let input = StatusInput { agreed: Some(Arc::new(state)), now: NOW, ..StatusInput::from_reports(reports, &seen) };
    let mut statuses = workloads(&input);
    let mut found = Vec::new();
    for now in [NOW, NOW.after(Duration::from_secs(10))] {
        let mut collector = ProblemCollector::new(&seen, now);
        problems::find(&statuses, NOW, &mut collector);
        problems::backups::find(&statuses, cluster_backups(&input).as_ref(), &mut collector);
        found = collector.finish();
    }
    (statuses.remove(0), found)
}

fn with_code<'a>(problems: &'a [Problem], code: &str) -> Option<&'a Problem> {
    problems.iter().find(|problem| problem.code == code)
}

/// A restore that has stopped the workload.
fn writing() -> Restore {
    let order = RestoreOrder { taken: WallTime(0xa), source: RestoreSource::Copy { node: NodeId(2) }, directory: None };
    let roots = vec![DataRoot::Volume("db".to_owned())];
    Restore { id: Version(4), began: NOW, node: NodeId(1), roots, order, is_writing: true }
}

fn ids(status: &WorkloadStatus) -> Vec<&str> {
    status.kept_copies.iter().map(|copy| copy.id.as_str()).collect()
}

#[test]
fn only_copies_that_can_be_restored_are_listed() {
    let all = reports(vec![
        (1, keeping(&[(0x20, KeptKind::BeforeRestore)])),
        (2, keeping(&[(0x10, KeptKind::Earlier), (0x30, KeptKind::Newest)])),
        (3, keeping(&[(0x40, KeptKind::Newest)])),
    ]);
    let (status, _) = status_and_problems(with_standby(), all.clone());
    assert_eq!(ids(&status), ["c2-30", "c1-20", "c2-10"], "node 3 is neither owner nor standby");
    assert_eq!(status.earlier_bytes, 10);

    let mut released = with_standby();
    record_in(&mut released).restores.released = [(NodeId(1), WallTime(0x20))].into();
    assert_eq!(ids(&status_and_problems(released, all.clone()).0), ["c2-30", "c2-10"]);

    let mut without_standby = all;
    without_standby.remove(&NodeId(2));
    let (status, _) = status_and_problems(with_standby(), without_standby);
    assert_eq!(ids(&status), ["c1-20"]);
    assert_eq!(status.silent_hosts, ["n2"]);

    let predecessor_report = ArchivistReport { added: Version(0), ..keeping(&[(1, KeptKind::Newest)]) };
    assert!(status_and_problems(with_standby(), reports(vec![(2, predecessor_report)])).0.kept_copies.is_empty());
    let flood = keeping(&[(1, KeptKind::Earlier); 500]);
    assert_eq!(status_and_problems(with_standby(), reports(vec![(2, flood)])).0.kept_copies.len(), 20);
}

#[test]
fn pre_deletion_copy_raises_a_problem_with_restore_and_release_hints() {
    let held = keeping(&[(0xa, KeptKind::BeforeDeletion), (0xb, KeptKind::BeforeDeletion), (0xc, KeptKind::Newest)]);
    let mut restored = with_standby();
    let outcome = RestoreOutcome { restore: writing(), ended: NOW, result: Ok(Restored::default()) };
    record_in(&mut restored).restores.outcome = Some(outcome);
    let (_, problems) = status_and_problems(restored, reports(vec![(2, held.clone())]));
    let hint = &with_code(&problems, "WORKLOAD_DATA_DELETED").expect("a copy is held").hint;
    assert!(!hint.contains("workload restore"), "{hint}");

    let (_, problems) = status_and_problems(with_standby(), reports(vec![(2, held)]));
    let hint = &with_code(&problems, "WORKLOAD_DATA_DELETED").expect("a copy is held").hint;
    assert!(hint.contains("postroad workload restore api --at c2-a."), "{hint}");
    assert!(hint.ends_with("postroad workload data api --release"), "{hint}");
}

#[test]
fn dropped_copy_raises_a_problem_and_low_disk_space_takes_precedence() {
    for (for_space, at_limit, expected) in [
        (None, None, None),
        (None, Some(WallTime(0xa)), Some("--release")),
        (Some(WallTime(0xb)), Some(WallTime(0xa)), Some("postroad workload restore api")),
    ] {
        let archivist =
            ArchivistReport { dropped: DroppedCopies { for_space, at_limit, incomplete: None }, ..keeping(&[]) };
        let (status, problems) = status_and_problems(with_standby(), reports(vec![(2, archivist)]));
        let hint = with_code(&problems, "WORKLOAD_COPY_DROPPED").map(|problem| problem.hint.as_str());
        assert_eq!(hint.is_some(), expected.is_some(), "{hint:?}");
        assert!(hint.unwrap_or_default().ends_with(expected.unwrap_or_default()), "{hint:?}");
        assert_eq!(status.dropped_copies.iter().any(|copy| copy.id == "c2-a"), at_limit.is_some());
    }
}

#[test]
fn restore_can_use_two_disks_but_each_part_must_fit_on_one() {
    for (node, other, expected) in [(180, 0, 0), (100, 0, 80), (10, 180, 0), (80, 100, 0), (90, 90, 10), (60, 60, 60)] {
        assert_eq!(RestoreSpace { node, other }.shortfall(80, 100), expected, "{node} {other}");
    }
}

#[test]
fn outdated_data_is_reported_only_for_the_current_owner() {
    for (node, since, expected) in [(2, 1, true), (2, 0, false), (3, 1, false)] {
        let archivist = ArchivistReport { set_back_since: Some(since), ..keeping(&[]) };
        let (status, problems) = status_and_problems(with_standby(), reports(vec![(node, archivist)]));
        let data = status.data.expect("the workload has a standby");
        assert_eq!(data.loss().is_some_and(|trouble| trouble.reason == SET_BACK), expected, "{node} {since}");
        assert_eq!(with_code(&problems, "WORKLOAD_DATA_LOST").is_some(), expected, "{node} {since}");
    }
}

#[test]
fn interrupted_restore_is_a_problem_but_a_running_restore_is_not() {
    let half = || {
        let trouble = Some("the disk\nis full".to_owned());
        reports(vec![(1, ArchivistReport { is_half_restored: true, trouble, ..keeping(&[]) })])
    };
    let (status, problems) = status_and_problems(with_standby(), half());
    assert_eq!(status.state, WorkloadState::Down);
    let message = &with_code(&problems, "WORKLOAD_HALF_RESTORED").expect("the problem should be reported").message;
    assert!(message.ends_with("until n1 has rolled back an interrupted restore: the disk·is full"), "{message}");

    let mut state = with_standby();
    record_in(&mut state).restores.current = Some(writing());
    let (status, problems) = status_and_problems(state, half());
    assert_eq!(status.state, WorkloadState::Degraded);
    assert!(
        status
            .reason
            .expect("the status should have a reason")
            .starts_with("its data is being restored from restore point c2-a: ")
    );
    for code in ["WORKLOAD_DOWN", "WORKLOAD_FEW_COPIES", "WORKLOAD_HALF_RESTORED"] {
        assert_eq!(with_code(&problems, code), None);
    }
}

#[test]
fn a_restore_that_was_cancelled_after_its_last_write_counts_as_done() {
    for (restored, has_failed) in [(Some(Version(4)), false), (Some(Version(3)), true), (None, true)] {
        let mut state = with_standby();
        let result = Err("it was cancelled".to_owned());
        record_in(&mut state).restores.outcome = Some(RestoreOutcome { restore: writing(), ended: NOW, result });
        let (status, _) = status_and_problems(state, reports(vec![(1, ArchivistReport { restored, ..keeping(&[]) })]));
        assert_eq!(
            status.last_restore.expect("a restore should have finished").failure.is_some(),
            has_failed,
            "{restored:?}"
        );
    }
}

/// A state in which backups were enabled `hours` ago.
fn with_backups(hours: u64) -> ClusterState {
    let mut state = with_standby();
    let sealed = Sealed { key: SecretKeyId(1), ciphertext: Ciphertext::default() };
    let target = BackupTarget {
        location: "/mnt".to_owned(),
        variables: sealed.clone(),
        key: sealed,
        minute_of_day: 120,
        verify_days: None,
    };
    let since = WallTime(NOW.0 - hours * HOUR_MS);
    state.workloads.backups.settings = Some(BackupSettings { version: Version(2), since, target });
    state
}

#[test]
fn a_backup_is_stale_after_36_hours() {
    assert_eq!(status_and_problems(with_standby(), reports(Vec::new())).0.backup, None);
    for (on_for_hours, age_hours, expected) in [
        (35, None, &[][..]),
        (37, None, &["cluster", "workload api"]),
        (90, Some(35), &["cluster"]),
        (90, Some(37), &["cluster", "workload api"]),
    ] {
        let mut state = with_backups(on_for_hours);
        record_in(&mut state).backups.log.last = age_hours.map(|hours: u64| {
            let taken = WallTime(NOW.0 - hours * HOUR_MS);
            let backup = MadeBackup { taken, ..MadeBackup::default() };
            LastBackup { began: taken, ended: taken, node: NodeId(2), made: backup }
        });
        let (_, problems) = status_and_problems(state, reports(Vec::new()));
        let stale = problems.iter().filter(|problem| problem.code == "BACKUP_STALE");
        let subjects: Vec<&str> = stale.map(|problem| problem.subject.as_str()).collect();
        assert_eq!(subjects, expected, "{on_for_hours} {age_hours:?}");
    }
}

#[test]
fn failed_backup_shows_its_cause_and_a_hint() {
    let mut state = with_backups(1);
    let error = BackupError::new(BackupCause::NoRestic, "restic is missing");
    record_in(&mut state).backups.log.failure = Some(FailedBackup { ended: NOW, node: NodeId(2), count: 1, error });
    let (status, problems) = status_and_problems(state, reports(Vec::new()));
    let backup = status.backup.expect("backups are enabled");
    assert_eq!(backup.failure.as_ref().map(|failure| failure.cause), Some(BackupFault::NoRestic));
    let problem = with_code(&problems, "BACKUP_FAILED").expect("the failure should be reported");
    assert_eq!(problem.message, "the backup of workload api failed on n2: restic is missing");
    assert_eq!(problem.hint, "Install restic on n2, and try again: postroad backups run api");
}

#[test]
fn removed_voter_names_the_drained_relay_that_could_replace_it() {
    let mut state = with_standby();
    let replacement = state.nodes.remove(&NodeId(3)).expect("node 3 is a member");
    state.nodes.insert(NodeId(4), NodeRecord { drain: Some(Drain::new(Version(2), NOW)), ..replacement });
    let mut all = reports(Vec::new());
    all.remove(&NodeId(3));
    let (status, _) = status_and_problems(state, all);
    let obstacle = status.voters[2].obstacle.as_deref().expect("the voter is missing");
    assert!(obstacle.ends_with("postroad relay resume node-3"), "{obstacle}");
}
