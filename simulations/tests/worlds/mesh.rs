//! A short version of the large mesh simulation, for debug builds. `simulations mesh` runs the full version.

use std::time::Duration;

use postroad_simulations::mesh::{Plan, Scenario, run, run_all, table};

/// This exceeds the number of probers per server.
const SERVERS: usize = 32;

fn plan(scenario: Scenario, servers: usize, period_s: u64) -> Plan {
    let period = Duration::from_secs(period_s);
    let lasting = Duration::from_mins(5);
    Plan { scenario, servers, period, lasting, seed: 5 }
}

#[test]
fn detects_failed_servers_in_time_without_false_positives() {
    let plans = [
        plan(Scenario::Crashes, SERVERS, 30),
        plan(Scenario::Crashes, SERVERS, 10),
        plan(Scenario::NewLeader, SERVERS, 30),
    ];
    let outcomes = run_all(&plans);
    assert_eq!(outcomes.iter().map(|outcome| outcome.found.len()).collect::<Vec<_>>(), [10, 10, 1]);
    assert!(outcomes.iter().all(|outcome| outcome.missed_bounds().is_empty()), "\n{}", table::text(&outcomes));
}

#[test]
fn mesh_simulation_is_deterministic() {
    let plan = plan(Scenario::HeavyLoss, 12, 30);
    assert_eq!(run(plan), run(plan));
}

#[test]
fn three_node_fleet_detects_dead_server_but_ignores_packet_loss_and_overload() {
    let scenarios = [Scenario::Crashes, Scenario::Loss10, Scenario::Loss20, Scenario::Overload, Scenario::OnAndOff];
    let outcomes =
        run_all(&scenarios.map(|scenario| Plan { lasting: Duration::from_hours(6), ..plan(scenario, 3, 30) }));
    assert_eq!(outcomes[0].found.len(), 1);
    assert!(outcomes.iter().all(|outcome| outcome.false_verdicts.is_empty()), "\n{}", table::text(&outcomes));
}
