//! Compares the database balancer with HAProxy (TCP mode) and nginx (stream), interleaved in one run on one machine
//! with equal numbers of threads, and measures how soon its write port follows a change of the primary.
//!
//! `cargo bench --bench database_balancer` measures everything; arguments choose among `connections`, `transactions`,
//! `bulk`, `idle`, `failover` and `retries`, and `quick` makes each step short. Results are the CPU time of each tool's
//! processes, medians over the rounds, and their ratios to the better of the two others in the same run.

mod failover;
mod load;
mod node;
mod retries;
mod steps;
mod tools;

use std::process::ExitCode;

use postroad_test_support::bench::{arguments, report::Report};

use steps::Size;

/// Everything that can be measured.
const STEPS: [&str; 6] = ["connections", "transactions", "bulk", "idle", "failover", "retries"];
/// The steps for the balancer alone.
const OWN_STEPS: [&str; 2] = ["failover", "retries"];

fn main() -> ExitCode {
    arguments::run(&STEPS, |chosen, is_quick| {
        let mut report = Report::default();
        measure(chosen, if is_quick { Size::QUICK } else { Size::FULL }, &mut report)?;
        report.finish();
        Ok(())
    })
}

fn measure(chosen: &[&str], size: Size, report: &mut Report) -> Result<(), String> {
    if chosen.iter().any(|step| !OWN_STEPS.contains(step)) {
        steps::compare(chosen, size, report)?;
    }
    if chosen.contains(&"failover") {
        failover::measure(size.failovers, report)?;
    }
    if chosen.contains(&"retries") {
        retries::measure(size.failovers, report)?;
    }
    Ok(())
}
