//! The handler that restores a workload's data or releases held copies. It validates a request against the hosts'
//! reports, because the state machine has no access to them.

use std::collections::BTreeSet;

use postroad_api::{
    endpoint,
    status::workload::WorkloadStatus,
    types::backups::{MomentSource, WorkloadRestoreOrder},
};
use postroad_cluster::{
    capability::ClusterInfo as _,
    id::{Name, NodeId},
    printable::{cleaned, some},
    refusal::{Refusal, code},
    state::ClusterState,
    workload::{
        WorkloadAction,
        backup::{BackupAction, is_same_snapshot},
        restore::{RestoreAction, RestoreOrder, RestoreSource},
    },
};
use postroad_core::{level::Level, time::WallTime};
use postroad_host::output::errors::Failure;

use super::{find, node_name_or_id};
use crate::api::{ApiResult, ApiState, node_of, request::ApiRequest};

impl ApiState {
    pub(super) async fn workload_restore(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::WORKLOAD_RESTORE)?;
        let (state, _) = self.state().await?;
        let (name, record) = find(&state, &call.parameter)?;
        state.check_level(Level(4))?;
        let action = match wanted {
            WorkloadRestoreOrder::Cancel => RestoreAction::Cancel,
            WorkloadRestoreOrder::ChooseHost { node } => RestoreAction::ChooseHost(node_of(&state, &node)?.0),
            WorkloadRestoreOrder::Release { copies } => {
                let status = self.reported_status(name).await?;
                let mut released = BTreeSet::new();
                let held = record.backups.held.as_ref().map(|held| &held.backup.snapshot);
                let mut backup = None;
                for id in copies {
                    if held.is_some_and(|held| is_same_snapshot(held, &id)) {
                        backup = Some(BackupAction::Release { workload: name.clone(), snapshot: id });
                    } else {
                        released.insert(find_copy(&state, &status, &id)?);
                    }
                }
                if let Some(release) = backup {
                    let response = self.change_workload(call, WorkloadAction::Backup(release), name).await?;
                    if released.is_empty() {
                        return Ok(response);
                    }
                }
                RestoreAction::Release(released)
            }
            WorkloadRestoreOrder::BeginOnStandby { node, source } => {
                state.check_level(Level(5))?;
                let (node, _) = node_of(&state, &node)?;
                let status = self.reported_status(name).await?;
                if status.restore.is_none() && status.standby_for_restore() != Some(&node_name_or_id(&state, node)) {
                    let message = format!(
                        "{name} can be restored on a standby only while the standby is reachable and the owner is not"
                    );
                    let hint = format!("Run the command again: postroad workload restore {name}");
                    return Err(Refusal::new(code::DATA_OWNER_ANSWERS, message, hint).into());
                }
                RestoreAction::BeginOnStandby(node, to_order(&state, &status, source, None)?)
            }
            WorkloadRestoreOrder::UseRevision { revision } => {
                state.check_level(Level(5))?;
                if self.reported_status(name).await?.serving().next().is_some() {
                    let message = format!("{name} is running, so changing its revision requires a rollout");
                    let hint = format!("Roll it back: postroad workload rollback {name}");
                    return Err(Refusal::new(code::AVAILABILITY_NOT_STOPPED, message, hint).into());
                }
                RestoreAction::UseRevision(revision)
            }
            // This can write anywhere on a host, so it has the same restriction as running a command in a replica.
            WorkloadRestoreOrder::Begin { directory: Some(_), .. } if call.forwarded => {
                let message = "a restore into a directory cannot be requested from another node";
                return Err(Refusal::new(code::NOT_ALLOWED, message, "Run the command on a control node").into());
            }
            WorkloadRestoreOrder::Begin { source, directory } => {
                let status = self.reported_status(name).await?;
                // If there is no host, the state machine rejects the restore and explains what the data is waiting for.
                if let Some(host) = record.backup_host() {
                    status.check_host_for_restore(&node_name_or_id(&state, host))?;
                }
                RestoreAction::Begin(to_order(&state, &status, source, directory)?)
            }
        };
        self.change_workload(call, WorkloadAction::Restore { name: name.clone(), action }, name).await
    }

    /// Returns the workload's status once the leader has its reports. A new leader has none yet, and would consider
    /// every host unreachable.
    async fn reported_status(&self, name: &Name) -> Result<WorkloadStatus, Failure> {
        let has_leader = self.settled_facts().await.is_some();
        match self.workload_status(name).await {
            Some(status) if has_leader => Ok(status),
            _ => {
                let message = "cannot check the hosts and their data, because the leader did not respond";
                Err(Refusal::new(
                    code::NO_LEADER,
                    message,
                    "Try again in a few seconds, or check the control nodes: postroad control list",
                )
                .into())
            }
        }
    }
}

/// Converts a requested source into a restore order. A backup is not checked here, because only the host can tell
/// whether it exists. The host checks that before the workload stops.
fn to_order(
    state: &ClusterState,
    status: &WorkloadStatus,
    source: MomentSource,
    directory: Option<String>,
) -> Result<RestoreOrder, Failure> {
    match source {
        MomentSource::Backup { snapshot, taken } => {
            Ok(RestoreOrder { taken, source: RestoreSource::Backup { snapshot }, directory })
        }
        MomentSource::Copy { id } => {
            let (node, taken) = find_copy(state, status, &id)?;
            Ok(RestoreOrder { taken, source: RestoreSource::Copy { node }, directory })
        }
    }
}

/// Resolves a copy's id to the host and timestamp that identify it in the log.
fn find_copy(state: &ClusterState, status: &WorkloadStatus, id: &str) -> Result<(NodeId, WallTime), Failure> {
    if let Some(copy) = status.kept_copies.iter().find(|copy| copy.id == id)
        && let Some(node) = &copy.node
    {
        return Ok((node_of(state, node)?.0, copy.taken));
    }
    let name = &status.name;
    let why = if status.silent_hosts.is_empty() {
        "a newer copy may have replaced it".to_owned()
    } else {
        format!("no response from {}", some(&status.silent_hosts))
    };
    let message = format!("no host reports a copy {} of {name}; {why}", cleaned(id, 64));
    let hint = format!("List the restore points: postroad workload restore {name}");
    Err(Refusal::new(code::DATA_NO_COPY, message, hint).into())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn status(more: &Value) -> WorkloadStatus {
        let mut status = json!({
            "name": "shop", "state": "running", "copies": [], "wanted": 1, "failover": "calm", "voters": [],
            "candidates": [],
        });
        status.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn rejects_unreported_copy_with_likely_cause() {
        for (more, expected) in
            [(json!({}), "a newer copy may have replaced it"), (json!({ "silent_hosts": ["b"] }), "no response from b")]
        {
            let failure = find_copy(&ClusterState::default(), &status(&more), "c2-a").unwrap_err();
            assert!(failure.code == "DATA_NO_COPY" && failure.message.ends_with(expected), "{failure}");
        }
    }
}
