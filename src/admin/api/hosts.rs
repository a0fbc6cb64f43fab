//! Handlers for `/api/hosts`, which provide what a command needs to choose the nodes that run a workload and serve its
//! URL.

use futures_util::{StreamExt as _, stream};
use postroad_api::{
    endpoint,
    types::hosts::{Host, HostPage, IngressSetup, LastOwner},
};
use postroad_cluster::{
    id::{Name, NodeId},
    refusal::{Refusal, code},
    state::ClusterState,
};
use postroad_host::api::exchange;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, Route, serve},
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::HOST_LIST.pattern, &ApiState::host_list),
    serve(endpoint::INGRESS_PAGE.pattern, &ApiState::ingress_page),
];

/// How many nodes are queried concurrently. A control node allows only a few concurrent requests to other nodes.
const CONCURRENT_NODES_MAX: usize = 8;

fn last_owner(state: &ClusterState, workload: &str) -> Option<LastOwner> {
    let last = state.workloads.last_owners.get(&workload.parse::<Name>().ok()?)?;
    Some(LastOwner { node: state.nodes.get(&last.node)?.name.to_string(), roots: last.roots.clone() })
}

impl ApiState {
    /// Lists the hosts. Reports do not include whether a node is an ingress, so `ingress=asked` queries each live node.
    async fn host_list(&self, call: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let Some(facts) = self.settled_facts().await else {
            let message = "cannot list the hosts, because the leader did not respond";
            return Err(Refusal::new(
                code::NO_LEADER,
                message,
                "Try again in a few seconds, or check the control nodes: postroad control list",
            )
            .into());
        };
        let mut hosts = Vec::new();
        for (id, record) in &state.nodes {
            let report = facts.reports.get(id).filter(|_| facts.hears(*id)).map(|report| &report.workloads);
            hosts.push(Host {
                id: *id,
                node: record.name.to_string(),
                advertised: record.advertised.clone(),
                takes_workloads: report.is_some_and(|report| report.is_host) && !state.workloads.drained.contains(id),
                capacity: report.and_then(|report| report.capacity),
                ingress: None,
            });
        }
        if call.filters().get("ingress") == "asked" {
            let alive: Vec<_> = hosts.iter().map(|host| self.ingress_of(host.id, facts.hears(host.id))).collect();
            let responses: Vec<_> = stream::iter(alive).buffered(CONCURRENT_NODES_MAX).collect().await;
            for (host, response) in hosts.iter_mut().zip(responses) {
                host.ingress = response;
            }
        }
        // A deploy key may read this page, but cannot add workloads, so it does not need the last owner.
        let has_key = call.caller.0.get().is_some();
        let last_owner = if has_key { None } else { last_owner(&state, call.filters().get("workload")) };
        let page = HostPage { hosts, has_authority: state.certificates.authority.is_some(), last_owner };
        Ok(endpoint::HOST_LIST.answer(&page).warn(warnings))
    }

    async fn ingress_of(&self, node: NodeId, is_alive: bool) -> Option<IngressSetup> {
        if node == self.context().me {
            return Some(self.own_ingress());
        }
        let service = self.service().ok()?;
        if !is_alive {
            return None;
        }
        let (status, body) = service.get_page(node, endpoint::INGRESS_PAGE.pattern.path_with("")).await.ok()?;
        let mut setup: IngressSetup = serde_json::from_value(exchange::parse(status, &body).ok()?.data).ok()?;
        // Do not trust the node's list: it can only have one port with TLS and one without.
        setup.listeners.truncate(2);
        Some(setup)
    }

    async fn ingress_page(&self, _: &ApiRequest) -> ApiResult {
        Ok(endpoint::INGRESS_PAGE.answer(&self.own_ingress()))
    }

    fn own_ingress(&self) -> IngressSetup {
        self.node.components().workload.routing.ingress_setup.get().cloned().unwrap_or_default()
    }
}
