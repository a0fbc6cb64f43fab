//! Load-tests a relay by having the selected nodes send traffic through it concurrently (RP-70).

use std::{collections::BTreeSet, sync::Arc};

use postroad_actors::relays::flow::load_test;
use postroad_api::endpoint;
use postroad_cluster::{id::NodeId, limits::LOAD_TEST_NODES_MAX};
use postroad_host::{api::exchange, output::errors::Failure};
use serde_json::json;
use tokio::task::JoinSet;

use crate::{
    api::{
        ApiResult, ApiState,
        request::{ApiRequest, data},
        unknown,
    },
    model::headroom::{LoadRequest, MeasuredLoad},
};

impl ApiState {
    pub(super) async fn relay_load(&self, call: &ApiRequest) -> ApiResult {
        let LoadRequest { from } = call.read(endpoint::RELAY_LOAD)?;
        if !(1..=LOAD_TEST_NODES_MAX).contains(&from.len()) {
            return Err(Failure::usage(format!("a load test requires between 1 and {LOAD_TEST_NODES_MAX} nodes")));
        }
        let relay = self.relay_by_name(&call.parameter)?;
        let nodes = self.senders(from).await?;
        let api = self.me.upgrade().ok_or_else(|| Failure::unreachable("this node is stopping"))?;
        let mut sending = JoinSet::new();
        for (node, name) in nodes {
            let api = Arc::clone(&api);
            sending.spawn(async move { (name, api.load_from(node, relay).await) });
        }
        let mut measured = MeasuredLoad::default();
        for (name, result) in sending.join_all().await {
            match result {
                Ok(bits) => _ = measured.bits_per_second.insert(name, bits),
                Err(failure) => _ = measured.failures.insert(name, failure.message),
            }
        }
        Ok(endpoint::RELAY_LOAD.answer(&measured))
    }

    fn relay_by_name(&self, name: &str) -> Result<NodeId, Failure> {
        let relays = self.context().snapshot().map_or_default(|accepted| accepted.content.relays.clone());
        let found = relays.iter().find(|(_, view)| view.name.as_str() == name).map(|(relay, _)| *relay);
        found.ok_or_else(|| {
            let names = relays.values().map(|view| view.name.as_str());
            unknown("RELAY_UNKNOWN", "relay", name, names, "List the relays: postroad relay list")
        })
    }

    /// Resolves the senders. Any node may run the test itself, but only a control node may run it on other nodes.
    async fn senders(&self, names: BTreeSet<String>) -> Result<Vec<(NodeId, String)>, Failure> {
        let mut nodes = Vec::new();
        for name in names {
            if name == self.context().name.as_str() {
                nodes.push((self.context().me, name));
            } else {
                self.service()?;
                nodes.push((self.node_by_name(&name).await?, name));
            }
        }
        Ok(nodes)
    }

    async fn load_from(&self, node: NodeId, relay: NodeId) -> Result<u64, Failure> {
        if node == self.context().me {
            return self.load_from_here(relay).await;
        }
        let path = format!("/api/load/{}", relay.0);
        let (status, body) = self.service()?.act_with_body(node, path, Vec::new()).await?;
        let bits = exchange::parse(status, &body)?.data["bits_per_second"].as_u64();
        bits.ok_or_else(|| Failure::failed("ANSWER_MALFORMED", "the node's response contains no measurement"))
    }

    pub(super) async fn load_for_control(&self, call: &ApiRequest) -> ApiResult {
        let relay = call.parameter.parse().map_err(|_| Failure::usage("the relay is not a number"))?;
        Ok(data(json!({ "bits_per_second": self.load_from_here(NodeId(relay)).await? })))
    }

    async fn load_from_here(&self, relay: NodeId) -> Result<u64, Failure> {
        let Ok(_alone) = self.link_test.try_lock() else {
            return Err(Failure::refused("LINK_TEST_RUNNING", "another test is running on the node")
                .hint("Try again when it has finished. Each phase takes at most 30 s"));
        };
        load_test::measure(self.relays(), relay).await.map_err(|error| {
            Failure::failed("LINK_TEST_FAILED", error.to_string()).hint("Check the relay: postroad status")
        })
    }
}
