//! Messages that explain why a workload is waiting for its data, what is wrong with its copy, and what to do next.

use std::time::Duration;

use postroad_cluster::printable::some;
use postroad_core::time::WallTime;

use super::{
    CandidateStatus, DataCause, DataFault, DataStatus, DataStep, REPLACED_WITHIN, TroubleStatus, WorkloadState,
    WorkloadStatus,
};
use crate::format;

impl WorkloadStatus {
    /// Returns whether the replica is only missing because a move stopped it. This does not count as an outage unless
    /// the replica then fails to start.
    #[doc(hidden)]
    #[must_use]
    pub fn is_paused_by_move(&self, now: WallTime) -> bool {
        let Some(data) = &self.data else { return false };
        if data.is_doubted || data.loss().is_some() || data.is_unreachable(&data.owner) {
            return false;
        }
        if let Some(change) = &data.change {
            return change.step == DataStep::Stopping;
        }
        data.outcome.as_ref().is_some_and(|outcome| {
            outcome.step == DataStep::Stopping
                && now.since(outcome.ended) <= REPLACED_WITHIN
                && self.last_failure().is_none_or(|at| at < outcome.ended)
        })
    }

    /// Returns the standby if it would be promoted automatically.
    #[doc(hidden)]
    #[must_use]
    pub fn automatic_successor(&self) -> Option<&str> {
        let data = self.data.as_ref()?;
        let after = u64::from(data.promote_after_seconds?);
        let loss = u64::from(data.max_loss_seconds?);
        // `--max-loss` only applies up to the time when the owner became unreachable, so add the promotion delay.
        let silence = if data.is_unreachable(&data.owner) { after } else { 0 };
        let is_fresh = data.copy?.age_seconds <= loss + silence;
        if !is_fresh || data.is_doubted || self.why_standby_cannot_start().is_some() {
            return None;
        }
        data.promotable()
    }

    /// Explains why the workload's data prevents it from reaching its desired state, if it does.
    pub(super) fn why_data(&self, data: &DataStatus) -> Option<String> {
        let name = &self.name;
        let owner = &data.owner;
        if let Some(change) = &data.change {
            // Only the voters can end a lease, so a lack of votes is the more useful explanation.
            let lacks_votes = !self.voters.is_empty() && self.voting() < self.majority();
            let votes = format!("; {} of the {} relays that are needed vote on it", self.voting(), self.majority());
            return Some(change.summary() + if lacks_votes { &votes } else { "" });
        }
        if !self.is_wanted() {
            return None;
        }
        if data.is_doubted {
            let doubt = "the control plane was restored, so nothing starts until its hosts have said who owns its data";
            return Some(match &data.unreachable[..] {
                [] => doubt.to_owned(),
                silent => format!(
                    "{doubt}; unreachable: {}; if those are lost, accept the files of a node: postroad workload \
                     promote {name} NODE",
                    some(silent)
                ),
            });
        }
        if let Some((message, hint)) = self.lost_data() {
            return Some(format!("{message}; {}{}", hint[..1].to_lowercase(), &hint[1..]));
        }
        if self.state == WorkloadState::Running {
            return None;
        }
        if data.is_unreachable(owner) {
            let waits = format!("it waits for {owner}, which has its data and is unreachable; {}", data.copy_summary());
            return Some(match (data.promotable(), self.automatic_successor().and(data.promote_after_seconds)) {
                (None, _) => format!("{waits}, so bring {owner} back"),
                (Some(_), Some(seconds)) => format!(
                    "{waits}, and is promoted after {} of silence if that is within --max-loss; to have that now: \
                     postroad workload promote {name}",
                    format::duration(Duration::from_secs(seconds.into()))
                ),
                (Some(_), None) => {
                    format!(
                        "{waits}; to run it there and lose what was written since: postroad workload promote {name}"
                    )
                }
            });
        }
        let host = self.candidates.iter().find(|candidate| candidate.node == *owner);
        let obstacle = host.filter(|host| !host.is_drained && self.replicas.is_empty())?.obstacle.as_ref()?;
        Some(format!("it can run only on {owner}, which has its data; {owner}: {obstacle}"))
    }

    /// Explains why the data cannot currently be moved off its owner, if it cannot.
    pub(super) fn why_data_stays(&self, data: &DataStatus) -> Option<String> {
        // A move does not need to pause the replica, so `PauseTooShort` does not block it.
        let lasts = |trouble: &&TroubleStatus| !matches!(trouble.kind, DataFault::PauseTooShort | DataFault::Failed);
        let trouble =
            |node: &str| data.trouble_of(node).filter(lasts).map(|trouble| format!("{node}: {}", trouble.reason));
        let obstacle = |host: &CandidateStatus| {
            let is_replaced = data.replaced.iter().any(|replaced| replaced.node == host.node);
            let own = if host.is_preparing { None } else { host.obstacle.as_deref() };
            let own = own.or_else(|| is_replaced.then_some("it keeps old data"));
            own.map(|why| format!("{}: {why}", host.node)).or_else(|| trouble(&host.node))
        };
        let others = self.candidates.iter().filter(|host| host.node != data.owner);
        let Some(obstacles) = others.map(obstacle).collect::<Option<Vec<String>>>() else {
            return trouble(&data.owner);
        };
        Some(if obstacles.is_empty() { "it may run on no other node".to_owned() } else { some(obstacles) })
    }

    /// Returns a message and a hint if the owner found its data missing, replaced or outdated.
    #[doc(hidden)]
    #[must_use]
    pub fn lost_data(&self) -> Option<(String, String)> {
        if let Some(set_back) = self.set_back() {
            return Some(set_back);
        }
        let data = self.data.as_ref()?;
        let name = &self.name;
        let owner = &data.owner;
        let trouble = data.loss()?;
        let what = if trouble.kind == DataFault::Lost { "is missing or was replaced" } else { "is not the newest" };
        let message = format!("its data on {owner} {what}: {}; {}", trouble.reason, data.copy_summary());
        let accept =
            format!("put the right files on {owner}, and accept them: postroad workload promote {name} {owner}");
        let hint = match data.promotable() {
            Some(_) => {
                format!("Mount its disk again; or go on from that copy: postroad workload promote {name}; or {accept}")
            }
            None => format!("Mount its disk again; or {accept}"),
        };
        Some((message, hint + &self.restore_advice()))
    }

    /// Returns a message and a hint if the copy is stale.
    #[doc(hidden)]
    #[must_use]
    pub fn stale_copy(&self) -> Option<(String, String)> {
        let data = self.data.as_ref().filter(|data| data.is_stale)?;
        let name = &self.name;
        let owner = &data.owner;
        let standby = data.standby.as_ref()?;
        let look = format!("See its copies: postroad workload data {name}");
        let silent = [owner, standby].into_iter().find(|node| data.is_unreachable(node));
        let trouble = data.trouble_of(owner).or_else(|| data.trouble_of(standby));
        let (cause, hint) = match (silent, trouble, &data.sending) {
            (Some(node), ..) if node == owner => (format!("; its owner {owner} is unreachable"), look),
            (Some(_), ..) => (
                String::new(),
                format!("Bring {standby} back, or replace it: postroad workload set {name} --off {standby} --on NODE"),
            ),
            _ if data.is_doubted => ("; nothing is sent while its owner is in doubt after a restore".to_owned(), look),
            _ if let Some(waits) = self.why_copies_wait(standby) => (format!("; {waits}"), look),
            (_, Some(trouble), _) => {
                let hint = if trouble.kind == DataFault::PauseTooShort {
                    format!("Allow a longer pause: postroad workload set {name} --max-pause 2")
                } else {
                    format!("Mend that, and the next copy follows by itself; see them: postroad workload data {name}")
                };
                (format!("; {} says: {}", trouble.node, trouble.reason), hint)
            }
            (_, _, Some(sending)) => (format!("; a copy is under way, {}", sending.progress()), look),
            _ => (String::new(), look),
        };
        let interval = format::duration(Duration::from_secs(data.copy_every_seconds));
        Some((format!("it should get a copy every {interval}, but {}{cause}", data.copy_summary()), hint))
    }

    /// Explains how to get a standby if the workload lists other nodes but none of them is a standby.
    #[doc(hidden)]
    #[must_use]
    pub fn way_to_standby(&self) -> Option<String> {
        let data = self.data.as_ref().filter(|data| data.standby.is_none() && data.next_standby.is_none())?;
        let name = &self.name;
        let others = || self.candidates.iter().filter(|candidate| candidate.node != data.owner);
        let another = format!("name another node: postroad workload set {name} --on NODE");
        let replaced = others().find(|candidate| data.replaced.iter().any(|replaced| replaced.node == candidate.node));
        Some(match (replaced, others().find(|candidate| candidate.is_drained)) {
            (Some(replaced), _) => format!(
                "Once you need nothing of the old data on {0}, let it get copies: postroad workload data {name} \
                 --discard {0}; or {another}",
                replaced.node
            ),
            (None, Some(drained)) => {
                format!("Resume a drained node: postroad node resume {}; or {another}", drained.node)
            }
            (None, None) => others().next().map(|_| format!("Bring its other nodes back, or {another}"))?,
        })
    }

    /// Returns the explanation for the period between the end of a move and the first healthy replica.
    pub(super) fn why_resuming(&self, data: &DataStatus, now: WallTime) -> Option<String> {
        let outcome = data.outcome.as_ref()?;
        if !self.is_paused_by_move(now) {
            return None;
        }
        let is_move = matches!(outcome.cause, DataCause::Move | DataCause::Drain);
        is_move.then(|| format!("it is starting on {}; {}", data.owner, outcome.summary()))
    }
}
