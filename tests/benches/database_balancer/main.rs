//! Compares the database balancer with HAProxy (TCP mode) and nginx (stream). The tools are interleaved in one run on
//! one machine, with the same number of threads. Also measures how quickly the write port follows a change of primary.
//!
//! `cargo bench --bench database_balancer` measures everything. Arguments select among `connections`, `transactions`,
//! `bulk`, `idle`, `failover` and `retries`, and `quick` shortens each step. The results are the median CPU time of
//! each tool's processes over all rounds, and its ratio to the better of the other two tools in the same run.

mod failover;
mod load;
mod node;
mod retries;
mod steps;
mod tools;

use std::process::ExitCode;

use postroad_test_support::bench::{arguments, report::Report};

use steps::Size;

/// All steps of the benchmark.
const STEPS: [&str; 6] = ["connections", "transactions", "bulk", "idle", "failover", "retries"];
/// The steps that measure only the balancer.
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
