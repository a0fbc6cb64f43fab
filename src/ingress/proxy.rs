//! Handles one HTTP request. The client receives a replica's response, or a response from the ingress itself if the
//! request is rejected or no replica responds.

use std::{io::Cursor, mem, sync::Arc, time::Instant};

use bytes::Bytes;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    body::Body as _,
    header::{self, HeaderValue},
    http::request::Parts,
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use postroad_actors::{start::NodeHandle, workload::routing::forward::HttpRoute};
use postroad_cluster::{id::NodeId, workload::request::RETRY_AFTER};
use postroad_host::config::http::{Http, InterimAnswers};
use postroad_runtime::locks::lock;
use tokio::io::{AsyncReadExt as _, split};

use super::{
    access::{AccessEntry, LoggedBody},
    downstream::{body::RequestBody, client::Client, drain::Stage},
    gate::{self, Decision, Reply},
    grpc,
    headers::{self, Origin},
    interim::Interims,
    tunnel,
    upstream::{
        exchange::Content,
        forward::{Forwarded, Forwarder},
    },
};

/// The response that is sent to a client.
pub(super) type ProxyResponse = Response<LoggedBody>;

/// Passes the requests of all clients on to replicas.
pub(super) struct Proxy {
    node: Arc<NodeHandle>,
    forwarder: Forwarder,
    /// Whether each request is logged.
    logs: bool,
    interim_answers: InterimAnswers,
}

/// The result of handling a request.
struct Outcome {
    response: Response<Content>,
    /// The node of the replica that responded or was the last to fail.
    node: Option<NodeId>,
    tries: u32,
    /// Why the ingress responded instead of a replica. The reason appears only in the log, because clients are
    /// untrusted.
    reason: Option<String>,
}

impl Proxy {
    pub(super) fn new(config: &Http, node: &Arc<NodeHandle>) -> Self {
        let forwarder = Forwarder::new(config, node);
        let Http { logs, interim_answers, .. } = *config;
        Self { node: Arc::clone(node), forwarder, logs, interim_answers }
    }

    /// Closes the idle connections to replicas.
    pub(super) fn close_idle(&self) {
        self.forwarder.replicas.close_idle();
    }

    /// Creates the queue for one request's interim responses, such as 103 Early Hints. `version` is the client's HTTP
    /// version.
    pub(super) fn interims(&self, version: Version) -> Interims {
        Interims::new(self.interim_answers, version)
    }

    /// Handles a request. After each poll of this future, the caller must send the contents of `interims` to the
    /// client.
    pub(super) async fn handle_request(
        &self,
        client: &Arc<Client>,
        request: Request<RequestBody>,
        interims: &Interims,
    ) -> ProxyResponse {
        let started = Instant::now();
        let (mut head, body) = request.into_parts();
        let mut upgrade = take_upgrade(&mut head);
        // Only HTTP/2 clients need a `100 Continue` from here. Over HTTP/1.1, hyper sends it when the body is first
        // read.
        let awaits_continue =
            head.version == Version::HTTP_2 && !body.is_end_stream() && headers::awaits_continue(&head.headers);
        let Decision { origin, mut route, verdict } = gate::admit(client, &self.node, &mut head, &body);
        // The entry is logged on drop. Create it before the first await, so that the request is logged even if the
        // client disconnects.
        let mut entry = if self.logs { Some(AccessEntry::new(&origin, &head, route.as_ref(), started)) } else { None };

        let (permit, outcome) = match verdict {
            Ok(permit) => {
                let route = route.as_mut().expect("an admitted request has a route");
                // While an address moves from a link to a workload, the link may still get the request.
                if route.predecessor.is_some() {
                    Box::pin(self.forwarder.replicas.settle_move(route)).await;
                    if let Some(entry) = &mut entry {
                        entry.workload = Some(route.workload.clone());
                    }
                }
                let record_attempt = |node, tries| self.record_attempt(entry.as_deref_mut(), node, tries);
                if awaits_continue {
                    interims.send_continue();
                }
                let forwarded = self.forwarder.forward(route, &head, body, interims, record_attempt).await;
                let outcome = Outcome::forwarded(forwarded, upgrade.is_some(), || self.forwarder.page(route));
                (Some(permit), outcome)
            }
            Err(reply) => (None, Outcome::from_reply(reply)),
        };
        let Outcome { mut response, node, tries, reason } = outcome;
        let status = response.status();

        let is_call = grpc::is_call(&head);
        let is_local_response = reason.is_some();
        if is_call && is_local_response {
            response = grpc::failure(status);
        }
        // An event stream never ends on its own, so a drain has to end it.
        let stream_end = if is_event_stream(&head.method, &response) {
            Some(client.member.wait_for_stage(Stage::ClosingStreams))
        } else {
            None
        };
        if status != StatusCode::SWITCHING_PROTOCOLS {
            upgrade = None;
        }
        match upgrade {
            Some(upgrade) => spawn_tunnel(Arc::clone(client), upgrade, &head, &mut response),
            None => headers::remove_hop_by_hop(response.headers_mut()),
        }
        adapt_to_client(&mut response, &head.method, &origin, route.as_ref());
        response.headers_mut().insert(headers::REQUEST_ID, origin.id);

        self.with_node_name(node, |name| {
            if let Some(route) = &route {
                let requests = &self.node.components().workload.routing.requests;
                requests.count(&route.workload, name.unwrap_or_default(), status.as_u16(), started.elapsed());
            }
            if let Some(entry) = &mut entry {
                entry.status = Some(status);
                entry.node = name.map(str::to_owned);
                entry.tries = tries;
                entry.reason = reason;
            }
        });
        let mut result = response.map(|content| LoggedBody::new(content, entry, permit, is_call));
        if let Some(end) = stream_end {
            result.body_mut().end_at(end);
        }
        // Yield so that other ready connections also reach this point and their responses are written in a batch. Fewer
        // writes then have to wake a local reader, which is the largest single cost of a small request.
        tokio::task::yield_now().await;
        result
    }

    /// Records in the log entry, if there is one, which node is handling the request and how many attempts have
    /// started.
    fn record_attempt(&self, entry: Option<&mut AccessEntry>, node: NodeId, tries: u32) {
        let Some(entry) = entry else { return };
        self.with_node_name(Some(node), |name| entry.node = name.map(str::to_owned));
        entry.tries = tries;
    }

    /// Calls `work` with the name of a node. The name is only borrowed, so that counting a request allocates nothing.
    fn with_node_name(&self, node: Option<NodeId>, work: impl FnOnce(Option<&str>)) {
        let Some(node) = node else {
            work(None);
            return;
        };
        let context = self.node.context();
        if node == context.me {
            work(Some(context.name.as_str()));
            return;
        }
        let snapshot = context.snapshot();
        let peer = snapshot.as_ref().and_then(|accepted| accepted.content.peers.get(&node));
        match peer {
            Some(peer) => work(Some(peer.name.as_str())),
            None => work(Some(&node.to_string())),
        }
    }
}

/// Removes hyper's upgrade handle from a request and returns it, if the client asks for an allowed upgrade.
fn take_upgrade(head: &mut Parts) -> Option<OnUpgrade> {
    let wants_upgrade = headers::requested_upgrade(head).is_some();
    if wants_upgrade { head.extensions.remove::<OnUpgrade>() } else { None }
}

/// Applies the changes that every response needs, whether it comes from a replica or from the ingress.
fn adapt_to_client(response: &mut Response<Content>, method: &Method, origin: &Origin, route: Option<&HttpRoute>) {
    // A response to HEAD has no body. Over HTTP/2, the body of a generated response would be sent anyway, and clients
    // treat that as a protocol error.
    if method == Method::HEAD {
        *response.body_mut() = Content::default();
    }
    // Always respond with HTTP/1.1. In HTTP/1.0, a truncated response would look complete.
    *response.version_mut() = Version::HTTP_11;
    // The route's HSTS header replaces the replica's, and is sent only over TLS (RFC 6797, 7.1 and 7.2).
    if origin.is_secure
        && let Some(route) = route
        && let Some(hsts) = route.hsts
    {
        let policy = HeaderValue::try_from(hsts.header()).expect("digits and fixed words are valid in a header");
        response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, policy);
    }
}

/// Whether a response is for an `EventSource`. Such a response can be ended at any point, because the client discards
/// an incomplete last event and reconnects.
fn is_event_stream(method: &Method, response: &Response<Content>) -> bool {
    // An event stream in response to another method is one long result, so a truncated stream must not look complete.
    if method != Method::GET || response.headers().contains_key(header::CONTENT_LENGTH) {
        return false;
    }
    media_type(response.headers()).is_some_and(|kind| kind.eq_ignore_ascii_case("text/event-stream"))
}

/// The value of `Content-Type` without its parameters.
fn media_type(headers: &HeaderMap) -> Option<&str> {
    let content_type = headers.get(header::CONTENT_TYPE)?.to_str().ok()?;
    content_type.split(';').next().map(str::trim)
}

/// Takes the replica's connection out of a 101 response, and spawns a task that copies bytes between it and the client.
/// The task starts copying once the response has been sent.
fn spawn_tunnel(client: Arc<Client>, upgrade: OnUpgrade, request: &Parts, response: &mut Response<Content>) {
    let protocol = response.headers().get(header::UPGRADE).or_else(|| request.headers.get(header::UPGRADE));
    let is_websocket = protocol.is_some_and(headers::is_websocket);
    let Content::Switched(replica, first_bytes) = mem::take(response.body_mut()) else { return };
    // The client's remaining bytes belong to another protocol, so they must not be scanned for requests.
    lock(&client.heads).end();
    tokio::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let (from_replica, to_replica) = split(replica);
            let from_replica = Cursor::new(first_bytes).chain(from_replica);
            let replica = tokio::io::join(from_replica, to_replica);
            tunnel::relay(TokioIo::new(upgraded), replica, is_websocket, &client.member).await;
        }
    });
}

/// Whether a replica's response may be forwarded. A protocol switch must have been requested and must be allowed.
/// Otherwise the client would treat the 101 as an interim response and wait forever for the final one.
fn may_forward(response: &Response<Content>, wants_upgrade: bool) -> bool {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return true;
    }
    wants_upgrade && headers::is_allowed_switch(response.headers())
}

impl Outcome {
    /// The outcome of a request that was admitted. `error_page` looks up the operator's page for a server error.
    fn forwarded(forwarded: Forwarded, wants_upgrade: bool, error_page: impl FnOnce() -> Option<Bytes>) -> Self {
        let Forwarded { answer: reply, node, tries } = forwarded;
        let (status, reason) = match reply {
            Ok(response) if may_forward(&response, wants_upgrade) => {
                return Self { response, node, tries, reason: None };
            }
            Ok(_) => (StatusCode::BAD_GATEWAY, "the replica switched to a protocol that was not requested".to_owned()),
            Err(failure) => failure,
        };
        let mut response = local_response(status, None);
        if !status.is_server_error() {
            // The client is at fault, so the error is not counted against the replica's node.
            return Self { response, node: None, tries, reason: Some(reason) };
        }
        if let Some(page) = error_page() {
            *response.body_mut() = Content::Complete(page);
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
            response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        Self { response, node, tries, reason: Some(reason) }
    }

    /// The outcome of a request that the ingress handles without a replica, such as a rejection or a redirect.
    fn from_reply(reply: Reply) -> Self {
        let Reply { status, reason, location, content } = reply;
        let mut response = local_response(status, content);
        if let Some(location) = location {
            response.headers_mut().insert(header::LOCATION, location);
        }
        Self { response, node: None, tries: 0, reason: Some(reason.to_owned()) }
    }
}

/// Builds a response from the ingress itself. Without `text`, the body is the status text.
fn local_response(status: StatusCode, text: Option<Bytes>) -> Response<Content> {
    let text = text.unwrap_or_else(|| format!("{status}\n").into());
    let mut response = Response::new(Content::Complete(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER.as_secs().into());
    }
    response
}
