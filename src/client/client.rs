//! Requests to a node of any release: one request, one JSON answer.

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

/// An answer with its HTTP entity tag, or `None` if the answer still has the tag that the client sent.
type Tagged = Option<(Output, String)>;

/// The trace of the last change that was sent through a [noting](Client::noting) client. Clones share one value.
#[derive(Clone, Debug, Default)]
pub struct LastChange(Arc<Mutex<Option<TraceId>>>);

impl LastChange {
    /// The trace, if there was a change.
    pub fn trace(&self) -> Option<TraceId> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the trace of an answer, if it has one.
    pub fn note(&self, output: &Output) {
        if output.trace.is_some() {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = output.trace;
        }
    }
}

/// The connection to a node.
#[derive(Clone, Debug)]
pub struct Client {
    connector: Connector,
    last_change: Option<LastChange>,
}

impl Client {
    /// A client of the node behind `socket`. If no node runs there, the error suggests the command `start`.
    pub const fn new(socket: PathBuf, start: String) -> Self {
        Self { connector: Connector::Socket { path: socket, start, hint: None }, last_change: None }
    }

    /// A client of the node on the first of these hosts that answers. Its clones share their connections.
    #[doc(hidden)]
    pub fn over_ssh(targets: Vec<Target>) -> Self {
        let remote = Remote::new(targets, &["postroad", "connect"]);
        Self { connector: Connector::Ssh(Arc::new(remote)), last_change: None }
    }

    /// Makes a client over ssh remember its host in `file`: see [`Remote::remember_in`].
    #[doc(hidden)]
    pub fn remember_in(&self, file: PathBuf) {
        if let Some(remote) = self.connector.remote() {
            remote.remember_in(file);
        }
    }

    /// A client of a socket for which there is no node to start. `hint` says what to do instead.
    #[doc(hidden)]
    pub const fn without_node(socket: PathBuf, hint: String) -> Self {
        let connector = Connector::Socket { path: socket, start: String::new(), hint: Some(hint) };
        Self { connector, last_change: None }
    }

    /// The host that has answered last, unless the client uses a socket.
    #[doc(hidden)]
    pub fn target(&self) -> Option<&Target> {
        self.connector.remote()?.current()
    }

    /// The reasons for which other hosts were skipped.
    #[doc(hidden)]
    pub fn skipped(&self) -> Vec<String> {
        self.connector.remote().map(Remote::skipped).unwrap_or_default()
    }

    /// Opens a connection to the API, for a caller that only passes bytes on.
    #[doc(hidden)]
    pub async fn open(&self) -> Result<tokio::net::UnixStream, Failure> {
        let (stream, login) = self.connector.connect().await?;
        if let Some(login) = login {
            login.detach();
        }
        Ok(stream)
    }

    /// The same client, whose [`call`](Self::call) and [`send`](Self::send) note the trace of each change.
    #[must_use]
    pub fn noting(self, last_change: LastChange) -> Self {
        Self { last_change: Some(last_change), ..self }
    }

    /// The API's socket. It is empty for a client that goes over ssh.
    pub fn socket(&self) -> &Path {
        self.connector.socket()
    }

    /// Sends a request, blocks until it is answered, and reads the answer. Async code uses [`Client::fetch`].
    ///
    /// # Errors
    /// Those of [`Client::send`], and when the answer has an unknown format.
    pub fn call<A: DeserializeOwned>(&self, request: Request<A>) -> Result<(A, Output), Failure> {
        let output = self.send(request)?;
        Ok((read(&output)?, output))
    }

    /// Sends a request and blocks until it is answered. The output has no text for people yet.
    ///
    /// # Errors
    /// When the node does not run, does not answer, or answers with a failure.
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
    /// Those of [`Client::send`].
    pub fn fetch<'a, A>(&'a self, request: &'a Request<A>) -> impl Future<Output = Result<Output, Failure>> {
        self.fetch_call(&request.call)
    }

    /// Reads an answer with its tag. Returns `None` if its tag is still `known`.
    ///
    /// # Errors
    /// Those of [`Client::send`].
    pub fn fetch_changed<'a, A>(
        &'a self,
        request: &'a Request<A>,
        known: &'a str,
    ) -> impl Future<Output = Result<Option<(Output, String)>, Failure>> {
        self.fetch_tagged(&request.call, known)
    }

    async fn fetch_call(&self, call: &Call) -> Result<Output, Failure> {
        let answer = self.fetch_tagged(call, "").await?;
        Ok(without_tag(answer))
    }

    async fn fetch_tagged(&self, call: &Call, known: &str) -> Result<Tagged, Failure> {
        self.ask(call.method, &call.address(), call.body.as_ref(), known).await
    }

    /// Sends a request to any path. The output has no text for people yet.
    ///
    /// # Errors
    /// Those of [`Client::send`].
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Output, Failure> {
        let answer = self.ask(method.as_str(), path, body, "").await?;
        Ok(without_tag(answer))
    }

    /// Reads the page at any path with its tag. Returns `None` if its tag is still `known`.
    ///
    /// # Errors
    /// Those of [`Client::send`].
    pub async fn changed(&self, path: &str, known: &str) -> Result<Option<(Output, String)>, Failure> {
        self.ask("GET", path, None, known).await
    }

    /// Asks a node of any release. A field that was renamed is in the answer under both its old and its new name.
    async fn ask(&self, method: &str, path: &str, body: Option<&Value>, known: &str) -> Result<Tagged, Failure> {
        // Over ssh, the request goes on to the next host if this one is no control node.
        let mut asked = Vec::new();
        let mut answer = loop {
            match exchange(&self.connector, method, path, body, known).await {
                Err(failure) if self.connector.passes_on(&failure, &mut asked) => {}
                answer => break answer,
            }
        };
        // An older node may know the route only under its earlier address.
        if let Err(failure) = &answer
            && let Some(old_address) = compat::old_address(method, path, failure)
        {
            let old_body = body.map(compat::old_body);
            answer = exchange(&self.connector, method, &old_address, old_body.as_ref(), known).await;
        }
        match &mut answer {
            Ok(Some((output, _))) => {
                compat::add_new_names(path, &mut output.data);
                compat::add_old_names(path, &mut output.data, None);
            }
            // Releases never drop a route or a field of a request. So a node that does not know ours must be older.
            Err(failure) if compat::is_unknown_request(failure) && endpoint::exists(method, path) => {
                *failure = too_old(failure);
            }
            Ok(None) | Err(_) => {}
        }
        answer
    }

    /// Sends a request, and returns its connection, which then speaks `protocol`.
    #[doc(hidden)]
    pub async fn upgrade<A>(
        &self,
        request: &Request<A>,
        protocol: &str,
    ) -> Result<impl AsyncRead + AsyncWrite + Unpin + use<A>, Failure> {
        // Over ssh, the request goes on to the next host if this one is no control node.
        let mut asked = Vec::new();
        let upgraded = loop {
            match upgrade(&self.connector, &request.call, protocol).await {
                Err(failure) if self.connector.passes_on(&failure, &mut asked) => {}
                upgraded => break upgraded,
            }
        };
        upgraded.map_err(|failure| if compat::is_unknown_request(&failure) { too_old(&failure) } else { failure })
    }
}

fn without_tag(answer: Tagged) -> Output {
    answer.map(|(output, _tag)| output).unwrap_or_default()
}

fn too_old(unknown: &Failure) -> Failure {
    Failure::refused("NODE_TOO_OLD", format!("the node runs an older release than this command: {}", unknown.message))
        .hint("Upgrade the node, or use the same release of postroad as the node")
}

/// A runtime on this thread, for code that sends requests and ends.
///
/// # Errors
/// When the operating system cannot provide one.
pub fn runtime() -> Result<Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::failed("NO_RUNTIME", format!("could not start the command's runtime: {error}")))
}

#[cfg(test)]
mod tests;
