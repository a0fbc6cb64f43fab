//! What a node's own configuration says of it: where others reach it, and its failure domain. Where the cluster has
//! agreed on something else, the node proposes its configuration.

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
    /// `host:port` that participants reach.
    pub advertised: Option<String>,
    pub domain: FailureDomain,
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.advertised.as_deref().unwrap_or("no address"), self.domain)
    }
}

/// The configured description, and how far the cluster has taken it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configured {
    /// What is configured. The cluster keeps what is not.
    pub description: Description,
    /// A proposal is under way, or waits for its next try.
    pub proposing: bool,
    /// Tries that failed in a row.
    pub failures: u32,
    /// Why the cluster refused it. It is not proposed again before the node restarts, since each proposal is an entry
    /// of the log.
    pub refusal: Option<String>,
}

impl Configured {
    /// What is to be proposed to a cluster with this snapshot; nothing if it has all that is configured. Only relays
    /// and control nodes are dialled, so the address of others does not matter.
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

    /// The cluster has it now.
    pub(super) fn accepted(&mut self) {
        self.proposing = false;
        self.failures = 0;
    }

    /// The cluster has refused it.
    pub(super) fn refused(&mut self, reason: String) {
        self.proposing = false;
        self.refusal = Some(reason);
    }

    /// Schedules another try, because no control node has answered. After the last try it waits for the next snapshot,
    /// which proves that a control node answers again.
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
