//! Warns that a rollback does not undo the files that release 0.4.0 or 0.5.0 wrote into `data` mounts. Those releases
//! recorded the files in a label of each service, and restored them on a rollback.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::{
    printable::{printable, some},
    state::ClusterState,
    workload::record::WorkloadRecord,
};

use super::{ApiState, comparison};

impl ApiState {
    /// Returns the warning for a rollback to `revision`, if its files differ from those of the current revision.
    pub(super) async fn refilled_files_warning(
        &self,
        state: &ClusterState,
        record: &WorkloadRecord,
        revision: u32,
    ) -> Option<String> {
        let history = record.history();
        let target = &history.revision(revision)?.template.program;
        let current = comparison::deployed_files(self.stored_definition(state, record).await?.expose());
        let definition = self.context().open(state.workloads.definitions.get(&target.definition()?)?)?;
        let sources = differing_sources(&current, &comparison::deployed_files(definition.expose()));
        let mounts = target.containers.as_ref()?.mounts.iter().filter(|mount| sources.contains(&mount.source));
        let names: BTreeSet<&str> = mounts.map(|mount| mount.name.as_str()).collect();
        if names.is_empty() {
            return None;
        }
        let warning = format!(
            "the files in {} stay as they are, because they are data. They may differ from the files that revision \
             {revision} ran with, because an earlier release overwrote them during an update",
            some(names)
        );
        Some(printable(&warning).into_owned())
    }
}

fn differing_sources(one: &BTreeMap<String, String>, other: &BTreeMap<String, String>) -> BTreeSet<String> {
    one.keys().chain(other.keys()).filter(|source| one.get(*source) != other.get(*source)).cloned().collect()
}
