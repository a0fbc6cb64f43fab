//! Golden bytes for the messages of an update from one release to the next.

use postroad_cluster::{
    archive::{Archive, Description, Digest},
    command::Action,
    id::{NodeId, Version},
    report::FleetReport,
    snapshot::NodeSnapshot,
    state::ClusterState,
    update::{
        UpdateAction,
        record::{Options, Phase, Run, RunState, Step, Target, Transition, UpdateRecords},
        view::{Order, Program, Progress, UpdateReport, UpdateView},
    },
};
use postroad_core::{level::Level, time::WallTime};

use super::{Golden, command, node_view};

const LEVEL: Level = Level(2);
const NODE: NodeId = NodeId(300);
const OPTIONS: Options = Options { batch: 2, observe_seconds: 30, force: true };

fn version() -> String {
    "0.3.0".to_owned()
}

fn archives() -> Vec<Archive> {
    let description = Description {
        version: version(),
        level: Level(3),
        architecture: "x86_64".to_owned(),
        program_bytes: 300,
        program_sha256: Digest([6; 32]),
    };
    vec![Archive {
        id: Digest([7; 32]),
        bytes: 200,
        signature: "signed".to_owned(),
        key: "key".to_owned(),
        description,
    }]
}

fn run() -> Run {
    let step = Step {
        phase: Phase::Observing,
        entry: Version(8),
        since: WallTime(2),
        attempt: Version(7),
        previous: Some("0.2.0".to_owned()),
        is_changed: true,
        drain: Some(Version(6)),
        note: "slow".to_owned(),
    };
    Run {
        id: Version(5),
        began: WallTime(1),
        changed: Version(9),
        target: Target { version: version(), level: Level(3), archives: archives() },
        level_before: LEVEL,
        options: OPTIONS,
        state: RunState::Paused,
        is_restore: true,
        is_confirmed: false,
        steps: [(NODE, step)].into(),
    }
}

pub(super) fn check(golden: &mut Golden) {
    let transition = Transition { phase: Phase::Rejoining, note: "slow".to_owned(), runs: Some(version()) };
    for (name, action) in [
        ("start", UpdateAction::Start { archives: archives(), options: OPTIONS }),
        ("pause", UpdateAction::Pause),
        ("retry", UpdateAction::Retry { skip: [NODE].into(), force: true }),
        ("abandon", UpdateAction::Abandon),
        ("restore", UpdateAction::Restore { force: true }),
        ("confirm", UpdateAction::Confirm),
        ("advance", UpdateAction::Advance { seen: Version(9), transitions: [(NODE, transition)].into() }),
    ] {
        golden.check_since(LEVEL, &format!("command.update.{name}"), &command(Action::Capability(action.into())));
    }
    let updates = UpdateRecords { run: Some(Box::new(run())) };
    golden.check_since(LEVEL, "state.updates", &ClusterState { level: LEVEL, updates, ..ClusterState::default() });
    let order =
        Order { attempt: Version(7), version: version(), archives: Some(archives()), replaces: true, force: false };
    let updates = UpdateView { is_active: true, order: Some(Box::new(order)), report_after: Some(Version(8)) };
    let content = NodeSnapshot { level: LEVEL, updates, ..NodeSnapshot::new(node_view()) };
    golden.check_since(LEVEL, "snapshot.content.updates", &content);
    let program = Program { version: version(), architecture: "x86_64".to_owned(), keys: ["key".to_owned()].into() };
    let progress = Some((Version(7), Progress::Failed("no".to_owned())));
    let updates = UpdateReport { program: Some(program), progress, flows_without_handover: 3, restarts: None };
    golden.check_since(LEVEL, "report.updates", &FleetReport { updates, ..FleetReport::default() });
}
