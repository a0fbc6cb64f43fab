//! Tracks the HTTP requests that this process proxies to workloads: whether it accepts any, and their response counts
//! and latencies.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use postroad_cluster::{histogram::Histogram, id::Name};
use postroad_runtime::locks::lock;

/// The histogram bounds for the time to first byte, in milliseconds. They range from an in-memory page to a slow
/// report.
pub const REQUEST_BOUNDS_MS: [u64; 10] = [5, 10, 25, 50, 100, 250, 500, 1_000, 5_000, 30_000];

/// The reason why a node without a configured HTTP port accepts no requests.
const NO_HTTP: &str = "this host does not accept HTTP requests: set listen in [http] of its postroad.toml, then run \
                       postroad node reload there";

/// Request statistics. There is one entry per replica and status class, so a few hundred in total.
#[derive(Debug)]
pub struct HttpRequests {
    accepts: Mutex<Result<(), String>>,
    counts: Mutex<BTreeMap<Name, WorkloadCounts>>,
}

/// The counts for one workload, structured so that counting a request does not copy a name.
#[derive(Debug, Default)]
struct WorkloadCounts {
    /// By the name of the replica's node, and by the first digit of the status.
    answered: BTreeMap<String, BTreeMap<u16, u64>>,
    took: Histogram,
}

/// The requests that got a response since the node started.
#[derive(Clone, Debug, Default)]
pub struct RequestCounts {
    /// The counts by workload, by the name of the responding replica's node, and by the first digit of the status.
    pub answered: BTreeMap<(Name, String, u16), u64>,
    /// Each workload's time to first byte.
    pub took: BTreeMap<Name, Histogram>,
}

impl Default for HttpRequests {
    fn default() -> Self {
        Self { accepts: Mutex::new(Err(NO_HTTP.to_owned())), counts: Mutex::default() }
    }
}

impl HttpRequests {
    /// Records whether this process accepts requests, or why not.
    pub fn set_accepts(&self, accepts: Result<(), String>) {
        *lock(&self.accepts) = accepts;
    }

    pub(super) fn accepts(&self) -> Result<(), String> {
        lock(&self.accepts).clone()
    }

    /// Counts a response. `node` is empty if this process generated the response itself.
    pub fn count(&self, workload: &Name, node: &str, status: u16, took: Duration) {
        let mut all = lock(&self.counts);
        let counts = match all.get_mut(workload) {
            Some(counts) => counts,
            None => all.entry(workload.clone()).or_default(),
        };
        let classes = match counts.answered.get_mut(node) {
            Some(classes) => classes,
            None => counts.answered.entry(node.to_owned()).or_default(),
        };
        *classes.entry(status / 100).or_default() += 1;
        counts.took.record(&REQUEST_BOUNDS_MS, took);
    }

    /// Returns a copy of the counts of all workloads.
    pub fn counts(&self) -> RequestCounts {
        let mut all = RequestCounts::default();
        for (workload, WorkloadCounts { answered, took }) in lock(&self.counts).iter() {
            for (node, classes) in answered {
                let counts = classes.iter().map(|(class, count)| ((workload.clone(), node.clone(), *class), *count));
                all.answered.extend(counts);
            }
            all.took.insert(workload.clone(), took.clone());
        }
        all
    }
}
