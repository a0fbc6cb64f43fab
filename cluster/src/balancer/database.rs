//! The behavior of the database balancer. It decides which node is the primary, which nodes receive reads, and which
//! connections to close.
//!
//! In this module, a *node* is a database server, not a Postroad node.
//!
//! | Topic | Module |
//! |---|---|
//! | Probe results | [`evidence`] |
//! | Configuration | [`settings`] |
//! | Choosing the primary | [`choice`] |
//! | Detecting Patroni | `patroni` |
//! | Closing write connections | `closing` |
//! | Choosing the nodes that receive reads | [`reads`] |
//! | Replication lag | [`lag`] |
//! | State that survives a restart | [`memory`] |
//! | Routing a single connection | [`routing`] |
//! | Scheduling probes | [`prober`] |
//! | Events, effects and log lines | [`event`] |
//! | The report that `status` shows | [`report`] |
//! | Passing state to the next worker | [`succession`] |

pub mod choice;
mod closing;
pub mod event;
pub mod evidence;
pub mod lag;
pub mod memory;
mod patroni;
pub mod prober;
pub mod reads;
pub mod report;
pub mod routing;
pub mod settings;
pub mod succession;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::event::{Effect, Event, LogEvent};
use super::epochs::{KnownEpoch, KnownEpochs};
use postroad_core::{
    behavior::{Behavior, ReplyId, Turn},
    collect::Collect,
    time::MonotonicTime,
};

use self::{
    choice::{ChoiceInput, NoPrimary, Target},
    evidence::{Evidence, ProbeAnswer, ProbeError, ProbeErrorKind, ProbeResult, Role},
    lag::LogPositionHistory,
    memory::{Memory, NodeMemory},
    report::{NodeReport, Report},
    routing::{ReadTarget, Routing},
    settings::Settings,
};

/// The balancer's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatabaseBalancer {
    /// The balancer's settings.
    pub settings: Settings,
    /// The configured nodes, as a map from id to address.
    pub listed: BTreeMap<String, String>,
    /// The probe results for each node.
    pub evidence: BTreeMap<String, Evidence>,
    /// The primary's log positions over time.
    pub history: LogPositionHistory,
    /// The latest routing decision.
    pub routing: Routing,
    /// The state that is persisted to disk.
    pub memory: Memory,
    /// The highest epochs that the balancers of the cluster have seen.
    pub agreed: KnownEpochs,
    /// The last logged state of each node.
    pub(crate) said: BTreeMap<String, Said>,
    /// The number of probe responses so far, used to assign sequence numbers.
    pub(crate) answers: u64,
    /// The sequence number of each node's latest probe response.
    pub(crate) numbers: BTreeMap<String, u64>,
    /// Nodes from the initial list whose first probe has not finished. Until this set is empty, the only primary that
    /// has responded may be an outdated one.
    pub(crate) unheard: BTreeSet<String>,
    /// The primary whose evidence expired without a failed probe, which means that this balancer itself was stalled.
    /// Write connections to that node stay open until a probe reports its state.
    pub(crate) doubted: Option<String>,
}

/// The last logged state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Said {
    Aside(String),
    Healthy { role: Role, epoch: u64, refuses: bool },
}

impl DatabaseBalancer {
    /// Creates a balancer for the listed nodes, using the state that a previous run persisted.
    #[must_use]
    pub fn new(settings: Settings, listed: BTreeMap<String, String>, memory: Memory) -> Self {
        let unheard = listed.keys().cloned().collect_set();
        // Epochs from a different database cluster are meaningless here.
        let foreign = settings.cluster.is_some() && memory.cluster.is_some() && settings.cluster != memory.cluster;
        let memory = if foreign { Memory::default() } else { memory };
        let evidence = listed.iter().map(|(node, address)| {
            let kept = memory.nodes.get(node).filter(|kept| kept.listed == *address);
            (node.clone(), kept.map_or_default(|kept| kept.evidence(memory.cluster.as_ref())))
        });
        let evidence = evidence.collect_map();
        Self {
            settings,
            memory,
            listed,
            evidence,
            history: LogPositionHistory::default(),
            routing: Routing::default(),
            agreed: KnownEpochs::new(),
            said: BTreeMap::new(),
            answers: 0,
            numbers: BTreeMap::new(),
            unheard,
            doubted: None,
        }
    }

    /// Returns the input for a routing decision at `now`.
    #[must_use]
    pub fn facts(&self, now: MonotonicTime) -> ChoiceInput<'_> {
        let cluster = self.settings.cluster.as_ref().or(self.memory.cluster.as_ref());
        ChoiceInput { now, settings: &self.settings, cluster, nodes: &self.evidence, history: &self.history }
    }

    /// Returns the primary once every node in the initial list has been probed.
    fn primary(&self, now: MonotonicTime) -> Result<Target, NoPrimary> {
        if self.unheard.is_empty() {
            return self.facts(now).primary();
        }
        Err(NoPrimary::Starting { nodes: self.unheard.iter().cloned().collect() })
    }

    /// Applies a new node list. A node keeps its evidence if its address is unchanged.
    fn relist(&mut self, nodes: BTreeMap<String, String>) {
        let before = core::mem::replace(&mut self.listed, nodes);
        let mut known = core::mem::take(&mut self.evidence);
        for (node, address) in &self.listed {
            let kept = if before.get(node) == Some(address) { known.remove(node) } else { None };
            self.evidence.insert(node.clone(), kept.unwrap_or_default());
        }
        self.said.retain(|node, _| self.listed.contains_key(node));
        self.numbers.retain(|node, _| self.listed.contains_key(node));
        self.unheard.retain(|node| self.listed.contains_key(node));
        // If the new list has no node from the known database cluster, it describes a different cluster.
        let is_known = |evidence: &Evidence| {
            let answer = evidence.answer.as_ref().map(|(_, answer)| answer).or(evidence.remembered.as_ref());
            answer.is_some_and(|answer| answer.cluster == self.memory.cluster)
        };
        if !self.evidence.values().any(is_known) {
            self.memory.cluster = None;
        }
        self.agree(self.agreed.clone());
    }

    /// Applies the epochs that other balancers have seen.
    pub fn agree(&mut self, epochs: KnownEpochs) {
        if self.settings.cluster.is_none() && self.memory.cluster.is_none() {
            self.memory.cluster = epochs.values().find_map(|known| known.cluster.clone());
        }
        let cluster = self.settings.cluster.as_ref().or(self.memory.cluster.as_ref());
        for (node, evidence) in &mut self.evidence {
            let same =
                |known: &&KnownEpoch| self.listed.get(node) == Some(&known.listed) && known.cluster.as_ref() == cluster;
            evidence.epoch_told = epochs.get(node).filter(same).map_or(0, |known| known.epoch);
        }
        self.agreed = epochs;
    }

    /// The epochs that this balancer has seen and the cluster has not recorded yet.
    #[must_use]
    pub fn unagreed(&self, now: MonotonicTime) -> KnownEpochs {
        let facts = self.facts(now);
        let found = self.listed.iter().filter_map(|(node, listed)| {
            let cluster = facts.valid_response(node).ok()?.cluster.clone();
            let evidence = self.evidence.get(node).filter(|evidence| !evidence.assumed && evidence.epoch_max > 0)?;
            let found = KnownEpoch { listed: listed.clone(), cluster, epoch: evidence.epoch_max };
            found.is_news(self.agreed.get(node)).then(|| (node.clone(), found))
        });
        found.collect_map()
    }

    /// Emits [`Effect::Remember`] if the state that must survive a restart has changed.
    fn remember(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let facts = self.facts(now);
        let kept = self.listed.iter().filter_map(|(node, listed)| {
            let evidence = self.evidence.get(node)?;
            let has_wrong_identity =
                evidence.answer.as_ref().is_some_and(|(_, answer)| facts.check_identity(node, answer).is_err());
            let before = || self.memory.nodes.get(node).filter(|kept| kept.listed == *listed).cloned();
            let is_chosen = self.routing.write.as_ref().is_ok_and(|target| target.node == *node);
            let kept = if has_wrong_identity { before() } else { NodeMemory::new(listed, evidence, is_chosen) };
            Some((node.clone(), kept?))
        });
        let nodes = kept.collect_map();
        let primary = self.routing.write.as_ref().ok().and_then(|target| self.evidence.get(&target.node));
        let cluster = primary.and_then(|evidence| evidence.answer.as_ref()?.1.cluster.clone());
        let memory = Memory { cluster: self.memory.cluster.clone().or(cluster), nodes };
        if memory != self.memory {
            self.memory = memory.clone();
            effects.push(Effect::Remember { memory: Box::new(memory) });
        }
    }

    fn on_probe_result(&mut self, now: MonotonicTime, node: &str, outcome: ProbeResult) {
        let facts = self.facts(now);
        let known = facts.valid_response(node).is_ok();
        let has_expected_identity = outcome.as_ref().is_ok_and(|answer| facts.check_identity(node, answer).is_ok());
        let is_behind = outcome.is_err()
            && matches!(
                facts.check_reads(node, self.routing.write.as_ref().ok()),
                Err(reads::ReadExclusion::Behind { .. })
            );
        let Some(evidence) = self.evidence.get_mut(node) else { return };
        self.unheard.remove(node);
        match outcome {
            Ok(mut answer) => {
                if answer.gaps.epoch {
                    answer.epoch = evidence.epoch_max;
                }
                if has_expected_identity {
                    evidence.epoch_max = evidence.epoch_max.max(answer.epoch);
                }
                evidence.failures = 0;
                evidence.failure = answer.refused.take();
                if evidence.failure.as_ref().is_some_and(|failure| failure.cause.affects_applications()) {
                    answer.connections = answer.connections_max;
                }
                evidence.answer = Some((now, answer));
                evidence.assumed = false;
                evidence.waits = 0;
                evidence.remembered = None;
                self.answers += 1;
                self.numbers.insert(node.to_owned(), self.answers);
            }
            // A node that rejects the probe is alive, so its last response stays valid (DB-14).
            Err(failure) => {
                if failure.cause.is_refusal() && evidence.answer.is_none() {
                    evidence.answer = evidence.remembered.take().map(|answer| (now, answer));
                }
                match &mut evidence.answer {
                    Some((at, answer)) if failure.cause.is_refusal() => {
                        *at = now;
                        // Applications would be rejected too, so the node counts as full and gets no reads.
                        if failure.cause.affects_applications() {
                            answer.connections = answer.connections_max;
                        }
                        // The node was lagging, and its old position does not show whether it has caught up, so its lag
                        // becomes unknown.
                        if is_behind {
                            answer.position = None;
                        }
                        evidence.failures = 0;
                        // A node that keeps the probe waiting may be hung, and a failover without epochs may replace
                        // it. After several waits, its role is therefore only assumed. Galera is exempt, because all of
                        // its nodes are primaries.
                        evidence.waits += u64::from(failure.cause == ProbeErrorKind::Busy && answer.galera.is_none());
                        evidence.assumed |= !known || evidence.waits >= self.settings.unhealthy_after;
                    }
                    _ => evidence.failures += 1,
                }
                evidence.failure = Some(failure);
            }
        }
    }

    /// Records the primary's log position.
    fn follow(&mut self, now: MonotonicTime, node: &str) {
        let leads = self.primary(now).is_ok_and(|primary| primary.node == node);
        let answer = self.evidence.get(node).and_then(|evidence| evidence.answer.as_ref());
        if leads && let Some(position) = answer.and_then(|(_, answer)| answer.position) {
            self.history.record(now, node, position);
        }
    }

    /// Logs each node's changes since its last log line.
    fn log_changes(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        for node in self.listed.keys() {
            let standing = self.facts(now).healthy(node);
            let before = self.said.get(node);
            let (logged_state, lines) = match standing {
                Err(choice::NodeExclusion::NeverProbed) => continue,
                // If a node has never responded, its first failure is logged immediately.
                Err(why) => {
                    let same = matches!(before, Some(Said::Aside(code)) if code == why.code());
                    let logged_state = Said::Aside(why.code().to_owned());
                    (logged_state, if same { vec![] } else { vec![LogEvent::Aside { node: node.clone(), why }] })
                }
                Ok(answer) => {
                    let failure = self.evidence.get(node).and_then(|evidence| evidence.failure.as_ref());
                    let refusal = failure.filter(|failure| failure.cause.is_refusal());
                    // Only a complete response clears the rejection.
                    let refused = matches!(before, Some(Said::Healthy { refuses: true, .. }));
                    let refuses = refusal.is_some() || (refused && failure.is_some());
                    let role = answer.role;
                    let epoch = answer.epoch;
                    let mut lines = changes(node, before, answer, refusal);
                    if refused && !refuses {
                        lines.push(LogEvent::Restored { node: node.clone(), role, epoch });
                    }
                    (Said::Healthy { role, epoch, refuses }, lines)
                }
            };
            effects.extend(lines.into_iter().map(|line| Effect::Log { line }));
            self.said.insert(node.clone(), logged_state);
        }
    }

    /// Recomputes the routing. Returns whether the write target changed, appeared or disappeared.
    fn decide(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) -> bool {
        self.log_changes(now, effects);
        let write = self.primary(now);
        let moved = place(&self.routing.write) != place(&write);
        let reworded = self.routing.write != write;
        let generation = self.routing.generation + u64::from(moved);
        let routing = self.route(now, generation, write);
        let changed = routing != self.routing;
        self.routing = routing;
        self.remember(now, effects);
        if changed {
            effects.push(Effect::Route { routing: Box::new(self.routing.clone()) });
        }
        let quiet = matches!(self.routing.write, Err(NoPrimary::Starting { .. }));
        if (moved || reworded) && !quiet {
            let line = match self.routing.write.clone() {
                Ok(target) => LogEvent::Primary { target, generation },
                Err(why) => LogEvent::NoPrimary { why, generation },
            };
            effects.push(Effect::Log { line });
        }
        let oldest = self.evidence.values().filter_map(|evidence| evidence.answer.as_ref()).map(|(at, _)| *at);
        let due = oldest.map(|at| at.saturating_add(self.settings.evidence_age_max())).filter(|due| *due > now).min();
        if let Some(at) = due {
            effects.push(Effect::ExpireAt { at });
        }
        moved
    }

    fn route(&self, now: MonotonicTime, generation: u64, write: Result<Target, NoPrimary>) -> Routing {
        let facts = self.facts(now);
        let primary = write.as_ref().ok();
        let readers = self.listed.keys().filter_map(|node| {
            let answer = facts.check_reads(node, primary).ok()?;
            Some(ReadTarget {
                target: Target { node: node.clone(), address: answer.address, epoch: answer.epoch },
                active: answer.active,
                connections: answer.connections,
                connections_max: answer.connections_max,
                answer: self.numbers.get(node).copied().unwrap_or_default(),
            })
        });
        Routing {
            generation,
            readers: readers.collect(),
            write,
            active_weight: self.settings.active_weight,
            connection_reserve: self.settings.connection_reserve,
        }
    }

    /// Builds the report that `status` shows.
    #[must_use]
    pub fn report(&self, now: MonotonicTime) -> Report {
        let facts = self.facts(now);
        let primary = self.primary(now);
        let nodes = self.listed.iter();
        let nodes = nodes.map(|(node, address)| NodeReport::new(&facts, node, address, primary.as_ref().ok()));
        Report {
            generation: self.routing.generation,
            no_primary: primary.as_ref().err().map(ToString::to_string),
            ambiguous: match &primary {
                Err(NoPrimary::Ambiguous { nodes }) => nodes.clone(),
                _ => Vec::new(),
            },
            nodes: nodes.collect(),
            primary: primary.ok(),
        }
    }

    fn reply(&self, now: MonotonicTime, reply: ReplyId, effects: &mut Vec<Effect>) {
        effects.push(Effect::Reply { reply, report: Box::new(self.report(now)) });
    }
}

/// Returns the identity of the primary: its node, address and epoch.
fn place(write: &Result<Target, NoPrimary>) -> Option<&Target> {
    write.as_ref().ok()
}

/// Returns the log lines for a healthy node whose last logged state is `before`.
fn changes(node: &str, before: Option<&Said>, answer: &ProbeAnswer, refusal: Option<&ProbeError>) -> Vec<LogEvent> {
    let node = node.to_owned();
    let role = answer.role;
    let epoch = answer.epoch;
    let Some(Said::Healthy { role: was, epoch: bore, refuses }) = before else {
        return vec![LogEvent::Restored { node, role, epoch }];
    };
    let mut lines = Vec::new();
    if let Some(failure) = refusal
        && !refuses
    {
        lines.push(LogEvent::Refuses { node: node.clone(), failure: failure.clone() });
    }
    if *was != role {
        lines.push(LogEvent::Role { node: node.clone(), from: *was, to: role });
    }
    if *bore != epoch {
        lines.push(LogEvent::Epoch { node, from: *bore, to: epoch });
    }
    lines
}

impl Behavior for DatabaseBalancer {
    const NAME: &'static str = "database";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let now = turn.now;
        match event {
            Event::Started => {
                effects.push(Effect::SetProbedNodes { nodes: self.listed.clone() });
                effects.push(Effect::Route { routing: Box::new(self.routing.clone()) });
                // After a handover, the balancer starts with inherited evidence, which must still expire on time.
                if self.answers > 0 {
                    self.expired(now, effects);
                }
            }
            Event::Nodes { nodes } => {
                if nodes != self.listed {
                    self.relist(nodes.clone());
                    let line = LogEvent::Nodes { nodes: nodes.keys().cloned().collect() };
                    effects.extend([Effect::Log { line }, Effect::SetProbedNodes { nodes }]);
                    // A reload never closes connections (DB-44). Only a probe result does.
                    self.decide(now, effects);
                }
            }
            Event::Probed { node, listed, outcome, lock } => {
                if self.listed.get(&node) == Some(&listed) {
                    self.record_patroni(&node, &outcome, lock);
                    let was_starting = !self.unheard.is_empty();
                    self.on_probe_result(now, &node, *outcome);
                    self.follow(now, &node);
                    let before = self.routed_primary();
                    if self.decide(now, effects) {
                        self.leave_primary(now, before, effects);
                    } else if self.is_uncertain_primary_resolved(&node, was_starting) {
                        self.close_writes(effects);
                    }
                }
            }
            Event::EvidenceExpired => self.expired(now, effects),
            Event::Agreed { epochs } => {
                self.agree(epochs);
                let before = self.routed_primary();
                if self.decide(now, effects) {
                    self.leave_primary(now, before, effects);
                }
            }
            Event::Asked { reply } => self.reply(now, reply, effects),
            Event::Leaving { reply } => {
                effects.push(Effect::Leave { predecessor: Box::new(self.as_predecessor(now)) });
                self.reply(now, reply, effects);
            }
        }
    }
}

#[cfg(test)]
mod tests;
