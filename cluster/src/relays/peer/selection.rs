//! Selects a circuit's channels in a large relay pool, where a circuit uses only the few best relays that both nodes
//! can reach.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::Collect;
use serde::{Deserialize, Serialize};

use super::{Channel, Effect, Peer};
use crate::{
    id::{CircuitId, NodeId},
    limits::{CHANNEL_REFUSALS_TO_SKIP, CHANNEL_RETRY_MAX, CHANNELS_ADDED_WHEN_STRANDED, SKIPPED_CHANNEL_RETRY_MAX},
};

/// The state that the dialing end uses to select channels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// The relays, best first. It is empty in a small pool, where a circuit has a channel through each relay.
    pub order: Vec<NodeId>,
    /// How many channels a circuit should have.
    pub channels: usize,
    /// The relay that an operator last moved each circuit to.
    pub requested: BTreeMap<CircuitId, NodeId>,
    /// Circuits that have at some point been left without a relay. They keep extra channels.
    pub widened: BTreeSet<CircuitId>,
    /// The relays that most recently reached the peer, and so are likely to reach it again after it restarts.
    pub worked: BTreeSet<NodeId>,
}

impl Peer {
    pub(super) fn ranked(&mut self, order: Vec<NodeId>, channels: usize, effects: &mut Vec<Effect>) {
        self.selection.order = order;
        self.selection.channels = channels;
        if self.is_dialer() {
            // The pool may have become small.
            for circuit in self.circuits.keys().copied().collect::<Vec<_>>() {
                self.request_channels(circuit, effects);
            }
        }
    }

    /// Returns the maximum backoff before a rejected channel is requested again. Only the few relevant relays are
    /// retried often.
    pub(super) fn channel_retry_max(&self, relay: NodeId, circuit: CircuitId) -> Duration {
        let Selection { order, channels, worked, .. } = &self.selection;
        let needs_channels = self.circuits.get(&circuit).is_some_and(|known| known.added().count() < *channels);
        let is_likely = worked.contains(&relay) || order.iter().take(*channels).any(|best| *best == relay);
        if order.is_empty() || needs_channels && is_likely { CHANNEL_RETRY_MAX } else { SKIPPED_CHANNEL_RETRY_MAX }
    }

    /// Requests the channels that are missing, and closes those that better ones have replaced.
    pub(super) fn select_channels(&mut self, effects: &mut Vec<Effect>) {
        self.selection.requested.retain(|circuit, _| self.circuits.contains_key(circuit));
        self.selection.widened.retain(|circuit| self.circuits.contains_key(circuit));
        if self.selection.order.is_empty() || !self.is_dialer() {
            return;
        }
        // An idle circuit may be moved to any assigned relay, so each circuit needs a channel there.
        let others = self.selection.order.iter().filter(|relay| !self.assigned_relays.contains(relay));
        let order = self.assigned_relays.iter().chain(others).filter(|relay| self.relays.contains(relay));
        let order: Vec<NodeId> = order.copied().collect();
        for circuit in self.circuits.keys().copied().collect::<Vec<_>>() {
            self.select_for(circuit, &order, effects);
        }
    }

    fn select_for(&mut self, circuit: CircuitId, order: &[NodeId], effects: &mut Vec<Effect>) {
        let Some(known) = self.circuits.get_mut(&circuit).filter(|known| !known.waits) else { return };
        let selection = &mut self.selection;
        if known.stranded && known.connection.is_some() {
            selection.widened.insert(circuit);
        }
        let more = if selection.widened.contains(&circuit) { CHANNELS_ADDED_WHEN_STRANDED } else { 0 };
        let count = selection.channels + more;
        let mut wanted = first_unrefused(order, &known.channels, count).to_vec();
        wanted.extend(selection.requested.get(&circuit).filter(|relay| self.relays.contains(relay)));
        let is_open = |relay: &NodeId| known.channels.get(relay).is_some_and(|channel| channel.added);
        let carrying = self.reported_circuits.get(&circuit).and_then(|summary| summary.relay);
        let kept: Vec<NodeId> = order.iter().copied().filter(is_open).take(count).chain(carrying).collect();
        let is_surplus = |relay: &NodeId| !wanted.contains(relay) && !kept.contains(relay);
        for relay in known.channels.keys().copied().filter(is_surplus).collect::<Vec<_>>() {
            if known.channels.remove(&relay).is_some_and(|channel| channel.added) {
                effects.extend([Effect::ChannelRemove { relay, circuit }, Effect::ChannelClose { relay, circuit }]);
            }
        }
        if known.added().any(|relay| !selection.worked.contains(&relay)) {
            selection.worked = known.added().collect_set();
        }
        let mut missing = Vec::new();
        for relay in wanted {
            known.channels.entry(relay).or_insert_with(|| {
                missing.push(relay);
                Channel::default()
            });
        }
        for relay in missing {
            self.request_channel(relay, circuit, effects);
        }
    }
}

/// Returns the shortest prefix of `order` that contains `count` relays that are not repeatedly rejecting the channel.
fn first_unrefused<'a>(order: &'a [NodeId], channels: &BTreeMap<NodeId, Channel>, count: usize) -> &'a [NodeId] {
    let is_skipped =
        |relay: &NodeId| channels.get(relay).is_some_and(|channel| channel.refusals >= CHANNEL_REFUSALS_TO_SKIP);
    let last = order.iter().enumerate().filter(|(_, relay)| !is_skipped(relay)).nth(count.saturating_sub(1));
    last.map_or(order, |(index, _)| &order[..=index])
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use postroad_core::behavior::{Behavior as _, Turn};

    use super::*;
    use crate::{
        id::ChannelToken,
        relays::peer::{ChannelTokens, CircuitSummary, Event, Timer},
    };

    /// The dialing end of a pair, with relays 1 to 12 ranked in that order.
    struct Fixture {
        peer: Peer,
        /// The relays that the other end cannot reach.
        absent: Vec<u64>,
        /// The channels that are open at the relays.
        open: BTreeSet<u64>,
        /// The most recent retry delay for each relay.
        waits_ms: BTreeMap<u64, u64>,
    }

    impl Fixture {
        fn new(absent: &[u64]) -> Self {
            let peer = Peer::new(NodeId(20), NodeId(21));
            let mut fixture = Self { peer, absent: absent.to_vec(), open: BTreeSet::new(), waits_ms: BTreeMap::new() };
            fixture.on(Event::Ranked { order: (1..=12).map(NodeId).collect(), channels: 4 });
            for relay in (1..=12).rev() {
                fixture.on(Event::RelayUp { relay: NodeId(relay) });
            }
            fixture.on(Event::Connected { circuit: fixture.circuit(), connection: 1 });
            fixture
        }

        fn circuit(&self) -> CircuitId {
            *self.peer.circuits.keys().next().unwrap()
        }

        fn on(&mut self, event: Event) {
            let tokens = ChannelTokens { outgoing: ChannelToken(1), incoming: ChannelToken(2) };
            let mut events = VecDeque::from([event]);
            while let Some(event) = events.pop_front() {
                let mut effects = Vec::new();
                self.peer.on(Turn::default(), event, &mut effects);
                for effect in effects {
                    match effect {
                        Effect::ChannelOpen { relay, circuit } if self.absent.contains(&relay.0) => {
                            events.push_back(Event::ChannelRefused { relay, circuit, reason: "absent".into() });
                        }
                        Effect::ChannelOpen { relay, circuit } => {
                            self.open.insert(relay.0);
                            events.push_back(Event::ChannelOpened { relay, circuit, tokens });
                        }
                        Effect::ChannelClose { relay, .. } => _ = self.open.remove(&relay.0),
                        Effect::StartTimer { timer: Timer::Channel(relay, _), after_ms } => {
                            self.waits_ms.insert(relay.0, after_ms);
                        }
                        _ => {}
                    }
                }
            }
        }

        /// Fires every retry timer many times, and returns the open channels.
        fn settled(&mut self) -> Vec<u64> {
            for relay in (1..=12).cycle().take(12 * 20) {
                self.on(Event::Timer(Timer::Channel(NodeId(relay), self.circuit())));
            }
            self.open.iter().copied().collect()
        }

        fn carried_by(&mut self, relay: u64) {
            let circuits = [(self.circuit(), CircuitSummary { relay: Some(NodeId(relay)), busy: true })].into();
            self.on(Event::Assigned { relays: Vec::new(), circuits });
        }
    }

    #[test]
    fn relays_that_do_not_reach_the_peer_are_skipped_until_they_do() {
        let mut fixture = Fixture::new(&[1, 2, 3, 4, 6]);
        assert_eq!(fixture.settled(), [5, 7, 8, 9]);
        assert!(fixture.waits_ms[&1] >= 15_000, "{:?}", fixture.waits_ms);
        fixture.carried_by(9);
        fixture.absent.clear();
        assert_eq!(fixture.settled(), [1, 2, 3, 4, 9], "the relay that carries the circuit stays");
        fixture.carried_by(2);
        assert_eq!(fixture.settled(), [1, 2, 3, 4]);
    }

    #[test]
    fn lost_peer_is_retried_often_only_on_top_ranked_and_previously_working_relays() {
        let mut fixture = Fixture::new(&[1, 2, 3, 4, 6]);
        for relay in fixture.settled() {
            fixture.absent = (1..=12).collect();
            fixture.open.remove(&relay);
            fixture.on(Event::ChannelClosed {
                relay: NodeId(relay),
                circuit: fixture.circuit(),
                reason: "gone".into(),
            });
        }
        assert!(fixture.settled().is_empty());
        let often = fixture.waits_ms.iter().filter(|(_, ms)| **ms <= 2_000).map(|(relay, _)| *relay);
        assert_eq!(often.collect::<Vec<_>>(), [1, 2, 3, 4, 5, 7, 8, 9]);
    }

    #[test]
    fn channel_selection_reacts_to_sessions_requests_outages_and_pool_size() {
        let mut fixture = Fixture::new(&[]);
        let circuit = fixture.circuit();
        assert_eq!(fixture.settled(), [1, 2, 3, 4]);
        fixture.open.remove(&2);
        let steps: [(Event, &[u64]); 6] = [
            (Event::RelayDown { relay: NodeId(2) }, &[1, 3, 4, 5]),
            (Event::RelayUp { relay: NodeId(2) }, &[1, 2, 3, 4]),
            (Event::ChannelWanted { relay: NodeId(11), circuit }, &[1, 2, 3, 4, 11]),
            (Event::NoRelay { circuit, wait_ms: 60_000 }, &[1, 2, 3, 4, 5, 6, 7, 8, 11]),
            (Event::Rerouted { circuit }, &[1, 2, 3, 4, 5, 6, 7, 8, 11]),
            (Event::Ranked { order: (1..=12).rev().map(NodeId).collect(), channels: 3 }, &[6, 7, 8, 9, 10, 11, 12]),
        ];
        for (event, open) in steps {
            fixture.on(event.clone());
            assert_eq!(fixture.settled(), open, "{event:?}");
        }
        let mut fixture = Fixture::new(&[]);
        for relay in 6..=12 {
            fixture.on(Event::RelayDown { relay: NodeId(relay) });
        }
        fixture.on(Event::Ranked { order: Vec::new(), channels: 0 });
        assert_eq!(fixture.settled(), [1, 2, 3, 4, 5]);
    }
}
