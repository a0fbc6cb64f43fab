//! Handlers for `/api/health/routes`, which list the servers that clients should connect to. Every node responds from
//! its own snapshot, so they work even while the control nodes are down.

use postroad_api::{
    endpoint,
    types::{RouteList, ServedRoute},
};
use postroad_cluster::id::Name;
use postroad_host::output::errors::Failure;

use crate::api::{ApiResult, ApiState, request::ApiRequest, unknown};

impl ApiState {
    pub(super) async fn route_list(&self, _: &ApiRequest) -> ApiResult {
        self.has_snapshot()?;
        let health = &self.node.components().health;
        let routes =
            health.routes().into_iter().filter_map(|name| Some((name.to_string(), health.route(&name)?))).collect();
        Ok(self.mark_if_stale(endpoint::ROUTE_LIST.answer(&RouteList { routes })))
    }

    pub(super) async fn route_show(&self, call: &ApiRequest) -> ApiResult {
        self.has_snapshot()?;
        let text = &call.parameter;
        let health = &self.node.components().health;
        let found = text.parse::<Name>().ok().and_then(|name| health.route(&name));
        let servers = found.ok_or_else(|| {
            let names = health.routes();
            let names = names.iter().map(Name::as_str);
            unknown("ROUTE_UNKNOWN", "route", text, names, "List the routes: postroad health route list")
        })?;
        Ok(self.mark_if_stale(endpoint::ROUTE_SHOW.answer(&ServedRoute { route: text.clone(), servers })))
    }

    /// Fails on a node that has just joined and has no snapshot, because an empty list would wrongly suggest no routes.
    fn has_snapshot(&self) -> Result<(), Failure> {
        self.context().snapshot().map(drop).ok_or_else(|| {
            Failure::unreachable("this node has not received the server list yet")
                .hint("Check its connection to the control nodes: postroad status")
        })
    }
}
