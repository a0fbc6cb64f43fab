//! Schedules the probes of one database node. A probe starts every period even if the previous probe has not finished,
//! so N missed probes always take N periods (DB-10).

use core::time::Duration;
use std::collections::BTreeSet;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use super::{
    evidence::{LeaderLock, ProbeError, ProbeErrorKind, ProbeResult},
    settings::Settings,
};
use crate::balancer::limits::PROBE_EARLY_SHARE;

/// The prober of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Prober {
    pub node: String,
    /// The node's listed address.
    pub listed: String,
    /// The interval between the starts of consecutive probes, in milliseconds.
    pub period_ms: u64,
    /// The timeout of a probe in milliseconds.
    pub timeout_ms: u64,
    /// The maximum number of concurrent probes. It equals the number of failures that exclude the node, because more
    /// probes would add no information.
    pub at_once: u64,
    /// The number of probes started so far, which is also the number of the latest probe.
    pub probes: u64,
    /// The numbers of the probes in flight.
    pub under_way: BTreeSet<u64>,
}

/// An input to the prober.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// The prober starts.
    Started,
    /// The next probe is due.
    Due,
    /// A probe finished.
    Answered {
        /// The number of the probe.
        probe: u64,
        /// The node's response, or why the probe failed.
        outcome: Box<ProbeResult>,
        /// The state of the leader lock, if Patroni was queried.
        lock: Option<LeaderLock>,
    },
    /// A probe has timed out.
    Expired {
        /// The number of the probe.
        probe: u64,
    },
}

/// An action for the prober's actor to perform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Start a probe, and send [`Event::Expired`] if it times out.
    Probe {
        /// The number of the probe.
        probe: u64,
        /// The timeout in milliseconds.
        within_ms: u64,
    },
    /// Send [`Event::Due`] at this time.
    DueAt { at: MonotonicTime },
    /// Report to the balancer.
    Tell {
        /// The result of the probe.
        outcome: Box<ProbeResult>,
        /// The state of the leader lock according to Patroni.
        lock: Option<LeaderLock>,
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Due => "due",
            Self::Answered { .. } => "answered",
            Self::Expired { .. } => "expired",
        }
    }

    fn class(&self) -> DeliveryClass {
        DeliveryClass::Internal
    }
}

impl Prober {
    /// Creates a prober for `node` at its listed address.
    #[must_use]
    pub const fn new(node: String, listed: String, settings: &Settings) -> Self {
        let Settings { period_ms, timeout_ms, unhealthy_after, .. } = *settings;
        Self { node, listed, period_ms, timeout_ms, at_once: unhealthy_after, probes: 0, under_way: BTreeSet::new() }
    }

    fn begin(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        if (self.under_way.len() as u64) < self.at_once {
            self.probes += 1;
            self.under_way.insert(self.probes);
            effects.push(Effect::Probe { probe: self.probes, within_ms: self.timeout_ms });
        }
        let period = Duration::from_millis(self.period_ms);
        effects.push(Effect::DueAt { at: now.saturating_add(period.saturating_sub(period / PROBE_EARLY_SHARE)) });
    }

    /// Reports a probe's result, unless a later probe has already finished and made it obsolete.
    fn end(&mut self, probe: u64, outcome: Box<ProbeResult>, lock: Option<LeaderLock>, effects: &mut Vec<Effect>) {
        if self.under_way.contains(&probe) {
            self.under_way = self.under_way.split_off(&(probe + 1));
            effects.push(Effect::Tell { outcome, lock });
        }
    }
}

impl Behavior for Prober {
    const NAME: &'static str = "prober";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Started | Event::Due => self.begin(turn.now, effects),
            Event::Answered { probe, outcome, lock } => self.end(probe, outcome, lock, effects),
            Event::Expired { probe } => {
                let failure = ProbeError::new(ProbeErrorKind::Timeout, format_args!("{} ms", self.timeout_ms));
                self.end(probe, Box::new(Err(failure)), None, effects);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(prober: &mut Prober, at_ms: u64, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        let turn = Turn { now: time(at_ms), ..Turn::default() };
        prober.on(turn, event, &mut effects);
        effects
    }

    fn time(ms: u64) -> MonotonicTime {
        MonotonicTime::ZERO.saturating_add(Duration::from_millis(ms))
    }

    fn prober() -> Prober {
        Prober::new("a".into(), "a:1".into(), &Settings::default())
    }

    fn refused() -> Box<ProbeResult> {
        Box::new(Err(ProbeError::new(ProbeErrorKind::Refused, "")))
    }

    // DB-10, with `unreachable_node_is_excluded_after_three_failures`,
    // `hung_node_is_excluded_after_the_configured_number_of_misses` and
    // `tls_is_end_to_end_and_scram_channel_binding_works`.
    #[test]
    fn probe_starts_every_period_even_if_the_previous_is_pending() {
        let mut prober = prober();
        for (probe, at_ms) in [(1, 0), (2, 980), (3, 1_960)] {
            let due = Effect::DueAt { at: time(at_ms + 980) };
            let event = if probe == 1 { Event::Started } else { Event::Due };
            assert_eq!(on(&mut prober, at_ms, event), [Effect::Probe { probe, within_ms: 2_000 }, due]);
        }
        // The maximum number of probes is already in flight.
        assert_eq!(on(&mut prober, 2_000, Event::Due), [Effect::DueAt { at: time(2_980) }]);
        let expired = Err(ProbeError::new(ProbeErrorKind::Timeout, "2000 ms"));
        let expected_effects = [Effect::Tell { outcome: Box::new(expired), lock: None }];
        for probe in 1..=3 {
            assert_eq!(
                on(&mut prober, 1_020 + 980 * probe, Event::Expired { probe }),
                expected_effects,
                "each timeout should count as a miss"
            );
        }
    }

    #[test]
    fn ignores_an_older_probe_result_after_a_newer_one() {
        let mut prober = prober();
        on(&mut prober, 0, Event::Started);
        on(&mut prober, 980, Event::Due);
        let answered = |probe| Event::Answered { probe, outcome: refused(), lock: None };
        let expected_effects = [Effect::Tell { outcome: refused(), lock: None }];
        assert_eq!(on(&mut prober, 990, answered(2)), expected_effects);
        assert_eq!(on(&mut prober, 1_990, answered(1)), []);
        assert_eq!(on(&mut prober, 2_000, Event::Expired { probe: 1 }), []);
    }
}
