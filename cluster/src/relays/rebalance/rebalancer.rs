//! The behavior that carries out `postroad relay rebalance` on a control node.
//!
//! It plans the moves and sends them to the nodes one at a time. It then asks the nodes with failed automatic moves to
//! retry them (RP-17), and replies with the result of each step.

use std::collections::{BTreeMap, VecDeque};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, ReplyId, Turn},
    collect::Collect,
};
use serde::{Deserialize, Serialize};

use super::{CircuitLoad, CircuitMove, RelayTopology, plan};
use crate::id::NodeId;

/// How many nodes are asked concurrently to retry their moves. This is well below a control node's request limit.
const CONCURRENT_RETRIES_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalancer {
    /// The requests in progress.
    runs: BTreeMap<ReplyId, Run>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    /// The moves that have no result yet. The first is in flight.
    moves: VecDeque<CircuitMove>,
    /// The nodes that have not been asked to retry yet.
    retries: VecDeque<NodeId>,
    retries_in_flight: usize,
    report: Report,
}

/// An operator's request, with the leader's view of the relays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub dry_run: bool,
    pub circuits: Vec<CircuitLoad>,
    /// The relays that accept circuits.
    pub usable: Vec<NodeId>,
    /// The round trip from a node to a relay, in microseconds. This is a list because JSON keys cannot be pairs.
    pub round_trips_us: Vec<((NodeId, NodeId), u64)>,
    /// The nodes that report failed automatic moves.
    pub with_failed_moves: Vec<NodeId>,
}

/// The result of a request. Each step has its error, if it failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub moves: Vec<(CircuitMove, Option<String>)>,
    pub retries: BTreeMap<NodeId, Option<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Requested { reply: ReplyId, request: Box<Request> },
    Moved { reply: ReplyId, error: Option<String> },
    Retried { reply: ReplyId, node: NodeId, error: Option<String> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Ask the node that chooses the circuit's relay to move it. The result is [`Event::Moved`].
    Move {
        reply: ReplyId,
        planned: CircuitMove,
    },
    /// Ask a node to retry its failed moves. The result is [`Event::Retried`].
    Retry {
        reply: ReplyId,
        node: NodeId,
    },
    Reply {
        reply: ReplyId,
        report: Report,
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Requested { .. } => "requested",
            Self::Moved { .. } => "moved",
            Self::Retried { .. } => "retried",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Requested { .. } => DeliveryClass::Request,
            Self::Moved { .. } | Self::Retried { .. } => DeliveryClass::Internal,
        }
    }
}

impl Run {
    fn new(request: Request) -> Self {
        let round_trips_us = request.round_trips_us.into_iter().collect_map();
        let moves = plan(&request.circuits, &RelayTopology { usable: request.usable, round_trips_us });
        let mut run = Self::default();
        if request.dry_run {
            run.report.moves = moves.into_iter().map(|planned| (planned, None)).collect();
        } else {
            run.moves = moves.into();
            run.retries = request.with_failed_moves.into();
        }
        run
    }
}

impl Rebalancer {
    /// Starts the next steps of a request, or replies if there are none left.
    fn advance(&mut self, reply: ReplyId, mut run: Run, effects: &mut Vec<Effect>) {
        if let Some(planned) = run.moves.front() {
            effects.push(Effect::Move { reply, planned: planned.clone() });
        } else {
            while run.retries_in_flight < CONCURRENT_RETRIES_MAX
                && let Some(node) = run.retries.pop_front()
            {
                run.retries_in_flight += 1;
                effects.push(Effect::Retry { reply, node });
            }
            if run.retries_in_flight == 0 {
                effects.push(Effect::Reply { reply, report: run.report });
                return;
            }
        }
        self.runs.insert(reply, run);
    }
}

impl Behavior for Rebalancer {
    const NAME: &'static str = "rebalancer";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, _turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Requested { reply, request } => self.advance(reply, Run::new(*request), effects),
            Event::Moved { reply, error } => {
                let Some(mut run) = self.runs.remove(&reply) else { return };
                if let Some(planned) = run.moves.pop_front() {
                    run.report.moves.push((planned, error));
                }
                self.advance(reply, run, effects);
            }
            Event::Retried { reply, node, error } => {
                let Some(mut run) = self.runs.remove(&reply) else { return };
                run.retries_in_flight = run.retries_in_flight.saturating_sub(1);
                run.report.retries.insert(node, error);
                self.advance(reply, run, effects);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::CircuitId;

    const REPLY: ReplyId = ReplyId(7);

    /// Three busy circuits on the first of three relays, and nine nodes with failed moves.
    fn request(dry_run: bool) -> Event {
        let circuit = |circuit| CircuitLoad {
            node: NodeId(10),
            peer: NodeId(11),
            circuit: CircuitId(circuit),
            relay: NodeId(1),
            flows: 10,
        };
        let round_trips = (1..=3).flat_map(|relay| [10, 11].map(|node| ((NodeId(node), NodeId(relay)), 2_000)));
        let request = Request {
            dry_run,
            circuits: (1..=3).map(circuit).collect(),
            usable: (1..=3).map(NodeId).collect(),
            round_trips_us: round_trips.collect(),
            with_failed_moves: (20..29).map(NodeId).collect(),
        };
        Event::Requested { reply: REPLY, request: Box::new(request) }
    }

    fn on(rebalancer: &mut Rebalancer, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        rebalancer.on(Turn::default(), event, &mut effects);
        effects
    }

    #[test]
    fn dry_run_replies_with_the_plan_and_moves_nothing() {
        let effects = on(&mut Rebalancer::default(), request(true));
        let [Effect::Reply { report, .. }] = &effects[..] else { panic!("{effects:?}") };
        assert_eq!((report.moves.len(), report.retries.len()), (2, 0));
    }

    #[test]
    fn moves_run_one_at_a_time_and_a_failure_does_not_stop_the_rest() {
        let mut rebalancer = Rebalancer::default();
        assert!(matches!(on(&mut rebalancer, request(false))[..], [Effect::Move { .. }]));
        let failed = Event::Moved { reply: REPLY, error: Some("closed".to_owned()) };
        assert!(matches!(on(&mut rebalancer, failed)[..], [Effect::Move { .. }]));
        assert_eq!(on(&mut rebalancer, Event::Moved { reply: REPLY, error: None }).len(), CONCURRENT_RETRIES_MAX);

        let retried = |node| Event::Retried { reply: REPLY, node: NodeId(node), error: None };
        assert_eq!(on(&mut rebalancer, retried(20)), [Effect::Retry { reply: REPLY, node: NodeId(28) }]);
        for node in 21..28 {
            assert_eq!(on(&mut rebalancer, retried(node)), []);
        }
        let effects = on(&mut rebalancer, retried(28));
        let [Effect::Reply { report, .. }] = &effects[..] else { panic!("{effects:?}") };
        let errors: Vec<bool> = report.moves.iter().map(|(_, error)| error.is_some()).collect();
        assert_eq!((errors, report.retries.len()), (vec![true, false], 9));
        assert_eq!(rebalancer, Rebalancer::default());
    }
}
