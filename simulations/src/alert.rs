//! A simulated alert receiver, which collects messages in a list unless it is down.

use std::{
    collections::BTreeSet,
    future::ready,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use postroad_actors::ports::alert::{AlertSender, DeliveryFuture, OutgoingAlert};
use postroad_cluster::alert::message::{DeliveryError, Integration};

/// An alert receiver outside the simulated cluster.
#[derive(Clone, Debug, Default)]
pub struct SimReceiver {
    messages: Arc<Mutex<Vec<OutgoingAlert>>>,
    is_down: Arc<AtomicBool>,
}

impl SimReceiver {
    /// Returns the received messages, oldest first.
    #[must_use]
    pub fn messages(&self) -> Vec<OutgoingAlert> {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets whether deliveries fail.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }
}

impl AlertSender for SimReceiver {
    fn integrations(&self) -> BTreeSet<Integration> {
        [Integration::Webhook].into()
    }

    fn send(&self, _integration: Integration, outgoing: OutgoingAlert) -> DeliveryFuture {
        if self.is_down.load(Ordering::Relaxed) {
            return Box::pin(ready(Err(DeliveryError::temporary("the receiver is down"))));
        }
        self.messages.lock().unwrap_or_else(PoisonError::into_inner).push(outgoing);
        Box::pin(ready(Ok(())))
    }
}
