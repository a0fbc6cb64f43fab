//! Serves an HTTP/1.1 client connection. An idle connection releases hyper's state and buffers, and allocates new ones
//! for its next request.

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
};

use http_body_util::Either;
use hyper::{
    Request, Response, StatusCode,
    body::{Body as _, Incoming},
    header::{self, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use postroad_runtime::locks::lock;
use tokio::{
    task::yield_now,
    time::{Instant, sleep_until},
};

use super::{BUFFER_BYTES_MAX, close, drained, log_refusal};
use crate::{
    access::LoggedBody,
    downstream::{
        activity::Inactivity,
        body::{OpenRequest, RequestBody, ResponseBody},
        client::Client,
        client_stream::ClientStream,
        drain::Stage,
        http1_heads::HTTP2_PREFACE,
    },
    proxy::Proxy,
    upstream::http1::interim_response,
};

const HEAD_TIMED_OUT: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// Returns the stream if its client turns out to speak HTTP/2.
pub(super) async fn serve(mut stream: ClientStream, client: &Arc<Client>, proxy: &Arc<Proxy>) -> Option<ClientStream> {
    let limits = &client.policy.limits;
    let activity = &client.activity;
    let mut drained = pin!(drained(client));
    let mut idle_ends = Instant::now() + limits.idle_timeout;
    let mut head_ends = None;
    loop {
        let has_received = tokio::select! {
            biased;
            () = sleep_until(head_ends.unwrap_or(idle_ends)) => false,
            has_received = stream.receive() => has_received,
            () = &mut drained => false,
        };
        if !has_received {
            let is_late = head_ends.is_some_and(|end| end <= Instant::now());
            if is_late {
                log_refusal(
                    client,
                    StatusCode::REQUEST_TIMEOUT,
                    "the request headers did not arrive within http.client_timeout_seconds",
                );
            }
            Box::pin(close(stream, client, is_late.then_some(HEAD_TIMED_OUT))).await;
            return None;
        }
        let mut head_began = Instant::now();
        let steps = activity.steps();
        if steps == 0 && !client.has_tls {
            if stream.input.starts_with(HTTP2_PREFACE) {
                stream.switch_to_http2();
                return Some(stream);
            }
            if HTTP2_PREFACE.starts_with(&stream.input) {
                continue;
            }
        }
        stream = Box::pin(until_paused(stream, client, proxy, drained.as_mut())).await?;
        if activity.steps() != steps {
            head_began = Instant::now();
            idle_ends = head_began + limits.idle_timeout;
            head_ends = None;
        }
        if !stream.input.is_empty() {
            head_ends = head_ends.or(Some(head_began + limits.client_timeout));
        }
    }
}

/// Serves HTTP/1.1 requests. Returns the stream when the client pauses, or `None` when the connection has ended.
async fn until_paused(
    stream: ClientStream,
    client: &Arc<Client>,
    proxy: &Arc<Proxy>,
    drained: Pin<&mut impl Future<Output = ()>>,
) -> Option<ClientStream> {
    let limits = &client.policy.limits;
    let activity = &client.activity;
    let service_client = Arc::clone(client);
    let proxy = Arc::clone(proxy);
    let service = service_fn(move |request| respond(&proxy, &service_client, request));
    let mut builder = http1::Builder::new();
    // The caller enforces the header timeout, because hyper would create a timer for each request.
    builder.header_read_timeout(None).max_header_size(limits.header_bytes);
    builder.max_buf_size(BUFFER_BYTES_MAX.max(limits.header_bytes));
    let mut connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let ended = tokio::select! {
        biased;
        ended = &mut connection => ended,
        () = drained => {
            Pin::new(&mut connection).graceful_shutdown();
            tokio::select! {
                biased;
                ended = &mut connection => ended,
                () = client.member.wait_for_stage(Stage::Cut) => return None,
                // hyper waits for the rest of an incomplete first request, and no drain will end that wait.
                _ = activity.wait_for_inactivity(limits, |_| true), if client.place.is_evicted() => return None,
            }
        }
        // A new parser would mistake the rest of an unread body for a request.
        quiet = activity.wait_for_inactivity(limits, |now| !now.has_unread_body()) => {
            let parts = connection.into_parts().filter(|_| quiet == Inactivity::Paused)?;
            let mut stream = parts.io.into_inner();
            stream.put_back(&parts.read_buf);
            return Some(stream);
        }
    };
    match ended {
        Err(error) if error.is_parse_too_large() => {
            let reason = "the request exceeds http.header_bytes_max, or has more than 100 headers";
            log_refusal(client, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, reason);
        }
        Err(error) if error.is_parse() => log_refusal(client, StatusCode::BAD_REQUEST, &error.to_string()),
        Ok(()) if activity.has_unread_body() || activity.is_uploading() => {}
        // Clients may disconnect in any way, so other errors are not logged.
        _ => return None,
    }
    let stream = connection.into_parts()?.io.into_inner();
    Box::pin(close(stream, client, Some(&[]))).await;
    None
}

fn respond(
    proxy: &Arc<Proxy>,
    client: &Arc<Client>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response<ResponseBody<LoggedBody>>, Infallible>> + Send + use<> {
    let proxy = Arc::clone(proxy);
    let open = OpenRequest::begin(client);
    let (mut head, body) = request.into_parts();
    let restored = lock(&client.heads).restore(&mut head, body.size_hint().exact());
    if let Err(invalid) = restored {
        head.extensions.insert(invalid);
    }
    let body = RequestBody::new(&head, Either::Left(body), client);
    async move {
        let client = &open.client;
        let interims = proxy.interims(head.version);
        let mut has_interim = false;
        let mut response = {
            let mut responding = pin!(proxy.handle_request(client, Request::from_parts(head, body), &interims));
            poll_fn(|waker| {
                let polled = responding.as_mut().poll(waker);
                for interim in interims.take() {
                    interim_response(&mut lock(&client.interim_bytes), &interim);
                    has_interim = true;
                }
                polled
            })
            .await
        };
        if has_interim {
            // hyper flushes after each poll, and the flush writes the interim responses. It does not flush while the
            // client is still reading an earlier response. In that case they are dropped, because they must not follow
            // the final response.
            yield_now().await;
            *lock(&client.interim_bytes) = Vec::new();
        }
        lock(&client.heads).record_response();
        let is_last = restored.is_err()
            || client.member.is_draining()
            || client.place.overload.is_some()
            || client.activity.has_unread_body();
        if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response.map(|body| ResponseBody::new(body, open)))
    }
}
