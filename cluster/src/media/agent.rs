//! The media configuration agent, which runs on the leader (CA-1). It turns the balancers' reports into findings about
//! relay health and load, and confirms them well before they reach the maximum age. It also measures how long each
//! version takes to reach each balancer.

mod health;
mod load;

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    collect::{Collect, StableSort},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{
    budget::Budget,
    limits::{CONFIRMATIONS_PER_MAX_AGE, EARLY_CONFIRMATIONS_MAX, FINDINGS_KEPT, REPORTS_PER_MAX_AGE, TABLES_KEPT},
    placement::Findings,
    record::{Arrival, Confirmation, MediaRecords, balancer_nodes},
    table::Table,
    view::{BalancerReport, Timestamp},
};
use crate::{
    capability::ClusterInfo,
    id::{Name, NodeId, Version},
    limits::{REPORT_INTERVAL, REPORT_STALE},
};

/// The part of the cluster state that the agent needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreed {
    version: Version,
    table: Table,
    findings: Findings,
    confirmed: BTreeMap<Name, Timestamp>,
    balancers: BTreeMap<NodeId, Name>,
}

impl Agreed {
    /// Returns `None` if no table has been published.
    #[must_use]
    pub fn of(records: &MediaRecords, cluster: &dyn ClusterInfo) -> Option<Box<Self>> {
        let (published, table) = records.current()?;
        Some(Box::new(Self {
            version: published.version,
            table: table.clone(),
            findings: published.findings.clone(),
            confirmed: records.confirmed.clone(),
            balancers: balancer_nodes(table, cluster),
        }))
    }

    /// Whether a balancer is rejecting viewers, or soon will, because it has no recent confirmation.
    fn is_overdue(&self, balancer: &Name, report: &BalancerReport) -> bool {
        let age = self.confirmed.get(balancer).and_then(|confirmed| report.made.since(*confirmed));
        age.is_none_or(|age| age > self.table.max_age() / 2)
    }
}

/// The last report of a balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// When the report arrived.
    pub at: MonotonicTime,
    pub report: BalancerReport,
}

impl Heard {
    /// Whether the report is recent enough to describe the balancer and its relays.
    #[must_use]
    pub fn is_fresh(&self, now: MonotonicTime, table: &Table) -> bool {
        now.duration_since(self.at) <= (table.max_age() / 2).min(REPORT_STALE)
    }
}

/// The propagation of one version to the balancers (CA-6).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    published: MonotonicTime,
    /// For each balancer of that version, the milliseconds until it reported that version or a later one.
    pub after_ms: BTreeMap<Name, Option<u64>>,
}

impl Rollout {
    /// Returns the last balancer to receive the version, once all of them have it.
    #[must_use]
    pub fn slowest(&self) -> Option<Arrival> {
        let (balancer, after_ms) = self.after_ms.iter().max_by_key(|(_, after_ms)| after_ms.unwrap_or(u64::MAX))?;
        Some(Arrival { balancer: balancer.clone(), after_ms: (*after_ms)? })
    }
}

/// The agent's state. A new leader starts with only the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Agent {
    term: Option<u64>,
    leads_since: MonotonicTime,
    agreed: Option<Box<Agreed>>,
    /// The last report of each balancer.
    pub heard: BTreeMap<Name, Heard>,
    /// The rollouts of the most recent versions in this term.
    pub rollouts: BTreeMap<Version, Rollout>,
    confirmation_due: MonotonicTime,
    early: Budget,
    /// A separate budget for health changes, so that no single balancer can exhaust it.
    urgent: Budget,
    is_proposing: bool,
    is_ticking: bool,
}

/// An input to the agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// This node became the leader in the given term, or is no longer the leader.
    LeadershipChanged(Option<u64>),
    /// The cluster state changed.
    StateChanged(Option<Box<Agreed>>),
    /// A node has reported.
    Reported {
        /// The node that sent the report.
        from: NodeId,
        report: Box<BalancerReport>,
    },
    /// The proposal of a confirmation finished, successfully or not.
    ProposalDone,
    /// It is time to decide.
    Tick,
}

/// An action for the agent's actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Propose a confirmation.
    Propose(Box<Confirmation>),
    /// Send [`Event::Tick`] after [`super::limits::AGENT_TICK`].
    TickLater,
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged(_) => "leadership-changed",
            Self::StateChanged(_) => "state-changed",
            Self::Reported { .. } => "reported",
            Self::ProposalDone => "proposal-done",
            Self::Tick => "tick",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged(_) => DeliveryClass::Latest { key: 0 },
            Self::StateChanged(_) => DeliveryClass::Latest { key: u64::MAX },
            Self::Reported { from, .. } => DeliveryClass::Latest { key: from.0 },
            Self::ProposalDone | Self::Tick => DeliveryClass::Internal,
        }
    }
}

impl Agent {
    fn state_changed(&mut self, now: MonotonicTime, agreed: Option<Box<Agreed>>) {
        let before = core::mem::replace(&mut self.agreed, agreed);
        let Some(agreed) = &self.agreed else { return };
        self.heard.retain(|balancer, _| agreed.table.balancers.contains(balancer));
        if self.term.is_none() || before.as_ref().is_some_and(|before| before.version == agreed.version) {
            return;
        }
        let is_known =
            |relay: &Name| before.as_ref().is_some_and(|before| before.table.shares_relay(&agreed.table, relay));
        for heard in self.heard.values_mut() {
            heard.report.relays.retain(|relay, _| is_known(relay));
        }
        let after_ms = agreed.table.balancers.iter().map(|balancer| (balancer.clone(), None)).collect_map();
        self.rollouts.insert(agreed.version, Rollout { published: now, after_ms });
        if self.rollouts.len() > TABLES_KEPT + FINDINGS_KEPT {
            self.rollouts.pop_first();
        }
    }

    fn reported(&mut self, now: MonotonicTime, from: NodeId, mut report: BalancerReport) {
        let agreed = if self.term.is_some() { self.agreed.as_ref() } else { None };
        let Some(balancer) = agreed.and_then(|agreed| agreed.balancers.get(&from)) else { return };
        // Reports arrive through two control nodes and may be reordered, so drop an older one. This applies only for
        // one interval, because a report with a forged timestamp would otherwise block all genuine reports.
        let last = self.heard.get(balancer).filter(|last| now.duration_since(last.at) < REPORT_INTERVAL);
        let overtaken_by = last.and_then(|last| last.report.made.since(report.made));
        if overtaken_by.is_some_and(|by| !by.is_zero()) {
            return;
        }
        for (_, rollout) in self.rollouts.range_mut(..=report.version.unwrap_or_default()) {
            if let Some(after_ms) = rollout.after_ms.get_mut(balancer) {
                after_ms.get_or_insert(now.duration_since(rollout.published).as_millis() as u64);
            }
        }
        report.clean();
        self.heard.insert(balancer.clone(), Heard { at: now, report });
    }

    /// Returns, for each balancer, the time from which the age of the findings is measured. The findings depend on half
    /// of the reports, so the findings are no newer than the median report, even if the balancer's own report is newer.
    fn confirmation_times(&self, now: MonotonicTime, table: &Table) -> BTreeMap<Name, Timestamp> {
        let mut fresh: Vec<_> = self.heard.iter().filter(|(_, heard)| heard.is_fresh(now, table)).collect();
        fresh.stable_sort_by_key(|(_, heard)| heard.at);
        let confirmed_at = fresh.iter().map(|&(balancer, heard)| {
            let reported_at = heard.report.made;
            let ahead = heard.at.duration_since(fresh[fresh.len() / 2].1.at);
            let at = MonotonicTime(reported_at.at.0.saturating_sub(ahead.as_nanos() as u64));
            (balancer.clone(), Timestamp { at, ..reported_at })
        });
        confirmed_at.collect_map()
    }

    /// Returns a confirmation if one is due or something has changed.
    fn decide(&mut self, now: MonotonicTime) -> Option<Confirmation> {
        let agreed = self.agreed.as_ref()?;
        if self.is_proposing {
            return None;
        }
        let table = &agreed.table;
        let fresh = self.heard.iter().filter(|(_, heard)| heard.is_fresh(now, table));
        let reports: BTreeMap<_, _> = fresh.map(|(balancer, heard)| (balancer, &heard.report)).collect_map();
        // The first balancer that reports to a new leader must not decide for all balancers.
        let is_new =
            now.duration_since(self.leads_since) <= (table.max_age() / REPORTS_PER_MAX_AGE).min(REPORT_INTERVAL);
        if reports.is_empty() || (is_new && reports.len() < table.balancers.len()) {
            return None;
        }
        let mut findings = health::judge(table, &agreed.findings, &reports);
        if now >= self.confirmation_due {
            self.confirmation_due = now.saturating_add((table.max_age() / CONFIRMATIONS_PER_MAX_AGE).min(REPORT_STALE));
            load::bound(table, &mut findings, reports.values().flat_map(|report| &report.namespaces));
        } else if findings != agreed.findings
            || reports.iter().any(|(balancer, report)| agreed.is_overdue(balancer, report))
        {
            let budget = if findings.health == agreed.findings.health { &mut self.early } else { &mut self.urgent };
            budget.take(now, EARLY_CONFIRMATIONS_MAX, Duration::from_mins(1)).ok()?;
        } else {
            return None;
        }
        self.is_proposing = true;
        Some(Confirmation {
            based_on: agreed.version,
            findings,
            reports: self.confirmation_times(now, table),
            arrived: self
                .rollouts
                .iter()
                .filter_map(|(version, rollout)| Some((*version, rollout.slowest()?)))
                .collect_map(),
        })
    }
}

impl Behavior for Agent {
    const NAME: &'static str = "agent";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::LeadershipChanged(term) if term == self.term => {}
            Event::LeadershipChanged(term) => {
                *self = Self { term, leads_since: turn.now, agreed: self.agreed.take(), ..Self::default() };
            }
            Event::StateChanged(agreed) => self.state_changed(turn.now, agreed),
            Event::Reported { from, report } => self.reported(turn.now, from, *report),
            Event::ProposalDone => self.is_proposing = false,
            Event::Tick => {
                self.is_ticking = false;
                effects.extend(self.decide(turn.now).map(Box::new).map(Effect::Propose));
            }
        }
        if !self.is_ticking && !self.heard.is_empty() {
            self.is_ticking = true;
            effects.push(Effect::TickLater);
        }
    }
}
