//! Handlers for a workload's usage over the last hour. Every node samples its own counters, and a control node collects
//! each node's usage report while someone is viewing the page.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use postroad_actors::{context::NodeContext, control::service::ControlService};
use postroad_api::{compat::is_unknown_request, endpoint};
use postroad_cluster::{
    id::{Name, NodeId},
    state::ClusterState,
    workload::ingress::Ingress,
};
use postroad_core::{collect::Collect, time::WallTime};
use postroad_host::output::errors::Failure;

use super::{fetch_report, lock, survey::missing_report, usage_cache::ViewedWorkload};
use crate::{
    api::{
        ApiResult, ApiState,
        lookup::node_of,
        request::{ApiRequest, data},
        workload::find,
    },
    model::{
        answers::Answer,
        usage::{
            INTERVAL, Usage,
            history::{CounterSnapshot, NodeUsage},
            interval_of,
            merge::{Contributor, Reachability, Scope, merge},
        },
    },
};

/// How long a counter reading is reused. A reading opens two files per replica, so viewers share it.
const READING_AGE: Duration = Duration::from_millis(900);

/// How often all other nodes are asked whether they ran or served a workload that is being viewed. The cluster state
/// does not record where a workload ran in the past.
const SEARCH_INTERVAL: Duration = Duration::from_mins(5);

/// An older report no longer reflects the current state. Polling 500 nodes takes less than half of this.
const REPORT_AGE_MAX: Duration = Duration::from_secs(15);

/// Fetches a node's usage report and caches it.
async fn fetch(
    context: Arc<NodeContext>,
    service: Arc<ControlService>,
    viewed: Arc<ViewedWorkload>,
    node: NodeId,
    path: String,
) -> Answer<()> {
    match fetch_report::<NodeUsage>(&service, node, path).await {
        Ok(part) => {
            let part = Arc::new(part.checked(context.wall()));
            lock(&viewed.parts).insert(node, (context.now(), part));
            Answer::Given(Arc::new(()))
        }
        Err(reason) => missing_report(reason),
    }
}

fn workload_name(call: &ApiRequest) -> Result<Name, Failure> {
    let name = call.parameter.parse::<Name>();
    name.map_err(|error| Failure::usage(error.to_string()).hint("List the workloads: postroad workload list"))
}

impl ApiState {
    /// Reads the counters at the start of each interval, for as long as the API runs.
    pub(in crate::api) async fn sample_usage(&self) {
        let context = self.context();
        loop {
            let reading_at = self.read_counters(Duration::ZERO);
            self.cache.usage.forget_unviewed(context.now());
            let remaining = interval_of(reading_at).after(INTERVAL).since(context.wall());
            // The wall clock may have been set back since the reading.
            tokio::time::sleep(remaining.min(INTERVAL)).await;
        }
    }

    /// Reads the counters unless the last reading is younger than `age`, and returns the time of the reading.
    fn read_counters(&self, age: Duration) -> WallTime {
        // Take the lock first, so that readings are recorded in order.
        let mut history = lock(&self.cache.usage.history);
        let at = self.context().wall();
        if let Some(last) = history.read_at()
            && (last..last.after(age)).contains(&at)
        {
            return last;
        }
        let snapshot = self.context().snapshot();
        let served = snapshot.iter().flat_map(|accepted| accepted.content.workloads.routes.keys());
        let workloads = &self.node.components().workload;
        history.record(CounterSnapshot {
            at,
            served: served.cloned().collect_set(),
            requests: workloads.routing.requests.counts(),
            replicas: workloads.own(),
        });
        at
    }

    fn own_usage(&self, workload: &Name) -> NodeUsage {
        self.read_counters(READING_AGE);
        lock(&self.cache.usage.history).part(workload)
    }

    fn own_contributor(&self, part: NodeUsage) -> Contributor {
        Contributor {
            node: self.context().name.to_string(),
            reachability: Reachability::Reachable,
            part: Some(Arc::new(part)),
        }
    }

    pub(super) async fn node_usage_page(&self, call: &ApiRequest) -> ApiResult {
        Ok(data(self.own_usage(&workload_name(call)?)))
    }

    /// Returns the usage page. Works on any node.
    pub(super) async fn usage_page(&self, call: &ApiRequest) -> ApiResult {
        let Ok(consensus) = self.consensus() else { return self.usage_from_control(call).await };
        let state = consensus.state();
        let (workload, record) = find(&state, &call.parameter)?;
        let filters = call.filters();
        let on = match filters.get("on") {
            "" => None,
            text => Some(node_of(&state, text)?.1.name.as_str()),
        };
        let ingresses = record.spec.consumers.iter().filter(|(_, listen)| Ingress::is_http(listen));
        let mut nodes = ingresses.map(|(node, _)| *node).collect_set();
        let has_http = !nodes.is_empty();
        nodes.extend(record.targets());
        let contributors = self.contributors(&state, workload, nodes).await?;
        let scope = Scope { now: self.context().wall(), created_at: record.made, on, has_http };
        Ok(data(merge(&scope, &contributors)))
    }

    /// Fetches the page from a control node, and falls back to this node's own usage report.
    async fn usage_from_control(&self, call: &ApiRequest) -> ApiResult {
        let workload = workload_name(call)?;
        let filters = call.filters().only(&["on"]);
        if !call.forwarded {
            match self.forward_to_control(&filters.address(&call.path)).await {
                Some(Err(failure)) if is_unknown_request(&failure) => {}
                Some(response) => return response,
                None => {}
            }
        }
        let on = Some(filters.get("on")).filter(|on| !on.is_empty());
        let own = self.own_contributor(self.own_usage(&workload));
        // Other nodes may have HTTP addresses that this node does not know about.
        let scope = Scope { now: self.context().wall(), created_at: WallTime(0), on, has_http: true };
        let only_from = Some(own.node.clone());
        Ok(data(Usage { only_from, ..merge(&scope, &[own]) }))
    }

    /// Collects reports from the workload's current nodes (`present`) and from any other node that has usage data.
    async fn contributors(
        &self,
        state: &ClusterState,
        workload: &Name,
        present: BTreeSet<NodeId>,
    ) -> Result<Vec<Contributor>, Failure> {
        let context = self.context();
        let viewed = self.cache.usage.view(workload, context.now());
        let with_former = || {
            let mut parts = lock(&viewed.parts);
            parts.retain(|node, (_, part)| present.contains(node) || part.has_data(context.wall()));
            present.iter().chain(parts.keys()).copied().collect_set()
        };
        let responses = self.poll_reports(state, workload, &viewed, with_former()).await?;

        let mut contributors = Vec::new();
        let own = self.own_usage(workload);
        if present.contains(&context.me) || own.has_data(context.wall()) {
            contributors.push(self.own_contributor(own));
        }
        // The search may have found more nodes.
        let mut others = with_former();
        others.remove(&context.me);
        for node in others {
            let last = lock(&viewed.parts).get(&node).cloned();
            let is_recent = last.as_ref().is_some_and(|(at, _)| context.now().duration_since(*at) < REPORT_AGE_MAX);
            let reachability = match responses.get(&node) {
                Some(Answer::OlderRelease) => Reachability::OlderRelease,
                Some(Answer::Given(_)) | None if is_recent => Reachability::Reachable,
                _ => Reachability::Unreachable,
            };
            let name = state.nodes.get(&node).map_or_else(|| node.to_string(), |known| known.name.to_string());
            contributors.push(Contributor { node: name, reachability, part: last.map(|(_, part)| part) });
        }
        Ok(contributors)
    }

    /// Queries `nodes`, and occasionally the rest of the cluster. Late reports appear on the next refresh.
    async fn poll_reports(
        &self,
        state: &ClusterState,
        workload: &Name,
        viewed: &Arc<ViewedWorkload>,
        nodes: BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, Answer<()>>, Failure> {
        let context = self.context();
        let service = self.service()?;
        let path = endpoint::WORKLOAD_NODE_USAGE.pattern.path_with(workload.as_str());
        let request =
            |node: NodeId| fetch(Arc::clone(context), Arc::clone(service), Arc::clone(viewed), node, path.clone());
        let now = context.now();
        let is_search_due = lock(&viewed.searched).is_none_or(|at| now.duration_since(at) >= SEARCH_INTERVAL);
        let rest = if is_search_due && !self.cache.usage.search.is_busy() {
            state.nodes.keys().copied().filter(|node| *node != context.me && !nodes.contains(node)).collect_set()
        } else {
            BTreeSet::new()
        };
        // The survey only calls this if it can start requests. Otherwise, the next refresh tries again.
        let search_request = |node: NodeId| {
            *lock(&viewed.searched) = Some(now);
            request(node)
        };
        let search = async {
            if !rest.is_empty() {
                self.cache.usage.search.poll_nodes(context.me, rest, search_request).await;
            }
        };
        let (responses, ()) = tokio::join!(viewed.survey.poll_nodes(context.me, nodes, request), search);
        Ok(responses)
    }
}
