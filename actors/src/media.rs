//! A node's media component: the media balancer and, on control nodes, the configuration agent.
//!
//! - `agent` is the actor that publishes relay health and load.
//! - [`balancer`] is the actor that computes the routing, and the handle through which client sessions use it.
//! - [`traffic`] has the counters that the sessions update.
//! - [`status`] describes the table, versions and balancers for operators, and `problems` finds what needs attention.

mod agent;
pub mod balancer;
mod problems;
pub mod status;
pub mod traffic;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_cluster::{
    id::NodeId,
    media::{
        agent::{Agent, Event},
        balancer::Source,
        view::BalancerReport,
    },
    report::FleetReport,
    snapshot::ActiveSnapshot,
};
use postroad_core::supervision::Restart;
use postroad_raft::Consensus;
use postroad_runtime::supervisor::ChildSpec;
use tokio::sync::Notify;

use self::{agent::AgentHandler, balancer::MediaHandle, status::AgentStatus};
use crate::{
    addresses,
    component::{Component, StatusInput},
    context::NodeContext,
    problem::ProblemCollector,
    snapshot,
};

/// State shared by the media actors.
pub struct Media {
    node: Arc<NodeContext>,
    /// The member of the Raft group, on control nodes.
    consensus: Option<Consensus>,
    /// The balancer. It places no requests unless the table lists this node.
    pub balancer: Arc<MediaHandle>,
    /// The number of views that the balancer has been given.
    applied: AtomicU64,
}

impl fmt::Debug for Media {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Media({:?})", self.node)
    }
}

impl Media {
    pub(crate) fn new(node: Arc<NodeContext>, consensus: Option<Consensus>, report_soon: Arc<Notify>) -> Arc<Self> {
        let source = Source::Agent { boot: node.clock.boot_id() };
        let balancer = MediaHandle::new(source, node.clock.clone(), node.registry.clone(), report_soon);
        Arc::new(Self { node, consensus, balancer, applied: AtomicU64::new(0) })
    }

    /// Returns the agent's status. It is available only on the leader.
    pub fn agent_status(&self) -> Option<AgentStatus> {
        let consensus = self.consensus.as_ref().filter(|consensus| consensus.is_leader())?;
        let (agent, _) = addresses::agent(&self.node.registry)?.published()?;
        Some(status::collect(&consensus.state().media, &agent, self.node.now(), self.node.wall()))
    }

    /// The state of this node's balancer, if the table or the node's configuration says that it has one.
    pub fn balancer_report(&self) -> Option<BalancerReport> {
        let refused_snapshot = self.node.refused_snapshot();
        self.balancer.is_wanted().then(|| BalancerReport { refused_snapshot, ..self.balancer.report() })
    }
}

impl Component for Media {
    type Status = Option<BalancerReport>;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let node = Arc::clone(&self.node);
        let agent = self.consensus.clone().map(|consensus| {
            ChildSpec::actor("agent", Restart::Permanent, move |_| {
                Ok((Agent::default(), AgentHandler { node: Arc::clone(&node), consensus: consensus.clone() }))
            })
        });
        agent.into_iter().chain([self.balancer.child()]).collect()
    }

    /// A new version is activated only after it is on disk, so that a crash cannot revert the balancer to an earlier
    /// version (CA-7).
    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        let view = &after.content.media.balancer;
        let has_changed = match before {
            Some(before) => before.content.media.balancer != *view,
            None => view.is_some() || self.balancer.is_wanted(),
        };
        if !has_changed {
            return;
        }
        let number = self.applied.fetch_add(1, Ordering::Relaxed);
        let view = view.clone();
        if view.as_ref().map(|view| view.version) == self.balancer.routing().view().map(|view| view.version) {
            return self.balancer.activate(number, view);
        }
        // The store must not keep the node alive.
        let balancer = Arc::downgrade(&self.balancer);
        snapshot::store_then(&self.node, move || {
            if let Some(balancer) = balancer.upgrade() {
                balancer.activate(number, view);
            }
        });
    }

    fn report(&self, report: &mut FleetReport) {
        report.media.balancer = self.balancer_report().map(Box::new);
    }

    fn heard(&self, from: NodeId, report: &FleetReport) {
        if let Some(report) = report.media.balancer.clone()
            && let Some(agent) = addresses::agent(&self.node.registry)
        {
            let _ = agent.send(Event::Reported { from, report });
        }
    }

    fn status(&self, _input: &StatusInput<'_>) -> Option<BalancerReport> {
        self.balancer_report()
    }

    fn problems(own: &Option<BalancerReport>, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(own.as_ref(), input, collector);
    }
}
