//! Sends each attempt of a request with the right HTTP version. [`forward`] chooses the replicas and decides on
//! retries.
//!
//! Every client connection reserves space for a request's future, so the HTTP/2 futures are boxed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{Response, StatusCode, body::Body as _, header, http::request::Parts};
use postroad_actors::{
    start::NodeHandle,
    workload::routing::forward::{self, Connection, Failure, HttpRoute, Request},
};
use postroad_cluster::{
    id::NodeId,
    workload::{
        failing::{DELAYED_AFTER, FailureSymptom},
        request::ReplicaProtocol,
    },
};
use postroad_host::config::http::Http;
use tokio::time::sleep;

use super::{
    collection::BufferPolicy,
    exchange::{Content, Unanswered},
    http1, http2, socket_io,
    spool::SpoolBudget,
    upload::Upload,
    watched_body::watch_body,
};
use crate::{downstream::body::RequestBody, grpc, interim::Interims, pages::ErrorPages};

/// Passes requests to replicas.
pub(crate) struct Forwarder {
    pub(crate) replicas: forward::Forwarder<http2::Connection>,
    spool_budget: Arc<SpoolBudget>,
    pages: ErrorPages,
    answer_timeout: Duration,
}

/// A replica's response, or the error status that the ingress returns and its reason.
pub(crate) type Forwarded = forward::Forwarded<Response<Content>, (StatusCode, String)>;

impl Forwarder {
    pub(crate) fn new(config: &Http, node: &NodeHandle) -> Self {
        let routing = &node.components().workload.routing;
        let pages = ErrorPages::read(config.error_pages.as_deref())
            .inspect_err(|failure| tracing::warn!(code = %failure.code, "{failure}"));
        Self {
            replicas: forward::Forwarder::new(routing, config.reuses_connections, config.repeats_writes),
            spool_budget: Arc::default(),
            pages: pages.unwrap_or_default(),
            answer_timeout: config.limits.answer_timeout,
        }
    }

    /// Returns the custom error page for a route.
    pub(crate) fn page(&self, route: &HttpRoute) -> Option<Bytes> {
        self.pages.get(&route.workload).cloned()
    }

    /// Forwards a request. `record_attempt` receives the node and number of each attempt when it starts, because the
    /// client may disconnect before it ends.
    pub(crate) async fn forward(
        &self,
        route: &HttpRoute,
        head: &Parts,
        body: RequestBody,
        interims: &Interims,
        mut record_attempt: impl FnMut(NodeId, u32) + Send,
    ) -> Forwarded {
        let wants_http2 = route.protocol == ReplicaProtocol::H2c || grpc::is_call(head);
        let is_http2 = wants_http2 && !head.headers.contains_key(header::UPGRADE);
        let rule =
            BufferPolicy::for_request(head, body.size_hint().exact().is_some(), route.request_buffer_bytes, is_http2);
        let mut upload = match Upload::read(body, rule, &self.spool_budget).await {
            Ok(upload) => upload,
            Err(error) => return Forwarded { answer: Err((error.status(), error.to_string())), node: None, tries: 0 },
        };
        let session = socket_io::session(head);
        let request = Request {
            route,
            method: head.method.as_str(),
            is_http2,
            session,
            is_long_poll: session.is_some() && socket_io::is_long_poll(head),
            has_page: self.pages.get(&route.workload).is_some(),
        };
        let send = move |connection, upload| self.send(route, connection, head, upload, interims, is_http2);
        let target = head.uri.path_and_query().map_or("", |target| target.as_str());
        let mut watched = self.replicas.watch(route, request.method, target);
        let note_try = |node: NodeId, tries: u32| {
            watched.reached_replica();
            record_attempt(node, tries);
        };
        let forward::Forwarded { answer: mut response, node, tries } =
            self.replicas.pass(&request, &mut upload, note_try, send).await;
        match &mut response {
            Ok(response) => {
                watch_body(response, &watched);
                watched.responded(response.status().as_u16());
            }
            Err(Failure::Unreached(_)) => watched.failed(FailureSymptom::Unreached),
            Err(Failure::Failed(_) | Failure::Late) => watched.failed(FailureSymptom::NoResponse),
            Err(Failure::Incomplete(_)) => watched.ignore(),
        }
        let response = response.map_err(|failure| match failure {
            Failure::Unreached(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
            Failure::Failed(reason) => (StatusCode::BAD_GATEWAY, reason),
            Failure::Late => (StatusCode::GATEWAY_TIMEOUT, "no response within http.answer_timeout_seconds".to_owned()),
            Failure::Incomplete(error) => (error.status(), error.to_string()),
        });
        Forwarded { answer: response, node, tries }
    }

    /// Sends the request to a replica and waits for the response head.
    async fn send(
        &self,
        route: &HttpRoute,
        connection: Connection<http2::Connection>,
        head: &Parts,
        upload: Upload,
        interims: &Interims,
        is_http2: bool,
    ) -> Result<(u16, Response<Content>), Unanswered> {
        let http1 = self.replicas.http1.as_ref();
        let http2 = self.replicas.http2.as_ref();
        let state = upload.state();
        let interims = interims.for_attempt();
        // A slow response is not a failure, so the request stays with this replica. While the replica is unresponsive,
        // new requests go to others.
        let response = tokio::select! {
            biased;
            answered = async {
                match connection {
                    Connection::Stream(stream) if is_http2 => {
                        Box::pin(http2::open(stream, head, upload, interims, http2)).await
                    }
                    Connection::Stream(stream) => http1::exchange(stream, head, upload, interims, http1).await,
                    Connection::Http2(idle) => Box::pin(http2::exchange(idle, head, upload, interims, http2)).await,
                }
            } => answered?,
            () = async {
                sleep(self.answer_timeout.min(DELAYED_AFTER)).await;
                if self.answer_timeout > DELAYED_AFTER {
                    self.replicas.note_delay(route);
                    sleep(self.answer_timeout.saturating_sub(DELAYED_AFTER)).await;
                }
                if let Some(state) = &state {
                    Box::pin(state.wait_until_idle(self.answer_timeout)).await;
                }
            } => return Err(Unanswered::Late),
        };
        Ok((response.status().as_u16(), response))
    }
}
