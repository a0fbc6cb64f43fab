//! Plans a workload that should be stopped: proves that no replica is running, and makes the few changes allowed
//! afterward.

use super::{answer::Answer, facts::Facts, only_node, reason::Reason, voter_changes};
use crate::workload::{change::Change, spec::mode::Scheduling};

/// Plans a workload that should be stopped. This always returns a change or a wait for such a workload, so later
/// concerns see only workloads that should run.
pub(super) fn prove_stop(facts: Facts<'_>) -> Answer {
    if facts.record.is_wanted() {
        return Answer::Nothing;
    }
    match facts.record.scheduling() {
        Scheduling::Lease => stop_with_lease(facts),
        Scheduling::Placements => stop_without_lease(facts),
    }
}

fn stop_with_lease(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    if record.stopped.is_none() {
        if facts.is_lease_vacant() {
            return Answer::Change(Change::StopProved { last: facts.holder() });
        }
        return Answer::Wait(Reason::PromisesStillRun);
    }
    // Replace retiring voters even though the workload is stopped, because a relay cannot be demoted to a plain node
    // while it is a voter.
    if record.lease.voters.iter().any(|voter| facts.planner.is_retiring(voter.relay())) {
        return match voter_changes::change_one_voter(facts) {
            Answer::Change(change) => Answer::Change(change),
            Answer::Wait(reason) | Answer::NotYet(reason) => Answer::Wait(reason),
            Answer::Nothing => Answer::Wait(Reason::Stopped),
        };
    }
    Answer::Wait(Reason::Stopped)
}

fn stop_without_lease(facts: Facts<'_>) -> Answer {
    let record = facts.record;
    if record.stopped.is_none() {
        return match record.placements.keys().copied().find(|node| !facts.is_proved_empty(*node)) {
            Some(node) => Answer::Wait(Reason::ReplicaMayStillRun { node }),
            None => Answer::Change(Change::StopProved { last: None }),
        };
    }
    if only_node::is_due_for_lease(facts) {
        return Answer::Change(Change::Leased(None));
    }
    Answer::Wait(Reason::Stopped)
}
