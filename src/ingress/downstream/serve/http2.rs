//! Serves an HTTP/2 client connection. Each request runs in its own task, so that one connection can use several CPU
//! cores.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use h2::{
    Reason, RecvStream,
    server::{Builder, Connection, SendResponse},
};
use http_body_util::Either;
use hyper::{
    Request, Response,
    body::Body as _,
    header::{self, HeaderValue},
};
use tokio::time::timeout;

use super::{BUFFER_BYTES_MAX, drained};
use crate::{
    downstream::{
        activity::Inactivity,
        body::{Chunk, OpenRequest, RequestBody, ResponseBody},
        client::Client,
        client_stream::ClientStream,
        drain::Stage,
        http2_paths,
    },
    http2_body::{self, Received},
    http2_frames::FRAME_BUDGET_BYTES,
    proxy::{Proxy, ProxyResponse},
};

/// The maximum number of concurrent streams per connection. Browsers expect at least this many (RFC 9113, 6.5.2).
const STREAMS_MAX: u32 = 100;

/// The connection's flow control window. Each stream gets half, so that a stream whose replica is not reading leaves
/// capacity for the others.
const WINDOW_BYTES: u32 = 1 << 20;

/// How long an evicted connection may take to write its GOAWAY frame. That is immediate unless the client is stalled.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the connection. It sends no keepalive pings, because a ping would queue behind the data that a slow client
/// has not read yet.
pub(super) async fn serve(stream: ClientStream, client: &Arc<Client>, proxy: &Arc<Proxy>) {
    let limits = &client.policy.limits;
    let activity = &client.activity;
    let Some(mut connection) = Box::pin(handshake(stream, client)).await else { return };
    tokio::select! {
        biased;
        () = accept(&mut connection, client, proxy) => return,
        () = client.member.wait_for_stage(Stage::Draining) => {}
        () = client.place.evicted() => {
            if activity.is_idle() {
                // The slot is in use again, so do not wait a round trip. GOAWAY names the last processed request, and
                // the client retries any later one (RFC 9113, 8.7).
                connection.abrupt_shutdown(Reason::NO_ERROR);
                let _ = timeout(GOAWAY_TIMEOUT, accept(&mut connection, client, proxy)).await;
                return;
            }
        }
        quiet = activity.wait_for_inactivity(limits, |_| false) => {
            if quiet == Inactivity::Stalled {
                return;
            }
        }
    }
    // The two GOAWAY frames are a round trip apart, so no request races with the close (RFC 9113, 6.8).
    connection.graceful_shutdown();
    tokio::select! {
        biased;
        () = accept(&mut connection, client, proxy) => {}
        () = client.member.wait_for_stage(Stage::Cut) => {}
        // The second GOAWAY waits for a ping reply, which never comes if the client does not read while it is idle.
        _ = activity.wait_for_inactivity(limits, |now| !now.was_recently_blocked()) => {}
    }
}

async fn handshake(stream: ClientStream, client: &Client) -> Option<Box<Connection<ClientStream, Chunk>>> {
    let limits = &client.policy.limits;
    let handshake = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(limits.header_bytes as u32)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_window_size(WINDOW_BYTES / 2)
        .data_frame_budget(FRAME_BUDGET_BYTES)
        .max_send_buffer_size(BUFFER_BYTES_MAX)
        .handshake(stream);
    tokio::select! {
        biased;
        connection = handshake => connection.ok().map(Box::new),
        () = drained(client) => None,
        _ = client.activity.wait_for_inactivity(limits, |_| false) => None,
    }
}

/// Drives the connection until it ends. Clients may disconnect in any way, so errors are not logged.
async fn accept(connection: &mut Connection<ClientStream, Chunk>, client: &Arc<Client>, proxy: &Arc<Proxy>) {
    let mut poll_accept = |waker: &mut Context<'_>| {
        let accepted = connection.poll_accept(waker);
        if accepted.is_pending() {
            client.bodies.join_unread_frames();
        }
        accepted
    };
    while let Some(Ok((request, mut sender))) = poll_fn(&mut poll_accept).await {
        let (mut head, body) = request.into_parts();
        if http2_paths::restore(&mut head).is_err() {
            sender.send_reset(Reason::PROTOCOL_ERROR);
            continue;
        }
        tokio::spawn(respond(proxy, client, Request::from_parts(head, body), sender));
    }
}

fn respond(
    proxy: &Arc<Proxy>,
    client: &Arc<Client>,
    request: Request<RecvStream>,
    mut sender: SendResponse<Chunk>,
) -> impl Future<Output = ()> + Send + use<> {
    let proxy = Arc::clone(proxy);
    let open = OpenRequest::begin(client);
    let (head, stream) = request.into_parts();
    let body = RequestBody::new(&head, Either::Right(Received::new(&head.headers, stream, &client.bodies)), client);
    async move {
        let response = {
            let interims = proxy.interims(head.version);
            let mut responding = pin!(proxy.handle_request(&open.client, Request::from_parts(head, body), &interims));
            poll_fn(|waker| {
                let polled = responding.as_mut().poll(waker);
                // h2 would send an interim response even after a reset.
                if sender.poll_reset(waker).is_ready() {
                    return Poll::Ready(None);
                }
                for mut interim in interims.take() {
                    http2_body::mark_never_indexed(interim.headers_mut());
                    // h2 rejects only connection-specific headers, which have already been removed.
                    let _ = sender.send_informational(interim);
                }
                polled.map(Some)
            })
            .await
        };
        let Some((head, body)) = response.map(|response| completed(response).into_parts()) else { return };
        let has_ended = body.is_end_stream();
        if let (Ok(mut stream), false) = (sender.send_response(Response::from_parts(head, ()), has_ended), has_ended) {
            http2_body::send(&mut stream, &mut ResponseBody::new(body, open)).await;
        }
    }
}

/// Adds the date and the length where they are missing (RFC 9110, 6.6.1 and 8.6), as hyper does over HTTP/1.1.
fn completed(mut response: ProxyResponse) -> ProxyResponse {
    let length = response.body().size_hint().exact().filter(|_| !response.body().is_end_stream());
    let headers = response.headers_mut();
    headers.entry(header::DATE).or_insert_with(|| {
        HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).expect("a date is valid in a header")
    });
    if let Some(length) = length {
        headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
    http2_body::mark_never_indexed(headers);
    response
}
