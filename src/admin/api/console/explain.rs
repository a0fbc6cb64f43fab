//! Handlers for `/api/console/explain`, which shows why circuits use their relays. Each node contributes its circuits,
//! along with the data behind each decision.

use std::collections::BTreeSet;

use postroad_api::{endpoint, page::explain::Rebalanced};
use postroad_cluster::{
    id::NodeId,
    relays::{circuit::MoveReason, peer::CompletedMove},
};
use postroad_core::collect::StableSort;
use postroad_host::output::{errors::Failure, result::Output};
use tokio::task::JoinSet;

use super::fetch_report;
use crate::{
    api::{ApiResult, ApiState, compat::tolerant, request::ApiRequest, unknown},
    model::{
        assignment,
        explain::{self, CircuitExplanation, Explanation},
        overview::Overview,
        query::Query,
    },
};

fn read_overview(output: &Output) -> Result<Overview, Failure> {
    tolerant::known(&output.data)
        .map_err(|error| Failure::failed("PAGE_MALFORMED", format!("the overview has an unknown format: {error}")))
}

impl ApiState {
    pub(super) async fn circuits_page(&self, call: &ApiRequest) -> ApiResult {
        Ok(endpoint::CIRCUITS_PAGE.answer(&self.circuits(&call.filters())))
    }

    /// This node's circuits and their relays, filtered by link if the query specifies one.
    fn circuits(&self, query: &Query) -> Vec<CircuitExplanation> {
        let context = self.context();
        let Some(accepted) = context.snapshot() else { return Vec::new() };
        let name = |id: NodeId| {
            let relay = accepted.content.relays.get(&id).map(|relay| relay.name.to_string());
            relay.or_else(|| Some(accepted.content.peers.get(&id)?.name.to_string())).unwrap_or_else(|| id.to_string())
        };
        let flows = self.relays().flows.by_circuit();
        let peer_links = self.relays().peer_links();
        let links = |peer: NodeId| {
            let over = peer_links.with(peer).iter().filter_map(|link| accepted.content.links.get(link));
            over.map(|link| link.name.to_string()).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
        };
        let link = query.get("link");
        let rebalanced = |moved: CompletedMove| Rebalanced {
            at: moved.at,
            from: moved.from.map(name),
            to: name(moved.to),
            cause: moved.reason.map_or("an operator rebalanced the relays", MoveReason::describe).to_owned(),
            trace: moved.trace,
        };
        let mut seen_peers = BTreeSet::new();
        let explanation = |key| {
            let (circuit, now) = self.relays().socket.circuit_decision(key).ok()?;
            let status = self.relays().socket.status(key).ok()?;
            let is_first = seen_peers.insert(key.peer);
            let moves = if is_first { self.relays().circuits.pairs.moves(key.peer) } else { Vec::new() };
            Some(CircuitExplanation {
                rebalances: moves.into_iter().map(rebalanced).collect(),
                circuit: Some(key.circuit.0.to_string()),
                node: context.name.to_string(),
                peer: name(key.peer),
                links: links(key.peer),
                flows: flows.get(&key).copied().unwrap_or(0),
                relay: circuit.path().relay.map(&name),
                opens: postroad_actors::relays::status::opens(self.relays(), key, &status),
                spread: Some(self.relays().spread(key.peer)),
                chooses: context.me < key.peer,
                moves: circuit.moves(),
                move_reason: status.reason.map(|reason| reason.describe().to_owned()),
                choices: explain::choices(&circuit, now, name),
                ratings: if !link.is_empty() && is_first {
                    self.relays().circuits.pairs.ratings(context.now(), key.peer)
                } else {
                    Vec::new()
                },
            })
        };
        let all = self.relays().socket.circuits().into_iter().filter_map(explanation);
        all.filter(|explanation| link.is_empty() || explanation.links.iter().any(|name| name == link)).collect()
    }

    /// Builds the page from all nodes on a control node. Other nodes ask a control node, and fall back to their own
    /// circuits.
    pub(super) async fn explain_page(&self, call: &ApiRequest) -> ApiResult {
        let query = &call.filters();
        if self.consensus().is_err() && !call.forwarded {
            let address = query.with("node", "").address("/api/console/explain");
            if let Some(response) = self.forward_to_control(&address).await {
                return response;
            }
        }
        let output = self.overview(true).await?;
        let overview = read_overview(&output)?;
        let link = query.get("link");
        let relay = query.get("relay");
        let links = self.link_names();
        let relays: Vec<String> = overview.relays.list.iter().map(|relay| relay.name.clone()).collect();
        if !link.is_empty() && !links.iter().any(|known| known == link) {
            let names = links.iter().map(String::as_str);
            return Err(unknown("LINK_UNKNOWN", "link", link, names, "List the links: postroad link list"));
        }
        if !relay.is_empty() && !relays.iter().any(|known| known == relay) {
            let names = relays.iter().map(String::as_str);
            return Err(unknown("RELAY_UNKNOWN", "relay", relay, names, "List the relays: postroad relay list"));
        }
        let (mut circuits, silent) = self.all_circuits(&overview, query).await;
        let relay_loss = explain::relay_loss_impacts(&overview.relays, &circuits);
        let assignment = assignment::assignment(&overview, &mut circuits);
        let price = assignment::price(&circuits).filter(|_| !link.is_empty());
        let is_on_relay = |circuit: &CircuitExplanation| circuit.relay.as_deref() == Some(relay);
        // To explain why a link is not on a relay, show where it is.
        if !relay.is_empty() && (link.is_empty() || circuits.iter().any(is_on_relay)) {
            circuits.retain(is_on_relay);
        }
        circuits.stable_sort_by(|one, other| (&one.node, &one.peer).cmp(&(&other.node, &other.peer)));
        let about = match (link, relay) {
            ("", "") => None,
            (link, "") => Some(format!("link {link}")),
            ("", relay) => Some(format!("relay {relay}")),
            (link, relay) if circuits.iter().any(is_on_relay) => Some(format!("link {link} on relay {relay}")),
            (link, relay) => Some(format!("link {link} does not use relay {relay}; showing its actual circuits")),
        };
        let state = overview.relays.list.iter().find(|known| known.name == relay).map(explain::describe_relay);
        let now = overview.now;
        let page =
            Explanation { now, about, relay: state, assignment, price, relay_loss, circuits, links, relays, silent };
        Ok(endpoint::EXPLAIN_PAGE.answer(&page).warn(output.warnings))
    }

    fn link_names(&self) -> Vec<String> {
        if let Ok(consensus) = self.consensus() {
            return consensus.state().links.values().map(|link| link.name.to_string()).collect();
        }
        let Some(accepted) = self.context().snapshot() else { return Vec::new() };
        // Internal links for a workload share its name, and would shadow it in `postroad explain`.
        let added_links = accepted.content.links.iter().filter(|(id, _)| !id.leads_to_replica());
        let names: BTreeSet<_> = added_links.map(|(_, link)| link.name.to_string()).collect();
        names.into_iter().collect()
    }

    /// The circuits of all responsive nodes as they are now. The nodes' reports to the leader are a few seconds old.
    pub(in crate::api) async fn current_circuits(&self) -> Result<Vec<CircuitExplanation>, Failure> {
        let overview = read_overview(&self.overview(true).await?)?;
        Ok(self.all_circuits(&overview, &Query::default()).await.0)
    }

    /// Collects the circuits from every responsive node that has any.
    async fn all_circuits(&self, overview: &Overview, query: &Query) -> (Vec<CircuitExplanation>, Vec<String>) {
        let mut circuits = self.circuits(query);
        let Some(service) = self.node.service() else { return (circuits, Vec::new()) };
        let address = query.only(&["link"]).address("/api/console/circuits");
        let mut asking = JoinSet::new();
        let mut unreachable = Vec::new();
        // An unresponsive node may have opened circuits since its last response.
        let may_have_circuits = overview
            .cards
            .iter()
            .filter(|card| card.silent() || card.heard.stats.as_ref().is_none_or(|stats| !stats.circuits.is_empty()));
        for card in may_have_circuits.filter(|card| card.id != self.context().me) {
            // Do not wait for unreachable nodes. All nodes are polled again every two seconds anyway.
            if card.silent() {
                unreachable.push(card.name.clone());
                continue;
            }
            let service = std::sync::Arc::clone(service);
            let address = address.clone();
            let id = card.id;
            let name = card.name.clone();
            asking.spawn(
                async move { (name, fetch_report::<Vec<CircuitExplanation>>(&service, id, address).await.ok()) },
            );
        }
        while let Some(Ok((name, found))) = asking.join_next().await {
            match found {
                // Overwrite the node name, so that a node can only report its own circuits.
                Some(found) => {
                    circuits.extend(
                        found.into_iter().map(|explanation| CircuitExplanation { node: name.clone(), ..explanation }),
                    );
                }
                None => unreachable.push(name),
            }
        }
        unreachable.stable_sort();
        (circuits, unreachable)
    }
}
