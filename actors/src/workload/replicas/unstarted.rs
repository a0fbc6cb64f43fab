//! The handle for a replica that could not be handed to the host, and so failed before it started.

use std::future::ready;

use postroad_cluster::workload::{
    lease::{claimant::Cause, keeper::Order},
    settings::ProcessSignal,
};

use crate::ports::replica::{EndFuture, HostUsage, OutcomeFuture, ReplicaEnd, ReplicaHandle};

/// Contains the reason for the failure.
#[derive(Debug)]
pub(super) struct Unstarted(pub(super) String);

impl ReplicaHandle for Unstarted {
    fn order(&self, _order: Order) {}

    fn gap(&self) -> Option<String> {
        None
    }

    fn usage(&self) -> HostUsage {
        HostUsage::default()
    }

    fn ended(&self) -> EndFuture {
        Box::pin(ready(ReplicaEnd { cause: Cause::Exited, failure: Some(self.0.clone()), kill: None }))
    }

    fn reload(&self, _signal: ProcessSignal) -> OutcomeFuture {
        Box::pin(ready(Err(self.0.clone())))
    }
}
