//! Handlers for `/api/control`, which manage control plane membership. Only the leader can make these changes, so other
//! nodes forward them.

use std::time::Duration;

use postroad_actors::control::secret_keys;
use postroad_api::endpoint;
use postroad_cluster::{
    command::Action,
    control::wire::control::{ControlRequest, ControlResponse},
    id::{NodeId, Role},
    refusal::{Code, Refusal, code},
    state::{ClusterState, NodeRecord},
};
use postroad_host::{api::exchange, output::errors::Failure};
use postroad_raft::ChangeError;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, Route, data, serve},
    types,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::CONTROL_LIST.pattern, &ApiState::control_list),
    serve(endpoint::CONTROL_REMOVE.pattern, &ApiState::control_remove),
    serve(endpoint::CONTROL_PROMOTE.pattern, &ApiState::control_promote),
    serve(endpoint::CONTROL_STEP_DOWN.pattern, &ApiState::control_step_down),
    serve(endpoint::VOTER_ADD.pattern, &ApiState::voter_add),
    serve(endpoint::VOTER_REMOVE.pattern, &ApiState::voter_remove),
];

/// How long a change is retried during an election, or while a new member is catching up on the log.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the leader retries a forwarded change. The forwarding node retries on its own after that.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// The timeout for a request forwarded to the leader. A change commits within
/// [`RAFT_CHANGE_TIMEOUT`](postroad_cluster::limits::RAFT_CHANGE_TIMEOUT), and a removal takes twice that.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(35);

/// Transient errors that resolve within seconds.
const TRANSIENT_ERRORS: [Code; 4] =
    [code::NO_LEADER, code::CONTROL_NOT_A_MEMBER, code::CONTROL_LEARNER_BEHIND, code::CONTROL_CHANGE_IN_PROGRESS];

/// A membership change.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
    RemoveForced(NodeId),
    StepDown,
}

impl ApiState {
    async fn control_list(&self, _: &ApiRequest) -> ApiResult {
        self.consensus()?;
        let status = self.status().await;
        Ok(data(status.control()))
    }

    /// Promotes this node to a voter. The authority must certify its keys first, so this takes two requests. The first
    /// returns the keys. The command, which is the only code that opens the authority, sends the certificate in the
    /// second.
    async fn control_promote(&self, call: &ApiRequest) -> ApiResult {
        if call.forwarded {
            return Err(Failure::usage("a control node must be promoted on its own host"));
        }
        let wanted = call.read(endpoint::CONTROL_PROMOTE)?;
        self.check_promotes_itself(&wanted.name)?;
        let service = self.service()?;
        let certified = !self.is_certified();
        match wanted.certificate {
            _ if !certified => {}
            Some(issuer) => service.certify(issuer).await?,
            None => {
                return Ok(data(types::Promoted { to_certify: Some(service.keys_to_certify()?), ..self.promoted() }));
            }
        }
        self.wait_for_log().await?;
        let me = self.context().me;
        let voted = !self.consensus()?.status().voters.contains_key(&me);
        if voted {
            self.change(call, Change::Promote(me)).await?;
        }
        // The operator may switch the other control nodes off next.
        let warning = (!secret_keys::fetch_missing(self.control()).await).then(|| {
            "this control node does not have all the secret encryption keys yet; keep the other control nodes running \
             until postroad status on this node shows no problems"
                .to_owned()
        });
        Ok(data(types::Promoted { certified, voted, ..self.promoted() }).warn(warning))
    }

    fn promoted(&self) -> types::Promoted {
        let node = self.context().name.to_string();
        let id = self.context().me;
        types::Promoted { node, id, certified: false, voted: false, to_certify: None }
    }

    /// A node must be promoted on its own host, because the keys that the authority certifies never leave that host.
    fn check_promotes_itself(&self, wanted: &str) -> Result<(), Failure> {
        let me = self.context();
        let group = self.control().group();
        if wanted == me.name.as_str() || (group.is_none() && wanted == me.me.to_string()) {
            return self.service().map(drop);
        }
        if let Some(group) = group {
            let state = group.state();
            let (node, record) = node_of(&state, wanted)?;
            if node == me.me {
                return Ok(());
            }
            if !record.roles.contains(&Role::Control) {
                let name = &record.name;
                return Err(Failure::refused("ROLE_MISSING", format!("{name} is not a control node")).hint(format!(
                    "Make it a control node: postroad node role {name} control --authority FILE. Or invite a new one: \
                     postroad token create --role control"
                )));
            }
        }
        let shown: String = wanted.chars().take(80).collect();
        let message = format!(
            "control node {shown} must be promoted on its own host, not on {}, because its keys never leave that host",
            me.name
        );
        Err(Failure::refused("CONTROL_OTHER_HOST", message)
            .hint(format!("On {shown}: postroad control promote {shown} --authority FILE")))
    }

    /// Waits until this node has received the log. A newly certified node does not know any nodes yet, not even itself.
    async fn wait_for_log(&self) -> Result<(), Failure> {
        let me = self.context().me;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while self.control().group().is_none_or(|group| !group.state().nodes.contains_key(&me)) {
            if Instant::now() >= deadline {
                return Err(Failure::unreachable("this control node has not received the leader's log yet")
                    .hint("Check that its advertised address is reachable over UDP: postroad status"));
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Whether the authority has certified this node's keys and the cluster knows them.
    pub(super) fn is_certified(&self) -> bool {
        let context = self.context();
        let Some(group) = self.control().group() else { return false };
        let Some(keys) = context.stored_identity().issuing() else { return false };
        let state = group.state();
        let agreed =
            state.issuers.get(&context.me).is_some_and(|record| record.snapshot_key == keys.snapshot.public().0);
        agreed && matches!(keys.certified_issuer(&context.cluster), Some(Ok(_)))
    }

    async fn voter_add(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let (node, record) = subject(&state, call, true)?;
        self.change(call, Change::Promote(node)).await?;
        Ok(data(json!({ "node": record.name, "id": node })))
    }

    async fn voter_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let (node, record) = subject(&state, call, false)?;
        check_control(record, "List the control nodes: postroad control list")?;
        self.change(call, Change::Demote(node)).await?;
        Ok(data(json!({ "node": record.name, "id": node })))
    }

    async fn control_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, _) = self.state().await?;
        let (node, record) = subject(&state, call, true)?;
        check_removable_control(record)?;
        if call.filters().get("force") == "yes" {
            self.remove_control_forced(call, node).await?;
        } else {
            self.remove_control(call, node).await?;
        }
        Ok(data(json!({ "node": record.name, "id": node })))
    }

    /// Removes a control node from the Raft group and from the cluster.
    pub(super) async fn remove_control(&self, call: &ApiRequest, node: NodeId) -> Result<(), Failure> {
        self.remove_by(call, node, Change::Remove(node)).await
    }

    /// Like [`Self::remove_control`], even if links or workloads depend on the node.
    pub(super) async fn remove_control_forced(&self, call: &ApiRequest, node: NodeId) -> Result<(), Failure> {
        self.remove_by(call, node, Change::RemoveForced(node)).await
    }

    async fn remove_by(&self, call: &ApiRequest, node: NodeId, change: Change) -> Result<(), Failure> {
        match self.change(call, change).await {
            Err(failure) if node == self.context().me && implies_removed(&failure) => Ok(()),
            changed => changed,
        }
    }

    async fn control_step_down(&self, call: &ApiRequest) -> ApiResult {
        let before = self.consensus()?.leadership().get().leader;
        self.change(call, Change::StepDown).await?;
        let after = self.consensus()?.leadership().get().leader;
        let state = self.consensus()?.state();
        let name = |node: Option<NodeId>| Some(state.nodes.get(&node?)?.name.to_string());
        Ok(endpoint::CONTROL_STEP_DOWN.answer(&types::SteppedDown { before: name(before), leader: name(after) }))
    }

    /// Applies a change locally if this node is the leader, and otherwise forwards it to the current leader.
    pub(super) async fn change(&self, call: &ApiRequest, change: Change) -> Result<(), Failure> {
        let deadline = Instant::now() + if call.forwarded { FORWARDED_TIMEOUT } else { CHANGE_TIMEOUT };
        loop {
            let leader = self.consensus()?.leadership().get().leader;
            let tried = match leader {
                Some(leader) if leader == self.context().me => self.change_here(change).await,
                Some(leader) if !call.forwarded => self.apply_change(leader, change).await,
                _ => Err(not_leader()),
            };
            let Err(failure) = tried else { return Ok(()) };
            let code = Code::from_word(&failure.code);
            let handed_over = call.forwarded && code == code::NO_LEADER;
            if !TRANSIENT_ERRORS.contains(&code) || handed_over || Instant::now() >= deadline {
                return Err(failure);
            }
            if matches!(change, Change::StepDown) && leader.is_some() && self.is_other_leader(leader) {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }

    fn is_other_leader(&self, before: Option<NodeId>) -> bool {
        let now = self.control().consensus.as_ref().and_then(|consensus| consensus.leadership().get().leader);
        now.is_some() && now != before
    }

    async fn change_here(&self, change: Change) -> Result<(), Failure> {
        let consensus = self.consensus()?;
        let changed = match change {
            Change::Promote(node) => consensus.promote(node).await,
            Change::Demote(node) => consensus.demote(node).await,
            Change::StepDown => consensus.step_down().await.map(drop),
            Change::Remove(node) => return self.remove_here(node, Action::NodeRemove { node }).await,
            Change::RemoveForced(node) => return self.remove_here(node, Action::NodeRemoveForced { node }).await,
        };
        changed.map_err(change_failure)
    }

    /// Removes a control node. Runs on the leader, in this order:
    ///
    /// 1. Demote the node, because that is the only step that the Raft group may reject.
    /// 2. Remove it from the cluster, so that the leader does not add it back to the group.
    /// 3. Remove it as a learner.
    async fn remove_here(&self, node: NodeId, action: Action) -> Result<(), Failure> {
        let consensus = self.consensus()?;
        self.rehearse(&consensus.state(), action.clone())?;
        if consensus.status().voters.contains_key(&node) {
            consensus.demote(node).await.map_err(change_failure)?;
        }
        self.propose(action).await?;
        if consensus.status().learners.contains_key(&node) {
            consensus.remove(node).await.map_err(change_failure)?;
        }
        Ok(())
    }

    async fn apply_change(&self, leader: NodeId, change: Change) -> Result<(), Failure> {
        let state = self.consensus()?.state();
        // The leader uses the ID in the query. A 0.1.0 leader only reads the path, and tries it as a name first.
        let about = |prefix: &str, node: NodeId| {
            let (_, record) = node_by_id(&state, node)?;
            Ok::<_, Failure>(format!("{prefix}/{}?id={}", record.name, node.0))
        };
        let (method, path) = match change {
            Change::Promote(node) => ("POST", about("/api/control/voters", node)?),
            Change::Demote(node) => ("DELETE", about("/api/control/voters", node)?),
            Change::Remove(node) => ("DELETE", about("/api/control", node)?),
            Change::RemoveForced(node) => ("DELETE", about("/api/control", node)? + "&force=yes"),
            Change::StepDown => ("POST", "/api/control/step-down".to_owned()),
        };
        let request = ControlRequest::Api { method: method.to_owned(), path, body: Vec::new() };
        match self.control().client.ask(leader, &request, FORWARD_TIMEOUT).await {
            Ok(ControlResponse::Api { status, body }) => exchange::parse(status, &body).map(drop),
            Ok(ControlResponse::Refused(refused)) => Err(refused.into()),
            Ok(_) => Err(Failure::failed("ANSWER_MALFORMED", format!("{leader} sent an unexpected response"))),
            Err(reason) => {
                if let Some(removed) = reason.removal() {
                    return Err(removed.into());
                }
                let message = format!("the leader {leader} did not respond: {reason}");
                Err(Failure::unreachable(message).hint("The request may still succeed: check postroad control list"))
            }
        }
    }
}

/// The node that a request refers to. `older_send_ids` means that 0.1.0 forwards this request with an ID in the path.
fn subject<'a>(
    state: &'a ClusterState,
    call: &ApiRequest,
    older_send_ids: bool,
) -> Result<(NodeId, &'a NodeRecord), Failure> {
    let in_path = || call.parameter.strip_prefix('n')?.parse().ok().filter(|_| call.forwarded && older_send_ids);
    match call.filters().number("id").or_else(in_path) {
        Some(id) => node_by_id(state, NodeId(id)),
        None => node_of(state, &call.parameter),
    }
}

fn node_by_id(state: &ClusterState, node: NodeId) -> Result<(NodeId, &NodeRecord), Failure> {
    state.nodes.get(&node).map(|record| (node, record)).ok_or_else(|| {
        Failure::not_found(code::NODE_UNKNOWN, format!("node {node} is no longer a member of the cluster"))
            .hint("List the nodes: postroad node list")
    })
}

/// Whether an error from removing this node means that the removal succeeded. The leader closes a removed node's
/// connection, often before it has responded.
pub(super) fn implies_removed(failure: &Failure) -> bool {
    [code::NODE_UNKNOWN, code::CERTIFICATE_REVOKED].contains(&Code::from_word(&failure.code))
}

pub(super) fn check_removable_control(record: &NodeRecord) -> Result<(), Failure> {
    check_control(record, &format!("To remove it from the cluster: postroad node remove {}", record.name))
}

fn check_control(record: &NodeRecord, hint: &str) -> Result<(), Failure> {
    if record.roles.contains(&Role::Control) {
        return Ok(());
    }
    Err(Failure::refused("ROLE_MISSING", format!("{} is not a control node", record.name)).hint(hint))
}

fn not_leader() -> Failure {
    Failure::from(Refusal::new(
        code::NO_LEADER,
        "the control plane has no leader with a quorum",
        "Check that a majority of the control nodes are running and can reach each other: postroad control list",
    ))
}

pub(super) fn change_failure(error: ChangeError) -> Failure {
    match error {
        ChangeError::Refused(refused) => refused.into(),
        ChangeError::NotLeader { .. } => not_leader(),
        ChangeError::Unknown { .. } | ChangeError::Stopped { .. } => {
            Failure::new(error.code().kind(), error.code(), error.to_string())
        }
    }
}
