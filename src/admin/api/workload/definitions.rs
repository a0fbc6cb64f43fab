//! Decrypts the stored definitions of a workload, and answers questions about them.

use std::collections::BTreeSet;

use postroad_actors::control::secret_keys;
use postroad_api::{endpoint, types::comparison::VariableSources};
use postroad_cluster::{id::Version, state::ClusterState, workload::record::WorkloadRecord};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;
use postroad_trust::SecretValue;
use serde_json::json;

use super::{comparison, definition, find};
use crate::api::{
    ApiResult, ApiState,
    request::{ApiRequest, data},
};

impl ApiState {
    /// Compares a definition with the workload's stored definition. With `revision=N`, the definition of that
    /// revision takes the place of the submitted one. No route returns values from a stored definition, except for paths
    /// inside the workload's data.
    pub(super) async fn workload_compare(&self, call: &ApiRequest) -> ApiResult {
        let mut wanted = definition(&call.read(endpoint::WORKLOAD_COMPARE)?.definition_base64)?;
        let (state, _) = self.state().await?;
        let (_, record) = find(&state, &call.parameter)?;
        let filters = call.filters();
        if let Ok(number) = filters.get("revision").parse() {
            let version = record.history().revision(number).and_then(|revision| revision.template.program.definition());
            wanted = self.open_definition(&state, version).await.unwrap_or(wanted);
        }
        let stored = self.stored_definition(&state, record).await;
        let mut compared =
            stored.as_ref().map_or_default(|stored| comparison::compare(stored.expose(), wanted.expose()));
        if compared.origin.variables.is_none() {
            compared.origin.variables = self.latest_variable_sources(&state, record).await;
            compared.origin.inherits_variables = compared.origin.variables.is_some();
        }
        if filters.get("paths") == "1"
            && let Some(stored) = &stored
            && let Some(containers) = &record.spec.program.containers
        {
            compared.stored_paths = comparison::path_settings(stored.expose(), &containers.mounts);
            compared.submitted_paths = comparison::path_settings(wanted.expose(), &containers.mounts);
        }
        if state.level < Level(4) {
            compared.services = None;
        }
        Ok(data(json!(compared)))
    }

    /// Finds the newest record of a project's variables among its proven revisions. A rollback to a definition from
    /// release 0.5.0 must not make the workload forget its variables file.
    async fn latest_variable_sources(&self, state: &ClusterState, record: &WorkloadRecord) -> Option<VariableSources> {
        let mut versions = BTreeSet::new();
        for revision in record.history().revisions.iter().filter(|revision| revision.proven.is_some()) {
            versions.extend(revision.template.program.definition());
        }
        for version in versions.into_iter().rev() {
            let definition = self.open_definition(state, Some(version)).await;
            if let Some(sources) = definition.and_then(|definition| comparison::variable_sources(definition.expose())) {
                return Some(sources);
            }
        }
        None
    }

    /// The CLI of release 0.3.0 drops the record of the files that updates deployed to relative mounts. The host would
    /// take that for a rollback, and restore the files from before the first update.
    pub(super) async fn check_no_deployed_files(
        &self,
        state: &ClusterState,
        record: &WorkloadRecord,
    ) -> Result<(), Failure> {
        let stored = self.stored_definition(state, record).await;
        if stored.is_some_and(|stored| !comparison::deployed_files(stored.expose()).is_empty()) {
            let message = "this command is too old, and would revert the files that were deployed to relative mounts";
            return Err(Failure::refused("COMMAND_TOO_OLD", message).hint("Use the same release as the node"));
        }
        Ok(())
    }

    pub(super) async fn stored_definition(&self, state: &ClusterState, record: &WorkloadRecord) -> Option<SecretValue> {
        self.open_definition(state, record.spec.program.definition()).await
    }

    async fn open_definition(&self, state: &ClusterState, version: Option<Version>) -> Option<SecretValue> {
        let sealed = version.and_then(|at| state.workloads.definitions.get(&at));
        secret_keys::fetch_missing(self.control()).await;
        sealed.and_then(|sealed| self.context().open(sealed))
    }
}
