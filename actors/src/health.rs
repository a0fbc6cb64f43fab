//! The actors for health checks. Every node probes servers, and the leading control node judges the results.
//!
//! - `prober` is the actor that probes servers.
//! - `judge` is the actor that runs the vote.
//! - `ingress` has the actors that keep dead hosts out of DNS, and `names` reports their status.
//! - `responder` reports DNS responders that cannot listen.
//! - [`status`] describes the servers for operators, and `problems` finds those that need attention.

mod ingress;
mod judge;
mod names;
mod prober;
mod problems;
mod responder;
mod staleness;
pub mod status;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use postroad_api::status::health::IngressName;
use postroad_cluster::{
    health::{
        dns,
        ingress::{IngressReport, NameLists, publisher::Event as PublisherEvent},
        judge::{Event as JudgeEvent, Frame, Judge},
        limits::FRAMES_MAX,
        prober::{Event, Prober},
        route::RouteServer,
    },
    id::{Name, NodeId},
    report::FleetReport,
    snapshot::ActiveSnapshot,
};
use postroad_core::{collect::Collect, supervision::Restart, time::WallTime};
use postroad_raft::Consensus;
use postroad_runtime::{
    locks::lock,
    supervisor::{ChildSpec, SupervisorHandle},
};

use self::{
    judge::JudgeHandler,
    prober::ProberHandler,
    status::{HealthSummary, Moment, ServerHealth},
};
use crate::{
    addresses,
    component::{Component, StatusInput},
    context::NodeContext,
    ports::probe::ServerProbes,
    problem::ProblemCollector,
};

/// State shared by the health actors.
pub struct Health {
    node: Arc<NodeContext>,
    server_probes: Arc<dyn ServerProbes>,
    /// The member of the Raft group, on control nodes.
    consensus: Option<Consensus>,
    /// The history of the vote while this node is the leader, oldest first.
    past: Mutex<VecDeque<(WallTime, Arc<Frame>)>>,
    /// The addresses at which clients reach this node's ingress.
    own_addresses: Mutex<BTreeSet<SocketAddr>>,
    /// Why this node's DNS responder cannot listen.
    responder_failure: Mutex<Option<String>>,
}

impl fmt::Debug for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Health({:?})", self.node)
    }
}

impl Health {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        server_probes: Arc<dyn ServerProbes>,
        consensus: Option<Consensus>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            server_probes,
            consensus,
            past: Mutex::default(),
            own_addresses: Mutex::default(),
            responder_failure: Mutex::default(),
        })
    }

    /// Returns the servers that clients get for a route according to this node's snapshot, or `None` if the route does
    /// not exist.
    pub fn route(&self, route: &Name) -> Option<Vec<RouteServer>> {
        self.node.snapshot()?.content.health.routes.get(route).cloned()
    }

    /// The names of all routes.
    pub fn routes(&self) -> Vec<Name> {
        let accepted = self.node.snapshot();
        accepted.map_or_default(|accepted| accepted.content.health.routes.keys().cloned().collect())
    }

    /// Every route with its servers, from one snapshot.
    #[doc(hidden)]
    pub fn all_routes(&self) -> BTreeMap<Name, Vec<RouteServer>> {
        self.node.snapshot().map_or_default(|accepted| accepted.content.health.routes.clone())
    }

    /// Returns the addresses of the ingress host names. Only nodes with a DNS responder have them.
    #[doc(hidden)]
    pub fn name_lists(&self) -> NameLists {
        self.node.snapshot().map_or_default(|accepted| accepted.content.health.ingress.names.clone())
    }

    /// Returns the status of the ingress host names. It is available only on control nodes.
    #[doc(hidden)]
    pub fn ingress_names(&self) -> Vec<IngressName> {
        let Some(consensus) = &self.consensus else { return Vec::new() };
        let runs_command = consensus.is_leader() && self.has_dns_command();
        let publisher = if runs_command { ingress::publisher(&self.node) } else { None };
        names::describe(&consensus.state(), publisher.as_deref())
    }

    fn has_dns_command(&self) -> bool {
        self.node.settings.dns.as_ref().is_some_and(|host| host.has_command())
    }

    /// The supervisor to which the host adds its DNS responder, which is then sent each change of the routes.
    #[doc(hidden)]
    pub fn supervisor(&self) -> Option<SupervisorHandle> {
        SupervisorHandle::find(&self.node.registry, "node")
    }

    /// The histograms of this node's probes, by server.
    pub fn probes(&self) -> Option<Arc<Prober>> {
        Some(addresses::prober(&self.node.registry)?.published()?.0)
    }

    /// Returns the status of every server, worst first. It is available only on the leader.
    pub fn servers(&self) -> Option<Vec<ServerHealth>> {
        let consensus = self.consensus.as_ref().filter(|consensus| consensus.is_leader())?;
        let (judge, _) = addresses::judge(&self.node.registry)?.published()?;
        Some(status::servers(&consensus.state(), Some(&judge), self.node.now(), self.node.wall()))
    }

    /// Returns the history of failures while this node was the leader, oldest first.
    pub fn past(&self) -> Vec<Moment> {
        let names = self.consensus.as_ref().map(Consensus::state);
        lock(&self.past).iter().map(|(at, frame)| status::history_entry(names.as_deref(), *at, frame)).collect()
    }

    fn remember(&self, frame: Frame) {
        let mut past = lock(&self.past);
        let same = past.back().map(|(_, last)| Arc::clone(last)).filter(|last| **last == frame);
        past.push_back((self.node.wall(), same.unwrap_or_else(|| Arc::new(frame))));
        let surplus = past.len().saturating_sub(FRAMES_MAX);
        past.drain(..surplus);
    }
}

impl Component for Health {
    type Status = HealthSummary;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let mut children = Vec::new();
        if let Some(consensus) = self.consensus.clone() {
            let health = Arc::clone(self);
            children.push(ChildSpec::actor("judge", Restart::Permanent, move |_| {
                Ok((Judge::default(), JudgeHandler::new(Arc::clone(&health), consensus.clone())))
            }));
        }
        let health = Arc::clone(self);
        children.push(ChildSpec::actor("witness", Restart::Permanent, move |_| {
            let prober =
                Prober { answered: prober::answered(&health.node), ..Prober::new(health.node.entropy.next_u64()) };
            Ok((prober, ProberHandler::new(Arc::clone(&health))))
        }));
        children.extend(ingress::children(self));
        children
    }

    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        let view = &after.content.health;
        if before.is_none_or(|before| before.content.health != *view)
            && let Some(prober) = addresses::prober(&self.node.registry)
        {
            let _ = prober.send(Event::View { view: view.clone() });
        }
        if let Some(responder) = addresses::dns(&self.node.registry)
            && before.is_none_or(|before| before.content.health.routes != view.routes)
        {
            let _ = responder.send(dns::Event::Routes { routes: view.routes.clone() });
        }
        if before.is_none_or(|before| before.content.health.ingress != view.ingress) {
            if let Some(prober) = addresses::ingress_prober(&self.node.registry) {
                let _ = prober.send(ingress::view_event(&view.ingress.targets));
            }
            if let Some(responder) = addresses::dns(&self.node.registry) {
                let _ = responder.send(dns::Event::Names { names: view.ingress.names.clone() });
            }
        }
    }

    fn report(&self, report: &mut FleetReport) {
        if let Some(prober) = self.probes() {
            report.health = prober.report(self.node.now());
        }
        report.health.ingress = ingress::report(self);
    }

    fn heard(&self, from: NodeId, report: &FleetReport) {
        if let Some(judge) = addresses::judge(&self.node.registry) {
            let reached = report.relays.iter().filter(|(_, measured)| measured.is_ok());
            let sessions = reached.map(|(relay, _)| *relay).collect_set();
            let _ = judge.send(JudgeEvent::Reported { from, report: report.health.clone(), sessions });
        }
        let Some(state) = self.consensus.as_ref().map(Consensus::state) else { return };
        let recorded = &state.health.ingress;
        let working = report.circuits.iter().filter(|circuit| circuit.relay.is_some());
        let peers = working.map(|circuit| circuit.peer).filter(|peer| recorded.contains_key(peer)).collect_set();
        // Skip nodes that know nothing about DNS or ingress nodes, so that their reports cost the publisher nothing.
        if (recorded.contains_key(&from) || !peers.is_empty() || report.health.ingress != IngressReport::default())
            && let Some(publisher) = addresses::dns_publisher(&self.node.registry)
        {
            let _ = publisher.send(PublisherEvent::Reported { from, report: report.health.ingress.clone(), peers });
        }
    }

    fn status(&self, input: &StatusInput<'_>) -> HealthSummary {
        status::summary(input)
    }

    fn problems(status: &HealthSummary, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        problems::find(status, input, collector);
        names::find_problems(input, collector);
        responder::find_problems(input, collector);
    }
}
