//! The result of each planner concern, and the decision that combines these results for one workload.

use super::reason::Reason;
use crate::workload::change::Change;

/// The result of evaluating one concern for a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// Propose this change. Later concerns are skipped.
    Change(Change),
    /// Nothing may change for now. Later concerns are skipped.
    Wait(Reason),
    /// The concern has work that is blocked. The next concern is evaluated.
    NotYet(Reason),
    /// The concern has no work. The next concern is evaluated.
    Nothing,
}

impl Answer {
    const fn reason(&self) -> Option<Reason> {
        match self {
            Self::Wait(reason) | Self::NotYet(reason) => Some(*reason),
            Self::Change(_) | Self::Nothing => None,
        }
    }
}

impl From<Option<Change>> for Answer {
    fn from(change: Option<Change>) -> Self {
        change.map_or(Self::Nothing, Self::Change)
    }
}

/// The result of a concern that has work.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    pub concern: &'static str,
    pub answer: Answer,
}

/// The findings for one workload, in the order of precedence. Only the last one can be a change or a wait.
#[derive(Debug, Default)]
pub(super) struct Decision {
    findings: Vec<Finding>,
}

impl Decision {
    pub(super) fn add(&mut self, concern: &'static str, answer: Answer) {
        if answer != Answer::Nothing {
            self.findings.push(Finding { concern, answer });
        }
    }

    pub(super) fn has_findings(&self) -> bool {
        !self.findings.is_empty()
    }

    /// Whether a concern has returned a change or a wait.
    pub(super) fn is_final(&self) -> bool {
        self.findings.last().is_some_and(|finding| matches!(finding.answer, Answer::Change(_) | Answer::Wait(_)))
    }

    pub(super) fn change(&self) -> Option<&Change> {
        match &self.findings.last()?.answer {
            Answer::Change(change) => Some(change),
            Answer::Wait(_) | Answer::NotYet(_) | Answer::Nothing => None,
        }
    }

    /// Turns the change into a wait, if there is one.
    pub(super) fn postpone(&mut self, reason: Reason) {
        if let Some(finding) = self.findings.last_mut()
            && matches!(finding.answer, Answer::Change(_))
        {
            finding.answer = Answer::Wait(reason);
        }
    }

    /// Returns the findings with the change or wait first, and without duplicate reasons.
    pub(super) fn into_ranked_findings(mut self) -> Vec<Finding> {
        if self.is_final() {
            self.findings.rotate_right(1);
        }
        let mut ranked: Vec<Finding> = Vec::new();
        for finding in self.findings {
            let reason = finding.answer.reason();
            if ranked.iter().all(|earlier| earlier.answer.reason() != reason) {
                ranked.push(finding);
            }
        }
        ranked
    }
}
