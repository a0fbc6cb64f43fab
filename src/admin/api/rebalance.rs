//! Handlers for manual rebalancing, and the actor that executes the effects of [`Rebalancer`].
//!
//! The actor is started by the first request, so it costs nothing on a control node that never rebalances.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use postroad_actors::relays::status::{CircuitLoad as ReportedCircuit, RelayState};
use postroad_api::{endpoint, page::explain::CircuitExplanation};
use postroad_cluster::{
    id::{CircuitId, NodeId},
    refusal::{Refusal, code},
    relays::rebalance::{
        CircuitLoad, CircuitMove,
        rebalancer::{Effect, Event, Rebalancer, Report, Request},
    },
};
use postroad_core::{collect::StableSort, supervision::Restart};
use postroad_host::output::errors::Failure;
use postroad_runtime::{
    actor::EffectHandler,
    handle::{AskError, Handle},
    supervisor::SupervisorHandle,
};
use postroad_transport::node_socket::CircuitKey;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, data},
    types,
};
use crate::model::query::Query;

type Me = Handle<Rebalancer, Report>;

/// How long the actor may take to start. It normally needs less than a millisecond.
const START_TIMEOUT: Duration = Duration::from_secs(1);
const START_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An upper bound for a request to another node, and for a whole rebalancing. The timeouts of the call and of the API
/// request normally expire first.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

struct RebalancerHandler(Weak<ApiState>);

impl RebalancerHandler {
    /// Runs an action on a node, and sends the actor the event that `done` builds from its error.
    fn act(&self, node: NodeId, path: String, me: &Me, done: impl Fn(Option<String>) -> Event + Send + 'static) {
        let Some(api) = self.0.upgrade() else { return };
        let late = done(Some("the node did not respond in time".to_owned()));
        me.spawn_for_event(STEP_TIMEOUT, late, async move {
            let error = api.forward_action(node, path).await.err();
            done(error.map(|failure| failure.to_string()))
        });
    }
}

impl EffectHandler<Rebalancer> for RebalancerHandler {
    type Reply = Report;

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Move { reply, planned: CircuitMove { circuit, to, .. } } => {
                let query = Query::default().with("peer", &circuit.peer.0.to_string()).with("relay", &to.0.to_string());
                let path = query.address(&format!("/api/moves/{}", circuit.circuit.0));
                self.act(circuit.node, path, me, move |error| Event::Moved { reply, error });
            }
            Effect::Retry { reply, node } => {
                self.act(node, "/api/rebalance/retry".to_owned(), me, move |error| Event::Retried {
                    reply,
                    node,
                    error,
                });
            }
            Effect::Reply { reply, report } => {
                me.reply(reply, report);
            }
        }
    }
}

fn actor_failure(error: &AskError) -> Failure {
    Failure::failed(error.code(), error.to_string())
}

impl ApiState {
    /// Returns the actor, and starts it if necessary.
    async fn rebalancer(&self) -> Result<Me, Failure> {
        let registry = &self.context().registry;
        if let Some(root) = SupervisorHandle::find(registry, "node") {
            let api = self.me.clone();
            // This fails if the actor already exists. Any other failure is reported below.
            let _ = root.add_actor("rebalancer", Restart::Permanent, move |_| {
                Ok((Rebalancer::default(), RebalancerHandler(api.clone())))
            });
        }
        let started = async {
            loop {
                if let Some(actor) = registry.find("node/rebalancer").filter(Me::is_up) {
                    return actor;
                }
                sleep(START_POLL_INTERVAL).await;
            }
        };
        timeout(START_TIMEOUT, started).await.map_err(|_| {
            Failure::refused("ACTOR_DOWN", "cannot rebalance, because node/rebalancer is not running")
                .hint("See why: postroad actor node/rebalancer")
        })
    }

    /// Spreads flows across the relays, or only plans the moves in a dry run.
    pub(super) async fn rebalance(&self, call: &ApiRequest) -> ApiResult {
        let dry_run = call.read(endpoint::REBALANCE)?.dry_run;
        let (request, mut warnings) = self.rebalance_request(dry_run).await?;
        let state = self.consensus()?.state();
        let actor = self.rebalancer().await?;
        let asked = actor.ask(STEP_TIMEOUT, |reply| Event::Requested { reply, request: Box::new(request) });
        let report = asked.await.map_err(|error| actor_failure(&error))?;

        let name = |id: NodeId| state.nodes.get(&id).map_or_else(|| id.to_string(), |record| record.name.to_string());
        let mut moves = Vec::new();
        for (planned, error) in &report.moves {
            let circuit = &planned.circuit;
            let node = name(circuit.node);
            let peer = name(circuit.peer);
            if let Some(error) = error {
                warnings.push(format!("could not move the circuit between {node} and {peer}: {error}"));
            }
            moves.push(types::CircuitMove {
                node,
                peer,
                circuit: circuit.circuit.0.to_string(),
                from: name(circuit.relay),
                to: name(planned.to),
                flows: circuit.flows,
                why: describe_move(planned, name),
                done: !dry_run && error.is_none(),
            });
        }
        let mut retried = Vec::new();
        for (node, error) in report.retries {
            match error {
                None => retried.push(name(node)),
                Some(error) => warnings.push(format!("{} did not retry its moves: {error}", name(node))),
            }
        }
        retried.stable_sort();
        Ok(endpoint::REBALANCE.answer(&types::RebalanceResult { dry_run, moves, retried }).warn(warnings))
    }

    /// Collects the input of a rebalancing from the nodes' reports to the leader, and from the nodes themselves.
    async fn rebalance_request(&self, dry_run: bool) -> Result<(Request, Vec<String>), Failure> {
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
        let circuit = |known: &ReportedCircuit| {
            Some(CircuitLoad {
                node: id(&known.between[0])?,
                peer: id(&known.between[1])?,
                circuit: CircuitId(known.circuit.parse().ok()?),
                relay: id(known.relay.as_deref()?)?,
                flows: known.flows,
            })
        };
        let mut request = Request { dry_run, ..Request::default() };
        let mut circuits = relays.circuits.clone();
        update_relays(&mut circuits, &self.current_circuits().await?);
        request.circuits.extend(circuits.iter().filter_map(circuit));
        for relay in &relays.list {
            if relay.state == RelayState::Ready {
                request.usable.push(relay.id);
            }
            let reached = relay.reachable_from.iter();
            request.round_trips_us.extend(reached.filter_map(|(node, us)| Some(((id(node)?, relay.id), *us))));
        }
        if !dry_run && let Some(facts) = self.settled_facts().await {
            let failed =
                facts.reports.iter().filter(|(node, report)| facts.hears(**node) && !report.failed_moves.is_empty());
            request.with_failed_moves.extend(failed.map(|(node, _)| *node));
        }
        Ok((request, warnings))
    }

    /// Moves a circuit of this node, as planned by a control node.
    pub(super) async fn move_circuit(&self, call: &ApiRequest) -> ApiResult {
        let query = call.filters();
        let number = |key: &str| query.number(key).ok_or_else(|| Failure::usage(format!("{key} is not a number")));
        let circuit = call.parameter.parse().map_err(|_| Failure::usage("the circuit is not a number"))?;
        let peer = NodeId(number("peer")?);
        let relay = NodeId(number("relay")?);
        let key = CircuitKey { peer, circuit: CircuitId(circuit) };
        self.relays().move_circuit(key, relay).await.map_err(|error| actor_failure(&error))?;
        let gone = |_| Failure::not_found("CIRCUIT_UNKNOWN", "the circuit has already closed");
        if self.relays().socket.status(key).map_err(gone)?.relay == Some(relay) {
            return Ok(data(json!({ "circuit": circuit.to_string(), "relay": relay })));
        }
        let name = self.relays().relay(relay).map_or_else(|| relay.to_string(), |known| known.name.to_string());
        Err(Failure::refused("RELAY_NO_CANDIDATE", format!("the circuit's probes through {name} get no response"))
            .hint(format!("Check the relay: postroad relay show {name}")))
    }

    pub(super) async fn retry_moves(&self, _: &ApiRequest) -> ApiResult {
        self.relays().retry_failed_moves();
        Ok(data(json!({ "node": self.context().name })))
    }
}

/// Replaces each circuit's reported relay with its current relay, according to the end that chooses the relay. A plan
/// that used only the reports would repeat every move that happened since they were sent.
fn update_relays(reported: &mut [ReportedCircuit], current: &[CircuitExplanation]) {
    let mut relays = BTreeMap::new();
    for known in current {
        relays.insert((known.node.as_str(), known.peer.as_str(), known.circuit.as_deref()), &known.relay);
    }
    // A circuit that was reported without a relay has no working relay to move from.
    for circuit in reported.iter_mut().filter(|circuit| circuit.relay.is_some()) {
        let key = (circuit.between[0].as_str(), circuit.between[1].as_str(), Some(circuit.circuit.as_str()));
        if let Some(relay) = relays.get(&key) {
            circuit.relay.clone_from(relay);
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_starts_from_the_current_relay_according_to_the_choosing_end() {
        for (node, peer, number, expected) in [
            ("web", "db", Some("7"), "fra"),
            ("db", "web", Some("7"), "ams"),
            ("web", "db", Some("8"), "ams"),
            ("web", "db", None, "ams"),
        ] {
            let current = json!([{
                "node": node, "peer": peer, "circuit": number, "relay": "fra", "links": [], "flows": 6,
                "chooses": true, "moves": 1, "move_reason": null, "choices": [],
            }]);
            let current: Vec<CircuitExplanation> = serde_json::from_value(current).unwrap();
            let between = ["web".to_owned(), "db".to_owned()];
            let relay = Some("ams".to_owned());
            let mut reported = [ReportedCircuit { between, circuit: "7".to_owned(), relay, flows: 6 }];
            update_relays(&mut reported, &current);
            assert_eq!(reported[0].relay.as_deref(), Some(expected), "{node} {peer} {number:?}");
        }
    }
}
