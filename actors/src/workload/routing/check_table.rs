//! The state of the checks of this node's HTTP addresses, by link and URL.

use std::{collections::BTreeMap, sync::Mutex};

use postroad_cluster::{id::LinkId, workload::online::AddressCheck};
use tokio::sync::Semaphore;

/// The maximum number of concurrent checks, so that checking a thousand addresses does not cause a burst of
/// connections.
const CHECKS_MAX: usize = 16;

pub(super) struct AddressChecks {
    pub(super) known: Mutex<BTreeMap<(LinkId, String), AddressCheck>>,
    pub(super) turns: Semaphore,
}

impl Default for AddressChecks {
    fn default() -> Self {
        Self { known: Mutex::default(), turns: Semaphore::new(CHECKS_MAX) }
    }
}
