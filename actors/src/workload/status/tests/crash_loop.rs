//! Tests the status of a workload whose program keeps failing.

use super::*;
use crate::{problem::ProblemCollector, workload::problems};

#[test]
fn crash_loop_of_a_running_workload_is_a_problem() {
    let described = "keeps failing (3 times on n1); last failure: it ran out of memory";
    for (what, node, is_looping, expected) in [
        ("a crash loop", 1, true, Some(described)),
        ("the loop has ended", 1, false, None),
        ("the node may not run the workload", 3, true, None),
    ] {
        let mut reports: BTreeMap<_, _> =
            (1..=3).map(|node| (NodeId(node), report((node == 1).then_some(7), None))).collect();
        let version = Version(1);
        let health = ReplicaHealth { version, healthy_since: Some(WallTime(0)), ..ReplicaHealth::default() };
        let reason = "it ran out of memory".to_owned();
        let failure = ReplicaFailure { version, reason, count: 3, ..ReplicaFailure::default() };
        let reported = &mut reports.get_mut(&NodeId(node)).unwrap().workloads;
        reported.conditions.insert(api(), ReplicaCondition { running: Some(health), failure: Some(failure) });
        if is_looping {
            reported.crash_loops.insert(api(), 3);
        }

        let seen = ProblemAges::default();
        let agreed = Some(Arc::new(agreed(Wanted::Running)));
        let input = StatusInput { agreed, now: WallTime(9_000), ..StatusInput::from_reports(reports, &seen) };
        let statuses = workloads(&input);
        assert_eq!(statuses[0].state, WorkloadState::Running, "{what}");
        assert_eq!(statuses[0].reason, expected.map(|text| format!("it {text}")), "{what}");

        let mut collector = ProblemCollector::new(&seen, input.now);
        problems::find_crash_loops(&statuses, &input, &mut collector);
        let message = collector.finish().pop().map(|problem| problem.message);
        assert_eq!(message, expected.map(|text| format!("workload api {text}")), "{what}");
    }
}
