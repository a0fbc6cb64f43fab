//! The faults in each mesh scenario, and the expected results.

use std::time::Duration;

use super::{Plan, Scenario};

/// When faults start. By then, every prober has results for all of its servers.
const BEGIN: u64 = 300_000;

/// How long a crashed server is down.
const DOWN: u64 = 1_200_000;

/// How long after a fault a server may still be hidden.
const RETURN_WITHIN: u64 = 300_000;

/// Half the period of [`Scenario::OnAndOff`]. This is the worst case for probes every 30 s without jitter.
const FLAP_INTERVAL: u64 = 20_000;

/// The length of each overloaded and each normal phase in [`Scenario::Overload`].
const OVERLOAD_PHASE: u64 = 120_000;

/// The faults of a run. Times are in milliseconds since its beginning, and nodes and servers have the same numbers.
pub(super) struct Faults {
    plan: Plan,
}

/// The expected state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// The server receives connections.
    Shown,
    /// The server receives no connections.
    Hidden,
    /// Both states are acceptable.
    Any,
}

impl Faults {
    pub(super) const fn new(plan: Plan) -> Self {
        Self { plan }
    }

    /// When the run ends.
    pub(super) fn end(&self) -> u64 {
        match self.plan.scenario {
            Scenario::Crashes | Scenario::SiteDies => BEGIN + DOWN + 2 * RETURN_WITHIN,
            Scenario::NewLeader | Scenario::Silence => BEGIN + DOWN + RETURN_WITHIN,
            _ => BEGIN + ms(self.plan.lasting),
        }
    }

    /// When another node becomes the leader, if one does.
    pub(super) fn new_leader_at(&self) -> Option<u64> {
        (self.plan.scenario == Scenario::NewLeader).then_some(BEGIN + DOWN / 2)
    }

    /// The number of zones.
    pub(super) const fn zones(&self) -> usize {
        if matches!(self.plan.scenario, Scenario::SiteDies) { 2 } else { 4 }
    }

    /// The zone of a server.
    pub(super) const fn zone(&self, server: usize) -> usize {
        server * self.zones() / self.plan.servers
    }

    /// Whether the scenario's fault affects this server. The leader, number 0, is never affected.
    fn is_victim(&self, server: usize) -> bool {
        let all = self.plan.servers;
        match self.plan.scenario {
            Scenario::Crashes => {
                let every = (all / 10).max(3);
                server % every == 1 && server / every < 10
            }
            Scenario::SiteDies => self.zone(server) == 1,
            Scenario::NewLeader => server == all - 1,
            Scenario::Silence | Scenario::Overload => server == 1,
            Scenario::HeavyLoss | Scenario::OnAndOff => (1..=(all / 100).max(1)).contains(&server),
            Scenario::Loss5 | Scenario::Loss10 | Scenario::Loss20 => false,
        }
    }

    /// When the hosts that crash are started again.
    pub(super) fn restarts(&self) -> Option<(u64, Vec<usize>)> {
        let restarts = matches!(self.plan.scenario, Scenario::Crashes | Scenario::SiteDies);
        let victims = (0..self.plan.servers).filter(|server| self.is_victim(*server));
        restarts.then(|| (BEGIN + DOWN, victims.collect()))
    }

    pub(super) fn is_down(&self, node: usize, at: u64) -> bool {
        let until = match self.plan.scenario {
            Scenario::Crashes | Scenario::SiteDies => BEGIN + DOWN,
            Scenario::Silence => u64::MAX,
            _ => return false,
        };
        (BEGIN..until).contains(&at) && self.is_victim(node)
    }

    /// The share of the probes from a node to a server that fail.
    pub(super) fn loss(&self, from: usize, to: usize, at: u64) -> f64 {
        let is_victim = |node| self.is_victim(node);
        let began = at >= BEGIN;
        let fails = match self.plan.scenario {
            Scenario::Loss5 => return 0.05,
            Scenario::Loss10 => return 0.1,
            Scenario::Loss20 => return 0.2,
            Scenario::HeavyLoss if began && (is_victim(from) || is_victim(to)) => return 0.8,
            Scenario::Overload if self.is_overloaded(from, at) => return 0.9,
            Scenario::HeavyLoss | Scenario::Overload => false,
            Scenario::Crashes | Scenario::SiteDies | Scenario::Silence => self.is_down(to, at),
            Scenario::NewLeader => began && self.zone(from) == 0 && is_victim(to),
            Scenario::OnAndOff => began && is_victim(to) && (at / FLAP_INTERVAL).is_multiple_of(2),
        };
        f64::from(u8::from(fails))
    }

    /// The share of a node's reports that do not reach the leader.
    pub(super) fn report_loss(&self, from: usize, at: u64) -> f64 {
        match self.plan.scenario {
            Scenario::Silence => f64::from(u8::from((BEGIN + RETURN_WITHIN..BEGIN + DOWN).contains(&at))),
            Scenario::HeavyLoss => self.loss(from, 0, at),
            // Reports are sent again until they arrive.
            _ => 0.0,
        }
    }

    fn is_overloaded(&self, node: usize, at: u64) -> bool {
        self.plan.scenario == Scenario::Overload
            && self.is_victim(node)
            && at >= BEGIN
            && (at / OVERLOAD_PHASE).is_multiple_of(2)
    }

    /// The maximum lateness of a node's timers. An overloaded node may also have punctual timers but a saturated
    /// network.
    pub(super) fn lateness(&self, node: usize, at: u64) -> u64 {
        if self.is_overloaded(node, at) && (at / OVERLOAD_PHASE).is_multiple_of(4) { 4_000 } else { 0 }
    }

    /// Returns the start and end of the outage for which a server must get a verdict.
    pub(super) fn outage(&self, server: usize) -> Option<(u64, u64)> {
        let end = match self.plan.scenario {
            Scenario::Crashes | Scenario::SiteDies => BEGIN + DOWN,
            Scenario::NewLeader | Scenario::Silence | Scenario::HeavyLoss => u64::MAX,
            _ => return None,
        };
        self.is_victim(server).then_some((BEGIN, end))
    }

    pub(super) fn expected(&self, server: usize, at: u64) -> Expected {
        match self.outage(server) {
            Some((begin, end)) if (begin..end).contains(&at) => Expected::Hidden,
            Some((_, end)) if (end..end.saturating_add(RETURN_WITHIN)).contains(&at) => Expected::Any,
            _ => Expected::Shown,
        }
    }
}

pub(super) const fn ms(duration: Duration) -> u64 {
    duration.as_millis() as u64
}
