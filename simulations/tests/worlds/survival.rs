//! Injects one failure into random fleets, and checks that each workload is affected as its survival forecast
//! predicted.

use postroad_simulations::survival::first_failure;

// `.ci/run release` runs the seeds after these.
#[test]
fn random_failures_match_predicted_verdict() {
    let count = std::env::var("SURVIVAL_SEEDS").map_or(12, |count| count.parse().unwrap());
    if let Some(report) = first_failure(1, count, None) {
        panic!("{report}");
    }
}
