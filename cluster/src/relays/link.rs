//! The state of one link on one of its nodes. It covers the consumer's listener, the target's route check, and the
//! order in which relays are tried.

use std::collections::BTreeSet;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    collect::StableSort,
};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, NodeId},
    limits::LISTEN_RETRY,
    relays::view::LinkView,
};

/// The link's state on this node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Link {
    pub link: LinkId,
    /// The link's configuration from the snapshot.
    pub view: Box<LinkView>,
    /// The consumer's listener.
    pub listener: Listener,
}

/// A consumer's listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listener {
    /// This node does not consume the link.
    None,
    /// Being opened.
    Opening,
    Open,
    /// The listener could not be opened, and will be retried.
    Failed {
        /// A human-readable reason.
        reason: String,
    },
}

/// The inputs of [`Link`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The link starts on this node.
    Started,
    /// The link's configuration in the snapshot changed.
    Changed {
        /// The new configuration.
        view: Box<LinkView>,
    },
    /// The listener is open.
    Listening { address: String },
    /// The listener could not be opened.
    ListenFailed { address: String, reason: String },
    /// The retry timer fired.
    ListenTimer,
}

/// The actions that the link's actor performs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Open the listener. Each accepted connection becomes a new flow.
    Listen { address: String },
    /// Close the listener.
    StopListening,
    /// Immediately close the flows of older generations, because their route was revoked.
    EndFlowsBefore {
        /// The oldest valid generation.
        generation: Generation,
    },
    /// Send [`Event::ListenTimer`] later.
    ListenAfter { after_ms: u64 },
    /// Close the flows from these nodes, which are no longer consumers.
    EndFlowsFrom { consumers: BTreeSet<NodeId> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Changed { .. } => "changed",
            Self::Listening { .. } => "listening",
            Self::ListenFailed { .. } => "listen-failed",
            Self::ListenTimer => "listen-timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Changed { .. } => DeliveryClass::Latest { key: 0 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Link {
    /// Creates a link from its configuration in the snapshot.
    #[must_use]
    pub const fn new(link: LinkId, view: Box<LinkView>) -> Self {
        Self { link, view, listener: Listener::None }
    }

    fn listen(&mut self, effects: &mut Vec<Effect>) {
        let has_port = self.link.leads_to_replica() || !self.view.has_http_addresses();
        if let Some(address) = self.view.listen.clone()
            && has_port
        {
            self.listener = Listener::Opening;
            effects.push(Effect::Listen { address });
        }
    }

    fn changed(&mut self, view: Box<LinkView>, effects: &mut Vec<Effect>) {
        let before = core::mem::replace(&mut self.view, view);
        if before.generation != self.view.generation {
            effects.push(Effect::EndFlowsBefore { generation: self.view.generation });
        }
        // The target does not trust a removed consumer to close its own flows.
        if self.view.target_address.is_some() {
            let consumers = &before.consumers - &self.view.consumers;
            if !consumers.is_empty() {
                effects.push(Effect::EndFlowsFrom { consumers });
            }
        }
        if before.listen != self.view.listen {
            if self.listener != Listener::None {
                self.listener = Listener::None;
                effects.push(Effect::StopListening);
            }
            self.listen(effects);
        }
    }

    fn is_for(&self, address: &str) -> bool {
        self.view.listen.as_deref() == Some(address) && self.listener != Listener::None
    }
}

impl Behavior for Link {
    const NAME: &'static str = "link";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, _turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Started => self.listen(effects),
            Event::Changed { view } => self.changed(view, effects),
            Event::Listening { address } => {
                if self.is_for(&address) {
                    self.listener = Listener::Open;
                }
            }
            Event::ListenFailed { address, reason } => {
                if self.is_for(&address) {
                    self.listener = Listener::Failed { reason };
                    effects.push(Effect::ListenAfter { after_ms: LISTEN_RETRY.as_millis() as u64 });
                }
            }
            Event::ListenTimer => {
                if matches!(self.listener, Listener::Failed { .. }) {
                    self.listen(effects);
                }
            }
        }
    }
}

/// The state of a tunnel's route, according to the target node's own snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteState {
    /// It ends at this node.
    Live,
    /// It is newer than the snapshot. It may still be valid, because a newer snapshot may be about to arrive (RP-31).
    Ahead,
    /// It ends at this node, but the consumer is not listed. The consumer was removed, or was added after the snapshot.
    Unlisted,
    /// It was revoked, or it never ended here.
    Gone,
}

/// Returns the state of a consumer's route at the target node `me`. `view` is the link in that node's snapshot.
#[must_use]
pub fn route(
    view: Option<&LinkView>,
    me: NodeId,
    consumer: NodeId,
    generation: Generation,
    revoked: bool,
) -> RouteState {
    match view {
        _ if revoked => RouteState::Gone,
        None => RouteState::Ahead,
        // This applies even if the snapshot has a different target, because the link may have moved here.
        Some(view) if generation > view.generation => RouteState::Ahead,
        Some(view) if view.target != me || generation < view.generation => RouteState::Gone,
        Some(view) if view.consumers.contains(&consumer) => RouteState::Live,
        Some(_) => RouteState::Unlisted,
    }
}

/// A relay that a tunnel could ask for admission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmissionCandidate {
    pub relay: NodeId,
    /// The round-trip time to the relay in microseconds, if measured.
    pub round_trip_us: Option<u64>,
    /// The relay recently rejected this link's tunnels, so others are tried first (RP-21).
    pub refusing: bool,
    /// It is being drained, so it is tried last.
    pub draining: bool,
}

/// Returns the order in which a tunnel tries relays.
///
/// The relay that carries the circuit comes first, because its reply shares the circuit's path. The others follow by
/// distance. Relays that recently rejected tunnels come after those, and draining relays come last. The node ID breaks
/// ties.
#[must_use]
pub fn admission_order(carrying: Option<NodeId>, mut relays: Vec<AdmissionCandidate>) -> Vec<NodeId> {
    relays.stable_sort_by_key(|asked| {
        let far = asked.round_trip_us.unwrap_or(u64::MAX);
        (asked.draining, asked.refusing, Some(asked.relay) != carrying, far, asked.relay)
    });
    relays.into_iter().map(|asked| asked.relay).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(generation: u64, listen: Option<&str>) -> Box<LinkView> {
        Box::new(LinkView {
            name: "db".parse().unwrap(),
            generation: Generation(generation),
            consumers: BTreeSet::from([NodeId(1)]),
            listen: listen.map(str::to_owned),
            target: NodeId(2),
            target_address: None,
            spread: 2,
            grants: vec![],
        })
    }

    fn on(link: &mut Link, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        link.on(Turn::default(), event, &mut effects);
        effects
    }

    #[test]
    fn consumer_retries_listening_and_rebinds_when_its_address_changes() {
        let mut link = Link::new(LinkId(1), view(1, Some("127.0.0.1:5432")));
        let listen = [Effect::Listen { address: "127.0.0.1:5432".into() }];
        assert_eq!(on(&mut link, Event::Started), listen);
        let failed = Event::ListenFailed { address: "127.0.0.1:5432".into(), reason: "in use".into() };
        assert!(matches!(on(&mut link, failed)[..], [Effect::ListenAfter { .. }]));
        assert_eq!(on(&mut link, Event::ListenTimer), listen);
        on(&mut link, Event::Listening { address: "127.0.0.1:5432".into() });
        assert_eq!(link.listener, Listener::Open);
        let effects = on(&mut link, Event::Changed { view: view(1, Some("127.0.0.1:1")) });
        assert_eq!(effects, [Effect::StopListening, Effect::Listen { address: "127.0.0.1:1".into() }]);
        on(&mut link, Event::Listening { address: "127.0.0.1:5432".into() });
        assert_eq!(link.listener, Listener::Opening, "a response for the old address is ignored");
    }

    // A retargeted link ends the flows of its old route.
    #[test]
    fn new_generation_closes_flows_of_older_generations() {
        let mut link = Link::new(LinkId(1), view(1, None));
        assert_eq!(on(&mut link, Event::Started), []);
        let effects = on(&mut link, Event::Changed { view: view(2, None) });
        assert_eq!(effects, [Effect::EndFlowsBefore { generation: Generation(2) }]);
    }

    #[test]
    fn target_closes_only_the_flows_of_a_removed_consumer() {
        let view_with = |consumers: &[u64]| {
            let consumers = consumers.iter().copied().map(NodeId).collect();
            Box::new(LinkView { consumers, target_address: Some("db:1".into()), ..*view(1, None) })
        };
        let mut link = Link::new(LinkId(1), view_with(&[1]));
        assert_eq!(on(&mut link, Event::Changed { view: view_with(&[1, 3]) }), []);
        let effects = on(&mut link, Event::Changed { view: view_with(&[3, 4]) });
        assert_eq!(effects, [Effect::EndFlowsFrom { consumers: [NodeId(1)].into() }]);
    }

    // A route that is newer than the snapshot waits for the next one. A route that is older, revoked, or served by
    // another node is gone.
    #[test]
    fn classifies_routes_as_live_ahead_unlisted_or_gone() {
        let known = view(2, None);
        let at = |view, me, consumer, generation, revoked| {
            route(view, NodeId(me), NodeId(consumer), Generation(generation), revoked)
        };
        assert_eq!(at(Some(&*known), 2, 1, 2, false), RouteState::Live);
        assert_eq!(at(Some(&*known), 2, 1, 3, false), RouteState::Ahead);
        assert_eq!(at(None, 2, 1, 1, false), RouteState::Ahead);
        assert_eq!(at(Some(&*known), 2, 1, 1, false), RouteState::Gone, "an older route should be gone");
        assert_eq!(at(Some(&*known), 2, 1, 2, true), RouteState::Gone, "a revocation overrides the snapshot");
        assert_eq!(at(None, 2, 1, 1, true), RouteState::Gone);
        assert_eq!(at(Some(&*known), 2, 9, 2, false), RouteState::Unlisted, "another's");
        assert_eq!(at(Some(&*known), 1, 9, 3, false), RouteState::Ahead, "a former consumer may become the target");
        assert_eq!(at(Some(&*known), 7, 1, 2, false), RouteState::Gone, "the target is another node");
    }

    // A relay that recently rejected tunnels comes after all others except draining ones, even if it carries the
    // circuit.
    #[test]
    fn admission_tries_the_current_relay_first_and_draining_relays_last() {
        let asked = |relay, round_trip_us| AdmissionCandidate {
            relay: NodeId(relay),
            round_trip_us,
            refusing: false,
            draining: false,
        };
        let draining = AdmissionCandidate { draining: true, ..asked(4, Some(1)) };
        let refusing = AdmissionCandidate { refusing: true, ..asked(5, Some(1)) };
        let relays = vec![asked(1, None), asked(2, Some(9)), asked(3, Some(4)), draining, refusing];
        assert_eq!(admission_order(Some(NodeId(2)), relays.clone()), [2, 3, 1, 5, 4].map(NodeId));
        assert_eq!(admission_order(Some(NodeId(4)), relays.clone()), [3, 2, 1, 5, 4].map(NodeId));
        assert_eq!(admission_order(Some(NodeId(5)), relays.clone()), [3, 2, 1, 5, 4].map(NodeId));
        assert_eq!(admission_order(None, relays), [3, 2, 1, 5, 4].map(NodeId));
    }
}
