//! Tests that a new container may migrate for its entire start period (AV-31).

use super::*;

/// A project whose `names` were just replaced, and whose containers were all healthy before.
fn updated(all: Vec<Service>, names: &[&str], start_period: Option<u64>) -> Bench {
    let mut bench = Bench::new(all.clone());
    bench.services.timing.start_period = start_period.map(Duration::from_secs);
    bench.steps();
    for name in names {
        bench.check(name, true).steps();
    }
    bench.wait(1_000).steps();
    bench.renew(changed(all, names));
    bench.steps();
    bench
}

#[test]
fn container_that_was_never_healthy_fails_only_after_the_start_period() {
    for main in ["web", "db"] {
        for (chosen, period) in [(None, 120), (Some(300), 300), (Some(900), 900)] {
            let all = vec![service("db", &[]), service("web", &[("db", Condition::Healthy)])];
            let mut bench = updated(all, &["db", "web"], chosen);
            bench.services.main = Some(main.to_owned());
            assert_eq!(bench.wait(30).check("db", false).steps(), "");
            assert_eq!(bench.wait(period - 31).steps(), "");
            assert_eq!(bench.failure(), "", "{main} {chosen:?}");
            let project_status = bench.services.project_status(bench.now());
            assert!(!project_status.may_prove && !project_status.is_main_starting, "{project_status:?}");
            assert!(!matches!(project_status.blocker, Some(StartBlocker::Failed(_))), "{project_status:?}");

            bench.wait(1).steps();
            assert_eq!(bench.failure(), "its service db is unhealthy", "{main} {chosen:?}");
        }
    }
}

#[test]
fn start_period_ends_when_the_container_is_healthy() {
    let all = vec![service("db", &[]), service("web", &[("db", Condition::Healthy)])];
    let mut bench = updated(all, &["db", "web"], None);
    assert_eq!(bench.wait(30).check("db", false).steps(), "");
    assert_eq!(bench.wait(60).check("db", true).steps(), "start web");
    assert!(bench.services.project_status(bench.now()).may_prove);
    assert_eq!(bench.failure(), "");
    bench.wait(1).check("db", false).steps();
    assert_eq!(bench.failure(), "its service db is unhealthy");
}

#[test]
fn first_start_wakes_up_at_the_end_of_the_start_period() {
    let mut bench = Bench::new(shop());
    bench.steps();
    bench.wait(30).check("db", false).steps();
    assert_eq!(bench.services.wake_at(bench.now()), bench.wait(90).now());
}

#[test]
fn service_may_keep_exiting_while_another_one_migrates() {
    type Change = fn(&mut Bench);
    // Each case lists the service that migrates, and how it shows that it has started and finished.
    let cases: [(&str, Change, Change); 3] = [
        ("web", |_| {}, |bench| bench.services.note_passed()),
        ("db", |bench| _ = bench.check("db", false), |bench| _ = bench.check("db", true)),
        ("migrate", |_| {}, |bench| _ = bench.exit("migrate", 0)),
    ];
    for (name, begin, finish) in cases {
        let worker = Service { restart: Some(RestartPolicy::Always), ..service("worker", &[]) };
        let mut bench = updated(vec![service(name, &[]), worker], &[name, "worker"], None);
        begin(&mut bench);
        for _ in 0..6 {
            assert_eq!(bench.wait(15).exit("worker", 1).steps(), "start worker", "{name}");
            assert_eq!(bench.failure(), "", "{name}");
        }
        finish(&mut bench);
        bench.wait(15).exit("worker", 1).steps();
        assert_eq!(bench.failure(), "", "this run began during the migration of {name}");
        bench.wait(15).exit("worker", 1).steps();
        assert_eq!(bench.failure(), "its service worker stopped with exit status 1", "{name}");
    }
}
