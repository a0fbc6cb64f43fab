//! The actor that sends alert notifications. It runs on every control node, and is idle except on the leader.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    alert::{
        limits::DELIVERY_TIMEOUT,
        message::{AlertMessage, DeliveryError, Integration},
        notifier::{Effect, Event, Notifier},
    },
    id::Version,
};
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};

use super::{Alerts, late, status::HEARTBEAT_WITHHELD};
use crate::{agreement, ports::sleep};

type Me = Handle<Notifier>;

/// Executes the notifier's effects.
pub(crate) struct NotifierHandler {
    alerts: Arc<Alerts>,
    consensus: Consensus,
}

impl NotifierHandler {
    pub(crate) const fn new(alerts: Arc<Alerts>, consensus: Consensus) -> Self {
        Self { alerts, consensus }
    }

    fn deliver(&self, integration: Integration, id: Version, message: AlertMessage, me: &Me) {
        let sending = self.alerts.sender.send(integration, self.alerts.outgoing(&id.0.to_string(), message));
        let delivered = move |error: Option<DeliveryError>| {
            match &error {
                None => tracing::info!(%integration, notification = id.0, "alert delivered"),
                Some(error) => {
                    tracing::warn!(%integration, notification = id.0, reason = %error.reason, "cannot deliver an alert");
                }
            }
            Event::Delivered { integration, message: id, error }
        };
        let expired = Event::Delivered { integration, message: id, error: Some(late()) };
        me.spawn_for_event(DELIVERY_TIMEOUT, expired, async move { delivered(sending.await.err()) });
    }

    /// A failed reminder is not retried, because the next reminder replaces it.
    fn remind(&self, message: AlertMessage, me: &Me) {
        let Some(sending) = self.alerts.sender.remind(self.alerts.outgoing("reminder", message)) else { return };
        let limit = sleep(&*self.alerts.node.clock, DELIVERY_TIMEOUT);
        let notifier = me.clone();
        me.spawn(async move {
            tokio::select! {
                biased;
                sent = sending => match sent {
                    Ok(()) => {
                        let _ = notifier.send(Event::Reminded);
                    }
                    Err(error) => tracing::debug!(reason = %error.reason, "cannot resend the open alerts"),
                },
                () = limit => {}
            }
        });
    }

    /// Sends a heartbeat, after confirming that a quorum still follows this node.
    fn send_heartbeat(&self, me: &Me) {
        let message = AlertMessage::test(self.alerts.node.wall());
        let sending = self.alerts.sender.send(Integration::Heartbeat, self.alerts.outgoing("heartbeat", message));
        let consensus = self.consensus.clone();
        let expired = Event::HeartbeatDone { error: Some(late().reason), is_refused: false };
        me.spawn_for_event(DELIVERY_TIMEOUT, expired, async move {
            let error = match consensus.read_index().await {
                Ok(_) => sending.await.err(),
                Err(error) => Some(DeliveryError::temporary(format!("{HEARTBEAT_WITHHELD}: {error}"))),
            };
            let is_refused = error.as_ref().is_some_and(|error| error.is_final);
            Event::HeartbeatDone { error: error.map(|error| error.reason), is_refused }
        });
    }
}

impl EffectHandler<Notifier> for NotifierHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Propose { action } => {
                agreement::propose(&self.alerts.node, &self.consensus, me, action, Event::ProposalDone);
            }
            Effect::Deliver { integration, id, message } => self.deliver(integration, id, message, me),
            Effect::RetryAfter { integration, after_ms } => {
                me.set_timer_after(
                    Duration::from_millis(after_ms),
                    integration as u64,
                    Event::RetryTimer { integration },
                );
            }
            Effect::Remind { message } => self.remind(message, me),
            Effect::SendHeartbeat => self.send_heartbeat(me),
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        me.spawn(agreement::follow(
            self.consensus.clone(),
            me.clone(),
            |term| Event::LeadershipChanged { term },
            |state| Event::StateChanged { agreed: Box::new(state.alerts.clone()) },
        ));
        None
    }
}
