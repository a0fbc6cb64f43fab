//! Moves a lease's voters toward the best set, one voter at a time, as relays join and leave.

use super::{answer::Answer, facts::Facts, reason::Reason};
use crate::{
    id::NodeId,
    workload::{
        change::Change,
        lease::{Terms, VoterId},
        limits::{REPORT_LASTS, REPORT_PAUSE, VOTERS_MIN, VOTERS_WAIT},
        voters::{self, Relay},
    },
};

pub(super) fn improve_voters(facts: Facts<'_>) -> Answer {
    if !facts.is_lease_open() {
        return Answer::Nothing;
    }
    let mut relays = facts.record.lease.voters.iter().map(|voter| voter.relay());
    match (change_one_voter(facts), relays.find(|relay| facts.silence(*relay) >= REPORT_LASTS)) {
        (Answer::Nothing, Some(relay)) => Answer::NotYet(Reason::VoterSilent { relay }),
        (answer, _) => answer,
    }
}

/// Adds or removes one voter, once the last change has settled.
pub(super) fn change_one_voter(facts: Facts<'_>) -> Answer {
    match choose_voter_change(facts) {
        Answer::Change(_) if !has_last_change_settled(facts) => Answer::NotYet(Reason::VotersChangedLately),
        answer => answer,
    }
}

/// The current and the desired voters of a lease.
struct Voters<'a> {
    present: Vec<NodeId>,
    /// The current voters that are in service and reachable.
    fit: Vec<Relay<'a>>,
    /// The current voters that are reporting, and that support the replica if one is running.
    working: Vec<NodeId>,
    best: Vec<Relay<'a>>,
}

impl Voters<'_> {
    const fn need_repair(&self) -> bool {
        self.fit.len() < self.present.len()
    }
}

fn choose_voter_change(facts: Facts<'_>) -> Answer {
    let Facts { planner, now, name, record } = facts;
    let present: Vec<NodeId> = record.lease.voters.iter().map(|voter| voter.relay()).collect();
    let is_reachable = |relay| !facts.is_gone(relay) && !planner.agreed.unreachable.contains(&relay);
    let fit = planner.relays_in_service(|relay| present.contains(&relay) && is_reachable(relay));
    let was_unreached = |relay| planner.unreached_voters.get(name).is_some_and(|relays| relays.contains_key(&relay));
    let may_join = |relay| planner.may_become_voter(now, relay) && !was_unreached(relay);
    let usable = planner.relays_in_service(|relay| voters::contains(&fit, relay) || may_join(relay));
    let best = voters::choose(&usable);
    if fit.len() == present.len() && voters::are_as_good(&fit, &best) {
        return Answer::Nothing;
    }

    let has_other_relay = usable.iter().any(|relay| !present.contains(&relay.id));
    let lease = Voters { present, fit, working: working_voters(facts), best };
    // Prefer an odd number of voters. An even number needs one more vote for a majority than the odd number below it,
    // so it is only an intermediate step.
    if lease.present.len().is_multiple_of(2)
        && let Some(idle) = idle_voter(&lease, has_other_relay)
    {
        return Answer::Change(Change::VoterRemoved(VoterId::of(idle)));
    }
    if lease.present.len() <= lease.best.len().max(VOTERS_MIN) { add_voter(&lease) } else { remove_voter(&lease) }
}

/// Chooses a voter to remove from those that are not working. If another relay is available, a fit voter is removed
/// first, so that the repair continues with the other relay. Removing an unfit voter instead would end the repair, and
/// keep a voter that the holder cannot reach.
fn idle_voter(lease: &Voters<'_>, has_other_relay: bool) -> Option<NodeId> {
    let idle: Vec<NodeId> = lease.present.iter().copied().filter(|relay| !lease.working.contains(relay)).collect();
    let first_choice = idle.iter().find(|relay| voters::contains(&lease.fit, **relay) == has_other_relay);
    first_choice.or_else(|| idle.first()).copied()
}

fn add_voter(lease: &Voters<'_>) -> Answer {
    let Some(next) = lease.best.iter().find(|relay| !lease.present.contains(&relay.id)) else {
        return if lease.need_repair() { Answer::NotYet(Reason::NoRelayToVote) } else { Answer::Nothing };
    };
    // Adding a voter may raise the majority. Unless this is a repair, the voters that already work must suffice for the
    // new majority, because the holder has never contacted the new relay and may not reach it.
    if lease.need_repair() || lease.working.len() >= voters::majority(lease.present.len() + 1) {
        Answer::Change(Change::VoterAdded(VoterId::of(next.id)))
    } else {
        Answer::NotYet(Reason::VoterChangeUnsafe)
    }
}

fn remove_voter(lease: &Voters<'_>) -> Answer {
    let surplus = lease.present.iter().copied().filter(|relay| !voters::contains(&lease.best, *relay));
    let least_useful = surplus.min_by_key(|relay| {
        let others: Vec<Relay<'_>> = lease.fit.iter().copied().filter(|other| other.id != *relay).collect();
        (voters::contains(&lease.fit, *relay), lease.working.contains(relay), voters::rank(&others))
    });
    let Some(leaving) = least_useful else { return Answer::Nothing };
    // Unless this is a repair, remove a working voter only if all other voters are working.
    let left = lease.present.len() - 1;
    let needed = if lease.need_repair() { voters::majority(left) } else { left };
    if lease.working.contains(&leaving) && lease.working.len() <= needed {
        return Answer::NotYet(Reason::VoterChangeUnsafe);
    }
    Answer::Change(Change::VoterRemoved(VoterId::of(leaving)))
}

/// Whether the voters may change again. A majority must have stored the last change, and every earlier promise must
/// have expired. The holder must also be reporting on time, because it would lose its replica if it did not learn of
/// the new voters.
fn has_last_change_settled(facts: Facts<'_>) -> bool {
    // The lease duration may have been longer until recently.
    let promise_lifetime = Terms::SLOW.duration + VOTERS_WAIT;
    let stored_since = facts.planner.progress.get(facts.name).and_then(|progress| progress.stored_since);
    stored_since.is_some_and(|since| facts.time_since(since) >= promise_lifetime)
        && facts.runner().is_none_or(|holder| facts.silence(holder) < REPORT_PAUSE)
}

/// The voters that report, and that support the replica if one runs.
fn working_voters(facts: Facts<'_>) -> Vec<NodeId> {
    let runner = facts.runner();
    let mut working = Vec::new();
    for voter in &facts.record.lease.voters {
        let supports = facts.vote(*voter).is_some_and(|vote| vote.holder == runner && !vote.left.is_zero());
        if facts.is_heard(voter.relay()) && (supports || runner.is_none()) {
            working.push(voter.relay());
        }
    }
    working
}

/// Whether the holder appears unable to reach a voter: the voter reports to the leader, but does not support the
/// holder.
pub(super) fn is_unreached_by_holder(facts: Facts<'_>, relay: NodeId) -> bool {
    facts.is_heard(relay) && !working_voters(facts).contains(&relay)
}
