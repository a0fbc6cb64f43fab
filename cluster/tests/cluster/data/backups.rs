//! Tests what the log records about backups, and what each node is told.

use std::time::Duration;

use postroad_cluster::{
    command::Action,
    id::{NodeId, SecretKeyId, Version},
    refusal::{Code, code},
    sealed::{Ciphertext, Sealed},
    workload::{
        WorkloadAction,
        archivist::view::{ArchivistReport, ErrandReport, ErrandState, Task},
        backup::{
            BackupAction, BackupCause, BackupError, BackupResult, BackupStep, BackupTarget, MadeBackup,
            WorkloadBackups,
            contents::{Contents, RootSize, Totals},
            lineage::Ancestor,
            scheduler::{Agreed, next_due},
        },
        change::ReplicaOrder,
        data::DataOrder,
        restore::{RestoreAction, RestoreOrder, RestoreSource, Restored},
    },
};
use postroad_core::time::WallTime;

use super::bench::{A, B, C, Fault, Fixture, Reachability, container, process, shop};

fn sealed() -> Sealed {
    Sealed { key: SecretKeyId(1), ciphertext: Ciphertext(vec![1; 8]) }
}

pub(super) fn set(location: &str, minute_of_day: u32) -> WorkloadAction {
    let target = BackupTarget {
        location: location.to_owned(),
        variables: sealed(),
        key: sealed(),
        minute_of_day,
        verify_days: None,
    };
    WorkloadAction::Backup(BackupAction::Set(Box::new(target)))
}

fn request(fixture: &mut Fixture) -> Result<(), Code> {
    fixture.act(WorkloadAction::Backup(BackupAction::Request { workload: Some(shop()) }))
}

fn advance(fixture: &mut Fixture, step: BackupStep) {
    let settings = fixture.state.workloads.backups.settings.as_ref().unwrap().version;
    fixture.act(WorkloadAction::Backup(BackupAction::Advance { settings, steps: [(shop(), step)].into() })).unwrap();
}

fn begin(fixture: &mut Fixture) -> Version {
    advance(fixture, BackupStep::Begun);
    fixture.record().backups.run.unwrap().id
}

/// Returns a workload whose backup has just started on `A`, and the ID of that run.
fn backing_up() -> (Fixture, Version) {
    let mut fixture = Fixture::running(process(&[A, B, C]));
    fixture.act(set("/mnt/backups", 120)).unwrap();
    advance(&mut fixture, BackupStep::Password(sealed()));
    let run = begin(&mut fixture);
    (fixture, run)
}

fn task(fixture: &Fixture, node: NodeId) -> Option<Task> {
    Some(fixture.archivist_view(node)?.errand?.task)
}

fn locked() -> BackupResult {
    Err(BackupError::new(BackupCause::Locked, "it is\u{1b} locked"))
}

#[test]
fn backups_require_a_valid_location_a_valid_time_and_data_or_local_images() {
    let mut spec = container(&[A], &[]);
    for image in spec.program.containers.as_mut().unwrap().images.values_mut() {
        image.upstream = Some(format!("docker.io/library/shop@{}", image.digest));
    }
    let mut fixture = Fixture::running(spec);
    assert_eq!(request(&mut fixture), Err(code::BACKUPS_OFF));
    assert_eq!(fixture.act(set("backups", 120)), Err(code::BACKUP_LOCATION_INVALID));
    assert_eq!(fixture.act(set("/mnt/backups", 1_440)), Err(code::BACKUP_LOCATION_INVALID));
    assert_eq!(fixture.act(set("/mnt/backups", 1_439)), Ok(()));
    assert_eq!(request(&mut fixture), Err(code::DATA_NO_COPY));
    assert!(fixture.state.workloads.backups.cluster.requested.is_some());
    assert_eq!(*fixture.record().backups, WorkloadBackups::default());
}

#[test]
fn owner_delegates_a_backup_to_its_standby_and_only_they_get_the_password() {
    let (mut fixture, run) = backing_up();
    let has_password = [A, B, C].map(|node| fixture.archivist_view(node).unwrap().repository.is_some());
    assert_eq!(has_password, [true, true, false]);
    assert_eq!([task(&fixture, A), task(&fixture, B)], [Some(Task::BackUpData), None]);
    advance(&mut fixture, BackupStep::HandedOver { run });
    assert_eq!([task(&fixture, A), task(&fixture, B)], [None, Some(Task::BackUpCopy)]);

    // The host's clock is far ahead.
    let backup = MadeBackup { taken: WallTime(u64::MAX), ..MadeBackup::default() };
    advance(&mut fixture, BackupStep::Ended { run, result: Ok(backup) });
    let backups = &fixture.record().backups;
    let last = backups.log.last.as_ref().unwrap();
    assert!(backups.run.is_none() && backups.log.requested.is_none());
    assert!(last.node == B && last.made.taken == last.ended, "{last:?}");
    assert!(!fixture.archivist_view(A).unwrap().repository.unwrap().may_create);
}

#[test]
fn failures_are_counted_until_a_success_and_a_request_needs_a_later_run() {
    let (mut fixture, first) = backing_up();
    request(&mut fixture).unwrap();
    assert_eq!(fixture.state.workloads.backups.cluster.requested, fixture.record().backups.log.requested);
    advance(&mut fixture, BackupStep::Ended { run: first, result: locked() });
    assert!(fixture.record().backups.log.requested.is_some());
    assert!(fixture.has_audit("the backup of workload shop has failed on a"));

    let second = begin(&mut fixture);
    advance(&mut fixture, BackupStep::Ended { run: first, result: Ok(MadeBackup::default()) });
    assert!(fixture.record().backups.run.is_some(), "a late result of the first run ended the second");
    advance(&mut fixture, BackupStep::Ended { run: second, result: locked() });
    let log = &fixture.record().backups.log;
    let failure = log.failure.as_ref().unwrap();
    assert!(log.requested.is_none() && failure.count == 2 && !failure.error.reason.contains('\u{1b}'), "{log:?}");

    let third = begin(&mut fixture);
    advance(&mut fixture, BackupStep::Ended { run: third, result: Ok(MadeBackup::default()) });
    assert_eq!(fixture.record().backups.log.failure, None);
}

#[test]
fn data_operation_aborts_a_running_backup_and_leaves_it_due() {
    let order = RestoreOrder { taken: WallTime(5), source: RestoreSource::Copy { node: B }, directory: None };
    for action in [
        WorkloadAction::Order { name: shop(), order: ReplicaOrder::MoveTo(B) },
        WorkloadAction::Data { name: shop(), order: DataOrder::Promote(B) },
        WorkloadAction::Data { name: shop(), order: DataOrder::Discard(B) },
        WorkloadAction::Restore { name: shop(), action: RestoreAction::Begin(order) },
    ] {
        let (mut fixture, run) = backing_up();
        advance(&mut fixture, BackupStep::HandedOver { run });
        fixture.act(action.clone()).unwrap();
        let backups = &fixture.record().backups;
        assert!(
            backups.run.is_none() && backups.log.requested.is_some() && backups.log.failure.is_none(),
            "{action:?}"
        );
    }
}

#[test]
fn new_location_resets_backups_and_the_same_location_changes_nothing() {
    let (mut fixture, _) = backing_up();
    let settings = fixture.state.workloads.backups.settings.as_ref().unwrap().version;
    fixture.act(set("/mnt/backups", 120)).unwrap();
    assert!(fixture.record().backups.run.is_some());

    fixture.act(set("/mnt/other", 120)).unwrap();
    let steps = [(shop(), BackupStep::Password(sealed()))].into();
    fixture.act(WorkloadAction::Backup(BackupAction::Advance { settings, steps })).unwrap();
    let backups = &fixture.record().backups;
    assert!(backups.run.is_none() && backups.password.is_none() && backups.log.requested.is_some());

    fixture.act(WorkloadAction::Backup(BackupAction::Disable)).unwrap();
    assert_eq!(*fixture.record().backups, WorkloadBackups::default());
}

/// A site without data whose first backup is about to start.
fn site_with_own_image() -> Fixture {
    let mut spec = container(&[A, B, C], &[]);
    spec.data.copy_every_seconds = None;
    spec.prove_after_seconds = Some(1);
    let mut fixture = Fixture::running(spec);
    assert_eq!(hosts_with_password(&fixture), []);
    fixture.act(set("/mnt/backups", 120)).unwrap();
    advance(&mut fixture, BackupStep::Password(sealed()));
    fixture.run(5);
    fixture
}

fn hosts_with_password(fixture: &Fixture) -> Vec<NodeId> {
    let has_password = |node: &NodeId| fixture.archivist_view(*node).is_some_and(|view| view.repository.is_some());
    [A, B, C].into_iter().filter(has_password).collect()
}

#[test]
fn one_host_backs_up_the_images_of_a_stateless_workload_until_it_is_missing_one() {
    let mut fixture = site_with_own_image();
    assert!(fixture.record().backups.log.requested.is_some());
    let missing_image = || Err(BackupError::new(BackupCause::Data, "the backup lacks the image"));
    let success = || Ok(MadeBackup::default());
    for (host, result) in [(A, locked()), (A, success()), (A, missing_image()), (B, success()), (B, success())] {
        let run = begin(&mut fixture);
        assert_eq!(hosts_with_password(&fixture), [host], "{result:?}");
        assert_eq!(task(&fixture, host), Some(Task::BackUpData));
        advance(&mut fixture, BackupStep::Ended { run, result });
        fixture.run(5);
    }
}

#[test]
fn node_without_images_replaces_a_lost_backup_host_and_becomes_the_image_source() {
    let mut fixture = site_with_own_image();
    fixture.hosts.get_mut(&A).unwrap().reach = Reachability::Down;
    for node in [B, C] {
        fixture.hosts.get_mut(&node).unwrap().fault = Some(Fault::Pulling);
    }
    fixture.run(50);
    assert_eq!(hosts_with_password(&fixture), [A]);
    fixture.run(20);
    assert_eq!(hosts_with_password(&fixture), [B]);
    assert_eq!(fixture.record().image_sources().next(), Some(B));
}

#[test]
fn image_restore_requires_a_backup_and_never_stops_the_workload() {
    let mut fixture = site_with_own_image();
    let backup = RestoreSource::Backup { snapshot: "0123abcd".to_owned() };
    for (source, directory, expected) in [
        (RestoreSource::Copy { node: A }, None, Err(code::DATA_NO_COPY)),
        (backup.clone(), Some("/srv/restored".to_owned()), Err(code::DATA_NO_COPY)),
        (backup, None, Ok(())),
    ] {
        let action = RestoreAction::Begin(RestoreOrder { taken: WallTime(5), source, directory });
        assert_eq!(fixture.act(WorkloadAction::Restore { name: shop(), action }), expected);
    }
    let id = fixture.record().restores.current.as_ref().unwrap().id;
    let added = fixture.record().added;
    let report = |fixture: &mut Fixture, state| {
        let errand = Some(ErrandReport { id, state });
        fixture.hosts.get_mut(&A).unwrap().archivist = Some(ArchivistReport { added, errand, ..Default::default() });
        fixture.run(10);
    };
    report(&mut fixture, ErrandState::Verified);
    assert!(matches!(task(&fixture, A), Some(Task::Restore { may_write: false, .. })));
    report(&mut fixture, ErrandState::Restored(Ok(Restored::default())));
    assert!(fixture.record().restores.outcome.as_ref().unwrap().result.is_ok());
    assert_eq!(fixture.hosts[&A].starts, 1);
}

/// Finishes a run with a backup whose only root contains this many 1 MiB files.
fn back_up_files(fixture: &mut Fixture, run: Version, snapshot: &str, files: u64) {
    let totals = Totals { files, bytes: files << 20 };
    let size = RootSize { all: totals, lasting: totals, ..RootSize::empty(fixture.record().data_roots().remove(0)) };
    let contents = Some(Box::new(Contents { roots: vec![size], ..Contents::default() }));
    let backup = MadeBackup { snapshot: snapshot.to_owned(), bytes: totals.bytes, contents, ..MadeBackup::default() };
    advance(fixture, BackupStep::Ended { run, result: Ok(backup) });
}

fn held_snapshot(fixture: &Fixture) -> Option<String> {
    fixture.archivist_view(A)?.repository?.maintenance?.held
}

#[test]
fn the_last_full_backup_is_held_until_the_data_is_back_or_it_is_released() {
    let (mut fixture, run) = backing_up();
    back_up_files(&mut fixture, run, "aaaaaaaa", 9);
    for (snapshot, files, expected) in [
        ("bbbbbbbb", 0, Some("aaaaaaaa")),
        ("cccccccc", 4, Some("aaaaaaaa")),
        ("dddddddd", 9, None),
        ("eeeeeeee", 1, Some("dddddddd")),
    ] {
        let run = begin(&mut fixture);
        back_up_files(&mut fixture, run, snapshot, files);
        assert_eq!(held_snapshot(&fixture).as_deref(), expected, "{snapshot}");
    }

    fixture.act(set("/mnt/backups", 180)).unwrap();
    advance(&mut fixture, BackupStep::Password(sealed()));
    for (snapshot, expected) in [("aaaaaaaa", Some("dddddddd")), ("dddddddd", None)] {
        let release = BackupAction::Release { workload: shop(), snapshot: snapshot.to_owned() };
        fixture.act(WorkloadAction::Backup(release)).unwrap();
        assert_eq!(held_snapshot(&fixture).as_deref(), expected);
    }
}

#[test]
fn empty_backup_puts_a_hold_on_a_backup_from_before_level_5() {
    let (mut fixture, run) = backing_up();
    let old = MadeBackup { snapshot: "aaaaaaaa".to_owned(), bytes: 9 << 20, ..MadeBackup::default() };
    advance(&mut fixture, BackupStep::Ended { run, result: Ok(old) });
    for snapshot in ["bbbbbbbb", "cccccccc"] {
        let run = begin(&mut fixture);
        back_up_files(&mut fixture, run, snapshot, 0);
        assert_eq!(held_snapshot(&fixture).as_deref(), Some("aaaaaaaa"));
    }
}

#[test]
fn backup_from_before_level_5_is_measured_once_and_compared() {
    let needs_baseline =
        |fixture: &Fixture| fixture.archivist_view(A).unwrap().repository.unwrap().maintenance.unwrap().needs_baseline;
    for (files, expected) in [(2, Some("aaaaaaaa")), (150, None)] {
        let (mut fixture, run) = backing_up();
        let old = MadeBackup { snapshot: "aaaaaaaa".to_owned(), ..MadeBackup::default() };
        advance(&mut fixture, BackupStep::Ended { run, result: Ok(old) });
        let run = begin(&mut fixture);
        assert!(needs_baseline(&fixture));

        let root = fixture.record().data_roots().remove(0);
        let sizes = |files: u64| {
            let totals = Totals { files, bytes: files << 10 };
            vec![RootSize { all: totals, lasting: totals, ..RootSize::empty(root.clone()) }]
        };
        let contents = Contents { roots: sizes(files), previous_roots: sizes(150), ..Contents::default() };
        let new =
            MadeBackup { snapshot: "bbbbbbbb".to_owned(), contents: Some(Box::new(contents)), ..MadeBackup::default() };
        advance(&mut fixture, BackupStep::Ended { run, result: Ok(new) });
        assert_eq!(held_snapshot(&fixture).as_deref(), expected);
        assert!(!needs_baseline(&fixture));
    }
}

#[test]
fn a_backup_is_due_as_soon_as_a_clock_that_was_ahead_is_reset() {
    let (mut fixture, run) = backing_up();
    let now = fixture.state.time;
    let ahead = now.after(Duration::from_hours(30 * 24));
    fixture.state.time = ahead;
    fixture.state.workloads.backups.settings.as_mut().unwrap().since = ahead;
    advance(&mut fixture, BackupStep::Ended { run, result: Ok(MadeBackup::default()) });
    let due = |fixture: &Fixture| {
        let agreed = Agreed::of(&fixture.state.workloads, fixture.state.time).unwrap();
        let subject = &agreed.workloads[&shop()];
        next_due(&subject.log, subject.made.max(agreed.since), agreed.minute_of_day)
    };
    assert!(due(&fixture) > ahead, "backups must not repeat without pause while the cluster's time is ahead");
    fixture.apply(Action::TimeReset).unwrap();
    assert!(due(&fixture) <= now.after(Duration::from_hours(24)));
}

#[test]
fn restored_cluster_is_a_new_writer_even_after_backups_are_disabled() {
    let (mut fixture, _) = backing_up();
    fixture.restore(fixture.state.clone());
    fixture.act(WorkloadAction::Backup(BackupAction::Disable)).unwrap();
    let lineage = &fixture.state.workloads.backups.lineage;
    assert_eq!(lineage.restored, fixture.state.restore.as_ref().unwrap().at);
    assert_eq!(lineage.ancestors, [Ancestor { restored: Some(WallTime(0)), until: lineage.restored }]);
}
