//! Runs the former planner beside the present one, and panics where they differ.
//!
//! The former one gets each event with the state that the present one has. Both must end with the same effects and the
//! same state, so they would also agree if each kept its own state throughout.

use core::{fmt::Debug, mem};
use std::collections::BTreeMap;

use postroad_core::{
    behavior::{Behavior as _, Turn},
    time::MonotonicTime,
};

use super::{
    event::{Effect, Event},
    former,
    knowledge::Planner,
};
use crate::{
    id::{Name, NodeId},
    workload::{change::Step, data::DataOrder},
};

/// The answers for the status and the API are compared in every so many seconds, since they take long.
const QUESTIONS_EVERY_SECONDS: u64 = 8;

/// What the former planner has made of an event.
pub(super) struct Expected {
    state: former::Planner,
    effects: Vec<Effect>,
    /// Set for a report. `state` then has only this node's report, and no agreed state.
    reporter: Option<NodeId>,
    is_round: bool,
}

/// Leaves `planner` as it was.
pub(super) fn run_former(planner: &mut Planner, turn: Turn, event: &Event) -> Expected {
    let mut state = former::Planner {
        term: planner.term,
        since: planner.since,
        progress: planner.progress.clone(),
        replicas: planner.replicas.clone(),
        runners: planner.runners.clone(),
        removed: planner.removed.clone(),
        returned: planner.returned.clone(),
        is_proposing: planner.is_proposing,
        rollouts: planner.rollouts.clone(),
        trials: planner.trials.clone(),
        data: planner.data.clone(),
        unreached_voters: planner.unreached_voters.clone(),
        ..former::Planner::default()
    };
    let mut effects = Vec::new();
    let Event::Reported { from, .. } = *event else {
        state.agreed.clone_from(&planner.agreed);
        state.reports.clone_from(&planner.reports);
        state.on(turn, event.clone(), &mut effects);
        return Expected { state, effects, reporter: None, is_round: matches!(event, Event::PlanTimer) };
    };

    // Reports are too many to copy the large parts of the state for each, so those are only lent.
    let earlier = planner.reports.get(&from).cloned();
    mem::swap(&mut state.agreed, &mut planner.agreed);
    mem::swap(&mut state.reports, &mut planner.reports);
    state.on(turn, event.clone(), &mut effects);
    mem::swap(&mut state.agreed, &mut planner.agreed);
    mem::swap(&mut state.reports, &mut planner.reports);
    if let Some(stored) = planner.reports.remove(&from) {
        state.reports.insert(from, stored);
    }
    if let Some(earlier) = earlier {
        planner.reports.insert(from, earlier);
    }
    Expected { state, effects, reporter: Some(from), is_round: false }
}

pub(super) fn compare(planner: &Planner, now: MonotonicTime, effects: &[Effect], expected: &Expected) {
    let old = &expected.state;
    let old_steps = proposed_steps(&expected.effects);
    let new_steps = proposed_steps(effects);
    for (name, record) in &planner.agreed.workloads {
        let old_step = old_steps.and_then(|steps| steps.get(name));
        let new_step = new_steps.and_then(|steps| steps.get(name));
        assert!(
            old_step == new_step,
            "the planners differ on {name} at {now:?}\nformer: {old_step:?}\npresent: {new_step:?}\n{record:?}"
        );
    }
    expect_same("the effects", &expected.effects.as_slice(), &effects);
    expect_same(
        "the term",
        &(old.term, old.since, old.is_proposing),
        &(planner.term, planner.since, planner.is_proposing),
    );
    expect_same("progress", &old.progress, &planner.progress);
    expect_same("replicas", &old.replicas, &planner.replicas);
    expect_same("runners", &old.runners, &planner.runners);
    expect_same("removed", &old.removed, &planner.removed);
    expect_same("returned", &old.returned, &planner.returned);
    expect_same("rollouts", &old.rollouts, &planner.rollouts);
    expect_same("trials", &old.trials, &planner.trials);
    expect_same("data", &old.data, &planner.data);
    expect_same("unreached_voters", &old.unreached_voters, &planner.unreached_voters);
    if let Some(node) = expected.reporter {
        expect_same("a report", &old.reports.get(&node), &planner.reports.get(&node));
        return;
    }
    expect_same("reports", &old.reports, &planner.reports);
    expect_same("agreed", &old.agreed, &planner.agreed);
    if expected.is_round && now.duration_since(MonotonicTime::ZERO).as_secs().is_multiple_of(QUESTIONS_EVERY_SECONDS) {
        compare_questions(old, planner);
    }
}

fn compare_questions(old: &former::Planner, new: &Planner) {
    let name_of = |node: NodeId| node.to_string();
    expect_same("could_vote_without_control", &old.could_vote_without_control(), &new.could_vote_without_control());
    for (name, record) in &new.agreed.workloads {
        expect_same("holder", &old.holder(name, record), &new.holder(name, record));
        expect_same("only_node", &old.only_node(record), &new.only_node(record));
        expect_same("next_node", &old.next_node(name), &new.next_node(name));
        expect_same("drain_obstacle", &old.drain_obstacle(name, &name_of), &new.drain_obstacle(name, &name_of));
        for node in record.data_nodes() {
            for order in [DataOrder::Promote(node), DataOrder::Discard(node)] {
                let old_answer = old.check_data_order(name, order, &name_of);
                expect_same("check_data_order", &old_answer, &new.check_data_order(name, order, &name_of));
            }
        }
    }
}

fn proposed_steps(effects: &[Effect]) -> Option<&BTreeMap<Name, Step>> {
    effects.iter().find_map(|effect| match effect {
        Effect::Propose { steps } => Some(steps),
        Effect::PlanAfter { .. } => None,
    })
}

#[track_caller]
fn expect_same<T: Debug + PartialEq>(what: &str, former: &T, present: &T) {
    assert!(former == present, "the planners differ in {what}\nformer: {former:?}\npresent: {present:?}");
}
