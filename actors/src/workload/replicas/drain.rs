//! Drains the open connections of a replica before a planned stop.

use std::sync::Arc;

use postroad_cluster::{
    id::Name,
    workload::lease::{Epoch, keeper::Order},
};

use super::{Replicas, RunningReplica};
use crate::ports::sleep;

impl Replicas {
    /// Completes when no connection to any replica is open.
    pub(in crate::workload) async fn connections_closed(&self) {
        let all: Vec<_> =
            self.running().iter().flat_map(|workload| self.both(workload)).map(|replica| replica.open).collect();
        for open in all {
            open.closed().await;
        }
    }

    /// Completes when no connection to this replica is open.
    pub(in crate::workload) fn connections_closed_to(
        &self,
        workload: &Name,
        epoch: Epoch,
    ) -> impl Future<Output = ()> + use<> {
        let open =
            self.both(workload).iter().find(|replica| replica.epoch == epoch).map(|replica| Arc::clone(&replica.open));
        async move { open.unwrap_or_default().closed().await }
    }

    /// Stops routing to a replica, and stops the replica when its connections have closed or the drain times out.
    pub(in crate::workload) fn stop_when_quiet(&self, workload: &Name, replica: &RunningReplica) {
        self.release(workload, replica.epoch);
        if replica.open.is_empty() {
            return replica.handle.order(Order::Stop);
        }
        let timeout = sleep(&*self.node.clock, replica.drain);
        let replica = replica.clone();
        // Spawn a detached task, because the replica no longer gets connections and must stop even if an actor
        // restarts.
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = replica.open.closed() => {}
                () = timeout => {}
            }
            replica.handle.order(Order::Stop);
        });
    }
}
