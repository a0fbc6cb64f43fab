//! Detects that Patroni manages a database although `monitor.patroni_port` is unset, and tracks whether each node's
//! Patroni is running (DB-24).
//!
//! Patroni keeps a session on its node, and runs a query on it each time that it renews the leader lock. That session
//! reveals Patroni. It also stands in for the leader lock if the probe has not found Patroni's REST API.

use super::{
    DatabaseBalancer,
    choice::ChoiceInput,
    evidence::{LeaderLock, PatroniPresence, ProbeAnswer, ProbeResult},
};
use crate::balancer::limits::PATRONI_IDLE_MAX;

impl DatabaseBalancer {
    /// Records what a probe found out about the node's Patroni. `lock` is the response of the REST API, if it was
    /// queried. Call this before `outcome` replaces the node's previous response.
    pub(super) fn record_patroni(&mut self, node: &str, outcome: &ProbeResult, mut lock: Option<LeaderLock>) {
        if let Ok(answer) = outcome
            && !self.settings.leader_lock
        {
            self.record_presence(node, answer);
            if lock.is_none() && self.evidence.values().any(|evidence| evidence.patroni == PatroniPresence::Seen) {
                lock = Some(lock_from_session(answer.sessions.patroni_idle_ms));
            }
        }
        let Some(evidence) = self.evidence.get_mut(node) else { return };
        match lock {
            Some(lock) => evidence.lock.update(lock),
            None => evidence.lock.is_outdated |= self.settings.leader_lock && outcome.is_ok(),
        }
    }

    /// A Patroni that has died is remembered until its database server restarts, which is how an operator takes a
    /// server away from Patroni.
    fn record_presence(&mut self, node: &str, answer: &ProbeAnswer) {
        let Some(evidence) = self.evidence.get_mut(node) else { return };
        let is_same_server = evidence.answer.as_ref().is_some_and(|(_, before)| before.server == answer.server);
        let was_seen = is_same_server && evidence.patroni == PatroniPresence::Seen;
        let is_seen = was_seen || answer.sessions.patroni_idle_ms.is_some();
        evidence.patroni = if is_seen { PatroniPresence::Seen } else { PatroniPresence::Absent };
    }
}

/// A primary whose Patroni is running holds the lock, because Patroni demotes a primary that cannot renew it.
fn lock_from_session(idle_ms: Option<u64>) -> LeaderLock {
    let why = match idle_ms {
        Some(ms) if u128::from(ms) <= PATRONI_IDLE_MAX.as_millis() => return LeaderLock::Held,
        Some(_) => format!("its session has been idle for over {} s", PATRONI_IDLE_MAX.as_secs()),
        None => "it has no session on the database".to_owned(),
    };
    LeaderLock::Unknown { why: format!("{why}: start Patroni, or set [monitor] patroni_port if it is running") }
}

impl ChoiceInput<'_> {
    /// Checks that no Patroni is about to replace this writable node. Any node with Patroni counts as evidence, because
    /// this node's Patroni may have died before the balancer started.
    ///
    /// # Errors
    /// Returns a human-readable reason, worded to follow the node's name.
    pub(super) fn check_detected_patroni(&self, node: &str) -> Result<(), String> {
        let is_managed = self.nodes.iter().any(|(other, evidence)| {
            let is_ours =
                evidence.answer.as_ref().is_some_and(|(_, answer)| self.check_identity(other, answer).is_ok());
            is_ours && evidence.patroni == PatroniPresence::Seen
        });
        match self.nodes.get(node) {
            Some(evidence) if is_managed && evidence.patroni != PatroniPresence::Unknown => {
                evidence.lock.check(self.settings.unhealthy_after)
            }
            _ => Ok(()),
        }
    }
}
