//! The traits by which a capability sends requests to relays, and answers them there.
//!
//! A request travels as opaque bytes over the node's session with the relay.

use std::{future::Future, pin::Pin};

use postroad_cluster::id::NodeId;

/// The future of a relay's answer. An error says why no answer came.
pub(crate) type AnswerFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// Sends requests to relays.
pub(crate) trait RelayCaller: Send + Sync {
    /// Sends a request over this node's session with the relay.
    fn call(&self, relay: NodeId, request: Vec<u8>) -> AnswerFuture;

    /// The same in one call with the others of this moment. That suits only a request which seldom waits for the
    /// relay's disk, because the answers come back together.
    fn call_together(&self, relay: NodeId, request: Vec<u8>) -> AnswerFuture;
}

/// Answers requests of nodes, on a relay.
pub(crate) trait RelayAnswerer: Send + Sync {
    /// Answers a request. The session has proved that it comes from the node `from`.
    fn answer(&self, from: NodeId, request: &[u8]) -> AnswerFuture;
}
