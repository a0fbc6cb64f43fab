//! Merges the per-node reports into a workload's usage for the last hour. Other nodes may send arbitrary numbers, so
//! sums must not overflow.

use std::{sync::Arc, time::Duration};

use postroad_actors::workload::routing::requests::REQUEST_BOUNDS_MS;
use postroad_core::time::WallTime;

use super::{
    INTERVAL, LATENCY_BEYOND_MS, POINTS, Point, SPAN, Usage,
    history::{LatencyBuckets, NodeUsage, Sample},
    interval_of,
};

/// The minimum period for measuring the current value. While the newest interval is shorter, the previous interval is
/// included. Otherwise, one request in the first millisecond would count as a thousand per second.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(10);

/// Whether a node is reporting its usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reachability {
    Reachable,
    Unreachable,
    OlderRelease,
}

/// A node that runs, ran or serves the workload.
#[derive(Debug)]
pub(crate) struct Contributor {
    pub(crate) node: String,
    pub(crate) reachability: Reachability,
    /// The node's latest report.
    pub(crate) part: Option<Arc<NodeUsage>>,
}

/// The parameters of a usage page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) now: WallTime,
    /// When the workload was added. Earlier samples belong to a removed workload with the same name.
    pub(crate) created_at: WallTime,
    /// The selected node, if any.
    pub(crate) on: Option<&'a str>,
    /// Whether the workload has an HTTP address now.
    pub(crate) has_http: bool,
}

impl Scope<'_> {
    fn includes(&self, node: &str) -> bool {
        self.on.is_none_or(|on| on == node)
    }
}

/// The accumulator for one point.
#[derive(Clone, Default)]
struct PointTotals {
    point: Point,
    /// The number of responses from all placements, which is what the histogram counts.
    answers: u64,
    within: LatencyBuckets,
}

impl PointTotals {
    /// Adds a sample that `node` counted over `seconds` seconds.
    fn add_counts(&mut self, scope: &Scope<'_>, node: &str, sample: &Sample, seconds: f64) {
        if let Some(http) = &sample.http {
            let requests = self.point.requests_per_second.get_or_insert(0.0);
            let errors = self.point.errors_per_second.get_or_insert(0.0);
            for (placement, answered) in &http.answered {
                self.answers = self.answers.saturating_add(answered.requests);
                if scope.includes(placement) {
                    *requests += answered.requests as f64 / seconds;
                    *errors += answered.errors.min(answered.requests) as f64 / seconds;
                }
            }
            for (sum, count) in self.within.iter_mut().zip(http.within) {
                *sum = sum.saturating_add(count);
            }
        }
        if let Some(cpu_ms) = sample.cpu_ms
            && scope.includes(node)
        {
            let cores = cpu_ms as f64 / 1_000.0 / seconds;
            *self.point.cpu_percent.get_or_insert(0.0) += cores * 100.0;
        }
    }

    fn add_memory(&mut self, scope: &Scope<'_>, node: &str, bytes: Option<u64>) {
        if let Some(bytes) = bytes
            && scope.includes(node)
        {
            self.point.memory_bytes = Some(self.point.memory_bytes.unwrap_or(0).saturating_add(bytes));
        }
    }

    fn latency_ms(&self) -> Option<u64> {
        if self.answers == 0 {
            return None;
        }
        let wanted = self.answers - self.answers / 20;
        let bucket = self.within.iter().position(|count| *count >= wanted);
        Some(bucket.map_or(LATENCY_BEYOND_MS, |bucket| REQUEST_BOUNDS_MS[bucket]))
    }

    fn to_point(&self, at: WallTime) -> Point {
        // More digits would only enlarge the page, which is sent every second.
        let rounded = |value: f64| (value * 1_000.0).round() / 1_000.0;
        Point {
            at,
            requests_per_second: self.point.requests_per_second.map(rounded),
            errors_per_second: self.point.errors_per_second.map(rounded),
            latency_ms: self.latency_ms(),
            cpu_percent: self.point.cpu_percent.map(rounded),
            memory_bytes: self.point.memory_bytes,
        }
    }
}

/// Builds the page from the per-node reports.
pub(crate) fn merge(scope: &Scope<'_>, contributors: &[Contributor]) -> Usage {
    let first = interval_of(scope.now).after(INTERVAL).before(SPAN);
    let mut usage = Usage { now: scope.now, on: scope.on.map(str::to_owned), ..Usage::default() };
    let mut finished = vec![PointTotals::default(); POINTS - 1];
    let mut current = PointTotals::default();
    for Contributor { node, reachability, part } in contributors {
        match reachability {
            Reachability::Reachable => {}
            Reachability::Unreachable => usage.silent.push(node.clone()),
            Reachability::OlderRelease => usage.outdated.push(node.clone()),
        }
        let Some(part) = part else { continue };
        let is_current = *reachability == Reachability::Reachable;
        if is_current && part.since > first.max(scope.created_at) {
            usage.restarted.push(node.clone());
        }
        let current_from = interval_of(part.now.before(RATE_WINDOW_MIN));
        let current_seconds = part.now.since(current_from).max(RATE_WINDOW_MIN).as_secs_f64();
        for sample in &part.samples {
            let end = sample.at.after(INTERVAL);
            if sample.at < first || end <= scope.created_at {
                continue;
            }
            if is_current && sample.at >= current_from {
                current.add_counts(scope, node, sample, current_seconds);
            }
            let index = sample.at.since(first).as_secs() / INTERVAL.as_secs();
            let Some(sum) = finished.get_mut(index as usize) else { continue };
            sum.add_counts(scope, node, sample, INTERVAL.as_secs_f64());
            // A node that became unreachable during the interval may have been replaced by its end.
            if is_current || end <= part.now {
                sum.add_memory(scope, node, sample.memory_bytes);
            }
        }
        if is_current {
            current.add_memory(scope, node, part.memory_bytes);
        }
    }
    let mut at = first;
    for sum in finished.iter().chain([&current]) {
        usage.points.push(sum.to_point(at));
        at = at.after(INTERVAL);
    }
    usage.has_http = scope.has_http || usage.points.iter().any(|point| point.requests_per_second.is_some());
    usage
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::model::usage::history::{Http, ResponseCounts};

    /// The start of the newest interval, in seconds.
    const NEWEST: u64 = 9_000;

    fn at(second: u64) -> WallTime {
        WallTime(second * 1_000)
    }

    fn scope(second: u64) -> Scope<'static> {
        Scope { now: at(second), created_at: WallTime(0), on: None, has_http: false }
    }

    /// A sample in which `placement` served `requests` requests, each within `ms`, and a tenth of them failed.
    fn sample(second: u64, placement: &str, requests: u64, ms: u64) -> Sample {
        let answered = BTreeMap::from([(placement.to_owned(), ResponseCounts { requests, errors: requests / 10 })]);
        let within = REQUEST_BOUNDS_MS.map(|bound| if ms <= bound { requests } else { 0 });
        Sample { at: at(second), http: Some(Http { answered, within }), cpu_ms: Some(3_000), memory_bytes: Some(100) }
    }

    fn node(node: &str, reachability: Reachability, second: u64, samples: Vec<Sample>) -> Contributor {
        let part = NodeUsage { now: at(second), since: WallTime(0), memory_bytes: Some(100), samples };
        Contributor { node: node.to_owned(), reachability, part: Some(Arc::new(part)) }
    }

    #[test]
    fn latency_is_computed_over_responses_of_all_nodes() {
        for (fast, slow, slow_ms, expected) in [
            (95, 5, 900, Some(5)),
            (94, 6, 900, Some(1_000)),
            (0, 1, 31_000, Some(LATENCY_BEYOND_MS)),
            (0, 0, 900, None),
            (u64::MAX, u64::MAX, 900, Some(5)),
        ] {
            let nodes = [
                node("a", Reachability::Reachable, NEWEST, vec![sample(NEWEST - 30, "a", fast, 1)]),
                node("b", Reachability::Reachable, NEWEST, vec![sample(NEWEST - 30, "b", slow, slow_ms)]),
            ];
            assert_eq!(merge(&scope(NEWEST), &nodes).points[POINTS - 2].latency_ms, expected, "{fast} and {slow}");
        }
    }

    #[test]
    fn a_placement_has_its_own_requests_cpu_and_memory() {
        let nodes = [
            node("a", Reachability::Reachable, NEWEST, vec![sample(NEWEST - 30, "b", 300, 1)]),
            node("b", Reachability::Reachable, NEWEST, vec![sample(NEWEST - 30, "a", 600, 40)]),
        ];
        for (on, expected) in [
            (None, (Some(30.0), Some(3.0), Some(20.0), Some(200))),
            (Some("b"), (Some(10.0), Some(1.0), Some(10.0), Some(100))),
            (Some("c"), (Some(0.0), Some(0.0), None, None)),
        ] {
            let usage = merge(&Scope { on, ..scope(NEWEST) }, &nodes);
            let point = usage.points[POINTS - 2];
            let found = (point.requests_per_second, point.errors_per_second, point.cpu_percent, point.memory_bytes);
            assert_eq!(found, expected, "{on:?}");
            assert_eq!(point.latency_ms, Some(50));
            assert_eq!(usage.points[0], Point { at: at(NEWEST - 3_570), ..Point::default() });
            assert!(usage.has_http);
        }
    }

    #[test]
    fn current_interval_is_shown_immediately_without_spike() {
        for (elapsed, before, requests, expected) in [(2, 0, 16, 0.5), (1, 30, 1, 1.0), (20, 900, 40, 2.0)] {
            let samples = vec![sample(NEWEST - 30, "a", before, 1), sample(NEWEST, "a", requests, 1)];
            let usage =
                merge(&scope(NEWEST + elapsed), &[node("a", Reachability::Reachable, NEWEST + elapsed, samples)]);
            assert_eq!(usage.points[POINTS - 1].requests_per_second, Some(expected), "after {elapsed} s");
        }
    }

    #[test]
    fn dead_node_keeps_history_and_missing_data_is_reported() {
        let past = vec![sample(NEWEST - 60, "a", 30, 1), sample(NEWEST - 30, "a", 30, 1)];
        let reloaded = NodeUsage { now: at(NEWEST), since: at(NEWEST - 5), ..NodeUsage::default() };
        let nodes = [
            node("a", Reachability::Unreachable, NEWEST - 20, past),
            node("b", Reachability::Reachable, NEWEST, vec![sample(NEWEST - 30, "b", 30, 1)]),
            Contributor { node: "c".to_owned(), reachability: Reachability::OlderRelease, part: None },
            Contributor { node: "d".to_owned(), reachability: Reachability::Reachable, part: Some(Arc::new(reloaded)) },
        ];
        let usage = merge(&scope(NEWEST), &nodes);
        let newest = usage.points[POINTS - 3..].iter();
        let found: Vec<_> = newest.map(|point| (point.requests_per_second, point.memory_bytes)).collect();
        assert_eq!(found, [(Some(1.0), Some(100)), (Some(2.0), Some(100)), (Some(1.0), Some(100))]);
        assert_eq!(usage.silent, ["a"]);
        assert_eq!(usage.outdated, ["c"]);
        assert_eq!(usage.restarted, ["d"]);

        let added_again = merge(&Scope { created_at: at(NEWEST), ..scope(NEWEST) }, &nodes);
        assert!(!added_again.has_http && added_again.restarted.is_empty());
    }
}
