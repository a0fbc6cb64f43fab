//! The traits that a capability uses to send requests to relays and to handle them there.
//!
//! A request is sent as opaque bytes over the node's session with the relay.

use std::{future::Future, pin::Pin};

use postroad_cluster::id::NodeId;

/// A relay's response, or the reason why none arrived.
pub(crate) type ResponseFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// Sends requests to relays.
pub(crate) trait RelayCaller: Send + Sync {
    /// Sends a request over this node's session with the relay.
    fn call(&self, relay: NodeId, request: Vec<u8>) -> ResponseFuture;

    /// Like `call`, but batched with other concurrent requests. Use this only for requests that rarely wait for the
    /// relay's disk, because the responses are returned together.
    fn call_batched(&self, relay: NodeId, request: Vec<u8>) -> ResponseFuture;
}

/// Handles requests from nodes, on a relay.
pub(crate) trait RelayResponder: Send + Sync {
    /// Handles a request. The session has authenticated the sender as `from`.
    fn answer(&self, from: NodeId, request: &[u8]) -> ResponseFuture;
}
