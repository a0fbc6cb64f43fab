//! The building blocks of the API: routes, their handlers, and requests.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
};

use hyper::upgrade::OnUpgrade;
use postroad_api::{
    request::{Endpoint, Pattern},
    types::deploy_key::DeployKey,
};
use postroad_host::output::{errors::Failure, result::Output};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{ApiResult, ApiState, compat};
use crate::model::query::Query;

/// A route and its handler.
pub(super) struct Route {
    pub(super) pattern: Pattern,
    pub(super) open_to: OpenTo,
    /// Whether the response depends only on the node's snapshot. If so, a client can long-poll for changes.
    pub(super) is_snapshot_only: bool,
    pub(super) handler: &'static dyn Handler,
}

/// Who may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenTo {
    /// Commands, either on this host or forwarded by other control nodes.
    Commands,
    /// Only commands on this host.
    ThisHost,
    /// Commands, and control nodes that forward console actions.
    Consoles,
    /// Only control nodes.
    ControlNodes,
    /// Like `Commands`, for a page that may contain secrets. Among other nodes, only operators' nodes may read it.
    Operators,
}

/// Creates a route for an endpoint, open to commands.
pub(super) const fn serve(pattern: Pattern, handler: &'static dyn Handler) -> Route {
    Route { pattern, open_to: OpenTo::Commands, is_snapshot_only: false, handler }
}

impl Route {
    /// Sets who may use the route.
    pub(super) const fn open_to(self, open_to: OpenTo) -> Self {
        Self { open_to, ..self }
    }

    /// Marks the route's response as depending only on the node's snapshot.
    pub(super) const fn snapshot_only(self) -> Self {
        Self { is_snapshot_only: true, ..self }
    }

    /// The path parameter, if the route matches the path.
    pub(super) fn parameter<'a>(&self, path: &'a str) -> Option<&'a str> {
        compat::parameter(self.pattern.path, path)
    }

    pub(super) const fn is_for(&self, forwarded: bool) -> bool {
        match self.open_to {
            OpenTo::Commands | OpenTo::Consoles | OpenTo::Operators => true,
            OpenTo::ThisHost => !forwarded,
            OpenTo::ControlNodes => forwarded,
        }
    }
}

/// A route's handler: a method of [`ApiState`] such as `async fn link_list(&self, call: &ApiRequest) -> ApiResult`.
pub(super) trait Handler: Sync {
    /// Handles a request.
    fn answer<'a>(&self, api: &'a ApiState, call: &'a ApiRequest) -> HandlerFuture<'a>;
}

/// A handler's boxed future.
type HandlerFuture<'a> = Pin<Box<dyn Future<Output = ApiResult> + Send + 'a>>;

impl<F: for<'a> AsyncMethod<'a> + Sync> Handler for F {
    fn answer<'a>(&self, api: &'a ApiState, call: &'a ApiRequest) -> HandlerFuture<'a> {
        Box::pin(self.call(api, call))
    }
}

/// Names the future of an async method that borrows from both arguments, which a plain `Fn` bound cannot express.
trait AsyncMethod<'a> {
    type Future: Future<Output = ApiResult> + Send + 'a;

    fn call(&self, api: &'a ApiState, call: &'a ApiRequest) -> Self::Future;
}

impl<'a, F, A> AsyncMethod<'a> for F
where
    F: Fn(&'a ApiState, &'a ApiRequest) -> A,
    A: Future<Output = ApiResult> + Send + 'a,
{
    type Future = A;

    fn call(&self, api: &'a ApiState, call: &'a ApiRequest) -> A {
        self(api, call)
    }
}

/// The connection's deploy key, if it has one. Once set, it cannot be changed.
#[derive(Clone, Default)]
pub(super) struct Caller(pub(super) Arc<OnceLock<DeployKey>>);

/// One request.
#[derive(Clone)]
pub(super) struct ApiRequest {
    /// `GET`, `POST` or `DELETE`.
    pub(super) method: String,
    /// The path without its query.
    pub(super) path: String,
    /// The query, without its question mark.
    pub(super) query: String,
    /// The parameter in the path.
    pub(super) parameter: String,
    pub(super) body: Vec<u8>,
    /// Whether another control node forwarded the request. A request is never forwarded twice.
    pub(super) forwarded: bool,
    /// Whether the request used the route's old path.
    pub(super) is_old: bool,
    /// Resolves to the upgraded connection after the response, if the client asked for a command's streams.
    pub(super) upgrade: Option<OnUpgrade>,
    pub(super) caller: Caller,
}

impl ApiRequest {
    pub(super) fn new(method: &str, uri: &str, body: Vec<u8>) -> Self {
        let renamed = compat::new_address(method, uri);
        let uri = renamed.as_deref().unwrap_or(uri);
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        Self {
            method: method.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            parameter: String::new(),
            body: if renamed.is_some() { compat::new_body(body) } else { body },
            forwarded: false,
            is_old: renamed.is_some(),
            upgrade: None,
            caller: Caller::default(),
        }
    }

    /// Deserializes the body into the endpoint's request type.
    pub(super) fn read<P, T: DeserializeOwned, A>(&self, _: Endpoint<P, T, A>) -> Result<T, Failure> {
        // The parser's message may quote the body, which may hold a passphrase, so only the position is reported.
        serde_json::from_slice(&self.body).map_err(|error| {
            let at = format!("line {}, column {}", error.line(), error.column());
            Failure::usage(format!("{} {} {} is invalid ({at})", compat::BAD_BODY, self.method, self.path))
                .hint("If a postroad command sent this request, use the same release as the node")
        })
    }

    /// The parsed query string.
    pub(super) fn filters(&self) -> Query {
        Query::parse(&self.query)
    }

    /// The path relative to `/api/`, as used in route patterns.
    pub(super) fn route_path(&self) -> Option<&str> {
        self.path.trim_matches('/').strip_prefix("api/")
    }

    /// The requested console page, if this is a page request.
    pub(super) fn page(&self) -> Option<&str> {
        self.route_path()?.strip_prefix("console/").filter(|_| self.method == "GET")
    }
}

/// Builds the response for an endpoint that declares no response type.
pub(super) fn data(value: impl serde::Serialize) -> Output {
    // This cannot fail: responses are plain structs, or maps with string or number keys.
    Output { data: serde_json::to_value(value).unwrap_or(Value::Null), ..Output::default() }
}
