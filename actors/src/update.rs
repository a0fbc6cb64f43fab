//! The actors for rolling updates. The leader coordinates a run, and each node replaces its own binary.
//!
//! - `coordinator` is the leader's actor.
//! - `installer` is the actor on every node.
//! - `restarts` reports workers that keep crashing.
//! - [`status`] describes a run and its problems for operators.

mod coordinator;
mod installer;
pub(crate) mod restarts;
pub mod status;

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    id::Version,
    report::FleetReport,
    snapshot::ActiveSnapshot,
    update::{
        coordinator::Coordinator,
        installer::{Event, Installer},
        view::{Program, Progress},
    },
};
use postroad_core::supervision::Restart;
use postroad_raft::Consensus;
use postroad_runtime::{locks::lock, supervisor::ChildSpec};
use tokio::sync::Notify;

use self::{coordinator::CoordinatorHandler, installer::InstallerHandler, status::RunStatus};
use crate::{
    addresses,
    component::{Component, StatusInput},
    context::NodeContext,
    ports::release::{ArchiveFetcher, ReleaseStore},
    problem::ProblemCollector,
};

/// State shared by the update actors.
pub struct Updates {
    node: Arc<NodeContext>,
    /// The member of the Raft group, on control nodes.
    consensus: Option<Consensus>,
    /// `None` on a node that cannot install releases.
    store: Option<Arc<dyn ReleaseStore>>,
    fetcher: Arc<dyn ArchiveFetcher>,
    /// The installer's progress. It is kept here because the installer's published state may be older than the report
    /// that it triggers.
    progress: Mutex<Option<(Version, Progress)>>,
    report_soon: Arc<Notify>,
    /// See [`Installer::restart`].
    restart: Option<(Version, String)>,
}

impl fmt::Debug for Updates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Updates({:?})", self.node)
    }
}

impl Updates {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        consensus: Option<Consensus>,
        store: Option<Arc<dyn ReleaseStore>>,
        fetcher: Arc<dyn ArchiveFetcher>,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        let order = node.snapshot().and_then(|stored| stored.content.updates.order.clone());
        let port = &node.handover.port;
        let restart = order.filter(|order| order.replaces && !port.is_successor()).map(|order| {
            let reason = port.restarts().map(|restarts| restarts.reason);
            (order.attempt, reason.unwrap_or_else(|| "its service or its host has started again".to_owned()))
        });
        Arc::new(Self { node, consensus, store, fetcher, progress: Mutex::default(), report_soon, restart })
    }
}

impl Component for Updates {
    /// The latest run, on control nodes.
    type Status = Option<RunStatus>;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let mut children = Vec::new();
        if let Some(consensus) = self.consensus.clone() {
            let node = Arc::clone(&self.node);
            children.push(ChildSpec::actor("coordinator", Restart::Permanent, move |_| {
                Ok((Coordinator::default(), CoordinatorHandler::new(Arc::clone(&node), consensus.clone())))
            }));
        }
        // RP-47: a protected relay accepts no order that modifies its host.
        if let Some(store) = self.store.clone()
            && !self.node.settings.is_protected
        {
            let updates = Arc::clone(self);
            children.push(ChildSpec::actor("installer", Restart::Permanent, move |_| {
                let installer = Installer::new(updates.node.settings.release.version.clone(), store.architecture());
                let installer = Installer { restart: updates.restart.clone(), ..installer };
                Ok((installer, InstallerHandler::new(Arc::clone(&updates), Arc::clone(&store))))
            }));
        }
        children
    }

    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        let before = before.map(|before| &before.content.updates);
        let after = &after.content.updates;
        if before.is_none_or(|before| before.order != after.order)
            && let Some(installer) = addresses::installer(&self.node.registry)
        {
            let _ = installer.send(Event::Ordered { order: after.order.clone() });
        }
        if after.report_after.is_some() && before.is_none_or(|before| before.report_after != after.report_after) {
            self.report_soon.notify_waiters();
        }
    }

    fn report(&self, report: &mut FleetReport) {
        report.updates.program = self.store.as_ref().map(|store| Program {
            version: self.node.settings.release.version.clone(),
            architecture: store.architecture(),
            keys: store.keys(),
        });
        report.updates.progress.clone_from(&lock(&self.progress));
    }

    fn status(&self, input: &StatusInput<'_>) -> Option<RunStatus> {
        status::run(input.agreed.as_deref()?)
    }

    fn problems(run: &Option<RunStatus>, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        if let Some(run) = run {
            status::problems(run, input, collector);
        }
    }
}
