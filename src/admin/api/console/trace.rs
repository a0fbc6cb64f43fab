//! Handlers for `/api/console/trace`, which collect the steps of one traced request from every node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_cluster::{id::NodeId, limits::TRACE_SHOWN_MAX};
use postroad_core::{collect::StableSort, trace::TraceId};
use postroad_host::output::errors::Failure;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{POLLED_NODES_MAX, fetch_report};
use crate::{
    api::{
        ApiResult, ApiState,
        names::NodeNames,
        request::{ApiRequest, data},
    },
    model::{
        query::Query,
        trace::{self, NodeTrace, UnreachableNode},
    },
};

/// The overall timeout for all nodes. Healthy nodes respond within milliseconds.
const SPANS_TIMEOUT: Duration = Duration::from_millis(700);

/// How long a trace page is cached, in case several people view it.
const TRACE_AGE: Duration = Duration::from_millis(900);

fn parse_trace_id(id: &str) -> Result<TraceId, Failure> {
    id.trim().to_lowercase().parse().map_err(|error: String| {
        Failure::usage(error).hint(
            "Find trace IDs in an actor's messages: postroad actor PATH. Commands that make a change print their \
             trace ID with --json",
        )
    })
}

impl ApiState {
    /// Returns the spans that this node recorded for a trace.
    pub(super) async fn steps_page(&self, call: &ApiRequest) -> ApiResult {
        let trace = parse_trace_id(call.filters().get("trace"))?;
        Ok(data(self.local_spans(trace)))
    }

    fn local_spans(&self, trace: TraceId) -> NodeTrace {
        let context = self.context();
        let (turns, mut times) = context.registry.traced(trace, TRACE_SHOWN_MAX + 1);
        times.note(context.now(), context.wall());
        let spans = context.trace_spans.of(trace);
        let mut part = trace::part(context.name.as_str(), &turns, &spans, &times, TRACE_SHOWN_MAX);
        let names = self.local_names();
        let node_names = NodeNames::new(self.control());
        for step in &mut part.steps {
            step.add_names(&names);
            for text in step.effects.iter_mut().chain(&mut step.failure) {
                node_names.replace_ids(text, "");
            }
        }
        part
    }

    /// The names of the nodes and links in this node's snapshot, by ID. The links of workloads exist only in snapshots.
    pub(in crate::api) fn local_names(&self) -> BTreeMap<String, String> {
        let context = self.context();
        let mut names = BTreeMap::from([(context.me.to_string(), context.name.to_string())]);
        if let Some(snapshot) = context.snapshot() {
            let content = &snapshot.content;
            names.extend(content.relays.iter().map(|(id, relay)| (id.to_string(), relay.name.to_string())));
            names.extend(content.peers.iter().map(|(id, peer)| (id.to_string(), peer.name.to_string())));
            names.extend(content.links.iter().map(|(id, link)| (format!("link-{}", id.0), link.name.to_string())));
        }
        names
    }

    /// Builds the page from all nodes on a control node. Other nodes ask a control node, and fall back to their own
    /// steps.
    pub(super) async fn trace_page(&self, call: &ApiRequest) -> ApiResult {
        let trace = parse_trace_id(&call.parameter)?;
        let address = format!("/api/console/trace/{trace}");
        let mut warnings = Vec::new();
        if self.consensus().is_err() && !call.forwarded {
            if let Some(response) = self.forward_to_control(&address).await {
                return response;
            }
            let name = &self.context().name;
            warnings.push(format!("no control node is reachable, so this is only the local view of {name}"));
        }
        let now = self.context().now();
        if let Some((at, page)) = self.cache.cached_page(&address)
            && now.duration_since(at) < TRACE_AGE
        {
            return Ok(data(page));
        }
        let (parts, silent, names) = self.collect_spans(trace).await;
        let page = trace::trace(trace, self.context().wall(), parts, silent, &names);
        let output = data(page).warn(warnings);
        self.cache.cache_page(&address, now, &output.data);
        Ok(output)
    }

    /// Returns the spans from the nodes that respond in time, the unreachable nodes, and the node names by ID.
    async fn collect_spans(
        &self,
        trace: TraceId,
    ) -> (Vec<(String, NodeTrace)>, Vec<UnreachableNode>, BTreeMap<String, String>) {
        let context = self.context();
        let mut parts = vec![(context.name.to_string(), self.local_spans(trace))];
        let mut names = self.local_names();
        let (Some(service), Ok(consensus)) = (self.node.service(), self.consensus()) else {
            return (parts, Vec::new(), names);
        };
        let state = consensus.state();
        names.extend(state.nodes.iter().map(|(id, record)| (id.to_string(), record.name.to_string())));
        let mut missing: BTreeMap<NodeId, String> =
            state.nodes.iter().map(|(id, record)| (*id, record.name.to_string())).collect();
        missing.remove(&context.me);
        let mut asking = JoinSet::new();
        let permits = Arc::new(Semaphore::new(POLLED_NODES_MAX));
        let address = Query::default().with("trace", &trace.to_string()).address("/api/console/steps");
        for id in missing.keys().copied() {
            let service = Arc::clone(service);
            let permits = Arc::clone(&permits);
            let address = address.clone();
            asking.spawn(async move {
                let _permit = permits.acquire_owned().await;
                (id, fetch_report::<NodeTrace>(&service, id, address).await)
            });
        }
        let until = Instant::now() + SPANS_TIMEOUT;
        let mut unreachable = Vec::new();
        while let Ok(Some(Ok((id, part)))) = timeout_at(until, asking.join_next()).await {
            let Some(node) = missing.remove(&id) else { continue };
            match part {
                Ok(part) => parts.push((node, part)),
                Err(reason) => unreachable.push(UnreachableNode { node, reason }),
            }
        }
        let late = format!("no response within {} ms", SPANS_TIMEOUT.as_millis());
        unreachable.extend(missing.into_values().map(|node| UnreachableNode { node, reason: late.clone() }));
        unreachable.stable_sort_by(|one, other| one.node.cmp(&other.node));
        (parts, unreachable, names)
    }
}
