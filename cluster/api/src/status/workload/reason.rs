//! Messages that explain why a workload is not in its desired state, and why it cannot move.

use postroad_cluster::{
    printable::some,
    workload::container::{ContainerKind, original::AdoptionState},
};
use postroad_core::time::WallTime;

use super::{CandidateStatus, NOT_EXECUTED, REPLACED_WITHIN, WorkloadState, WorkloadStatus};

impl WorkloadStatus {
    /// Explains why no other node could currently take one of the replicas, if none could. A node on which the program
    /// has just failed does not count, because the program would fail again.
    #[must_use]
    pub fn why_immovable(&self, now: WallTime) -> Option<String> {
        if let Some(data) = &self.data {
            return self.why_data_cannot_move(data);
        }
        let has_failed = |candidate: &CandidateStatus| {
            candidate.failure.as_ref().is_some_and(|(at, _)| now.since(*at) <= REPLACED_WITHIN)
        };
        let is_spare = |candidate: &CandidateStatus| self.free().any(|spare| spare.node == candidate.node);
        if self.others().any(|candidate| is_spare(candidate) && !has_failed(candidate)) {
            return None;
        }
        let obstacles = self.others().filter_map(|candidate| {
            let why = candidate.obstacle.as_ref().or_else(|| Some(&candidate.failure.as_ref()?.1))?;
            Some(format!("{}: {why}", candidate.node))
        });
        let obstacles: Vec<String> = obstacles.collect();
        Some(match (obstacles.len(), self.candidates.len()) {
            (0, 1) => "it is not allowed on any other node".to_owned(),
            (0, _) => "no other node is available to run it".to_owned(),
            _ => some(obstacles),
        })
    }

    /// Returns the nodes that are not reporting their replicas, each with the reason.
    fn unreported_nodes(&self) -> impl Iterator<Item = (&String, &String)> {
        let unresponsive = self.candidates.iter().filter(|candidate| !candidate.is_drained && !candidate.is_reporting);
        unresponsive.filter_map(|candidate| Some((&candidate.node, candidate.obstacle.as_ref()?)))
    }

    /// Explains why the workload is not in its desired state, if it is not.
    #[doc(hidden)]
    pub fn why(&self, now: WallTime) -> Option<String> {
        if let Some(adoption) = self.why_adopting()
            && self.state != WorkloadState::Unknown
        {
            return Some(adoption);
        }
        if let Some(restoring) = self.why_restoring()
            && self.state != WorkloadState::Unknown
        {
            return Some(restoring);
        }
        let data = if self.state == WorkloadState::Unknown { None } else { self.data.as_ref() };
        if let Some(reason) = data.and_then(|data| self.why_data(data)) {
            return Some(reason);
        }
        if let Some(command) = self.why_command()
            && self.state != WorkloadState::Unknown
        {
            return Some(command);
        }
        let slots = self
            .replicas
            .iter()
            .filter_map(|replica| Some(format!("on {} {}", replica.node, replica.next_slot.as_ref()?)));
        let halted = self.why_restart_halted();
        match self.state {
            WorkloadState::Running if halted.is_some() => return halted,
            WorkloadState::Running if !self.preparing.is_empty() => {
                let hosts = self.preparing.iter().map(|(node, why)| format!("{node}: {why}"));
                return Some(format!("its update is waiting for the hosts to get the images; {}", some(hosts)));
            }
            WorkloadState::Running if slots.clone().next().is_some() => {
                let old = if self.kind == Some(ContainerKind::Compose) { "container" } else { "slot" };
                return Some(format!("the old {old} keeps serving until the new one is healthy; {}", some(slots)));
            }
            WorkloadState::Running if self.replicas.iter().any(|replica| replica.is_old) => {
                let old = self.replicas.iter().filter(|replica| replica.is_old).map(|replica| &replica.node);
                let failure = self.newest_failure(now).map_or_else(String::new, |failure| format!("; {failure}"));
                return Some(format!("replicas still to be replaced, one at a time: {}{failure}", some(old)));
            }
            WorkloadState::Running if self.needs_lease() && self.voters.is_empty() => {
                return Some(format!(
                    "it is scaling down to one replica and waiting for the others to stop{}",
                    self.unreported_suffix()
                ));
            }
            WorkloadState::Running if self.is_elsewhere() => return self.why_elsewhere(),
            WorkloadState::Running | WorkloadState::Stopped => return None,
            WorkloadState::Unknown => return Some("the leader is unreachable".to_owned()),
            WorkloadState::Degraded | WorkloadState::Down | WorkloadState::Stopping => {}
        }
        if self.voting() < self.majority() && !self.voters.is_empty() {
            let unresponsive = self.voters.iter().filter(|voter| voter.obstacle.is_some()).map(|voter| &voter.relay);
            return Some(format!(
                "its lease has no quorum: {} of {} relays are voting and {} are required; missing: {}",
                self.voting(),
                self.voters.len(),
                self.majority(),
                some(unresponsive)
            ));
        }
        if self.state == WorkloadState::Stopping {
            return Some(self.why_stopping());
        }
        let suffix = self.unreported_suffix();
        if (self.needs_lease() || self.is_elsewhere()) && self.voters.is_empty() && !suffix.is_empty() {
            return Some(format!("it will start once all other replicas are known to have stopped{suffix}"));
        }
        let halted = halted.map_or("", |_| "; its restart was halted");
        let resuming = data.and_then(|data| self.why_resuming(data, now));
        let resuming = resuming.or_else(|| self.why_starting_after_restore(now));
        let cause = resuming.unwrap_or_else(|| self.why_missing(now)) + halted;
        Some(if self.wanted > 1 {
            format!("{} of {} replicas are serving; {cause}", self.serving().count(), self.wanted)
        } else {
            cause
        })
    }

    /// Explains why the workload does not yet run exclusively on its only node.
    fn why_elsewhere(&self) -> Option<String> {
        let only = self.only_node.as_ref()?;
        if self.serving().any(|replica| replica.node == *only) {
            return Some(format!(
                "it will run only on {only} once the other replicas have stopped{}",
                self.unreported_suffix()
            ));
        }
        let obstacle = self
            .candidates
            .iter()
            .find(|candidate| candidate.node == *only)
            .and_then(|candidate| candidate.obstacle.as_ref());
        let obstacle = obstacle.map_or_else(String::new, |obstacle| format!("; {only}: {obstacle}"));
        Some(format!("it will move to {only} once that node can start it{obstacle}"))
    }

    /// Explains where and why the last restart halted, if it did.
    #[doc(hidden)]
    #[must_use]
    pub fn why_restart_halted(&self) -> Option<String> {
        Some(format!("its restart was halted because the replica failed{}", self.restart_error.as_ref()?.sentence()))
    }

    /// Describes the progress of adopting the original or giving it back.
    fn why_adopting(&self) -> Option<String> {
        let original = self.original.as_ref()?;
        let name = &original.name;
        let node = &original.node;
        let host = self.candidates.iter().find(|candidate| candidate.node == *node);
        let what = match original.state {
            AdoptionState::Adopted => return None,
            AdoptionState::Adopting => format!("{node} is adopting {name}"),
            AdoptionState::Closing | AdoptionState::GivingBack => format!("{node} is giving {name} back"),
        };
        let obstacle = original.obstacle.as_ref().or_else(|| host?.obstacle.as_ref());
        let failure = host.and_then(|host| host.failure.as_ref()).map(|(_, failure)| failure);
        let failure = failure.filter(|_| original.state == AdoptionState::Adopting);
        let votes = (!self.voters.is_empty() && self.voting() < self.majority())
            .then(|| format!("only {} of the {} required relays are voting on it", self.voting(), self.majority()));
        Some(match original.problem.as_ref().or(obstacle).or(failure).or(votes.as_ref()) {
            Some(why) => format!("{what}; {why}"),
            None => what,
        })
    }

    fn why_stopping(&self) -> String {
        if !self.replicas.is_empty() {
            return format!("it is stopping on {}", some(self.replicas.iter().map(|replica| &replica.node)));
        }
        match self.unreported_clause() {
            Some(clause) if self.voters.is_empty() => clause,
            _ => "its last lease has not expired yet".to_owned(),
        }
    }

    /// Returns a clause that lists the nodes that may be running an unreported replica.
    fn unreported_clause(&self) -> Option<String> {
        let unresponsive: Vec<String> =
            self.unreported_nodes().map(|(node, obstacle)| format!("{node} ({obstacle})")).collect();
        if unresponsive.is_empty() {
            return None;
        }
        Some(format!("it may still be running on {}", some(unresponsive)))
    }

    /// Like `unreported_clause`, but formatted for appending to a sentence.
    fn unreported_suffix(&self) -> String {
        self.unreported_clause().map_or_default(|clause| format!("; {clause}"))
    }

    /// Returns the candidate nodes that have no serving replica.
    pub(super) fn others(&self) -> impl Iterator<Item = &CandidateStatus> {
        self.candidates.iter().filter(|candidate| self.serving().all(|replica| replica.node != candidate.node))
    }

    /// Describes where and why a replica last exited unexpectedly, unless a replica is serving on that node again. An
    /// old failure is ignored if a running replica is unhealthy, because it does not explain that.
    fn newest_failure(&self, now: WallTime) -> Option<String> {
        let may_run = |candidate: &&CandidateStatus| self.data.as_ref().is_none_or(|data| data.owner == candidate.node);
        let failures =
            self.others().filter(may_run).filter_map(|candidate| Some((candidate, candidate.failure.as_ref()?)));
        let (candidate, (at, failure)) = failures.max_by_key(|(_, (at, _))| *at)?;
        if now.since(*at) > REPLACED_WITHIN && self.replicas.iter().any(|replica| replica.obstacle.is_some()) {
            return None;
        }
        Some(format!("it stopped on {} {} s ago: {failure}", candidate.node, now.since(*at).as_secs()))
    }

    /// Returns advice if the latest failure is that the program could not be executed. It has no logs in that case.
    #[doc(hidden)]
    #[must_use]
    pub fn unexecutable_program_hint(&self) -> Option<String> {
        let failures = self.others().filter_map(|candidate| Some((candidate, candidate.failure.as_ref()?)));
        let (candidate, (_, failure)) = failures.max_by_key(|(_, (at, _))| *at)?;
        if self.kind.is_some() || !failure.starts_with(NOT_EXECUTED) {
            return None;
        }
        Some(format!(
            "Check that the program is installed and executable on {}, or correct its path: postroad workload set {} \
             --run COMMAND",
            candidate.node, self.name
        ))
    }

    /// Explains why a replica is missing.
    fn why_missing(&self, now: WallTime) -> String {
        if let Some(failure) = self.newest_failure(now) {
            return failure;
        }
        if let (Some(next), false) = (&self.next, self.needs_lease()) {
            let unresponsive: Vec<&String> = self.unreported_nodes().map(|(node, _)| node).collect();
            if !unresponsive.is_empty() {
                return format!("a new replica will start on {next} unless {} comes back soon", some(unresponsive));
            }
        }
        if let Some((replica, obstacle)) =
            self.replicas.iter().find_map(|replica| Some((replica, replica.obstacle.as_ref()?)))
        {
            return format!("on {} {obstacle}", replica.node);
        }
        let unprepared = self.candidates.iter().filter(|candidate| self.starting.contains(&candidate.node));
        let mut unprepared = unprepared
            .filter_map(|candidate| Some(format!("{}: {}", candidate.node, candidate.obstacle.as_ref()?)))
            .peekable();
        if self.kind.is_some() && unprepared.peek().is_some() {
            return format!("it cannot start yet; {}", some(unprepared));
        }
        if !self.starting.is_empty() {
            return format!("it is about to start on {}", some(&self.starting));
        }
        if let Some(data) = &self.data {
            return format!("it is about to start on {}, which has its data", data.owner);
        }
        if self.candidates.is_empty() {
            return "no node accepts workloads: set run = \"on\" under [workload] in a node's postroad.toml".to_owned();
        }
        if self.free().next().is_none() {
            let obstacles = self
                .others()
                .filter_map(|candidate| Some(format!("{}: {}", candidate.node, candidate.obstacle.as_ref()?)));
            let obstacles: Vec<String> = obstacles.collect();
            let which = if self.replicas.is_empty() { "no node" } else { "no other node" };
            return if obstacles.is_empty() {
                format!("{which} is allowed to run it")
            } else {
                format!("{which} can run it; {}", some(obstacles))
            };
        }
        "a node is about to start it".to_owned()
    }
}
