//! The behavior of a node's health prober. It schedules the probes of each server and tracks their recent results.

use core::{net::IpAddr, time::Duration};
use std::collections::BTreeMap;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
    collect::Collect,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use super::{
    limits::{
        ADDRESSES_PER_REPORT_MAX, FIRST_PROBE_WITHIN, OWN_FAILURES, PROBE_BOUNDS_MS, PROBE_LATE, PROBE_TIMEOUT_DIVISOR,
    },
    view::{HealthReport, HealthView, HostFigures, ProbeError, ProbeFigures, ProbeReport, ProbeStep, Target},
};
use crate::{
    histogram::Histogram,
    id::{Name, Version},
    vote::{PROBES_KEPT, Rules},
};

/// The state of a node's probes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Prober {
    /// Identifies this start of the node.
    pub run: u64,
    /// The time between two probes of a server.
    pub period: Duration,
    /// The last time at which a probe started or finished late.
    pub late_at: Option<MonotonicTime>,
    pub servers: BTreeMap<Name, ProbedServer>,
    /// The number of timers created so far, used to make their keys unique.
    pub timers: u64,
    /// The node's own services that have ever responded to its probes, including before this start. An entry has a
    /// `front` only if that address has responded too.
    #[serde(default, with = "Since::<3>")]
    pub answered: BTreeMap<Name, Target>,
    /// See [`HealthReport::host`].
    #[serde(default, with = "Since::<3>")]
    pub host: Option<HostFigures>,
}

/// A server that the node probes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProbedServer {
    pub target: Target,
    /// The key of its timer.
    pub timer: u64,
    /// When the next probe starts, or when the current probe started.
    pub due: MonotonicTime,
    /// The number of finished probes.
    pub count: u64,
    /// A bitmask of the recent probes that failed. The lowest bit is the newest probe.
    pub failed: u16,
    /// The result of the last probe.
    pub last: Option<Result<ProbeFigures, ProbeError>>,
    /// Whether any probe has succeeded since the node started.
    pub has_answered: bool,
    /// How long each step took.
    pub steps: BTreeMap<ProbeStep, Histogram>,
    /// How long all steps together took.
    pub took: Histogram,
    /// The `failed` bitmask of each address, if the server has several.
    #[serde(default, with = "Since::<3>")]
    pub addresses: BTreeMap<IpAddr, u16>,
}

/// A successful probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeSuccess {
    /// How long each step took, in microseconds.
    pub steps_us: BTreeMap<ProbeStep, u64>,
    /// When the server's certificate expires, if it presented one.
    pub certificate_ends: Option<WallTime>,
    /// Whether each address responded, if the server has several. Addresses to which this host has no route are
    /// omitted.
    #[serde(default, with = "Since::<3>")]
    pub addresses: BTreeMap<IpAddr, bool>,
    /// The result of probing [`Target::front`], if that probe finished in time.
    #[serde(default, with = "Since::<3>")]
    pub front: Option<Result<(), ProbeError>>,
}

/// An input to the prober.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The node has these servers to probe.
    View { view: HealthView },
    /// A probe is due.
    #[serde(rename = "KnockTimer")]
    ProbeTimer {
        server: Name,
        /// The timer's key. A timer with an older key belongs to an earlier specification.
        timer: u64,
    },
    /// A probe finished.
    #[serde(rename = "Knocked")]
    Probed {
        server: Name,
        /// The version of its specification.
        changed: Version,
        /// The probe's result.
        outcome: Result<ProbeSuccess, ProbeError>,
    },
    /// New load and memory figures for the host.
    Measured { host: HostFigures },
}

/// An action for the prober's actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Probe a server.
    #[serde(rename = "Knock")]
    Probe {
        server: Name,
        target: Target,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// Send [`Event::ProbeTimer`] later.
    #[serde(rename = "KnockAfter")]
    ProbeAfter {
        server: Name,
        /// The timer's key.
        timer: u64,
        after_ms: u64,
    },
    /// Persist [`Prober::answered`] for the next start.
    Remember { answered: BTreeMap<Name, Target> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::View { .. } => "view",
            Self::ProbeTimer { .. } => "knock-timer",
            Self::Probed { .. } => "knocked",
            Self::Measured { .. } => "measured",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::View { .. } => DeliveryClass::Latest { key: 0 },
            Self::Measured { .. } => DeliveryClass::Latest { key: 1 },
            Self::ProbeTimer { .. } | Self::Probed { .. } => DeliveryClass::Internal,
        }
    }
}

/// The mask for the bits that a failure history keeps.
const KEPT: u16 = (1 << PROBES_KEPT) - 1;

/// Whether two versions of a server are checked in the same way.
fn is_same_check(one: &Target, other: &Target) -> bool {
    (&one.address, &one.probe, one.is_own) == (&other.address, &other.probe, other.is_own)
}

/// Turns a successful local check into a failure if the client-facing address, which responded before, refuses the
/// connection or fails the handshake. Other errors are left to the vote, because a host may be unable to resolve or
/// reach its own public address.
fn apply_public_probe(success: ProbeSuccess) -> Result<ProbeSuccess, ProbeError> {
    match &success.front {
        Some(Err(error)) if error.step == ProbeStep::Handshake || error.is_connection_refused() => {
            Err(ProbeError { step: error.step, detail: format!("at the clients' address: {}", error.detail) })
        }
        _ => Ok(success),
    }
}

impl ProbedServer {
    /// Whether the node's own service is up. Returns `None` if the service has never responded, even in an `earlier`
    /// run, because the address may be wrong. A single failure does not count (MH-10).
    fn is_healthy(&self, earlier: bool) -> Option<bool> {
        let is_down = self.failed.trailing_ones() >= OWN_FAILURES;
        (self.target.is_own && (self.has_answered || earlier && is_down)).then_some(!is_down)
    }

    /// `remaining_addresses` is the number of addresses that still fit in the node's report.
    fn report(&self, earlier: bool, remaining_addresses: &mut usize) -> Option<ProbeReport> {
        let left = remaining_addresses.checked_sub(self.addresses.len());
        *remaining_addresses = left.unwrap_or(*remaining_addresses);
        Some(ProbeReport {
            changed: self.target.changed,
            count: self.count,
            failed: self.failed,
            last: self.last.clone()?,
            is_healthy: self.is_healthy(earlier),
            addresses: left.map_or_default(|_| self.addresses.clone()),
        })
    }
}

impl Prober {
    /// Creates a prober without any servers.
    #[must_use]
    pub fn new(run: u64) -> Self {
        Self { run, ..Self::default() }
    }

    /// Builds the report for the leader.
    #[must_use]
    pub fn report(&self, now: MonotonicTime) -> HealthReport {
        if self.servers.is_empty() {
            return HealthReport::default();
        }
        let fresh = Rules::every(self.period).fresh;
        let mut remaining_addresses = ADDRESSES_PER_REPORT_MAX;
        let probes = self.servers.iter().filter_map(|(name, server)| {
            Some((name.clone(), server.report(self.answered.contains_key(name), &mut remaining_addresses)?))
        });
        HealthReport {
            run: self.run,
            is_late: self.late_at.is_some_and(|at| now.duration_since(at) <= fresh),
            probes: probes.collect_map(),
            host: if self.servers.values().any(|server| server.target.is_own) { self.host } else { None },
            ..HealthReport::default()
        }
    }

    fn timeout(&self) -> Duration {
        self.period / PROBE_TIMEOUT_DIVISOR
    }

    fn follow(&mut self, turn: Turn, view: HealthView, effects: &mut Vec<Effect>) {
        self.period = Duration::from_secs(view.period_seconds);
        let is_same =
            |name: &Name, known: &ProbedServer| view.targets.get(name).is_some_and(|target| *target == known.target);
        self.servers.retain(|name, known| is_same(name, known));
        let remembered = self.answered.len();
        self.answered.retain(|name, known| view.targets.get(name).is_some_and(|target| is_same_check(known, target)));
        if self.answered.len() < remembered {
            effects.push(Effect::Remember { answered: self.answered.clone() });
        }
        for (name, target) in view.targets {
            if self.servers.contains_key(&name) {
                continue;
            }
            self.timers += 1;
            let timer = self.timers;
            // Spread the first probes, so that a server is not hit by all probers at the same time.
            let after_ms = turn.random_below(timer, FIRST_PROBE_WITHIN.as_millis() as u64);
            let due = turn.now.saturating_add(Duration::from_millis(after_ms));
            let server = ProbedServer {
                target,
                timer,
                due,
                count: 0,
                failed: 0,
                last: None,
                has_answered: false,
                steps: BTreeMap::new(),
                took: Histogram::default(),
                addresses: BTreeMap::new(),
            };
            self.servers.insert(name.clone(), server);
            effects.push(Effect::ProbeAfter { server: name, timer, after_ms });
        }
    }

    fn probe(&mut self, turn: Turn, name: Name, timer: u64, effects: &mut Vec<Effect>) {
        let timeout_ms = self.timeout().as_millis() as u64;
        let Some(server) = self.servers.get_mut(&name).filter(|server| server.timer == timer) else { return };
        if turn.now.duration_since(server.due) > PROBE_LATE {
            self.late_at = Some(turn.now);
        }
        server.due = turn.now;
        effects.push(Effect::Probe { server: name, target: server.target.clone(), timeout_ms });
    }

    fn on_probe_result(
        &mut self,
        turn: Turn,
        name: Name,
        changed: Version,
        outcome: Result<ProbeSuccess, ProbeError>,
        effects: &mut Vec<Effect>,
    ) {
        let period = self.period;
        let timeout = self.timeout();
        let Some(server) = self.servers.get_mut(&name).filter(|server| server.target.changed == changed) else {
            return;
        };
        let began = server.due;
        // After the process was suspended, its probes time out through no fault of the server.
        if turn.now.duration_since(began) > timeout + PROBE_LATE {
            self.late_at = Some(turn.now);
        }
        let known = self.answered.get(&name);
        let knows_front = known.is_some_and(|known| known.front == server.target.front);
        let front_responds = outcome.as_ref().is_ok_and(|success| success.front == Some(Ok(())));
        server.record_result(if knows_front { outcome.and_then(apply_public_probe) } else { outcome });
        if server.target.is_own && server.has_answered && (known.is_none() || front_responds && !knows_front) {
            let front = if front_responds { server.target.front.clone() } else { None };
            self.answered.insert(name.clone(), Target { front, ..server.target.clone() });
            effects.push(Effect::Remember { answered: self.answered.clone() });
        }
        // Add jitter, so that a periodic fault cannot hide between probes. After a failure, halve the interval (MH-10).
        let fifth = period.as_millis() as u64 / 5;
        let interval_ms = 4 * fifth + turn.random_below(server.timer, 2 * fifth + 1);
        let interval_ms = if server.failed & 1 == 1 { interval_ms / 2 } else { interval_ms };
        let due = began.saturating_add(Duration::from_millis(interval_ms)).max(turn.now);
        server.due = due;
        let after_ms = due.duration_since(turn.now).as_millis() as u64;
        effects.push(Effect::ProbeAfter { server: name, timer: server.timer, after_ms });
    }
}

impl ProbedServer {
    fn record_result(&mut self, outcome: Result<ProbeSuccess, ProbeError>) {
        self.count += 1;
        self.failed = ((self.failed << 1) | u16::from(outcome.is_err())) & KEPT;
        // If the first probe of an address fails, its entire history counts as failed. This way, restarting the prober
        // does not withdraw a claim.
        let next = |(address, answered): (&IpAddr, &bool)| {
            let before = self.addresses.get(address).copied().unwrap_or(if *answered { 0 } else { KEPT });
            (*address, ((before << 1) | u16::from(!answered)) & KEPT)
        };
        self.addresses = match &outcome {
            Ok(success) => success.addresses.iter().map(next).collect_map(),
            Err(_) => self.addresses.keys().map(|address| next((address, &false))).collect_map(),
        };
        self.has_answered |= outcome.is_ok();
        self.last = Some(outcome.map_err(ProbeError::cleaned).map(|success| {
            for (step, us) in &success.steps_us {
                self.steps.entry(*step).or_default().record(&PROBE_BOUNDS_MS, Duration::from_micros(*us));
            }
            let took = Duration::from_micros(success.steps_us.values().sum());
            self.took.record(&PROBE_BOUNDS_MS, took);
            ProbeFigures {
                took_ms: took.as_millis() as u32,
                usual_ms: self.took.median_ms(&PROBE_BOUNDS_MS).unwrap_or_default() as u32,
                certificate_ends: success.certificate_ends,
            }
        }));
    }
}

impl Behavior for Prober {
    const NAME: &'static str = "witness";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::View { view } => self.follow(turn, view, effects),
            Event::ProbeTimer { server, timer } => self.probe(turn, server, timer, effects),
            Event::Probed { server, changed, outcome } => self.on_probe_result(turn, server, changed, outcome, effects),
            Event::Measured { host } => self.host = Some(host),
        }
    }
}

#[cfg(test)]
mod tests;
