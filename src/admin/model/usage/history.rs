//! A node's one-hour usage history for the workloads that it runs or serves, built from readings of its counters. It is
//! kept in the worker's memory, so a reload resets it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_actors::workload::routing::requests::{REQUEST_BOUNDS_MS, RequestCounts};
use postroad_cluster::{id::Name, workload::view::ReplicaUsage};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{INTERVAL, POINTS, SPAN, interval_of};

/// How late a reading may be and still count toward the previous interval. A later reading means a stall or a clock
/// jump, and would attribute a longer period's work to one interval.
const LATE_MAX: Duration = Duration::from_secs(5);

/// The maximum number of placements in a sample from another node. It is more than would respond in one interval.
const PLACEMENTS_MAX: usize = 128;

/// The status class that counts as an error (5xx).
const ERROR_CLASS: u16 = 5;

/// The number of responses that started within each of [`REQUEST_BOUNDS_MS`].
pub(super) type LatencyBuckets = [u64; REQUEST_BOUNDS_MS.len()];

/// A node's counters at one point in time.
#[derive(Debug, Default)]
pub(crate) struct CounterSnapshot {
    pub(crate) at: WallTime,
    /// The workloads that have an HTTP address on the node.
    pub(crate) served: BTreeSet<Name>,
    pub(crate) requests: RequestCounts,
    pub(crate) replicas: BTreeMap<Name, Option<ReplicaUsage>>,
}

impl CounterSnapshot {
    fn replica(&self, workload: &Name) -> Option<ReplicaUsage> {
        *self.replicas.get(workload)?
    }

    fn within(&self, workload: &Name) -> LatencyBuckets {
        let histogram = self.requests.took.get(workload);
        let counts = histogram.map_or_default(|histogram| histogram.within_ms(&REQUEST_BOUNDS_MS));
        REQUEST_BOUNDS_MS.map(|bound| counts.get(&bound).copied().unwrap_or(0))
    }
}

/// One node's counts for a workload in one interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sample {
    /// The start of the interval.
    pub(super) at: WallTime,
    /// `None` if the node did not serve the workload.
    pub(super) http: Option<Http>,
    pub(super) cpu_ms: Option<u64>,
    /// Memory usage at the last reading.
    pub(super) memory_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Http {
    /// The counts by the node whose replica responded. Responses from the ingress itself have an empty name.
    pub(super) answered: BTreeMap<String, ResponseCounts>,
    pub(super) within: LatencyBuckets,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ResponseCounts {
    pub(super) requests: u64,
    pub(super) errors: u64,
}

/// One node's data for a workload's last hour.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeUsage {
    /// The time of the node's last reading.
    pub(super) now: WallTime,
    /// The time of its first reading.
    pub(super) since: WallTime,
    /// The replica's current memory usage.
    pub(super) memory_bytes: Option<u64>,
    /// Oldest first.
    pub(super) samples: Vec<Sample>,
}

impl NodeUsage {
    /// Truncates a report that arrived from another node at `now`. If that node's clock is wrong, shifts the samples by
    /// whole intervals.
    pub(crate) fn checked(mut self, now: WallTime) -> Self {
        let their_newest = interval_of(self.now);
        let elapsed = self.now.since(their_newest);
        let our_newest = interval_of(now.before(elapsed).after(INTERVAL / 2));
        let uptime = self.now.since(self.since);
        self.now = our_newest.after(elapsed);
        self.since = self.now.before(uptime);
        self.samples.retain(|sample| sample.at <= their_newest);
        self.samples = self.samples.split_off(self.samples.len().saturating_sub(POINTS));
        self.samples.shrink_to_fit();
        for sample in &mut self.samples {
            sample.at = our_newest.before(their_newest.since(sample.at));
            if let Some(http) = &mut sample.http {
                while http.answered.len() > PLACEMENTS_MAX {
                    http.answered.pop_last();
                }
            }
        }
        self
    }

    /// Whether the report has any samples from the hour before `now`.
    pub(crate) fn has_data(&self, now: WallTime) -> bool {
        self.samples.last().is_some_and(|sample| now.since(sample.at) < SPAN)
    }
}

/// A node's samples, for the workloads that it ran or served in the last hour.
#[derive(Debug, Default)]
pub(crate) struct History {
    since: WallTime,
    last: Option<CounterSnapshot>,
    samples: BTreeMap<Name, Vec<Sample>>,
}

impl History {
    /// When the counters were last read.
    pub(crate) fn read_at(&self) -> Option<WallTime> {
        self.last.as_ref().map(|last| last.at)
    }

    /// Adds the changes since the last reading to that reading's interval. The caller must therefore take a reading at
    /// the start of each interval, and may take any number in between.
    pub(crate) fn record(&mut self, reading: CounterSnapshot) {
        if let Some(last) = self.last.take() {
            let deadline = interval_of(last.at).after(INTERVAL + LATE_MAX);
            if (last.at..=deadline).contains(&reading.at) {
                self.add_requests(&last, &reading);
                self.add_replicas(&last, &reading);
            }
        } else {
            self.since = reading.at;
        }
        self.samples.retain(|_, samples| {
            samples.retain(|sample| sample.at <= reading.at && reading.at.since(sample.at) < SPAN);
            !samples.is_empty()
        });
        self.last = Some(reading);
    }

    /// This node's data for a workload.
    pub(crate) fn part(&self, workload: &Name) -> NodeUsage {
        let replica = self.last.as_ref().and_then(|last| last.replica(workload));
        NodeUsage {
            now: self.read_at().unwrap_or_default(),
            since: self.since,
            memory_bytes: replica.and_then(|replica| replica.memory_bytes),
            samples: self.samples.get(workload).cloned().unwrap_or_default(),
        }
    }

    /// The sample for the interval that contains `time`, which is always the newest sample.
    fn sample(&mut self, workload: &Name, time: WallTime) -> &mut Sample {
        let at = interval_of(time);
        let samples = self.samples.entry(workload.clone()).or_default();
        if samples.last().is_none_or(|newest| newest.at != at) {
            samples.push(Sample { at, ..Sample::default() });
        }
        samples.last_mut().expect("a missing sample was just added")
    }

    fn add_requests(&mut self, last: &CounterSnapshot, reading: &CounterSnapshot) {
        for workload in &reading.served {
            let before = last.within(workload);
            let after = reading.within(workload);
            let http = self.sample(workload, last.at).http.get_or_insert_default();
            for (bucket, count) in http.within.iter_mut().enumerate() {
                *count += after[bucket].saturating_sub(before[bucket]);
            }
        }
        for (key, count) in &reading.requests.answered {
            let (workload, node, class) = key;
            let added = count.saturating_sub(last.requests.answered.get(key).copied().unwrap_or(0));
            if added == 0 || !reading.served.contains(workload) {
                continue;
            }
            let http = self.sample(workload, last.at).http.get_or_insert_default();
            let counts = http.answered.entry(node.clone()).or_default();
            counts.requests += added;
            if *class == ERROR_CLASS {
                counts.errors += added;
            }
        }
    }

    fn add_replicas(&mut self, last: &CounterSnapshot, reading: &CounterSnapshot) {
        // If a replica moved away during the interval, its memory must not be added to its successor's.
        for newest in self.samples.values_mut().filter_map(|samples| samples.last_mut()) {
            if newest.at == interval_of(last.at) {
                newest.memory_bytes = None;
            }
        }
        for (workload, replica) in &reading.replicas {
            let Some(replica) = *replica else { continue };
            let sample = self.sample(workload, last.at);
            sample.memory_bytes = replica.memory_bytes;
            if let Some(used) = last.replica(workload).and_then(|before| cpu_between(before, replica)) {
                *sample.cpu_ms.get_or_insert(0) += used;
            }
        }
    }
}

/// The CPU time between two readings of the same replica. A different replica's counter is not comparable, because an
/// adopted container may have been running for months.
fn cpu_between(before: ReplicaUsage, after: ReplicaUsage) -> Option<u64> {
    if before.starts != after.starts {
        return None;
    }
    after.cpu_ms?.checked_sub(before.cpu_ms?)
}

#[cfg(test)]
mod tests {
    use postroad_actors::workload::routing::requests::HttpRequests;

    use super::*;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn at(second: u64) -> WallTime {
        WallTime(second * 1_000)
    }

    fn running(second: u64, starts: u32, cpu_ms: u64) -> CounterSnapshot {
        let replica = ReplicaUsage { memory_bytes: Some(second), cpu_ms: Some(cpu_ms), cpu_percent: None, starts };
        let replicas = BTreeMap::from([(name("shop"), Some(replica)), (name("standby"), None)]);
        CounterSnapshot { at: at(second), replicas, ..CounterSnapshot::default() }
    }

    #[test]
    fn cpu_time_is_attributed_to_its_interval_without_spikes() {
        // A reading is (second, starts, counter). A sample is (second, CPU time).
        for (case, readings, expected) in [
            ("a reload", vec![(0, 1, 9_000), (30, 1, 9_100)], vec![(0, Some(100))]),
            ("a viewer", vec![(0, 1, 0), (7, 1, 5), (30, 1, 9), (31, 1, 10)], vec![(0, Some(9)), (30, Some(1))]),
            ("a restart", vec![(0, 1, 50), (30, 2, 9_000), (60, 2, 9_007)], vec![(0, None), (30, Some(7))]),
            ("a counter that falls", vec![(0, 1, 50), (30, 1, 20)], vec![(0, None)]),
            ("a stall", vec![(0, 1, 0), (300, 1, 9_000), (330, 1, 9_001)], vec![(300, Some(1))]),
            ("a clock that goes back", vec![(90, 1, 0), (120, 1, 5), (30, 1, 6), (60, 1, 8)], vec![(30, Some(2))]),
        ] {
            let mut history = History::default();
            for (second, starts, cpu_ms) in readings {
                history.record(running(second, starts, cpu_ms));
            }
            let samples = history.part(&name("shop")).samples;
            let found: Vec<_> = samples.iter().map(|sample| (sample.at.0 / 1_000, sample.cpu_ms)).collect();
            assert_eq!(found, expected, "{case}");
        }
    }

    #[test]
    fn requests_are_counted_once_by_placement() {
        let requests = HttpRequests::default();
        let read = |second| CounterSnapshot {
            at: at(second),
            served: BTreeSet::from([name("shop")]),
            requests: requests.counts(),
            ..CounterSnapshot::default()
        };
        let mut history = History::default();
        requests.count(&name("shop"), "a", 200, Duration::ZERO);
        history.record(read(0));
        for (workload, node, status, ms) in
            [("shop", "a", 404, 1), ("shop", "a", 500, 20), ("shop", "", 503, 40_000), ("a-link", "a", 200, 1)]
        {
            requests.count(&name(workload), node, status, Duration::from_millis(ms));
        }
        for second in [2, 30, 60] {
            history.record(read(second));
        }
        let answered = BTreeMap::from([
            (String::new(), ResponseCounts { requests: 1, errors: 1 }),
            ("a".to_owned(), ResponseCounts { requests: 2, errors: 1 }),
        ]);
        let busy = Http { answered, within: [1, 1, 2, 2, 2, 2, 2, 2, 2, 2] };
        let found: Vec<_> = history.part(&name("shop")).samples.into_iter().map(|sample| sample.http).collect();
        assert_eq!(found, [Some(busy), Some(Http::default())]);
        assert_eq!(history.samples.len(), 1);
    }

    #[test]
    fn history_keeps_one_hour_of_samples() {
        let mut history = History::default();
        for second in (0..=7_200).step_by(30) {
            history.record(running(second, 1, second));
        }
        history.record(running(7_201, 1, 7_201));
        assert_eq!(history.samples.len(), 1);
        assert_eq!(history.part(&name("shop")).samples.len(), POINTS);

        history.record(CounterSnapshot { at: at(7_202), ..CounterSnapshot::default() });
        let stopped = history.part(&name("shop"));
        assert_eq!(stopped.memory_bytes, None);
        assert_eq!(stopped.samples[POINTS - 1].memory_bytes, None);
        assert_eq!(stopped.samples[POINTS - 2].memory_bytes, Some(7_200));

        history.record(CounterSnapshot { at: at(10_800), ..CounterSnapshot::default() });
        assert!(history.samples.is_empty());
    }

    #[test]
    fn remote_history_is_bounded_and_aligned_to_local_clock() {
        for theirs in [at(9_010), at(9_000), at(5_410), at(900_010), WallTime(u64::MAX)] {
            let newest = Sample { at: interval_of(theirs), ..Sample::default() };
            let mut samples = vec![newest; 1_000];
            samples.push(Sample { at: WallTime(u64::MAX), ..Sample::default() });
            let part = NodeUsage { now: theirs, samples, ..NodeUsage::default() }.checked(at(9_012));
            assert_eq!(part.samples.len(), POINTS, "{theirs:?}");
            assert!(part.samples.iter().all(|sample| sample.at == at(9_000)), "{theirs:?}");
        }
    }
}
