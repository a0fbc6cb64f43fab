//! Sends requests to other control nodes, such as Raft messages and commands for the leader.
//!
//! There is one connection to each control node, which is dialed on first use.

use std::{
    borrow::Borrow,
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use postroad_cluster::{
    command::{Action, Command, Outcome},
    control::{
        releases::{self, Announced, Announcements, Release},
        wire::control::{ControlRequest, ControlResponse},
    },
    id::{NodeId, Role},
    limits::{ADMIT_PAUSE, AWAIT_LEADER_TIMEOUT, CALL_TIMEOUT, DIAL_TIMEOUT, JOIN_ANSWER_TIMEOUT},
    refusal::{Refusal, code},
};
use postroad_core::{collect::StableSort, level::Level};
use postroad_raft::{ProposeError, RaftTransport, Reply};
use postroad_runtime::locks::lock;
use postroad_transport::{
    connection::{CallError, CallFailure, CloseCode, CloseReason, ClosedBy, Connection},
    endpoint::{ExpectedPeer, transport},
    tls::Protocol,
};
use tokio::task::JoinSet;

use super::new_addresses::MovedControls;
use crate::{
    control::{ControlContext, log_trace},
    dial::{self, DialError},
    ports::sleep,
};

/// Why a request to a control node got no response.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// This node has not started yet, or has stopped.
    #[error("the node is not running")]
    NotUp,
    /// This node does not know the control node's address.
    #[error("{0} has no address")]
    NoAddress(NodeId),
    /// The connection was not established.
    #[error("{0}")]
    Dial(DialError),
    /// Dialing the control node timed out.
    #[error("{0} did not respond")]
    Silent(NodeId),
    /// The request was sent but got no response. The control node may have acted on it.
    #[error("{0}")]
    Call(CallError),
    /// The control node's release does not support the request.
    #[error("{0} runs an older release that does not support this request")]
    Older(NodeId),
}

impl ControlError {
    /// Converts this error to a `Refusal` if the control node closed the connection because this node was removed. The
    /// close often arrives before the response that would have said so.
    #[must_use]
    pub fn removal(&self) -> Option<Refusal> {
        let closed = match self {
            Self::Dial(error) => error.closed()?,
            Self::Call(CallError { failure: CallFailure::Closed(closed), .. }) => closed,
            _ => return None,
        };
        if !is_removal(closed) {
            return None;
        }
        let hint = "Stop this node, then run: postroad leave --forget";
        Some(Refusal::new(code::CERTIFICATE_REVOKED, "this node was removed from the cluster", hint))
    }
}

/// Whether a control node has closed a connection because this node was removed from the cluster.
pub(super) fn is_removal(closed: &CloseReason) -> bool {
    closed.by == ClosedBy::Peer && closed.code == CloseCode::CertificateRevoked.as_str()
}

/// The open connections to other control nodes.
#[derive(Default)]
pub struct ControlClient {
    context: OnceLock<Weak<ControlContext>>,
    open: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Option<Connection>>>>>,
    pub(super) moved: MovedControls,
}

impl ControlClient {
    /// Sets the context after construction, because the context holds the consensus, which is built with the client.
    pub(crate) fn set_node(&self, context: &Arc<ControlContext>) {
        let _ = self.context.set(Arc::downgrade(context));
    }

    /// Forgets every connection.
    pub(crate) fn clear(&self) {
        lock(&self.open).clear();
    }

    fn live_context(&self) -> Result<Arc<ControlContext>, ControlError> {
        self.context.get().and_then(Weak::upgrade).ok_or(ControlError::NotUp)
    }

    /// Returns the open connection to a control node, dialing a new one if needed.
    pub(super) async fn connection(&self, to: NodeId) -> Result<Connection, ControlError> {
        let slot = Arc::clone(lock(&self.open).entry(to).or_default());
        // Only one caller dials a node at a time. The others wait here, and then use its connection.
        let mut slot = slot.lock().await;
        self.connect(to, &mut slot).await
    }

    /// Connects to a control node, but waits only `within` for other callers that are dialing it. Each dial to a dead
    /// node takes [`DIAL_TIMEOUT`], so periodic requests would otherwise queue up without limit.
    pub(super) async fn connect_unless_stalled(&self, to: NodeId, within: Duration) -> Result<(), ControlError> {
        let context = self.live_context()?;
        let slot = Arc::clone(lock(&self.open).entry(to).or_default());
        let mut slot = tokio::select! {
            biased;
            slot = slot.lock() => slot,
            () = sleep(&*context.node.clock, within) => return Err(ControlError::Silent(to)),
        };
        self.connect(to, &mut slot).await.map(drop)
    }

    async fn connect(&self, to: NodeId, slot: &mut Option<Connection>) -> Result<Connection, ControlError> {
        let context = self.live_context()?;
        if let Some(connection) = slot.as_ref()
            && connection.close_reason().is_none()
        {
            return Ok(connection.clone());
        }
        let address = address(&context, to).ok_or(ControlError::NoAddress(to))?;
        let expect = ExpectedPeer { node: Some(to), role: Role::Control };
        let dialling = dial::dial(&context.node, &address, Protocol::Control, expect, transport::control());
        let connection = tokio::select! {
            biased;
            connection = dialling => connection.map_err(ControlError::Dial)?,
            () = sleep(&*context.node.clock, DIAL_TIMEOUT) => return Err(ControlError::Silent(to)),
        };
        *slot = Some(connection.clone());
        Ok(connection)
    }

    /// Sends a request to a control node.
    ///
    /// # Errors
    /// See [`ControlError`].
    pub async fn ask(
        &self,
        to: NodeId,
        request: &ControlRequest,
        within: Duration,
    ) -> Result<ControlResponse, ControlError> {
        self.call_with(to, |_| Some(request), within).await
    }

    /// Like [`Self::ask`], for a request that depends on the format level. `choose` gets the highest level that both
    /// ends support, and returns `None` if that level has no such request.
    pub(super) async fn call_with<R: Borrow<ControlRequest>>(
        &self,
        to: NodeId,
        choose: impl FnOnce(Level) -> Option<R>,
        within: Duration,
    ) -> Result<ControlResponse, ControlError> {
        let connection = self.connection(to).await?;
        let level = self.live_context()?.level();
        let request = choose(connection.level()).ok_or(ControlError::Older(to))?;
        connection.call_at::<ControlRequest, _>(level, request.borrow(), within).await.map_err(ControlError::Call)
    }

    /// Returns each node's release, merged from this control node and all others that respond in time.
    pub async fn announcements(self: &Arc<Self>, context: &ControlContext) -> Announcements {
        let controls = context.group().map_or_default(|group| group.state().controls());
        let mut pending_calls = JoinSet::new();
        for other in controls.into_keys().filter(|other| *other != context.node.me) {
            let client = Arc::clone(self);
            let request = |level: Level| if level > Level::FIRST { Some(ControlRequest::Releases) } else { None };
            pending_calls.spawn(async move { client.call_with(other, request, RELEASES_TIMEOUT).await });
        }
        let mut announced = context.announced();
        let mut limit = sleep(&*context.node.clock, RELEASES_TIMEOUT);
        loop {
            let response = tokio::select! {
                biased;
                response = pending_calls.join_next() => response,
                () = &mut limit => None,
            };
            match response {
                Some(Ok(Ok(ControlResponse::Releases(other)))) => releases::merge(&mut announced, &other),
                Some(Ok(Err(ControlError::Older(node)))) => {
                    announced.insert(node, Announced::now(Release::unannounced()));
                }
                Some(_) => {}
                // All have responded, or the timeout has expired.
                None => return announced,
            }
        }
    }
}

/// Looks up a control node's address in the cluster's state, falling back to this node's stored identity. An
/// operator may have replaced that address.
fn address(context: &ControlContext, to: NodeId) -> Option<String> {
    let agreed = context.consensus.as_ref().and_then(|consensus| consensus.state().controls().remove(&to));
    let recorded = agreed.or_else(|| context.node.stored_identity().controls.remove(&to))?;
    Some(context.client.moved.resolve(to, recorded))
}

/// Carries Raft's messages through the client. It is a separate handle because the consensus owns its transport.
pub(crate) struct ControlTransport(pub(crate) Arc<ControlClient>);

impl RaftTransport for ControlTransport {
    fn call(&self, to: NodeId, message: Vec<u8>, deadline: Duration) -> Reply {
        let client = Arc::clone(&self.0);
        Box::pin(async move {
            let response = client.ask(to, &ControlRequest::Raft { message }, deadline).await;
            match response.map_err(|error| error.to_string())? {
                ControlResponse::Raft { message } => Ok(message),
                ControlResponse::Refused(refusal) => Err(refusal.to_string()),
                _ => Err(format!("{to} sent an unexpected response to a Raft message")),
            }
        })
    }
}

/// Sends a command to the current leader and returns the outcome.
///
/// If there is no leader, this waits for an election. Once the group has had no leader for [`AWAIT_LEADER_TIMEOUT`], it
/// fails immediately. A command that may have taken effect is never resent.
///
/// # Errors
///
/// The error says why the leader was not reached, and whether the command may still take effect.
pub(crate) async fn propose(context: &ControlContext, command: Command) -> Result<Outcome, Refusal> {
    let result = send_to_leader(context, command).await;
    // If the cluster's format level is too low, the error should list the nodes whose releases hold it back.
    if let Ok(Outcome::Refused(refusal)) | Err(refusal) = &result
        && refusal.code == code::LEVEL_TOO_LOW
        && let Some(group) = context.group()
    {
        let announced = context.client.announcements(context).await;
        return Err(releases::name_behind(&group.state(), &announced, &refusal.message));
    }
    result
}

/// Proposes the command locally, and forwards it if another node is the leader. Retries until it reaches a leader or
/// times out.
async fn send_to_leader(context: &ControlContext, command: Command) -> Result<Outcome, Refusal> {
    let consensus = context.consensus.as_ref().ok_or_else(not_control)?;
    let deadline = context.node.now().saturating_add(AWAIT_LEADER_TIMEOUT);
    loop {
        let leaderless = consensus.leaderless_for();
        if leaderless >= AWAIT_LEADER_TIMEOUT {
            let found = format!(
                "the cluster has had no leader with a quorum for {} s; workloads with a lease stop if their voters \
                 have lost quorum too",
                leaderless.as_secs()
            );
            return Err(no_leader(&found, START_CONTROLS));
        }
        let refusal = match log_trace::propose(context, consensus, command.clone()).await {
            Ok((_, outcome)) => return Ok(outcome),
            Err(ProposeError::NotLeader { leader: Some(leader) }) => match forward(context, leader, &command).await {
                Forwarded::Responded(outcome) => return Ok(outcome),
                Forwarded::Failed(refusal) => return Err(refusal),
                Forwarded::NotDelivered(refusal) => refusal,
            },
            Err(error @ ProposeError::NotLeader { leader: None }) => no_leader(&error.to_string(), START_CONTROLS),
            Err(ProposeError::Level(refusal)) => return Err(refusal),
            Err(error) => {
                return Err(Refusal::new(
                    error.code(),
                    error.to_string(),
                    "Check the cluster, then try again: postroad status",
                ));
            }
        };
        if context.node.now() >= deadline {
            return Err(refusal);
        }
        sleep(&*context.node.clock, ADMIT_PAUSE).await;
    }
}

/// The result of forwarding a command to the leader.
enum Forwarded {
    Responded(Outcome),
    /// The command was rejected, or may have taken effect. It must not be resent.
    Failed(Refusal),
    /// No leader received the command, so it is safe to resend.
    NotDelivered(Refusal),
}

async fn forward(context: &ControlContext, leader: NodeId, command: &Command) -> Forwarded {
    let connection = match context.client.connection(leader).await {
        Ok(connection) => connection,
        Err(error) => return Forwarded::NotDelivered(no_leader(&error.to_string(), START_CONTROLS)),
    };
    let request = ControlRequest::Propose { command: Box::new(command.clone()) };
    match connection.call_at(context.level(), &request, JOIN_ANSWER_TIMEOUT).await {
        Ok(ControlResponse::Outcome(outcome)) => Forwarded::Responded(outcome),
        Ok(ControlResponse::Refused(refusal)) => Forwarded::Failed(refusal),
        Ok(_) => {
            let found = format!("{leader} is no longer the leader");
            Forwarded::NotDelivered(no_leader(&found, "Try again in a few seconds"))
        }
        // A busy connection has not sent the request. That happens when many hosts join concurrently.
        Err(error) if error.failure == CallFailure::Busy => {
            Forwarded::NotDelivered(no_leader(&error.to_string(), "Try again"))
        }
        Err(error) => Forwarded::Failed(outcome_unknown(leader, &error)),
    }
}

/// Proposes an action that concerns this node itself.
///
/// A member of the Raft group sends it to the leader. Any other node sends it to a connected control node, which
/// forwards it. This waits up to [`AWAIT_LEADER_TIMEOUT`] for a control node to accept it.
///
/// # Errors
///
/// Fails if the cluster rejects the action, if no control node accepts it, or with `CERTIFICATE_REVOKED` if this node
/// was removed.
pub async fn propose_own(context: &ControlContext, action: Action) -> Result<(), Refusal> {
    let command = Command { at: context.node.wall(), proposer: context.node.me, expected: None, action };
    // A control node that knows of no leader takes the same path as an ordinary node. It may be able to reach the
    // others even though they cannot reach it.
    if context.group().is_some_and(|group| group.leader().is_some()) {
        return match propose(context, command).await? {
            Outcome::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        };
    }
    let request = ControlRequest::Propose { command: Box::new(command) };
    let deadline = context.node.now().saturating_add(AWAIT_LEADER_TIMEOUT);
    let mut last_failure = "this node is not connected to any control node".to_owned();
    loop {
        // This node's own control service comes last, because it would only wait for a leader.
        let mut connections: Vec<(NodeId, Connection)> = context.connections().into_iter().collect();
        connections.stable_sort_by_key(|(control, _)| *control == context.node.me);
        for (control, connection) in connections {
            let response = connection.call_at(context.level(), &request, JOIN_ANSWER_TIMEOUT).await;
            match response.map_err(ControlError::Call) {
                Ok(ControlResponse::Outcome(Outcome::Refused(refusal))) => return Err(refusal),
                Ok(ControlResponse::Outcome(_)) => return Ok(()),
                // Any other control node would reject it too. That includes a revoked certificate.
                Ok(ControlResponse::Refused(refusal))
                    if !refusal.code.kind().may_help_elsewhere() || refusal.code == code::CERTIFICATE_REVOKED =>
                {
                    return Err(refusal);
                }
                Ok(ControlResponse::Refused(refusal)) => last_failure = refusal.to_string(),
                Ok(_) => last_failure = format!("{control} could not reach the leader"),
                Err(error) => match error.removal() {
                    Some(refusal) => return Err(refusal),
                    None => last_failure = format!("{control}: {error}"),
                },
            }
        }
        if context.node.now() >= deadline {
            let message = format!("no control node accepted the command: {last_failure}");
            return Err(Refusal::new(code::CONTROL_UNREACHABLE, message, "Try again when a control node is reachable"));
        }
        sleep(&*context.node.clock, ADMIT_PAUSE).await;
    }
}

/// The hint shown when there has been no leader for longer than an election should take.
const START_CONTROLS: &str = "Start the control nodes that are down. To see which are down, and how to recover if they \
    are permanently lost: postroad status";

fn outcome_unknown(leader: NodeId, found: &CallError) -> Refusal {
    let message = format!("the command may still take effect, but the leader {leader} did not respond ({found})");
    Refusal::new(code::OUTCOME_UNKNOWN, message, "Check whether it took effect before you try again: postroad status")
}

fn no_leader(found: &str, hint: &str) -> Refusal {
    Refusal::new(code::NO_LEADER, format!("cannot reach the leader: {found}"), hint)
}

/// The error for an operation that only a control node can perform.
#[must_use]
pub fn not_control() -> Refusal {
    Refusal::new(
        code::NOT_CONTROL,
        "only control nodes can change the cluster, and this node is not a control node",
        "Run the command on a control node. To list them: postroad status --verbose",
    )
}

/// How long to wait for the other control nodes' release announcements. It is short because a command is waiting.
const RELEASES_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request to the leader may take.
pub(crate) const LEADER_TIMEOUT: Duration = CALL_TIMEOUT;

#[cfg(test)]
mod tests {
    use postroad_cluster::refusal::Code;

    use super::*;

    #[test]
    fn removal_is_detected_only_from_the_peers_close_code() {
        for (by, code, reason, is_removed) in [
            (ClosedBy::Peer, "CERTIFICATE_REVOKED", "any words", true),
            (ClosedBy::Peer, "STOPPING", "it quotes an error (CERTIFICATE_REVOKED)", false),
            // This node has closed the connection because the control node was removed.
            (ClosedBy::Local, "CERTIFICATE_REVOKED", "n2 was removed", false),
            // Anyone on the network path can forge a close during the handshake.
            (ClosedBy::Network, "CERTIFICATE_REVOKED", "n1 was removed", false),
        ] {
            let failure = CallFailure::Closed(CloseReason { by, code: code.to_owned(), reason: reason.to_owned() });
            let error = ControlError::Call(CallError { peer: "n2".to_owned(), request: "request", failure });
            let found = error.removal().map(|refusal| refusal.code);
            assert_eq!(found, is_removed.then_some(Code::CERTIFICATE_REVOKED), "{error}");
        }
    }
}
