//! Tests fleets that grow step by step, as operators build them, and then lose all control nodes.

use postroad_simulations::{growth::Growth, run::run, scenario::Scenario};

#[track_caller]
fn assert_good(seed: u64, growth: Growth) {
    let report = run(&Scenario { flows: 0, growth: Some(growth), ..Scenario::without_faults(seed, 1) }, false);
    assert!(report.is_good(), "{report}");
}

#[test]
fn av50_voters_follow_the_relays_that_join_later() {
    assert_good(1, Growth { hosts: 5, relays: 2, workload_at: 3, has_old_release: true, cut_off: None });
}

#[test]
fn invariants_hold_in_randomly_growing_fleets() {
    let count = std::env::var("GROWTH_SEEDS").map_or(2, |count| count.parse().unwrap());
    for (seed, growth) in (1..).filter_map(|seed| Some((seed, Growth::draw(seed)?))).take(count) {
        assert_good(seed, growth);
    }
}
