//! The model for the Balancers page: database balancers, media balancers and HTTP ingress. Each instance runs
//! independently, so the page has one row per node, built from that node's own report.

use std::collections::BTreeMap;

use postroad_actors::{
    balancer::{
        role::BalancerRoleStatus,
        status::{BalancerStatus, NodeStatus},
    },
    relays::status::Link,
    workload::{
        routing::checks::AddressReport,
        status::{WorkloadState, WorkloadStatus},
    },
};
use postroad_cluster::{
    balancer::database::{evidence::Role, settings::Port},
    id::{NodeId, Version},
    limits::REASON_BYTES_MAX,
    media::{placement::RelayState, table::Table, view::BalancerReport},
    printable::{cleaned, some},
};
use postroad_core::collect::StableSort;
use serde::{Deserialize, Serialize};

use super::{
    answers::{Answers, Condition, Excerpt},
    media,
    query::Query,
};

/// The default number of balancers per page. Each balancer includes its backends.
const LIMIT: usize = 50;

/// The maximum number of backends shown per balancer. The worst are kept.
const BACKENDS_MAX: usize = 64;

/// One node's report on its balancers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeBalancers {
    pub databases: Vec<BalancerRoleStatus>,
    pub media: Option<BalancerReport>,
    /// The links on which the node accepts HTTP requests, one per workload.
    pub ingress: Vec<Link>,
    /// The results of the node's checks of its HTTP addresses. Older releases do not run these checks.
    #[doc(hidden)]
    #[serde(default)]
    pub addresses: Option<Vec<AddressReport>>,
}

impl NodeBalancers {
    /// Why an address with this report is not considered online.
    pub(super) fn fault(&self, report: Option<&AddressReport>) -> Option<(Condition, String)> {
        match report {
            Some(report) if report.is_checked => Some((Condition::Failing, report.failure.clone()?)),
            _ if self.addresses.is_some() => Some((Condition::Pending, "it has not been checked yet".to_owned())),
            _ => {
                Some((Condition::Unknown, "its node runs an older release, which does not check addresses".to_owned()))
            }
        }
    }
}

/// A balancer's configuration for one node.
#[derive(Clone, Copy, Debug)]
pub enum Definition<'a> {
    Database { name: &'a str, backends: &'a BTreeMap<String, String> },
    Media { version: Version, table: &'a Table },
    Http { name: &'a str, addresses: &'a str, workload: Option<&'a WorkloadStatus> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancers {
    #[serde(flatten)]
    pub excerpt: Excerpt,
    /// Sorted by state, worst first.
    pub balancers: Vec<Balancer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Database,
    Media,
    Http,
}

impl Kind {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Database => "database",
            Self::Media => "media",
            Self::Http => "http",
        }
    }
}

/// A balancer on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancer {
    pub kind: Kind,
    /// The name of the database balancer or the workload, or `media` for a media balancer.
    pub name: String,
    pub node: String,
    pub state: Condition,
    /// Where clients connect. A media balancer does not report its address.
    pub listens: Vec<Listener>,
    /// The database that receives writes.
    pub writes_to: Option<String>,
    /// The backends that receive reads, subscriptions or requests.
    pub reads_to: Vec<String>,
    /// The version of the media table that it uses.
    pub table: Option<Version>,
    /// The number of open client connections, or `None` if there is no report.
    pub connections: Option<u64>,
    /// Why it is not ok.
    pub why: Option<String>,
    /// Sorted by state, worst first.
    pub backends: Vec<Backend>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listener {
    /// `rw` or `ro`, for a database balancer.
    pub port: Option<String>,
    pub address: String,
}

/// A database, media relay or replica, as seen by one balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub name: String,
    pub address: Option<String>,
    pub role: Option<String>,
    pub state: Condition,
    pub lag_bytes: Option<u64>,
    pub lag_ms: Option<u64>,
    /// The balancer's open connections to a database, or its subscriptions at a media relay.
    pub connections: Option<u64>,
    /// Why it is not ok, or why it receives no reads.
    pub why: Option<String>,
}

impl Backend {
    const fn unknown(name: String, address: Option<String>) -> Self {
        let state = Condition::Unknown;
        Self { name, address, role: None, state, lag_bytes: None, lag_ms: None, connections: None, why: None }
    }
}

/// Builds the page for a query.
pub fn balancers(
    definitions: &[(NodeId, Definition<'_>)],
    responses: &Answers<NodeBalancers>,
    query: &Query,
) -> Balancers {
    let mut all: Vec<Balancer> =
        definitions.iter().map(|(node, definition)| balancer(*node, *definition, responses)).collect();
    all.stable_sort_by(|a, b| (a.state, a.kind, &a.name, &a.node).cmp(&(b.state, b.kind, &b.name, &b.node)));
    let excerpt = Excerpt::take(&mut all, query, LIMIT, |balancer| balancer.state, Balancer::has_text);
    Balancers { excerpt, balancers: all }
}

fn balancer(node: NodeId, definition: Definition<'_>, responses: &Answers<NodeBalancers>) -> Balancer {
    let (kind, name) = match definition {
        Definition::Database { name, .. } => (Kind::Database, name),
        Definition::Media { .. } => (Kind::Media, "media"),
        Definition::Http { name, .. } => (Kind::Http, name),
    };
    let mut row = Balancer {
        kind,
        name: name.to_owned(),
        node: responses.name(node),
        state: Condition::Unknown,
        listens: Vec::new(),
        writes_to: None,
        reads_to: Vec::new(),
        table: None,
        connections: None,
        why: responses.gap(node),
        backends: Vec::new(),
    };
    let report = responses.report(node);
    if report.is_some() {
        row.set(Condition::Pending, Some(format!("{} has not started the balancer yet", row.node)));
    }
    match definition {
        Definition::Database { name, backends } => {
            row.backends = backends.iter().map(|(id, at)| Backend::unknown(id.clone(), Some(at.clone()))).collect();
            if let Some(role) = report.and_then(|report| report.databases.iter().find(|role| role.name == name)) {
                row.add_database(role);
            }
        }
        Definition::Media { version, table } => {
            if let Some(report) = report.and_then(|report| report.media.as_ref()) {
                row.add_media(report, version, table);
            }
        }
        Definition::Http { name, addresses, workload } => {
            let listener = |address: &str| Listener { port: None, address: address.to_owned() };
            row.listens = addresses.split_whitespace().map(listener).collect();
            if let Some(link) = report.and_then(|report| report.ingress.iter().find(|link| link.name == name)) {
                row.add_ingress(link, workload);
            }
            if let Some(report) = report
                && row.state == Condition::Ok
            {
                row.add_checks(report);
            }
        }
    }
    row.truncated()
}

impl Balancer {
    fn set(&mut self, state: Condition, why: Option<String>) {
        self.state = state;
        self.why = why;
    }

    /// Sets the state to degraded if any backend is failing, and to ok otherwise.
    fn set_by_backends(&mut self) {
        let failing = some(
            self.backends.iter().filter(|backend| backend.state == Condition::Failing).map(|backend| &backend.name),
        );
        if failing.is_empty() {
            self.set(Condition::Ok, None);
        } else {
            self.set(Condition::Degraded, Some(format!("failing backends: {failing}")));
        }
    }

    fn add_database(&mut self, role: &BalancerRoleStatus) {
        let Some(status) = &role.status else {
            // Without `changed`, the balancer is not running: its host has no file for it, or it did not start.
            let state = if role.changed.is_some() { Condition::Pending } else { Condition::Failing };
            return self.set(state, role.error.clone());
        };
        let listeners = status.ports.iter().take(2);
        self.listens = listeners
            .map(|listener| Listener {
                port: Some(listener.port.as_str().to_owned()),
                address: listener.address.to_string(),
            })
            .collect();
        self.writes_to.clone_from(&status.primary);
        self.reads_to = readers(status);
        self.backends = status.nodes.iter().map(database).collect();
        self.connections =
            Some(self.backends.iter().filter_map(|backend| backend.connections).fold(0, u64::saturating_add));
        let is_closed = status.ports.iter().any(|port| port.port == Port::Rw && port.failure.is_some());
        match &role.error {
            Some(error) if is_closed || status.primary.is_none() => self.set(Condition::Failing, Some(error.clone())),
            Some(error) => self.set(Condition::Degraded, Some(error.clone())),
            None => self.set_by_backends(),
        }
    }

    fn add_media(&mut self, report: &BalancerReport, newest: Version, table: &Table) {
        let mut report = report.clone();
        postroad_host::output::media::mark_drained(&mut report, Some(table));
        let relays = media::relays(&report, Some(table));
        let up = relays.iter().filter(|relay| relay.state == Some(RelayState::Up));
        self.reads_to = up.map(|relay| relay.name.to_string()).collect();
        self.table = report.version;
        self.connections = Some(report.totals.clients);
        let backends = relays.into_iter().map(|relay| Backend {
            role: Some("media relay".to_owned()),
            state: match relay.state {
                Some(RelayState::Up) => Condition::Ok,
                Some(RelayState::Down) => Condition::Failing,
                _ => Condition::Degraded,
            },
            connections: Some(relay.subscriptions),
            why: relay.reason,
            ..Backend::unknown(relay.name.to_string(), Some(relay.address).filter(|address| !address.is_empty()))
        });
        self.backends = backends.collect();
        if let Some(why) = report.unavailable {
            self.set(Condition::Failing, Some(format!("it is rejecting new requests: {why}")));
        } else if self.reads_to.is_empty() {
            self.set(Condition::Failing, Some("no media relay is up".to_owned()));
        } else if let Some(why) = report.refused_snapshot {
            self.set(Condition::Degraded, Some(format!("it rejected an update: {why}")));
        } else if report.version < Some(newest) {
            self.set(Condition::Pending, Some(format!("it has not applied table {newest} yet")));
        } else {
            self.set_by_backends();
        }
    }

    fn add_ingress(&mut self, link: &Link, workload: Option<&WorkloadStatus>) {
        self.connections = Some(link.flows);
        let replicas = workload.iter().flat_map(|workload| &workload.replicas);
        let backends = replicas.map(|replica| Backend {
            role: Some("replica".to_owned()),
            state: if replica.obstacle.is_some() { Condition::Degraded } else { Condition::Ok },
            why: replica.obstacle.clone(),
            ..Backend::unknown(replica.node.clone(), None)
        });
        self.backends = backends.collect();
        if link.failure.is_some() {
            return self.set(Condition::Failing, link.failure.clone());
        }
        self.reads_to = self
            .backends
            .iter()
            .filter(|backend| backend.state == Condition::Ok)
            .map(|backend| backend.name.clone())
            .collect();
        let Some(workload) = workload else {
            return self
                .set(Condition::Unknown, Some("the workload's replicas are only visible on control nodes".to_owned()));
        };
        let state = match workload.state {
            WorkloadState::Running if link.listener.as_deref() == Some("open") => return self.set(Condition::Ok, None),
            WorkloadState::Running => return,
            WorkloadState::Degraded => Condition::Degraded,
            WorkloadState::Down | WorkloadState::Stopping | WorkloadState::Stopped => Condition::Failing,
            WorkloadState::Unknown => Condition::Unknown,
        };
        let reason = workload.reason.as_ref().map_or_default(|reason| format!(": {reason}"));
        self.set(state, Some(format!("the workload is {}{reason}", workload.state.as_str())));
    }

    /// Downgrades the row's state if one of its workload's addresses is not online. Running replicas do not prove that
    /// requests reach them.
    fn add_checks(&mut self, report: &NodeBalancers) {
        let mut own = report.addresses.iter().flatten().filter(|address| !address.is_link && address.name == self.name);
        let first = report.fault(own.next());
        if let Some((state, why)) = own.filter_map(|address| report.fault(Some(address))).chain(first).min() {
            self.set(state, Some(format!("an address is not online: {why}")));
        }
    }

    /// Truncates the row's lists and strings. Its node may be compromised, and the page has to fit in one message.
    fn truncated(mut self) -> Self {
        self.backends.stable_sort_by_key(|backend| backend.state);
        self.backends.truncate(BACKENDS_MAX);
        self.reads_to.truncate(BACKENDS_MAX);
        let backend_texts = self
            .backends
            .iter_mut()
            .flat_map(|backend| [&mut backend.name].into_iter().chain(&mut backend.address).chain(&mut backend.why));
        for text in backend_texts.chain(&mut self.reads_to).chain(&mut self.writes_to).chain(&mut self.why) {
            *text = cleaned(text, 2 * REASON_BYTES_MAX);
        }
        self
    }

    fn has_text(&self, text: &str) -> bool {
        let backend_texts =
            self.backends.iter().flat_map(|backend| [&backend.name].into_iter().chain(&backend.address));
        let mut words = [&self.name, &self.node]
            .into_iter()
            .chain(self.listens.iter().map(|listener| &listener.address))
            .chain(backend_texts);
        self.kind.as_str() == text || words.any(|word| word.to_lowercase().contains(text))
    }
}

/// The databases that receive reads: the eligible read replicas, or the primary if there are none.
fn readers(status: &BalancerStatus) -> Vec<String> {
    if !status.ports.iter().any(|port| port.port == Port::Ro) {
        return Vec::new();
    }
    let replicas: Vec<String> =
        status.nodes.iter().filter(|node| node.report.reads).map(|node| node.report.node.clone()).collect();
    if replicas.is_empty() { status.primary.iter().cloned().collect() } else { replicas }
}

fn database(node: &NodeStatus) -> Backend {
    let report = &node.report;
    let (state, why) = match report.refusal() {
        _ if !report.healthy => (Condition::Failing, report.aside.clone()),
        Some(why) => (Condition::Degraded, Some(format!("it cannot be monitored: {why}"))),
        None if report.role == Some(Role::Secondary) && !report.reads => {
            (Condition::Degraded, report.no_reads.as_ref().map(|why| format!("it receives no reads: {why}")))
        }
        None => (Condition::Ok, None),
    };
    Backend {
        name: report.node.clone(),
        address: Some(report.address.clone()),
        role: report.role.map(|role| role.as_str().to_owned()),
        state,
        // A failing database's last response does not reflect its current lag.
        lag_bytes: if report.healthy { report.lag_bytes } else { None },
        lag_ms: if report.healthy { report.lag_ms } else { None },
        connections: Some(node.open.rw.saturating_add(node.open.ro)),
        why,
    }
}
