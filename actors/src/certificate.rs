//! Certificates of the ingress, as a capability of a node: what the node shows and answers, and what the leader knows
//! of all nodes. The service that speaks TLS builds on this.
//!
//! - `orderer`: the actor that orders them by ACME
//! - [`status`]: the certificate of each name as people see it, and its problems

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
    orderer::{Means, OrdererHandler},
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
    /// On a control node that can reach authorities.
    means: Option<Means>,
    /// What this node's ingress shows.
    shown: Mutex<CertificateReport>,
    /// The last report of each node that serves a name, and when it came; on the control node that leads.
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
        let means = consensus.zip(client).map(|(consensus, client)| Means { consensus, control, client });
        Arc::new(Self {
            node,
            means,
            shown: Mutex::default(),
            heard: Mutex::default(),
            news: Notify::new(),
            report_soon,
        })
    }

    /// The answer to a request for this path of this host, if that is the challenge of the order under way.
    pub fn answer(&self, host: &str, path: &str) -> Option<String> {
        // Every request comes by here, and most need no look at the snapshot.
        path.starts_with(CHALLENGE_PATH).then(|| self.node.snapshot()?.content.certificates.answer(host, path))?
    }

    /// What this node's ingress shows.
    pub fn shown(&self) -> CertificateReport {
        lock(&self.shown).clone()
    }

    /// Notes what this node's ingress shows from now on.
    pub fn note_shown(&self, shown: CertificateReport) {
        let mut known = lock(&self.shown);
        let is_news = known.hosts != shown.hosts || known.unusable_files != shown.unusable_files;
        *known = shown;
        if is_news {
            self.report_soon.notify_waiters();
        }
    }

    /// Waits until, after this call, a node reports something else of its certificates than before.
    pub fn next_news(&self) -> Notified<'_> {
        self.news.notified()
    }

    /// Decides by this state and by what the leader has heard lately.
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
        let Some(means) = self.means.clone() else { return Vec::new() };
        let certificates = Arc::clone(self);
        vec![ChildSpec::actor("orderer", Restart::Permanent, move |_| {
            Ok((Orderer::new(certificates.node.me), OrdererHandler::new(Arc::clone(&certificates), means.clone())))
        })]
    }

    /// Reports at once when the order has changed, because the leader waits to hear that this node has the challenge.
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
