//! Mutation tests for the simulation's checks. Each mutation must be detected by the check that is meant for it, and
//! all but one within 200 seeds.

use std::io::Write;

use postroad_simulations::{
    deploys::{Deploy, Kind},
    faults::{Fault, ScheduledFault},
    mutation::Mutation,
    owners::{Accident, DataEvent},
    run::run,
    scenario::{ROLLOUTS_EVERY, Scenario},
    survival::{FaultKind, first_failure},
    sweep::sweep,
};

const SEEDS: u64 = 200;

/// Each seed needs three simulation runs, so these take about as long as a sweep of 30 seeds.
const OUTAGE_SEEDS: u64 = 10;

/// Returns the first seed in this range for which one of the checks in `by` detects the mutation. With earlier seeds,
/// the mutation may trip other checks.
fn search(mutation: Mutation, first: u64, count: u64, by: &[&str]) -> Option<u64> {
    let mut found = None;
    sweep(first, count, Some(mutation), |report| {
        if report.findings.iter().any(|finding| by.contains(&finding.check)) {
            found = Some(report.scenario.seed);
        }
        found.is_none()
    });
    found
}

/// Asserts that the mutation is detected, trying the `known` seed first. Any code change may alter what that seed does.
#[track_caller]
fn assert_found(mutation: Mutation, known: u64, by: &[&str]) {
    if search(mutation, known, 1, by).is_none() {
        let seed = search(mutation, 1, SEEDS, by);
        advise(mutation, seed.unwrap_or_else(|| panic!("{SEEDS} seeds did not find {mutation:?} by {by:?}")), known);
    }
}

/// Like [`assert_found`], for seeds with rollouts. Flows are left out, because they account for most of the run time.
#[track_caller]
fn assert_found_in_rollouts(mutation: Mutation, known: u64, by: &str) {
    let finds = |seed: &u64| {
        let scenario = Scenario { flows: 0, ..Scenario::draw(*seed, Some(mutation)) };
        !scenario.workloads().is_empty() && run(&scenario, false).findings.iter().any(|finding| finding.check == by)
    };
    if !finds(&known) {
        let seed = (1..=SEEDS / ROLLOUTS_EVERY).map(|number| number * ROLLOUTS_EVERY).find(finds);
        advise(mutation, seed.unwrap_or_else(|| panic!("{SEEDS} seeds did not find {mutation:?}")), known);
    }
}

/// Like [`assert_found`], for seeds that order certificates.
#[track_caller]
fn assert_found_in_orders(mutation: Mutation, known: u64, by: &str) {
    let finds = |seed: &u64| {
        let scenario = Scenario { flows: 0, ..Scenario::draw(*seed, Some(mutation)) };
        scenario.orders.is_some() && run(&scenario, false).findings.iter().any(|finding| finding.check == by)
    };
    if !finds(&known) {
        let seed = (1..=SEEDS).find(finds);
        advise(mutation, seed.unwrap_or_else(|| panic!("{SEEDS} seeds did not find {mutation:?}")), known);
    }
}

/// Like [`assert_found`], for clusters whose survival forecasts are compared with an actual loss.
#[track_caller]
fn assert_found_in_verdicts(mutation: Mutation, known: u64, kind: FaultKind) {
    let report = first_failure(known, 1, Some(mutation)).or_else(|| first_failure(1, SEEDS, Some(mutation)));
    let report = report.unwrap_or_else(|| panic!("{SEEDS} seeds did not find {mutation:?}"));
    assert!(report.faults.iter().any(|fault| fault.kind == kind), "{report}");
    if report.seed != known {
        advise(mutation, report.seed, known);
    }
}

fn advise(mutation: Mutation, seed: u64, known: u64) {
    let advice = format!("{mutation:?} is now found by seed {seed}, not {known}: its test is quicker with that\n");
    // The harness hides what a passing test prints with `eprintln!`.
    std::io::stderr().write_all(advice.as_bytes()).unwrap();
}

#[test]
fn detects_stale_goodbye_removing_new_registrations() {
    assert_found(Mutation::OldGoodbye, 7, &["sessions", "convergence"]);
}

#[test]
fn detects_certificate_order_that_never_ends() {
    assert_found_in_orders(Mutation::EndlessOrder, 32, "certificates");
}

#[test]
fn detects_concurrent_certificate_orders() {
    assert_found_in_orders(Mutation::HastyOrder, 2, "orders");
}

#[test]
fn detects_unsynced_vote() {
    assert_found(Mutation::UnsyncedVote, 1, &["raft"]);
}

#[test]
fn detects_new_packets_sent_before_retransmissions() {
    assert_found(Mutation::RingLast, 155, &["circuits"]);
}

#[test]
fn detects_nonce_reuse() {
    assert_found(Mutation::NonceTwice, 1, &["lanes"]);
}

#[test]
fn detects_lane_disconnect_mistaken_for_end_of_flow() {
    assert_found(Mutation::UnsealedEnd, 1, &["flows"]);
}

#[test]
fn detects_early_acknowledgement() {
    assert_found(Mutation::EarlyAck, 20, &["flows"]);
}

#[test]
fn detects_pending_bytes_dropped_in_handover() {
    assert_found(Mutation::PendingDropped, 4, &["flows"]);
}

#[test]
fn detects_attach_that_ignores_counters() {
    assert_found(Mutation::CountersIgnored, 74, &["flows"]);
}

#[test]
fn detects_eof_lost_in_handover() {
    assert_found(Mutation::EndLost, 4, &["flows"]);
}

#[test]
fn detects_rollout_that_replaces_too_many_replicas() {
    assert_found_in_rollouts(Mutation::HastyRollout, 10, "rollout-availability");
}

#[test]
fn detects_rollout_that_never_ends() {
    assert_found_in_rollouts(Mutation::EndlessRollout, 10, "rollout-end");
}

#[test]
fn detects_rollback_to_unproven_revision() {
    assert_found_in_rollouts(Mutation::BlindRollback, 10, "rollback");
}

#[test]
fn detects_rollout_with_two_strict_replicas() {
    assert_found_in_rollouts(Mutation::UnleasedUpdate, 10, "strict");
}

#[test]
fn detects_placement_that_ignores_capacity() {
    assert_found_in_rollouts(Mutation::CapacityIgnored, 10, "room");
}

/// A scenario with three workloads, in which two control nodes lose power.
fn outage(seed: u64, controls: [usize; 2]) -> Scenario {
    let mut scenario = Scenario { flows: 0, ..Scenario::without_faults(seed, 90) };
    for workload in [Kind::Strict, Kind::Available, Kind::Surging] {
        let fault = Fault::Deploy(Deploy { workload, defect: None, after_ms: 0 });
        scenario.faults.push(ScheduledFault { at_ms: 1_000, fault });
    }
    for host in controls {
        scenario.faults.push(ScheduledFault { at_ms: 30_000, fault: Fault::Crash { host, for_ms: 60_000 } });
    }
    scenario
}

// This mutation shows only if an outage takes down one replica and leaves both spares and most voters running. Fewer
// than ten of the 200 seeds have an outage, which is too few to rely on. Any code change may move the spares to other
// nodes, so the test tries several seeds, each with every pair of control nodes.
#[test]
fn detects_two_spares_replacing_one_replica() {
    let is_found = |scenario: &Scenario| {
        let mutated = Scenario { mutation: Some(Mutation::StandInOverlooked), ..scenario.clone() };
        run(&mutated, false).findings.iter().any(|finding| finding.check == "stand-ins")
    };
    let outages = |seed: u64| [[0, 2], [0, 1], [1, 2]].map(|controls| outage(seed, controls));
    let scenario = (1..=OUTAGE_SEEDS).flat_map(outages).find(is_found);
    let report = run(&scenario.expect("no outage found StandInOverlooked"), false);
    assert!(report.is_good(), "without the mutation: {report}");
}

/// Asserts that the mutation is detected in a scenario whose only fault is an accident with the data. The scenario must
/// pass without the mutation.
#[track_caller]
fn assert_found_after(accident: Accident, mutation: Mutation, by: &str) {
    let faults = vec![ScheduledFault { at_ms: 15_000, fault: Fault::Data(DataEvent::Accident(accident)) }];
    let scenario = Scenario { flows: 0, faults, ..Scenario::without_faults(3, 60) };
    let report = run(&Scenario { mutation: Some(mutation), ..scenario.clone() }, false);
    assert!(report.findings.iter().any(|finding| finding.check == by), "{report}");
    let report = run(&scenario, false);
    assert!(report.is_good(), "without the mutation: {report}");
}

#[test]
fn detects_deletion_propagated_to_the_only_copy() {
    assert_found_after(Accident::Emptied, Mutation::NothingKept, "data-accident");
}

#[test]
fn detects_listed_copy_with_missing_blocks() {
    assert_found_after(Accident::Emptied, Mutation::BlocksNotSaved, "data-listed");
}

#[test]
fn detects_old_files_overwriting_newer_copy() {
    assert_found_after(Accident::SetBack { is_accepted: true }, Mutation::SetBackUnnoticed, "data-set-back");
}

#[test]
fn detects_request_to_replica_without_lease() {
    assert_found_in_rollouts(Mutation::UnguardedReuse, 65, "request-lease");
}

#[test]
fn detects_retry_of_unsafe_request() {
    assert_found_in_rollouts(Mutation::ResentWrite, 10, "request-repeated");
}

#[test]
fn detects_false_prediction_of_survival() {
    assert_found_in_verdicts(Mutation::LostVotersCounted, 3, FaultKind::FalsePromise);
}

#[test]
fn detects_warning_about_harmless_loss() {
    assert_found_in_verdicts(Mutation::EveryVoterNeeded, 2, FaultKind::NeedlessWarning);
}
