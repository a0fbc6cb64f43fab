//! Handlers for operator actions: reading the audit log, restarting actors, and moving and rebalancing circuits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_actors::{control::client::propose_own, relays::status::RelayState};
use postroad_api::endpoint;
use postroad_cluster::{
    command::Action,
    id::{CircuitId, Name, NodeId},
    refusal::{Refusal, code},
    relays::{
        circuit::MoveReason,
        rebalance::{self, CircuitLoad, CircuitMove},
    },
    state::THE_CLUSTER,
};
use postroad_core::{collect::StableSort, supervision::OPERATOR_RESTART};
use postroad_host::{api::exchange, output::errors::Failure};
use postroad_runtime::inspect::Status;
use postroad_transport::node_socket::CircuitKey;
use serde_json::json;
use tokio::{sync::Semaphore, task::JoinSet, time::sleep};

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

/// How many nodes are asked concurrently to retry their moves. This is well below a control node's request limit.
const CONCURRENT_RETRIES_MAX: usize = 8;

/// The maximum number of audit entries in a response.
const AUDIT_ENTRIES_MAX: usize = 200;

impl ApiState {
    /// Returns the latest audit entries, newest first. Other nodes forward the request to a control node.
    pub(super) async fn audit(&self, call: &ApiRequest) -> ApiResult {
        if self.consensus().is_err()
            && !call.forwarded
            && let Some(answer) = self.forward_to_control("/api/console/audit").await
        {
            return answer;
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
    async fn forward_action(&self, node: NodeId, path: String) -> ApiResult {
        let (status, body) = self.service()?.act_with_body(node, path, Vec::new()).await?;
        exchange::parse(status, &body)
    }

    /// Moves a circuit of this node, as planned by a control node.
    async fn move_circuit(&self, call: &ApiRequest) -> ApiResult {
        let query = call.filters();
        let number = |key: &str| query.number(key).ok_or_else(|| Failure::usage(format!("{key} is not a number")));
        let circuit = call.parameter.parse().map_err(|_| Failure::usage("the circuit is not a number"))?;
        let peer = NodeId(number("peer")?);
        let relay = NodeId(number("relay")?);
        let key = CircuitKey { peer, circuit: CircuitId(circuit) };
        self.relays().open_channel(key, relay).await;
        let socket = &self.relays().socket;
        let gone = |_| Failure::not_found("CIRCUIT_UNKNOWN", "the circuit has already closed");
        socket.move_to(key, relay, MoveReason::Assigned).map_err(gone)?;
        if socket.status(key).map_err(gone)?.relay == Some(relay) {
            return Ok(data(json!({ "circuit": circuit.to_string(), "relay": relay })));
        }
        let name = self.relays().relay(relay).map_or_else(|| relay.to_string(), |known| known.name.to_string());
        Err(Failure::refused("RELAY_NO_CANDIDATE", format!("the circuit's probes through {name} get no response"))
            .hint(format!("Check the relay: postroad relay show {name}")))
    }

    /// Plans circuit moves that spread flows across the relays, and executes them unless this is a dry run.
    async fn rebalance(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::REBALANCE)?;
        let (moves, mut warnings) = self.rebalance_plan().await?;
        let state = self.consensus()?.state();
        let name = |id: NodeId| state.nodes.get(&id).map_or_else(|| id.to_string(), |record| record.name.to_string());
        let mut descriptions = Vec::new();
        for next in moves {
            let circuit = &next.circuit;
            let query =
                Query::default().with("peer", &circuit.peer.0.to_string()).with("relay", &next.to.0.to_string());
            let path = query.address(&format!("/api/moves/{}", circuit.circuit.0));
            let failure = if wanted.dry_run { None } else { self.forward_action(circuit.node, path).await.err() };
            if let Some(failure) = &failure {
                let one = name(circuit.node);
                let other = name(circuit.peer);
                warnings.push(format!("could not move the circuit between {one} and {other}: {failure}"));
            }
            descriptions.push(types::CircuitMove {
                node: name(circuit.node),
                peer: name(circuit.peer),
                circuit: circuit.circuit.0.to_string(),
                from: name(circuit.relay),
                to: name(next.to),
                flows: circuit.flows,
                why: describe_move(&next, name),
                done: !wanted.dry_run && failure.is_none(),
            });
        }
        let retried = if wanted.dry_run { Vec::new() } else { self.retry_failed_moves(&mut warnings, name).await };
        Ok(endpoint::REBALANCE
            .answer(&types::RebalanceResult { dry_run: wanted.dry_run, moves: descriptions, retried })
            .warn(warnings))
    }

    /// Asks every node with failed automatic moves to retry them, and returns the names of the nodes that accepted
    /// (RP-17).
    async fn retry_failed_moves(&self, warnings: &mut Vec<String>, name: impl Fn(NodeId) -> String) -> Vec<String> {
        let Some(facts) = self.settled_facts().await else { return Vec::new() };
        let Some(api) = self.me.upgrade() else { return Vec::new() };
        let failed =
            facts.reports.iter().filter(|(node, report)| facts.hears(**node) && !report.failed_moves.is_empty());
        let mut asking = JoinSet::new();
        let permits = Arc::new(Semaphore::new(CONCURRENT_RETRIES_MAX));
        for node in failed.map(|(node, _)| *node) {
            let api = Arc::clone(&api);
            let permits = Arc::clone(&permits);
            asking.spawn(async move {
                let _permit = permits.acquire_owned().await;
                (node, api.forward_action(node, "/api/rebalance/retry".to_owned()).await)
            });
        }
        let mut retried = Vec::new();
        while let Some(Ok((node, answer))) = asking.join_next().await {
            match answer {
                Ok(_) => retried.push(name(node)),
                Err(failure) => warnings.push(format!("{} did not retry its moves: {failure}", name(node))),
            }
        }
        retried.stable_sort();
        retried
    }

    async fn retry_moves(&self, _: &ApiRequest) -> ApiResult {
        self.relays().retry_failed_moves();
        Ok(data(json!({ "node": self.context().name })))
    }

    /// Computes the rebalancing plan from the nodes' reports to the leader.
    async fn rebalance_plan(&self) -> Result<(Vec<CircuitMove>, Vec<String>), Failure> {
        let (state, warnings) = self.state().await?;
        let found = self.status().await;
        let relays = found.relays();
        if relays.list.iter().all(|relay| relay.connected.is_none()) {
            return Err(Failure::from(Refusal::new(
                code::NO_LEADER,
                "cannot get the relays' traffic, because the leader did not respond",
                "Try again in a few seconds, or check the control nodes: postroad control list",
            )));
        }
        let ids: BTreeMap<&str, NodeId> = state.nodes.iter().map(|(id, record)| (record.name.as_str(), *id)).collect();
        let id = |name: &str| ids.get(name).copied();
        let circuit = |known: &postroad_actors::relays::status::CircuitLoad| {
            Some(CircuitLoad {
                node: id(&known.between[0])?,
                peer: id(&known.between[1])?,
                circuit: CircuitId(known.circuit.parse().ok()?),
                relay: id(known.relay.as_deref()?)?,
                flows: known.flows,
            })
        };
        let circuits: Vec<CircuitLoad> = relays.circuits.iter().filter_map(circuit).collect();
        let ready = relays.list.iter().filter(|relay| relay.state == RelayState::Ready);
        let reached = relays.list.iter().flat_map(|relay| {
            let reached = relay.reachable_from.iter();
            reached.filter_map(move |(node, us)| Some(((id(node)?, relay.id), *us)))
        });
        let facts = rebalance::RelayTopology {
            usable: ready.map(|relay| relay.id).collect(),
            round_trips_us: reached.collect(),
        };
        Ok((rebalance::plan(&circuits, &facts), warnings))
    }
}

fn actor_down_error(path: &str) -> Failure {
    Failure::refused("ACTOR_DOWN", format!("{path} is not running, so it cannot be restarted"))
        .hint(format!("See why: postroad actor {path}"))
}

/// Explains a move in one sentence.
fn describe_move(next: &CircuitMove, name: impl Fn(NodeId) -> String) -> String {
    let ms = |us: u64| format!("{:.1} ms", us as f64 / 1e3);
    let before = next.from_round_trip_us.map_or_else(|| "not known".to_owned(), ms);
    format!(
        "{} carries {} flows and {} {}; its round trip is {} instead of {before}",
        name(next.circuit.relay),
        next.from_flows,
        name(next.to),
        next.to_flows,
        ms(next.to_round_trip_us),
    )
}
