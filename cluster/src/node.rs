//! The node's own behavior: it activates snapshots, renews the node's certificate, and keeps its description up to
//! date.

pub mod description;

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    retry,
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use self::description::{Configured, Description};
use crate::{
    id::NodeId,
    limits::{DIAL_RETRY_MAX, DIAL_RETRY_MIN},
    snapshot::ActiveSnapshot,
};

/// The node's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// This node.
    pub me: NodeId,
    /// The active snapshot.
    pub accepted: Option<Box<ActiveSnapshot>>,
    pub certificate: Certificate,
    /// Whether a renewal is in progress.
    pub renewing: bool,
    /// Consecutive failed renewals.
    pub failures: u32,
    /// The reason for the last failure.
    pub failure: Option<String>,
    /// The description from the node's configuration.
    pub configured: Configured,
}

/// A certificate's validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The start of the period.
    pub starts: WallTime,
    /// The end of the period.
    pub expires: WallTime,
}

impl Certificate {
    /// The renewal time, which is halfway through the validity period.
    #[must_use]
    pub const fn renew_at(&self) -> WallTime {
        self.starts.after(Duration::from_millis(self.expires.since(self.starts).as_millis() as u64 / 2))
    }
}

/// An input to the node behavior.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The node started with its stored state.
    Started,
    /// A newer snapshot whose signature, recipient, version and lease were checked.
    Snapshot {
        /// The verified snapshot.
        accepted: Box<ActiveSnapshot>,
    },
    /// A control node issued a certificate.
    Renewed {
        /// The new validity period.
        certificate: Certificate,
    },
    /// No control node issued a certificate.
    RenewFailed { reason: String },
    /// The renewal timer fired.
    RenewTimer,
    /// The cluster accepted the configured description.
    Described,
    /// The cluster rejected the description.
    DescribeRefused { reason: String },
    /// No control node responded to the proposal.
    DescribeFailed,
    /// The description may be proposed again.
    DescribeTimer,
}

/// An action for the node's actor to execute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Make this the active snapshot of the whole node.
    Snapshot {
        /// The snapshot to activate.
        accepted: Box<ActiveSnapshot>,
    },
    /// Keep the snapshot on disk for the next start.
    StoreSnapshot,
    /// Reload the trust anchors and revocations, which have changed.
    UpdateTrust,
    /// Apply the snapshot to the node's capabilities.
    Apply,
    /// Ask a control node for a certificate.
    Renew,
    /// Send [`Event::RenewTimer`] later.
    RenewAfter { after_ms: u64 },
    /// Propose the configured description to the cluster.
    Describe {
        /// The complete description.
        description: Description,
    },
    /// Send [`Event::DescribeTimer`] later.
    DescribeAfter { after_ms: u64 },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Snapshot { .. } => "snapshot",
            Self::Renewed { .. } => "renewed",
            Self::RenewFailed { .. } => "renew-failed",
            Self::RenewTimer => "renew-timer",
            Self::Described => "described",
            Self::DescribeRefused { .. } => "describe-refused",
            Self::DescribeFailed => "describe-failed",
            Self::DescribeTimer => "describe-timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Snapshot { .. } => DeliveryClass::Latest { key: 0 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Node {
    /// Creates the behavior from the node's stored state and configuration.
    #[must_use]
    pub fn new(
        me: NodeId,
        accepted: Option<Box<ActiveSnapshot>>,
        certificate: Certificate,
        description: Description,
    ) -> Self {
        let configured = Configured { description, ..Configured::default() };
        Self { me, accepted, certificate, renewing: false, failures: 0, failure: None, configured }
    }

    /// Switches from the previous snapshot to the active one; `before` is `None` for a node that had none.
    fn apply(&mut self, before: Option<&ActiveSnapshot>, effects: &mut Vec<Effect>) {
        let Some(after) = self.accepted.as_deref() else { return };
        let trust = |accepted: &ActiveSnapshot| {
            let content = &accepted.content;
            (content.authorities.clone(), content.revoked_nodes.clone(), content.issuers.clone())
        };
        if before.map(trust) != Some(trust(after)) {
            effects.push(Effect::UpdateTrust);
        }
        effects.push(Effect::Apply);
        self.configured.compare(self.me, &after.content, effects);
    }

    fn plan_renewal(&self, turn: Turn, effects: &mut Vec<Effect>) {
        let wait = self.certificate.renew_at().since(turn.wall);
        effects.push(Effect::RenewAfter { after_ms: wait.as_millis() as u64 });
    }
}

impl Behavior for Node {
    const NAME: &'static str = "node";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Started => {
                self.apply(None, effects);
                self.plan_renewal(turn, effects);
            }
            Event::Snapshot { accepted } => {
                if self.accepted.as_ref().is_some_and(|active| !active.yields_to(&accepted)) {
                    return;
                }
                effects.push(Effect::Snapshot { accepted: accepted.clone() });
                let before = self.accepted.replace(accepted);
                effects.push(Effect::StoreSnapshot);
                self.apply(before.as_deref(), effects);
            }
            Event::Renewed { certificate } => {
                self.certificate = certificate;
                self.renewing = false;
                self.failures = 0;
                self.failure = None;
                self.plan_renewal(turn, effects);
            }
            Event::RenewFailed { reason } => {
                self.renewing = false;
                self.failures = self.failures.saturating_add(1);
                self.failure = Some(reason);
                let wait = retry::backoff(&turn, self.failures, DIAL_RETRY_MIN, DIAL_RETRY_MAX);
                effects.push(Effect::RenewAfter { after_ms: wait.as_millis() as u64 });
            }
            Event::RenewTimer => {
                if turn.wall < self.certificate.renew_at() {
                    self.plan_renewal(turn, effects);
                } else if !self.renewing {
                    self.renewing = true;
                    effects.push(Effect::Renew);
                }
            }
            Event::Described => self.configured.accepted(),
            Event::DescribeRefused { reason } => self.configured.refused(reason),
            Event::DescribeFailed => self.configured.failed(turn, effects),
            Event::DescribeTimer => {
                self.configured.proposing = false;
                if let Some(accepted) = &self.accepted {
                    self.configured.compare(self.me, &accepted.content, effects);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
