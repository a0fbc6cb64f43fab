//! Handlers for `/api/nodes`, which list and remove nodes, and for raising the format level and resetting the time.

use std::collections::BTreeMap;

use postroad_actors::control::status::{LeaderFacts, known_releases};
use postroad_api::endpoint;
use postroad_cluster::{
    capability::ClusterInfo as _,
    command::Action,
    control::releases::Release,
    id::{NodeId, Role},
    state::{ClusterState, NodeRecord},
};
use postroad_core::level::Level;
use serde_json::json;

use super::{
    ApiResult, ApiState, node_of,
    request::{ApiRequest, OpenTo, Route, data, serve},
    types,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::NODE_LIST.pattern, &ApiState::node_list),
    serve(endpoint::NODE_SHOW.pattern, &ApiState::node_show),
    serve(endpoint::NODE_REMOVE.pattern, &ApiState::node_remove),
    serve(endpoint::FORCED_REMOVAL_SHOW.pattern, &ApiState::forced_removal_show),
    serve(endpoint::FORCED_REMOVAL.pattern, &ApiState::forced_removal),
    serve(endpoint::LEVEL_RAISE.pattern, &ApiState::level_raise),
    serve(endpoint::TIME_RESET.pattern, &ApiState::time_reset).open_to(OpenTo::ThisHost),
];

/// What the nodes have reported about themselves.
struct NodeReports {
    /// The leader's facts, if the leader responded.
    facts: Option<LeaderFacts>,
    releases: BTreeMap<NodeId, Release>,
}

fn row(state: &ClusterState, id: NodeId, record: &NodeRecord, heard: &NodeReports) -> types::Node {
    let facts = heard.facts.as_ref();
    let release = heard.releases.get(&id);
    let links = || state.links.values();
    let named = |link: &postroad_cluster::state::LinkRecord| link.name.to_string();
    types::Node {
        id,
        name: record.name.to_string(),
        roles: record.roles.iter().copied().collect(),
        advertised: record.advertised.clone(),
        domain: record.domain.clone(),
        joined: record.joined,
        alive: facts.map(|facts| facts.hears(id)),
        heard_ms: facts.and_then(|facts| facts.silent_ms.get(&id).copied()),
        drained: state.workloads.drained.contains(&id),
        release: release.map(|release| release.version.clone()),
        level: release.map(|release| release.level),
        consumes: links().filter(|link| link.spec.consumers.contains_key(&id)).map(named).collect(),
        serves: links().filter(|link| link.spec.target == id).map(named).collect(),
    }
}

impl ApiState {
    async fn node_reports(&self, state: &ClusterState) -> NodeReports {
        let facts = self.facts().await;
        let control = self.control();
        let mut releases = known_releases(control.announced(), facts.as_ref());
        // An older leader does not track releases, so each control node only knows some of them.
        let is_missing =
            |node: &NodeId| !releases.contains_key(node) && facts.as_ref().is_some_and(|facts| facts.hears(*node));
        if state.nodes.keys().any(is_missing) {
            releases = known_releases(control.client.announcements(control).await, facts.as_ref());
        }
        NodeReports { facts, releases }
    }

    async fn level_raise(&self, _: &ApiRequest) -> ApiResult {
        let (_, warnings) = self.state().await?;
        let (before, level) = self.service()?.raise_level().await?;
        Ok(endpoint::LEVEL_RAISE.answer(&types::LevelRaised { before, level }).warn(warnings))
    }

    async fn node_list(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let node_reports = self.node_reports(&state).await;
        let nodes: Vec<types::Node> =
            state.nodes.iter().map(|(id, record)| row(&state, *id, record, &node_reports)).collect();
        Ok(endpoint::NODE_LIST.answer(&types::NodeList { nodes, level: state.level }).warn(warnings))
    }

    async fn node_show(&self, call: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let (id, record) = node_of(&state, &call.parameter)?;
        Ok(endpoint::NODE_SHOW.answer(&row(&state, id, record, &self.node_reports(&state).await)).warn(warnings))
    }

    /// Trusts this host's clock again.
    async fn time_reset(&self, _: &ApiRequest) -> ApiResult {
        let reset = self.node.reset_time().await?;
        Ok(endpoint::TIME_RESET
            .answer(&types::TimeReset { ahead_ms: reset.ahead.as_millis() as u64, cluster: reset.cluster }))
    }

    async fn forced_removal_show(&self, call: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        Ok(endpoint::FORCED_REMOVAL_SHOW
            .answer(&state.forced_removal(node_of(&state, &call.parameter)?.0))
            .warn(warnings))
    }

    /// Removes a node regardless of what depends on it, and reports what the node was able to read.
    async fn forced_removal(&self, call: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let (node, record) = node_of(&state, &call.parameter)?;
        let action = Action::NodeRemoveForced { node };
        // A level 1 leader would treat a forwarded request as an ordinary removal.
        state.check_level(action.needs_level())?;
        let mut output = endpoint::FORCED_REMOVAL.answer(&state.forced_removal(node));
        // Below level 4, the removal does not revoke the tokens that a former control node knows, so revoke them here.
        if state.level < Level(4) && state.is_former_control(node) {
            let now = self.context().wall();
            for (token, _) in state.tokens.iter().filter(|(_, token)| token.is_open(now)) {
                self.propose(Action::TokenRevoke { token: *token }).await?;
            }
        }
        if record.roles.contains(&Role::Control) {
            self.remove_control_forced(call, node).await?;
        } else {
            self.propose(action).await?;
        }
        output.data["node"] = json!(record.name);
        output.data["id"] = json!(node);
        Ok(output.warn(warnings))
    }

    /// Removes a node permanently. A control node leaves the Raft group first.
    async fn node_remove(&self, call: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let (node, record) = node_of(&state, &call.parameter)?;
        if record.roles.contains(&Role::Control) {
            self.remove_control(call, node).await?;
        } else {
            self.propose(Action::NodeRemove { node }).await?;
        }
        Ok(data(json!({ "node": record.name, "id": node })).warn(warnings))
    }
}
