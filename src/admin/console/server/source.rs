//! The console's data source and its credentials. On a node, the console calls the node's own API. On an
//! operator's machine, it queries the hosts over ssh like any command, so it survives the loss of any host and runs no
//! JavaScript from them.

use std::sync::Arc;

use axum::{
    http::{Method, StatusCode},
    response::Response,
};
use postroad_client::Client;
use postroad_cluster::id::Name;
use postroad_host::{
    api::exchange::status_of,
    output::{errors::Failure, result::Output},
};
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, Semaphore};

use super::responses::plain;
use crate::{
    api::server::ConsoleApi,
    console::{
        actions::{ActionFiles, Identity, Role},
        listener::Authenticator,
        metrics,
        page::read,
        sessions::hash,
    },
    model::overview::Overview,
};

#[derive(Clone)]
pub(super) enum Source {
    Node(Arc<NodeSide>),
    Afar(Arc<RemoteSide>),
}

pub(super) struct NodeSide {
    pub(super) api: ConsoleApi,
    /// The token and audit files. `may_act` controls whether the Audit page allows actions.
    pub(super) actions: ActionFiles,
    pub(super) may_act: bool,
    pub(super) authenticator: Authenticator,
    pub(super) totals: Mutex<metrics::Totals>,
}

pub(super) struct RemoteSide {
    pub(super) client: Client,
    /// Limits the number of concurrent requests.
    pub(super) requests: Semaphore,
    pub(super) user: Name,
    pub(super) key_hash: String,
    /// The URL at which the node's own console is forwarded, for its metrics and its Audit page.
    pub(super) node_url: String,
}

impl RemoteSide {
    pub(super) fn node_address(&self, path: &str) -> String {
        format!("{}{path}", self.node_url)
    }
}

impl Source {
    /// Fetches the page at an API path, which may include a query.
    pub(super) async fn get(&self, address: &str) -> Result<Output, Failure> {
        match self {
            Self::Node(node) => node.api.get(address).await,
            Self::Afar(afar) => {
                let _permit = afar.requests.acquire().await;
                Box::pin(afar.client.request(Method::GET, address, None)).await
            }
        }
    }

    /// Fetches and deserializes a page's model.
    pub(super) async fn model<T: DeserializeOwned>(&self, address: &str) -> Result<T, Failure> {
        read(&self.get(address).await?)
    }

    /// Fetches a page as an HTTP response with JSON. `known` is the client's `If-None-Match` header.
    pub(super) async fn respond(&self, address: &str, known: &str) -> Response {
        if let Self::Node(node) = self {
            return node.api.respond(address, known).await;
        }
        match self.get(address).await {
            Ok(output) => plain(StatusCode::OK, "application/json", output.envelope().to_string()),
            Err(failure) => plain(status_of(&failure), "application/json", failure.envelope().to_string()),
        }
    }

    /// The name of the responding node.
    pub(super) fn node<'a>(&'a self, overview: Option<&'a Overview>) -> &'a str {
        match self {
            Self::Node(node) => node.api.node(),
            Self::Afar(_) => overview.map_or("", |overview| &overview.node),
        }
    }

    /// Returns the holder of a token or key, or `None` if it is not valid.
    pub(super) async fn identify(&self, secret: &str) -> Result<Option<Identity>, Failure> {
        match self {
            Self::Node(node) => node.authenticator.identify(secret).await,
            Self::Afar(afar) => {
                let is_valid = hash(secret) == afar.key_hash;
                Ok(is_valid.then(|| Identity { name: afar.user.clone(), role: Role::Operate }))
            }
        }
    }
}
