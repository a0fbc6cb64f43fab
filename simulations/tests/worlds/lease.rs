//! Runs the lease protocol simulation with few enough seeds for a debug build. `simulations lease` runs thousands.

use postroad_simulations::lease::{Defect, Plan, run, sweep};

// AV-52
// Five tests cover AV-51. This one covers partitions, clock drift and paused hosts. The others cover complete nodes
// with default settings, a voter restart, a real keeper, and real containers.
#[test]
fn lease_simulation_never_runs_two_replicas() {
    let total = sweep(1, 40, None);
    assert_eq!(total.broken.map(|outcome| outcome.to_string()), None);
    assert!(total.worlds == 40 && total.faults > 10_000 && total.starts > 500, "{} {}", total.faults, total.starts);
}

#[test]
fn same_seed_produces_identical_run() {
    let plan = Plan { seed: 7, defect: None };
    assert_eq!(run(plan), run(plan));
}

// The other defects need more seeds, so the release tier checks them with `simulations lease --defects`.
#[test]
fn lease_simulation_detects_injected_defects() {
    for defect in
        [Defect::NewestAnswer, Defect::VoteNotedLate, Defect::NoKeeper, Defect::EndedUnchecked, Defect::NoKillTimer]
    {
        assert!(sweep(1, 20, Some(defect)).broken.is_some(), "{defect:?}");
    }
}
