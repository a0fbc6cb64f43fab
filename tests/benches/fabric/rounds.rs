//! Measures several cases in alternating rounds. A machine's speed drifts by more than the tools differ, so only
//! results from the same round are compared.

use postroad_test_support::bench::{
    cost,
    figures::{median, quantile},
    report::Report,
    steady::steady,
};
use serde_json::{Map, Value, json};

use crate::tools::Tool;

/// The work that a load has completed.
pub(crate) struct Work {
    /// What the CPU seconds are divided by: gigabytes, or millions of exchanges.
    pub(crate) units: f64,
    /// Its rates or latencies.
    pub(crate) figures: Vec<f64>,
}

/// A load on a tool.
pub(crate) struct Case<'a> {
    pub(crate) name: String,
    pub(crate) tool: &'a Tool,
    pub(crate) load: Box<dyn Fn() -> std::io::Result<Work> + 'a>,
}

/// One measurement of a case.
struct Sample {
    /// The CPU seconds per unit of work, for each part of the tool.
    cpu: Vec<f64>,
    figures: Vec<f64>,
}

/// The measurements of a case, one per round.
pub(crate) struct Series {
    pub(crate) name: String,
    parts: Vec<&'static str>,
    samples: Vec<Sample>,
}

/// Measures each case once per round. Every second round runs in reverse, so that no case always follows the same one.
pub(crate) fn in_turn(cases: &[Case<'_>], rounds: u32) -> Result<Vec<Series>, String> {
    let empty = |case: &Case<'_>| Series {
        name: case.name.clone(),
        parts: case.tool.parts.iter().map(|(part, _)| *part).collect(),
        samples: Vec::new(),
    };
    let mut all: Vec<Series> = cases.iter().map(empty).collect();
    let mut order: Vec<usize> = (0..cases.len()).collect();
    for _ in 0..rounds {
        for &index in &order {
            let case = &cases[index];
            all[index].samples.push(steady(&case.name, || sample(case))?.value);
        }
        order.reverse();
    }
    Ok(all)
}

fn sample(case: &Case<'_>) -> Result<Sample, String> {
    let cpu_seconds = || case.tool.parts.iter().map(|(_, pids)| cost::cpu_seconds(pids)).collect::<Vec<f64>>();
    let before = cpu_seconds();
    let Work { units, figures } = (case.load)().map_err(|error| error.to_string())?;
    let cpu = cpu_seconds().iter().zip(&before).map(|(after, before)| (after - before) / units).collect();
    Ok(Sample { cpu, figures })
}

impl Series {
    /// The CPU of the whole tool in each round.
    pub(crate) fn cpu(&self) -> Vec<f64> {
        self.samples.iter().map(|sample| sample.cpu.iter().fold(0.0, |sum, part| sum + part)).collect()
    }

    /// The CPU of the tool's relay or proxy in each round, if it has one.
    pub(crate) fn relay_cpu(&self) -> Option<Vec<f64>> {
        let index = self.parts.iter().position(|part| ["relay", "proxy"].contains(part))?;
        Some(self.samples.iter().map(|sample| sample.cpu[index]).collect())
    }

    /// The median of one of the load's figures.
    pub(crate) fn figure(&self, index: usize) -> f64 {
        median(&self.samples.iter().map(|sample| sample.figures[index]).collect::<Vec<f64>>())
    }

    /// The median CPU of each part.
    pub(crate) fn cpu_by_part(&self) -> ByPart {
        let median_cpu =
            |index: usize| median(&self.samples.iter().map(|sample| sample.cpu[index]).collect::<Vec<f64>>());
        ByPart(self.parts.iter().enumerate().map(|(index, part)| (*part, median_cpu(index))).collect())
    }
}

/// One value for each part of a tool.
pub(crate) struct ByPart(pub(crate) Vec<(&'static str, f64)>);

impl ByPart {
    /// Formats the values as `consumer 1.2 + relay 0.5 + target 1.3`.
    pub(crate) fn text(&self, digits: usize) -> String {
        self.0.iter().map(|(part, value)| format!("{part} {value:.digits$}")).collect::<Vec<_>>().join(" + ")
    }

    pub(crate) fn json(&self) -> Value {
        self.0.iter().map(|(part, value)| ((*part).to_owned(), json!(value))).collect::<Map<_, _>>().into()
    }
}

/// The ratio of two figures in each round.
pub(crate) fn ratios(ours: &[f64], theirs: &[f64]) -> Vec<f64> {
    ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect()
}

/// Compares the median of the rounds' ratios with the goal, and prints their interquartile range.
pub(crate) fn goal(report: &mut Report, what: &str, ratios: &[f64], at_most: f64) {
    report.goal(what, median(ratios), at_most, " ×");
    let [low, high] = [0.25, 0.75].map(|share| quantile(ratios, share));
    println!("    half of the {} rounds are between {low:.2} and {high:.2} ×", ratios.len());
}
