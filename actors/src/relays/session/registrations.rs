//! The registrations of a session, a few at a time. A node may serve thousands of links, and all at once would be more
//! requests than a connection takes, so that the session's own pings would fail.

use std::{
    collections::BTreeMap,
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
    senders: usize,
}

impl Queue {
    /// The next request; without one, the sender that asks ends.
    fn take(&mut self) -> Option<(u64, NodeRequest)> {
        let next = self.waiting.pop_first().map(|(_, next)| next);
        self.senders -= usize::from(next.is_none());
        next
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
        // The next session registers everything again.
        let Some(connection) = context.node.connections.get(number) else { continue };
        // A grant may wait at the relay for its policy (RP-32).
        let answer = grants::present(&context, &connection, &mut request, TUNNEL_TIMEOUT + CALL_TIMEOUT).await;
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
