//! The port for measuring resources: whether a relay is short of CPU, memory or file descriptors, and how much capacity
//! a host has for replicas.

use std::fmt;

use postroad_cluster::{relays::shedding::Resources, workload::view::Capacity};
use postroad_core::time::MonotonicTime;

pub trait ResourceMeter: Send + Sync + fmt::Debug + 'static {
    /// Measures the process, unless the last measurement is more recent than
    /// [`postroad_cluster::limits::RESOURCES_INTERVAL`].
    fn measure(&self, now: MonotonicTime) -> Option<Resources>;

    /// The host's total capacity and usage, if known.
    #[doc(hidden)]
    fn host(&self) -> Option<Capacity> {
        None
    }

    /// Whether the process has too few free file descriptors for a health check.
    #[doc(hidden)]
    fn is_out_of_descriptors(&self) -> bool {
        false
    }

    /// The current resident memory of the process, if known.
    fn resident_bytes(&self) -> Option<u64> {
        None
    }
}
