//! Where a console gets its answers, and how it knows an operator. A node asks itself. On an operator's machine, the
//! console asks the hosts over ssh as a command does, so it outlives any of them, and runs no script of theirs.

use std::{net::SocketAddr, sync::Arc};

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
        actions::{ActionFiles, Role},
        listener::{Authenticator, Requester, token_in},
        metrics,
        page::read,
        sessions::hash,
    },
    model::overview::Overview,
};

#[derive(Clone)]
pub(super) enum Source {
    Node(Arc<NodeSide>),
    Afar(Arc<AfarSide>),
}

pub(super) struct NodeSide {
    pub(super) api: ConsoleApi,
    /// The files for actions, and whether the page Act allows them.
    pub(super) actions: ActionFiles,
    pub(super) may_act: bool,
    pub(super) authenticator: Authenticator,
    pub(super) totals: Mutex<metrics::Totals>,
}

pub(super) struct AfarSide {
    pub(super) client: Client,
    /// Held during a request.
    pub(super) requests: Semaphore,
    pub(super) user: Name,
    pub(super) key_hash: String,
    /// Where the node's own console is passed through, for its metrics and its page Act.
    pub(super) node_url: String,
}

impl AfarSide {
    pub(super) fn node_address(&self, path: &str) -> String {
        format!("{}{path}", self.node_url)
    }
}

impl Source {
    /// The page at a path of the API, with its query.
    pub(super) async fn get(&self, address: &str) -> Result<Output, Failure> {
        match self {
            Self::Node(node) => node.api.get(address).await,
            Self::Afar(afar) => {
                let _permit = afar.requests.acquire().await;
                Box::pin(afar.client.request(Method::GET, address, None)).await
            }
        }
    }

    /// The model at that address.
    pub(super) async fn model<T: DeserializeOwned>(&self, address: &str) -> Result<T, Failure> {
        read(&self.get(address).await?)
    }

    /// The same page as a response in JSON, for a client that has sent this `If-None-Match`.
    pub(super) async fn respond(&self, address: &str, known: &str) -> Response {
        if let Self::Node(node) = self {
            return node.api.respond(address, known).await;
        }
        match self.get(address).await {
            Ok(output) => plain(StatusCode::OK, "application/json", output.envelope().to_string()),
            Err(failure) => plain(status_of(&failure), "application/json", failure.envelope().to_string()),
        }
    }

    /// The node that answers.
    pub(super) fn node<'a>(&'a self, overview: Option<&'a Overview>) -> &'a str {
        match self {
            Self::Node(node) => node.api.node(),
            Self::Afar(_) => overview.map_or("", |overview| &overview.node),
        }
    }

    /// The reader of a request from this address, with this header `authorization`.
    pub(super) async fn visitor(&self, from: SocketAddr, authorization: &str) -> Result<Requester, Failure> {
        match self {
            Self::Node(node) => node.authenticator.visitor(from, authorization).await,
            // It listens on loopback alone.
            Self::Afar(_) => Ok(Requester::Local),
        }
    }

    /// The operator whose key or token is in this header `authorization`.
    pub(super) async fn operator(&self, authorization: &str) -> Result<Name, Failure> {
        let hint = "Open the address that postroad console --web prints";
        let Some(secret) = token_in(authorization) else {
            return Err(Failure::refused("TOKEN_MISSING", "only an operator may do this").hint(hint));
        };
        match self {
            Self::Afar(afar) if hash(&secret) == afar.key_hash => Ok(afar.user.clone()),
            Self::Afar(_) => Err(Failure::refused("TOKEN_WRONG", "this is not the key of this console").hint(hint)),
            Self::Node(node) => match node.actions.authenticate(&secret, Role::Operate) {
                Err(failure) if failure.code == "TOKEN_WRONG" => {
                    node.authenticator.wait().await?;
                    let token = "postroad console --make-token NAME --role operate";
                    Err(failure.hint(format!("{hint}, or make a token on this host: {token}")))
                }
                found => found,
            },
        }
    }
}
