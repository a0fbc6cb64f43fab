//! Runs the database balancer simulation over many seeds, with two balancers, five database nodes, failovers and
//! isolated old primaries.

use postroad_cluster::balancer::database::settings::Settings;
use postroad_simulations::balancer::{Outcomes, run};

/// Runs one simulation. Set `RUST_LOG` to see what happens in it.
fn world(seed: u64, settings: Settings) -> Outcomes {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    // Another test in this process may already have installed the subscriber.
    let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
    run(seed, settings)
}

/// The number of seeds in a sweep. Each seed runs for 75 virtual seconds.
const SEEDS: u64 = 40;

// DB-48
// DB-22 is covered by four tests: connections during failovers (here); the comparison; the generation; the status.
#[test]
fn no_connection_is_bound_to_an_older_epoch_once_a_newer_one_was_seen() {
    let mut failovers = 0;
    let mut ended = 0;
    for seed in 0..SEEDS {
        let outcomes = world(seed, Settings::default());
        assert_eq!(outcomes.findings, Vec::<String>::new(), "seed {seed}: {outcomes:?}");
        failovers += outcomes.failovers;
        ended += outcomes.ended;
        assert!(outcomes.reached > 100, "seed {seed} did nothing: {outcomes:?}");
    }
    assert!(failovers > 5 * SEEDS && ended > SEEDS, "{failovers} failovers ended {ended} connections");
}

#[test]
fn same_seed_produces_identical_run() {
    assert_eq!(world(7, Settings::default()), world(7, Settings::default()));
}

// Verifies that the check detects the defect that it was written for.
#[test]
fn detects_balancer_that_leaves_stale_write_connections_open() {
    let settings = Settings { close_rw_on_primary_change: false, ..Settings::default() };
    let found = (0..5).any(|seed| {
        world(seed, settings.clone()).findings.iter().any(|finding| finding.contains("still has a write connection"))
    });
    assert!(found, "no seed left a write connection at an old primary");
}
