//! Delivery queues for alert messages. Each integration has a separate queue, so a mail server outage does not delay
//! webhooks.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{behavior::Turn, codec::Since, collect::Collect, retry::backoff};
use serde::{Deserialize, Serialize};

use super::Effect;
use crate::{
    alert::{
        limits::{ATTEMPTS_MAX, PARTIAL_ATTEMPTS_MAX, RETRY_MAX, RETRY_MIN},
        message::{AlertMessage, DeliveryError, Integration},
    },
    id::Version,
};

/// The delivery state of each integration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deliveries(BTreeMap<Integration, Queue>);

/// The delivery state of one integration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// Messages that need no further attempt. The value is true if delivery was abandoned.
    done: BTreeMap<Version, bool>,
    /// The alert message that is being sent.
    sending: Option<Version>,
    /// Whether the queue is waiting for its retry timer.
    is_waiting: bool,
    /// Consecutive failed attempts for the oldest message.
    pub failures: u32,
    /// Why the last attempt failed, if it did.
    pub error: Option<String>,
    /// Messages that reached only some receivers. They do not block later messages.
    #[serde(default, with = "Since::<2>")]
    partial: BTreeMap<Version, Partial>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Partial {
    attempts: u32,
    is_waiting: bool,
}

impl Queue {
    fn is_due(&self, message: Version) -> bool {
        !self.done.contains_key(&message) && self.partial.get(&message).is_none_or(|partial| !partial.is_waiting)
    }

    /// Records a failure. Returns the number of attempts so far if the message will be retried.
    fn failed(&mut self, message: Version, error: DeliveryError) -> Option<u32> {
        self.error = Some(error.reason);
        if error.is_partial {
            self.failures = 0;
            let partial = self.partial.entry(message).or_default();
            *partial = Partial { attempts: partial.attempts + 1, is_waiting: true };
            if !error.is_final && partial.attempts < PARTIAL_ATTEMPTS_MAX {
                return Some(partial.attempts);
            }
        } else {
            self.failures += 1;
            if !error.is_final && self.failures < ATTEMPTS_MAX {
                self.is_waiting = true;
                return Some(self.failures);
            }
            self.failures = 0;
        }
        self.done.insert(message, !self.partial.contains_key(&message));
        None
    }
}

impl Deliveries {
    pub(super) fn new(integrations: &BTreeSet<Integration>) -> Self {
        let delivering = integrations.iter().filter(|integration| **integration != Integration::Heartbeat);
        Self(delivering.map(|integration| (*integration, Queue::default())).collect_map())
    }

    /// Returns `true` if there are no integrations that deliver alert messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each integration with its queue.
    pub fn queues(&self) -> impl Iterator<Item = (Integration, &Queue)> {
        self.0.iter().map(|(integration, queue)| (*integration, queue))
    }

    /// Sends the oldest pending message of each idle integration.
    pub(super) fn send(&mut self, outbox: &BTreeMap<Version, AlertMessage>, effects: &mut Vec<Effect>) {
        for (integration, queue) in &mut self.0 {
            if queue.sending.is_some() || queue.is_waiting {
                continue;
            }
            if let Some((id, message)) = outbox.iter().find(|(id, _)| queue.is_due(**id)) {
                queue.sending = Some(*id);
                effects.push(Effect::Deliver { integration: *integration, id: *id, message: message.clone() });
            }
        }
    }

    /// Records the result of an attempt.
    pub(super) fn delivered(
        &mut self,
        turn: &Turn,
        integration: Integration,
        message: Version,
        error: Option<DeliveryError>,
        effects: &mut Vec<Effect>,
    ) {
        // A result for a different message is stale: it predates this node losing and regaining leadership.
        let Some(queue) = self.0.get_mut(&integration).filter(|queue| queue.sending == Some(message)) else {
            return;
        };
        queue.sending = None;
        let Some(error) = error else {
            queue.done.insert(message, false);
            queue.failures = 0;
            queue.error = None;
            return;
        };
        if let Some(attempts) = queue.failed(message, error) {
            let after_ms = backoff(turn, attempts, RETRY_MIN, RETRY_MAX).as_millis() as u64;
            effects.push(Effect::RetryAfter { integration, after_ms });
        }
    }

    /// Clears the error of a receiver that caught up by other means, unless a message is still failing.
    pub(super) fn caught_up(&mut self, integration: Integration) {
        if let Some(queue) = self.0.get_mut(&integration).filter(|queue| queue.failures == 0) {
            queue.error = None;
        }
    }

    /// Allows the next attempt.
    pub(super) fn retry(&mut self, integration: Integration) {
        if let Some(queue) = self.0.get_mut(&integration) {
            queue.is_waiting = false;
            for partial in queue.partial.values_mut() {
                partial.is_waiting = false;
            }
        }
    }

    /// Returns the oldest message that every integration has finished with, and whether any of them abandoned it.
    pub(super) fn done(&self, outbox: &BTreeMap<Version, AlertMessage>) -> Option<(Version, bool)> {
        let result =
            |id: &Version| self.0.values().map(|queue| queue.done.get(id).copied()).collect::<Option<Vec<_>>>();
        outbox.keys().find_map(|id| Some((*id, result(id)?.contains(&true))))
    }

    /// Drops the state of messages that have left the outbox.
    pub(super) fn forget(&mut self, outbox: &BTreeMap<Version, AlertMessage>) {
        for queue in self.0.values_mut() {
            queue.done.retain(|id, _| outbox.contains_key(id));
            queue.partial.retain(|id, _| outbox.contains_key(id));
        }
    }
}
