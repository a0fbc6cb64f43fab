//! What a node keeps for the charts of workloads: its own history, and the parts of other nodes.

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
    history::{History, Part},
};

/// The workloads whose parts a control node keeps: more than a few operators have open.
const VIEWED_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct UsageCache {
    pub(super) history: Mutex<History>,
    /// Each with the time of its last view.
    viewed: Mutex<BTreeMap<Name, (MonotonicTime, Arc<Viewed>)>>,
    /// All workloads share it, so that only one search at a time goes through the fleet.
    pub(super) search: Survey<()>,
}

/// What is known of a workload that somebody views.
#[derive(Debug, Default)]
pub(super) struct Viewed {
    pub(super) survey: Survey<()>,
    pub(super) searched: Mutex<Option<MonotonicTime>>,
    /// The last part of each node, and when it came. It stays when its node falls silent.
    pub(super) parts: Mutex<BTreeMap<NodeId, (MonotonicTime, Arc<Part>)>>,
}

impl UsageCache {
    pub(super) fn view(&self, workload: &Name, now: MonotonicTime) -> Arc<Viewed> {
        let mut all = lock(&self.viewed);
        let viewed = all.remove(workload).map(|(_, viewed)| viewed).unwrap_or_default();
        if all.len() >= VIEWED_MAX
            && let Some(oldest) = all.iter().min_by_key(|(_, (at, _))| *at).map(|(name, _)| name.clone())
        {
            all.remove(&oldest);
        }
        all.insert(workload.clone(), (now, Arc::clone(&viewed)));
        viewed
    }

    /// Forgets the workloads whose parts are too old for any page.
    pub(super) fn forget_unviewed(&self, now: MonotonicTime) {
        lock(&self.viewed).retain(|_, (at, _)| now.duration_since(*at) < SPAN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workload_that_was_viewed_longest_ago_is_forgotten() {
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
