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
        Reason::NoReport { node } => format!("Waiting for a report from {}.", name(node)),
        Reason::NoImages { node } => format!("Waiting for {} to fetch the images.", name(node)),
        Reason::TooFewRelays => format!("Too few relays are reachable. A lease requires {VOTERS_MIN}."),

        Reason::OwnerInQuestion => {
            "No replica starts until the owner of the data is known and its data is intact.".to_owned()
        }
        Reason::MoveCopying { owner, to } => format!(
            "{} is copying the data to {}. The replica will stop for the move when the copy is almost complete.",
            name(owner),
            name(to)
        ),
        Reason::MoveAwaitsUpdate { to } => {
            format!("The data will move to {} after the update finishes.", name(to))
        }
        Reason::MoveAwaitsLastCopy { owner, to } => {
            format!("Waiting for {} to stop the replica and for {} to receive the final copy.", name(owner), name(to))
        }
        Reason::OwnerReportedLately { owner } => {
            format!(
                "{} recently reported that its data is intact. The promotion continues if that node stays unreachable.",
                name(owner)
            )
        }
        Reason::OwnerMayStillRun { owner } => format!(
            "The promotion is waiting for proof that {0} is not running a replica. A quorum of voting relays must \
             report that its lease has expired. If there is no lease, {0} itself must report that no replica is \
             running.",
            name(owner)
        ),
        Reason::PromotionUnrecorded { to } => {
            format!("The promotion is waiting for {} to record that it rejects copies from the old owner.", name(to))
        }
        Reason::RestoreUnresolved => {
            "An operator must choose a node and promote it. According to one host, the data changed owner after the \
             backup was taken, and the new owner has not reported to the leader."
                .to_owned()
        }
        Reason::OwnerUnavailable { owner } => format!(
            "{} is unreachable or has lost the data. Waiting for it to recover, or for a manual promotion.",
            name(owner)
        ),
        Reason::OwnerMayBeAlive { owner } => format!(
            "{} is unreachable, but the voters have not confirmed that its replica has stopped. The --promote-after \
             timer does not run until they do.",
            name(owner)
        ),
        Reason::OwnerSilentTooBriefly { owner, to, left } => format!(
            "{} can be promoted in {} s, unless {} reports or renews its lease before then.",
            name(to),
            whole_seconds(left),
            name(owner)
        ),
        Reason::CopyTooOld { node } => format!(
            "The copy on {} can only be promoted manually, because the data loss might exceed --max-loss.",
            name(node)
        ),
        Reason::RestorePreparing { node } => format!(
            "{} is fetching and verifying the restore point. The workload is not affected until that succeeds.",
            name(node)
        ),
        Reason::RestoreAwaitsUpdate => "The restore will stop the workload after its update finishes.".to_owned(),
        Reason::RestoreWriting { node } => {
            format!("The workload is stopped until {} has written the restored files.", name(node))
        }
        Reason::NoWholeCopy => {
            "No node that is eligible for promotion is reachable and has a complete copy of the data.".to_owned()
        }
        Reason::StandbyCannotStart { node } => format!(
            "{} can only be promoted manually, because it could not start the workload with all of its data.",
            name(node)
        ),
        Reason::NoNodeForData => {
            "No other listed node can take the data. A node must be reachable, run workloads, not be drained, and have \
             no old data from this workload."
                .to_owned()
        }
        Reason::NextStandbyCopying { node } => {
            format!("{} will become the standby once its copy is up to date.", name(node))
        }
        Reason::RetryDelayed { left } => {
            format!("The last attempt failed. Retrying in {} s.", whole_seconds(left))
        }

        Reason::SpareMayRun { node } => {
            format!("Waiting for proof that the spare {} is not running a replica.", name(node))
        }
        Reason::LeaseUnconfirmed { node } => format!(
            "Failover and promotion are blocked until {0} confirms the lease. Its replica got the lease without a \
             restart, and could keep running after the lease expires. Confirmation takes up to a minute, or {1} min if \
             an earlier release started the replica. A restart ends the wait.",
            name(node),
            OUTLIVES_NODE.as_secs() / 60
        ),
        Reason::UnconfirmedNodeSilent { node } => format!(
            "{} is unreachable. Its replica got the lease without a restart, and could keep running after the lease \
             expires. Nothing changes until the node is back, or until {} min after it is removed.",
            name(node),
            OUTLIVES_REMOVAL.as_secs() / 60
        ),
        Reason::OriginalNotTakenOver { node } => {
            format!("Waiting for {} to take over the original.", name(node))
        }
        Reason::OriginalHasRivals { node } => {
            format!(
                "{} will give back the original once it is proven that no other node is running a replica.",
                name(node)
            )
        }
        Reason::OriginalNotGivenBack { node } => {
            format!("Waiting for {} to give back the original.", name(node))
        }

        Reason::CommandRunning { node } => {
            format!("Waiting for the --before-rollout command to finish on {}.", name(node))
        }
        Reason::CommandFailed => {
            "The --before-rollout command failed and will not be retried automatically.".to_owned()
        }
        Reason::NoNodeForCommand => "No node can run the --before-rollout command yet.".to_owned(),
        Reason::ImagesOnTheirWay => "Waiting for the workload's nodes to fetch its images.".to_owned(),
        Reason::RevisionOnTrial { revision } => {
            format!("Waiting for a replica of revision {revision} to stay healthy for the --prove-after period.")
        }
        Reason::RevisionSpreading { revision } => {
            format!("Waiting until every replica is running revision {revision} and is healthy.")
        }
        Reason::RolloutFailed => "The last rollout failed. Waiting for healthy replicas or another update.".to_owned(),
        Reason::RestartOnTrial => "The restart will continue if the first restarted replica stays healthy.".to_owned(),
        Reason::RestartSpreading => "Waiting until every replica has restarted and is healthy.".to_owned(),
        Reason::RestartHalted => "The restart is halted because a restarted replica failed.".to_owned(),

        Reason::VotersRemoved => {
            "Most of the lease's voters were removed. The leader will choose new voters or continue without a lease. \
             It first waits until all old promises have expired and a candidate has been reporting for the full \
             lifetime of a promise."
                .to_owned()
        }
        Reason::VotersChangedLately => {
            "Waiting for the last voter change to take effect, because the relays that vote on the lease are changed \
             one at a time. This is routine and does not affect a running replica."
                .to_owned()
        }
        Reason::VoterChangeUnsafe => {
            "Changing the voters could stop the replica, because too few of them support the lease holder.".to_owned()
        }
        Reason::NoRelayToVote => {
            "One of the lease's voters needs to be replaced, but no other relay is available.".to_owned()
        }
        Reason::VoterSilent { relay } => format!(
            "The voting relay {} is unreachable. It will be replaced after {} min if another relay is available.",
            name(relay),
            REPLACED_AFTER.as_secs() / 60
        ),
        Reason::LeaseStillNeeded { node } => {
            format!("The lease will end once {} is reachable and the voters support no other node.", name(node))
        }
        Reason::NoNodeForPlacements => {
            "The workload will drop its lease once a node is running the replica or is able to start one.".to_owned()
        }
        Reason::ChosenNodeNotStarted { node } => {
            format!("Waiting for {} to start the replica. Other nodes may try after a delay.", name(node))
        }
        Reason::HolderSilent { holder } => format!(
            "{} holds the lease but is not reporting to the leader. The lease is left unchanged, because the replica \
             could stop if the holder missed a change.",
            name(holder)
        ),
        Reason::NoHolder => {
            "No replica is known to be running. The candidates request the lease directly from the voters.".to_owned()
        }
        Reason::DrainHasNoSuccessor { node } => {
            format!("{} is drained, but keeps the workload until another node can run it.", name(node))
        }
        Reason::Stopped => "The workload stays stopped until you start it.".to_owned(),
        Reason::PromisesStillRun => {
            "The stop will be confirmed once no replica is running and a quorum of voters has no outstanding promise."
                .to_owned()
        }

        Reason::ReplicaMayStillRun { node } => {
            format!("Waiting for proof that the replica on {} has stopped.", name(node))
        }
        Reason::ReplicaNotReadyForLease { node } => format!(
            "The replica will get a lease once {} and {VOTERS_MIN} relays are reachable and no update is in progress.",
            name(node)
        ),
        Reason::NoSuccessorWithImages { node } => {
            format!("{} keeps its replica until a listed node has the images.", name(node))
        }
        Reason::OnlyNodeCannotStart { node } => {
            format!("Only {} is allowed to run the workload, and it currently cannot start a replica.", name(node))
        }
        Reason::SurplusStillNeeded => "A surplus replica will stop once enough other replicas are serving.".to_owned(),
        Reason::NoFreeNode { missing } => format!(
            "The workload is missing {missing} of its replicas, and no free node can start one. A node must be allowed \
             to run it, be reachable, have the images, and have no earlier failure with this program."
        ),
        Reason::ReplicaNodeSilent { node } => {
            format!("{} is unreachable. Its replica will be considered lost after --replace-after.", name(node))
        }
        Reason::ReplicaNotServing { node } => format!("Waiting for the replica on {} to start serving.", name(node)),
        Reason::ReplicaOutdated { node } => format!(
            "The replica on {} will be replaced once the rollout or restart allows it and enough other replicas are \
             serving.",
            name(node)
        ),
        Reason::FailbackNotDue { node } => format!(
            "The workload will fail back to {} once that node has been healthy for the --failback delay. Failback does \
             not happen during an update, or more than once in {} min.",
            name(node),
            FAILBACK_INTERVAL.as_secs() / 60
        ),

        Reason::TooManyStarting => {
            format!("This workload is queued, because {CHANGING_MAX} other workloads are already starting replicas.")
        }
        Reason::ProposalFull => {
            "This failure will be handled in the next round, because many replicas failed at the same time.".to_owned()
        }
        Reason::ProposalUnanswered => "Waiting for the control nodes to commit the leader's last plan.".to_owned(),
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
        Change::Candidates(nodes) => format!("allows {} to request the lease", list_nodes(nodes, name)),
        Change::VoterAdded(voter) => format!("adds {} as a voter on the lease", name(voter.relay())),
        Change::VoterRemoved(voter) => format!("removes {} as a voter on the lease", name(voter.relay())),
        Change::VotersReplaced(_) => "chooses new voters for the lease".to_owned(),
        Change::LeaseGivenUp(_) => "drops the lease, because most of its voters are gone".to_owned(),
        Change::AnyNode => "stops waiting for the chosen node".to_owned(),
        Change::StopProved { .. } => "records that the workload has stopped".to_owned(),
        Change::Placed(nodes) => format!("places a replica on {}", list_nodes(nodes, name)),
        Change::Leaving(node) => format!("stops the replica on {}", name(*node)),
        Change::Vacated(node) => format!("records that the replica on {} has stopped", name(*node)),
        Change::Renewed(node) => format!("replaces the outdated replica on {}", name(*node)),
        Change::Returned(node) => format!("returns the workload to {}", name(*node)),
        Change::Leased(_) | Change::LeasedInPlace => "gives the workload a lease".to_owned(),
        Change::LeaseConfirmed => "records that the replica cannot outlive its lease".to_owned(),
        Change::Standbys(nodes) => format!("tells {} to fetch the images", list_nodes(nodes, name)),
        Change::MoveBegun => "starts the move".to_owned(),
        Change::MoveGivenUp => "aborts the move, because the destination cannot start the workload".to_owned(),
        Change::Adoption(AdoptionStep::TakenOver) => "records that the original was taken over".to_owned(),
        Change::Adoption(AdoptionStep::Closed) => "tells the original's node to give it back".to_owned(),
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
        Change::Restore { step: RestoreStep::Writing, .. } => "stops the workload to restore its data".to_owned(),
        Change::Restore { step: RestoreStep::Ended(_), .. } => "ends the restore".to_owned(),
        Change::ImageHost(node) => format!("assigns {} to back up the images", name(*node)),
    }
}

fn describe_rollout_step(step: &RolloutStep, name: NameOf<'_>) -> String {
    match step {
        RolloutStep::Proven(revision) => format!("records that revision {revision} is proven"),
        RolloutStep::ReplicaFailed { node, .. } => format!("records that the replica on {} has failed", name(*node)),
        RolloutStep::NodeLost(node) => format!("aborts the trial on {}, which is unreachable", name(*node)),
        RolloutStep::Stalled { .. } | RolloutStep::ReplicaStalled { .. } => "aborts the stalled rollout".to_owned(),
        RolloutStep::Finished => "records that the rollout is complete".to_owned(),
        RolloutStep::Prepared => "starts the rollout".to_owned(),
        RolloutStep::Unprepared { node, .. } => {
            format!("aborts the rollout, because {} cannot prepare for it", name(*node))
        }
        RolloutStep::Restart(None) => "records that the restart is complete".to_owned(),
        RolloutStep::Restart(Some(RestartState::Halted(_))) => "halts the restart, because a replica failed".to_owned(),
        RolloutStep::Restart(Some(_)) => "continues the restart".to_owned(),
        RolloutStep::CommandBegun { node, .. } => format!("runs the --before-rollout command on {}", name(*node)),
        RolloutStep::CommandEnded { .. } => "records that the --before-rollout command has ended".to_owned(),
    }
}

fn describe_data_step(step: &DataStep, name: NameOf<'_>) -> String {
    match step {
        DataStep::Recorded => "records that the owner has taken over the data".to_owned(),
        DataStep::Receivers { .. } => "changes which nodes receive copies of the data".to_owned(),
        DataStep::Discarded(node) => format!("records that {} has deleted its data", name(*node)),
        DataStep::Begun { to, cause: ChangeCause::Move | ChangeCause::Drain } => {
            format!("starts moving the data to {}", name(*to))
        }
        DataStep::Begun { to, .. } => format!("starts promoting {}", name(*to)),
        DataStep::Stopping => "stops the replica so that the remaining data can be copied".to_owned(),
        DataStep::Fencing => "tells the standby to reject further copies from the old owner".to_owned(),
        DataStep::Committed { .. } => "transfers the data to its new owner".to_owned(),
        DataStep::GivenUp { node, .. } => {
            format!("aborts the ownership change because of {}", name(*node))
        }
        DataStep::Resolved { owner, .. } => format!("records that {} owns the data after the restore", name(*owner)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn spare_selection_message_explains_the_purpose_of_spares() {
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
