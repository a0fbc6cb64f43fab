//! Dry-runs a workload change on a copy of the cluster state. Nothing is proposed, but the change is validated by the
//! same code that would apply its log entry.

use postroad_actors::workload::status::RolloutStatus;
use postroad_api::{endpoint, types::Workload};
use postroad_cluster::{
    command::{Action, Command, Outcome},
    id::Version,
    state::ClusterState,
    workload::WorkloadAction,
};
use postroad_trust::SecretKey;

use super::{definition, find, node_name_or_id, to_api_spec, to_stored_spec};
use crate::api::{ApiResult, ApiState, request::ApiRequest};

impl ApiState {
    /// Returns the workload as it would be after the change. It has no status, because no node has acted on the change.
    pub(super) async fn workload_rehearse(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_REHEARSE)?;
        let (state, warnings) = self.state().await?;
        let spec = Box::new(to_stored_spec(&state, wanted.spec)?);
        // This check also covers a workload that does not exist yet, so that a command can run it before other changes.
        if let Ok(name) = call.parameter.parse() {
            self.check_user(&state, &name, &spec).await?;
        }
        let (name, _) = find(&state, &call.parameter)?;
        let changed = Some(Version(wanted.changed));
        let put = match &wanted.definition_base64 {
            None => WorkloadAction::Put { name: name.clone(), spec, changed },
            Some(text) => {
                // A dry run never decrypts the definition, so use a throwaway key.
                let node = self.context();
                let key = SecretKey::generate(&*node.entropy);
                let definition = key.seal(&node.cluster, &definition(text)?, &*node.entropy);
                WorkloadAction::Define { name: name.clone(), spec, changed, definition, original: None }
            }
        };
        let command = Command {
            at: self.context().wall(),
            proposer: self.context().me,
            expected: None,
            action: Action::Capability(put.into()),
        };
        let entry = state.version.0 + 1;
        let mut tried = ClusterState::clone(&state);
        if let Outcome::Refused(refusal) = tried.apply(entry, command) {
            return Err(refusal.into());
        }
        let (_, record) = find(&tried, name.as_str())?;
        let history = record.history();
        let rollouts =
            history.rollouts.iter().map(|rollout| RolloutStatus::of(rollout, &|node| node_name_or_id(&tried, node)));
        let workload = Workload {
            name: name.clone(),
            spec: to_api_spec(&tried, &record.spec),
            made: record.made,
            changed: record.changed.0,
            status: None,
            certificates: Vec::new(),
            rollouts: rollouts.collect(),
            as_of: state.version.0,
            entry: Some(entry),
            default_stop_timeout_seconds: record.default_stop_timeout_seconds(),
        };
        Ok(endpoint::WORKLOAD_REHEARSE.answer(&workload).warn(warnings))
    }
}
