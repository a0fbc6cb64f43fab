//! Connects a capability's actors to the replicated state: it delivers state changes as events, and submits proposals
//! to the log.

use std::{pin::Pin, sync::Arc};

use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{
    capabilities::CapabilityAction,
    command::{Action, Command, Outcome},
    id::{Name, NodeId, Version},
    refusal::Refusal,
    sealed::Sealed,
    state::ClusterState,
};
use postroad_core::{behavior::Behavior, context, trace::TraceId};
use postroad_raft::{Consensus, ProposeError};
use postroad_runtime::handle::Handle;
use postroad_trust::SecretValue;

use crate::{context::NodeContext, trace::TraceSpan};

pub(crate) type ControlPlaneFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The services that a control node provides to other capabilities, whether or not it is the leader.
pub(crate) trait ControlPlane: Send + Sync {
    /// Commits an action through the leader, and returns the resulting state version.
    fn propose(&self, action: CapabilityAction) -> ControlPlaneFuture<'_, Result<Version, Refusal>>;

    /// Encrypts a value with a new key. The control nodes have stored the key when this returns.
    fn seal<'a>(&'a self, value: &'a SecretValue) -> ControlPlaneFuture<'a, Result<Sealed, Refusal>>;

    /// Fetches the keys that this node is missing, and returns whether it now has all of them.
    fn fetch_keys(&self) -> ControlPlaneFuture<'_, bool>;

    /// Takes a backup of the cluster state. Also returns the secrets whose values are missing from it.
    fn take_backup(&self) -> ControlPlaneFuture<'_, Result<(BackupDocument, Vec<Name>), Refusal>>;

    /// Fetches the last output lines of a node's replica. Returns no lines if the node does not respond or runs an
    /// earlier release.
    fn last_output(&self, node: NodeId, workload: Name) -> ControlPlaneFuture<'_, Vec<String>>;
}

/// Sends two kinds of events to the actor for as long as it runs:
///
/// - The Raft term in which this node is the leader, or `None` if it is not the leader.
/// - The event that `state_changed` builds from the replicated state, whenever that event changes.
pub(crate) async fn follow<B: Behavior>(
    consensus: Consensus,
    me: Handle<B>,
    leadership_changed: impl Fn(Option<u64>) -> B::Event,
    state_changed: impl Fn(&ClusterState) -> B::Event,
) {
    let mut leadership = consensus.leadership();
    let mut applied = consensus.applied();
    let mut known = None;
    loop {
        let leading = leadership.get();
        let term = (leading.leader == Some(consensus.me())).then_some(leading.term);
        let agreed = state_changed(&consensus.state());
        if known.as_ref() != Some(&agreed) {
            let _ = me.send(agreed.clone());
            known = Some(agreed);
        }
        let _ = me.send(leadership_changed(term));
        tokio::select! {
            biased;
            alive = leadership.changed() => if !alive { return },
            alive = applied.changed() => if !alive { return },
        }
    }
}

/// Proposes a command to the local Raft member as part of the current trace, and records a span.
pub(crate) async fn propose_in_trace(
    node: &NodeContext,
    consensus: &Consensus,
    command: Command,
) -> Result<(u64, Outcome), ProposeError> {
    let doing = context::context();
    let at = node.now();
    let kind = command.action.kind();
    let proposed = consensus.propose_in_trace(command, doing.trace).await;
    if let Some(trace) = doing.trace {
        let (outcome, failed) = match &proposed {
            Ok((index, Outcome::Refused(refusal))) => (format!("entry {index}: {}", refusal.code), true),
            Ok((index, _)) => (format!("entry {index}"), false),
            // This is not a failure, because the caller then asks that leader.
            Err(ProposeError::NotLeader { leader: Some(leader) }) => (format!("{leader} leads"), false),
            Err(error) => (error.to_string(), true),
        };
        let by = doing.by.unwrap_or_else(|| "outside".into());
        let kind = format!("propose {kind}");
        let took = node.now().duration_since(at);
        node.trace_spans.note(TraceSpan { trace, place: "group", kind, by, at, took, outcome, failed });
    }
    proposed
}

/// Proposes an action, and sends `done` to the actor once the proposal has succeeded or failed.
pub(crate) fn propose<B: Behavior>(
    node: &Arc<NodeContext>,
    consensus: &Consensus,
    me: &Handle<B>,
    action: impl Into<CapabilityAction>,
    done: B::Event,
) {
    let action = Action::Capability(action.into());
    let command = Command { at: node.wall(), proposer: node.me, expected: None, action };
    let consensus = consensus.clone();
    let back = me.clone();
    let node = Arc::clone(node);
    me.spawn_in_trace(async move {
        // Routine proposals are not traced, so that their spans do not displace those of rare decisions.
        let proposed = if context::trace_id().is_some_and(TraceId::is_sampled) {
            propose_in_trace(&node, &consensus, command).await
        } else {
            consensus.propose(command).await
        };
        if let Err(error) = proposed {
            tracing::debug!(%error, actor = %back.path(), "a proposal failed and will be retried");
        }
        let _ = back.send(done);
    });
}
