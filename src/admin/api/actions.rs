//! Handlers for operator actions: reading the audit log and restarting actors.

use std::time::Duration;

use postroad_actors::control::client::propose_own;
use postroad_api::endpoint;
use postroad_cluster::{
    command::Action,
    id::{Name, NodeId},
    state::THE_CLUSTER,
};
use postroad_core::supervision::OPERATOR_RESTART;
use postroad_host::{api::exchange, output::errors::Failure};
use postroad_runtime::inspect::Status;
use serde_json::json;
use tokio::time::sleep;

use super::{
    ApiResult, ApiState,
    names::NodeNames,
    request::{ApiRequest, OpenTo, Route, data, serve},
    types,
};
use crate::model::query::{Query, decode};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::AUDIT.pattern, &ApiState::audit),
    serve(endpoint::RESTART.pattern, &ApiState::restart).open_to(OpenTo::Consoles),
    serve(endpoint::REBALANCE.pattern, &ApiState::rebalance).open_to(OpenTo::ThisHost),
    // Planned by a control node.
    serve(endpoint::MOVE_CIRCUIT.pattern, &ApiState::move_circuit).open_to(OpenTo::ControlNodes),
    serve(endpoint::RETRY_MOVES.pattern, &ApiState::retry_moves).open_to(OpenTo::ControlNodes),
];

/// How long to delay an actor's restart so that the response can reach the control node first.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The maximum number of audit entries in a response.
const AUDIT_ENTRIES_MAX: usize = 200;

impl ApiState {
    /// Returns the latest audit entries, newest first. Other nodes forward the request to a control node.
    pub(super) async fn audit(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_err()
            && !call.forwarded
            && let Some(response) = self.forward_to_control("/api/console/audit").await
        {
            return response;
        }
        let state = self.consensus()?.state();
        let name = |id: NodeId| match state.nodes.get(&id) {
            Some(record) => record.name.to_string(),
            None if id == THE_CLUSTER => "the cluster".to_owned(),
            None => id.to_string(),
        };
        let names = NodeNames::new(self.control());
        let with_names = |what: &str| {
            let mut what = what.to_owned();
            // Only relay entries need names. Other entries already include the name, or quote a user's text.
            // The log stores only the text of an entry, which an older release may have written.
            if what.starts_with("relay ") {
                names.replace_ids(&mut what, "");
            }
            what
        };
        let lines = state.audit.iter().rev().take(AUDIT_ENTRIES_MAX).map(|line| types::AuditEntry {
            version: line.version.0,
            at: line.at,
            by: name(line.by),
            action: with_names(&line.what),
        });
        Ok(endpoint::AUDIT.answer(&types::Audit { now: self.context().wall(), lines: lines.collect() }))
    }

    /// Commits an audit entry. Call this before the action that the entry describes.
    pub(super) async fn note(&self, who: &Name, what: &str, reason: &str) -> Result<(), Failure> {
        let action = Action::AuditNote { who: who.clone(), what: what.to_owned(), reason: reason.to_owned() };
        propose_own(self.control(), action).await.map_err(Failure::from)
    }

    /// Makes an actor fail so that its supervisor restarts it. The query can select another node.
    async fn restart(&self, call: &ApiRequest) -> ApiResult {
        let path = &decode(&call.parameter);
        let query = call.filters();
        let wanted = query.get("node");
        let own = wanted.is_empty() || wanted == self.context().name.as_str();
        if call.forwarded {
            return self.restart_forwarded(path);
        }
        if own {
            return self.restart_here(path);
        }
        self.service()?;
        let node = self.node_by_name(wanted).await?;
        if node == self.context().me {
            return self.restart_here(path);
        }
        self.forward_action(node, format!("/api/restart/{}", Query::default().address(path))).await
    }

    /// Handles a restart that a control node forwarded on behalf of a console operator.
    fn restart_forwarded(&self, path: &str) -> ApiResult {
        if self.acts {
            let directory = self.context().registry.clone();
            if !matches!(self.status_of_supervised(path)?, Status::Alive | Status::Busy) {
                return Err(actor_down_error(path));
            }
            let response = data(json!({ "actor": path, "node": self.context().name }));
            let path = path.to_owned();
            // Respond first, because the actor may own the connection that carries the response.
            tokio::spawn(async move {
                sleep(RESTART_DELAY).await;
                // If it has stopped in the meantime, it restarts anyway.
                let _ = directory.fail(&path, OPERATOR_RESTART);
            });
            return Ok(response);
        }
        let name = &self.context().name;
        Err(Failure::refused(
            "CONSOLE_READ_ONLY",
            format!("cannot restart actors on {name} from a console, because its console is read-only"),
        )
        .hint(format!("Start {name} with console.act = \"on\"")))
    }

    /// Returns an actor's status, and rejects the root actor. No supervisor would restart the root, so the worker would
    /// exit and drop its connections.
    fn status_of_supervised(&self, path: &str) -> Result<Status, Failure> {
        let view = self.context().registry.view(path).ok_or_else(|| self.no_actor(path))?;
        if view.supervisor.is_none() {
            return Err(Failure::usage(format!("{path} is the root actor and cannot be restarted on its own"))
                .hint("Reload the node instead, which keeps its connections open: postroad node reload"));
        }
        Ok(view.status)
    }

    fn restart_here(&self, path: &str) -> ApiResult {
        self.status_of_supervised(path)?;
        match self.context().registry.fail(path, OPERATOR_RESTART) {
            Some(true) => Ok(data(json!({ "actor": path, "node": self.context().name }))),
            Some(false) => Err(actor_down_error(path)),
            None => Err(self.no_actor(path)),
        }
    }

    /// Runs the action at this API path on another node.
    pub(super) async fn forward_action(&self, node: NodeId, path: String) -> ApiResult {
        let (status, body) = self.service()?.act_with_body(node, path, Vec::new()).await?;
        exchange::parse(status, &body)
    }
}

fn actor_down_error(path: &str) -> Failure {
    Failure::refused("ACTOR_DOWN", format!("{path} is not running, so it cannot be restarted"))
        .hint(format!("See why: postroad actor {path}"))
}
