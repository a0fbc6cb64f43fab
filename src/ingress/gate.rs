//! Decides from a request's head whether to forward it to a workload, and rewrites the head for the replica.

use bytes::Bytes;
use hyper::{Method, StatusCode, Uri, header::HeaderValue, http::request::Parts};
use postroad_actors::{start::NodeHandle, workload::routing::forward::HttpRoute};
use postroad_cluster::{certificate::view::CHALLENGE_PATH, workload::route};
use postroad_core::level::Level;

use super::{
    downstream::{
        admission::{Overload, RequestPermit},
        body::{BodyError, RequestBody},
        client::Client,
    },
    headers::{self, Origin},
    host::Host,
    path::{RequestPath, target::InvalidTarget},
    spelling::Spelling,
    upstream::http1::has_unknown_coding,
};

/// The maximum number of header fields. Over HTTP/2, each cookie may be a separate field. `HeaderMap` panics when it is
/// full, so space must remain for the headers that are added here.
const FIELDS_MAX: usize = 2_048;

/// The routing decision for a request.
pub(super) struct Decision {
    pub(super) origin: Origin,
    /// Always set if the request is admitted.
    pub(super) route: Option<HttpRoute>,
    pub(super) verdict: Result<RequestPermit, Reply>,
}

/// A response that the ingress generates itself.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: StatusCode,
    /// Shown only in the log, because clients are untrusted.
    pub(super) reason: &'static str,
    pub(super) location: Option<HeaderValue>,
    /// A plain text body that replaces the default status text.
    pub(super) content: Option<Bytes>,
}

impl Reply {
    const fn new(status: StatusCode, reason: &'static str) -> Self {
        Self { status, reason, location: None, content: None }
    }

    const fn bad_request(reason: &'static str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    const fn overloaded(overload: Overload) -> Self {
        match overload {
            Overload::Client => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, "the client exceeded http.client_requests_max")
            }
            Overload::Node => Self::new(StatusCode::SERVICE_UNAVAILABLE, "this node exceeded http.connections_max"),
        }
    }
}

/// Routes and admits a request. `head` is modified only if the request is admitted.
pub(super) fn admit(client: &Client, node: &NodeHandle, head: &mut Parts, body: &RequestBody) -> Decision {
    let (host, checked) = match Host::from_request(head) {
        Ok(host) => (host, check(client, head)),
        Err(reason) => (None, Err(Reply::bad_request(reason))),
    };
    let origin = Origin::from_request(client, &head.headers, host);
    let mut route = None;
    let verdict = checked.and_then(|()| decide(client, node, head, body, &origin, &mut route));
    Decision { origin, route, verdict }
}

/// Rejects requests that must not reach any workload.
fn check(client: &Client, head: &Parts) -> Result<(), Reply> {
    if let Some(overload) = client.place.overload {
        return Err(Reply::overloaded(overload));
    }
    if head.extensions.get::<InvalidTarget>().is_some() {
        return Err(Reply::bad_request("invalid request target, or ambiguous framing of the previous request"));
    }
    if head.method == Method::CONNECT {
        return Err(Reply::new(StatusCode::METHOD_NOT_ALLOWED, "this is not an open proxy"));
    }
    if head.headers.len() > FIELDS_MAX {
        return Err(Reply::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "too many request headers"));
    }
    if has_unknown_coding(&head.headers) {
        return Err(Reply::new(
            StatusCode::NOT_IMPLEMENTED,
            "unsupported transfer coding in the request: only chunked is allowed",
        ));
    }
    Ok(())
}

/// Sets `route` as soon as it is known, so that a rejection is counted for the right workload.
fn decide(
    client: &Client,
    node: &NodeHandle,
    head: &mut Parts,
    body: &RequestBody,
    origin: &Origin,
    route: &mut Option<HttpRoute>,
) -> Result<RequestPermit, Reply> {
    let target = RequestPath::parse(head.uri.path()).map_err(Reply::bad_request)?;
    if let Some(text) = node.components().certificates.answer(origin.host(), &target.routed) {
        return Err(Reply { content: Some(text.into()), ..Reply::new(StatusCode::OK, "ACME challenge") });
    }
    let snapshot = node.context().snapshot();
    let view = snapshot.as_ref().map(|accepted| &accepted.content.workloads);
    let Some((view, found)) = view.and_then(|view| Some((view, route::find(view, origin.host(), &target.routed)?)))
    else {
        let is_served = view.is_some_and(|view| route::has_host(view, origin.host()));
        // A browser reuses a connection for any name that its certificate covers, and opens a new one after a 421.
        if !is_served && client.server_name.get().is_some_and(|name| !name.eq_ignore_ascii_case(origin.host())) {
            return Err(Reply::new(
                StatusCode::MISDIRECTED_REQUEST,
                "the host does not match the connection's TLS server name",
            ));
        }
        return Err(Reply::new(StatusCode::NOT_FOUND, "no workload or link has this address on this node"));
    };
    *route = Some(HttpRoute::new(view, found));
    let address = found.address;
    if address.is_secure && !origin.is_secure && !target.routed.starts_with(CHALLENGE_PATH) {
        return Err(redirect_to_tls(origin.host(), client.policy.tls_port, &head.uri));
    }
    // This comes after the HTTPS redirect, so that a browser learns the HSTS policy of the original name.
    if let Some(to) = address.redirect.as_ref()
        && !target.routed.starts_with(CHALLENGE_PATH)
    {
        let path = target.upstream_path(address);
        let rest = path.strip_prefix(&address.path).unwrap_or(&path);
        let location = route::location(view, to, client.policy.tls_port, rest, head.uri.query());
        return Err(redirect(location, "this address is a redirect"));
    }
    if body.is_too_large() {
        return Err(Reply::new(BodyError::TooLarge.status(), BodyError::TooLarge.reason()));
    }
    let permit = client.admit(origin.client).map_err(Reply::overloaded)?;
    let uri = origin_form(&head.uri, &target.upstream_path(address))?;
    head.uri = uri;
    headers::rewrite_request(head, client, origin);
    if snapshot.is_some_and(|accepted| accepted.content.level < Level(3))
        && let Some(spelling) = head.extensions.remove::<Spelling>().and_then(|spelling| spelling.without_framing())
    {
        head.extensions.insert(spelling);
    }
    Ok(permit)
}

/// Builds an origin-form target (no scheme or host) with this path.
fn origin_form(uri: &Uri, path: &str) -> Result<Uri, Reply> {
    if let Some(same) = uri.path_and_query().filter(|rest| rest.path() == path && rest.as_str().starts_with('/')) {
        return Ok(same.clone().into());
    }
    let text = uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    Uri::try_from(text).map_err(|_| Reply::bad_request("the request target is not a path"))
}

fn redirect_to_tls(host: &str, port: u16, uri: &Uri) -> Reply {
    let port = if port == 443 { String::new() } else { format!(":{port}") };
    let rest = uri.path_and_query().map_or("/", |rest| rest.as_str());
    redirect(format!("https://{host}{port}{rest}"), "this address requires HTTPS")
}

/// Uses 308, because it makes the client keep its method and body. A 301 does not (RFC 9110, 15.4).
fn redirect(location: String, reason: &'static str) -> Reply {
    // A path may contain unescaped UTF-8, which the conversion from a string rejects.
    match HeaderValue::try_from(location.into_bytes()) {
        Ok(location) => Reply { location: Some(location), ..Reply::new(StatusCode::PERMANENT_REDIRECT, reason) },
        Err(_) => Reply::bad_request("the request target is not a path"),
    }
}
