//! The event loop of the mesh simulation, which processes probes, reports and votes in order.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    health::{
        HealthAction,
        judge::{self, Agreed, Judge},
        prober::{self, ProbeSuccess, Prober},
        view::{HealthReport, ProbeError, ProbeStep},
    },
    limits::REPORT_INTERVAL,
    report::FleetReport,
};
use postroad_core::{
    behavior::{Behavior as _, Turn},
    codec,
    time::{MonotonicTime, WallTime},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    FalseVerdict, Outcome, Plan,
    faults::{Expected, Faults, ms},
    fleet::{Fleet, node, server_name, server_number},
};

/// The start time of a run, chosen so that the clocks are far from zero.
const BEGAN: u64 = 1_000_000_000_000;

/// How long it takes to commit and apply a log entry.
const COMMIT_MS: u64 = 50;

/// Report sizes are sampled once per this many reports.
const SAMPLE_EVERY: u64 = 64;

/// A scheduled event.
enum Step {
    Prober(usize, prober::Event),
    Report(usize),
    /// An event for the judge of this term. Events for earlier terms are dropped.
    Judge(u64, judge::Event),
    Commit(HealthAction),
    NewLeader,
    Restart(usize),
}

/// The state of one mesh run.
pub(super) struct Mesh {
    plan: Plan,
    faults: Faults,
    fleet: Fleet,
    probers: Vec<Prober>,
    judge: Judge,
    terms: u64,
    /// The pending events, ordered by time and then by when they were scheduled.
    schedule: BTreeMap<(u64, u64), Step>,
    planned: u64,
    now: u64,
    rng: StdRng,
    /// For each server, when it first got a verdict and whether it has one now.
    hidden: Vec<(Option<u64>, bool)>,
    reports: u64,
    measured: (u64, u64),
    probes: u64,
    outcome: Outcome,
}

impl Mesh {
    pub(super) fn new(plan: Plan) -> Self {
        let faults = Faults::new(plan);
        let fleet = Fleet::new(WallTime(BEGAN), plan.servers, plan.period, |server| faults.zone(server));
        let victims = (0..plan.servers).filter(|server| faults.outage(*server).is_some()).count();
        let outcome = Outcome {
            plan,
            lasted: Duration::from_millis(faults.end()),
            victims,
            found: Vec::new(),
            returned: Vec::new(),
            false_verdicts: Vec::new(),
            removals: 0,
            additions: 0,
            entries: 0,
            report_bytes: 0.0,
            probes: 0.0,
        };
        Self {
            probers: vec![Prober::default(); plan.servers],
            judge: Judge::default(),
            terms: 0,
            schedule: BTreeMap::new(),
            planned: 0,
            now: 0,
            rng: StdRng::seed_from_u64(plan.seed),
            hidden: vec![(None, false); plan.servers],
            reports: 0,
            measured: (0, 0),
            probes: 0,
            plan,
            faults,
            fleet,
            outcome,
        }
    }

    /// Runs until the end.
    pub(super) fn live(mut self) -> Outcome {
        self.plan_at(0, Step::NewLeader);
        for server in 0..self.plan.servers {
            self.plan_at(0, Step::Restart(server));
        }
        if let Some(at) = self.faults.new_leader_at() {
            self.plan_at(at, Step::NewLeader);
        }
        if let Some((at, servers)) = self.faults.restarts() {
            for server in servers {
                self.plan_at(at, Step::Restart(server));
            }
        }
        while let Some(((at, _), step)) = self.schedule.pop_first().filter(|((at, _), _)| *at < self.faults.end()) {
            self.now = at;
            self.step(step);
        }
        self.measure()
    }

    fn plan_at(&mut self, at: u64, step: Step) {
        self.planned += 1;
        self.schedule.insert((at, self.planned), step);
    }

    fn turn(&mut self) -> Turn {
        let now = MonotonicTime((BEGAN + self.now) * 1_000_000);
        Turn { now, wall: self.wall(), random: self.rng.random() }
    }

    const fn wall(&self) -> WallTime {
        WallTime(BEGAN + self.now)
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Prober(from, event) if !self.faults.is_down(from, self.now) => self.prober(from, event),
            Step::Report(from) if !self.faults.is_down(from, self.now) => self.report(from),
            Step::Judge(term, event) if term == self.terms => self.judge(event),
            // The host is down, or does not lead any more.
            Step::Prober(..) | Step::Report(_) | Step::Judge(..) => {}
            Step::Commit(action) => self.commit(action),
            Step::NewLeader => {
                self.judge = Judge::default();
                self.terms += 1;
                self.judge(judge::Event::LeadershipChanged { term: Some(self.terms) });
                self.agree();
            }
            Step::Restart(server) => {
                self.probers[server] = Prober::new(self.rng.random());
                let view = self.fleet.view(server);
                self.prober(server, prober::Event::View { view });
                let first = self.rng.random_range(0..ms(REPORT_INTERVAL));
                self.plan_at(self.now + first, Step::Report(server));
            }
        }
    }

    fn prober(&mut self, from: usize, event: prober::Event) {
        let turn = self.turn();
        let mut effects = Vec::new();
        self.probers[from].on(turn, event, &mut effects);
        let late = self.faults.lateness(from, self.now);
        for effect in effects {
            let (after, event) = match effect {
                prober::Effect::ProbeAfter { server, timer, after_ms } => {
                    let late = if late > 0 { self.rng.random_range(0..late) } else { 0 };
                    (after_ms + late, prober::Event::ProbeTimer { server, timer })
                }
                prober::Effect::Remember { .. } => continue,
                prober::Effect::Probe { server, target, timeout_ms } => {
                    self.probes += 1;
                    let to = server_number(&server);
                    let fails = self.rng.random_bool(self.faults.loss(from, to, self.now));
                    let took = if fails { timeout_ms } else { self.round_trip(from, to) };
                    let outcome = if fails {
                        let detail = format!("no answer within {timeout_ms} ms");
                        Err(ProbeError { step: ProbeStep::Connect, detail })
                    } else {
                        let steps_us = [(ProbeStep::Connect, 1_000 * took)].into();
                        Ok(ProbeSuccess { steps_us, ..ProbeSuccess::default() })
                    };
                    (took, prober::Event::Probed { server, changed: target.changed, outcome })
                }
            };
            self.plan_at(self.now + after, Step::Prober(from, event));
        }
    }

    /// Returns the round-trip time between two servers, in milliseconds.
    fn round_trip(&mut self, from: usize, to: usize) -> u64 {
        let zones = self.faults.zone(from).abs_diff(self.faults.zone(to)) as u64;
        2 + 30 * zones + self.rng.random_range(0..5)
    }

    fn report(&mut self, from: usize) {
        self.plan_at(self.now + ms(REPORT_INTERVAL), Step::Report(from));
        let report = self.probers[from].report(MonotonicTime((BEGAN + self.now) * 1_000_000));
        self.reports += 1;
        if self.reports.is_multiple_of(SAMPLE_EVERY) {
            self.measured = (self.measured.0 + 1, self.measured.1 + bytes(&report));
        }
        if !self.rng.random_bool(self.faults.report_loss(from, self.now)) {
            let after = self.round_trip(from, 0);
            self.plan_at(
                self.now + after,
                Step::Judge(self.terms, judge::Event::Reported { from: node(from), report, sessions: [].into() }),
            );
        }
    }

    fn judge(&mut self, event: judge::Event) {
        let turn = self.turn();
        let mut effects = Vec::new();
        self.judge.on(turn, event, &mut effects);
        for effect in effects {
            match effect {
                judge::Effect::Propose { action } => self.plan_at(self.now + COMMIT_MS, Step::Commit(action)),
                judge::Effect::VoteAfter { after_ms } => {
                    self.plan_at(self.now + after_ms, Step::Judge(self.terms, judge::Event::VoteTimer));
                }
                judge::Effect::Remember { .. } => {}
            }
        }
    }

    fn commit(&mut self, action: HealthAction) {
        let change = self.fleet.change(self.wall(), action);
        self.outcome.entries += 1;
        self.outcome.removals += usize::from(change.removes);
        self.outcome.additions += usize::from(change.adds);
        self.compare();
        // Verdicts change only routes, which probers do not read, so no prober needs a new view.
        self.agree();
        self.judge(judge::Event::ProposalDone);
    }

    fn agree(&mut self) {
        let agreed = Agreed::of(&self.fleet.state.health, &self.fleet.state);
        self.judge(judge::Event::StateChanged { agreed: Box::new(agreed) });
    }

    /// Compares the verdicts with the expected states.
    fn compare(&mut self) {
        for server in 0..self.plan.servers {
            let record = &self.fleet.state.health.servers[&server_name(server)];
            let (first, was_hidden) = self.hidden[server];
            let is_hidden = record.verdict.is_some();
            if is_hidden == was_hidden {
                continue;
            }
            let outage = self.faults.outage(server);
            match (self.faults.expected(server, self.now), &record.verdict, outage) {
                (Expected::Shown, Some(verdict), _) => self.outcome.false_verdicts.push(FalseVerdict {
                    at: Duration::from_millis(self.now),
                    server: record.spec.address.clone().unwrap_or_default(),
                    evidence: verdict.evidence.clone(),
                }),
                (Expected::Hidden, Some(_), Some((began, _))) if first.is_none() => {
                    self.outcome.found.push(Duration::from_millis(self.now - began));
                }
                (Expected::Any | Expected::Shown, None, Some((_, ended))) => {
                    self.outcome.returned.push(Duration::from_millis(self.now - ended));
                }
                _ => {}
            }
            self.hidden[server] = (first.or(Some(self.now)), is_hidden);
        }
    }

    fn measure(mut self) -> Outcome {
        let node_seconds = self.outcome.lasted.as_secs_f64() * self.plan.servers as f64;
        let (count, bytes) = self.measured;
        self.outcome.report_bytes = bytes as f64 / count.max(1) as f64 / REPORT_INTERVAL.as_secs_f64();
        self.outcome.probes = self.probes as f64 / node_seconds;
        self.outcome.found.sort();
        self.outcome.returned.sort();
        self.outcome
    }
}

/// Returns how many bytes the health data adds to a node's report.
fn bytes(health: &HealthReport) -> u64 {
    let without = codec::encode(&FleetReport::default()).len();
    let with = codec::encode(&FleetReport { health: health.clone(), ..FleetReport::default() }).len();
    (with - without) as u64
}
