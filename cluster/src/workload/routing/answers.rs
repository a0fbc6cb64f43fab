//! Detects whether a replica on trial has a higher error rate than the proven replicas. A health check covers only one
//! path, so it can miss such errors.
//!
//! An ingress counts the responses, and the leader evaluates them. Only the leader knows when the new replica started
//! serving on its node, so the ingress reports the age of the responses.

use core::time::Duration;
use std::collections::{BTreeSet, VecDeque};

use postroad_core::time::{MonotonicTime, WallTime};
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Version};

/// The minimum number of errors that fail a trial. Fewer errors could all come from one unlucky client.
const ERRORS_MIN: u32 = 5;

/// A trial fails only if it has at least one more error per this many responses than the proven replicas have.
/// Without this minimum, heavy traffic would make even a negligible difference statistically significant.
const GROWTH_ONE_IN: u128 = 20;

/// The chi-squared threshold for significance. It corresponds to four standard deviations, because a trial is evaluated
/// every second.
const CHI_SQUARED_MIN: u128 = 16;

/// Proven replicas without errors are assumed to have sent at least this many responses. A trial that fails nearly
/// every request therefore fails even if the ingress has seen no other responses.
const RESPONSES_ASSUMED: u32 = 10;

/// Once proven replicas have sent this many responses during a trial, their earlier responses are ignored. A shared
/// fault, such as a failing database, then appears on both sides of the comparison.
const BASELINE_MIN: u32 = 5;

/// The tally for proven replicas is halved when it reaches this many responses, so that it reflects recent traffic.
const RESPONSES_MAX: u32 = 512;

/// A trial's responses are counted in time buckets of this length, and the newest [`SPANS_MAX`] buckets are kept. That
/// is 13 s of heavy traffic, which covers two reports.
const SPAN: Duration = Duration::from_millis(100);
const SPANS_MAX: usize = 128;

/// The minimum interval between early reports that are triggered by errors.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The replicas of a workload that are on trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialView {
    /// The log entry that started the trial.
    pub entry: Version,
    pub nodes: BTreeSet<NodeId>,
}

/// A count of requests, and of those that got a 5xx status or no response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub all: u32,
    pub errors: u32,
}

/// An ingress's report on a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialReport {
    pub entry: Version,
    /// The time of the report, by the ingress's clock.
    pub at: WallTime,
    /// The responses of proven replicas.
    pub proven: Tally,
    /// The responses from the trial's nodes, in time buckets with their age in milliseconds.
    pub spans: Vec<(u32, Tally)>,
}

/// An ingress's response statistics for one workload.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    /// The responses outside of trials.
    before: Tally,
    trial: Option<Trial>,
}

#[derive(Clone, Debug, Default)]
struct Trial {
    view: TrialView,
    /// The responses of the other replicas.
    baseline: Tally,
    spans: VecDeque<(MonotonicTime, Tally)>,
    quiet_until: MonotonicTime,
}

impl Tally {
    fn sum(parts: impl IntoIterator<Item = Self>) -> Self {
        parts.into_iter().fold(Self::default(), |sum, part| Self {
            all: sum.all.saturating_add(part.all),
            errors: sum.errors.saturating_add(part.errors.min(part.all)),
        })
    }

    fn add(&mut self, is_error: bool) {
        *self = Self::sum([*self, Self { all: 1, errors: is_error.into() }]);
    }

    fn add_recent(&mut self, is_error: bool) {
        if self.all >= RESPONSES_MAX {
            *self = Self { all: self.all / 2, errors: self.errors / 2 };
        }
        self.add(is_error);
    }

    /// How much this tally's error rate exceeds the other's, multiplied by both response counts to keep it an integer.
    fn excess(self, other: Self) -> u128 {
        (u128::from(self.errors) * u128::from(other.all))
            .saturating_sub(u128::from(other.errors) * u128::from(self.all))
    }

    fn is_clearly_worse_than(self, mut proven: Self) -> bool {
        if proven.errors == 0 {
            proven.all = proven.all.max(RESPONSES_ASSUMED);
        }
        let both = Self::sum([self, proven]);
        let excess = self.excess(proven);
        let pairs = u128::from(self.all) * u128::from(proven.all);
        let spread = pairs * u128::from(both.errors) * u128::from(both.all.saturating_sub(both.errors));
        self.errors >= ERRORS_MIN
            && excess > 0
            && excess * GROWTH_ONE_IN >= pairs
            && (excess * excess).saturating_mul(both.all.into()) >= spread.saturating_mul(CHI_SQUARED_MIN)
    }
}

impl TrialReport {
    /// Why the trial has failed, if it has. `serves_for` is how long its replica had been serving at the time of the
    /// report.
    pub(in crate::workload) fn verdict(&self, serves_for: Duration) -> Option<String> {
        let own = self.spans.iter().filter(|(age, _)| Duration::from_millis((*age).into()) <= serves_for);
        let tried = Tally::sum(own.map(|(_, tally)| *tally));
        let proven = Tally::sum([self.proven]);
        tried.is_clearly_worse_than(proven).then(|| {
            let before = match proven.all {
                0 => String::new(),
                all => format!("; the proven revision did so with {} of {all}", proven.errors),
            };
            format!("it answered {} of {} requests with 5xx or not at all{before}", tried.errors, tried.all)
        })
    }

    /// The trial's error rate, in percent.
    #[must_use]
    pub fn error_percent(&self) -> u64 {
        let tried = Tally::sum(self.spans.iter().map(|(_, tally)| *tally));
        u64::from(tried.errors) * 100 / u64::from(tried.all.max(1))
    }
}

impl Trial {
    fn trial_tally(&self) -> Tally {
        Tally::sum(self.spans.iter().map(|(_, tally)| *tally))
    }
}

impl Answers {
    /// Starts or ends a trial according to the node's snapshot.
    pub fn follow(&mut self, view: Option<&TrialView>) {
        let ended = self.trial.take_if(|trial| view.is_none_or(|view| view.entry != trial.view.entry));
        // A trial with a lower error rate becomes the new baseline. Otherwise, errors that one update fixed would hide
        // errors in the next update. A trial without responses may also have fixed them, so it resets the baseline too.
        if let Some(tried) = ended.map(|trial| trial.trial_tally())
            && (tried.all == 0 || self.before.excess(tried) > 0)
        {
            self.before = tried;
        }
        if let Some(view) = view {
            self.trial.get_or_insert_default().view.clone_from(view);
        }
    }

    /// Counts a response from a node. Returns whether to report to the leader before the next report is due.
    pub fn count(&mut self, now: MonotonicTime, node: NodeId, is_error: bool) -> bool {
        let Some(trial) = &mut self.trial else {
            self.before.add_recent(is_error);
            return false;
        };
        if !trial.view.nodes.contains(&node) {
            trial.baseline.add_recent(is_error);
            return false;
        }
        match trial.spans.back_mut().filter(|(began, _)| now.duration_since(*began) < SPAN) {
            Some((_, tally)) => tally.add(is_error),
            None => trial.spans.push_back((now, Tally { all: 1, errors: is_error.into() })),
        }
        if trial.spans.len() > SPANS_MAX {
            trial.spans.pop_front();
        }
        let is_news = is_error && now >= trial.quiet_until && trial.trial_tally().errors >= ERRORS_MIN;
        if is_news {
            trial.quiet_until = now.saturating_add(REPORT_INTERVAL);
        }
        is_news
    }

    /// The data that the leader needs to evaluate the trial, or `None` while the trial has too few errors to fail.
    #[must_use]
    pub fn report(&self, now: MonotonicTime, at: WallTime) -> Option<TrialReport> {
        let trial = self.trial.as_ref().filter(|trial| trial.trial_tally().errors >= ERRORS_MIN)?;
        let proven =
            if trial.baseline.all >= BASELINE_MIN { trial.baseline } else { Tally::sum([self.before, trial.baseline]) };
        let age = |began: MonotonicTime| now.duration_since(began).as_millis().try_into().unwrap_or(u32::MAX);
        let spans = trial.spans.iter().map(|(began, tally)| (age(*began), *tally)).collect();
        Some(TrialReport { entry: trial.view.entry, at, proven, spans })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRIED: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    /// An ingress that sees one response per second.
    #[derive(Default)]
    struct Ingress {
        answers: Answers,
        now: MonotonicTime,
    }

    impl Ingress {
        fn gets(&mut self, node: NodeId, (errors, all): (u32, u32)) -> &mut Self {
            for number in 0..all {
                self.now = self.now.saturating_add(Duration::from_secs(1));
                self.answers.count(self.now, node, (number + 1) * errors / all > number * errors / all);
            }
            self
        }

        fn tries(&mut self, entry: u64) -> &mut Self {
            self.answers.follow(Some(&TrialView { entry: Version(entry), nodes: [TRIED].into() }));
            self
        }

        fn fails(&self, serves_for: u64) -> bool {
            let report = self.answers.report(self.now, WallTime(0));
            report.is_some_and(|report| report.verdict(Duration::from_secs(serves_for)).is_some())
        }
    }

    #[test]
    fn trial_fails_on_a_significantly_higher_error_rate() {
        for (case, before, baseline, tried, fails) in [
            ("every response fails", (0, 30), (0, 0), (5, 5), true),
            ("too few to tell", (0, 500), (0, 0), (4, 4), false),
            ("no baseline", (0, 0), (0, 0), (6, 6), true),
            ("no baseline, and some errors may be normal", (0, 0), (0, 0), (20, 100), false),
            ("one path in ten", (0, 500), (0, 200), (10, 100), true),
            ("the error rate is unchanged", (100, 500), (0, 0), (25, 100), false),
            ("a rare error", (0, 500), (0, 0), (5, 125), false),
            ("already failing before the trial", (50, 50), (0, 0), (50, 50), false),
            ("the database fails for all replicas", (0, 500), (20, 20), (10, 10), false),
            ("old errors are forgotten", (900, 900), (0, 40), (20, 20), true),
        ] {
            let mut ingress = Ingress::default();
            ingress.gets(TRIED, before).tries(1).gets(OTHER, baseline).gets(TRIED, tried);
            assert_eq!(ingress.fails(1_000), fails, "{case}");
        }
    }

    #[test]
    fn errors_of_an_outgoing_replica_do_not_affect_later_trials() {
        let mut ingress = Ingress::default();
        ingress.gets(TRIED, (0, 100)).tries(1).gets(TRIED, (20, 20)).gets(TRIED, (0, 10));
        assert!(ingress.fails(30) && !ingress.fails(9));

        let mut ingress = Ingress::default();
        ingress.gets(TRIED, (400, 400)).tries(1).gets(TRIED, (0, 20)).tries(2).gets(TRIED, (10, 10));
        assert!(ingress.fails(10));
    }

    #[test]
    fn old_errors_do_not_raise_the_baseline_after_a_trial_without_traffic() {
        let mut ingress = Ingress::default();
        ingress.gets(TRIED, (56, 56)).tries(1).answers.follow(None);
        ingress.gets(TRIED, (0, 228)).tries(2).gets(TRIED, (20, 100));
        assert!(ingress.fails(100));
    }

    #[test]
    fn verdict_handles_extreme_counts_from_other_nodes() {
        let extremes = [0, 1, u32::MAX].into_iter().flat_map(|all| [0, u32::MAX].map(|errors| Tally { all, errors }));
        let all: Vec<Tally> = extremes.collect();
        for (proven, tried) in all.iter().flat_map(|proven| all.iter().map(move |tried| (*proven, *tried))) {
            let report = TrialReport { proven, spans: vec![(0, tried); 3], ..TrialReport::default() };
            assert!(tried.errors > 0 || report.verdict(Duration::MAX).is_none());
            assert!(report.verdict(Duration::MAX).is_none_or(|reason| reason.len() < 200));
        }
    }
}
