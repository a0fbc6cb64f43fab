//! The leader's alerting logic: which problems trigger a notification, when, and through which integration.
//!
//! A problem opens an alert once it has been present for long enough in total, and is resolved once it has been absent
//! for longer. A flapping problem therefore causes one alert and one resolution. Each message is committed first and
//! then sent with its log index, so a new leader can resend pending messages and a receiver can drop duplicates.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

pub use self::grouping::Causes;
use self::{delivery::Deliveries, grouping::Grouping, observation::Observations};
use super::{
    AlertAction,
    limits::{END_REPEATED, HEARTBEAT_INTERVAL, OPEN_MAX, REMINDER_INTERVAL},
    message::{AlertItem, AlertKind, AlertMessage, DeliveryError, Integration, Problem, Severity},
    record::AlertRecords,
    rules,
};
use crate::id::{NodeId, Version};

pub mod delivery;
mod grouping;
mod observation;

/// The thresholds for opening and resolving alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The minimum severity that triggers a notification.
    pub severity: Severity,
    /// How long a problem must be present in total before it opens an alert.
    pub begins_after: Duration,
    /// How long a problem must be absent before its alert is resolved.
    pub ends_after: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self { severity: Severity::AtRisk, begins_after: Duration::from_secs(30), ends_after: Duration::from_mins(5) }
    }
}

/// The state of the alerts on a control node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Notifier {
    /// This node.
    pub me: NodeId,
    /// The alert thresholds.
    pub policy: Policy,
    /// The integrations configured on this node.
    pub integrations: BTreeSet<Integration>,
    /// The Raft term in which this node is the leader.
    pub term: Option<u64>,
    /// The replicated alert records.
    pub agreed: AlertRecords,
    /// Recently observed problems.
    pub observations: Observations,
    /// The delivery state of each integration.
    pub deliveries: Deliveries,
    /// When a message about new problems was last proposed.
    pub begun_at: Option<MonotonicTime>,
    /// Whether a proposal is in flight.
    pub is_proposing: bool,
    /// When the open alerts were last resent.
    pub reminded_at: Option<MonotonicTime>,
    /// When the last heartbeat was sent.
    pub heartbeat_at: Option<MonotonicTime>,
    /// The error from the last heartbeat, if it failed.
    pub heartbeat_error: Option<String>,
    #[serde(default, with = "Since::<2>")]
    pub grouping: Grouping,
    /// Recently resolved alerts and their times, oldest first. Every control node tracks them because it may become the
    /// leader.
    #[serde(default, with = "Since::<2>")]
    pub ended: Vec<(MonotonicTime, Problem)>,
}

/// An input to the notifier.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// This node gained or lost leadership.
    LeadershipChanged { term: Option<u64> },
    /// The replicated records changed.
    StateChanged { agreed: Box<AlertRecords> },
    /// The fleet's current problems, sent every few seconds.
    Observed {
        problems: Vec<Problem>,
        #[serde(default, with = "Since::<2>")]
        causes: Causes,
    },
    /// A delivery attempt finished.
    Delivered {
        integration: Integration,
        /// The alert message.
        #[serde(rename = "notification")]
        message: Version,
        /// Why it failed, if it did.
        error: Option<DeliveryError>,
    },
    /// The retry delay has elapsed.
    RetryTimer { integration: Integration },
    /// A heartbeat was sent.
    HeartbeatDone {
        /// The error, if it failed.
        error: Option<String>,
        /// Whether the receiver itself rejected it.
        #[serde(default, with = "Since::<2>")]
        is_refused: bool,
    },
    /// A proposal completed or failed.
    ProposalDone,
    /// A reminder has reached every receiver of the webhook.
    Reminded,
}

/// An action for the actor to execute.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Propose a change to the records.
    Propose { action: AlertAction },
    /// Send an alert message and report the result.
    Deliver {
        integration: Integration,
        /// The message's ID.
        id: Version,
        #[serde(rename = "notification")]
        message: AlertMessage,
    },
    /// Send [`Event::RetryTimer`] later.
    RetryAfter { integration: Integration, after_ms: u64 },
    /// Resend the open or recently resolved alerts to receivers that track the state of each alert.
    Remind {
        #[serde(rename = "notification")]
        message: AlertMessage,
    },
    /// Send a heartbeat if a quorum still follows this node.
    SendHeartbeat,
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Observed { .. } => "observed",
            Self::Delivered { .. } => "delivered",
            Self::RetryTimer { .. } => "retry-timer",
            Self::HeartbeatDone { .. } => "heartbeat-done",
            Self::ProposalDone => "proposal-done",
            Self::Reminded => "reminded",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: 1 },
            Self::Observed { .. } => DeliveryClass::Latest { key: 2 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Notifier {
    /// Creates the notifier for a node with these integrations.
    #[must_use]
    pub fn new(me: NodeId, policy: Policy, integrations: BTreeSet<Integration>) -> Self {
        Self {
            me,
            policy,
            term: None,
            agreed: AlertRecords::default(),
            observations: Observations::default(),
            deliveries: Deliveries::new(&integrations),
            integrations,
            begun_at: None,
            is_proposing: false,
            reminded_at: None,
            heartbeat_at: None,
            heartbeat_error: None,
            grouping: Grouping::default(),
            ended: Vec::new(),
        }
    }

    /// Whether the problem of an open alert is gone. The alert stays open for a while, in case the problem returns.
    #[doc(hidden)]
    #[must_use]
    pub fn is_clearing(&self, alert: &Problem) -> bool {
        let key = alert.key();
        self.observations.is_absent(&key) || self.grouping.is_superseded(&key)
    }

    fn lead(&mut self, term: Option<u64>, effects: &mut Vec<Effect>) {
        if self.term == term {
            return;
        }
        let agreed = core::mem::take(&mut self.agreed);
        let ended = core::mem::take(&mut self.ended);
        *self =
            Self { term, agreed, ended, ..Self::new(self.me, self.policy, core::mem::take(&mut self.integrations)) };
        self.send(effects);
    }

    fn follow(&mut self, now: MonotonicTime, agreed: AlertRecords) {
        let is_in = |records: &AlertRecords, problem: &Problem| {
            records.open.get(&problem.key()).is_some_and(|open| open.problem.severity == problem.severity)
        };
        let before = core::mem::replace(&mut self.agreed, agreed);
        // An alert message lists only the most severe problems, so a reminder with the full list follows immediately.
        if !before.open.keys().eq(self.agreed.open.keys()) {
            self.reminded_at = None;
        }
        self.ended.extend(before.open.into_values().map(|open| (now, open.problem)));
        self.ended.retain(|(_, problem)| !is_in(&self.agreed, problem));
        let surplus = self.ended.len().saturating_sub(OPEN_MAX);
        self.ended.drain(..surplus);
        self.deliveries.forget(&self.agreed.outbox);
    }

    /// Sends pending messages.
    fn send(&mut self, effects: &mut Vec<Effect>) {
        if self.term.is_some() {
            self.deliveries.send(&self.agreed.outbox, effects);
        }
    }

    fn observe(&mut self, turn: &Turn, problems: Vec<Problem>, causes: &Causes, effects: &mut Vec<Effect>) {
        if self.term.is_none() {
            return;
        }
        self.send_heartbeat(turn.now, effects);
        // A node without a delivery integration leaves notifications to the next leader.
        if self.deliveries.is_empty() {
            return;
        }
        let problems = self.grouping.group(turn.now, problems, causes, &self.agreed.open, self.policy.begins_after);
        self.observations.add(turn, problems, &self.policy);
        self.propose(turn.now, effects);
        self.remind(turn, effects);
    }

    fn remind(&mut self, turn: &Turn, effects: &mut Vec<Effect>) {
        if self.reminded_at.is_some_and(|at| turn.now.duration_since(at) < REMINDER_INTERVAL) {
            return;
        }
        self.ended.retain(|(at, _)| turn.now.duration_since(*at) < END_REPEATED);
        let item = |problem: &Problem| AlertItem { problem: problem.clone(), was: None };
        let open: Vec<AlertItem> = self.agreed.open.values().map(|open| item(&open.problem)).collect();
        let ended: Vec<AlertItem> = self.ended.iter().map(|(_, problem)| item(problem)).collect();
        for (kind, items) in [(AlertKind::Begin, open), (AlertKind::End, ended)] {
            if !items.is_empty() {
                self.reminded_at = Some(turn.now);
                let message = AlertMessage { kind, at: turn.wall, count: items.len() as u32, items, lost: 0 };
                effects.push(Effect::Remind { message });
            }
        }
    }

    fn send_heartbeat(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let is_due = self.heartbeat_at.is_none_or(|at| now.duration_since(at) >= HEARTBEAT_INTERVAL);
        if self.integrations.contains(&Integration::Heartbeat) && is_due {
            self.heartbeat_at = Some(now);
            effects.push(Effect::SendHeartbeat);
        }
    }

    /// Proposes one action at a time, in this order: completed deliveries, new problems, resolved problems.
    fn propose(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if self.is_proposing {
            return;
        }
        let delivered = self.deliveries.done(&self.agreed.outbox);
        let delivered = delivered.map(|(message, is_lost)| AlertAction::DeliveryDone { message, by: self.me, is_lost });
        let Some(action) = delivered.or_else(|| self.begin(now)).or_else(|| self.end(now)) else { return };
        if matches!(action, AlertAction::Begin { .. }) {
            self.begun_at = Some(now);
        }
        self.is_proposing = true;
        effects.push(Effect::Propose { action });
    }

    /// The action that opens alerts for new or worse problems. Once one has lasted for `begins_after`, those that have
    /// lasted for half of that are included. The next such action waits for `begins_after` again, so that a spreading
    /// fault does not send a message every few seconds.
    fn begin(&self, now: MonotonicTime) -> Option<AlertAction> {
        let after = self.policy.begins_after;
        if self.begun_at.is_some_and(|at| now.duration_since(at) < after) {
            return None;
        }
        let problems = if self.new_problems(after).is_empty() { Vec::new() } else { self.new_problems(after / 2) };
        (!problems.is_empty()).then_some(AlertAction::Begin { problems })
    }

    /// Problems that have lasted for `after` and would open an alert.
    fn new_problems(&self, after: Duration) -> Vec<Problem> {
        let items = rules::open(&mut self.agreed.open.clone(), Version::default(), self.alertable_problems(after));
        items.into_iter().map(|item| item.problem).collect()
    }

    /// Problems that have lasted for `after` and meet the severity threshold, most severe first.
    fn alertable_problems(&self, after: Duration) -> Vec<Problem> {
        let mut found = self.observations.persistent_problems(after);
        found.retain(|problem| problem.severity >= self.policy.severity);
        found
    }

    /// Counts the problems that get no alert because too many alerts are open. The key is the sole reporter, if any.
    #[must_use]
    pub fn omitted(&self) -> BTreeMap<Option<String>, usize> {
        let mut open = self.agreed.open.clone();
        let found = self.alertable_problems(self.policy.begins_after);
        rules::open(&mut open, Version::default(), found.clone());
        let mut omitted = BTreeMap::new();
        for problem in found.iter().filter(|problem| !open.contains_key(&problem.key())) {
            *omitted.entry(problem.reporter().map(str::to_owned)).or_default() += 1;
        }
        omitted
    }

    /// The action that closes the alerts whose problems are gone. A new leader must first observe for `ends_after`.
    fn end(&self, now: MonotonicTime) -> Option<AlertAction> {
        if !self.observations.has_observed_for(now, self.policy.ends_after) {
            return None;
        }
        let keys: Vec<String> = self.agreed.open.keys().filter(|key| !self.observations.has(key)).cloned().collect();
        (!keys.is_empty()).then_some(AlertAction::End { keys })
    }
}

impl Behavior for Notifier {
    const NAME: &'static str = "notifier";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged { term } => self.lead(term, effects),
            Event::StateChanged { agreed } => {
                self.follow(turn.now, *agreed);
                self.send(effects);
            }
            Event::Observed { problems, causes } => self.observe(&turn, problems, &causes, effects),
            Event::Delivered { integration, message, error } => {
                self.deliveries.delivered(&turn, integration, message, error, effects);
                self.send(effects);
                if self.term.is_some() {
                    self.propose(turn.now, effects);
                }
            }
            Event::RetryTimer { integration } => {
                self.deliveries.retry(integration);
                self.send(effects);
            }
            Event::HeartbeatDone { error, is_refused } => {
                if error.is_some() && !is_refused && self.heartbeat_error.is_none() {
                    // The first failed heartbeat is retried immediately, because one lost request must not look like a
                    // fleet outage. Further retries would hit the receiver's rate limit.
                    self.heartbeat_at = None;
                }
                self.heartbeat_error = error;
            }
            Event::ProposalDone => self.is_proposing = false,
            Event::Reminded => self.deliveries.caught_up(Integration::Webhook),
        }
    }
}

#[cfg(test)]
mod tests;
