//! The handler of what people order for a workload's data: a promotion, a discard, or the end of a move.

use postroad_api::{endpoint, types::WorkloadDataOrder};
use postroad_cluster::{
    capability::ClusterInfo as _,
    id::Name,
    refusal::{Refusal, code},
    state::ClusterState,
    workload::{
        WorkloadAction,
        data::DataOrder,
        planner::{Agreed, Planner},
    },
};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;

use super::{find, named};
use crate::api::{ApiResult, ApiState, node_of, request::ApiRequest};

impl ApiState {
    pub(super) async fn workload_data_order(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_DATA_ORDER)?;
        let (state, _) = self.state().await?;
        let (name, record) = find(&state, &call.parameter)?;
        state.check_level(Level(3))?;
        let order = match wanted {
            WorkloadDataOrder::Cancel => DataOrder::Cancel,
            WorkloadDataOrder::Discard { node } => DataOrder::Discard(node_of(&state, &node)?.0),
            WorkloadDataOrder::Promote { node: Some(node) } => DataOrder::Promote(node_of(&state, &node)?.0),
            WorkloadDataOrder::Promote { node: None } => {
                let standby = record.ownership.as_ref().and_then(|ownership| ownership.standby);
                DataOrder::Promote(standby.ok_or_else(|| {
                    let hint = format!("See who has its data: postroad workload data {name}");
                    Refusal::new(code::DATA_NO_COPY, format!("workload {name} has no standby to promote"), hint)
                })?)
            }
        };
        if order != DataOrder::Cancel {
            self.check_data_order(&state, name, order).await?;
        }
        self.change_workload(WorkloadAction::Data { name: name.clone(), order }, name).await
    }

    /// Refuses by what the hosts report. A new leader has no reports yet, and would take the owner for silent.
    async fn check_data_order(&self, state: &ClusterState, name: &Name, order: DataOrder) -> Result<(), Failure> {
        let Some(facts) = self.settled_facts().await else {
            let message = "only the leader knows which hosts answer and what they have, and it did not answer";
            return Err(
                Refusal::new(code::NO_LEADER, message, "Try again in a few seconds: postroad control list").into()
            );
        };
        let heard = facts.reports.iter().filter(|(node, _)| facts.hears(**node));
        let reports = heard.map(|(node, report)| (*node, report.workloads.clone()));
        let planner = Planner::of_reports(Agreed::of(&state.workloads, state), reports);
        Ok(planner.check_data_order(name, order, &|node| named(state, node))?)
    }
}
