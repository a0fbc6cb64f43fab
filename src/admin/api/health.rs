//! Handlers for `/api/health`: health-checked servers, their routes, and the results of the health votes.

mod routes;
mod servers;

use std::{collections::BTreeMap, sync::Arc};

use postroad_actors::health::status::servers;
use postroad_api::endpoint;
use postroad_cluster::{
    health::{judge::Agreed, prober::Prober, server::ServerRecord},
    id::Name,
    vote::Verdict,
};
use postroad_host::output::{errors::Failure, result::Output};
use postroad_raft::Consensus;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, OpenTo, Route, serve},
};
use crate::model::health::{Mesh, past::bounded};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::HEALTH_PAGE.pattern, &ApiState::health_page),
    serve(endpoint::JUDGED_HEALTH.pattern, &ApiState::leader_health).open_to(OpenTo::ControlNodes),
    serve(endpoint::ROUTE_LIST.pattern, &ApiState::route_list).snapshot_only(),
    serve(endpoint::ROUTE_SHOW.pattern, &ApiState::route_show).snapshot_only(),
    serve(endpoint::SERVER_LIST.pattern, &ApiState::server_list),
    serve(endpoint::SERVER_ADD.pattern, &ApiState::server_add),
    serve(endpoint::SERVER_SHOW.pattern, &ApiState::server_show),
    serve(endpoint::SERVER_SET.pattern, &ApiState::server_set),
    serve(endpoint::SERVER_REMOVE.pattern, &ApiState::server_remove),
];

impl ApiState {
    /// Returns the leader's verdicts on the servers. Works on any node. `past=1` adds past incidents.
    async fn health_page(&self, call: &ApiRequest) -> ApiResult {
        let with_past = call.filters().get("past") == "1";
        let Ok(consensus) = self.consensus() else {
            let address = format!("/api/console/health?{}", call.query);
            let page = if call.forwarded { None } else { self.forward_to_control(&address).await };
            return page.unwrap_or_else(|| {
                Err(Failure::unreachable("cannot list all servers, because no control node is reachable")
                    .hint("To see the routes known to this node: postroad health route list"))
            });
        };
        if let Some(mesh) = self.leader_mesh(with_past) {
            return Ok(self.mark_if_stale(endpoint::HEALTH_PAGE.answer(&mesh)));
        }
        if let Some(Ok(page)) = self.get_from_leader(&format!("/api/leader/health?past={}", u8::from(with_past))).await
        {
            return Ok(page);
        }
        let warning = "the leader did not respond; showing the last committed states, without the latest probe results";
        let page = self.mark_if_stale(endpoint::HEALTH_PAGE.answer(&self.mesh(consensus, with_past)));
        Ok(page.warn([warning.to_owned()]))
    }

    /// Adds the age of stale verdicts to a response. The unit is seconds, because a finer unit would give every
    /// response a new `ETag` and break long polling.
    fn mark_if_stale(&self, mut output: Output) -> Output {
        if let Some((age, warning)) = self.node.components().health.staleness() {
            output.data["stale_seconds"] = age.as_secs().into();
            output.warnings.push(warning);
        }
        output
    }

    /// Returns the verdicts to another control node, if this node is the leader.
    async fn leader_health(&self, call: &ApiRequest) -> ApiResult {
        let mesh = self.leader_mesh(call.filters().get("past") == "1");
        mesh.map(|mesh| self.mark_if_stale(endpoint::JUDGED_HEALTH.answer(&mesh)))
            .ok_or_else(|| Failure::unreachable("this node is not the leader"))
    }

    fn leader_mesh(&self, with_past: bool) -> Option<Mesh> {
        let consensus = self.consensus().ok()?;
        let servers = self.node.components().health.servers()?;
        Some(Mesh { judged_by: Some(self.context().name.to_string()), servers, ..self.mesh(consensus, with_past) })
    }

    fn mesh(&self, consensus: &Consensus, with_past: bool) -> Mesh {
        let state = consensus.state();
        let context = self.context();
        let past = if with_past { bounded(self.node.components().health.past()) } else { Vec::new() };
        Mesh {
            now: context.wall(),
            judged_by: None,
            rules: Agreed::of(&state.health, &*state).rules,
            servers: servers(&state, None, context.now(), context.wall()),
            events: state.health.events.iter().rev().cloned().collect(),
            past,
            names: self.node.components().health.ingress_names(),
        }
    }

    /// The verdict on each server. Empty unless this is a control node.
    pub(super) fn verdicts(&self) -> BTreeMap<Name, Option<Verdict>> {
        let Ok(consensus) = self.consensus() else { return BTreeMap::new() };
        let verdict = |record: &ServerRecord| record.verdict.as_ref().map(|verdict| verdict.verdict);
        let state = consensus.state();
        state.health.servers.iter().map(|(name, record)| (name.clone(), verdict(record))).collect()
    }

    /// This node's own probes.
    pub(super) fn probes(&self) -> Option<Arc<Prober>> {
        self.node.components().health.probes()
    }
}
