//! The messages that `postroad explain` shows for the leader's planned changes and waits.

use core::{fmt, time::Duration};

use super::{
    answer::{Answer, Finding},
    reason::Reason,
};
use crate::{
    id::NodeId,
    printable::some,
    workload::{
        change::{AdoptionStep, Change, DataStep, RolloutStep},
        data::ChangeCause,
        limits::{CHANGING_MAX, FAILBACK_INTERVAL, OUTLIVES_NODE, OUTLIVES_REMOVAL, REPLACED_AFTER, VOTERS_MIN},
        restore::RestoreStep,
        rollout::RestartState,
        spare::SpareStep,
    },
};

type NameOf<'a> = &'a dyn Fn(NodeId) -> String;

impl Finding {
    /// Formats the result as a sentence, using `name_of` for node names.
    #[must_use]
    pub fn display<'a>(&'a self, name_of: &'a dyn Fn(NodeId) -> String) -> impl fmt::Display {
        Sentence { answer: &self.answer, name_of }
    }
}

struct Sentence<'a> {
    answer: &'a Answer,
    name_of: NameOf<'a>,
}

impl fmt::Display for Sentence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.answer {
            Answer::Change(change) => write!(f, "The leader {}.", describe_change(change, self.name_of)),
            Answer::Wait(reason) | Answer::NotYet(reason) => f.write_str(&describe_reason(*reason, self.name_of)),
            Answer::Nothing => f.write_str("The leader has nothing to do."),
        }
    }
}

fn describe_reason(reason: Reason, name: NameOf<'_>) -> String {
    match reason {
        Reason::NoReport { node } => format!("The leader waits for a report from {}.", name(node)),
        Reason::NoImages { node } => format!("The leader waits until {} has the images.", name(node)),
        Reason::TooFewRelays => format!("A lease needs {VOTERS_MIN} relays that answer, and there are fewer."),

        Reason::OwnerInQuestion => {
            "The leader starts nothing until it is settled which node owns the data, and that data is whole.".to_owned()
        }
        Reason::MoveCopying { owner, to } => format!(
            "{} is copying the data to {}. The replica stops for the move once little is left to send.",
            name(owner),
            name(to)
        ),
        Reason::MoveAwaitsUpdate { to } => {
            format!("The move of the data to {} waits for the end of the update.", name(to))
        }
        Reason::MoveAwaitsLastCopy { owner, to } => {
            format!(
                "The leader waits until {} has stopped the replica and {} has the last copy.",
                name(owner),
                name(to)
            )
        }
        Reason::OwnerReportedLately { owner } => {
            format!("{} has reported sound data a moment ago. The promotion goes on if it stays silent.", name(owner))
        }
        Reason::OwnerMayStillRun { owner } => format!(
            "The promotion waits for the proof that {0} runs no replica: a majority of the voting relays must report \
             that its lease has run out. Where there is no lease, {0} itself must report that it runs none.",
            name(owner)
        ),
        Reason::PromotionUnrecorded { to } => {
            format!("The promotion waits until {} has recorded that it takes no copy from the old owner.", name(to))
        }
        Reason::RestoreUnresolved => "A host knows of a later owner of the data than the backup does, and that owner \
                                      has not reported. An operator has to promote the node to go on with."
            .to_owned(),
        Reason::OwnerUnavailable { owner } => format!(
            "{} does not answer or has lost the data. The leader waits for it, or for a promotion by an operator.",
            name(owner)
        ),
        Reason::OwnerMayBeAlive { owner } => format!(
            "{} does not answer, but the voters have not shown that its replica has stopped. The time of \
             --promote-after does not run meanwhile.",
            name(owner)
        ),
        Reason::OwnerSilentTooBriefly { owner, to, left } => format!(
            "{} can be promoted in {} s, unless {} reports or renews its lease before then.",
            name(to),
            whole_seconds(left),
            name(owner)
        ),
        Reason::CopyTooOld { node } => format!(
            "The copy on {} may lack more than --max-loss allows, so only an operator can promote it.",
            name(node)
        ),
        Reason::RestorePreparing { node } => format!(
            "{} is getting and verifying the moment to restore. The workload is left alone until that has succeeded.",
            name(node)
        ),
        Reason::RestoreAwaitsUpdate => "The restore stops the workload once its update has ended.".to_owned(),
        Reason::RestoreWriting { node } => {
            format!("The workload is stopped until {} has written the restored files.", name(node))
        }
        Reason::NoWholeCopy => "No node that could be promoted answers with a whole copy of the data.".to_owned(),
        Reason::StandbyCannotStart { node } => format!(
            "{} could not start the workload on all of its data, so only an operator can promote it.",
            name(node)
        ),
        Reason::NoNodeForData => "No other listed node could take the data. A node must answer, run workloads, not be \
                                  drained, and keep no old data of this workload."
            .to_owned(),
        Reason::NextStandbyCopying { node } => {
            format!("{} becomes the standby of the data once it has a current copy.", name(node))
        }
        Reason::RetryDelayed { left } => {
            format!("The last attempt has failed. The leader tries again in {} s.", whole_seconds(left))
        }

        Reason::SpareMayRun { node } => {
            format!("The leader waits for the proof that the spare {} runs no replica.", name(node))
        }
        Reason::LeaseUnconfirmed { node } => format!(
            "The replica on {0} has got its lease without a restart, and could still outlast it. No other node may \
             take over or be promoted until {0} confirms the lease. That takes up to a minute, or {1} min if an earlier \
             release has started the replica. A restart ends the wait.",
            name(node),
            OUTLIVES_NODE.as_secs() / 60
        ),
        Reason::UnconfirmedNodeSilent { node } => format!(
            "{} does not answer, and its replica could outlast the lease that it has got without a restart. Nothing \
             changes until that node answers, or has been removed for {} min.",
            name(node),
            OUTLIVES_REMOVAL.as_secs() / 60
        ),
        Reason::OriginalNotTakenOver { node } => {
            format!("The leader waits until {} has taken the original over.", name(node))
        }
        Reason::OriginalHasRivals { node } => {
            format!("{} gives the original back once it is proved that no other node runs a replica.", name(node))
        }
        Reason::OriginalNotGivenBack { node } => {
            format!("The leader waits until {} has given the original back.", name(node))
        }

        Reason::CommandRunning { node } => {
            format!("The leader waits for the end of the command of --before-rollout on {}.", name(node))
        }
        Reason::CommandFailed => {
            "The command of --before-rollout has failed, and is not run again by itself.".to_owned()
        }
        Reason::NoNodeForCommand => "No node could run the command of --before-rollout yet.".to_owned(),
        Reason::ImagesOnTheirWay => "The leader waits until the workload's nodes have its images.".to_owned(),
        Reason::RevisionOnTrial { revision } => {
            format!("The leader waits until a replica of revision {revision} has been healthy for --prove-after.")
        }
        Reason::RevisionSpreading { revision } => {
            format!("The leader waits until every replica runs revision {revision} and is healthy.")
        }
        Reason::RolloutFailed => {
            "The last rollout has failed. The leader waits for healthy replicas, or for another update.".to_owned()
        }
        Reason::RestartOnTrial => "The restart goes on once its first replica has stayed healthy.".to_owned(),
        Reason::RestartSpreading => "The leader waits until every replica has restarted and is healthy.".to_owned(),
        Reason::RestartHalted => "A restarted replica has failed, so the others are not restarted.".to_owned(),

        Reason::VotersRemoved => "Most voters of the lease were removed. The leader names new ones, or goes on \
                                  without a lease, once every old promise has expired and a candidate has reported \
                                  for as long."
            .to_owned(),
        Reason::VotersChangedLately => "This is routine, and a running replica keeps running. The leader changes the \
                                        relays that vote on the lease one at a time, and waits until the last change \
                                        has taken effect."
            .to_owned(),
        Reason::VoterChangeUnsafe => {
            "Too few voters support the lease's holder, so a change of voters could stop the replica.".to_owned()
        }
        Reason::NoRelayToVote => "A voter of the lease is unfit, and no other relay could take its place.".to_owned(),
        Reason::VoterSilent { relay } => format!(
            "The voting relay {} does not answer. After {} min of silence another relay takes its place, if one is free.",
            name(relay),
            REPLACED_AFTER.as_secs() / 60
        ),
        Reason::LeaseStillNeeded { node } => {
            format!("The lease ends once {} answers, and the voters support no other node.", name(node))
        }
        Reason::NoNodeForPlacements => {
            "The workload leaves its lease once a node runs the replica, or could start one.".to_owned()
        }
        Reason::ChosenNodeNotStarted { node } => {
            format!("The leader waits until {} has started the replica. Other nodes may try after a while.", name(node))
        }
        Reason::HolderSilent { holder } => format!(
            "{} holds the lease, and the leader does not hear it. The lease stays as it is, because a change that \
             the holder misses could stop its replica.",
            name(holder)
        ),
        Reason::NoHolder => {
            "The leader knows of no running replica. The candidates ask the voters for the lease themselves.".to_owned()
        }
        Reason::DrainHasNoSuccessor { node } => {
            format!("{} is drained, and keeps the workload until another node could run it.", name(node))
        }
        Reason::Stopped => "The workload is stopped until somebody starts it.".to_owned(),
        Reason::PromisesStillRun => {
            "The stop is proved once no replica runs, and a majority of the voters has no promise left.".to_owned()
        }

        Reason::ReplicaMayStillRun { node } => {
            format!("The leader waits for the proof that the replica on {} has stopped.", name(node))
        }
        Reason::ReplicaNotReadyForLease { node } => format!(
            "The replica gets a lease once {} and {VOTERS_MIN} relays answer, and no update is under way.",
            name(node)
        ),
        Reason::NoSuccessorWithImages { node } => {
            format!("{} keeps its replica until a listed node has the images.", name(node))
        }
        Reason::OnlyNodeCannotStart { node } => {
            format!("Only {} may run the workload, and it could not start a replica now.", name(node))
        }
        Reason::SurplusStillNeeded => "A surplus replica stops once enough others serve.".to_owned(),
        Reason::NoFreeNode { missing } => format!(
            "The workload lacks {missing} of its replicas, and no free node could start one. A node must be allowed, \
             answer, have the images, and not have failed with this program."
        ),
        Reason::ReplicaNodeSilent { node } => {
            format!("{} does not answer. Its replica counts as lost after --replace-after.", name(node))
        }
        Reason::ReplicaNotServing { node } => format!("The leader waits until the replica on {} serves.", name(node)),
        Reason::ReplicaOutdated { node } => format!(
            "The replica on {} is replaced once the rollout or the restart allows it, and enough others serve.",
            name(node)
        ),
        Reason::FailbackNotDue { node } => format!(
            "The workload returns to {} once that node has been healthy for the delay of --failback. It does not \
             return during an update, or twice in {} min.",
            name(node),
            FAILBACK_INTERVAL.as_secs() / 60
        ),

        Reason::TooManyStarting => {
            format!("The replicas of {CHANGING_MAX} other workloads are starting, so this one waits for its turn.")
        }
        Reason::ProposalFull => {
            "Many replicas have failed at once, so this failure waits for the next round.".to_owned()
        }
        Reason::ProposalUnanswered => {
            "The leader waits until the control nodes have agreed on its last plan.".to_owned()
        }
    }
}

/// Rounded up, so that a wait never shows as zero.
fn whole_seconds(duration: Duration) -> u128 {
    duration.as_millis().div_ceil(1_000).max(1)
}

fn list_nodes(nodes: &[NodeId], name: NameOf<'_>) -> String {
    if nodes.is_empty() {
        return "no node".to_owned();
    }
    some(nodes.iter().map(|node| name(*node)))
}

/// Returns text that completes a sentence starting with "The leader", as do the functions below.
fn describe_change(change: &Change, name: NameOf<'_>) -> String {
    match change {
        Change::Candidates(nodes) => format!("lets {} ask for the lease", list_nodes(nodes, name)),
        Change::VoterAdded(voter) => format!("gives {} a vote on the lease", name(voter.relay())),
        Change::VoterRemoved(voter) => format!("takes the vote on the lease from {}", name(voter.relay())),
        Change::VotersReplaced(_) => "names new voters for the lease".to_owned(),
        Change::LeaseGivenUp(_) => "gives the lease up, since most of its voters are gone".to_owned(),
        Change::AnyNode => "stops waiting for the chosen node".to_owned(),
        Change::StopProved { .. } => "records that the workload has stopped".to_owned(),
        Change::Placed(nodes) => format!("places a replica on {}", list_nodes(nodes, name)),
        Change::Leaving(node) => format!("stops the replica on {}", name(*node)),
        Change::Vacated(node) => format!("records that the replica on {} has stopped", name(*node)),
        Change::Renewed(node) => format!("replaces the outdated replica on {}", name(*node)),
        Change::Returned(node) => format!("returns the workload to {}", name(*node)),
        Change::Leased(_) | Change::LeasedInPlace => "gives the workload a lease".to_owned(),
        Change::LeaseConfirmed => "records that the replica cannot outlast its lease".to_owned(),
        Change::Standbys(nodes) => format!("has {} get the images", list_nodes(nodes, name)),
        Change::MoveBegun => "begins the move".to_owned(),
        Change::MoveGivenUp => "gives the move up, since its node cannot start the workload".to_owned(),
        Change::Adoption(AdoptionStep::TakenOver) => "records that the original was taken over".to_owned(),
        Change::Adoption(AdoptionStep::Closed) => "has the original given back".to_owned(),
        Change::Adoption(AdoptionStep::GivenBack) => "removes the workload, whose original was given back".to_owned(),
        Change::Spares(SpareStep::Named { nodes, .. }) if nodes.is_empty() => {
            "records that no node would replace a lost replica if all control nodes went down".to_owned()
        }
        Change::Spares(SpareStep::Named { nodes, .. }) => {
            format!("lets {} replace a lost replica if all control nodes go down", list_nodes(nodes, name))
        }
        Change::Spares(SpareStep::Placed(node)) => format!("counts the spare {} as a replica", name(*node)),
        Change::Spares(SpareStep::Forgotten(nodes)) => format!("forgets former spares: {}", list_nodes(nodes, name)),
        Change::Rollout(step) => describe_rollout_step(step, name),
        Change::Data { step, .. } => describe_data_step(step, name),
        Change::Restore { step: RestoreStep::Writing, .. } => {
            "stops the workload for the restore of its data".to_owned()
        }
        Change::Restore { step: RestoreStep::Ended(_), .. } => "ends the restore".to_owned(),
        Change::ImageHost(node) => format!("lets {} back up the images", name(*node)),
    }
}

fn describe_rollout_step(step: &RolloutStep, name: NameOf<'_>) -> String {
    match step {
        RolloutStep::Proven(revision) => format!("records that revision {revision} is proven"),
        RolloutStep::ReplicaFailed { node, .. } => format!("records that the replica on {} has failed", name(*node)),
        RolloutStep::NodeLost(node) => format!("gives up the trial on {}, which does not answer", name(*node)),
        RolloutStep::Stalled { .. } | RolloutStep::ReplicaStalled { .. } => {
            "ends the rollout, which makes no progress".to_owned()
        }
        RolloutStep::Finished => "records that the rollout is complete".to_owned(),
        RolloutStep::Prepared => "lets the rollout begin".to_owned(),
        RolloutStep::Unprepared { node, .. } => format!("ends the rollout, which {} cannot prepare", name(*node)),
        RolloutStep::Restart(None) => "records that the restart is complete".to_owned(),
        RolloutStep::Restart(Some(RestartState::Halted(_))) => "halts the restart, since a replica failed".to_owned(),
        RolloutStep::Restart(Some(_)) => "lets the restart go on".to_owned(),
        RolloutStep::CommandBegun { node, .. } => format!("runs the command of --before-rollout on {}", name(*node)),
        RolloutStep::CommandEnded { .. } => "records the end of the command of --before-rollout".to_owned(),
    }
}

fn describe_data_step(step: &DataStep, name: NameOf<'_>) -> String {
    match step {
        DataStep::Recorded => "records that the owner has taken the data over".to_owned(),
        DataStep::Receivers { .. } => "changes the nodes that get copies of the data".to_owned(),
        DataStep::Discarded(node) => format!("records that {} has deleted its data", name(*node)),
        DataStep::Begun { to, cause: ChangeCause::Move | ChangeCause::Drain } => {
            format!("begins to move the data to {}", name(*to))
        }
        DataStep::Begun { to, .. } => format!("begins to promote {}", name(*to)),
        DataStep::Stopping => "stops the replica, so that the rest of the data can move".to_owned(),
        DataStep::Fencing => "has the standby refuse further copies from the old owner".to_owned(),
        DataStep::Committed { .. } => "gives the data its new owner".to_owned(),
        DataStep::GivenUp { node, .. } => {
            format!("gives up the change of the data's owner, because of {}", name(*node))
        }
        DataStep::Resolved { owner, .. } => format!("records that {} owns the data after the restore", name(*owner)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_choice_of_spares_says_what_they_are_for() {
        let name_of = |node: NodeId| format!("ams-{}", node.0);
        let change = Change::Spares(SpareStep::Named { nodes: vec![NodeId(2)], voters: BTreeSet::new() });
        assert_eq!(
            describe_change(&change, &name_of),
            "lets ams-2 replace a lost replica if all control nodes go down"
        );
        let change = Change::Spares(SpareStep::Named { nodes: Vec::new(), voters: BTreeSet::new() });
        assert!(describe_change(&change, &name_of).starts_with("records that no node would replace a lost replica"));
    }
}
