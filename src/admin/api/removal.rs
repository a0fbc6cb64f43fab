//! Checks whether a removal would be accepted, so that a command does not ask to confirm one that then fails.

use postroad_api::endpoint;
use postroad_cluster::{
    command::{Action, Command, Outcome},
    health::HealthAction,
    id::{Name, Role},
    state::ClusterState,
    workload::WorkloadAction,
};
use postroad_core::time::Clock as _;
use postroad_host::output::errors::Failure;
use serde_json::json;

use super::{
    ApiResult, ApiState,
    control::{change_failure, check_removable_control, implies_removed},
    node_of,
    request::{ApiRequest, Route, data, serve},
    secrets,
};

pub(super) const ROUTES: &[Route] = &[serve(endpoint::REMOVAL_CHECK.pattern, &ApiState::removal_check)];

impl ApiState {
    /// Returns the error that the removal would return now, and changes nothing. `kind` is the noun of the command, and
    /// `force=yes` stands for its `--force`.
    async fn removal_check(&self, call: &ApiRequest) -> ApiResult {
        let filters = call.filters();
        let kind = filters.get("kind");
        if kind == "leave" {
            return self.check_leave(call).await;
        }
        let (state, _) = self.state().await?;
        let is_forced = filters.get("force") == "yes";
        let name = || call.parameter.parse::<Name>().map_err(|error| Failure::usage(error.to_string()));
        let action = match kind {
            "node" | "control" | "relay" => {
                return self.check_node_removal(&state, call, &call.parameter, kind, is_forced).await;
            }
            "workload" => Action::Capability(WorkloadAction::Remove { name: name()?, is_vouched: is_forced }.into()),
            "secret" => secrets::removal(&state, &call.parameter)?,
            "server" => Action::Capability(HealthAction::Remove { name: name()? }.into()),
            "balancer" => Action::BalancerRemove { name: name()? },
            _ => {
                let message = "kind must be node, control, relay, leave, workload, secret, server or balancer";
                return Err(Failure::usage(message));
            }
        };
        self.rehearse(&state, action)?;
        Ok(data(json!({ "name": call.parameter })))
    }

    /// Checks the removal of this node. A node without the cluster state can only check its own replicas.
    async fn check_leave(&self, call: &ApiRequest) -> ApiResult {
        self.check_no_replicas()?;
        let name = self.context().name.to_string();
        if self.control().group().is_some() {
            let (state, _) = self.state().await?;
            // A node that was already removed may still leave.
            if let Err(failure) = self.check_node_removal(&state, call, &name, "node", false).await
                && !implies_removed(&failure)
            {
                return Err(failure);
            }
        }
        Ok(data(json!({ "name": name })))
    }

    async fn check_node_removal(
        &self,
        state: &ClusterState,
        call: &ApiRequest,
        name: &str,
        kind: &str,
        is_forced: bool,
    ) -> ApiResult {
        let (node, record) = node_of(state, name)?;
        match kind {
            "control" => check_removable_control(record)?,
            "relay" => self.check_removable_relay(state, node).await?,
            _ => {}
        }
        self.rehearse(state, if is_forced { Action::NodeRemoveForced { node } } else { Action::NodeRemove { node } })?;
        let consensus = self.consensus()?;
        if record.roles.contains(&Role::Control) && consensus.status().voters.contains_key(&node) {
            // Only the leader knows whether the remaining voters would have a quorum.
            let force = if is_forced { "yes" } else { "no" };
            let path = format!("/api/removals/{}?kind=node&force={force}", record.name);
            if !call.forwarded
                && let Some(response) = self.get_from_leader(&path).await
            {
                return response;
            }
            consensus.check_removal(node).map_err(change_failure)?;
        }
        Ok(data(json!({ "name": record.name })))
    }

    /// Applies an action to a copy of the state, and returns the error if the action is rejected.
    pub(super) fn rehearse(&self, state: &ClusterState, action: Action) -> Result<(), Failure> {
        let mut trial = state.clone();
        let command = Command { at: self.context().clock.wall(), proposer: self.context().me, expected: None, action };
        match trial.apply(trial.version.0 + 1, command) {
            Outcome::Refused(refused) => Err(refused.into()),
            _ => Ok(()),
        }
    }
}
