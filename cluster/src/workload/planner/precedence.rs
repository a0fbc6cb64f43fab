//! The planner's concerns for a workload, in order of precedence.
//!
//! The first concern that returns a change or a wait decides, and later concerns are skipped. If a concern has no work,
//! or its work is blocked, the next concern is evaluated. [`veto`] may turn a change into a wait.

use super::{
    adoption,
    answer::{Answer, Decision},
    candidates, command_steps,
    data::{self, doubt, moves, promotions, restores},
    facts::Facts,
    failback, image_host, lease_changes, lost_voters, only_node, placements, preparation,
    reason::Reason,
    renewal, restart_steps, rollout_steps, spares, stop, voter_changes,
};
use crate::workload::change::{Change, RolloutStep};

type Concern = fn(Facts<'_>) -> Answer;

/// Each concern, with the name under which `postroad explain` shows it.
const CONCERNS: &[(&str, Concern)] = &[
    // Data ownership. An owner change is completed before another one starts.
    ("data-owner", data::record_owner),
    ("data-move", moves::continue_move),
    ("data-promotion", promotions::continue_promotion),
    ("data-doubt", doubt::resolve_owner),
    ("data-restore", restores::continue_restore),
    ("data-discard", data::confirm_discard),
    ("data-drain", moves::begin_drain),
    ("data-failover", promotions::begin_automatic_promotion),
    ("data-standby", data::choose_standby),
    ("data-blockers", data::unblock_uncertain_owner),
    // The backup host for a workload without data. This comes early, because a workload that is missing its images
    // waits in a later concern and would never reach this one.
    ("image-host", image_host::choose_image_host),
    // Replicas that may be running although the log does not list them.
    ("stand-ins", spares::settle_spares),
    ("new-lease", lease_changes::confirm_new_lease),
    ("adoption", adoption::continue_adoption),
    // Whether a revision or a restart has succeeded. The replicas are replaced by later concerns.
    ("before-rollout", command_steps::await_command),
    ("restart", restart_steps::judge_restart),
    ("rollout", rollout_steps::judge_rollout),
    ("lost-voters", lost_voters::replace_lost_voters),
    ("move", preparation::begin_move),
    ("lease-end", lease_changes::end_lease_on_only_node),
    ("stop", stop::prove_stop),
    // With a lease: which nodes may request it.
    ("mode-change", lease_changes::end_lease_for_placements),
    ("chosen-node", candidates::await_chosen_node),
    ("holder", candidates::await_holder),
    ("candidates", candidates::choose_candidates),
    // Without a lease: which nodes run a replica.
    ("lease-start", lease_changes::begin_lease),
    ("leaving-replicas", placements::forget_stopped_replica),
    ("only-node", only_node::keep_on_only_node),
    ("surplus-replicas", placements::stop_surplus_replica),
    ("missing-replicas", placements::place_missing_replicas),
    ("images", preparation::choose_image_nodes),
    ("outdated-replicas", renewal::replace_outdated_replica),
    // Low-priority work, which runs only when nothing else is pending.
    ("failback", failback::return_to_preferred_node),
    ("voters", voter_changes::improve_voters),
    ("rollout-end", rollout_steps::finish_rollout),
    ("spares", spares::name_spares),
];

pub(super) fn decide(facts: Facts<'_>) -> Decision {
    let mut decision = Decision::default();
    for &(name, concern) in CONCERNS {
        decision.add(name, concern(facts));
        if decision.is_final() {
            break;
        }
    }
    if let Some(reason) = decision.change().and_then(|change| veto(facts, change)) {
        decision.postpone(reason);
    }
    decision
}

/// Why a change may not be made now, regardless of which concern requested it.
fn veto(facts: Facts<'_>, change: &Change) -> Option<Reason> {
    // While the data's owner is uncertain, allow only changes that do not start a program.
    let runs_no_program = matches!(
        change,
        Change::Data { .. }
            | Change::Restore { .. }
            | Change::Rollout(RolloutStep::CommandEnded { .. })
            | Change::VotersReplaced(_)
            | Change::LeaseGivenUp(_)
            | Change::Spares(_)
            | Change::LeaseConfirmed
            | Change::Adoption(_)
            | Change::StopProved { .. }
    );
    if facts.is_owner_uncertain() && !runs_no_program {
        return Some(Reason::OwnerInQuestion);
    }
    // Until the node confirms a lease that was added to its running replica, that replica may outlive the lease.
    // Expired promises then do not prove that it has stopped.
    let node = facts.record.unconfirmed()?;
    let relies_on_its_stop = match change {
        Change::StopProved { .. } => true,
        Change::Placed(nodes) => !nodes.contains(&node),
        _ => false,
    };
    relies_on_its_stop.then_some(Reason::LeaseUnconfirmed { node })
}
