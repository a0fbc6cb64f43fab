//! Shrinks a failing scenario to the smallest set of faults that still reproduces the failure.

use crate::{report::Report, run::run, scenario::Scenario};

/// The maximum number of runs, which allows for trying each fault of a scenario twice.
const TRIES_MAX: usize = 40;

/// Removes faults one at a time, as long as the same check still fails. `show` is called with each smaller scenario.
pub fn shrink(report: &Report, mut show: impl FnMut(&Scenario)) -> Scenario {
    let Some(check) = report.findings.first().map(|finding| finding.check) else { return report.scenario.clone() };
    let fails = |scenario: &Scenario| run(scenario, false).findings.iter().any(|finding| finding.check == check);
    smallest(&report.scenario, fails, &mut show)
}

fn smallest(
    original: &Scenario,
    mut fails: impl FnMut(&Scenario) -> bool,
    show: &mut impl FnMut(&Scenario),
) -> Scenario {
    let mut min = original.clone();
    let mut tries = 0;
    loop {
        let before = min.faults.len();
        let mut index = 0;
        while index < min.faults.len() && tries < TRIES_MAX {
            let mut candidate = min.clone();
            candidate.faults.remove(index);
            tries += 1;
            if fails(&candidate) {
                show(&candidate);
                min = candidate;
            } else {
                index += 1;
            }
        }
        if min.faults.len() == before || tries >= TRIES_MAX {
            return min;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_irrelevant_faults() {
        let original = Scenario::draw(3, None);
        let matters = original.faults[1].clone();
        let min = smallest(&original, |scenario| scenario.faults.contains(&matters), &mut |_| {});
        assert_eq!(min.faults, [matters]);
    }

    #[test]
    fn terminates_when_every_fault_is_needed() {
        let mut original = Scenario::draw(3, None);
        original.faults = vec![original.faults[0].clone(); 60];
        let mut runs = 0;
        let min = smallest(
            &original,
            |_| {
                runs += 1;
                false
            },
            &mut |_| {},
        );
        assert_eq!((runs, min.faults.len()), (TRIES_MAX, 60));
    }
}
