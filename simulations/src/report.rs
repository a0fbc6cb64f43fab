//! The human-readable outcome of a simulation run.

use std::{fmt, time::Duration};

use crate::{checks::Finding, event_log::EventLogSummary, scenario::Scenario};

/// The outcome of a run.
#[derive(Clone, Debug)]
pub struct Report {
    pub scenario: Scenario,
    /// The simulated duration of the run.
    pub lasted: Duration,
    /// The CPU time that the run took.
    pub took: Duration,
    pub event_log: EventLogSummary,
    /// Datagrams sent.
    pub datagrams: u64,
    /// Flows opened.
    pub flows: usize,
    /// Bytes that applications read.
    pub bytes: u64,
    /// The longest delay of any flow's bytes.
    pub longest_stall: Duration,
    /// Commands that the control plane acknowledged.
    pub commands: usize,
    /// How long the cluster took to recover after the last fault.
    pub converged_after: Option<Duration>,
    /// What the checks found.
    pub findings: Vec<Finding>,
}

impl Report {
    /// The report of a run that did not finish.
    #[must_use]
    pub fn broken(scenario: Scenario, what: String) -> Self {
        Self {
            scenario,
            lasted: Duration::ZERO,
            took: Duration::ZERO,
            event_log: EventLogSummary::default(),
            datagrams: 0,
            flows: 0,
            bytes: 0,
            longest_stall: Duration::ZERO,
            commands: 0,
            converged_after: None,
            findings: vec![Finding { check: "world", at: Duration::ZERO, what }],
        }
    }

    /// Whether all checks passed.
    #[must_use]
    pub const fn is_good(&self) -> bool {
        self.findings.is_empty()
    }

    /// Returns the number of virtual seconds per second of CPU time.
    #[must_use]
    pub fn speed(&self) -> f64 {
        self.lasted.as_secs_f64() / self.took.as_secs_f64().max(1e-9)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.scenario.seed;
        let word = if self.is_good() { "good" } else { "BAD " };
        write!(
            f,
            "seed {seed:>4} {word} {:>6.1} s at {:>5.1} s/s, {} faults, {} datagrams, {} flows, {} bytes, longest stall {:.2} s, {} commands, converged after {}, trace {:016x}",
            self.lasted.as_secs_f64(),
            self.speed(),
            self.scenario.faults.len(),
            self.datagrams,
            self.flows,
            self.bytes,
            self.longest_stall.as_secs_f64(),
            self.commands,
            self.converged_after.map_or_else(|| "never".to_owned(), |after| format!("{:.1} s", after.as_secs_f64())),
            self.event_log.hash,
        )?;
        for finding in self.findings.iter().take(5) {
            write!(f, "\n     {finding}")?;
        }
        if !self.is_good() {
            write!(f, "\n     {}", replay(&self.scenario))?;
        }
        Ok(())
    }
}

/// Returns the command that reproduces a run.
#[must_use]
pub fn replay(scenario: &Scenario) -> String {
    let mut command = format!("cargo run --bin simulations -- replay {}", scenario.seed);
    if let Some(mutation) = scenario.mutation.as_ref().and_then(clap::ValueEnum::to_possible_value) {
        command.push_str(" --mutation ");
        command.push_str(mutation.get_name());
    }
    command
}
