//! Whether a replica on trial answers its visitors worse than the proven ones do. A health check sees only one path.
//!
//! An ingress counts the answers, and the leader judges them. Only the leader knows since when the new replica serves on
//! its node, so the ingress says how old the answers are.

use core::time::Duration;
use std::collections::{BTreeSet, VecDeque};

use postroad_core::time::{MonotonicTime, WallTime};
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Version};

/// The fewest errors that fail a trial. Fewer may be one visitor's bad luck.
const ERRORS_MIN: u32 = 5;

/// A trial fails only if its share of errors is higher by at least one in this many answers. With much traffic, even a
/// difference that nobody would notice is statistically significant.
const GROWTH_ONE_IN: u128 = 20;

/// The lowest chi-squared that is not taken for chance: four standard deviations, since a trial is judged every second.
const CHI_SQUARED_MIN: u128 = 16;

/// Proven replicas without an error count as having given at least this many answers. So a trial that fails nearly
/// every request fails even if the ingress has seen no other answers.
const ANSWERS_ASSUMED: u32 = 10;

/// Once proven replicas have given this many answers during a trial, their earlier answers are ignored. A fault such as
/// a failing database then shows on both sides of the comparison.
const BESIDE_MIN: u32 = 5;

/// A tally of proven replicas is halved when it reaches this many answers, so that it describes the recent ones.
const ANSWERS_MAX: u32 = 512;

/// A trial's answers are counted in spans of this length, of which the newest [`SPANS_MAX`] are kept: 13 s of heavy
/// traffic, which covers two reports.
const SPAN: Duration = Duration::from_millis(100);
const SPANS_MAX: usize = 128;

/// The shortest time between two reports that errors bring forward.
const NEWS_INTERVAL: Duration = Duration::from_secs(1);

/// The replicas of a workload that are on trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialView {
    /// The log entry that began the trial.
    pub entry: Version,
    pub nodes: BTreeSet<NodeId>,
}

/// Answers, and how many of them had a status of 5xx or never came.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub all: u32,
    pub errors: u32,
}

/// What an ingress has seen of a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialReport {
    pub entry: Version,
    /// The time of the report, by the ingress's clock.
    pub at: WallTime,
    /// The answers of proven replicas.
    pub proven: Tally,
    /// The answers from the nodes of the trial, each span with its age in milliseconds.
    pub spans: Vec<(u32, Tally)>,
}

/// What an ingress remembers of one workload's answers.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    /// Those outside trials.
    before: Tally,
    trial: Option<Trial>,
}

#[derive(Clone, Debug, Default)]
struct Trial {
    view: TrialView,
    /// The answers of the other replicas.
    beside: Tally,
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
        if self.all >= ANSWERS_MAX {
            *self = Self { all: self.all / 2, errors: self.errors / 2 };
        }
        self.add(is_error);
    }

    /// By how much this tally's share of errors exceeds the other's, multiplied by both numbers of answers to stay an
    /// integer.
    fn excess(self, other: Self) -> u128 {
        (u128::from(self.errors) * u128::from(other.all))
            .saturating_sub(u128::from(other.errors) * u128::from(self.all))
    }

    fn is_clearly_worse_than(self, mut proven: Self) -> bool {
        if proven.errors == 0 {
            proven.all = proven.all.max(ANSWERS_ASSUMED);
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
    /// Why the trial has failed, if it has. `serves_for` is for how long its replica had served at the time of the report.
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

    /// Its share of errors, in hundredths.
    #[must_use]
    pub fn error_percent(&self) -> u64 {
        let tried = Tally::sum(self.spans.iter().map(|(_, tally)| *tally));
        u64::from(tried.errors) * 100 / u64::from(tried.all.max(1))
    }
}

impl Trial {
    fn tried(&self) -> Tally {
        Tally::sum(self.spans.iter().map(|(_, tally)| *tally))
    }
}

impl Answers {
    /// Begins or ends a trial, as the node's snapshot says.
    pub fn follow(&mut self, view: Option<&TrialView>) {
        let ended = self.trial.take_if(|trial| view.is_none_or(|view| view.entry != trial.view.entry));
        // A trial that had fewer errors becomes the baseline, or errors that one update has mended would excuse those
        // of the next. A trial without answers may have mended them too.
        if let Some(tried) = ended.map(|trial| trial.tried())
            && (tried.all == 0 || self.before.excess(tried) > 0)
        {
            self.before = tried;
        }
        if let Some(view) = view {
            self.trial.get_or_insert_default().view.clone_from(view);
        }
    }

    /// Counts an answer from a node. Returns whether the leader should hear of it before the next report is due.
    pub fn count(&mut self, now: MonotonicTime, node: NodeId, is_error: bool) -> bool {
        let Some(trial) = &mut self.trial else {
            self.before.add_recent(is_error);
            return false;
        };
        if !trial.view.nodes.contains(&node) {
            trial.beside.add_recent(is_error);
            return false;
        }
        match trial.spans.back_mut().filter(|(began, _)| now.duration_since(*began) < SPAN) {
            Some((_, tally)) => tally.add(is_error),
            None => trial.spans.push_back((now, Tally { all: 1, errors: is_error.into() })),
        }
        if trial.spans.len() > SPANS_MAX {
            trial.spans.pop_front();
        }
        let is_news = is_error && now >= trial.quiet_until && trial.tried().errors >= ERRORS_MIN;
        if is_news {
            trial.quiet_until = now.saturating_add(NEWS_INTERVAL);
        }
        is_news
    }

    /// What the leader needs to judge the trial; nothing while that could not fail.
    #[must_use]
    pub fn report(&self, now: MonotonicTime, at: WallTime) -> Option<TrialReport> {
        let trial = self.trial.as_ref().filter(|trial| trial.tried().errors >= ERRORS_MIN)?;
        let proven =
            if trial.beside.all >= BESIDE_MIN { trial.beside } else { Tally::sum([self.before, trial.beside]) };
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

    /// An ingress that gets one answer a second.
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
    fn a_trial_fails_by_clearly_more_errors() {
        for (case, before, beside, tried, fails) in [
            ("every answer", (0, 30), (0, 0), (5, 5), true),
            ("too few to tell", (0, 500), (0, 0), (4, 4), false),
            ("nothing else was seen", (0, 0), (0, 0), (6, 6), true),
            ("nothing else was seen, and some errors may be normal", (0, 0), (0, 0), (20, 100), false),
            ("one path in ten", (0, 500), (0, 200), (10, 100), true),
            ("as many as ever", (100, 500), (0, 0), (25, 100), false),
            ("a rare error", (0, 500), (0, 0), (5, 125), false),
            ("it mends nothing", (50, 50), (0, 0), (50, 50), false),
            ("the database fails for all", (0, 500), (20, 20), (10, 10), false),
            ("old errors are forgotten", (900, 900), (0, 40), (20, 20), true),
        ] {
            let mut ingress = Ingress::default();
            ingress.gets(TRIED, before).tries(1).gets(OTHER, beside).gets(TRIED, tried);
            assert_eq!(ingress.fails(1_000), fails, "{case}");
        }
    }

    #[test]
    fn the_errors_of_an_outgoing_replica_count_neither_against_its_successor_nor_for_the_next() {
        let mut ingress = Ingress::default();
        ingress.gets(TRIED, (0, 100)).tries(1).gets(TRIED, (20, 20)).gets(TRIED, (0, 10));
        assert!(ingress.fails(30) && !ingress.fails(9));

        let mut ingress = Ingress::default();
        ingress.gets(TRIED, (400, 400)).tries(1).gets(TRIED, (0, 20)).tries(2).gets(TRIED, (10, 10));
        assert!(ingress.fails(10));
    }

    #[test]
    fn old_errors_excuse_nothing_after_a_trial_without_visitors() {
        let mut ingress = Ingress::default();
        ingress.gets(TRIED, (56, 56)).tries(1).answers.follow(None);
        ingress.gets(TRIED, (0, 228)).tries(2).gets(TRIED, (20, 100));
        assert!(ingress.fails(100));
    }

    #[test]
    fn any_numbers_of_another_node_can_be_judged() {
        let extremes = [0, 1, u32::MAX].into_iter().flat_map(|all| [0, u32::MAX].map(|errors| Tally { all, errors }));
        let all: Vec<Tally> = extremes.collect();
        for (proven, tried) in all.iter().flat_map(|proven| all.iter().map(move |tried| (*proven, *tried))) {
            let report = TrialReport { proven, spans: vec![(0, tried); 3], ..TrialReport::default() };
            assert!(tried.errors > 0 || report.verdict(Duration::MAX).is_none());
            assert!(report.verdict(Duration::MAX).is_none_or(|reason| reason.len() < 200));
        }
    }
}
