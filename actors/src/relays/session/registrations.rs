//! The registrations of a session, a few at a time. A node may serve thousands of links, and all at once would be more
//! requests than a connection takes, so that the session's own pings would fail.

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
    /// The newest request of each link that was not sent yet, with the number of its connection.
    waiting: BTreeMap<LinkId, (u64, NodeRequest)>,
    /// The links whose unregistration is under way, each with the number of its connection. Each request has a stream
    /// of its own, so a registration could overtake it, and the relay would then forget an endpoint that it has confirmed.
    unregistering: BTreeSet<(u64, LinkId)>,
    senders: usize,
}

impl Queue {
    /// The next request; without one, the sender that asks ends. A request that waits for an unregistration is left to
    /// the sender of that one.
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

    /// Notes that a request was answered or given up.
    fn finish(&mut self, number: u64, request: &NodeRequest) {
        if let NodeRequest::Unregister { link, .. } = request {
            self.unregistering.remove(&(number, *link));
        }
    }
}

impl Registrations {
    /// Has a link's endpoint registered or unregistered. The session gets the answer to a registration as an event.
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
        let answer = grants::present(&context, &connection, &mut request, TUNNEL_TIMEOUT + CALL_TIMEOUT).await;
        lock(&queue).finish(number, &request);
        // Losing the end of a registration does no harm: the relay also forgets it with the session.
        let NodeRequest::Register { link, generation, .. } = request else { continue };
        let refusal = match answer {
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
    fn a_registration_waits_only_for_the_unregistration_of_its_link_on_its_connection() {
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
