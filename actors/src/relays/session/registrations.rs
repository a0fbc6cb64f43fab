//! Sends a session's registrations with limited concurrency.
//!
//! A node may serve thousands of links. Sending them all at once would exceed the connection's request limit, and the
//! session's own pings would fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    id::LinkId,
    limits::{CALL_TIMEOUT, REGISTRATIONS_AT_ONCE, TUNNEL_TIMEOUT},
    refusal::{Refusal, code},
    relays::{
        session::Event,
        wire::session::{NodeRequest, NodeResponse},
    },
};
use postroad_runtime::locks::lock;

use super::Me;
use crate::relays::{RelaysContext, grants};

#[derive(Default)]
pub(super) struct Registrations(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// The newest unsent request for each link, with its connection ID.
    waiting: BTreeMap<LinkId, (u64, NodeRequest)>,
    /// The links with an unregistration in flight, each with its connection ID. Every request uses its own stream, so a
    /// registration could overtake the unregistration, and the relay would then drop an endpoint that it had confirmed.
    unregistering: BTreeSet<(u64, LinkId)>,
    senders: usize,
}

impl Queue {
    /// Returns the next request. If there is none, the calling sender exits. A request that is blocked by an
    /// unregistration is left to the sender of that unregistration.
    fn take(&mut self) -> Option<(u64, NodeRequest)> {
        let ready = self.waiting.iter().find(|(link, (number, _))| !self.unregistering.contains(&(*number, **link)));
        let Some((&link, _)) = ready else {
            self.senders -= 1;
            return None;
        };
        let (number, request) = self.waiting.remove(&link)?;
        if matches!(request, NodeRequest::Unregister { .. }) {
            self.unregistering.insert((number, link));
        }
        Some((number, request))
    }

    /// Records that a request completed or was abandoned.
    fn finish(&mut self, number: u64, request: &NodeRequest) {
        if let NodeRequest::Unregister { link, .. } = request {
            self.unregistering.remove(&(number, *link));
        }
    }
}

impl Registrations {
    /// Queues a request to register or unregister a link's endpoint. The session receives a registration's result as an
    /// event.
    pub(super) fn send(&self, context: &Arc<RelaysContext>, number: u64, link: LinkId, request: NodeRequest, me: &Me) {
        let mut queue = lock(&self.0);
        queue.waiting.insert(link, (number, request));
        if queue.senders < REGISTRATIONS_AT_ONCE {
            queue.senders += 1;
            drop(queue);
            me.spawn_in_trace(send_all(Arc::clone(context), Arc::clone(&self.0), me.clone()));
        }
    }
}

async fn send_all(context: Arc<RelaysContext>, queue: Arc<Mutex<Queue>>, me: Me) {
    let next = || lock(&queue).take();
    while let Some((number, mut request)) = next() {
        let Some(connection) = context.node.connections.get(number) else {
            // The next session registers everything again.
            lock(&queue).finish(number, &request);
            continue;
        };
        // A grant may wait at the relay for its policy (RP-32).
        let response = grants::present(&context, &connection, &mut request, TUNNEL_TIMEOUT + CALL_TIMEOUT).await;
        lock(&queue).finish(number, &request);
        // Losing an unregistration is harmless, because the relay also drops the registration when the session ends.
        let NodeRequest::Register { link, generation, .. } = request else { continue };
        let refusal = match response {
            Ok(NodeResponse::Refused(refusal)) => Some(refusal),
            Ok(_) => None,
            Err(error) => Some(Refusal::new(code::TIMED_OUT, error.to_string(), "It is retried automatically")),
        };
        let _ = me.send(Event::Registered { connection: number, link, generation, refusal });
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{
        id::{Generation, NodeId},
        relays::grant::SignedGrant,
    };

    use super::*;

    fn register(link: u64) -> NodeRequest {
        let grant =
            SignedGrant { grant: vec![], signer: NodeId(1), key: [0; 32], signature: vec![], key_signature: vec![] };
        NodeRequest::Register { link: LinkId(link), generation: Generation(1), grant }
    }

    fn unregister(link: u64) -> NodeRequest {
        NodeRequest::Unregister { link: LinkId(link), generation: Generation(1) }
    }

    #[test]
    fn registration_waits_only_for_an_unregistration_of_the_same_link_and_connection() {
        let mut queue = Queue { senders: 4, ..Queue::default() };
        queue.waiting.insert(LinkId(1), (7, unregister(1)));
        assert_eq!(queue.take(), Some((7, unregister(1))));

        queue.waiting.insert(LinkId(1), (7, register(1)));
        queue.waiting.insert(LinkId(2), (7, unregister(2)));
        assert_eq!(queue.take(), Some((7, unregister(2))));
        assert_eq!((queue.take(), queue.senders), (None, 3));

        queue.waiting.insert(LinkId(2), (8, register(2)));
        assert_eq!(queue.take(), Some((8, register(2))));

        queue.finish(7, &unregister(1));
        assert_eq!(queue.take(), Some((7, register(1))));
    }
}
