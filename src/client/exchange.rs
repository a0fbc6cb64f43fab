//! Performs a single HTTP request to a node, with timeouts and with retries on other hosts.

use std::{fmt::Display, time::Duration};

use http_body_util::Full;
use hyper::{
    Request, StatusCode,
    body::Bytes,
    header::{self, HeaderName},
};
use postroad_api::{
    Failure, Output, envelope,
    request::{self, Call},
};
use postroad_http::Upgraded;
use serde_json::Value;
use tokio::{net::UnixStream, time::timeout};

use crate::{
    connect::Connector,
    remote::{self, USER_HEADER},
};

/// The request timeout. It is slightly longer than the node's, so that the client receives the node's timeout error.
const TIMEOUT: Duration = Duration::from_secs(request::TIMEOUT.as_secs() + 5);

/// Sends a request. Returns the response with its entity tag, or `None` if the tag is still `known`.
pub(crate) async fn exchange(
    connector: &Connector,
    method: &str,
    address: &str,
    body: Option<&Value>,
    known: &str,
) -> Result<Option<(Output, String)>, Failure> {
    let user = user(connector);
    let known = [(header::IF_NONE_MATCH, known), (HeaderName::from_static(USER_HEADER), user.as_str())];
    // Only reads are retried, once per host. A write may have been applied even though no response arrived.
    let mut repeats = connector.remote().filter(|_| method == "GET").map_or(0, |remote| remote.targets().len());
    let response = loop {
        let (mut stream, login) = connector.connect().await?;
        let built = request(method, address, body, &known)?;
        let sent = timeout(TIMEOUT, postroad_http::exchange(&mut stream, built, envelope::BYTES_MAX)).await;
        let place = connector.place(login.as_ref());
        let remote = connector.remote().zip(login);
        let failure = match sent {
            Ok(Ok(response)) => {
                let is_closing = response.headers().get(header::CONNECTION).is_some_and(|value| value == "close");
                if let Some((remote, login)) = remote
                    && !is_closing
                {
                    remote.keep(stream, login);
                }
                break response;
            }
            Ok(Err(error)) => no_response_error(&place, &error),
            Err(_) => timeout_error(),
        };
        if let Some((remote, login)) = remote {
            remote.skip(login.index, &format!("the node on {place} stopped responding"));
        }
        if repeats == 0 {
            return Err(failure);
        }
        repeats -= 1;
    };
    if response.status() == StatusCode::NOT_MODIFIED {
        return Ok(None);
    }
    let tag = response.headers().get(header::ETAG).and_then(|tag| tag.to_str().ok()).unwrap_or_default().to_owned();
    let response = envelope::parse(response.status().as_u16(), response.body());
    let is_doubtful = match &response {
        Ok(output) => method == "GET" && !output.warnings.is_empty(),
        Err(failure) => failure.kind.may_help_elsewhere(),
    };
    if is_doubtful && let Some(remote) = connector.remote() {
        remote.invalidate_choice();
    }
    Ok(Some((response?, tag)))
}

/// Sends an HTTP upgrade request. On success, the connection switches to `protocol`.
pub(crate) async fn upgrade(connector: &Connector, call: &Call, protocol: &str) -> Result<Upgraded, Failure> {
    let user = user(connector);
    let headers =
        [(header::CONNECTION, "upgrade"), (header::UPGRADE, protocol), (HeaderName::from_static(USER_HEADER), &user)];
    let request = request(call.method, &call.address(), call.body.as_ref(), &headers)?;
    let (stream, login) = connector.connect().await?;
    let place = connector.place(login.as_ref());
    let upgraded = timeout(TIMEOUT, switch(stream, request, &place)).await.map_err(|_| timeout_error())??;
    if let Some(login) = login {
        login.detach();
    }
    Ok(upgraded)
}

async fn switch(stream: UnixStream, request: Request<Full<Bytes>>, place: &str) -> Result<Upgraded, Failure> {
    let response_head = postroad_http::send(stream, request).await.map_err(|error| no_response_error(place, &error))?;
    if response_head.status() == StatusCode::SWITCHING_PROTOCOLS {
        return response_head.upgrade().await.map_err(|error| no_response_error(place, &error));
    }
    let response = response_head.read(envelope::BYTES_MAX).await.map_err(|error| no_response_error(place, &error))?;
    envelope::parse(response.status().as_u16(), response.body())?;
    Err(Failure::failed("ANSWER_MALFORMED", "the node's response is not a stream"))
}

/// The identity of the user to send with a request over ssh. It is empty for local requests.
fn user(connector: &Connector) -> String {
    connector.remote().map_or_default(|_| remote::user())
}

/// Builds a request, omitting headers that have an empty value.
fn request(
    method: &str,
    address: &str,
    body: Option<&Value>,
    headers: &[(HeaderName, &str)],
) -> Result<Request<Full<Bytes>>, Failure> {
    let mut request = Request::builder()
        .method(method)
        .uri(address)
        .header(header::HOST, "postroad")
        .header(header::CONTENT_TYPE, "application/json");
    for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
        request = request.header(name, *value);
    }
    request
        .body(Full::new(body.map_or_default(|body| Bytes::from(body.to_string()))))
        .map_err(|error| Failure::usage(format!("{address:?} is not a valid API path: {error}")))
}

fn no_response_error(place: &str, error: &dyn Display) -> Failure {
    Failure::unreachable(format!("the node on {place} stopped responding: {error}"))
        .hint("The request may have succeeded. Check the node's log")
}

fn timeout_error() -> Failure {
    Failure::timed_out(format!("the node did not respond within {} s", TIMEOUT.as_secs()))
        .hint("The request may have succeeded. Check before you try again")
}
