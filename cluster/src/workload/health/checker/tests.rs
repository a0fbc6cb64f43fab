//! Tests of the checker, using programs whose health is a function of time.

use super::*;
use crate::workload::health::check_plan::{CheckPlan, CheckSpec};

/// A checker with a clock, in milliseconds. Checks take no time.
#[derive(Default)]
struct Fixture {
    checker: Checker,
    now: u64,
    due: Option<(u64, u64)>,
    checks: Vec<u64>,
    /// Each change of the verdict.
    reported: Vec<(u64, bool)>,
    failures: Vec<(u64, Remedy)>,
    /// Stops and reloads.
    others: Vec<(u64, Effect)>,
    /// Set while the engine is unresponsive. The value is whether the engine has started the replica.
    silence: Option<bool>,
}

impl Fixture {
    fn on(&mut self, event: Event, is_well: &impl Fn(u64) -> bool) {
        let mut effects = Vec::new();
        let now = self.now;
        self.checker.on(Turn { now: MonotonicTime(now * 1_000_000), ..Turn::default() }, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Check { epoch, .. } => {
                    self.checks.push(now);
                    let result = match self.silence {
                        Some(is_started) => Event::Unanswered { epoch, reason: "silent".to_owned(), is_started },
                        None => Event::Checked { epoch, failure: (!is_well(now)).then(|| "ill".to_owned()) },
                    };
                    self.on(result, is_well);
                }
                Effect::Tell { serves, .. } if self.reported.last().is_some_and(|(_, last)| *last) != serves => {
                    self.reported.push((now, serves));
                }
                Effect::Fail { remedy, .. } => self.failures.push((now, remedy)),
                Effect::TimerAfter { number, after } => self.due = Some((now + after.as_millis() as u64, number)),
                Effect::Stop { .. } | Effect::Reload { .. } | Effect::GiveWay { .. } => self.others.push((now, effect)),
                Effect::Tell { .. } | Effect::Report { .. } => {}
            }
        }
    }

    /// Watches a replica until the given time.
    fn run(&mut self, replica: &Watched, until: u64, is_well: impl Fn(u64) -> bool) -> &mut Self {
        self.on(Event::Changed { replica: Some(Box::new(replica.clone())) }, &is_well);
        while let Some((at, number)) = self.due.take_if(|(at, _)| *at <= until) {
            self.now = at;
            self.on(Event::Timer { number }, &is_well);
        }
        self.now = until;
        self
    }

    fn has_proved(&self) -> bool {
        self.checker.health().is_some_and(|health| health.has_proved)
    }
}

fn replica(spec: &CheckSpec) -> Watched {
    Watched { check: CheckPlan::of(Some(80), Some("/up"), Some(spec)), ..Watched::default() }
}

fn plain() -> Watched {
    replica(&CheckSpec::default())
}

fn on_trial(replica: Watched) -> Watched {
    Watched { prove_after: Some(Duration::from_mins(1)), ..replica }
}

// AV-31 is covered by three tests: timing and counts (this test), what fails a check, and routing.
#[test]
fn av31_two_failed_checks_restart_a_replica_and_two_passes_mark_it_healthy() {
    let mut fixture = Fixture::default();
    fixture.run(&plain(), 200_000, |at| (1_000..100_000).contains(&at) && at != 31_000);
    assert_eq!(fixture.checks, [0, 250, 500, 750, 1_000, 31_000, 61_000, 91_000, 121_000, 151_000]);
    assert_eq!(fixture.failures, [(151_000, Remedy::Restart)]);
    assert_eq!(fixture.checker.health(), None);
    fixture.run(&Watched { epoch: Epoch(1), ..plain() }, 210_000, |_| true);
    assert_eq!(fixture.reported, [(1_000, true), (151_000, false), (200_250, true)]);
}

#[test]
fn interval_and_threshold_are_configurable() {
    let mut fixture = Fixture::default();
    let spec = CheckSpec { interval_seconds: Some(5), threshold: Some(3), ..CheckSpec::default() };
    fixture.run(&replica(&spec), 60_000, |at| at == 0);
    assert_eq!((fixture.checks, fixture.failures), (vec![0, 5_000, 10_000, 15_000], vec![(15_000, Remedy::Restart)]));
}

#[test]
fn replica_that_turns_unhealthy_during_its_trial_is_never_proven() {
    for (ill_from, found) in [(40_000, 41_000), (60_000, 61_000)] {
        let mut fixture = Fixture::default();
        fixture.run(&on_trial(plain()), found - 1, |at| at < ill_from);
        assert!(!fixture.has_proved());
        fixture.run(&on_trial(plain()), 99_000, |at| at < ill_from);
        assert_eq!(fixture.failures, [(found, Remedy::Restart)]);
    }
}

#[test]
fn trial_ends_on_time_with_or_without_a_health_check() {
    for (replica, checks) in [(plain(), 62), (Watched::default(), 0)] {
        let mut fixture = Fixture::default();
        let replica = on_trial(replica);
        assert!(!fixture.run(&replica, 59_999, |_| true).has_proved());
        assert!(fixture.run(&replica, 60_000, |_| true).has_proved());
        assert_eq!(fixture.run(&replica, 100_000, |_| true).checks.len(), checks);
    }
}

#[test]
fn a_replica_that_misses_its_start_period_moves_restarts_or_waits() {
    let short = CheckSpec { start_period_seconds: Some(5), ..CheckSpec::default() };
    for (replica, second, remedy, comes_up) in [
        (Watched { may_move: true, ..plain() }, 120, Remedy::Move, false),
        (replica(&short), 5, Remedy::Restart, false),
        (plain(), 120, Remedy::Wait, true),
    ] {
        let mut fixture = Fixture::default();
        fixture.run(&replica, 400_000, |at| at > 300_000);
        let [(at, found)] = fixture.failures[..] else { panic!("{:?}", fixture.failures) };
        assert!((second * 1_000..=second * 1_000 + 2_000).contains(&at), "{at}");
        assert_eq!((found, !fixture.reported.is_empty()), (remedy, comes_up));
    }
}

#[test]
fn a_slow_program_gets_more_time_at_its_next_start() {
    let mut fixture = Fixture::default();
    let first = Watched { may_move: true, ..plain() };
    fixture.run(&first, 200_000, |_| false);
    fixture.run(&Watched { epoch: Epoch(1), ..first }, 500_000, |at| at > 400_000);
    assert_eq!((fixture.failures.len(), fixture.reported.len()), (1, 1));
}

#[test]
fn rediscovered_replica_keeps_serving_until_a_check_fails() {
    let mut checker = Checker::default();
    let mut effects = Vec::new();
    let found = Some(Box::new(Watched { is_found: true, ..plain() }));
    checker.on(Turn::default(), Event::Changed { replica: found }, &mut effects);
    assert_eq!(effects[0], Effect::Tell { epoch: Epoch(0), serves: true });
    effects.clear();
    checker.on(Turn::default(), Event::Checked { epoch: Epoch(0), failure: Some("ill".to_owned()) }, &mut effects);
    assert_eq!(effects[0], Effect::Tell { epoch: Epoch(0), serves: false });
}

#[test]
fn outdated_replica_stops_receiving_traffic_before_it_is_stopped() {
    let mut fixture = Fixture::default();
    fixture.run(&plain(), 10_000, |_| true).run(&Watched { is_outdated: true, ..plain() }, 99_000, |_| false);
    assert_eq!(fixture.reported, [(0, true), (10_000, false)]);
    assert_eq!((fixture.others, fixture.failures), (vec![(10_500, Effect::Stop { epoch: Epoch(0) })], vec![]));
}

#[test]
fn reload_is_sent_once_and_only_to_a_healthy_replica() {
    let mut fixture = Fixture::default();
    let ordered = Watched { reload: Version(9), ..plain() };
    fixture.run(&ordered, 5_000, |at| at >= 1_000).run(&ordered, 99_000, |_| true);
    assert_eq!(fixture.others, [(1_000, Effect::Reload { epoch: Epoch(0), order: Version(9) })]);
    fixture.run(&Watched { epoch: Epoch(1), reloaded: Version(9), ..ordered }, 200_000, |_| true);
    assert_eq!(fixture.others.len(), 1, "a replica that starts after the order needs no signal");
}

fn containers() -> Watched {
    Watched { check: Some(CheckPlan::of_containers(Some(80), None, None)), has_lease: true, ..Watched::default() }
}

#[test]
fn containers_get_no_traffic_until_their_health_check_passes() {
    let mut fixture = Fixture::default();
    fixture.run(&containers(), 5_000, |at| at >= 1_000);
    assert_eq!(fixture.reported, [(1_000, true)]);
}

#[test]
fn unresponsive_engine_neither_fails_nor_proves_a_replica() {
    let mut fixture = Fixture::default();
    let replica = on_trial(Watched { may_move: true, ..containers() });
    fixture.run(&replica, 10_000, |_| true).silence = Some(true);
    assert!(!fixture.run(&replica, 500_000, |_| true).has_proved());
    assert_eq!(fixture.checker.health().unwrap().failed_check.as_deref(), Some("silent"));
    fixture.silence = None;
    assert!(fixture.run(&replica, 501_000, |_| true).has_proved());
    assert_eq!((fixture.reported, fixture.failures, fixture.others), (vec![(0, true)], vec![], vec![]));

    let mut fixture = Fixture { silence: Some(true), ..Fixture::default() };
    fixture.run(&Watched { is_found: true, ..replica }, 500_000, |_| true);
    assert!(fixture.checker.health().unwrap().healthy_since.is_some(), "an existing replica keeps serving");
}

#[test]
fn start_delayed_by_the_engine_is_not_a_failure() {
    let gave_way = vec![(20_000, Effect::GiveWay { epoch: Epoch(0), reason: "silent".to_owned() })];
    for (is_started, may_move, others) in [(false, true, gave_way), (false, false, vec![]), (true, true, vec![])] {
        let mut fixture = Fixture { silence: Some(is_started), ..Fixture::default() };
        let replica = Watched { may_move, ..containers() };
        fixture.run(&replica, 500_000, |_| false).silence = None;
        fixture.run(&replica, 600_000, |at| at > 590_000);
        assert_eq!(fixture.reported.is_empty(), !others.is_empty(), "the start period begins when the engine recovers");
        assert_eq!((fixture.others, fixture.failures), (others, vec![]));
    }
}
