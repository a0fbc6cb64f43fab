//! Runs full simulations with faults, and expects the checks to find no violations.

use postroad_simulations::{
    deploys::Kind,
    faults::{Fault, ScheduledFault},
    run::run,
    scenario::Scenario,
};

fn timed(at_ms: u64, fault: Fault) -> ScheduledFault {
    ScheduledFault { at_ms, fault }
}

#[test]
fn cluster_survives_partition_and_pause() {
    let faults = vec![
        timed(1_000, Fault::Partition { hosts: vec![0, 4], for_ms: 2_000 }),
        timed(4_000, Fault::Pause { host: 1, for_ms: 1_500 }),
    ];
    let report = run(&Scenario { flows: 5, faults, ..Scenario::without_faults(4, 8) }, false);
    assert!(report.is_good(), "{report}");
}

#[test]
fn host_started_hours_behind_recovers_when_clock_is_corrected() {
    let faults = vec![timed(2_000, Fault::ClockSet { host: 4, ahead_ms: -3 * 3_600_000 })];
    let report = run(&Scenario { flows: 3, faults, ..Scenario::without_faults(6, 4) }, false);
    assert!(report.is_good(), "{report}");
}

// Three of four relays are drained and resumed, two of them at a time: nothing is lost, and no flow stalls
// for 200 ms.
#[test]
fn drains_stall_flows_for_less_than_200_ms() {
    let faults = vec![
        timed(1_000, Fault::Drain { host: 3, for_ms: 3_000 }),
        timed(2_500, Fault::Drain { host: 0, for_ms: 3_000 }),
        timed(4_500, Fault::Drain { host: 1, for_ms: 3_000 }),
    ];
    let report = run(&Scenario { flows: 10, faults, ..Scenario::without_faults(5, 9) }, false);
    assert!(report.is_good(), "{report}");
    assert!(report.longest_stall < std::time::Duration::from_millis(200), "{report}");
}

// Random updates of every kind of workload, combined with random faults.
#[test]
fn random_rollouts_keep_invariants() {
    run_rollouts(Kind::Strict);
}

// Random container updates, on engines that hang, lose responses, and start or pull late.
#[test]
fn random_container_rollouts_keep_invariants() {
    run_rollouts(Kind::Adopted);
}

/// Runs the first seeds whose scenario includes this kind of workload.
fn run_rollouts(with: Kind) {
    let seeds = std::env::var("ROLLOUT_SEEDS").map_or(1, |count| count.parse().unwrap());
    let drawn = (1..).map(|seed| Scenario { flows: 0, ..Scenario::draw(seed, None) });
    let reports =
        drawn.filter(|scenario| scenario.workloads().contains(&with)).take(seeds).map(|scenario| run(&scenario, false));
    let bad: Vec<String> = reports.filter(|report| !report.is_good()).map(|report| report.to_string()).collect();
    assert!(bad.is_empty(), "{}", bad.join("\n"));
}
