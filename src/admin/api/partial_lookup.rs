//! Looks up a name or an id in a list of only some nodes or links, by the same rule as in the whole cluster.

use std::fmt::Display;

use postroad_api::{endpoint, pick};
use postroad_cluster::state::ClusterState;
use tokio::time::timeout;

use super::{
    ApiResult, ApiState,
    lookup::{link_of, node_of},
    request::{ApiRequest, Route, serve},
    status::FACTS_TIMEOUT,
};

pub(super) const ROUTES: &[Route] = &[serve(endpoint::ID_ACCEPTED_PAGE.pattern, &ApiState::id_accepted_page)];

/// Whether `text` is the id of a node or a link, and cannot be meant as a name.
fn is_accepted_id(state: &ClusterState, text: &str) -> bool {
    node_of(state, text).is_ok_and(|(_, node)| node.name.as_str() != text)
        || link_of(state, text).is_ok_and(|(_, link)| link.name.as_str() != text)
}

impl ApiState {
    /// The item that `text` names in a list of only some nodes or links, each with its id and its name.
    ///
    /// Such a list cannot show that `text` is the name of something outside it, or of something that was removed. So an
    /// id counts only if [`node_of`] or [`link_of`] accepts it too.
    pub(super) async fn pick_among<Id: Display, Item>(&self, text: &str, items: Vec<(Id, &str, Item)>) -> Option<Item> {
        let is_name = items.iter().any(|(_, name, _)| *name == text);
        let item = pick(text, items)?;
        if is_name || self.accepts_id(text).await { Some(item) } else { None }
    }

    /// A node without the cluster's state asks a control node. If none answers, or only one of an earlier release, the
    /// id is accepted, because these commands must also work while the control nodes are down.
    async fn accepts_id(&self, id: &str) -> bool {
        if let Ok(consensus) = self.consensus() {
            return is_accepted_id(&consensus.state(), id);
        }
        let address = format!("{}?id={id}", endpoint::ID_ACCEPTED_PAGE.pattern.path_with(""));
        match timeout(FACTS_TIMEOUT, self.of_control(&address)).await {
            Ok(Some(Ok(page))) => page.data.as_bool().unwrap_or(true),
            _ => true,
        }
    }

    /// Answers whether commands accept the id in `id=`.
    async fn id_accepted_page(&self, call: &ApiRequest) -> ApiResult {
        let state = self.consensus()?.state();
        Ok(endpoint::ID_ACCEPTED_PAGE.answer(&is_accepted_id(&state, call.filters().get("id"))))
    }
}
