//! Looks for single `SQLite` files in the data that a change exposes, both on its owner and on this machine.

use std::path::Path;

use postroad_api::{
    Failure,
    types::{Task, Workload, storage::StorageTask},
};
use postroad_client::{
    Client,
    plan::{data, draft::Draft, jobs, journals},
};
use postroad_cluster::workload::{archivist::view::StrayLink, data::DataRoot};
use postroad_services::workload::expected_journal;

/// Checks a draft whose mounts are resolved, and whose sources have not been created yet.
pub(in crate::cli::workload) fn check(
    client: &Client,
    draft: &mut Draft,
    before: Option<&Workload>,
) -> Result<(), Failure> {
    let owner = before.and_then(data::owner).or(draft.mounts.node.as_ref()).or(draft.spec.on.first()).cloned();
    let Some(owner) = owner else { return Ok(()) };
    for exposure in journals::exposures(&draft.spec, before.map(|before| &before.spec)) {
        let mut found = local_journals(draft, &exposure.paths);
        let task = Task::Storage(StorageTask::Journals { paths: exposure.paths.clone() });
        match jobs::run::<Vec<StrayLink>>(client, &owner, task) {
            Ok(on_owner) => found.extend(on_owner),
            // An earlier release cannot be asked, but its commands must keep working during an upgrade.
            Err(failure) if jobs::is_too_old(&failure) || draft.is_preview => {
                draft.warnings.push(journals::unchecked(&draft.name, failure).message);
            }
            Err(failure) => return Err(journals::unchecked(&draft.name, failure)),
        }
        exposure.check(&draft.name, &draft.spec, &found)?;
    }
    Ok(())
}

/// The journals of the local files that the command is about to upload to these paths.
fn local_journals(draft: &Draft, paths: &[String]) -> Vec<StrayLink> {
    let mut journals = Vec::new();
    for new in &draft.mounts.new {
        let mount = &new.wanted.mount;
        if mount.is_relative() && paths.contains(&mount.source) {
            journals.extend(expected_journal(&DataRoot::of_path(&mount.source), Path::new(&new.local)));
        }
    }
    journals
}
