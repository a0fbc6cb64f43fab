//! The cache behind the workload usage charts: this node's own history, and the reports from other nodes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use postroad_cluster::id::{Name, NodeId};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;

use super::survey::Survey;
use crate::model::usage::{
    SPAN,
    history::{History, NodeUsage},
};

/// How many workloads a control node caches reports for. This is more than a few operators would have open.
const VIEWED_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct UsageCache {
    pub(super) history: Mutex<History>,
    /// The viewed workloads, each with the time when it was last viewed.
    viewed: Mutex<BTreeMap<Name, (MonotonicTime, Arc<ViewedWorkload>)>>,
    /// Shared by all workloads, so that only one cluster-wide search runs at a time.
    pub(super) search: Survey<()>,
}

/// The cached data for a workload that someone is viewing.
#[derive(Debug, Default)]
pub(super) struct ViewedWorkload {
    pub(super) survey: Survey<()>,
    pub(super) searched: Mutex<Option<MonotonicTime>>,
    /// The last report from each node, and when it arrived. It is kept if the node becomes unreachable.
    pub(super) parts: Mutex<BTreeMap<NodeId, (MonotonicTime, Arc<NodeUsage>)>>,
}

impl UsageCache {
    pub(super) fn view(&self, workload: &Name, now: MonotonicTime) -> Arc<ViewedWorkload> {
        let mut all = lock(&self.viewed);
        let viewed = all.remove(workload).map_or_default(|(_, viewed)| viewed);
        if all.len() >= VIEWED_MAX
            && let Some(oldest) = all.iter().min_by_key(|(_, (at, _))| *at).map(|(name, _)| name.clone())
        {
            all.remove(&oldest);
        }
        all.insert(workload.clone(), (now, Arc::clone(&viewed)));
        viewed
    }

    /// Evicts the workloads whose reports are too old to appear on any page.
    pub(super) fn forget_unviewed(&self, now: MonotonicTime) {
        lock(&self.viewed).retain(|_, (at, _)| now.duration_since(*at) < SPAN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_least_recently_viewed_workload() {
        let cache = UsageCache::default();
        let open: Name = "open".parse().unwrap();
        let first = cache.view(&open, MonotonicTime(0));
        for number in 1..100 {
            cache.view(&format!("other-{number}").parse().unwrap(), MonotonicTime(2 * number));
            assert!(Arc::ptr_eq(&first, &cache.view(&open, MonotonicTime(2 * number + 1))));
        }
        assert_eq!(lock(&cache.viewed).len(), VIEWED_MAX);
    }
}
