//! Handlers for the Links, Addresses and Balancers pages, and for the per-node reports that they combine.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_actors::control::service::ControlService;
use postroad_cluster::{
    id::NodeId,
    state::ClusterState,
    workload::{
        ingress::{HttpAddresses, Ingress},
        route,
    },
};
use postroad_host::output::{errors::Failure, result::Output};
use serde::de::DeserializeOwned;

use super::{
    fetch_report, lock,
    survey::{Survey, missing_report},
};
use crate::{
    api::{
        ApiResult, ApiState,
        request::{ApiRequest, data},
    },
    model::{
        addresses::{self, Findings},
        answers::{Answer, Answers},
        balancers::{self, NodeBalancers},
        links::{self, report::LinkReport},
    },
};

/// How long a report waits for checks that have just started. The page waits twice as long for the report.
const CHECKS_WAIT: Duration = Duration::from_millis(200);

/// The data source for a cluster-wide page.
enum Source {
    /// A control node built the page.
    Forwarded(Output),
    /// This node builds the page from the cluster state, possibly with a warning.
    Cluster(Arc<ClusterState>, Option<String>),
    /// This node only has its own data, and includes a warning about that.
    Own(String),
}

/// Fetches a node's report from `path` and sanitizes it with `check`.
async fn fetch_response<T: DeserializeOwned>(
    service: Arc<ControlService>,
    node: NodeId,
    path: &str,
    check: fn(T) -> T,
) -> Answer<T> {
    match fetch_report(&service, node, path.to_owned()).await {
        Ok(report) => Answer::Given(Arc::new(check(report))),
        Err(reason) => missing_report(reason),
    }
}

impl ApiState {
    async fn source(&self, call: &ApiRequest, noun: &str) -> Source {
        if let Ok(consensus) = self.consensus() {
            let warning = format!("the control plane has no leader, so recent changes to {noun} may be missing");
            return Source::Cluster(consensus.state(), consensus.leader().is_none().then_some(warning));
        }
        let own = format!("this page shows only the {noun} of {}, as seen by that node", self.context().name);
        if call.forwarded {
            return Source::Own(own);
        }
        match self.forward_to_control(&call.filters().with("node", "").address(&call.path)).await {
            Some(Ok(page)) => Source::Forwarded(page),
            Some(Err(failure)) => {
                Source::Own(format!("a control node rejected the request ({}), so {own}", failure.message))
            }
            None => Source::Own(format!("no control node is reachable, so {own}")),
        }
    }

    /// Combines the responses from other nodes with this node's own report and the node names that it knows.
    fn combine_responses<T>(
        &self,
        mut by_node: BTreeMap<NodeId, Answer<T>>,
        own: T,
        state: Option<&ClusterState>,
    ) -> Answers<T> {
        let context = self.context();
        by_node.insert(context.me, Answer::Given(Arc::new(own)));
        let mut names = BTreeMap::from([(context.me, context.name.to_string())]);
        if let Some(state) = state {
            names.extend(state.nodes.iter().map(|(node, record)| (*node, record.name.to_string())));
        } else if let Some(accepted) = context.snapshot() {
            names.extend(accepted.content.peers.iter().map(|(node, peer)| (*node, peer.name.to_string())));
        }
        Answers { by_node, names }
    }

    pub(super) async fn node_links_page(&self, _: &ApiRequest) -> ApiResult {
        Ok(data(self.link_report().await))
    }

    async fn link_report(&self) -> LinkReport {
        let status = self.recent_status().await;
        let relays = self.relays();
        let mut meter = lock(&self.cache.link_rates);
        LinkReport::new(&status, &relays.failing_targets(), meter.read(self.context().now(), || relays.flows.traffic()))
    }

    pub(super) async fn links_page(&self, call: &ApiRequest) -> ApiResult {
        let (state, warning) = match self.source(call, "links").await {
            Source::Forwarded(page) => return Ok(page),
            Source::Own(warning) => return Ok(self.own_links_page(call).await.warn([warning])),
            Source::Cluster(state, warning) => (state, warning),
        };
        let specs = state.links.values().map(|link| &link.spec);
        let ends: BTreeSet<NodeId> =
            specs.flat_map(|spec| spec.consumers.keys().chain([&spec.target])).copied().collect();
        let service = self.service()?;
        let request = |node| fetch_response(Arc::clone(service), node, "/api/console/node-links", LinkReport::checked);
        let others = self.cache.links.poll_nodes(self.context().me, ends, request);
        let (others, own) = tokio::join!(others, self.link_report());
        let now = self.context().wall();
        let definitions = state.links.iter().map(|(id, link)| links::Definition {
            id: *id,
            name: link.name.as_str(),
            consumers: link.spec.consumers.iter().map(|(node, listen)| (*node, Some(listen.as_str()))).collect(),
            target: (link.spec.target, Some(link.spec.target_address.as_str())),
            age: Some(now.since(link.made)),
        });
        let responses = self.combine_responses(others, own, Some(&*state));
        Ok(data(links::links(&definitions.collect::<Vec<_>>(), &responses, &call.filters())).warn(warning))
    }

    async fn own_links_page(&self, call: &ApiRequest) -> Output {
        let responses = self.combine_responses(BTreeMap::new(), self.link_report().await, None);
        let me = self.context().me;
        let accepted = self.context().snapshot();
        let known = accepted.iter().flat_map(|accepted| &accepted.content.links);
        let definitions = known.filter(|(id, _)| !id.leads_to_replica()).map(|(id, link)| links::Definition {
            id: *id,
            name: link.name.as_str(),
            consumers: if link.target == me {
                link.consumers.iter().map(|node| (*node, None)).collect()
            } else {
                vec![(me, link.listen.as_deref())]
            },
            target: (link.target, link.target_address.as_deref()),
            age: None,
        });
        let definitions: Vec<_> = definitions.collect();
        data(links::links(&definitions, &responses, &call.filters()))
    }

    pub(super) async fn node_balancers_page(&self, _: &ApiRequest) -> ApiResult {
        Ok(data(self.node_balancers().await))
    }

    async fn node_balancers(&self) -> NodeBalancers {
        let routing = &self.node.components().workload.routing;
        let checked = async {
            if routing.check_addresses().iter().any(|address| !address.is_checked) {
                tokio::time::sleep(CHECKS_WAIT).await;
            }
            Some(routing.check_addresses())
        };
        let (status, addresses) = tokio::join!(self.recent_status(), checked);
        let ingress = status.links.iter().filter(|link| link.listen.as_deref().is_some_and(Ingress::is_http));
        let ingress = ingress.filter(|link| link.id.leads_to_replica()).cloned().collect();
        NodeBalancers { databases: status.balancers.clone(), media: status.media.clone(), ingress, addresses }
    }

    async fn poll_balancers(
        &self,
        survey: &Survey<NodeBalancers>,
        nodes: BTreeSet<NodeId>,
        state: &ClusterState,
    ) -> Result<Answers<NodeBalancers>, Failure> {
        let service = self.service()?;
        // The reports' strings are sanitized when they are turned into rows.
        let request =
            |node| fetch_response(Arc::clone(service), node, "/api/console/node-balancers", std::convert::identity);
        let (others, own) = tokio::join!(survey.poll_nodes(self.context().me, nodes, request), self.node_balancers());
        Ok(self.combine_responses(others, own, Some(state)))
    }

    pub(super) async fn addresses_page(&self, call: &ApiRequest) -> ApiResult {
        let (state, warning) = match self.source(call, "addresses").await {
            Source::Forwarded(page) => return Ok(page),
            Source::Own(warning) => return Ok(self.own_addresses_page(call).await.warn([warning])),
            Source::Cluster(state, warning) => (state, warning),
        };
        let links = state.links.values().map(|link| (link.name.as_str(), true, &link.spec.consumers));
        let workloads =
            state.workloads.workloads.iter().map(|(name, record)| (name.as_str(), false, &record.spec.consumers));
        let mut definitions = Vec::new();
        for (name, is_link, consumers) in links.chain(workloads) {
            for (&node, text) in consumers {
                let all = HttpAddresses::new(text).and_then(|all| all.parse().ok()).into_iter().flatten();
                definitions.extend(all.map(|address| addresses::Definition { node, name, is_link, address }));
            }
        }
        let nodes = definitions.iter().map(|definition| definition.node).collect();
        let responses = self.poll_balancers(&self.cache.addresses, nodes, &state).await?;
        let status = self.recent_status().await;
        let findings = Findings { answers: &responses, certificates: Some(&status.certificates), now: status.now };
        Ok(data(findings.page(definitions, &call.filters())).warn(warning))
    }

    async fn own_addresses_page(&self, call: &ApiRequest) -> Output {
        let responses = self.combine_responses(BTreeMap::new(), self.node_balancers().await, None);
        let node = self.context().me;
        let accepted = self.context().snapshot();
        let routes = accepted.iter().flat_map(|accepted| route::all(&accepted.content.workloads));
        let definitions = routes.map(|route| addresses::Definition {
            node,
            name: route.name.as_str(),
            is_link: !route.view.own.leads_to_replica(),
            address: route.address.clone(),
        });
        let findings = Findings { answers: &responses, certificates: None, now: self.context().wall() };
        data(findings.page(definitions.collect(), &call.filters()))
    }

    pub(super) async fn balancers_page(&self, call: &ApiRequest) -> ApiResult {
        let (state, warning) = match self.source(call, "balancers").await {
            Source::Forwarded(page) => return Ok(page),
            Source::Own(warning) => return Ok(self.own_balancers_page(call).await.warn([warning])),
            Source::Cluster(state, warning) => (state, warning),
        };
        let status = self.recent_status().await;
        let mut definitions = Vec::new();
        for (name, record) in &state.balancers {
            let definition = balancers::Definition::Database { name: name.as_str(), backends: &record.spec.databases };
            definitions.extend(record.spec.on.iter().map(|node| (*node, definition)));
        }
        if let Some((published, table)) = state.media.current() {
            let definition = balancers::Definition::Media { version: published.version, table };
            let nodes = state.nodes.iter().filter(|(_, record)| table.balancers.contains(&record.name));
            definitions.extend(nodes.map(|(node, _)| (*node, definition)));
        }
        for (name, record) in &state.workloads.workloads {
            let workload = status.workloads.iter().find(|workload| workload.name == *name);
            for (node, addresses) in record.spec.consumers.iter().filter(|(_, listen)| Ingress::is_http(listen)) {
                definitions.push((*node, balancers::Definition::Http { name: name.as_str(), addresses, workload }));
            }
        }
        let nodes = definitions.iter().map(|(node, _)| *node).collect();
        let responses = self.poll_balancers(&self.cache.balancers, nodes, &state).await?;
        Ok(data(balancers::balancers(&definitions, &responses, &call.filters())).warn(warning))
    }

    async fn own_balancers_page(&self, call: &ApiRequest) -> Output {
        let own = self.node_balancers().await;
        let me = self.context().me;
        let accepted = self.context().snapshot();
        let mut definitions = Vec::new();
        for (name, view) in accepted.iter().flat_map(|accepted| &accepted.content.balancers) {
            definitions.push((me, balancers::Definition::Database { name: name.as_str(), backends: &view.databases }));
        }
        if let Some(view) = accepted.as_ref().and_then(|accepted| accepted.content.media.balancer.as_ref()) {
            definitions.push((me, balancers::Definition::Media { version: view.version, table: &view.table }));
        }
        for link in &own.ingress {
            let addresses = link.listen.as_deref().unwrap_or_default();
            definitions.push((me, balancers::Definition::Http { name: &link.name, addresses, workload: None }));
        }
        data(balancers::balancers(
            &definitions,
            &self.combine_responses(BTreeMap::new(), own.clone(), None),
            &call.filters(),
        ))
    }
}
