//! Connects the control plane to the node's lifecycle: starting its actors, applying snapshots, and shutting down.

use std::sync::Arc;

use postroad_cluster::{
    control::{
        connections::{ControlConnections, Event},
        leader::Leader,
    },
    id::Version,
    report::FleetReport,
    snapshot::ActiveSnapshot,
};
use postroad_core::supervision::Restart;
use postroad_raft::Consensus;
use postroad_runtime::supervisor::ChildSpec;

use super::{
    ControlContext,
    connections::ControlHandler,
    leader::LeaderHandler,
    moved, problems,
    status::{self, Status},
};
use crate::{
    addresses,
    component::{Component, StatusInput},
    problem::ProblemCollector,
};

impl Component for ControlContext {
    type Status = Status;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let mut children = Vec::new();
        if let Some(consensus) = self.consensus.clone() {
            let context = Arc::clone(self);
            children.push(ChildSpec::actor("leader", Restart::Permanent, move |_| {
                Ok((Leader::default(), LeaderHandler::new(Arc::clone(&context), consensus.clone())))
            }));
        }
        let context = Arc::clone(self);
        children.push(ChildSpec::actor("control", Restart::Permanent, move |_| {
            Ok((ControlConnections::new(context.node.me), ControlHandler::new(Arc::clone(&context))))
        }));
        children
    }

    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        // The leader is waiting to hear how drains and new relays affect this node.
        if before.is_some_and(|before| before.content.relays != after.content.relays) {
            self.report_soon.notify_waiters();
        }
        let pinned = self.node.pinned_controls(after);
        let addresses = pinned.as_ref().unwrap_or(&after.content.controls);
        moved::forget_committed(self, addresses);
        let is_unchanged = before.is_some_and(|before| before.content.controls == *addresses);
        if is_unchanged && self.node.stored_identity().controls == *addresses {
            return;
        }
        if let Some(control) = addresses::control(&self.node.registry) {
            let _ = control.send(Event::ControlNodes { addresses: addresses.clone() });
        }
        self.node.update_identity_in_background(|stored| stored.controls.clone_from(addresses));
    }

    fn report(&self, report: &mut FleetReport) {
        report.snapshot = self.node.snapshot().map_or(Version(0), |accepted| accepted.header.version);
        let unreadable = self.node.current_signed_snapshot().map_or_default(|held| held.unreadable);
        report.unreadable = unreadable.iter().map(ToString::to_string).collect();
        report.clock_ahead_seconds = self.node.clock.host_ahead_seconds();
    }

    fn status(&self, input: &StatusInput<'_>) -> Status {
        status::status(self, input)
    }

    fn problems(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(status, input, collector);
        super::maintenance::downgrade_problems(input, collector);
    }

    /// Steps down first, because a leader that simply exits leaves the cluster leaderless until the election timeout.
    async fn prepare_handover(&self) {
        let has_successor = |group: &&Consensus| group.is_leader() && group.status().voters.len() > 1;
        if let Some(group) = self.consensus.as_ref().filter(has_successor)
            && let Err(error) = group.step_down().await
        {
            tracing::warn!(%error, "cannot transfer leadership before the handover; the other control nodes will elect \
                a leader");
        }
    }

    async fn stop(&self) {
        if let Some(consensus) = &self.consensus {
            consensus.shutdown().await;
        }
    }

    fn release(&self) {
        self.client.clear();
    }
}
