//! Sets a secret or a container definition on a control node.
//!
//! The value is encrypted, and its key is stored on the control nodes before the ciphertext is proposed.

use std::{collections::BTreeSet, sync::Arc};

use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{
    capabilities::CapabilityAction,
    capability::ClusterInfo as _,
    command::{Action, Command, Outcome},
    control::{
        releases,
        wire::control::{ControlRequest, ControlResponse},
    },
    id::{Name, NodeId, Version},
    limits::CALL_TIMEOUT,
    refusal::{Refusal, code},
    workload::{
        WorkloadAction,
        secret::{
            self, Sealed, SecretAction,
            limits::{KEY_STORE_STRAGGLERS, KEY_STORE_TIMEOUT},
        },
    },
};
use postroad_core::{collect::Collect, level::Level};
use postroad_raft::Consensus;
use postroad_trust::{SecretKey, SecretValue};
use tokio::task::JoinSet;

use super::{ControlContext, backup::Backup, client, secret_keys};
use crate::{
    agreement::{ControlPlane, ControlPlaneFuture},
    ports::sleep,
};

/// The result of setting a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SecretSet {
    /// The log entry that set the value.
    pub version: Version,
    /// Whether the value differs from the secret's previous value.
    pub is_new: bool,
    /// The resulting state version, which identifies the rollouts that this change started.
    pub entry: Version,
}

/// Sets a secret's value. Setting the current value again creates no new version, and only updates the workloads that
/// are not running with it yet.
///
/// # Errors
///
/// Returns `SECRET_INVALID`, `SECRET_KEY_NOT_STORED`, or the error with which the cluster rejected the change.
pub async fn set(context: &ControlContext, name: &Name, value: &SecretValue) -> Result<SecretSet, Refusal> {
    secret::check_size(name, value.expose().len())?;
    let state = context.group().ok_or_else(client::not_control)?.state();
    require_level_2(context).await?;
    let same = match state.workloads.secrets.newest(name) {
        Ok((version, newest)) => holds(context, &newest.sealed, value).await.then_some(version),
        Err(_) => None,
    };
    let action = if let Some(version) = same {
        SecretAction::Reapply { name: name.clone(), version }
    } else {
        SecretAction::Set { name: name.clone(), sealed: seal(context, value).await?, is_text: value.is_text() }
    };
    let entry = context.propose(WorkloadAction::Secret(action).into()).await?;
    Ok(SecretSet { version: same.unwrap_or(entry), is_new: same.is_none(), entry })
}

/// Checks that the cluster is at format level 2 or above, so that every member supports that level's requests.
///
/// # Errors
///
/// Returns `LEVEL_TOO_LOW` with the nodes that are behind.
pub async fn require_level_2(context: &ControlContext) -> Result<(), Refusal> {
    let state = context.group().ok_or_else(client::not_control)?.state();
    let Err(refusal) = state.check_level(Level(2)) else { return Ok(()) };
    Err(releases::name_behind(&state, &context.client.announcements(context).await, &refusal.message))
}

/// Whether a ciphertext contains this value. The plaintexts are compared directly, so no hash of a secret has to be
/// stored.
pub async fn holds(context: &ControlContext, sealed: &Sealed, value: &SecretValue) -> bool {
    secret_keys::fetch_missing(context).await;
    context.node.open(sealed).as_ref() == Some(value)
}

/// Encrypts a value with a new key. The control nodes have stored the key by the time this returns.
///
/// # Errors
///
/// Returns `LEVEL_TOO_LOW` or `SECRET_KEY_NOT_STORED`.
pub async fn seal(context: &ControlContext, value: &SecretValue) -> Result<Sealed, Refusal> {
    let node = &context.node;
    let group = context.group().ok_or_else(client::not_control)?;
    require_level_2(context).await?;
    let key = SecretKey::generate(&*node.entropy);
    store_on_majority(context, group, &key).await?;
    Ok(key.seal(&node.cluster, value, &*node.entropy))
}

impl ControlPlane for ControlContext {
    fn propose(&self, action: CapabilityAction) -> ControlPlaneFuture<'_, Result<Version, Refusal>> {
        let at = self.node.wall();
        let proposer = self.node.me;
        let action = Action::Capability(action);
        Box::pin(async move {
            match client::propose(self, Command { at, proposer, expected: None, action }).await? {
                Outcome::Done { version } => Ok(version),
                Outcome::Refused(refusal) => Err(refusal),
                _ => Err(Refusal::new(code::OUTCOME_UNKNOWN, "the command returned an unexpected result", "Try again")),
            }
        })
    }

    fn seal<'a>(&'a self, value: &'a SecretValue) -> ControlPlaneFuture<'a, Result<Sealed, Refusal>> {
        Box::pin(seal(self, value))
    }

    fn fetch_keys(&self) -> ControlPlaneFuture<'_, bool> {
        Box::pin(secret_keys::fetch_missing(self))
    }

    fn take_backup(&self) -> ControlPlaneFuture<'_, Result<(BackupDocument, Vec<Name>), Refusal>> {
        Box::pin(async {
            let (backup, without_key) = Backup::take(self).await?;
            Ok((backup.to_document(&self.node), without_key))
        })
    }

    fn last_output(&self, node: NodeId, workload: Name) -> ControlPlaneFuture<'_, Vec<String>> {
        match self.api() {
            Some(api) => api.last_output(node, workload),
            None => Box::pin(async { Vec::new() }),
        }
    }
}

/// Stores the key on every control node that responds, and requires at least a quorum of voters. The key is then as
/// durable as the log entry that will refer to it.
async fn store_on_majority(context: &ControlContext, group: &Consensus, key: &SecretKey) -> Result<(), Refusal> {
    secret_keys::store(context, key.id(), key.expose()).await?;
    let mut pending_calls = JoinSet::new();
    for other in group.state().controls().into_keys().filter(|other| *other != context.node.me) {
        let client = Arc::clone(&context.client);
        let request = ControlRequest::SecretKeyStore { id: key.id(), key: key.expose() };
        pending_calls.spawn(async move {
            matches!(client.ask(other, &request, CALL_TIMEOUT).await, Ok(ControlResponse::Done)).then_some(other)
        });
    }
    let mut unconfirmed: BTreeSet<NodeId> = group.status().voters.into_keys().collect_set();
    let voters = unconfirmed.len();
    unconfirmed.remove(&context.node.me);
    let mut limit = sleep(&*context.node.clock, KEY_STORE_TIMEOUT);
    loop {
        if 2 * unconfirmed.len() < voters {
            limit = sleep(&*context.node.clock, KEY_STORE_STRAGGLERS);
        }
        let response = tokio::select! {
            biased;
            response = pending_calls.join_next() => response,
            () = &mut limit => None,
        };
        let Some(response) = response else { break };
        if let Ok(Some(other)) = response {
            unconfirmed.remove(&other);
        }
    }
    if 2 * unconfirmed.len() < voters {
        return Ok(());
    }
    let found = format!(
        "nothing was changed: only {} of {voters} voting control nodes stored the value's encryption key",
        voters - unconfirmed.len()
    );
    Err(Refusal::new(
        code::SECRET_KEY_NOT_STORED,
        found,
        "Check which control nodes are down or cannot write to disk: postroad status",
    ))
}
