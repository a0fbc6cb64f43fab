//! Answers a request: with a replica's answer as its client may get it, or with one of this host.

use std::{io::Cursor, mem, sync::Arc, time::Instant};

use bytes::Bytes;
use hyper::{
    Method, Request, Response, StatusCode, Version,
    body::Body as _,
    header::{self, HeaderValue},
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use postroad_actors::start::NodeHandle;
use postroad_cluster::{id::NodeId, workload::request::RETRY_AFTER};
use postroad_host::config::http::{Http, InterimAnswers};
use postroad_runtime::locks::lock;
use tokio::io::{AsyncReadExt as _, split};

use super::{
    access::{AccessEntry, LoggedBody},
    downstream::{body::RequestBody, client::Client, drain::Stage},
    gate::{self, Decision, Reply},
    grpc, headers,
    interim::Interims,
    tunnel,
    upstream::{
        exchange::Content,
        forward::{Forwarded, Forwarder},
    },
};

/// What a client gets.
pub(super) type Answer = Response<LoggedBody>;

/// Passes requests on.
pub(super) struct Proxy {
    node: Arc<NodeHandle>,
    forwarder: Forwarder,
    logs: bool,
    interim_answers: InterimAnswers,
}

/// How a request has ended.
struct Outcome {
    response: Response<Content>,
    node: Option<NodeId>,
    tries: u32,
    /// Why the answer is this host's own. Only the log has it, since clients may be anybody.
    reason: Option<String>,
}

impl Proxy {
    pub(super) fn new(config: &Http, node: &Arc<NodeHandle>) -> Self {
        let forwarder = Forwarder::new(config, node);
        let Http { logs, interim_answers, .. } = *config;
        Self { node: Arc::clone(node), forwarder, logs, interim_answers }
    }

    /// Closes the connections to replicas that wait for a request.
    pub(super) fn close_idle(&self) {
        self.forwarder.replicas.close_idle();
    }

    /// Room for the interim answers of a request in this version of HTTP.
    pub(super) fn interims(&self, version: Version) -> Interims {
        Interims::new(self.interim_answers, version)
    }

    /// Answers a request. Whoever polls this takes from `interims` each time.
    pub(super) async fn answer(
        &self,
        client: &Arc<Client>,
        request: Request<RequestBody>,
        interims: &Interims,
    ) -> Answer {
        let began = Instant::now();
        let (mut head, body) = request.into_parts();
        let upgrade = headers::wanted_upgrade(&head).and_then(|_| head.extensions.remove::<OnUpgrade>());
        // Over HTTP/1.1 hyper asks for the body when it is first read.
        let awaits_continue =
            head.version == Version::HTTP_2 && !body.is_end_stream() && headers::awaits_continue(&head.headers);
        let Decision { origin, mut route, verdict } = gate::admit(client, &self.node, &mut head, &body);
        // It exists while the request waits, so that one whose client gives up is logged too.
        let mut entry = self.logs.then(|| AccessEntry::new(&origin, &head, route.as_ref(), began));
        let (permit, outcome) = match verdict {
            Ok(permit) => {
                let route = route.as_mut().expect("an admitted request has a route");
                if route.predecessor.is_some() {
                    Box::pin(self.forwarder.replicas.settle_move(route)).await;
                    if let Some(entry) = &mut entry {
                        entry.workload = Some(route.workload.clone());
                    }
                }
                let note_try = |node, tries| {
                    if let Some(entry) = &mut entry {
                        self.with_name(Some(node), |node| (entry.node, entry.tries) = (node.map(Into::into), tries));
                    }
                };
                if awaits_continue {
                    interims.ask_for_body();
                }
                let forwarded = self.forwarder.pass(route, &head, body, interims, note_try).await;
                (Some(permit), Outcome::forwarded(forwarded, upgrade.is_some(), || self.forwarder.page(route)))
            }
            Err(reply) => (None, Outcome::replied(reply)),
        };
        let Outcome { mut response, node, tries, reason } = outcome;
        let (status, is_call) = (response.status(), grpc::is_call(&head));
        if is_call && reason.is_some() {
            response = grpc::failure(status);
        }
        let stream_end = is_event_stream(&head.method, &response).then(|| client.member.reaches(Stage::ClosingStreams));
        match upgrade.filter(|_| status == StatusCode::SWITCHING_PROTOCOLS) {
            Some(upgrade) => {
                let protocol = response.headers().get(header::UPGRADE).or_else(|| head.headers.get(header::UPGRADE));
                let is_websocket = protocol.is_some_and(headers::is_websocket);
                join(Arc::clone(client), upgrade, mem::take(response.body_mut()), is_websocket);
            }
            None => headers::remove_hops(response.headers_mut()),
        }
        // Over HTTP/2 the text of this host's answer would be sent, and clients take that for a protocol error.
        if head.method == Method::HEAD {
            *response.body_mut() = Content::default();
        }
        // Else an answer of an old program, cut off in the middle, would look complete.
        *response.version_mut() = Version::HTTP_11;
        // An answer has one such header at most, and none without TLS (RFC 6797, 7.1 and 7.2).
        if let Some(hsts) = route.as_ref().and_then(|route| route.hsts).filter(|_| origin.is_secure) {
            let policy = HeaderValue::try_from(hsts.header()).expect("digits and fixed words are valid in a header");
            response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, policy);
        }
        response.headers_mut().insert(headers::REQUEST_ID, origin.id);
        self.with_name(node, |node| {
            if let Some(route) = &route {
                let requests = &self.node.components().workload.routing.requests;
                requests.count(&route.workload, node.unwrap_or_default(), status.as_u16(), began.elapsed());
            }
            if let Some(entry) = &mut entry {
                (entry.status, entry.node, entry.tries, entry.reason) =
                    (Some(status), node.map(Into::into), tries, reason);
            }
        });
        let mut answer = response.map(|content| LoggedBody::new(content, entry, permit, is_call));
        if let Some(end) = stream_end {
            answer.body_mut().end_at(end);
        }
        // Lets the other ready connections get this far, so that their answers are written in a row. Fewer writes then
        // have to wake a reader on this host, which is the largest single cost of a small request.
        tokio::task::yield_now().await;
        answer
    }

    /// Lends the name of a node, so that counting a request copies none.
    fn with_name(&self, node: Option<NodeId>, work: impl FnOnce(Option<&str>)) {
        let (context, Some(node)) = (self.node.context(), node) else { return work(None) };
        if node == context.me {
            return work(Some(context.name.as_str()));
        }
        match context.snapshot().as_ref().and_then(|accepted| accepted.content.peers.get(&node)) {
            Some(peer) => work(Some(peer.name.as_str())),
            None => work(Some(&node.to_string())),
        }
    }
}

/// Whether an answer is one for an `EventSource`, which drops an incomplete last event and connects again. An event stream
/// that answers another method is one long result, and a part of it must not look like the whole.
fn is_event_stream(method: &Method, response: &Response<Content>) -> bool {
    let kind = || response.headers().get(header::CONTENT_TYPE)?.to_str().ok()?.split(';').next();
    method == Method::GET
        && !response.headers().contains_key(header::CONTENT_LENGTH)
        && kind().is_some_and(|kind| kind.trim().eq_ignore_ascii_case("text/event-stream"))
}

/// Lets a client and a replica talk as they have agreed, once the client knows.
fn join(client: Arc<Client>, upgrade: OnUpgrade, content: Content, is_websocket: bool) {
    let Content::Switched(replica, first) = content else { return };
    lock(&client.heads).end();
    tokio::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let (from_replica, to_replica) = split(replica);
            let replica = tokio::io::join(Cursor::new(first).chain(from_replica), to_replica);
            tunnel::carry(TokioIo::new(upgraded), replica, is_websocket, &client.member).await;
        }
    });
}

impl Outcome {
    fn forwarded(
        Forwarded { answer, node, tries }: Forwarded,
        wants_upgrade: bool,
        page: impl FnOnce() -> Option<Bytes>,
    ) -> Self {
        let (status, reason) = match answer {
            Ok(response)
                if response.status() != StatusCode::SWITCHING_PROTOCOLS
                    || wants_upgrade && headers::is_allowed_switch(response.headers()) =>
            {
                return Self { response, node, tries, reason: None };
            }
            // The client would wait for the real answer after a 101, and none comes.
            Ok(_) => {
                (StatusCode::BAD_GATEWAY, "the replica switched to a protocol that it was not asked for".to_owned())
            }
            Err(failure) => failure,
        };
        // A client's fault counts against no replica.
        let node = node.filter(|_| status.is_server_error());
        let mut response = own_answer(status, None);
        if let Some(page) = page().filter(|_| status.is_server_error()) {
            *response.body_mut() = Content::Whole(page);
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
            response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        Self { response, node, tries, reason: Some(reason) }
    }

    fn replied(Reply { status, reason, location, content }: Reply) -> Self {
        let mut response = own_answer(status, content);
        response.headers_mut().extend(location.map(|location| (header::LOCATION, location)));
        Self { response, node: None, tries: 0, reason: Some(reason.to_owned()) }
    }
}

/// An answer of this host itself, whose text is its status unless there is another.
fn own_answer(status: StatusCode, text: Option<Bytes>) -> Response<Content> {
    let mut response = Response::new(Content::Whole(text.unwrap_or_else(|| format!("{status}\n").into())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
        response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER.as_secs().into());
    }
    response
}
