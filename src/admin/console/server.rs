//! The console's HTTP server. It serves each page as HTML or JSON at the same URL, and streams updates to open pages.
//!
//! Other websites must not be able to read the console through a user's browser. Requests must therefore be addressed
//! to a name of this host, and responses forbid framing, third-party scripts and caching.
//!
//! - `public`: the allowlist of what needs no credential
//! - `access`: credentials, and the end of their streams
//! - `request`: the head of a request
//! - `pages`: pages as HTML or JSON, recordings, and metrics
//! - `live`: the stream that updates an open page
//! - `overview`, `host`, `workload`: pages that combine several API responses
//! - `operating`: operation forms, and the requests that only operators may make
//! - `acting`: the forms of the Audit page
//! - `source`: where the data comes from
//! - `afar`: the console on an operator's machine

mod access;
mod acting;
#[doc(hidden)]
pub mod afar;
mod host;
mod live;
mod operating;
mod overview;
mod pages;
mod public;
mod request;
mod responses;
mod source;
mod subjects;
mod workload;

use std::{ffi::OsString, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::{ConnectInfo, Request, State},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use postroad_host::{
    api::local_client::is_local_host,
    output::errors::Failure,
    system::{certificate::TlsAcceptor, handover},
};
use tokio::{sync::Semaphore, task::JoinHandle};

pub use self::responses::plain;
use self::{
    access::Credential,
    live::Content,
    public::{OpenRoute, SIGN_IN},
    request::RequestHead,
    responses::{redirect, refusal},
    source::{NodeSide, Source},
};
use super::{
    actions::ActionFiles,
    gate::AcceptGate,
    listener::{Authenticator, Peer, TlsListener},
    operate::{catalog::operation_at, runner::Runner},
};
use crate::{api::server::ConsoleApi, model::query::Query};

/// The maximum number of concurrent requests. Further requests wait, so that many browsers cannot slow the node down.
const CONCURRENT_REQUESTS_MAX: usize = 8;

pub const STYLE: &str = concat!(
    include_str!("style.css"),
    include_str!("style/operate.css"),
    include_str!("style/logs.css"),
    include_str!("style/workload.css"),
    include_str!("style/usage.css"),
    include_str!("style/fleet.css"),
    include_str!("style/host.css"),
);
const SCRIPT: &str = concat!(include_str!("access.js"), include_str!("script.js"));
const OPERATE_SCRIPT: &str = concat!(include_str!("operate.js"), include_str!("logs.js"));
pub const ICON: &str = include_str!("icon.svg");

/// The state of the server.
#[derive(Clone)]
struct Console {
    source: Source,
    runner: Arc<Runner>,
    gate: Arc<AcceptGate>,
    followed: Arc<Semaphore>,
    answered: Arc<Semaphore>,
}

impl Console {
    /// `flags` are the flags that point a command at the same cluster.
    fn new(source: Source, flags: Vec<OsString>) -> Self {
        Self {
            source,
            runner: Arc::new(Runner::new(flags)),
            gate: Arc::default(),
            followed: Arc::new(Semaphore::new(live::STREAMS_MAX)),
            answered: Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX)),
        }
    }

    async fn serve(self, tls_listener: TlsListener) -> std::io::Result<()> {
        let app = Router::new().fallback(handle_request).with_state(self);
        axum::serve(tls_listener, app.into_make_service_with_connect_info::<Peer>()).await
    }
}

/// A running console server.
#[derive(Debug)]
pub struct ConsoleServer {
    pub address: SocketAddr,
    gate: Arc<AcceptGate>,
    server: JoinHandle<()>,
}

impl ConsoleServer {
    /// Stops the server immediately. Changes that a command already requested continue in the cluster.
    pub fn stop(self) {
        self.server.abort();
    }

    /// Pauses the server for a handover. Accepted clients are served, and new connections wait in the backlog.
    pub async fn pause(&self) {
        self.gate.close().await;
    }

    /// Undoes [`Self::pause`].
    pub fn resume(&self) {
        self.gate.open();
    }
}

/// Serves the console at `address`. It allows actions if `may_act` is set, and uses TLS if `tls_acceptor` is given.
///
/// # Errors
///
/// Fails if the address cannot be bound.
#[allow(clippy::unused_async, reason = "its signature is released, and it needs a runtime")]
pub async fn serve(
    address: SocketAddr,
    tls_acceptor: Option<TlsAcceptor>,
    api: ConsoleApi,
    actions: ActionFiles,
    may_act: bool,
) -> Result<ConsoleServer, Failure> {
    let failed = |error: std::io::Error| {
        Failure::failed("CONSOLE_SOCKET", format!("the console could not listen on {address}: {error}"))
            .hint("Free the address, or set another one in console.listen")
    };
    let (listener, keeping) = handover::kept::tcp(address).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    // While the port was free, another user could have served a page from it and read a browser's key.
    if !keeping.is_claimed() {
        actions.sessions().end_all().map_err(failed)?;
    }
    let data = actions.tokens.parent().unwrap_or(&actions.tokens);
    let flags = vec!["--node".into(), api.socket().into(), "--data".into(), data.into()];
    let authenticator = Authenticator::new(actions.clone());
    let node = NodeSide { api, actions, may_act, authenticator, totals: tokio::sync::Mutex::default() };
    let console = Console::new(Source::Node(Arc::new(node)), flags);
    let gate = Arc::clone(&console.gate);
    let tls_listener = TlsListener::new(listener, Arc::clone(&gate), tls_acceptor);
    let server = tokio::spawn(async move {
        let _keeping = keeping;
        if let Err(error) = console.serve(tls_listener).await {
            tracing::error!(%error, "console stopped");
        }
    });
    tracing::info!(%address, "console listening");
    Ok(ConsoleServer { address, gate, server })
}

async fn handle_request(
    State(console): State<Console>,
    ConnectInfo(from): ConnectInfo<Peer>,
    request: Request,
) -> Response {
    let gate = Arc::clone(&console.gate);
    let _request = gate.request().await;
    let mut response = Box::pin(route(console, from, request)).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (
            "content-security-policy",
            "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
             form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
        ),
        ("x-content-type-options", "nosniff"),
        // With `no-referrer`, browsers would send "null" as the action form's origin.
        ("referrer-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Decides what the sender of a request may see.
async fn route(console: Console, Peer(from): Peer, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let request = RequestHead::new(parts);
    let open_route = OpenRoute::of(&request);
    if from.ip().to_canonical().is_loopback() {
        // A remote request needs no such check, because a browser has no token for another site's name.
        if !is_local_host(request.header(header::HOST)) {
            let failure = Failure::refused("HOST_FOREIGN", "the console only accepts requests addressed to this host")
                .hint("Use http://127.0.0.1 and its port");
            return plain(StatusCode::FORBIDDEN, "text/plain", failure.to_string());
        }
        if let Some(route) = open_route {
            return console.serve_open(route, &request, body).await;
        }
        if request.secret().is_none() && request.path != SIGN_IN {
            return console.serve_summary(&request).await;
        }
    }
    let credential = match Credential::verify(&console.source, &request).await {
        Ok(credential) => credential,
        Err(failure) => return access::denied(from, &request, &failure),
    };
    let source = console.source.clone();
    let response = match open_route {
        Some(route) => console.serve_open(route, &request, body).await,
        None => serve_authenticated(console, &credential, &request, body).await,
    };
    credential.limit(source, response)
}

async fn serve_authenticated(console: Console, credential: &Credential, request: &RequestHead, body: Body) -> Response {
    let RequestHead { path, query, .. } = request;
    if request.is_post() && operating::handles_post(path) {
        return console.operate(credential, request, body).await;
    }
    if !request.is_read() {
        return plain(StatusCode::METHOD_NOT_ALLOWED, "text/plain", "this address is read-only: use GET");
    }
    if let Some(operation) = operation_at(path) {
        return console.form_page(operation, path, query).await;
    }
    if pages::shows_output(path)
        && let Err(failure) = credential.operator()
    {
        return refusal(&failure);
    }
    match path.as_str() {
        SIGN_IN => redirect("/"),
        _ if path.starts_with("/live/") => {
            console.follow(Content::Page { path: path["/live".len()..].to_owned(), query: query.clone() })
        }
        // The trace search form, which works without JavaScript.
        "/trace" => redirect(&Query::default().address(&format!("/trace/{}", query.get("id").trim()))),
        _ if path.starts_with("/recording/") => console.recording(path, query).await,
        _ if request.wants_json() || path.starts_with("/api/") => {
            console.json(path, query, request.header(header::IF_NONE_MATCH)).await
        }
        _ => console.render_page(path, query).await.into_response(),
    }
}
