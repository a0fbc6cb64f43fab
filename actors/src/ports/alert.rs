//! The port through which people are notified of problems.

use std::{collections::BTreeSet, fmt, future::Future, pin::Pin};

use postroad_cluster::{
    alert::message::{AlertMessage, DeliveryError, Integration},
    id::Name,
};

pub use crate::deprecated::in_ports_alert::*;

/// An alert message as it is sent, with what its readers need to know beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingAlert {
    /// Its number, which stays the same however often and by whomever it is sent.
    pub id: String,
    pub cluster: Name,
    /// The control node that sends it.
    pub node: Name,
    pub message: AlertMessage,
}

/// A running delivery. It is cancelled, by dropping it, when it takes too long.
pub type DeliveryFuture = Pin<Box<dyn Future<Output = Result<(), DeliveryError>> + Send>>;

/// Delivers alert messages as this host is configured to.
pub trait AlertSender: Send + Sync + fmt::Debug + 'static {
    /// The configured integrations.
    fn integrations(&self) -> BTreeSet<Integration>;

    /// Delivers an alert message. [`Integration::Heartbeat`] sends only a heartbeat.
    fn send(&self, integration: Integration, outgoing: OutgoingAlert) -> DeliveryFuture;

    /// Repeats all open alerts, or the latest ends, to a receiver that keeps the state of each, where one does.
    fn remind(&self, _outgoing: OutgoingAlert) -> Option<DeliveryFuture> {
        None
    }
}
