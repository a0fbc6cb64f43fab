//! Runs a scenario's growth simulation. It uses a separate runtime, so that it does not affect the main run.

use super::panics;
use crate::{checks::Finding, report::Report};

pub(super) fn run(report: &mut Report) {
    let Some(growth) = report.scenario.growth else { return };
    let mut failures = Vec::new();
    match tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build() {
        Ok(runtime) => failures.extend(runtime.block_on(growth.run(report.scenario.seed)).err()),
        Err(error) => failures.push(format!("cannot create the runtime: {error}")),
    }
    failures.extend(panics::take());
    for failure in failures {
        report.findings.push(Finding { check: "growth", at: report.lasted, what: format!("{growth:?}: {failure}") });
    }
}
