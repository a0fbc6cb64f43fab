//! The leader's behavior for DNS failover. It judges the ingress addresses, and runs the operator's DNS command for
//! each host name.
//!
//! Verdicts are written to the Raft log, but runs of the command are not. A new leader runs the command for every name,
//! which also completes any work that the previous leader left unfinished.

use core::net::{IpAddr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
    collect::Collect,
    level::Level,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{
    AddressState, DnsNode, DnsNodes, IngressReport, NameLists, is_any_reached, is_publishable, lists, targets,
};
use crate::{
    capability::ClusterInfo,
    health::limits::{DNS_COMMAND_RETRY, DNS_COMMAND_TIMEOUT, NODE_ADDRESSES_MAX, UNREACHED_PROBERS_MIN},
    id::NodeId,
    limits::REPORT_STALE,
    vote::Rules,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publisher {
    has_command: bool,
    /// The term in which this node is the leader. `since` is when that term started.
    term: Option<u64>,
    since: MonotonicTime,
    agreed: Agreed,
    /// The last report from each node in this term, with its arrival time.
    reports: BTreeMap<NodeId, (MonotonicTime, IngressReport)>,
    /// When another node last reported a working circuit to each ingress node, in this term.
    #[serde(default, with = "Since::<5>")]
    connected: BTreeMap<NodeId, MonotonicTime>,
    is_proposing: bool,
    /// The name and addresses of the command that is currently running.
    running: Option<(String, BTreeSet<IpAddr>)>,
    /// The last run for each name in this term.
    runs: BTreeMap<String, Run>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    addresses: BTreeSet<IpAddr>,
    ended: MonotonicTime,
    error: Option<String>,
}

/// The part of the cluster state that the publisher needs. It is empty below format level 4, so that nothing is
/// proposed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreed {
    nodes: DnsNodes,
    /// Every node of the cluster, with whether it serves a name.
    members: BTreeMap<NodeId, bool>,
    lists: NameLists,
    /// Whether the state can record isolated nodes, public nodes and plain HTTP ports.
    #[serde(default, with = "Since::<5>")]
    has_level_5: bool,
}

impl Agreed {
    #[must_use]
    pub fn new(nodes: &DnsNodes, cluster: &dyn ClusterInfo) -> Self {
        if cluster.check_level(Level(4)).is_err() {
            return Self::default();
        }
        let names = cluster.ingress_names();
        let serving = names.values().flat_map(BTreeMap::keys).copied().collect_set();
        let members = cluster.domains().into_iter().map(|(id, _)| (id, serving.contains(&id))).collect_map();
        let has_level_5 = cluster.check_level(Level(5)).is_ok();
        Self { nodes: nodes.clone(), members, lists: lists(nodes, &names), has_level_5 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    LeadershipChanged {
        term: Option<u64>,
    },
    StateChanged {
        agreed: Agreed,
    },
    /// `peers` are the ingress nodes to which the reporting node has a working circuit.
    Reported {
        from: NodeId,
        report: IngressReport,
        #[serde(default, with = "Since::<5>")]
        peers: BTreeSet<NodeId>,
    },
    VoteTimer,
    ProposalDone,
    CommandEnded {
        error: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    Propose {
        nodes: DnsNodes,
    },
    /// Send [`Event::VoteTimer`] after the vote interval.
    VoteLater,
    /// Run the command if a quorum confirms that this node is still the leader in `term`.
    RunCommand {
        term: u64,
        name: String,
        addresses: BTreeSet<IpAddr>,
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Reported { .. } => "reported",
            Self::VoteTimer => "vote-timer",
            Self::ProposalDone => "proposal-done",
            Self::CommandEnded { .. } => "command-ended",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: u64::MAX },
            Self::Reported { from, .. } => DeliveryClass::Latest { key: from.0 },
            Self::VoteTimer | Self::ProposalDone | Self::CommandEnded { .. } => DeliveryClass::Internal,
        }
    }
}

/// The votes on one address.
#[derive(Clone, Copy, Default)]
struct Votes {
    /// The number of probers that are still reporting, whether or not they have an opinion.
    probers: usize,
    reaching: usize,
    missing: usize,
}

impl Publisher {
    #[must_use]
    pub fn new(has_command: bool) -> Self {
        Self { has_command, ..Self::default() }
    }

    /// Whether the last run for the name used these addresses and succeeded.
    #[must_use]
    pub fn has_published(&self, name: &str, addresses: &BTreeSet<IpAddr>) -> bool {
        self.runs.get(name).is_some_and(|run| run.addresses == *addresses && run.error.is_none())
    }

    /// Returns the first name whose last run failed, with the reason.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.runs.iter().find_map(|(name, run)| Some(format!("{name}: {}", run.error.as_ref()?)))
    }

    fn lead(&mut self, now: MonotonicTime, term: Option<u64>, effects: &mut Vec<Effect>) {
        if self.term == term {
            return;
        }
        self.term = term;
        self.since = now;
        self.reports.clear();
        self.connected.clear();
        self.runs.clear();
        if term.is_some() {
            effects.push(Effect::VoteLater);
        }
    }

    /// Whether a node has stopped reporting. If it has not reported in this term, the timeout counts from the start of
    /// the term.
    fn is_unresponsive(&self, node: NodeId, now: MonotonicTime) -> bool {
        let heard = self.reports.get(&node).map_or(self.since, |(at, _)| *at);
        now.duration_since(heard) >= REPORT_STALE
    }

    /// Whether a node has lost both the control nodes and its peers. A host that has only lost the control nodes still
    /// serves its clients.
    fn is_isolated(&self, node: NodeId, before: AddressState, now: MonotonicTime) -> bool {
        let reported = self.reports.get(&node).map(|(at, _)| *at);
        match reported.max(self.connected.get(&node).copied()) {
            Some(last_contact) => now.duration_since(last_contact) >= REPORT_STALE,
            // A leader change must not restore an address (MH-22).
            None => before == AddressState::Isolated || self.is_unresponsive(node, now),
        }
    }

    fn count_votes(&self, now: MonotonicTime) -> BTreeMap<(NodeId, SocketAddr), Votes> {
        let mut all = BTreeMap::<_, Votes>::new();
        for prober in self.agreed.nodes.keys().filter(|prober| !self.is_unresponsive(**prober, now)) {
            for (node, address) in targets(&self.agreed.nodes, *prober) {
                let votes = all.entry((node, address)).or_default();
                votes.probers += 1;
                match self.reports.get(prober).and_then(|(_, report)| report.reaches.get(&address)) {
                    Some(true) => votes.reaching += 1,
                    Some(false) => votes.missing += 1,
                    None => {}
                }
            }
        }
        all
    }

    fn verdict(&self, node: NodeId, before: AddressState, votes: Votes, now: MonotonicTime) -> AddressState {
        if votes.reaching > 0 && votes.missing <= Rules::default().outweigh * votes.reaching {
            let is_isolated = self.agreed.has_level_5 && self.is_isolated(node, before, now);
            return if is_isolated { AddressState::Isolated } else { AddressState::Reached };
        }
        if self.is_unresponsive(node, now) {
            return AddressState::Dead;
        }
        // A leader change must not restore an address (MH-22).
        if !self.reports.contains_key(&node) {
            return before;
        }
        // The last remaining host has no prober that could confirm that it works.
        if votes.probers == 0 {
            return AddressState::Reached;
        }
        if votes.missing >= UNREACHED_PROBERS_MIN || matches!(before, AddressState::Dead | AddressState::Isolated) {
            return AddressState::Unreached;
        }
        before
    }

    /// Builds a node's record from its last report, before the vote is applied.
    fn node_record(&self, id: NodeId, serves_name: bool) -> DnsNode {
        let mut node = self.agreed.nodes.get(&id).cloned().unwrap_or_default();
        if let Some((_, report)) = self.reports.get(&id) {
            node.has_command = report.has_command;
            node.has_responder = report.has_responder;
            // A node that has just started does not know its addresses yet.
            if !report.addresses.is_empty() {
                let known = core::mem::take(&mut node.addresses);
                let is_other_port = |port: &u16| report.addresses.iter().all(|address| address.port() != *port);
                node.plain_port = report.plain_port.filter(|port| self.agreed.has_level_5 && is_other_port(port));
                let usable = report.addresses.iter().filter(|address| is_publishable(address.ip()));
                for address in usable.take(NODE_ADDRESSES_MAX) {
                    let state = known.get(address).copied().unwrap_or(AddressState::Unreached);
                    node.addresses.insert(*address, state);
                    if let Some(port) = node.plain_port {
                        // A new port starts with the other port's verdict, so that an upgrade changes no DNS record.
                        let plain = SocketAddr::new(address.ip(), port);
                        node.addresses.insert(plain, known.get(&plain).copied().unwrap_or(state));
                    }
                }
            }
        }
        if !serves_name {
            node.addresses.clear();
            node.plain_port = None;
            node.is_public = false;
        }
        node
    }

    /// Clears `is_public` for the nodes that clients reach although probers do not. If probers reach no ingress, one
    /// client clears all nodes, because a CDN may use only some of them.
    fn record_selective_firewalls(&self, nodes: &mut DnsNodes) {
        let admits_clients = |id: &NodeId, node: &DnsNode| {
            node.is_unreached() && self.reports.get(id).is_some_and(|(_, report)| report.has_new_client)
        };
        let clears_all = !is_any_reached(nodes) && nodes.iter().any(|(id, node)| admits_clients(id, node));
        for (id, node) in nodes {
            if clears_all || admits_clients(id, node) {
                node.is_public = false;
            }
        }
    }

    fn vote(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let votes = self.count_votes(now);
        let mut nodes = DnsNodes::new();
        for (id, serves_name) in &self.agreed.members {
            let mut node = self.node_record(*id, *serves_name);
            for (address, state) in &mut node.addresses {
                // Probers learn of an address from the log, so a new one is not judged yet.
                if self.agreed.nodes.get(id).is_some_and(|known| known.addresses.contains_key(address)) {
                    let votes = votes.get(&(*id, *address)).copied().unwrap_or_default();
                    *state = self.verdict(*id, *state, votes, now);
                    // An address without probers also counts as reached, which proves nothing about its firewall.
                    node.is_public |= self.agreed.has_level_5 && *state == AddressState::Reached && votes.reaching > 0;
                }
            }
            if node != DnsNode::default() {
                nodes.insert(*id, node);
            }
        }
        self.record_selective_firewalls(&mut nodes);
        if nodes != self.agreed.nodes && !self.is_proposing {
            self.is_proposing = true;
            effects.push(Effect::Propose { nodes });
        } else {
            self.run_next(now, effects);
        }
    }

    /// Runs the command for the due name that has waited longest, so that a failing name does not block the others.
    fn run_next(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let Some(term) = self.term else { return };
        // A run by the previous leader may last this long, and it must not overwrite a newer list.
        let may_overlap = now.duration_since(self.since) < DNS_COMMAND_TIMEOUT;
        if !self.has_command || self.running.is_some() || may_overlap {
            return;
        }
        let is_due = |name: &String, addresses: &BTreeSet<IpAddr>| {
            let Some(run) = self.runs.get(name) else { return true };
            run.addresses != *addresses || (run.error.is_some() && now.duration_since(run.ended) >= DNS_COMMAND_RETRY)
        };
        let due = self.agreed.lists.iter().filter(|(name, addresses)| is_due(name, addresses));
        let next = due.min_by_key(|(name, _)| self.runs.get(*name).map(|run| run.ended));
        if let Some((name, addresses)) = next {
            self.running = Some((name.clone(), addresses.clone()));
            effects.push(Effect::RunCommand { term, name: name.clone(), addresses: addresses.clone() });
        }
    }
}

impl Behavior for Publisher {
    const NAME: &'static str = "dns-publisher";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged { term } => self.lead(turn.now, term, effects),
            Event::StateChanged { agreed } => {
                self.reports.retain(|node, _| agreed.members.contains_key(node));
                self.connected.retain(|node, _| agreed.nodes.contains_key(node));
                self.runs.retain(|name, _| agreed.lists.contains_key(name));
                self.agreed = agreed;
                self.run_next(turn.now, effects);
            }
            Event::Reported { from, report, peers } => {
                if self.term.is_some() && self.agreed.members.contains_key(&from) {
                    self.reports.insert(from, (turn.now, report));
                    self.connected.extend(peers.into_iter().map(|peer| (peer, turn.now)));
                }
            }
            Event::VoteTimer => {
                if self.term.is_some() {
                    effects.push(Effect::VoteLater);
                    self.vote(turn.now, effects);
                }
            }
            Event::ProposalDone => self.is_proposing = false,
            Event::CommandEnded { error } => {
                if let Some((name, addresses)) = self.running.take()
                    && self.term.is_some()
                    && self.agreed.lists.contains_key(&name)
                {
                    self.runs.insert(name, Run { addresses, ended: turn.now, error });
                }
                self.run_next(turn.now, effects);
            }
        }
    }
}

#[cfg(test)]
mod tests;
