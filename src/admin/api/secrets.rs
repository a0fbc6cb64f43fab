//! Handlers for `/api/secrets`. Secrets are write-only: no route returns a value.

use postroad_actors::control::secrets;
use postroad_api::{
    endpoint,
    types::{Secret, SecretChange, SecretList, SecretRollout},
};
use postroad_cluster::{
    command::Action,
    id::{Name, Version},
    state::ClusterState,
    workload::{WorkloadAction, record::WorkloadRecord, secret::SecretAction},
};
use postroad_host::output::errors::Failure;
use postroad_trust::SecretValue;
use serde_json::json;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, Route, data, serve},
    unknown,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::SECRET_LIST.pattern, &ApiState::secret_list),
    serve(endpoint::SECRET_SET.pattern, &ApiState::secret_set),
    serve(endpoint::SECRET_REMOVE.pattern, &ApiState::secret_remove),
];

impl ApiState {
    async fn secret_list(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let secrets = state.workloads.secrets.0.keys().filter_map(|name| to_api_secret(&state, name)).collect();
        Ok(endpoint::SECRET_LIST.answer(&SecretList { secrets }).warn(warnings))
    }

    async fn secret_set(&self, call: &ApiRequest) -> ApiResult {
        let name: Name = call.parameter.parse().map_err(|error| Failure::usage(format!("{error}")))?;
        let wanted = call.read(endpoint::SECRET_SET)?;
        let value = SecretValue::from_base64(&wanted.value_base64)
            .ok_or_else(|| Failure::usage("value_base64 is not valid Base64"))?;
        // The value is compared with the latest value, so this node must have applied every acknowledged change.
        self.state().await?;
        let set = secrets::set(self.control(), &name, &value).await?;
        let (state, mut warnings) = self.state().await?;
        if state.restore.as_ref().is_some_and(|restore| !restore.is_accepted) {
            let warning = "nodes from before the restore will not receive the new value until you accept the restore \
                           report: postroad control restore-report";
            warnings.push(warning.to_owned());
        }
        if state.version < set.entry {
            let message = format!("secret {name} was set, but this node cannot tell which rollouts the change started");
            return Err(
                Failure::unreachable(message).hint("Run the command again. Setting the same value twice is safe")
            );
        }
        let mut rollouts = Vec::new();
        let mut stopped = Vec::new();
        for (workload, record) in &state.workloads.workloads {
            // The rollout may have failed by now, and a rollout from an earlier command may still be in progress.
            let own = record.history.rollout_of(set.entry).filter(|_| set.is_new);
            let uses = version_used(record, &name).is_some();
            let latest = record
                .history
                .rollout()
                .filter(|rollout| uses && (rollout.state.is_under_way() || rollout.entry == set.entry));
            match own.or(latest) {
                Some(_) if !record.is_wanted() => stopped.push(workload.clone()),
                Some(rollout) => rollouts.push(SecretRollout { workload: workload.clone(), entry: rollout.entry.0 }),
                None => {}
            }
        }
        Ok(endpoint::SECRET_SET
            .answer(&SecretChange { name, version: set.version.0, changed: set.is_new, rollouts, stopped })
            .warn(warnings))
    }

    async fn secret_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        self.propose(removal(&state, &call.parameter)?).await?;
        Ok(data(json!({ "name": call.parameter })))
    }
}

/// Returns the action that removes a secret, or an error if there is no such secret.
pub(super) fn removal(state: &ClusterState, text: &str) -> Result<Action, Failure> {
    let names = || state.workloads.secrets.0.keys();
    let Some(name) = names().find(|name| name.as_str() == text) else {
        let hint = "List the secrets: postroad secret list";
        return Err(unknown("SECRET_UNKNOWN", "secret", text, names().map(Name::as_str), hint));
    };
    Ok(Action::Capability(WorkloadAction::Secret(SecretAction::Remove { name: name.clone() }).into()))
}

/// The oldest version of a secret that a workload's spec references.
fn version_used(record: &WorkloadRecord, name: &Name) -> Option<Version> {
    record.spec.program.secrets.iter().filter(|used| used.name == *name).filter_map(|used| used.version).min()
}

fn to_api_secret(state: &ClusterState, name: &Name) -> Option<Secret> {
    let versions = state.workloads.secrets.0.get(name)?;
    let (version, newest) = versions.last_key_value()?;
    let workloads = state.workloads.workloads.iter();
    let users: Vec<(&Name, Version)> =
        workloads.filter_map(|(workload, record)| Some((workload, version_used(record, name)?))).collect();
    Some(Secret {
        name: name.clone(),
        version: version.0,
        set: newest.set,
        earlier_values: versions.len() - 1,
        used_by: users.iter().map(|(workload, _)| (*workload).clone()).collect(),
        outdated: users.iter().filter(|(_, used)| used < version).map(|(workload, _)| (*workload).clone()).collect(),
    })
}
