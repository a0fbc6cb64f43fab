//! The output of `diagnose`: a table of checks and a list of recommended steps.

use super::{CellStyle, Grid, State, cell};
use crate::{
    console::prose::wrap,
    model::diagnosis::{Diagnosis, Verdict},
};

pub fn diagnosis(diagnosis: &Diagnosis) -> [Grid; 2] {
    let checks = Grid::new("Checks")
        .whole()
        .of(&diagnosis.checks)
        .column("check", |check| &check.check)
        .column("result", |check| match check.verdict {
            Verdict::Ok => State::Good.named("ok"),
            Verdict::Unknown => State::Silent.named("unknown"),
            Verdict::Warning => State::Warn.named("warning"),
            Verdict::Failed => State::Bad.named("failed"),
        })
        .column("finding", |check| cell(check.relay.as_ref().map(|relay| format!("{relay}: "))).and(&check.finding))
        .done();
    let steps = (1_u32..).zip(&diagnosis.steps).flat_map(|(number, step)| wrap(&format!("{number}. "), step));
    let mut next = Grid::new("Next steps").lines(steps.map(cell));
    if diagnosis.checks.iter().all(|check| check.verdict == Verdict::Ok) {
        next = next.line("All checks passed.", CellStyle::Good);
    } else if diagnosis.steps.is_empty() {
        next = next.line("No cause found yet. Check again in ten seconds: postroad diagnose", CellStyle::Warn);
    }
    [checks, next]
}
