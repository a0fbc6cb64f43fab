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

    /// Returns a drained node if only drained nodes may run the workload, so that it cannot start. A drained node still
    /// starts a workload with a lease, but gets no new placement.
    #[doc(hidden)]
    #[must_use]
    pub fn blocking_drain(&self) -> Option<&str> {
        if self.needs_lease() || !self.replicas.is_empty() || !self.starting.is_empty() {
            return None;
        }
        let may_run = |host: &&CandidateStatus| self.data.as_ref().is_none_or(|data| data.owner == host.node);
        let mut hosts = self.candidates.iter().filter(may_run);
        let first = hosts.next()?;
        (first.is_drained && hosts.all(|host| host.is_drained)).then_some(first.node.as_str())
    }

    /// Returns the standby if it would be promoted automatically.
    #[doc(hidden)]
    #[must_use]
    pub fn automatic_successor(&self) -> Option<&str> {
        let data = self.data.as_ref()?;
        let after = u64::from(data.promote_after_seconds?);
        let loss = u64::from(data.max_loss_seconds?);
        // `--max-loss` limits the copy's age at the time when the owner became unreachable. The copy keeps aging during
        // the promotion delay, so add that delay.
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
            // The change cannot end the lease without a quorum of voters, so mention it if votes are missing.
            let lacks_votes = !self.voters.is_empty() && self.voting() < self.majority();
            let votes = format!("; only {} of the {} required relays are voting on it", self.voting(), self.majority());
            return Some(change.summary() + if lacks_votes { &votes } else { "" });
        }
        if !self.is_wanted() {
            return None;
        }
        if data.is_doubted {
            let clause =
                "it cannot start until its hosts report who owns its data, because the control plane was restored";
            return Some(match &data.unreachable[..] {
                [] => clause.to_owned(),
                unreachable_node => format!(
                    "{clause}; unreachable: {}. Bring those hosts back. If they are lost, choose the node whose data \
                     to use, which gives up any newer writes on them: postroad workload promote {name} NODE",
                    some(unreachable_node)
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
            let waits =
                format!("it is waiting for {owner}, which has its data but is unreachable; {}", data.copy_summary());
            return Some(match (data.promotable(), self.automatic_successor().and(data.promote_after_seconds)) {
                (None, _) => format!("{waits}, so bring {owner} back"),
                (Some(_), Some(seconds)) => format!(
                    "{waits}. The standby is promoted automatically after {} without contact, if the data loss is \
                     within --max-loss. To promote it now and lose all writes since that copy: postroad workload \
                     promote {name}",
                    format::duration(Duration::from_secs(seconds.into()))
                ),
                (Some(_), None) => {
                    format!(
                        "{waits}. Bring {owner} back if you can. To fail over to that copy and lose all later \
                         writes: postroad workload promote {name}"
                    )
                }
            });
        }
        let host = self.candidates.iter().find(|candidate| candidate.node == *owner);
        let is_blocked = |host: &&CandidateStatus| !host.is_drained || self.blocking_drain().is_some();
        let host = host.filter(|host| self.replicas.is_empty() && is_blocked(host))?;
        let blocked = format!("it can run only on {owner}, which has its data; {owner}: {}", host.obstacle.as_ref()?);
        if host.engine_problem.is_none() || data.promotable().is_none() {
            return Some(blocked);
        }
        Some(format!(
            "{blocked}; {}. Repair the container engine if you can. To fail over to that copy and lose all later \
             writes: postroad workload promote {name}",
            data.copy_summary()
        ))
    }

    /// Explains why the data cannot currently be moved off its owner, if it cannot.
    pub(super) fn why_data_cannot_move(&self, data: &DataStatus) -> Option<String> {
        // A move does not need to pause the replica, so `PauseTooShort` does not block it.
        let is_persistent =
            |fault: &&TroubleStatus| !matches!(fault.kind, DataFault::PauseTooShort | DataFault::Failed);
        let fault =
            |node: &str| data.trouble_of(node).filter(is_persistent).map(|fault| format!("{node}: {}", fault.reason));
        let obstacle = |host: &CandidateStatus| {
            let is_replaced = data.replaced.iter().any(|replaced| replaced.node == host.node);
            let own = if host.is_preparing { None } else { host.obstacle.as_deref() };
            let own = own.or_else(|| is_replaced.then_some("it still holds old data"));
            own.map(|why| format!("{}: {why}", host.node)).or_else(|| fault(&host.node))
        };
        let others = self.candidates.iter().filter(|host| host.node != data.owner);
        let Some(obstacles) = others.map(obstacle).collect::<Option<Vec<String>>>() else {
            return fault(&data.owner);
        };
        Some(if obstacles.is_empty() { "it is not allowed on any other node".to_owned() } else { some(obstacles) })
    }

    /// Returns a message and a hint if the owner found its data missing, replaced or outdated.
    #[doc(hidden)]
    #[must_use]
    pub fn lost_data(&self) -> Option<(String, String)> {
        if let Some(rollback) = self.rollback_advice() {
            return Some(rollback);
        }
        let data = self.data.as_ref()?;
        let name = &self.name;
        let owner = &data.owner;
        let fault = data.loss()?;
        let what = if fault.kind == DataFault::Lost { "is missing or was replaced" } else { "is out of date" };
        let message = format!("its data on {owner} {what}: {}; {}", fault.reason, data.copy_summary());
        let accept =
            format!("put the correct files on {owner} and accept them: postroad workload promote {name} {owner}");
        let hint = match data.promotable() {
            Some(_) => {
                format!(
                    "Remount its disk, or continue from that copy and lose all later writes: postroad workload \
                     promote {name}; or {accept}"
                )
            }
            None => format!("Remount its disk, or {accept}"),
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
        let check_hint = format!("Check its copies: postroad workload data {name}");
        let unreachable_node = [owner, standby].into_iter().find(|node| data.is_unreachable(node));
        let fault = data.trouble_of(owner).or_else(|| data.trouble_of(standby));
        let (cause, hint) = match (unreachable_node, fault, &data.sending) {
            (Some(node), ..) if node == owner => (format!("; its owner {owner} is unreachable"), check_hint),
            (Some(_), ..) => (
                String::new(),
                format!("Bring {standby} back, or replace it: postroad workload set {name} --off {standby} --on NODE"),
            ),
            _ if data.is_doubted => (
                "; copies are paused until its owner is confirmed after the control plane restore".to_owned(),
                check_hint,
            ),
            _ if let Some(waits) = self.why_copies_wait(standby) => (format!("; {waits}"), check_hint),
            (_, Some(fault), _) => {
                let hint = if fault.kind == DataFault::PauseTooShort {
                    format!("Allow a longer pause: postroad workload set {name} --max-pause 2")
                } else {
                    format!("Fix the error, and copying resumes automatically. To check: postroad workload data {name}")
                };
                (format!("; {} reports: {}", fault.node, fault.reason), hint)
            }
            (_, _, Some(sending)) => (format!("; a copy is in progress, {}", sending.progress()), check_hint),
            _ => (String::new(), check_hint),
        };
        let interval = format::duration(Duration::from_secs(data.copy_every_seconds));
        Some((format!("it should be copied every {interval}, but {}{cause}", data.copy_summary()), hint))
    }

    /// Explains how to get a standby if the workload lists other nodes but none of them is a standby.
    #[doc(hidden)]
    #[must_use]
    pub fn way_to_standby(&self) -> Option<String> {
        let data = self.data.as_ref().filter(|data| data.standby.is_none() && data.next_standby.is_none())?;
        let name = &self.name;
        let others = || self.candidates.iter().filter(|candidate| candidate.node != data.owner);
        let another = format!("add another node: postroad workload set {name} --on NODE");
        let replaced = others().find(|candidate| data.replaced.iter().any(|replaced| replaced.node == candidate.node));
        Some(match (replaced, others().find(|candidate| candidate.is_drained)) {
            (Some(replaced), _) => format!(
                "If you no longer need the old data on {0}, delete it so that the node can receive copies: postroad \
                 workload data {name} --discard {0}; or {another}",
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn owner_whose_engine_is_down_gets_a_promotion_hint_only_if_there_is_a_copy() {
        for (engine_problem, copy, is_suggested) in [
            (json!("it does not start"), json!({}), true),
            (json!("it does not start"), json!(null), false),
            (json!(null), json!({}), false),
        ] {
            let owner = json!({ "node": "a", "obstacle": "it is not ready", "engine_problem": engine_problem });
            let data = json!({ "owner": "a", "standby": "b", "copy": copy });
            let status = json!({
                "name": "shop", "state": "down", "copies": [], "wanted": 1, "failover": "calm", "has_data": true,
                "candidates": [owner], "voters": [{ "relay": "c" }],
            });
            let status: WorkloadStatus = serde_json::from_value(status).unwrap();
            let reason = status.why_data(&serde_json::from_value(data).unwrap()).unwrap();
            assert_eq!(reason.contains("postroad workload promote shop"), is_suggested, "{reason}");
        }
    }
}
