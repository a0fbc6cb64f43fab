//! The state shared by the flows whose target is on this host.

use std::sync::Mutex;

use postroad_runtime::locks::lock;
use tokio::sync::Notify;

use crate::ports::handover::Parcel;

/// The flows whose client and target sockets are both on this node.
#[derive(Default)]
pub(in crate::relays) struct LocalFlows {
    pub(super) state: Mutex<State>,
    /// Notified when the worker starts handing these flows over.
    pub(super) handover_started: Notify,
    /// Notified when the last flow has stopped after that.
    pub(super) emptied: Notify,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) running: u64,
    pub(super) is_leaving: bool,
    pub(super) parcels: Vec<Parcel>,
}

impl LocalFlows {
    pub(in crate::relays) fn count(&self) -> u64 {
        lock(&self.state).running
    }

    pub(super) async fn wait_for_handover(&self) {
        let handover_started = self.handover_started.notified();
        if !lock(&self.state).is_leaving {
            handover_started.await;
        }
    }
}
