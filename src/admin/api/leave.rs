//! The handler for `/api/leave`, which removes this node from the cluster and stops it.

use postroad_actors::control::client::propose_own;
use postroad_api::endpoint;
use postroad_cluster::{
    command::Action,
    printable::some,
    refusal::{Refusal, code},
};
use postroad_host::output::errors::Failure;
use serde_json::json;

use super::{
    ApiResult, ApiState,
    control::implies_removed,
    request::{ApiRequest, OpenTo, Route, data, serve},
};

/// A node can only be told to leave from its own host.
pub(super) const ROUTES: &[Route] = &[serve(endpoint::LEAVE.pattern, &ApiState::leave).open_to(OpenTo::ThisHost)];

impl ApiState {
    async fn leave(&self, call: &ApiRequest) -> ApiResult {
        self.check_no_replicas()?;
        let context = self.context();
        let request = self.stop.request();
        let left = if self.control().group().is_some() {
            self.remove_control(call, context.me).await
        } else {
            self.leave_as_node().await
        };
        match left {
            Ok(()) => {}
            // Someone else removed the node, or the first response was lost. Either way, the node has left.
            Err(failure) if implies_removed(&failure) => {}
            Err(failure) => return Err(failure),
        }
        request.succeed();
        Ok(data(json!({ "cluster": context.cluster, "node": context.name, "id": context.me })))
    }

    /// Fails if replicas are running. A node that has left cannot hand them over, so their downtime would be as long as
    /// after a crash.
    pub(super) fn check_no_replicas(&self) -> Result<(), Refusal> {
        let own = self.node.components().workload.own();
        let running = own.iter().filter(|(_, usage)| usage.is_some());
        let running: Vec<String> = running.map(|(workload, _)| workload.to_string()).collect();
        if running.is_empty() {
            return Ok(());
        }
        let name = &self.context().name;
        Err(Refusal::new(
            code::NODE_HAS_WORKLOADS,
            format!("{name} is still running {}", some(running)),
            format!("Move its replicas first, on a control node: postroad node drain {name}"),
        ))
    }

    /// Requests this node's own removal. Any reachable control node forwards the request to the leader.
    async fn leave_as_node(&self) -> Result<(), Failure> {
        let action = Action::NodeRemove { node: self.context().me };
        propose_own(self.control(), action).await.map_err(|refusal| {
            let unreachable = refusal.code == code::CONTROL_UNREACHABLE;
            let failure = Failure::from(refusal);
            if !unreachable {
                return failure;
            }
            failure.hint(
                "Try again when a control node is reachable. If the node was already removed, stop it and run: \
                 postroad leave --forget",
            )
        })
    }
}
