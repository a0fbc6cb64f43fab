//! The console's HTTP server. It serves each page as HTML or JSON at the same URL, and streams updates to open pages.
//!
//! Other websites must not be able to read the console through a user's browser. Requests must therefore be addressed
//! to a name of this host, and responses forbid framing, third-party scripts and caching.
//!
//! - `pages`: pages as HTML or JSON, recordings, and metrics
//! - `live`: the stream that updates an open page
//! - `overview`, `host`, `workload`: pages that combine several API responses
//! - `operating`: operation forms, and the requests that only operators may make
//! - `acting`: the forms of the Audit page
//! - `source`: where the data comes from
//! - `afar`: the console on an operator's machine

mod acting;
#[doc(hidden)]
pub mod afar;
mod host;
mod live;
mod operating;
mod overview;
mod pages;
mod responses;
mod source;
mod subjects;
mod workload;

use std::{ffi::OsString, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::{ConnectInfo, Request, State},
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use postroad_host::{
    output::errors::Failure,
    system::{certificate::TlsAcceptor, handover},
};
use tokio::{sync::Semaphore, task::JoinHandle};

pub use self::responses::plain;
use self::{
    responses::{redirect, static_file},
    source::{NodeSide, Source},
};
use super::{
    actions::{self, ActionFiles},
    gate::AcceptGate,
    listener::{Authenticator, Peer, Requester, TlsListener},
    operate::{catalog::operation_at, runner::Runner},
};
use crate::{
    api::{compat, server::ConsoleApi},
    model::query::{Query, decode},
};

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
const SCRIPT: &str = include_str!("script.js");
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

/// Whether the `Host` header is a name that nobody else can control, which prevents DNS rebinding.
pub fn is_ours(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name == "localhost" || name.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok()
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

async fn route(console: Console, Peer(from): Peer, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let header = |name| request.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let host = header(header::HOST);
    let requester = match console.source.identify(from, header(header::AUTHORIZATION)).await {
        Ok(requester) => requester,
        Err(failure) => return unauthorized(from, &failure),
    };
    // A request with a token cannot come from another site, because a browser has no token for that site's name.
    if requester == Requester::Local && !is_ours(host) {
        let failure = Failure::refused("HOST_FOREIGN", "the console only accepts requests addressed to this host")
            .hint("Use http://127.0.0.1 and its port");
        return plain(StatusCode::FORBIDDEN, "text/plain", failure.to_string());
    }
    let path = compat::new_page(&decode(request.uri.path())).to_owned();
    let query = Query::parse(request.uri.query().unwrap_or_default());
    if request.method == "POST" {
        let fetch_site = header(HeaderName::from_static("sec-fetch-site"));
        let ours = actions::is_same_site(header(header::ORIGIN), host, fetch_site);
        if path == "/act" {
            return match &console.source {
                Source::Node(node) => node.act(ours, body).await,
                Source::Afar(afar) => redirect(&afar.node_address("/act")),
            };
        }
        if operating::handles_post(&path) {
            return console.operate(ours, header(header::AUTHORIZATION), &path, &query, body).await;
        }
    }
    if request.method != "GET" && request.method != "HEAD" {
        return plain(StatusCode::METHOD_NOT_ALLOWED, "text/plain", "this address is read-only: use GET");
    }
    if let Some(operation) = operation_at(&path) {
        return console.form_page(operation, &path, &query).await;
    }
    if pages::shows_output(&path)
        && let Err(failure) = console.source.operator(header(header::AUTHORIZATION)).await
    {
        return operating::refusal(&failure);
    }
    let wants_json = header(header::ACCEPT).split(',').any(|kind| kind.trim_start().starts_with("application/json"));
    match path.as_str() {
        "/style.css" => static_file("text/css; charset=utf-8", STYLE),
        "/script.js" => static_file("text/javascript; charset=utf-8", SCRIPT),
        "/operate.js" => static_file("text/javascript; charset=utf-8", OPERATE_SCRIPT),
        "/icon.svg" | "/favicon.ico" => static_file("image/svg+xml", ICON),
        "/metrics" => match &console.source {
            Source::Node(node) => {
                plain(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", node.metrics().await)
            }
            Source::Afar(afar) => redirect(&afar.node_address("/metrics")),
        },
        _ if path.starts_with("/live/") => console.follow(path["/live".len()..].to_owned(), query),
        // The trace search form, which works without JavaScript.
        "/trace" => redirect(&Query::default().address(&format!("/trace/{}", query.get("id").trim()))),
        _ if path.starts_with("/recording/") => console.recording(&path, &query).await,
        _ if wants_json || path.starts_with("/api/") => {
            console.json(&path, &query, header(header::IF_NONE_MATCH)).await
        }
        _ => console.page(&path, &query).await,
    }
}

/// Responds to a client that has no valid token, and asks it to authenticate.
fn unauthorized(from: SocketAddr, failure: &Failure) -> Response {
    tracing::info!(%from, code = %failure.code, "console access denied");
    let status =
        if failure.code == "TOKEN_RATE_LIMITED" { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::UNAUTHORIZED };
    let mut response = plain(status, "text/plain", failure.to_string());
    let asks = HeaderValue::from_static("Basic realm=\"postroad console, the password is a token\", charset=\"UTF-8\"");
    response.headers_mut().insert(header::WWW_AUTHENTICATE, asks);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_localhost_or_ip_address_as_host() {
        for ours in ["127.0.0.1:9440", "localhost:9440", "localhost", "[::1]:9440", "10.1.2.3:80", "127.0.0.1"] {
            assert!(is_ours(ours), "{ours}");
        }
        for foreign in ["", "evil.example", "evil.example:9440", "127.0.0.1.evil.example", "localhost.evil.example:1"] {
            assert!(!is_ours(foreign), "{foreign}");
        }
    }
}
