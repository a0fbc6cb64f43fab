//! The handler for operations on a workload's data: promoting a standby, discarding data, and canceling a move.

use postroad_api::{endpoint, types::WorkloadDataOrder};
use postroad_cluster::{
    capability::ClusterInfo as _,
    id::{Name, NodeId},
    printable::some,
    refusal::{Refusal, code},
    state::ClusterState,
    workload::{
        WorkloadAction,
        data::{DataOrder, DataReport},
        planner::{Agreed, Planner},
    },
};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;

use super::{find, node_name_or_id};
use crate::api::{ApiResult, ApiState, node_of, request::ApiRequest};

impl ApiState {
    pub(super) async fn workload_data_order(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_DATA_ORDER)?;
        let (state, _) = self.state().await?;
        let (name, record) = find(&state, &call.parameter)?;
        state.check_level(Level(3))?;
        let allows_incomplete = matches!(wanted, WorkloadDataOrder::PromoteIncomplete { .. });
        let order = match wanted {
            WorkloadDataOrder::Cancel => DataOrder::Cancel,
            WorkloadDataOrder::Discard { node } => DataOrder::Discard(node_of(&state, &node)?.0),
            WorkloadDataOrder::Promote { node: Some(node) } | WorkloadDataOrder::PromoteIncomplete { node } => {
                DataOrder::Promote(node_of(&state, &node)?.0)
            }
            WorkloadDataOrder::Promote { node: None } => {
                let standby = record.ownership.as_ref().and_then(|ownership| ownership.standby);
                DataOrder::Promote(standby.ok_or_else(|| {
                    let hint = format!("See which nodes have its data: postroad workload data {name}");
                    Refusal::new(code::DATA_NO_COPY, format!("workload {name} has no standby to promote"), hint)
                })?)
            }
        };
        if order != DataOrder::Cancel {
            self.check_data_order(&state, name, order, allows_incomplete).await?;
        }
        self.change_workload(call, WorkloadAction::Data { name: name.clone(), order }, name).await
    }

    /// Validates the operation against the hosts' reports. Waits for the reports first, because a new leader has none
    /// and would consider the owner unreachable.
    async fn check_data_order(
        &self,
        state: &ClusterState,
        name: &Name,
        order: DataOrder,
        allows_incomplete: bool,
    ) -> Result<(), Failure> {
        let Some(facts) = self.settled_facts().await else {
            let message = "cannot check the hosts and their data, because the leader did not respond";
            return Err(Refusal::new(
                code::NO_LEADER,
                message,
                "Try again in a few seconds, or check the control nodes: postroad control list",
            )
            .into());
        };
        let reachable = facts.reports.iter().filter(|(node, _)| facts.hears(**node));
        let reports = reachable.map(|(node, report)| (*node, report.workloads.clone()));
        let planner = Planner::of_reports(Agreed::of(&state.workloads, state), reports);
        planner.check_data_order(name, order, &|node| node_name_or_id(state, node))?;
        if let DataOrder::Promote(node) = order
            && !allows_incomplete
            && let Some(report) = facts.reports.get(&node).and_then(|report| report.workloads.data.get(name))
        {
            check_copy_is_complete(state, name, node, report)?;
        }
        Ok(())
    }
}

/// Rejects a promotion that would start the workload with an empty data root, unless the client explicitly allowed it.
fn check_copy_is_complete(state: &ClusterState, name: &Name, node: NodeId, report: &DataReport) -> Result<(), Refusal> {
    let Some(record) = state.workloads.workloads.get(name) else { return Ok(()) };
    let Some(ownership) = &record.ownership else { return Ok(()) };
    let uncopied = record.uncopied_roots(report);
    if uncopied.is_empty() || ownership.change.is_some() || ownership.accepts_files_of(node) {
        return Ok(());
    }
    let roots = some(uncopied.iter().map(ToString::to_string));
    let found = format!(
        "the copy on {} is missing {roots}, which was added to the data of {name} after the copy was taken",
        node_name_or_id(state, node)
    );
    let hint = format!(
        "Bring its owner back. To continue without that data and lose all writes since the last copy, use release \
         0.4.0 or later: postroad workload promote {name}"
    );
    Err(Refusal::new(code::DATA_NO_COPY, found, hint))
}
