//! Runs the lease protocol simulation with few enough seeds for a debug build. `simulations lease` runs thousands.

use postroad_simulations::lease::{Defect, Plan, run, sweep};

// AV-52
// AV-51 is covered by five tests: cuts, drifting clocks and paused hosts (here); whole nodes by default; a voter that
// restarts; a real keeper; real containers.
#[test]
fn no_world_has_two_replicas() {
    let total = sweep(1, 40, None);
    assert_eq!(total.broken.map(|outcome| outcome.to_string()), None);
    assert!(total.worlds == 40 && total.faults > 10_000 && total.starts > 500, "{} {}", total.faults, total.starts);
}

#[test]
fn one_seed_is_one_world() {
    let plan = Plan { seed: 7, defect: None };
    assert_eq!(run(plan), run(plan));
}

// The other defects need more seeds, so the release tier checks them with `simulations lease --defects`.
#[test]
fn defects_are_found() {
    for defect in
        [Defect::NewestAnswer, Defect::VoteNotedLate, Defect::NoKeeper, Defect::EndedUnchecked, Defect::NoKillTimer]
    {
        assert!(sweep(1, 20, Some(defect)).broken.is_some(), "{defect:?}");
    }
}
