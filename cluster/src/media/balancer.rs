//! The behavior of a media balancer. It combines its snapshot with the health that it observes on its own relay
//! sessions, and produces the routing that places requests.

use core::{fmt, time::Duration};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{
    limits::{REPORTS_PER_MAX_AGE, RETURN_AFTER},
    namespace::Namespace,
    placement::{Findings, Placement, RelayHealth, RelayState},
    table::{Mode, Table},
    view::{BalancerView, Timestamp},
};
use crate::{
    id::{Name, Version},
    limits::{REASON_BYTES_MAX, REPORT_INTERVAL},
    printable::cleaned,
};

/// The source of a balancer's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// The configuration agent, during this boot of the host.
    Agent {
        /// See [`Timestamp::boot`].
        boot: u64,
    },
    /// A file. The balancer observes relay health itself, so the routing never becomes stale.
    File,
}

/// Why a balancer cannot place a request. The reason is sent to the client (CA-13).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unplaced {
    /// No table lists this node as a balancer.
    NoTable,
    /// The snapshot is too old (CA-5).
    Stale {
        version: Version,
        /// The snapshot's age, or `None` if it has not been confirmed since the host booted.
        age: Option<Duration>,
        /// The maximum age.
        limit: Duration,
    },
    /// Every relay is down.
    NoRelay,
}

impl fmt::Display for Unplaced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoTable => f.write_str("no configuration: no media table names this balancer"),
            Self::Stale { version, age: Some(age), limit } => {
                let age = age.as_millis().div_ceil(1_000);
                let limit = limit.as_secs();
                write!(f, "stale configuration: {version} was last confirmed {age} s ago, and the limit is {limit} s")
            }
            Self::Stale { version, age: None, .. } => {
                write!(f, "stale configuration: the control plane has not confirmed {version} to this balancer yet")
            }
            Self::NoRelay => f.write_str("no relay: all relays are down"),
        }
    }
}

/// The data used to place requests. It is replaced atomically (CA-2).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    source: Source,
    view: Option<Box<BalancerView>>,
    /// The relay health that this balancer observes on its own sessions.
    local: BTreeMap<Name, RelayHealth>,
    /// The snapshot's findings, overridden by the local health wherever that is worse (CA-11).
    merged: Findings,
}

impl Routing {
    /// Creates a routing without a table.
    #[must_use]
    pub fn new(source: Source) -> Self {
        Self { source, view: None, local: BTreeMap::new(), merged: Findings::default() }
    }

    /// Returns the balancer's view from the snapshot.
    #[must_use]
    pub fn view(&self) -> Option<&BalancerView> {
        self.view.as_deref()
    }

    #[must_use]
    pub fn table(&self) -> Option<&Table> {
        self.view().map(|view| &view.table)
    }

    /// Returns the relay health that this balancer observes on its own sessions.
    #[must_use]
    pub const fn local(&self) -> &BTreeMap<Name, RelayHealth> {
        &self.local
    }

    /// Whether the relay is unreachable from this balancer.
    #[must_use]
    pub fn has_lost(&self, relay: &Name) -> bool {
        self.local.get(relay).is_some_and(|health| health.state == RelayState::Down)
    }

    /// Converts a local time to the timestamp that is reported to the agent.
    #[must_use]
    pub const fn timestamp(&self, at: MonotonicTime) -> Timestamp {
        match self.source {
            Source::Agent { boot } => Timestamp { boot, at },
            Source::File => Timestamp { boot: 0, at },
        }
    }

    /// Returns an upper bound on the age of the snapshot's health data.
    #[must_use]
    pub fn age(&self, now: MonotonicTime) -> Option<Duration> {
        self.timestamp(now).since(self.view()?.confirmed?)
    }

    /// Returns the table if it is fresh enough to place new requests.
    fn fresh_table(&self, now: MonotonicTime) -> Result<&Table, Unplaced> {
        let view = self.view().ok_or(Unplaced::NoTable)?;
        let age = self.age(now);
        let limit = view.table.max_age();
        if self.source == Source::File || age.is_some_and(|age| age <= limit) {
            return Ok(&view.table);
        }
        Err(Unplaced::Stale { version: view.version, age, limit })
    }

    /// Whether `other` would place every request on the same relay. If so, a mere confirmation does not need to wake
    /// any request (CA-8).
    #[must_use]
    pub fn places_like(&self, other: &Self, now: MonotonicTime) -> bool {
        let summary = |routing: &Self| (routing.view().map(|view| view.version), routing.fresh_table(now).is_ok());
        summary(self) == summary(other) && self.local == other.local && self.table() == other.table()
    }

    /// Places a new request.
    ///
    /// # Errors
    /// Returns the reason why the request is rejected.
    pub fn place(&self, now: MonotonicTime, namespace: &Namespace) -> Result<Placement, Unplaced> {
        self.merged.place(self.fresh_table(now)?, namespace).ok_or(Unplaced::NoRelay)
    }

    /// Returns the new placement of a request that is open at the relay `current`, or `None` if it stays there.
    ///
    /// Once the snapshot exceeds its maximum age, the request moves only if its relay is not up, and only to a relay
    /// with which this balancer has a session (CA-5).
    ///
    /// # Errors
    /// Returns the reason why no relay is left for the request.
    pub fn place_open(
        &self,
        now: MonotonicTime,
        namespace: &Namespace,
        current: &Name,
    ) -> Result<Option<Placement>, Unplaced> {
        let table = self.table().ok_or(Unplaced::NoTable)?;
        let placed = match self.place(now, namespace) {
            Err(Unplaced::Stale { .. }) if self.merged.state(table, current) == RelayState::Up => return Ok(None),
            Err(stale @ Unplaced::Stale { .. }) => self.connected(table).place(table, namespace).ok_or(stale)?,
            placed => placed?,
        };
        Ok(Some(placed).filter(|placed| placed.relay != *current))
    }

    /// Returns the relay that would take over a namespace if `current` died, unless that relay is draining.
    #[must_use]
    pub fn standby(&self, namespace: &Namespace, current: &Name) -> Option<Name> {
        let table = self.table()?;
        let mut findings = self.merged.clone();
        findings.health.entry(current.clone()).or_default().state = RelayState::Down;
        let next = findings.place(table, namespace)?.relay;
        (findings.state(table, &next) < RelayState::Draining).then_some(next)
    }

    /// Returns the relays for a request that goes to all of them. If the snapshot exceeds its maximum age, only relays
    /// with a session are included.
    #[must_use]
    pub fn active(&self, now: MonotonicTime) -> BTreeSet<&Name> {
        match self.fresh_table(now) {
            Ok(table) => self.merged.active(table),
            Err(_) => self.table().map_or_default(|table| self.connected(table).active(table)),
        }
    }

    /// Returns the findings with every relay marked as down that this balancer has not reached.
    fn connected(&self, table: &Table) -> Findings {
        let mut findings = self.merged.clone();
        for relay in table.relays.keys().filter(|relay| !self.local.contains_key(relay)) {
            findings.health.entry(relay.clone()).or_default().state = RelayState::Down;
        }
        findings
    }

    fn merge(&mut self) {
        self.merged = self.view().map_or_default(|view| view.findings.clone());
        // A redirected client does not use this balancer's network path to the relay, so local health does not apply
        // (CA-12).
        if self.source != Source::File && self.table().is_some_and(|table| table.mode == Mode::Redirect) {
            return;
        }
        for (relay, local) in &self.local {
            if local.state > self.merged.health.get(relay).map_or(RelayState::Up, |agreed| agreed.state) {
                let agreed = self.merged.health.remove(relay).and_then(|agreed| agreed.successor);
                let successor = agreed.or_else(|| local.successor.clone());
                self.merged.health.insert(relay.clone(), RelayHealth { successor, ..local.clone() });
            }
        }
    }
}

/// What the balancer observes on its own session with a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observation {
    /// The relay is responding.
    Answers,
    /// The relay sent GOAWAY, optionally with the `host:port` of a successor.
    GoAway(Option<String>),
    /// The relay is unreachable, for this reason.
    Lost(String),
}

/// The balancer's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MediaBalancer {
    routing: Routing,
    /// The time at which each recovering relay counts as up again.
    returns: BTreeMap<Name, MonotonicTime>,
}

/// An input to the balancer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The node has accepted and stored a snapshot, or the file was read.
    View(Option<Box<BalancerView>>),
    /// The latest observation of each relay.
    Observed(BTreeMap<Name, Observation>),
    /// A recovering relay may have been responding for long enough.
    ReturnTimer,
    /// A report is due.
    ReportTimer,
}

/// An action for the balancer's actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Use this routing from now on.
    Route(Box<Routing>),
    /// Log the observed health of a relay.
    LogRelay(Name, RelayHealth),
    /// Report now. If the node's regular reports are too infrequent, also send [`Event::ReportTimer`] after this time.
    Report(Option<Duration>),
    /// Send [`Event::ReturnTimer`].
    ReturnAt(MonotonicTime),
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::View(_) => "view",
            Self::Observed(_) => "observed",
            Self::ReturnTimer => "return-timer",
            Self::ReportTimer => "report-timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::View(_) => DeliveryClass::Latest { key: 0 },
            Self::Observed(_) => DeliveryClass::Latest { key: 1 },
            Self::ReturnTimer | Self::ReportTimer => DeliveryClass::Internal,
        }
    }
}

impl MediaBalancer {
    /// Creates a balancer that continues with an existing routing.
    #[must_use]
    pub const fn new(routing: Routing) -> Self {
        Self { routing, returns: BTreeMap::new() }
    }

    fn activate(&mut self, now: MonotonicTime, mut view: Option<Box<BalancerView>>) {
        if let Some(view) = &mut view {
            // A genuine report is never from the future, and a forged one would look fresh once that time arrives.
            let now = self.routing.timestamp(now);
            view.confirmed.take_if(|confirmed| confirmed.boot == now.boot && confirmed.at > now.at);
        }
        let tables = self.routing.view.as_ref().zip(view.as_ref());
        self.routing
            .local
            .retain(|relay, _| tables.is_some_and(|(old, new)| old.table.shares_relay(&new.table, relay)));
        self.routing.view = view;
    }

    fn observe(&mut self, relay: Name, observation: Observation) {
        let Some(table) = self.routing.table().filter(|table| table.relays.contains_key(&relay)) else { return };
        let known = self.routing.local.get(&relay);
        let health = |state, reason: &str, successor| RelayHealth {
            state,
            reason: cleaned(reason, REASON_BYTES_MAX),
            successor,
        };
        let health = match observation {
            Observation::Answers if known.is_none_or(|known| known.state == RelayState::Up) => RelayHealth::default(),
            Observation::Answers => health(RelayState::Returning, "it answers again", None),
            Observation::GoAway(to) => {
                health(RelayState::Draining, "it has sent GOAWAY", to.and_then(|to| table.relay_at(&to).cloned()))
            }
            // Keep the successor, so that the namespaces stay where the relay's GOAWAY sent them.
            Observation::Lost(reason) => {
                health(RelayState::Down, &reason, known.and_then(|known| known.successor.clone()))
            }
        };
        self.routing.local.insert(relay, health);
    }

    fn schedule_recoveries(&mut self, now: MonotonicTime) {
        let before = core::mem::take(&mut self.returns);
        for (relay, health) in self.routing.local.iter_mut().filter(|(_, health)| health.state == RelayState::Returning)
        {
            let due = before.get(relay).copied().unwrap_or(now.saturating_add(RETURN_AFTER));
            if due <= now {
                *health = RelayHealth::default();
            } else {
                self.returns.insert(relay.clone(), due);
            }
        }
    }
}

impl Behavior for MediaBalancer {
    const NAME: &'static str = "media balancer";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let before = self.routing.clone();
        let is_report_due = event == Event::ReportTimer;
        match event {
            Event::View(view) => self.activate(turn.now, view),
            Event::Observed(all) => {
                for (relay, observation) in all {
                    self.observe(relay, observation);
                }
            }
            Event::ReturnTimer | Event::ReportTimer => {}
        }
        self.schedule_recoveries(turn.now);
        self.routing.merge();
        let after = &self.routing;
        if *after != before {
            effects.push(Effect::Route(Box::new(after.clone())));
        }
        let changed = after.local.iter().filter(|(relay, health)| before.local.get(relay) != Some(health));
        effects.extend(changed.map(|(relay, health)| Effect::LogRelay(relay.clone(), health.clone())));
        effects.extend(self.returns.values().min().copied().map(Effect::ReturnAt));
        let needs_report = is_report_due || !after.places_like(&before, turn.now);
        if let Some(table) = after.table()
            && needs_report
            && after.source != Source::File
        {
            let interval = table.max_age() / REPORTS_PER_MAX_AGE;
            effects.push(Effect::Report(Some(interval).filter(|interval| *interval < REPORT_INTERVAL)));
        }
    }
}
