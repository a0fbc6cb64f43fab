//! Counts the replicas' responses to the ingress, which are used to judge a revision on trial.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    id::{LinkId, Name, NodeId},
    workload::{
        answers::{Answers, TrialReport},
        view::WorkloadView,
    },
};
use postroad_core::{
    collect::{Collect, StableSort},
    time::{MonotonicTime, WallTime},
};
use postroad_runtime::locks::lock;
use tokio::sync::Notify;

/// The maximum number of trials in one report, at about 1 kB each. Those with the highest error rates are reported
/// first. Once they have failed, there is space for the others.
const TRIALS_REPORTED_MAX: usize = 16;

pub(in crate::workload) struct ResponseCounts {
    /// Keyed by this node's link to itself.
    workloads: Mutex<BTreeMap<LinkId, (Name, Answers)>>,
    report_soon: Arc<Notify>,
}

impl ResponseCounts {
    pub(super) fn new(report_soon: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self { workloads: Mutex::default(), report_soon })
    }

    pub(in crate::workload) fn follow(&self, view: &WorkloadView) {
        let mut workloads = lock(&self.workloads);
        let mut before = std::mem::take(&mut *workloads);
        for (name, routes) in &view.routes {
            let mut counts = before.remove(&routes.own).map_or_default(|(_, counts)| counts);
            counts.follow(view.trials.get(name));
            workloads.insert(routes.own, (name.clone(), counts));
        }
    }

    pub(super) fn count(&self, own: LinkId, node: NodeId, now: MonotonicTime, is_error: bool) {
        let is_news = lock(&self.workloads).get_mut(&own).is_some_and(|(_, counts)| counts.count(now, node, is_error));
        if is_news {
            self.report_soon.notify_waiters();
        }
    }

    pub(in crate::workload) fn reports(&self, now: MonotonicTime, at: WallTime) -> BTreeMap<Name, TrialReport> {
        let report = |(name, counts): &(Name, Answers)| counts.report(now, at).map(|report| (name.clone(), report));
        let mut reports: Vec<_> = lock(&self.workloads).values().filter_map(report).collect();
        reports.stable_sort_by_key(|(_, report)| Reverse(report.error_percent()));
        reports.into_iter().take(TRIALS_REPORTED_MAX).collect_map()
    }
}
