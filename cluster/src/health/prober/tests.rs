//! Tests probe scheduling, the prober's reports, and how a node detects that it is running late.

use super::*;
use crate::health::{server::ProbeSpec, view::ProbeStep};

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn target(changed: u64, is_own: bool) -> Target {
    Target { changed: Version(changed), address: "fra:443".into(), probe: ProbeSpec::default(), is_own, front: None }
}

fn view(targets: &[(&str, Target)]) -> HealthView {
    let targets = targets.iter().map(|(server, target)| (name(server), target.clone())).collect();
    HealthView { period_seconds: 30, targets, ..HealthView::default() }
}

fn on(prober: &mut Prober, at_ms: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    let turn = Turn { now: MonotonicTime(at_ms * 1_000_000), random: at_ms, ..Turn::default() };
    prober.on(turn, event, &mut effects);
    effects
}

/// Runs until `end_ms`, and returns the start time of each probe. A probe takes 20 ms, or the full timeout if it fails.
fn run(prober: &mut Prober, first: Vec<Effect>, end_ms: u64, responds: impl Fn(u64) -> bool) -> Vec<u64> {
    let mut began = Vec::new();
    let mut queue = first.into_iter().map(|effect| (0, effect)).collect::<Vec<_>>();
    while let Some((at, effect)) = queue.pop() {
        let (next, event) = match effect {
            Effect::ProbeAfter { server, timer, after_ms } => (at + after_ms, Event::ProbeTimer { server, timer }),
            Effect::Remember { .. } => continue,
            Effect::Probe { server, target, timeout_ms } => {
                began.push(at);
                let error = ProbeError { step: ProbeStep::Connect, detail: "timed out".into() };
                let success =
                    ProbeSuccess { steps_us: [(ProbeStep::Connect, 20_000)].into(), ..ProbeSuccess::default() };
                let (took, outcome) = if responds(at) { (20, Ok(success)) } else { (timeout_ms, Err(error)) };
                (at + took, Event::Probed { server, changed: target.changed, outcome })
            }
        };
        if next < end_ms {
            queue.extend(on(prober, next, event).into_iter().map(|effect| (next, effect)));
        }
    }
    began
}

#[test]
fn probes_are_jittered_and_come_sooner_after_a_failure() {
    let mut prober = Prober::new(1);
    let first = on(&mut prober, 0, Event::View { view: view(&[("fra", target(1, false))]) });
    let began = run(&mut prober, first, 600_000, |at| at < 300_000);
    assert!(began[0] < 3_000, "the first probe should start promptly");
    let gaps: Vec<(u64, u64)> = began.windows(2).map(|pair| (pair[0], pair[1] - pair[0])).collect();
    for (at, gap) in &gaps {
        let expected = if *at < 300_000 { 24_000..=36_000 } else { 12_000..=18_000 };
        assert!(expected.contains(gap), "{gap} ms after {at}");
    }
    assert!(gaps.iter().any(|(_, gap)| gap != &gaps[0].1), "probe intervals should be jittered");
    let report = prober.report(MonotonicTime(600_000_000_000));
    let fra = &report.probes[&name("fra")];
    assert!((began.len() as u64).abs_diff(fra.count) <= 1, "the last probe may be in flight");
    assert_eq!((fra.failed, report.is_late), (0b11_1111_1111, false));
    assert_eq!(fra.last.as_ref().map_err(|error| error.step), Err(ProbeStep::Connect));
    assert_eq!(prober.servers[&name("fra")].took.median_ms(&PROBE_BOUNDS_MS), Some(20));
}

#[test]
fn paused_prober_reports_that_it_is_late() {
    let mut prober = Prober::new(1);
    on(&mut prober, 0, Event::View { view: view(&[("fra", target(1, false))]) });
    let timer = || Event::ProbeTimer { server: name("fra"), timer: 1 };
    let outcome = || Ok(ProbeSuccess::default());
    let probed = || Event::Probed { server: name("fra"), changed: Version(1), outcome: outcome() };
    let is_late = |prober: &Prober, ms: u64| prober.report(MonotonicTime(ms * 1_000_000)).is_late;
    on(&mut prober, 2_000, timer());
    on(&mut prober, 2_020, probed());
    assert!(!is_late(&prober, 2_020));
    on(&mut prober, 60_000, timer());
    assert!(is_late(&prober, 60_000) && is_late(&prober, 105_000) && !is_late(&prober, 105_001));
    on(&mut prober, 200_000, probed());
    assert!(is_late(&prober, 200_000), "the probe exceeded its time limit");
}

#[test]
fn a_node_reports_its_own_service_down_only_once_it_was_up() {
    let is_healthy = |responds: fn(u64) -> bool| {
        let mut prober = Prober::new(1);
        let first = on(&mut prober, 0, Event::View { view: view(&[("fra", target(1, true))]) });
        run(&mut prober, first, 300_000, responds);
        prober.report(MonotonicTime(300_000_000_000)).probes[&name("fra")].is_healthy
    };
    assert_eq!(is_healthy(|_| true), Some(true));
    assert_eq!(is_healthy(|at| at < 100_000), Some(false));
    assert_eq!(is_healthy(|at| at < 280_000), Some(true), "a single failure should be ignored");
    assert_eq!(is_healthy(|_| false), None, "the address may be wrong");
}

#[test]
fn success_before_a_restart_counts_only_for_the_same_check() {
    let elsewhere = Target { address: "fra:80".into(), ..target(2, true) };
    for (now, end_ms, expected) in
        [(target(2, true), 300_000, Some(false)), (target(1, true), 10_000, None), (elsewhere, 300_000, None)]
    {
        let mut prober = Prober { answered: [(name("fra"), target(1, true))].into(), ..Prober::new(1) };
        let first = on(&mut prober, 0, Event::View { view: view(&[("fra", now)]) });
        run(&mut prober, first, end_ms, |_| false);
        assert_eq!(prober.report(MonotonicTime(0)).probes[&name("fra")].is_healthy, expected);
    }
}

#[test]
fn changing_a_server_resets_its_probe_state() {
    let mut prober = Prober::new(1);
    on(&mut prober, 0, Event::View { view: view(&[("ams", target(1, false)), ("fra", target(1, false))]) });
    let effects =
        on(&mut prober, 10, Event::View { view: view(&[("ams", target(1, false)), ("fra", target(2, false))]) });
    assert!(matches!(&effects[..], [Effect::ProbeAfter { timer: 3, .. }]), "{effects:?}");
    assert_eq!(
        on(&mut prober, 2_000, Event::ProbeTimer { server: name("fra"), timer: 2 }),
        [],
        "a stale timer should be ignored"
    );
    let old = Event::Probed { server: name("fra"), changed: Version(1), outcome: Ok(ProbeSuccess::default()) };
    assert_eq!(on(&mut prober, 2_010, old), []);
    on(&mut prober, 2_020, Event::View { view: HealthView::default() });
    assert_eq!(prober.report(MonotonicTime(0)), HealthReport::default());
}

#[test]
fn front_is_down_only_after_a_success_and_only_for_its_own_failures() {
    let failed = |step, detail: &str| Some(Err(ProbeError { step, detail: detail.to_owned() }));
    let refused = failed(ProbeStep::Connect, "connection refused");
    for (first, then, is_healthy) in [
        (Some(Ok(())), refused.clone(), false),
        (Some(Ok(())), failed(ProbeStep::Handshake, "certificate expired"), false),
        (Some(Ok(())), failed(ProbeStep::Name, "no answer in time"), true),
        (Some(Ok(())), failed(ProbeStep::Connect, "no route to host"), true),
        (Some(Ok(())), None, true),
        (refused.clone(), refused, true),
    ] {
        let mut prober = Prober::new(1);
        let own = Target { front: Some("fra:8443".into()), ..target(1, true) };
        on(&mut prober, 0, Event::View { view: view(&[("fra", own)]) });
        for front in [&first, &then, &then, &then] {
            let outcome = Ok(ProbeSuccess { front: front.clone(), ..ProbeSuccess::default() });
            on(&mut prober, 0, Event::Probed { server: name("fra"), changed: Version(1), outcome });
        }
        let report = prober.report(MonotonicTime(0));
        assert_eq!(report.probes[&name("fra")].is_healthy, Some(is_healthy), "{first:?}, then {then:?}");
    }
}
