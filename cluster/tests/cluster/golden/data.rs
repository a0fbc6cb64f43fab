//! Golden bytes for the orders, steps and reports about workload data, which were added in level 3.

use postroad_cluster::{
    command::Action,
    id::{NodeId, Version},
    workload::{
        WorkloadAction,
        change::{Change, DataStep, Step},
        data::{CopyReport, DataOrder, DataReport, DataRole, Generation, Origin},
        view::WorkloadReport,
    },
};
use postroad_core::level::Level;

use super::{Golden, command, name};

pub(super) fn check(golden: &mut Golden) {
    let generation = Generation { term: 7, counter: 2 };
    let step = DataStep::Committed { origin: Origin::Promoted(generation), age_seconds: 90 };
    let steps = [(name("api"), Step { revision: 9, change: Change::Data { revision: 8, step } })].into();
    for (what, action) in [
        ("data", WorkloadAction::Data { name: name("api"), order: DataOrder::Promote(NodeId(2)) }),
        ("plan.data", WorkloadAction::Plan { steps }),
    ] {
        golden.check_since(Level(3), &format!("command.workload.{what}"), &command(Action::Capability(action.into())));
    }
    let copy = Some(CopyReport { generation, age_seconds: 90, ends_move: Some(Version(6)), ..CopyReport::default() });
    let data = DataReport { added: Version(3), term: 7, role: Some(DataRole::Standby), copy, ..DataReport::default() };
    let report = WorkloadReport { data: [(name("api"), data)].into(), ..WorkloadReport::default() };
    golden.check_since(Level(3), "workload.report.data", &report);
}
