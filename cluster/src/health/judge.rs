//! The leader's health judge. It collects the probers' reports, runs the vote, and proposes changed results.
//!
//! Reports are soft state that a new leader does not have. Because a claim takes several probes, a new leader changes
//! no verdict until it has received enough reports itself.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
    collect::Collect,
    level::Level,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use self::{addresses::AddressVote, change::PendingChanges, memory::ProberMemory};
use super::{
    HealthAction,
    limits::{FRAME_INTERVAL, JUDGE_INTERVAL},
    sample::Sampler,
    server::{BadAddresses, HealthRecords, ServerRecord},
    view::HealthReport,
};
use crate::{
    capability::ClusterInfo,
    failure_domain::FailureDomain,
    id::{Name, NodeId},
    setting,
    vote::{self, Doubt, Opinion, Rules, Verdict},
};

mod addresses;
mod ballot;
mod change;
pub mod evidence;
pub mod memory;

/// The state of the judge.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Judge {
    /// The term in which this node is the leader.
    pub term: Option<u64>,
    /// When this node became the leader.
    pub since: MonotonicTime,
    /// The relevant part of the cluster state.
    pub agreed: Agreed,
    /// What each node has reported in this term.
    #[serde(rename = "witnesses")]
    pub probers: BTreeMap<NodeId, ProberMemory>,
    pub last: LastVote,
    /// The last time at which each server's mark was justified.
    pub marked_at: BTreeMap<Name, MonotonicTime>,
    /// When the judge started holding back new verdicts to batch them.
    pub holding_since: Option<MonotonicTime>,
    /// Whether a proposal is in flight.
    pub is_proposing: bool,
    /// The time of the last proposal.
    pub proposed_at: Option<MonotonicTime>,
    /// When the last history frame was recorded.
    pub framed_at: Option<MonotonicTime>,
}

/// The part of the cluster state that the vote needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Agreed {
    pub servers: BTreeMap<Name, ServerRecord>,
    /// The nodes, with their names and failure domains.
    pub nodes: BTreeMap<NodeId, (Name, FailureDomain)>,
    /// The thresholds that decide the vote.
    pub rules: Rules,
    /// Whether the cluster's format level can record that no prober reaches a marked server.
    #[serde(default, with = "Since::<2>")]
    pub records_unreached: bool,
    /// Whether it can record the bad addresses of a server.
    #[serde(default, with = "Since::<3>")]
    pub records_addresses: bool,
}

/// The result of the latest vote, for display.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastVote {
    /// Each prober's opinion of each server.
    pub opinions: BTreeMap<Name, BTreeMap<NodeId, Opinion>>,
    /// Servers whose node has stopped reporting.
    pub no_data: BTreeSet<Name>,
    /// Servers about which checkers disagree.
    pub disputed: BTreeSet<Name>,
    /// Probers whose claims did not count.
    pub discarded: BTreeMap<NodeId, Doubt>,
    /// Servers that have some bad addresses, but not all.
    #[serde(default, with = "Since::<3>")]
    pub bad_addresses: BTreeMap<Name, BadAddresses>,
}

/// The failures at one point in time, kept for the vote's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    /// The probers that could not reach a server, or not reliably.
    pub opinions: BTreeMap<Name, BTreeMap<NodeId, Opinion>>,
    /// Servers that got no new connections.
    pub verdicts: BTreeMap<Name, Verdict>,
}

/// An input to the judge.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// This node became the leader in `term`, or is no longer the leader.
    LeadershipChanged { term: Option<u64> },
    /// The part of the cluster state that the vote needs has changed.
    StateChanged { agreed: Box<Agreed> },
    /// A node has reported.
    Reported {
        /// The node that sent the report.
        from: NodeId,
        report: HealthReport,
        /// The relays to which it has a session.
        #[serde(default, with = "Since::<3>")]
        sessions: BTreeSet<NodeId>,
    },
    /// It is time to vote.
    VoteTimer,
    /// A proposal finished, successfully or not.
    ProposalDone,
}

/// An action for the judge's actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Propose what has changed.
    Propose { action: HealthAction },
    /// Add this frame to the history.
    Remember { frame: Frame },
    /// Send [`Event::VoteTimer`] later.
    VoteAfter { after_ms: u64 },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Reported { .. } => "reported",
            Self::VoteTimer => "vote-timer",
            Self::ProposalDone => "proposal-done",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: u64::MAX },
            Self::Reported { from, .. } => DeliveryClass::Latest { key: from.0 },
            Self::VoteTimer | Self::ProposalDone => DeliveryClass::Internal,
        }
    }
}

impl Agreed {
    /// Extracts the part of the cluster state that the vote needs.
    #[must_use]
    pub fn of(records: &HealthRecords, cluster: &dyn ClusterInfo) -> Self {
        let period = Duration::from_secs(cluster.setting(&setting::HEALTH_PROBE_SECONDS));
        let number = |known| cluster.setting(known) as usize;
        let rules = Rules {
            run_length: number(&setting::HEALTH_RUN_LENGTH),
            fresh: period * cluster.setting(&setting::HEALTH_FRESH_PERCENT) as u32 / 100,
            zone_quorum: number(&setting::HEALTH_ZONE_QUORUM),
            quorum: number(&setting::HEALTH_QUORUM),
            ..Rules::every(period)
        };
        let named = |(node, domain): (NodeId, &FailureDomain)| {
            cluster.node_name(node).map(|name| (node, (name.clone(), domain.clone())))
        };
        Self {
            servers: records.servers.clone(),
            nodes: cluster.domains().into_iter().filter_map(named).collect_map(),
            rules,
            records_unreached: cluster.check_level(Level(2)).is_ok(),
            records_addresses: cluster.check_level(Level(3)).is_ok(),
        }
    }

    /// Returns a node's name, or its id if the name is unknown.
    #[must_use]
    pub fn name(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |(name, _)| name.to_string())
    }

    /// Whether the node was assigned to probe the server. Only then do its reports count.
    fn is_prober(&self, sampler: &Sampler, node: NodeId, server: &Name) -> bool {
        let Some(record) = self.servers.get(server) else { return false };
        let own = record.spec.node;
        own == Some(node) || self.is_checker(node) || sampler.is_prober(node, server, own)
    }

    fn is_checker(&self, node: NodeId) -> bool {
        self.servers.values().any(|record| record.spec.checker && record.spec.node == Some(node))
    }
}

impl Judge {
    fn lead(&mut self, now: MonotonicTime, term: Option<u64>, effects: &mut Vec<Effect>) {
        if self.term == term {
            return;
        }
        let agreed = core::mem::take(&mut self.agreed);
        *self = Self { term, since: now, agreed, ..Self::default() };
        if term.is_some() {
            effects.push(Effect::VoteAfter { after_ms: JUDGE_INTERVAL.as_millis() as u64 });
        }
    }

    fn follow(&mut self, agreed: Agreed) {
        let same_specs = |(one, other): ((&Name, &ServerRecord), (&Name, &ServerRecord))| {
            one.0 == other.0 && one.1.spec == other.1.spec
        };
        let same_samples = self.agreed.nodes == agreed.nodes
            && self.agreed.servers.len() == agreed.servers.len()
            && self.agreed.servers.iter().zip(&agreed.servers).all(same_specs);
        self.agreed = agreed;
        self.probers.retain(|node, _| self.agreed.nodes.contains_key(node));
        for memory in self.probers.values_mut() {
            memory.was_asked &= same_samples;
        }
    }

    fn on_report(&mut self, now: MonotonicTime, from: NodeId, mut report: HealthReport, sessions: BTreeSet<NodeId>) {
        if self.term.is_none() || !self.agreed.nodes.contains_key(&from) {
            return;
        }
        let memory = self.probers.entry(from).or_default();
        // Ignore reports on unassigned servers, which would give the node more weight than other nodes.
        if !memory.was_asked || !memory.probes.keys().eq(report.probes.keys()) {
            let domains: Vec<_> = self.agreed.nodes.iter().map(|(node, (_, domain))| (*node, domain)).collect();
            let sampler = Sampler::new(&domains);
            report.probes.retain(|server, _| self.agreed.is_prober(&sampler, from, server));
            memory.was_asked = true;
        }
        memory.hear(now, report);
        memory.sessions = sessions;
    }

    fn vote(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        if self.term.is_none() {
            return;
        }
        effects.push(Effect::VoteAfter { after_ms: JUDGE_INTERVAL.as_millis() as u64 });
        let numbers = ballot::VoteIndex::new(&self.agreed);
        let ballots = self.ballots(turn, &numbers);
        let subjects = self.subjects(turn.now, &numbers);
        let mut judgement = vote::judge(&ballots, &subjects, &self.agreed.rules);
        let addresses = AddressVote {
            judge: self,
            now: turn.now,
            numbers: &numbers,
            ballots: &ballots,
            subjects: &subjects,
            judgement: &judgement,
        };
        let bad_addresses = addresses.count().amend(&mut judgement);
        let last = LastVote { bad_addresses, ..numbers.describe(&ballots, &judgement) };
        let marked_at = self.marks(turn.now, &numbers, &judgement, &last);
        let PendingChanges { results, held } = self.pending_changes(turn.now, &numbers, &judgement, &last, &marked_at);
        self.last = last;
        self.marked_at = marked_at;
        self.holding_since = held.then(|| self.holding_since.unwrap_or(turn.now));
        if self.framed_at.is_none_or(|at| turn.now.duration_since(at) >= FRAME_INTERVAL) {
            self.framed_at = Some(turn.now);
            effects.push(Effect::Remember { frame: self.frame() });
        }
        if !results.is_empty() && !self.is_proposing {
            self.is_proposing = true;
            self.proposed_at = Some(turn.now);
            effects.push(Effect::Propose { action: HealthAction::Judge { results } });
        }
    }
}

impl Judge {
    fn frame(&self) -> Frame {
        let wrong = |(name, opinions): (&Name, &BTreeMap<NodeId, Opinion>)| {
            let wrong = opinions.iter().filter(|(_, opinion)| **opinion != Opinion::Reached);
            let wrong: BTreeMap<_, _> = wrong.map(|(node, opinion)| (*node, *opinion)).collect_map();
            (!wrong.is_empty()).then(|| (name.clone(), wrong))
        };
        let verdict = |(name, record): (&Name, &ServerRecord)| Some((name.clone(), record.verdict.as_ref()?.verdict));
        Frame {
            opinions: self.last.opinions.iter().filter_map(wrong).collect_map(),
            verdicts: self.agreed.servers.iter().filter_map(verdict).collect_map(),
        }
    }
}

impl Behavior for Judge {
    const NAME: &'static str = "judge";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged { term } => self.lead(turn.now, term, effects),
            Event::StateChanged { agreed } => self.follow(*agreed),
            Event::Reported { from, report, sessions } => self.on_report(turn.now, from, report, sessions),
            Event::VoteTimer => self.vote(turn, effects),
            Event::ProposalDone => self.is_proposing = false,
        }
    }
}

#[cfg(test)]
mod tests;
