//! A node's certificate component. It tracks which certificates the node serves, answers ACME challenges, and on the
//! leader collects the reports of all nodes. The ingress's TLS code builds on it.
//!
//! - `orderer` is the actor that orders certificates with ACME.
//! - [`status`] describes each name's certificate and its problems for operators.

mod orderer;
pub mod status;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use postroad_cluster::{
    capability::ClusterInfo as _,
    certificate::{
        orderer::Orderer,
        schedule::Situation,
        view::{CHALLENGE_PATH, CertificateReport},
    },
    id::NodeId,
    limits::REPORT_STALE,
    report::FleetReport,
    snapshot::ActiveSnapshot,
    state::ClusterState,
};
use postroad_core::{collect::Collect, supervision::Restart, time::MonotonicTime};
use postroad_raft::Consensus;
use postroad_runtime::{locks::lock, supervisor::ChildSpec};
use tokio::sync::{Notify, futures::Notified};

use self::{
    orderer::{Dependencies, OrdererHandler},
    status::Summary,
};
use crate::{
    agreement::ControlPlane,
    component::{Component, StatusInput},
    context::NodeContext,
    ports::acme::AcmeClient,
    problem::ProblemCollector,
};

pub struct Certificates {
    node: Arc<NodeContext>,
    /// Set on a control node that has an ACME client.
    dependencies: Option<Dependencies>,
    /// The certificates that this node's ingress serves.
    shown: Mutex<CertificateReport>,
    /// On the leader, the last report from each node that serves a name, with its arrival time.
    heard: Mutex<BTreeMap<NodeId, (MonotonicTime, CertificateReport)>>,
    news: Notify,
    report_soon: Arc<Notify>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificates({:?})", self.node)
    }
}

impl Certificates {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        consensus: Option<Consensus>,
        control: Arc<dyn ControlPlane>,
        client: Option<Arc<dyn AcmeClient>>,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        let dependencies = consensus.zip(client).map(|(consensus, client)| Dependencies { consensus, control, client });
        Arc::new(Self {
            node,
            dependencies,
            shown: Mutex::default(),
            heard: Mutex::default(),
            news: Notify::new(),
            report_soon,
        })
    }

    /// Returns the challenge response if this host and path match the current order's challenge.
    pub fn answer(&self, host: &str, path: &str) -> Option<String> {
        // This runs for every request, so avoid reading the snapshot when possible.
        path.starts_with(CHALLENGE_PATH).then(|| self.node.snapshot()?.content.certificates.answer(host, path))?
    }

    /// Returns the certificates that this node's ingress serves.
    pub fn shown(&self) -> CertificateReport {
        lock(&self.shown).clone()
    }

    /// Records the certificates that this node's ingress serves from now on.
    pub fn note_shown(&self, shown: CertificateReport) {
        let mut known = lock(&self.shown);
        let is_news = known.hosts != shown.hosts || known.unusable_files != shown.unusable_files;
        *known = shown;
        if is_news {
            self.report_soon.notify_waiters();
        }
    }

    /// Waits until a node reports a change in its certificates after this call.
    pub fn next_news(&self) -> Notified<'_> {
        self.news.notified()
    }

    /// Calls `decide` with this state and the recent reports.
    pub fn decide<T>(&self, state: &ClusterState, decide: impl FnOnce(&Situation<'_>) -> T) -> T {
        let now = self.node.now();
        let mut heard = lock(&self.heard);
        heard.retain(|_, (at, _)| now.duration_since(*at) < REPORT_STALE);
        let reports = heard.iter().map(|(node, (_, report))| (*node, report.clone())).collect_map();
        drop(heard);
        let hosts = state.secure_hosts(None);
        let now = self.node.wall().max(state.time);
        decide(&Situation { records: &state.certificates, hosts: &hosts, reports: &reports, now })
    }
}

impl Component for Certificates {
    type Status = Summary;

    fn children(self: &Arc<Self>) -> Vec<ChildSpec> {
        let Some(dependencies) = self.dependencies.clone() else { return Vec::new() };
        let certificates = Arc::clone(self);
        vec![ChildSpec::actor("orderer", Restart::Permanent, move |_| {
            Ok((
                Orderer::new(certificates.node.me),
                OrdererHandler::new(Arc::clone(&certificates), dependencies.clone()),
            ))
        })]
    }

    /// Reports immediately when the order changes, because the leader is waiting for confirmation that this node has
    /// the challenge.
    fn apply(self: &Arc<Self>, before: Option<&ActiveSnapshot>, after: &ActiveSnapshot) {
        let order = &after.content.certificates.order;
        if order.is_some() && before.is_none_or(|before| before.content.certificates.order != *order) {
            self.report_soon.notify_waiters();
        }
    }

    fn report(&self, report: &mut FleetReport) {
        let order = self.node.snapshot().and_then(|held| Some(held.content.certificates.order.as_ref()?.id));
        report.certificates = CertificateReport { answers: order, ..self.shown() };
    }

    fn heard(&self, from: NodeId, report: &FleetReport) {
        let now = self.node.now();
        let report = &report.certificates;
        let mut heard = lock(&self.heard);
        if report.hosts.is_empty() {
            heard.remove(&from);
            return;
        }
        let before = heard.insert(from, (now, report.clone()));
        if before.is_none_or(|(at, known)| known != *report || now.duration_since(at) >= REPORT_STALE) {
            self.news.notify_waiters();
        }
    }

    fn status(&self, input: &StatusInput<'_>) -> Summary {
        status::summary(input)
    }

    fn problems(summary: &Summary, _input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
        status::problems(summary, collector);
    }
}
