//! A node's configured description: its advertised address and its failure domain. If the cluster state differs from
//! the configuration, the node proposes an update.

use core::fmt;

use postroad_core::{behavior::Turn, retry};
use serde::{Deserialize, Serialize};

use super::Effect;
use crate::{
    failure_domain::FailureDomain,
    id::{NodeId, Role},
    limits::{DESCRIPTION_TRIES_MAX, DIAL_RETRY_MAX, DIAL_RETRY_MIN},
    snapshot::NodeSnapshot,
};

/// A node's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The `host:port` at which other nodes reach it.
    pub advertised: Option<String>,
    pub domain: FailureDomain,
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.advertised.as_deref().unwrap_or("no address"), self.domain)
    }
}

/// The configured description and the state of its proposal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configured {
    /// The configured values. Unset values keep what the cluster already has.
    pub description: Description,
    /// Whether a proposal is in flight or waiting to be retried.
    pub proposing: bool,
    /// Consecutive failed attempts.
    pub failures: u32,
    /// Why the cluster rejected the description. It is not proposed again until the node restarts, because each
    /// proposal adds a log entry.
    pub refusal: Option<String>,
}

impl Configured {
    /// Returns the description to propose, or `None` if the snapshot already matches the configuration. Only relays and
    /// control nodes are dialed, so the address of other nodes is ignored.
    fn difference(&self, me: NodeId, agreed: &NodeSnapshot) -> Option<Description> {
        let address = agreed.relays.get(&me).map(|relay| relay.address.clone());
        let wanted = Description {
            advertised: self.description.advertised.clone().or_else(|| address.clone()),
            domain: self.description.domain.clone().or(&agreed.me.domain),
        };
        let moved = agreed.me.roles.contains(&Role::Relay) && wanted.advertised != address;
        (moved || wanted.domain != agreed.me.domain).then_some(wanted)
    }

    /// Compares with a snapshot that has just become active.
    pub(super) fn compare(&mut self, me: NodeId, agreed: &NodeSnapshot, effects: &mut Vec<Effect>) {
        if self.proposing || self.refusal.is_some() {
            return;
        }
        if let Some(description) = self.difference(me, agreed) {
            self.proposing = true;
            effects.push(Effect::Describe { description });
        }
    }

    /// Records that the cluster accepted the description.
    pub(super) fn accepted(&mut self) {
        self.proposing = false;
        self.failures = 0;
    }

    /// Records that the cluster rejected the description.
    pub(super) fn refused(&mut self, reason: String) {
        self.proposing = false;
        self.refusal = Some(reason);
    }

    /// Schedules a retry because no control node responded. After the last attempt, the node waits for the next
    /// snapshot, which shows that a control node is reachable again.
    pub(super) fn failed(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        self.failures += 1;
        if self.failures >= DESCRIPTION_TRIES_MAX {
            self.proposing = false;
            self.failures = 0;
            return;
        }
        let wait = retry::backoff(&turn, self.failures, DIAL_RETRY_MIN, DIAL_RETRY_MAX);
        effects.push(Effect::DescribeAfter { after_ms: wait.as_millis() as u64 });
    }
}
