//! The port for sending alert notifications.

use std::{collections::BTreeSet, fmt, future::Future, pin::Pin};

use postroad_cluster::{
    alert::message::{AlertMessage, DeliveryError, Integration},
    id::Name,
};

pub use crate::deprecated::in_ports_alert::*;

/// An alert message with the context that its recipients need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingAlert {
    /// The message's ID, which stays the same across retries and senders.
    pub id: String,
    pub cluster: Name,
    /// The control node that sends it.
    pub node: Name,
    pub message: AlertMessage,
}

/// A delivery in progress. On timeout, it is canceled by being dropped.
pub type DeliveryFuture = Pin<Box<dyn Future<Output = Result<(), DeliveryError>> + Send>>;

/// Delivers alert messages through the integrations configured on this host.
pub trait AlertSender: Send + Sync + fmt::Debug + 'static {
    /// The configured integrations.
    fn integrations(&self) -> BTreeSet<Integration>;

    /// Delivers an alert message. [`Integration::Heartbeat`] sends only a heartbeat.
    fn send(&self, integration: Integration, outgoing: OutgoingAlert) -> DeliveryFuture;

    /// Resends all open or recently resolved alerts. Returns `None` unless a receiver tracks the state of each alert.
    fn remind(&self, _outgoing: OutgoingAlert) -> Option<DeliveryFuture> {
        None
    }
}
