//! Golden bytes for backups, restores and earlier copies (added in level 4), and backup checks (added in level 5).

use std::time::Duration;

use postroad_cluster::{
    command::Action,
    id::{NodeId, SecretKeyId, Version},
    sealed::{Ciphertext, Sealed},
    workload::{
        WorkloadAction,
        archivist::view::{
            ArchivistReport, ArchivistView, DroppedCopies, Errand, ErrandReport, ErrandState, KeptCopy, KeptKind,
            RepositoryView, RestoreSpace, StrayLink, Task,
        },
        backup::{
            BackupAction, BackupCause, BackupError, BackupLog, BackupSettings, BackupStep, BackupTarget, Backups,
            FailedBackup, LastBackup, MadeBackup, WorkloadBackups,
            contents::{Baseline, Contents, DataLoss, HeldBackup, RootSize, Totals},
            lineage::{Ancestor, Lineage},
            verification::{CheckOutcome, Damage, DataPart, OpenDamage, Verification},
        },
        change::{Change, Step},
        data::{DataRoot, LastOwner},
        record::{ProgramSpec, WorkloadRecords, WorkloadSpec},
        restore::{RestoreAction, RestoreOrder, RestoreSource, RestoreStep, Restored},
        view::{WorkloadReport, WorkloadView},
    },
};
use postroad_core::{level::Level, time::WallTime};

use super::{Golden, command, name};

const LEVEL: Level = Level(4);
const TAKEN: WallTime = WallTime(1_700_000_000_000);

fn sealed(key: u8) -> Sealed {
    Sealed { key: SecretKeyId(key.into()), ciphertext: Ciphertext(vec![key, 2]) }
}

fn target() -> BackupTarget {
    BackupTarget {
        location: "/mnt/backups".to_owned(),
        variables: sealed(1),
        key: sealed(2),
        minute_of_day: 120,
        verify_days: None,
    }
}

fn made() -> MadeBackup {
    let warning = Some("old backups were not removed".to_owned());
    MadeBackup {
        snapshot: "0123abcd".to_owned(),
        taken: TAKEN,
        bytes: 9,
        added_bytes: 3,
        warning,
        ..MadeBackup::default()
    }
}

fn error() -> BackupError {
    BackupError::new(BackupCause::Locked, "the repository is locked")
}

fn order() -> RestoreOrder {
    let source = RestoreSource::Backup { snapshot: "0123abcd".to_owned() };
    RestoreOrder { taken: TAKEN, source, directory: Some("/srv/restored".to_owned()) }
}

fn root() -> DataRoot {
    DataRoot::Volume("db".to_owned())
}

fn check_commands(golden: &mut Golden) {
    let ended = BackupStep::Ended { run: Version(8), result: Ok(made()) };
    let steps = [(name("api"), ended), (name("db"), BackupStep::Password(sealed(3)))].into();
    let advance = BackupAction::Advance { settings: Version(5), steps };
    let cluster_ended = BackupAction::ClusterEnded {
        settings: Version(5),
        version: Version(9),
        began: TAKEN,
        node: NodeId(1),
        result: Err(error()),
    };
    let release = RestoreAction::Release([(NodeId(2), TAKEN)].into());
    let step = RestoreStep::Ended(Ok(Restored { untouched: vec![root().to_string()] }));
    let planned = Step { revision: 9, change: Change::Restore { id: Version(8), step } };
    let chosen = Step { revision: 9, change: Change::ImageHost(NodeId(2)) };
    let given_up = Step { revision: 9, change: Change::LeaseGivenUp(vec![NodeId(2)]) };
    let host = RestoreAction::ChooseHost(NodeId(2));
    golden.check_since(LEVEL, "command.nodes_off", &command(Action::NodesOff { nodes: [NodeId(2)].into() }));
    let mut spec = Box::new(WorkloadSpec::default());
    spec.data.earlier_seconds = Some(vec![3_600]);
    for (what, action) in [
        ("add.earlier", WorkloadAction::Put { name: name("api"), spec, changed: None }),
        ("backup.set", WorkloadAction::Backup(BackupAction::Set(Box::new(target())))),
        ("backup.request", WorkloadAction::Backup(BackupAction::Request { workload: Some(name("api")) })),
        ("backup.advance", WorkloadAction::Backup(advance)),
        ("backup.cluster", WorkloadAction::Backup(cluster_ended)),
        ("restore.begin", WorkloadAction::Restore { name: name("api"), action: RestoreAction::Begin(order()) }),
        ("restore.release", WorkloadAction::Restore { name: name("api"), action: release }),
        ("restore.choose-host", WorkloadAction::Restore { name: name("api"), action: host }),
        ("plan.lease-given-up", WorkloadAction::Plan { steps: [(name("api"), given_up)].into() }),
        ("plan.restore", WorkloadAction::Plan { steps: [(name("api"), planned)].into() }),
        ("plan.image-host", WorkloadAction::Plan { steps: [(name("api"), chosen)].into() }),
    ] {
        golden.check_since(LEVEL, &format!("command.workload.{what}"), &command(Action::Capability(action.into())));
    }
}

fn records() -> WorkloadRecords {
    let cluster = BackupLog {
        requested: Some(Version(9)),
        last: Some(LastBackup { began: TAKEN, ended: TAKEN, node: NodeId(1), made: made() }),
        failure: Some(FailedBackup { ended: TAKEN, node: NodeId(1), count: 2, error: error() }),
        ..BackupLog::default()
    };
    let settings = Some(BackupSettings { version: Version(5), since: TAKEN, target: target() });
    let last = LastOwner { added: Version(3), node: NodeId(2), outdated: [NodeId(3)].into(), roots: vec![root()] };
    let last_owners = [(name("api"), last)].into();
    WorkloadRecords {
        backups: Backups { settings, cluster, ..Backups::default() },
        last_owners,
        switched_off: [NodeId(4)].into(),
        ..WorkloadRecords::default()
    }
}

fn view() -> WorkloadView {
    let repository = RepositoryView {
        location: "/mnt/backups".to_owned(),
        variables: sealed(1),
        password: sealed(3),
        may_create: true,
        maintenance: None,
    };
    let archivist = ArchivistView {
        added: Version(3),
        roots: vec![root()],
        program: ProgramSpec::default(),
        max_pause: Duration::from_secs(1),
        earlier_ages: vec![Duration::from_hours(1)],
        released: vec![TAKEN],
        repository: Some(repository),
        errand: Some(Errand { id: Version(8), task: Task::Restore { order: order(), may_write: true } }),
    };
    let restored = [(name("api"), Version(6))].into();
    WorkloadView { archivists: [(name("api"), archivist)].into(), restored, ..WorkloadView::default() }
}

fn report() -> WorkloadReport {
    let archivist = ArchivistReport {
        added: Version(3),
        copies: vec![KeptCopy { taken: TAKEN, files: 4, bytes: 9, kind: KeptKind::BeforeDeletion }],
        earlier_bytes: 7,
        set_back_since: Some(6),
        stray_links: vec![StrayLink { root: root(), path: "pg_wal".to_owned(), target: "/mnt/wal".to_owned() }],
        errand: Some(ErrandReport { id: Version(8), state: ErrandState::BackedUp(Ok(made())) }),
        ..ArchivistReport::default()
    };
    WorkloadReport { archivists: [(name("api"), archivist)].into(), ..WorkloadReport::default() }
}

fn check_level_5(golden: &mut Golden) {
    let level = Level(5);
    let totals = Totals { files: 4, bytes: 9 };
    let size = RootSize { root: root(), all: totals, lasting: Totals { files: 3, bytes: 7 }, identity: 11 };
    let contents = Contents { roots: vec![size], previous_run: Some(Version(7)), ..Contents::default() };
    let damage = Damage {
        reason: "a pack does not exist".to_owned(),
        incomplete: vec!["0123abcd".to_owned()],
        corrupt_packs: vec!["4567abcd".to_owned()],
        is_located: false,
    };
    let check = Some(Box::new(CheckOutcome::Damaged(damage.clone())));
    let completed = MadeBackup { check, contents: Some(Box::new(contents.clone())), ..made() };
    let steps = [(name("api"), BackupStep::Ended { run: Version(8), result: Ok(completed) })].into();
    for (what, action) in [
        ("set.verify-days", BackupAction::Set(Box::new(BackupTarget { verify_days: Some(90), ..target() }))),
        ("advance.checked", BackupAction::Advance { settings: Version(5), steps }),
        ("repair", BackupAction::Repair { workload: Some(name("api")) }),
        ("release", BackupAction::Release { workload: name("api"), snapshot: "0123abcd".to_owned() }),
    ] {
        let action = Action::Capability(WorkloadAction::Backup(action).into());
        golden.check_since(level, &format!("command.workload.backup.{what}"), &command(action));
    }

    for (what, action) in [
        ("begin-on-standby", RestoreAction::BeginOnStandby(NodeId(2), order())),
        ("use-revision", RestoreAction::UseRevision(7)),
    ] {
        let action = Action::Capability(WorkloadAction::Restore { name: name("api"), action }.into());
        golden.check_since(level, &format!("command.workload.restore.{what}"), &command(action));
    }

    let mut records = records();
    records.backups.cluster.verification = Verification {
        passed: Some(TAKEN),
        parts_read: 6,
        skipped: Some("it is locked".to_owned()),
        damage: Some(OpenDamage { since: TAKEN, part: Some(DataPart { number: 7, count: 30 }), damage }),
        is_repair_requested: true,
    };
    let ancestors = vec![Ancestor { restored: Some(WallTime(0)), until: TAKEN }];
    records.backups.lineage = Lineage { restored: TAKEN, untagged_until: Some(TAKEN), ancestors };
    golden.check_since(level, "workload.records.backups.verified", &records);

    let backup = Baseline { snapshot: "0123abcd".to_owned(), taken: TAKEN, run: Version(8), node: NodeId(2), contents };
    let loss = DataLoss::Shrunk { root: Some(root()), before: totals, after: Totals::default() };
    let held = Some(HeldBackup { backup, since: TAKEN, loss });
    let backups = WorkloadBackups { log: records.backups.cluster, held, ..WorkloadBackups::default() };
    let mut view = view();
    let repository = view.archivists.values_mut().find_map(|archivist| archivist.repository.as_mut()).unwrap();
    repository.maintenance = Some(backups.maintenance(&target(), &records.backups.lineage));
    golden.check_since(level, "workload.view.archivist.maintenance", &view);
}

pub(super) fn check(golden: &mut Golden) {
    check_level_5(golden);
    check_commands(golden);
    golden.check_since(LEVEL, "workload.records.backups", &records());
    golden.check_since(LEVEL, "workload.view.archivist", &view());
    golden.check_since(LEVEL, "workload.report.archivist", &report());

    let mut report = report();
    let dropped = DroppedCopies { for_space: Some(TAKEN), at_limit: Some(WallTime(7)), incomplete: Some(WallTime(8)) };
    let archivist = report.archivists.get_mut(&name("api")).unwrap();
    archivist.dropped = dropped;
    archivist.dropped_by_promotion = vec![WallTime(9)];
    archivist.restore_space = Some(RestoreSpace { node: 10, other: 11 });
    golden.check_since(Level(5), "workload.report.dropped", &report);
}
