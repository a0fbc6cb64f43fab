//! Handlers that return the output (logs) of a workload's replicas on this host.

use postroad_actors::ports::replica::OutputPlace;
use postroad_api::{compat::tolerant, endpoint, types::WorkloadOutput};
use postroad_cluster::id::{Name, NodeId};
use postroad_host::{api::exchange, output::errors::Failure};

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, serve},
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::WORKLOAD_OUTPUT.pattern, &ApiState::workload_output).open_to(OpenTo::Operators),
    serve(endpoint::WORKLOAD_LAST_OUTPUT.pattern, &ApiState::workload_last_output).open_to(OpenTo::Operators),
];

impl ApiState {
    async fn workload_last_output(&self, call: &ApiRequest) -> ApiResult {
        let name: Name = call.parameter.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        Ok(endpoint::WORKLOAD_LAST_OUTPUT.answer(&self.node.components().workload.last_output(&name).await))
    }

    /// Fetches a workload's last output from any node, for the leader's planner.
    pub(super) async fn fetch_last_output(&self, node: NodeId, workload: &Name) -> Option<Vec<String>> {
        let address = endpoint::WORKLOAD_LAST_OUTPUT.request(workload).call.address();
        let (status, body) = self.node.service()?.get_page(node, address).await.ok()?;
        tolerant::known(&exchange::parse(status, &body).ok()?.data).ok()
    }

    /// Returns the newest output. To page forward, pass a response's `position` as `after`. To page backward, pass its
    /// `earlier` as `before`.
    async fn workload_output(&self, call: &ApiRequest) -> ApiResult {
        let name: Name = call.parameter.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let node = self.context().name.to_string();
        let filters = call.filters();
        let place = match filters.get("before") {
            "" => filters.number("after").map_or(OutputPlace::Newest, OutputPlace::After),
            before => OutputPlace::Before(before.to_owned()),
        };
        match self.node.components().workload.timed_output(&name, place).await {
            Ok(Some(timed)) => Ok(endpoint::WORKLOAD_OUTPUT.answer(&WorkloadOutput {
                node,
                position: timed.part.position,
                lines: timed.part.lines,
                times: timed.times,
                earlier: timed.earlier,
            })),
            Ok(None) => {
                Err(Failure::not_found("LOGS_ABSENT", format!("no replica of {name} has written any logs on {node}"))
                    .hint(format!("See where it runs: postroad workload show {name}")))
            }
            Err(error) => Err(Failure::failed("LOGS_UNREADABLE", format!("{node} could not read the logs: {error}"))
                .hint("Check the disk that holds its data directory")),
        }
    }
}
