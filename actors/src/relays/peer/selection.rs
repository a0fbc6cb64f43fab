//! Supplies a pair with the relay ranking that it uses to select channels in a large pool.

use postroad_cluster::{
    id::NodeId,
    limits::{CHANNEL_WANTED_CHECK_INTERVAL, CHANNEL_WANTED_TIMEOUT, SMALL_POOL_MAX, SPARE_CHANNELS},
    relays::{
        peer::Event,
        ranking::{self, RankedRelay},
    },
};
use postroad_runtime::handle::AskError;
use postroad_transport::node_socket::CircuitKey;

use crate::{addresses, ports::sleep, relays::RelaysContext};

/// The ranking that was last sent to a pair.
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

    /// Returns a relay's position in the ranking, starting at 1, or 0 for every relay in a small pool.
    pub(super) fn rank_of(&self, relay: NodeId) -> usize {
        self.order.iter().position(|known| *known == relay).map_or(0, |index| index + 1)
    }

    /// Whether a relay ranks so low that it may lose its channel to assigned or better relays.
    pub(super) fn excludes(&self, relay: NodeId) -> bool {
        self.rank_of(relay) > SPARE_CHANNELS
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
    /// Retries all failed moves immediately (RP-17).
    pub fn retry_failed_moves(&self) {
        self.circuits.pairs.retry_failed();
        self.circuits.recheck();
    }

    /// Asks a pair to move a circuit for an operator, and returns once the pair has tried. The circuit's status shows
    /// the result.
    ///
    /// # Errors
    /// Fails if the pair's actor is busy or restarting.
    #[doc(hidden)]
    pub async fn move_circuit(&self, key: CircuitKey, relay: NodeId) -> Result<(), AskError> {
        // Without a pair there is no circuit, which its status also shows.
        let Some(peer) = addresses::peer(&self.node.registry, key.peer) else { return Ok(()) };
        peer.ask(CHANNEL_WANTED_TIMEOUT * 3, |reply| Event::MoveRequested { reply, circuit: key.circuit, relay }).await
    }

    /// Opens a channel through `relay` for a circuit that this node dialed, so that an operator can move the circuit
    /// there. Returns once a probe on the channel succeeds, or after a timeout.
    pub async fn open_channel(&self, key: CircuitKey, relay: NodeId) {
        if let Some(peer) = addresses::peer(&self.node.registry, key.peer) {
            let _ = peer.send(Event::RelayTrusted { relay });
        }
        self.request_channel(key, relay).await;
    }

    /// Like [`Self::open_channel`], but does not end the relay's probation.
    pub(crate) async fn request_channel(&self, key: CircuitKey, relay: NodeId) {
        if let Some(peer) = addresses::peer(&self.node.registry, key.peer) {
            let _ = peer.send(Event::ChannelWanted { relay, circuit: key.circuit });
        }
        self.await_channel(key, relay).await;
    }

    /// Returns once a probe succeeds on the circuit's channel through `relay`, or after a timeout.
    pub(super) async fn await_channel(&self, key: CircuitKey, relay: NodeId) {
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
