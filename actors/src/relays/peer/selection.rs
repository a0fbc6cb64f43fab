//! Gives a pair the order of relays by which it selects its channels in a large pool.

use postroad_cluster::{
    id::NodeId,
    limits::{CHANNEL_WANTED_CHECK_INTERVAL, CHANNEL_WANTED_TIMEOUT, SMALL_POOL_MAX, SPARE_CHANNELS},
    relays::{
        peer::Event,
        ranking::{self, RankedRelay},
    },
};
use postroad_transport::node_socket::CircuitKey;

use crate::{addresses, ports::sleep, relays::RelaysContext};

/// The order that a pair was given last.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ranking {
    order: Vec<NodeId>,
    channels: usize,
}

impl Ranking {
    /// Ranks the relays again, and returns the event for the pair if the order has changed.
    pub(super) fn update(&mut self, context: &RelaysContext, peer: NodeId) -> Option<Event> {
        let next = self.next(context, peer).unwrap_or_default();
        (next != *self).then(|| {
            *self = next;
            Event::Ranked { order: self.order.clone(), channels: self.channels }
        })
    }

    /// The place of a relay in the order, from 1 on; 0 for all relays of a small pool.
    pub(super) fn place(&self, relay: NodeId) -> usize {
        self.order.iter().position(|known| *known == relay).map_or(0, |place| place + 1)
    }

    /// Whether a relay is so far down the order that it may lose its channel to the assigned ones and to better ones.
    pub(super) fn leaves_out(&self, relay: NodeId) -> bool {
        self.place(relay) > SPARE_CHANNELS
    }

    fn next(&self, context: &RelaysContext, peer: NodeId) -> Option<Self> {
        let accepted = context.node.snapshot().filter(|accepted| accepted.content.relays.len() > SMALL_POOL_MAX)?;
        let links = context.peer_links();
        let relays = accepted.content.relays.iter().map(|(relay, view)| RankedRelay {
            relay: *relay,
            distance: context.session(*relay).map(|session| session.distance),
            is_usable: context.exclusion_for_links(*relay, links.with(peer)).is_none(),
            domain: &view.domain,
            is_local: view.local,
        });
        let channels = links.spread(peer) + SPARE_CHANNELS;
        let order = ranking::rank([context.node.me, peer], &relays.collect::<Vec<_>>(), channels, &self.order);
        Some(Self { order, channels })
    }
}

impl RelaysContext {
    /// Tries the moves that have failed again at once (RP-17).
    pub fn retry_failed_moves(&self) {
        self.circuits.pairs.retry_failed(self.node.now());
        self.circuits.recheck();
    }

    /// Gives a circuit that this node has dialled a channel through a relay, so that an operator can move it there.
    /// Returns when the channel has proven itself, or after a timeout.
    pub async fn open_channel(&self, key: CircuitKey, relay: NodeId) {
        self.circuits.pairs.trust(key.peer, relay);
        self.request_channel(key, relay).await;
    }

    /// The same without ending the relay's probation.
    pub(crate) async fn request_channel(&self, key: CircuitKey, relay: NodeId) {
        if let Some(peer) = addresses::peer(&self.node.registry, key.peer) {
            let _ = peer.send(Event::ChannelWanted { relay, circuit: key.circuit });
        }
        let limit = self.node.now().saturating_add(CHANNEL_WANTED_TIMEOUT);
        let is_missing = || {
            let status = self.socket.status(key);
            status
                .is_ok_and(|status| !status.channels.iter().any(|channel| channel.relay == relay && channel.candidate))
        };
        while is_missing() && self.node.now() < limit {
            sleep(&*self.node.clock, CHANNEL_WANTED_CHECK_INTERVAL).await;
        }
    }
}
