//! Decides which control nodes a node connects to.
//!
//! A node keeps two connections at a time, chosen so that the fleet's load is spread across the control nodes.

use std::collections::BTreeMap;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    collect::StableSort,
    retry,
};
use serde::{Deserialize, Serialize};

use crate::{
    id::NodeId,
    limits::{CONTROL_CONNECTIONS, DIAL_RETRY_MAX, DIAL_RETRY_MIN},
};

/// The state of a node's connections to the control nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ControlConnections {
    /// This node.
    pub me: NodeId,
    /// The known control nodes, by node ID.
    pub nodes: BTreeMap<NodeId, ControlNode>,
}

/// This node's view of one control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlNode {
    /// `host:port`.
    pub address: String,
    /// The connection's phase.
    pub phase: Phase,
    /// The number of consecutive failures.
    pub failures: u32,
    /// A human-readable description of the last failure.
    pub failure: Option<String>,
    /// Whether the control node's last response said that this node was removed from the cluster.
    pub disowns: bool,
}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Not in use, and available to dial.
    Idle,
    /// A dial is in progress.
    Dialling,
    /// Connected.
    Up { connection: u64 },
    /// The connection failed. The control node is not dialed again until its retry timer fires.
    Waiting,
}

/// The inputs of [`ControlConnections`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    ControlNodes {
        /// The address of each control node.
        addresses: BTreeMap<NodeId, String>,
    },
    /// A dial succeeded.
    Connected {
        /// The control node.
        node: NodeId,
        connection: u64,
    },
    DialFailed {
        /// The control node.
        node: NodeId,
        reason: String,
        /// Whether the control node says that this node was removed.
        removed: bool,
    },
    /// A connection ended.
    Closed {
        /// The control node.
        node: NodeId,
        connection: u64,
        reason: String,
        /// Whether the control node says that this node was removed.
        removed: bool,
    },
    /// The retry timer fired, so the control node may be dialed again.
    Retry {
        /// The control node.
        node: NodeId,
    },
}

/// The actions that the actor performs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Dial a control node.
    Dial {
        /// The control node.
        node: NodeId,
        /// `host:port`.
        address: String,
    },
    /// Start using a connection to poll for snapshots and send reports.
    Use {
        /// The control node.
        node: NodeId,
        connection: u64,
    },
    /// Close a connection.
    Close {
        /// The control node.
        node: NodeId,
        connection: u64,
    },
    /// Send [`Event::Retry`] later.
    RetryAfter {
        /// The control node.
        node: NodeId,
        after_ms: u64,
    },
    /// Shut down this node because it was removed from the cluster.
    Removed,
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::ControlNodes { .. } => "control-nodes",
            Self::Connected { .. } => "connected",
            Self::DialFailed { .. } => "dial-failed",
            Self::Closed { .. } => "closed",
            Self::Retry { .. } => "retry",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::ControlNodes { .. } => DeliveryClass::Latest { key: 0 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl ControlConnections {
    /// Creates the initial state, with no known control nodes.
    #[must_use]
    pub const fn new(me: NodeId) -> Self {
        Self { me, nodes: BTreeMap::new() }
    }

    /// Control nodes with an open connection.
    pub fn connected(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|(_, candidate)| matches!(candidate.phase, Phase::Up { .. })).map(|(node, _)| *node)
    }

    /// Ranks a control node, lowest first. This node itself always comes first. The others are ordered by a hash of the
    /// two node IDs (rendezvous hashing, Thaler and Ravishankar 1996), so load is spread evenly and losing a control
    /// node moves only its own clients.
    fn rank(&self, node: NodeId) -> u64 {
        if node == self.me {
            return 0;
        }
        let pair = Turn { random: self.me.0.rotate_left(32) ^ node.0, ..Turn::default() };
        1 + pair.random_below(0, u64::MAX - 1)
    }

    fn fill(&mut self, effects: &mut Vec<Effect>) {
        let active = |phase| matches!(phase, Phase::Dialling | Phase::Up { .. });
        let mut count = self.nodes.values().filter(|candidate| active(candidate.phase)).count();
        let mut idle: Vec<NodeId> =
            self.nodes.iter().filter(|(_, candidate)| candidate.phase == Phase::Idle).map(|(node, _)| *node).collect();
        idle.stable_sort_by_key(|node| (self.nodes[node].failures, self.rank(*node)));
        for node in idle {
            if count >= CONTROL_CONNECTIONS {
                return;
            }
            if let Some(candidate) = self.nodes.get_mut(&node) {
                candidate.phase = Phase::Dialling;
                effects.push(Effect::Dial { node, address: candidate.address.clone() });
                count += 1;
            }
        }
    }

    /// Whether a majority of the other control nodes say that this node was removed. A single control node is not
    /// enough, because a compromised one could then shut down every node.
    fn is_removed(&self) -> bool {
        let others = self.nodes.iter().filter(|(node, _)| **node != self.me);
        let reporting_removal = others.clone().filter(|(_, other)| other.disowns).count();
        let others = others.count();
        reporting_removal * 2 > others
    }

    fn failed(&mut self, turn: Turn, node: NodeId, reason: String, removed: bool, effects: &mut Vec<Effect>) {
        let Some(candidate) = self.nodes.get_mut(&node) else { return };
        candidate.disowns = removed;
        candidate.failures = candidate.failures.saturating_add(1);
        candidate.failure = Some(reason);
        candidate.phase = Phase::Waiting;
        let wait = retry::backoff(&turn, candidate.failures, DIAL_RETRY_MIN, DIAL_RETRY_MAX);
        effects.push(Effect::RetryAfter { node, after_ms: wait.as_millis() as u64 });
        if removed && self.is_removed() {
            effects.push(Effect::Removed);
        }
        self.fill(effects);
    }

    fn nodes(&mut self, addresses: BTreeMap<NodeId, String>, effects: &mut Vec<Effect>) {
        self.nodes.retain(|node, candidate| {
            let kept = addresses.get(node) == Some(&candidate.address);
            if let (false, Phase::Up { connection }) = (kept, candidate.phase) {
                effects.push(Effect::Close { node: *node, connection });
            }
            kept
        });
        for (node, address) in addresses {
            self.nodes.entry(node).or_insert(ControlNode {
                address,
                phase: Phase::Idle,
                failures: 0,
                failure: None,
                disowns: false,
            });
        }
        self.fill(effects);
    }
}

impl Behavior for ControlConnections {
    const NAME: &'static str = "control";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::ControlNodes { addresses } => self.nodes(addresses, effects),
            Event::Connected { node, connection } => match self.nodes.get_mut(&node) {
                Some(candidate) if candidate.phase == Phase::Dialling => {
                    candidate.phase = Phase::Up { connection };
                    candidate.failures = 0;
                    candidate.failure = None;
                    candidate.disowns = false;
                    effects.push(Effect::Use { node, connection });
                }
                _ => effects.push(Effect::Close { node, connection }),
            },
            Event::DialFailed { node, reason, removed } => {
                if self.nodes.get(&node).is_some_and(|candidate| candidate.phase == Phase::Dialling) {
                    self.failed(turn, node, reason, removed, effects);
                }
            }
            Event::Closed { node, connection, reason, removed } => {
                if self.nodes.get(&node).is_some_and(|candidate| candidate.phase == (Phase::Up { connection })) {
                    self.failed(turn, node, reason, removed, effects);
                }
            }
            Event::Retry { node } => {
                if let Some(candidate) = self.nodes.get_mut(&node)
                    && candidate.phase == Phase::Waiting
                {
                    candidate.phase = Phase::Idle;
                    self.fill(effects);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(control: &mut ControlConnections, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        control.on(Turn::default(), event, &mut effects);
        effects
    }

    fn addresses(nodes: impl IntoIterator<Item = u64>) -> BTreeMap<NodeId, String> {
        nodes.into_iter().map(|node| (NodeId(node), format!("c{node}:9443"))).collect()
    }

    fn dialled(effects: &[Effect]) -> Vec<NodeId> {
        effects
            .iter()
            .filter_map(|effect| if let Effect::Dial { node, .. } = effect { Some(*node) } else { None })
            .collect()
    }

    #[test]
    fn keeps_two_connections_and_replaces_a_lost_one_immediately() {
        let mut control = ControlConnections::new(NodeId(20));
        let first = dialled(&on(&mut control, Event::ControlNodes { addresses: addresses(1..=5) }));
        assert_eq!(first.len(), 2);
        for (connection, node) in first.iter().enumerate() {
            let connection = connection as u64;
            let effects = on(&mut control, Event::Connected { node: *node, connection });
            assert_eq!(effects, [Effect::Use { node: *node, connection }]);
        }
        let effects = on(
            &mut control,
            Event::Closed { node: first[0], connection: 0, reason: "timed out".into(), removed: false },
        );
        let next = dialled(&effects);
        assert_eq!(next.len(), 1);
        assert!(!first.contains(&next[0]));
        assert_eq!(control.connected().collect::<Vec<_>>(), [first[1]]);
    }

    #[test]
    fn retries_every_control_node_when_all_are_down() {
        let mut control = ControlConnections::new(NodeId(20));
        let mut dials = dialled(&on(&mut control, Event::ControlNodes { addresses: addresses(1..=3) }));
        let mut waiting = Vec::new();
        while let Some(node) = dials.pop() {
            let effects = on(&mut control, Event::DialFailed { node, reason: "refused".into(), removed: false });
            assert!(effects.iter().any(|effect| matches!(effect, Effect::RetryAfter { .. })));
            waiting.push(node);
            dials.extend(dialled(&effects));
        }
        assert_eq!(waiting.len(), 3);
        assert_eq!(dialled(&on(&mut control, Event::Retry { node: waiting[0] })), [waiting[0]]);
    }

    #[test]
    fn removed_control_node_is_disconnected_and_never_redialled() {
        let mut control = ControlConnections::new(NodeId(1));
        on(&mut control, Event::ControlNodes { addresses: addresses(1..=1) });
        on(&mut control, Event::Connected { node: NodeId(1), connection: 3 });
        let effects = on(&mut control, Event::ControlNodes { addresses: addresses(2..=2) });
        assert_eq!(effects[0], Effect::Close { node: NodeId(1), connection: 3 });
        assert_eq!(dialled(&effects), [NodeId(2)]);
        assert_eq!(on(&mut control, Event::Retry { node: NodeId(1) }), []);
    }

    #[test]
    fn node_stops_once_most_control_nodes_report_it_removed() {
        let report_removed = |control: &mut ControlConnections, node: u64, removed: bool| {
            let reason = "refused".to_owned();
            on(control, Event::Retry { node: NodeId(node) });
            on(control, Event::DialFailed { node: NodeId(node), reason, removed }).contains(&Effect::Removed)
        };
        let mut control = ControlConnections::new(NodeId(20));
        on(&mut control, Event::ControlNodes { addresses: addresses(1..=3) });
        assert!(!report_removed(&mut control, 1, true), "one of three is not a majority");
        assert!(!report_removed(&mut control, 2, false));
        assert!(report_removed(&mut control, 3, true));
        let mut removed = ControlConnections::new(NodeId(1));
        on(&mut removed, Event::ControlNodes { addresses: addresses(1..=2) });
        assert!(report_removed(&mut removed, 2, true), "a removed control node does not count itself");
    }

    #[test]
    fn nodes_spread_over_the_control_nodes() {
        let mut chosen: BTreeMap<NodeId, u32> = BTreeMap::new();
        for me in 100..400 {
            let mut control = ControlConnections::new(NodeId(me));
            for node in dialled(&on(&mut control, Event::ControlNodes { addresses: addresses(1..=5) })) {
                *chosen.entry(node).or_default() += 1;
            }
        }
        assert!(chosen.values().all(|count| (60..=180).contains(count)), "{chosen:?}");
    }
}
