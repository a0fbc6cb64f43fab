//! The duties of the Raft leader.
//!
//! The leader renews policy leases, marks a relay as ready once a node has reached it, adds new control nodes as
//! learners, and audits the connections that are cut when a drain times out.

use std::collections::BTreeMap;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use crate::{
    command::Action,
    id::{NodeId, Version},
    limits::{DRAIN_REPORTED_AFTER, POLICY_LEASE_RENEW_INTERVAL},
    relays::drain::{self, Drain},
    report::FleetReport,
    shared::Shared,
};

/// The delay before a failed lease renewal is retried. After a long outage every lease has expired, and links reject
/// connections until a renewal succeeds.
const LEASE_RETRY_MS: u64 = 1_000;

/// The leader's state. Reports are soft state: they are never written to the log, and a new leader starts without them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Leader {
    /// The current term, if this node is the leader.
    pub term: Option<u64>,
    /// When this node last became the leader.
    pub since: WallTime,
    /// The newest report of each node.
    pub reports: BTreeMap<NodeId, Shared<FleetReport>>,
    /// When each report arrived.
    pub heard: BTreeMap<NodeId, MonotonicTime>,
    /// Whether each relay is ready, according to the replicated state.
    pub relays: BTreeMap<NodeId, bool>,
    /// The version at which each pending relay became pending. Older reports refer to its previous address.
    pub pending_since: BTreeMap<NodeId, Version>,
    /// Relays for which a proposal is in flight.
    pub proposed: BTreeMap<NodeId, bool>,
    /// The current cluster members, sorted. Reports from other nodes are discarded.
    pub nodes: Vec<NodeId>,
    /// Control nodes that are not in the Raft group yet, with their addresses.
    pub missing_members: BTreeMap<NodeId, String>,
    /// The control node that is being added as a learner.
    pub adding_learner: Option<NodeId>,
    /// Relays that are being drained.
    pub drains: BTreeMap<NodeId, Drain>,
}

/// The inputs of [`Leader`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// This node became the leader for `term`, or is not the leader if `term` is `None`.
    LeadershipChanged { term: Option<u64> },
    /// The replicated state changed.
    StateChanged {
        version: Version,
        nodes: Vec<NodeId>,
        /// Whether each relay is ready.
        relays: BTreeMap<NodeId, bool>,
        /// Control nodes that are not in the Raft group, with their addresses.
        strangers: BTreeMap<NodeId, String>,
        /// Relays that are being drained.
        drains: BTreeMap<NodeId, Drain>,
    },
    /// A node sent a report.
    Reported {
        /// The node that sent the report.
        from: NodeId,
        report: Box<FleetReport>,
    },
    /// An attempt to add a learner finished, successfully or not.
    LearnerAdded {
        /// The control node.
        node: NodeId,
    },
    /// A proposal completed.
    ProposalDone {
        /// The relay that the proposal concerned, if any.
        relay: Option<NodeId>,
    },
    /// The lease renewal timer fired.
    LeaseTimer,
    /// A drain timed out, so the relay disconnects its remaining connections.
    DrainTimer { relay: NodeId },
    /// A lease renewal was not committed.
    LeaseRenewalFailed,
}

/// The actions that the leader's actor performs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Propose an action. The resulting [`Event::ProposalDone`] carries `relay`.
    Propose {
        action: Box<Action>,
        /// The relay that the action concerns, if any.
        relay: Option<NodeId>,
    },
    /// Add a control node as a learner.
    AddLearner {
        /// The control node.
        node: NodeId,
        address: String,
    },
    /// Send [`Event::LeaseTimer`] later.
    PolicyLeaseAfter { after_ms: u64 },
    /// Schedule [`Event::DrainTimer`] for a relay, replacing any earlier timer.
    DrainTimerAfter { relay: NodeId, after_ms: u64 },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Reported { .. } => "reported",
            Self::LearnerAdded { .. } => "learner-added",
            Self::ProposalDone { .. } => "proposal-done",
            Self::LeaseTimer => "lease-timer",
            Self::DrainTimer { .. } => "drain-timer",
            Self::LeaseRenewalFailed => "lease-renewal-failed",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: u64::MAX },
            Self::Reported { from, .. } => DeliveryClass::Latest { key: from.0 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Leader {
    /// Proposes to mark each pending relay as ready once a node has reached it (RP-7). A relay can always reach itself,
    /// so its own report counts only while no other node is reporting.
    fn verify(&mut self, effects: &mut Vec<Effect>) {
        if self.term.is_none() {
            return;
        }
        let pending: Vec<NodeId> = self.relays.iter().filter(|(_, ready)| !**ready).map(|(relay, _)| *relay).collect();
        for relay in pending {
            if self.proposed.contains_key(&relay) {
                continue;
            }
            let alone = self.reports.keys().all(|from| *from == relay);
            let since = self.pending_since.get(&relay).copied().unwrap_or_default();
            let mut recent = self.reports.iter().filter(|(_, report)| report.snapshot >= since);
            let reached = recent.find_map(|(from, report)| match report.relays.get(&relay) {
                Some(Ok(round_trip_us)) if *from != relay || alone => Some((*from, *round_trip_us)),
                _ => None,
            });
            if let Some((from, round_trip_us)) = reached {
                self.proposed.insert(relay, true);
                let reason =
                    format!("reached by {from} in {}.{} ms", round_trip_us / 1_000, round_trip_us % 1_000 / 100);
                let action = Box::new(Action::RelayVerified { relay, ready: true, reason });
                effects.push(Effect::Propose { action, relay: Some(relay) });
            }
        }
    }
}

impl Leader {
    /// Adds a missing control node as a Raft learner, one at a time. The node must have sent a report, which shows that
    /// it is alive.
    fn add_next_learner(&mut self, effects: &mut Vec<Effect>) {
        if self.term.is_none() || self.adding_learner.is_some() {
            return;
        }
        let next = self.missing_members.iter().find(|(node, _)| self.reports.contains_key(node));
        if let Some((node, address)) = next {
            self.adding_learner = Some(*node);
            effects.push(Effect::AddLearner { node: *node, address: address.clone() });
        }
    }

    /// Starts a timer for each new drain, and for each drain whose deadline changed.
    fn drains(&mut self, wall: WallTime, drains: BTreeMap<NodeId, Drain>, effects: &mut Vec<Effect>) {
        let before = core::mem::replace(&mut self.drains, drains);
        self.await_ends(wall, effects, |relay, drain| before.get(&relay) != Some(drain));
    }

    /// Starts timers for the drains that match `which` and have not been audited yet.
    fn await_ends(&self, wall: WallTime, effects: &mut Vec<Effect>, which: impl Fn(NodeId, &Drain) -> bool) {
        let open = self.drains.iter().filter(|(relay, drain)| !drain.audited && which(**relay, drain));
        effects.extend(open.map(|(relay, drain)| {
            let after_ms = drain.ends.since(wall).as_millis() as u64;
            Effect::DrainTimerAfter { relay: *relay, after_ms }
        }));
    }

    /// Proposes an audit entry for the connections that a drain cuts, based on the last reports before its deadline
    /// (RP-40). If this leader was elected too late to have those reports, the entry says so, because later reports no
    /// longer show the connections.
    fn cut(&self, wall: WallTime, relay: NodeId, effects: &mut Vec<Effect>) {
        let Some(drain) = self.drains.get(&relay).filter(|drain| !drain.audited && self.term.is_some()) else { return };
        if drain.ends > wall {
            let after_ms = drain.ends.since(wall).as_millis() as u64;
            return effects.push(Effect::DrainTimerAfter { relay, after_ms });
        }
        let (circuits, flows) = drain::relay_load(relay, &self.reports);
        let began = drain.version;
        let action = if flows > 0 || self.since.after(DRAIN_REPORTED_AFTER) <= drain.ends {
            Action::AuditDrainEnded { relay, began, circuits, flows }
        } else {
            Action::AuditDrainUnreported { relay, began }
        };
        effects.push(Effect::Propose { action: Box::new(action), relay: None });
    }
}

impl Behavior for Leader {
    const NAME: &'static str = "leader";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged { term } => {
                if self.term == term {
                    return;
                }
                self.term = term;
                self.proposed.clear();
                self.adding_learner = None;
                self.reports.clear();
                self.heard.clear();
                if term.is_some() {
                    self.since = turn.wall;
                    // A drain's deadline may have passed while there was no leader.
                    self.await_ends(turn.wall, effects, |_, _| true);
                    effects.push(Effect::Propose { action: Box::new(Action::PolicyLeaseRenew), relay: None });
                    effects.push(Effect::PolicyLeaseAfter { after_ms: POLICY_LEASE_RENEW_INTERVAL.as_millis() as u64 });
                }
            }
            Event::StateChanged { version, nodes, relays, strangers, drains } => {
                self.drains(turn.wall, drains, effects);
                self.nodes = nodes;
                self.pending_since.retain(|relay, _| relays.get(relay) == Some(&false));
                for (relay, _) in relays.iter().filter(|(_, ready)| !**ready) {
                    self.pending_since.entry(*relay).or_insert(version);
                }
                self.relays = relays;
                self.missing_members = strangers;
                let nodes = &self.nodes;
                self.reports.retain(|from, _| nodes.binary_search(from).is_ok());
                self.heard.retain(|from, _| nodes.binary_search(from).is_ok());
                self.verify(effects);
                self.add_next_learner(effects);
            }
            Event::Reported { from, report } => {
                if self.nodes.binary_search(&from).is_ok() {
                    self.reports.insert(from, Shared::from(*report));
                    self.heard.insert(from, turn.now);
                    self.verify(effects);
                    self.add_next_learner(effects);
                }
            }
            Event::ProposalDone { relay } => {
                if let Some(relay) = relay {
                    self.proposed.remove(&relay);
                }
            }
            Event::LearnerAdded { node } => {
                if self.adding_learner == Some(node) {
                    self.adding_learner = None;
                }
            }
            Event::DrainTimer { relay } => self.cut(turn.wall, relay, effects),
            Event::LeaseRenewalFailed => {
                if self.term.is_some() {
                    effects.push(Effect::PolicyLeaseAfter { after_ms: LEASE_RETRY_MS });
                }
            }
            Event::LeaseTimer => {
                if self.term.is_some() {
                    effects.push(Effect::Propose { action: Box::new(Action::PolicyLeaseRenew), relay: None });
                    effects.push(Effect::PolicyLeaseAfter { after_ms: POLICY_LEASE_RENEW_INTERVAL.as_millis() as u64 });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relays::drain::RelayLoad;

    fn on(leader: &mut Leader, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        leader.on(Turn::default(), event, &mut effects);
        effects
    }

    #[test]
    fn leader_retries_a_failed_lease_renewal_soon() {
        let mut leader = Leader::default();
        assert_eq!(on(&mut leader, Event::LeaseRenewalFailed), []);
        on(&mut leader, Event::LeadershipChanged { term: Some(1) });
        assert_eq!(on(&mut leader, Event::LeaseRenewalFailed), [Effect::PolicyLeaseAfter { after_ms: 1_000 }]);
    }

    fn report(relay: u64, reached: Result<u64, &str>) -> FleetReport {
        let reached = reached.map_err(str::to_owned);
        FleetReport { relays: BTreeMap::from([(NodeId(relay), reached)]), ..FleetReport::default() }
    }

    fn agreed(relays: &[(u64, bool)]) -> Event {
        let relays = relays.iter().map(|(relay, ready)| (NodeId(*relay), *ready)).collect();
        let strangers = BTreeMap::from([(NodeId(3), "c3:9443".to_owned())]);
        let nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
        Event::StateChanged { version: Version(0), nodes, relays, strangers, drains: BTreeMap::new() }
    }

    // Whichever node is the leader at the deadline audits the connections that the drain cuts.
    #[test]
    fn drain_deadline_audits_the_remaining_circuits_and_flows() {
        let drain = Drain::new(Version(7), WallTime(1_000));
        let ends = drain.ends;
        let at = |leader: &mut Leader, wall: WallTime, event: Event| {
            let mut effects = Vec::new();
            leader.on(Turn { wall, ..Turn::default() }, event, &mut effects);
            effects
        };
        let drains = BTreeMap::from([(NodeId(2), drain)]);
        let nodes = vec![NodeId(1), NodeId(3)];
        let version = Version(0);
        let relays = BTreeMap::new();
        let strangers = BTreeMap::new();
        let agreed = Event::StateChanged { version, nodes, relays, strangers, drains };
        let mut leader = Leader::default();
        let waits = [Effect::DrainTimerAfter { relay: NodeId(2), after_ms: 600_000 }];
        assert_eq!(at(&mut leader, WallTime(1_000), agreed.clone()), waits);
        assert_eq!(at(&mut leader, WallTime(1_001), agreed), [], "an unchanged state must not start a timer");
        let timer = || Event::DrainTimer { relay: NodeId(2) };
        assert_eq!(at(&mut leader, ends, timer()), [], "only the leader should act");
        let waits = Effect::DrainTimerAfter { relay: NodeId(2), after_ms: 590_000 };
        assert_eq!(
            at(&mut leader, WallTime(11_000), Event::LeadershipChanged { term: Some(1) })[0],
            waits,
            "a new leader should start the timer"
        );
        assert_eq!(at(&mut leader, WallTime(11_000), timer()), [waits], "the deadline has not passed yet");
        let propose = |action| [Effect::Propose { action: Box::new(action), relay: None }];
        let nothing = Action::AuditDrainEnded { relay: NodeId(2), began: Version(7), circuits: 0, flows: 0 };
        assert_eq!(at(&mut leader, ends, timer()), propose(nothing), "no circuits or flows remained");
        let loads = BTreeMap::from([(NodeId(2), RelayLoad { circuits: 1, flows: 3 })]);
        for from in [1, 3] {
            let report = FleetReport { loads: loads.clone(), ..FleetReport::default() };
            on(&mut leader, Event::Reported { from: NodeId(from), report: Box::new(report) });
        }
        let cut = Action::AuditDrainEnded { relay: NodeId(2), began: Version(7), circuits: 1, flows: 3 };
        assert_eq!(at(&mut leader, ends, timer()), propose(cut));

        // A leader elected right at the deadline has no earlier report, and later reports show nothing.
        on(&mut leader, Event::LeadershipChanged { term: None });
        let effects = at(&mut leader, ends, Event::LeadershipChanged { term: Some(2) });
        assert_eq!(effects[0], Effect::DrainTimerAfter { relay: NodeId(2), after_ms: 0 });
        let unseen = Action::AuditDrainUnreported { relay: NodeId(2), began: Version(7) };
        assert_eq!(at(&mut leader, ends, timer()), propose(unseen));
        let drains = BTreeMap::from([(NodeId(2), Drain { audited: true, ..drain })]);
        let nodes = vec![NodeId(1), NodeId(3)];
        let relays = BTreeMap::new();
        let strangers = BTreeMap::new();
        let settled = Event::StateChanged { version, nodes, relays, strangers, drains };
        assert_eq!(at(&mut leader, ends, settled), []);
        assert_eq!(at(&mut leader, ends, timer()), [], "the drain was already audited");
    }

    // A relay is pending until a node has reached it.
    #[test]
    fn a_relay_is_ready_once_another_node_has_reached_it() {
        let mut leader = Leader::default();
        on(&mut leader, agreed(&[(2, false)]));
        assert_eq!(on(&mut leader, Event::Reported { from: NodeId(1), report: Box::new(report(2, Ok(900))) }), []);
        let effects = on(&mut leader, Event::LeadershipChanged { term: Some(4) });
        assert_eq!(effects.len(), 2, "expected an immediate lease and a renewal timer: {effects:?}");
        assert_eq!(
            on(&mut leader, Event::Reported { from: NodeId(1), report: Box::new(report(2, Err("no answer"))) }),
            []
        );
        assert_eq!(
            on(&mut leader, Event::Reported { from: NodeId(2), report: Box::new(report(2, Ok(10))) }),
            [],
            "a relay's own report does not count"
        );
        assert_eq!(
            on(&mut leader, Event::Reported { from: NodeId(9), report: Box::new(report(2, Ok(10))) }),
            [],
            "an unknown node's report does not count"
        );
        let effects = on(&mut leader, Event::Reported { from: NodeId(3), report: Box::new(report(2, Ok(4_100))) });
        let [Effect::Propose { action, relay: Some(NodeId(2)) }, Effect::AddLearner { .. }] = &effects[..] else {
            panic!("{effects:?}")
        };
        let reason = "reached by n3 in 4.1 ms".to_owned();
        assert_eq!(**action, Action::RelayVerified { relay: NodeId(2), ready: true, reason });
        assert_eq!(
            on(&mut leader, Event::Reported { from: NodeId(3), report: Box::new(report(2, Ok(4_000))) }),
            [],
            "a proposal is already in progress"
        );
    }

    #[test]
    fn moved_relay_becomes_ready_only_from_reports_about_its_new_address() {
        let at = |version, ready| {
            let nodes = vec![NodeId(1), NodeId(2)];
            let relays = BTreeMap::from([(NodeId(2), ready)]);
            let version = Version(version);
            let strangers = BTreeMap::new();
            let drains = BTreeMap::new();
            Event::StateChanged { version, nodes, relays, strangers, drains }
        };
        let by = |version| FleetReport { snapshot: Version(version), ..report(2, Ok(900)) };
        let mut leader = Leader::default();
        on(&mut leader, Event::LeadershipChanged { term: Some(1) });
        on(&mut leader, at(5, true));
        on(&mut leader, Event::Reported { from: NodeId(1), report: Box::new(by(5)) });
        assert_eq!(on(&mut leader, at(7, false)), [], "the report was about the old address");
        assert_eq!(on(&mut leader, at(8, false)), [], "the relay has been pending since version 7");
        assert_eq!(on(&mut leader, Event::Reported { from: NodeId(1), report: Box::new(by(6)) }), []);
        assert_eq!(on(&mut leader, Event::Reported { from: NodeId(1), report: Box::new(by(7)) }).len(), 1);
    }

    #[test]
    fn the_only_node_may_verify_its_own_relay() {
        let mut leader = Leader::default();
        on(&mut leader, agreed(&[(1, false)]));
        on(&mut leader, Event::LeadershipChanged { term: Some(1) });
        assert_eq!(on(&mut leader, Event::Reported { from: NodeId(1), report: Box::new(report(1, Ok(10))) }).len(), 1);
    }

    #[test]
    fn a_control_node_that_has_reported_becomes_a_learner() {
        let mut leader = Leader::default();
        on(&mut leader, Event::LeadershipChanged { term: Some(1) });
        assert_eq!(on(&mut leader, agreed(&[])), [], "the node has not reported yet");
        let learn = [Effect::AddLearner { node: NodeId(3), address: "c3:9443".into() }];
        assert_eq!(
            on(&mut leader, Event::Reported { from: NodeId(3), report: Box::new(FleetReport::default()) }),
            learn
        );
        assert_eq!(on(&mut leader, agreed(&[])), [], "only one request may be in flight");
        on(&mut leader, Event::LearnerAdded { node: NodeId(3) });
        assert_eq!(on(&mut leader, agreed(&[])), learn, "should retry while the node is not a learner");
    }

    #[test]
    fn only_a_leader_renews_leases() {
        let mut leader = Leader::default();
        assert_eq!(on(&mut leader, Event::LeaseTimer), []);
        on(&mut leader, Event::LeadershipChanged { term: Some(4) });
        assert_eq!(on(&mut leader, Event::LeaseTimer).len(), 2);
        on(&mut leader, Event::LeadershipChanged { term: None });
        assert_eq!(on(&mut leader, Event::LeaseTimer), []);
        assert!(leader.reports.is_empty());
    }
}
