//! Tests of when a one-off service runs.

use super::{life::End, *};

impl Bench {
    /// Switches to the shop with this many changes to its migration, and returns whether the migration runs.
    fn migrates(&mut self, changes: usize, is_deploying: bool) -> bool {
        self.services.timing.is_deploying = is_deploying;
        self.renew((0..changes).fold(shop(), |all, _| changed(all, &["migrate"])));
        self.steps().contains("start migrate")
    }
}

#[test]
fn a_one_off_runs_whenever_a_deploy_changes_it_and_never_in_a_rollback() {
    // Each step is a deploy (d), a deploy whose migration fails (f) or a rollback (r), followed by a version.
    for (steps, expected) in [
        ("d1 d0 d1", "run run run"),
        ("d0 d1 d1", "skip run skip"),
        ("d1 r0 d1", "run skip run"),
        ("d1 r0 r1 r0", "run skip skip skip"),
        ("d1 r0 d0", "run skip skip"),
        ("f1 r0 d0", "run skip skip"),
        ("f1 d0", "run run"),
        ("f1 d1", "run run"),
        ("d1 f0 r1 r0", "run run skip skip"),
    ] {
        let mut bench = Bench::running();
        let mut found = Vec::new();
        for step in steps.split(' ') {
            let (kind, version) = step.split_at(1);
            let runs = bench.migrates(version.parse().unwrap(), kind != "r");
            if runs {
                assert_eq!(bench.exit("migrate", i32::from(kind == "f")).steps(), "", "{step} of {steps}");
            }
            assert_eq!(bench.after(End::Reload).steps(), "", "a reload after {step} of {steps}");
            found.push(if runs { "run" } else { "skip" });
        }
        assert_eq!(found.join(" "), expected, "{steps}");
    }
}

#[test]
fn a_failed_one_off_is_retried_only_by_its_policy_or_in_a_proven_revision() {
    for (is_deploying, restart, expected) in [
        (true, None, ""),
        (true, Some(RestartPolicy::OnFailure(None)), "start migrate"),
        (false, None, "start migrate"),
    ] {
        let mut all = shop();
        all[1].restart = restart;
        let mut bench = Bench::new(all);
        bench.services.timing.is_deploying = is_deploying;
        bench.steps();
        bench.check("db", true).wait(60).steps();
        for _ in 0..3 {
            assert_eq!(bench.wait(20).exit("migrate", 1).steps() + &bench.wait(5).steps(), expected);
            assert_eq!(
                bench.failure(),
                "its service migrate stopped with exit status 1",
                "every reported exit should count"
            );
        }
    }
}

#[test]
fn rollback_skips_migrations_and_does_not_wait_for_unchanged_services() {
    let mut bench = Bench::running();
    for removed in ["migrate+web", "web"] {
        bench.services.timing.is_deploying = true;
        bench.check("db", false).renew(changed(shop(), &["migrate", "web"]));
        assert_eq!(bench.steps(), format!("stop web, remove {removed}, create migrate+web, start migrate"));
        assert_eq!(bench.exit("migrate", 0).steps(), "start web");
        bench.services.timing.is_deploying = false;
        bench.renew(shop());
        assert_eq!(bench.steps(), "stop web, remove migrate+web, create web, start web");
    }
}
