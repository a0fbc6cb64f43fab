//! Rejects a change that would open a port that nobody declared public, or separate a `SQLite` database from its journal.
//!
//! The CLI checks both before it creates anything. These checks cover the CLI of release 0.5.0 and other clients of the
//! API.

use postroad_api::types::{Task, ports::PortRange, storage::StorageTask};
use postroad_client::plan::{images::refusal, journals, ports};
use postroad_cluster::{
    id::Name,
    state::ClusterState,
    workload::{
        archivist::view::StrayLink,
        container::{mount::HostUse, port_access::PortAccess},
        record::WorkloadSpec,
    },
};
use postroad_core::level::Level;
use postroad_host::output::errors::Failure;
use postroad_trust::SecretValue;

use super::{comparison, to_api_spec};
use crate::api::ApiState;

/// Below this format level, answers about ports are not stored, and hosts may be unable to report journals.
const CHECKED_SINCE: Level = Level(6);

impl ApiState {
    pub(super) async fn check_journals(
        &self,
        state: &ClusterState,
        name: &Name,
        spec: &WorkloadSpec,
    ) -> Result<(), Failure> {
        if state.level < CHECKED_SINCE {
            return Ok(());
        }
        let record = state.workloads.workloads.get(name);
        let recorded_owner = record.and_then(|record| match &record.ownership {
            Some(ownership) => Some(ownership.owner),
            None => record.placements.keys().chain(&record.spec.on).find(|node| spec.on.contains(node)).copied(),
        });
        let Some(owner) = recorded_owner.or(spec.on.first().copied()) else { return Ok(()) };
        let before = record.map(|record| to_api_spec(state, &record.spec));
        let after = to_api_spec(state, spec);
        for exposure in journals::exposures(&after, before.as_ref()) {
            let task = Task::Storage(StorageTask::Journals { paths: exposure.paths.clone() });
            let found: Vec<StrayLink> =
                self.run_short_job(owner, task).await.map_err(|failure| journals::unchecked(name, failure))?;
            exposure.check(name, &after, &found)?;
        }
        Ok(())
    }

    /// Checks a new definition that does not come from an adoption.
    pub(super) async fn check_ports(
        &self,
        state: &ClusterState,
        name: &Name,
        spec: &WorkloadSpec,
        definition: &[u8],
    ) -> Result<(), Failure> {
        let Some(containers) = &spec.program.containers else { return Ok(()) };
        if state.level < CHECKED_SINCE || !publishes_ports(spec) {
            return Ok(());
        }
        let mut stored = None;
        if let Some(record) = state.workloads.workloads.get(name)
            && (record.adoption.is_some() || publishes_ports(&record.spec))
        {
            stored = self.stored_definition(state, record).await;
        }
        let mut opened = comparison::opened_ports(stored.as_ref().map(SecretValue::expose), definition);
        opened.retain(|port| port.access(&containers.port_access) != Some(PortAccess::Public));
        if opened.is_empty() {
            return Ok(());
        }
        let mut question = ports::question(&PortRange::join(opened), false);
        question.hint.push_str(". If postroad does not know that flag, upgrade it on your machine");
        Err(refusal(&[question]))
    }
}

fn publishes_ports(spec: &WorkloadSpec) -> bool {
    spec.program.containers.as_ref().is_some_and(|containers| containers.host_uses.contains(&HostUse::Ports))
}
