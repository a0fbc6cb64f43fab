//! Tests of which concern decides when several have work, and of the reasons that `explain` reports.

use super::*;
use crate::workload::{
    before_rollout::{CommandOutcome, CommandRun},
    change::{DataStep, RolloutStep},
    data::{ChangeCause, ChangeStep, OwnerChange, Ownership},
    rollout::{Rollout, RolloutState},
};

type Edit = fn(&mut WorkloadRecord);
type Findings = Vec<(&'static str, Answer)>;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

fn begin_rollout(record: &mut WorkloadRecord) {
    record.history.current = 1;
    record.history.rollouts.push(Rollout {
        entry: Version(1),
        began: WallTime(0),
        revision: 1,
        fallback: None,
        is_manual_rollback: false,
        state: RolloutState::Replacing,
        since: WallTime(0),
        rollback_began: None,
        failures: Vec::new(),
        rollback_failures: Vec::new(),
        output: String::new(),
        is_dismissed: false,
    });
}

fn order_move(record: &mut WorkloadRecord) {
    record.moves_to = Some(TWO);
}

fn order_stop(record: &mut WorkloadRecord) {
    record.lease.wanted = Wanted::Stopped;
}

fn restore_backup(record: &mut WorkloadRecord) {
    record.ownership = Some(Box::new(Ownership { is_doubted: true, ..Ownership::new(ONE, Version(1)) }));
}

fn order_promotion(record: &mut WorkloadRecord) {
    let cause = ChangeCause::Promotion;
    let change = OwnerChange { id: Version(1), began: WallTime(0), to: TWO, cause, step: ChangeStep::Closing };
    record.ownership = Some(Box::new(Ownership { change: Some(change), ..Ownership::new(ONE, Version(1)) }));
}

fn run_command_on_removed_node(record: &mut WorkloadRecord) {
    let run = CommandRun { id: Version(1), node: NodeId(9), started: WallTime(0), is_cancelled: false };
    record.history.command.run = Some(run);
}

fn lease_in_place(record: &mut WorkloadRecord) {
    record.unleased = Some(ONE);
}

/// A fleet in which node 1 has had the voters' support for 20 s. No proposed change has been applied.
fn fleet_after(edits: &[Edit], silent: &[u64], left: Duration) -> Fleet {
    let mut fleet = Fleet::new(3, 4, workload(1..=3));
    for edit in edits {
        edit(fleet.record());
    }
    for _ in 0..20 {
        fleet.now += 1;
        fleet.report(silent, 1, left);
        fleet.plan();
    }
    fleet
}

fn explain(fleet: &Fleet) -> Option<Vec<Finding>> {
    fleet.planner.explain(MonotonicTime(fleet.now * 1_000_000_000), &api())
}

/// Compares the findings, and checks that the next round's proposal matches the first finding.
#[track_caller]
fn expect(mut fleet: Fleet, expected: &[(&'static str, Answer)]) {
    let found: Findings =
        explain(&fleet).unwrap().into_iter().map(|finding| (finding.concern, finding.answer)).collect();
    assert_eq!(found, expected);
    let explained = match expected.first() {
        Some((_, Answer::Change(change))) => Some(change.clone()),
        _ => None,
    };
    assert_eq!(fleet.plan(), explained);
}

#[test]
fn data_recovery_takes_precedence_over_rollouts_and_moves() {
    let rollout = ("rollout", Answer::NotYet(Reason::RevisionSpreading { revision: 1 }));
    let restore = ("data-doubt", Answer::NotYet(Reason::NoReport { node: ONE }));
    let unknown = "has an unknown outcome, since its node became unreachable. Look whether it still runs there";
    let outcome = CommandOutcome::failed(WallTime(0), unknown);
    let command_ends = Answer::Change(Change::Rollout(RolloutStep::CommandEnded { id: Version(1), outcome }));
    let step = DataStep::GivenUp { node: ONE, reason: "answers, and its data is sound".to_owned() };
    let promotion_ends = Answer::Change(Change::Data { revision: 1, step });
    let cases: [(&[Edit], Findings); 7] = [
        (&[], vec![]),
        (&[begin_rollout], vec![rollout.clone()]),
        (&[begin_rollout, order_move], vec![("move", Answer::Change(Change::MoveBegun)), rollout.clone()]),
        (&[begin_rollout, order_move, run_command_on_removed_node], vec![("before-rollout", command_ends.clone())]),
        (&[begin_rollout, order_move, order_promotion], vec![("data-promotion", promotion_ends)]),
        (
            &[begin_rollout, order_move, restore_backup],
            vec![("move", Answer::Wait(Reason::OwnerInQuestion)), restore.clone(), rollout],
        ),
        (
            &[begin_rollout, order_move, restore_backup, run_command_on_removed_node],
            vec![("data-blockers", command_ends), restore],
        ),
    ];
    for (edits, expected) in cases {
        expect(fleet_after(edits, &[], HELD), &expected);
    }
}

#[test]
fn unreachable_voter_is_reported_before_it_is_replaced() {
    let waits = ("voters", Answer::NotYet(Reason::VoterSilent { relay: NodeId(3) }));
    expect(fleet_after(&[], &[3], HELD), &[waits]);
}

/// Whether the leader proposes to end the rollout as stalled within `seconds`. No proposed change is applied.
fn stalls_within(fleet: &mut Fleet, seconds: u64) -> bool {
    for _ in 0..seconds {
        if matches!(fleet.after(1, &[], 1, HELD), Some(Change::Rollout(RolloutStep::Stalled { .. }))) {
            return true;
        }
    }
    false
}

#[test]
fn waiting_for_the_data_owner_does_not_mark_a_rollout_stalled() {
    let cases: [(&str, Edit); 2] = [("a restore", restore_backup), ("a promotion", order_promotion)];
    for (case, question_owner) in cases {
        let mut fleet = fleet_after(&[begin_rollout, question_owner], &[], HELD);
        assert!(!stalls_within(&mut fleet, 1_800), "{case}");
        fleet.record().ownership = Some(Box::new(Ownership::new(ONE, Version(1))));
        assert!(!stalls_within(&mut fleet, 900), "{case}: the rollout gets its full timeout");
        assert!(stalls_within(&mut fleet, 900), "{case}: the rollout should still time out");
    }
}

#[test]
fn each_wait_reports_its_reason() {
    /// The edits, the unreachable nodes, the remaining promise time, and the expected concern with its result.
    type Case<'a> = (&'a [Edit], &'a [u64], Duration, &'static str, Answer);
    let stop_proved = Answer::Change(Change::StopProved { last: Some(ONE) });
    let unconfirmed = Reason::LeaseUnconfirmed { node: ONE };
    let cases: [Case<'_>; 7] = [
        (&[], &[1], HELD, "holder", Answer::Wait(Reason::HolderSilent { holder: ONE })),
        (&[], &[], Duration::ZERO, "holder", Answer::NotYet(Reason::NoHolder)),
        (&[order_stop], &[], HELD, "stop", Answer::Wait(Reason::PromisesStillRun)),
        (&[order_stop], &[], Duration::ZERO, "stop", stop_proved),
        (&[order_stop, lease_in_place], &[], Duration::ZERO, "stop", Answer::Wait(unconfirmed)),
        (&[lease_in_place], &[], HELD, "new-lease", Answer::NotYet(unconfirmed)),
        (
            &[lease_in_place, order_move],
            &[1],
            HELD,
            "new-lease",
            Answer::Wait(Reason::UnconfirmedNodeSilent { node: ONE }),
        ),
    ];
    for (edits, silent, left, concern, answer) in cases {
        expect(fleet_after(edits, silent, left), &[(concern, answer)]);
    }
}

#[test]
fn only_the_leader_explains_and_it_reports_its_pending_proposal() {
    let mut fleet = fleet_after(&[order_move], &[], HELD);
    fleet.on(Event::PlanTimer);
    assert_eq!(explain(&fleet).unwrap()[0].answer, Answer::Wait(Reason::ProposalUnanswered));
    assert_eq!(fleet.planner.explain(MonotonicTime::ZERO, &"other".parse().unwrap()), None);
    fleet.on(Event::LeadershipChanged { term: None });
    assert_eq!(explain(&fleet), None);
}

#[test]
fn findings_are_displayed_as_sentences_with_node_names() {
    let name_of = |node: NodeId| format!("ams-{}", node.0);
    let left = Duration::from_millis(41_200);
    for (answer, sentence) in [
        (Answer::Change(Change::Placed(vec![ONE, TWO])), "The leader places a replica on ams-1, ams-2."),
        (Answer::Wait(Reason::NoReport { node: TWO }), "Waiting for a report from ams-2."),
        (
            Answer::NotYet(Reason::OwnerSilentTooBriefly { owner: ONE, to: TWO, left }),
            "ams-2 can be promoted in 42 s, unless ams-1 reports or renews its lease before then.",
        ),
    ] {
        let finding = Finding { concern: "any", answer };
        assert_eq!(finding.display(&name_of).to_string(), sentence);
    }
}
