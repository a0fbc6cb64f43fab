//! Queues a relay's channel notices and pings to nodes, with one queue per session.
//!
//! The end of one node's session may affect thousands of channels. The other nodes must hear about each closed channel
//! before it is offered again.

use postroad_cluster::{
    limits::{CALL_TIMEOUT, NOTICES_AT_ONCE},
    relays::{
        service::{Event, Relay},
        wire::session::{NodeResponse, RelayRequest, RelayResponse},
    },
};
use postroad_core::context::{TraceContext, in_context};
use postroad_runtime::handle::Handle;
use postroad_transport::connection::Connection;
use tokio::{sync::mpsc, task::JoinSet};

/// A queued message to a node.
pub(super) struct Notice {
    pub(super) request: RelayRequest,
    /// The relay service's request ID, if it is waiting for the response.
    pub(super) ask: Option<u64>,
    /// The trace that the notice belongs to.
    pub(super) context: TraceContext,
    /// The relay service.
    pub(super) relay: Handle<Relay, NodeResponse>,
}

impl Notice {
    async fn send(self, session: Connection, number: u64) {
        let result = session.call::<RelayRequest, RelayResponse>(&self.request, CALL_TIMEOUT).await;
        let event = match (self.ask, result) {
            (Some(ask), response) => Event::Answered { ask, response: response.map_err(|error| error.to_string()) },
            (None, Ok(_)) => Event::Activity { connection: number },
            // If the node does not respond, pings end its session, and the node then discards all of the session's
            // state.
            (None, Err(_)) => return,
        };
        let _ = self.relay.send(event);
    }
}

/// Sends one session's notices in order, with limited concurrency, for as long as the future is polled.
pub(super) async fn send_all(session: &Connection, number: u64, mut notices: mpsc::Receiver<Notice>) {
    let mut sending = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = sending.join_next() => {}
            Some(notice) = notices.recv(), if sending.len() < NOTICES_AT_ONCE => {
                let context = notice.context.clone();
                sending.spawn(in_context(context, notice.send(session.clone(), number)));
            }
            // The relay service has ended, which closes the session.
            else => std::future::pending().await,
        }
    }
}
