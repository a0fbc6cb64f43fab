//! One HTTP request to a node, and its answer.

use std::error::Error;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Response, StatusCode, body::Bytes, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use postroad_api::{Failure, Output, envelope};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::connect::{Connector, Stream};

/// Sends a request over a new connection. Returns the answer with its tag, or nothing if `known` is still its tag.
pub(crate) async fn exchange(
    connector: &Connector,
    method: &str,
    address: &str,
    body: Option<&Value>,
    known: &str,
) -> Result<Option<(Output, String)>, Failure> {
    let stream = connector.connect().await?;
    let request = Request::builder()
        .method(method)
        .uri(address)
        .header(header::HOST, "postroad")
        .header(header::CONTENT_TYPE, "application/json");
    let request = if known.is_empty() { request } else { request.header(header::IF_NONE_MATCH, known) };
    let request = request
        .body(Full::new(body.map(|body| Bytes::from(body.to_string())).unwrap_or_default()))
        .map_err(|error| Failure::usage(format!("{address:?} is not a path of the API: {error}")))?;
    let response = send(stream, request).await.map_err(|error| {
        Failure::unreachable(format!("the node stopped answering on {}: {error}", connector.socket().display()))
            .hint("Check the node's log; the request may have succeeded")
    })?;
    if response.status() == StatusCode::NOT_MODIFIED {
        return Ok(None);
    }
    let tag = response.headers().get(header::ETAG).and_then(|tag| tag.to_str().ok()).unwrap_or_default().to_owned();
    Ok(Some((envelope::parse(response.status().as_u16(), response.body())?, tag)))
}

async fn send(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Dropping the set ends the task that drives the connection, and so closes it.
    let mut task = JoinSet::new();
    task.spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Response::from_parts(head, Limited::new(body, envelope::BYTES_MAX).collect().await?.to_bytes()))
}
