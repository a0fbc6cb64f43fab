//! The API client. It sends requests to a node of any release and returns the JSON responses.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use hyper::Method;
use postroad_api::{Failure, Output, Request, compat, endpoint, request::Call};
use postroad_core::trace::TraceId;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::Runtime,
};

use crate::{
    answer::read,
    connect::Connector,
    exchange::{exchange, upgrade},
    remote::Remote,
    ssh::Target,
};

/// A response with its entity tag, or `None` if the tag matches the one that the client sent (304 Not Modified).
type Tagged = Option<(Output, String)>;

/// The trace ID of the last change sent by a client created with [`Client::noting`]. Clones share the same value.
#[derive(Clone, Debug, Default)]
pub struct LastChange(Arc<Mutex<Option<TraceId>>>);

impl LastChange {
    /// Returns the trace ID, or `None` if no change was sent.
    pub fn trace(&self) -> Option<TraceId> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the response's trace ID, if it has one.
    pub fn note(&self, output: &Output) {
        if output.trace.is_some() {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = output.trace;
        }
    }
}

/// A client for a node's API, over a Unix socket or ssh.
#[derive(Clone, Debug)]
pub struct Client {
    connector: Connector,
    last_change: Option<LastChange>,
    expected_version: Option<u64>,
}

impl Client {
    /// Creates a client for the node that listens on `socket`. If no node is running, the error suggests the command
    /// `start`.
    pub const fn new(socket: PathBuf, start: String) -> Self {
        Self {
            connector: Connector::Socket { path: socket, start, hint: None },
            last_change: None,
            expected_version: None,
        }
    }

    /// Creates a client that uses the first of these hosts to respond. Clones share their connections.
    #[doc(hidden)]
    pub fn over_ssh(targets: Vec<Target>) -> Self {
        let remote = Remote::new(targets, &["postroad", "connect"]);
        Self { connector: Connector::Ssh(Arc::new(remote)), last_change: None, expected_version: None }
    }

    /// Makes an ssh client cache its current host in `file`. See [`Remote::remember_in`].
    #[doc(hidden)]
    pub fn remember_in(&self, file: PathBuf) {
        if let Some(remote) = self.connector.remote() {
            remote.remember_in(file);
        }
    }

    /// Creates a client for a socket that has no node to start. If connecting fails, the error shows `hint` instead.
    #[doc(hidden)]
    pub const fn without_node(socket: PathBuf, hint: String) -> Self {
        let connector = Connector::Socket { path: socket, start: String::new(), hint: Some(hint) };
        Self { connector, last_change: None, expected_version: None }
    }

    /// The host that responded most recently, or `None` if the client uses a local socket.
    #[doc(hidden)]
    pub fn target(&self) -> Option<&Target> {
        self.connector.remote()?.current()
    }

    /// Whether another request over ssh would be cheap, because it needs no login and no wait for a leader.
    pub fn is_connected_to_leader(&self) -> bool {
        self.connector.remote().is_some_and(Remote::has_leader)
    }

    /// Explains why other hosts were skipped.
    #[doc(hidden)]
    pub fn skipped(&self) -> Vec<String> {
        self.connector.remote().map_or_default(Remote::skipped)
    }

    /// Opens a raw connection to the API, for callers that only proxy bytes.
    #[doc(hidden)]
    pub async fn open(&self) -> Result<tokio::net::UnixStream, Failure> {
        let (stream, login) = self.connector.connect().await?;
        if let Some(login) = login {
            login.detach();
        }
        Ok(stream)
    }

    /// Makes [`call`](Self::call) and [`send`](Self::send) record the trace ID of each change in `last_change`.
    #[must_use]
    pub fn noting(self, last_change: LastChange) -> Self {
        Self { last_change: Some(last_change), ..self }
    }

    /// Sets the version that [`Self::send_if_unchanged`] requires.
    #[doc(hidden)]
    #[must_use]
    pub fn expecting(self, expected_version: Option<u64>) -> Self {
        Self { expected_version, ..self }
    }

    /// Sends a change that fails with `PLAN_STALE` if its subject is not at the version from [`Self::expecting`].
    #[doc(hidden)]
    pub fn send_if_unchanged<A>(&self, request: Request<A>) -> Result<Output, Failure> {
        let expected = self.expected_version.map_or_default(|version| version.to_string());
        self.send(request.query("expected", &expected))
    }

    /// The path of the API socket. It is empty for an ssh client.
    pub fn socket(&self) -> &Path {
        self.connector.socket()
    }

    /// Sends a request, blocks until the response arrives, and deserializes it. In async code, use [`Client::fetch`].
    ///
    /// # Errors
    ///
    /// Fails like [`Client::send`], and also if the response has an unknown format.
    pub fn call<A: DeserializeOwned>(&self, request: Request<A>) -> Result<(A, Output), Failure> {
        let output = self.send(request)?;
        Ok((read(&output)?, output))
    }

    /// Sends a request and blocks until the response arrives. The caller adds the human-readable text to the output.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running, does not respond, or returns an error.
    #[allow(clippy::needless_pass_by_value, reason = "a request is made for one call")]
    pub fn send<A>(&self, request: Request<A>) -> Result<Output, Failure> {
        self.block_on(&request.call)
    }

    fn block_on(&self, call: &Call) -> Result<Output, Failure> {
        let output = runtime()?.block_on(self.fetch_call(call))?;
        if let Some(last_change) = &self.last_change {
            last_change.note(&output);
        }
        Ok(output)
    }

    /// Sends a request from async code.
    ///
    /// # Errors
    ///
    /// See [`Client::send`].
    pub fn fetch<'a, A>(&'a self, request: &'a Request<A>) -> impl Future<Output = Result<Output, Failure>> {
        self.fetch_call(&request.call)
    }

    /// Sends a conditional request and returns the response with its entity tag, or `None` if the tag is still `known`.
    ///
    /// # Errors
    ///
    /// See [`Client::send`].
    pub fn fetch_changed<'a, A>(
        &'a self,
        request: &'a Request<A>,
        known: &'a str,
    ) -> impl Future<Output = Result<Option<(Output, String)>, Failure>> {
        self.fetch_tagged(&request.call, known)
    }

    async fn fetch_call(&self, call: &Call) -> Result<Output, Failure> {
        let response = self.fetch_tagged(call, "").await?;
        Ok(without_tag(response))
    }

    async fn fetch_tagged(&self, call: &Call, known: &str) -> Result<Tagged, Failure> {
        self.send_request(call.method, &call.address(), call.body.as_ref(), known).await
    }

    /// Sends a request to an arbitrary path. The caller adds the human-readable text to the output.
    ///
    /// # Errors
    ///
    /// See [`Client::send`].
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Output, Failure> {
        let response = self.send_request(method.as_str(), path, body, "").await?;
        Ok(without_tag(response))
    }

    /// Sends a conditional GET to an arbitrary path. Returns the response with its entity tag, or `None` if the tag is
    /// still `known`.
    ///
    /// # Errors
    ///
    /// See [`Client::send`].
    pub async fn changed(&self, path: &str, known: &str) -> Result<Option<(Output, String)>, Failure> {
        self.send_request("GET", path, None, known).await
    }

    /// Sends a request to a node of any release. Renamed fields appear in the response under both their old and new
    /// names.
    async fn send_request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        known: &str,
    ) -> Result<Tagged, Failure> {
        // Over ssh, retry on the next host if this host is not a control node.
        let mut asked = Vec::new();
        let mut response = loop {
            match exchange(&self.connector, method, path, body, known).await {
                Err(failure) if self.connector.should_try_next_host(&failure, &mut asked) => {}
                response => break response,
            }
        };
        // An older node may only know this route by its old path.
        if let Err(failure) = &response
            && let Some(old_address) = compat::old_address(method, path, failure)
        {
            let old_body = body.map(compat::old_body);
            response = exchange(&self.connector, method, &old_address, old_body.as_ref(), known).await;
        }
        match &mut response {
            Ok(Some((output, _))) => {
                compat::add_new_names(path, &mut output.data);
                compat::add_old_names(path, &mut output.data, None);
            }
            // Releases never remove routes or request fields, so a node that does not recognize the request is older.
            Err(failure) if compat::is_unknown_request(failure) && endpoint::exists(method, path) => {
                *failure = too_old(failure);
            }
            Ok(None) | Err(_) => {}
        }
        response
    }

    /// Sends an HTTP upgrade request and returns the connection, which then uses `protocol`.
    #[doc(hidden)]
    pub async fn upgrade<A>(
        &self,
        request: &Request<A>,
        protocol: &str,
    ) -> Result<impl AsyncRead + AsyncWrite + Unpin + use<A>, Failure> {
        // Over ssh, retry on the next host if this host is not a control node.
        let mut asked = Vec::new();
        let upgraded = loop {
            match upgrade(&self.connector, &request.call, protocol).await {
                Err(failure) if self.connector.should_try_next_host(&failure, &mut asked) => {}
                upgraded => break upgraded,
            }
        };
        upgraded.map_err(|failure| if compat::is_unknown_request(&failure) { too_old(&failure) } else { failure })
    }
}

fn without_tag(response: Tagged) -> Output {
    response.map_or_default(|(output, _tag)| output)
}

fn too_old(unknown: &Failure) -> Failure {
    Failure::refused("NODE_TOO_OLD", format!("the node runs an older release than this command: {}", unknown.message))
        .hint("Upgrade the node, or use the same release of postroad as the node")
}

/// Creates a single-threaded runtime for short-lived code that sends requests.
///
/// # Errors
///
/// Fails if the operating system cannot provide the resources for a runtime.
pub fn runtime() -> Result<Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::failed("NO_RUNTIME", format!("could not start the command's runtime: {error}")))
}

#[cfg(test)]
mod tests;
