//! The session logic that the publisher, viewer and relay share: requesting the track and serving it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use postroad_services::media::{
    session::{RequestStream, Session},
    wire::{Message, Request, Writer, error, kind},
};
use tokio::time::timeout;

use super::track::{self, Location, NAME, NAMESPACE, Track};

/// The protocol draft that all peers use, including the web page.
pub(super) const DRAFT: u8 = 18;

/// Longer than the balancer's own timeout for a relay, so that the balancer's error arrives first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// One end of a session.
pub(super) struct Peer {
    session: Arc<Session>,
    next_request: AtomicU64,
}

impl Peer {
    pub(super) fn new(session: Arc<Session>) -> Self {
        Self { next_request: AtomicU64::new(session.connection.side().is_server().into()), session }
    }

    /// Serves the peer's requests and receives its objects until the session ends. QUIC limits their concurrency.
    pub(super) async fn serve<F: Future<Output = ()>>(
        &self,
        respond: impl Fn(Request, RequestStream) -> F,
        on_object: impl Fn(Location, Bytes),
    ) {
        let handler = &respond;
        let on_object = &on_object;
        let mut requests = FuturesUnordered::new();
        let mut streams = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                // A failed stream only means that a group was cut off.
                Some(_) = streams.next() => {}
                Some(()) = requests.next() => {}
                Ok(stream) = self.session.accept_uni() => streams.push(track::receive(stream, on_object)),
                Ok(mut stream) = self.session.accept_request() => requests.push(async move {
                    if let Ok(Some(message)) = stream.receiver.message().await
                        && let Some(request) = Request::read(&message, DRAFT)
                    {
                        handler(request, stream).await;
                    }
                }),
                else => return,
            }
        }
    }

    /// Serves a subscription from `track`. Namespace requests are accepted but otherwise ignored.
    pub(super) async fn answer(&self, request: Request, mut stream: RequestStream, track: &Track) {
        match request.kind {
            kind::SUBSCRIBE if request.track == NAME.as_bytes() && track.newest().is_some() => {
                // The request ID is unique within the session, so it can serve as the track alias.
                let accepted = Writer::default().integer(request.id).integer(0).message(kind::SUBSCRIBE_OK);
                tokio::select! {
                    biased;
                    () = accept_until_canceled(&mut stream, &accepted) => {}
                    () = track.send(&self.session, request.id) => {}
                }
            }
            kind::PUBLISH_NAMESPACE | kind::SUBSCRIBE_NAMESPACE => {
                accept_until_canceled(&mut stream, &Message::ok()).await;
            }
            _ => stream.end_with(&Message::error(error::DOES_NOT_EXIST, None, "no publisher for this track")).await,
        }
    }

    /// Sends a `SUBSCRIBE` for the track, or a `PUBLISH_NAMESPACE`. Returns why the request was rejected or ended.
    pub(super) async fn request(&self, kind: u64) -> String {
        let body = Writer::default().integer(self.next_request.fetch_add(2, Relaxed)).integer(NAMESPACE.len() as u64);
        let body = NAMESPACE.into_iter().chain((kind == kind::SUBSCRIBE).then_some(NAME)).fold(body, Writer::bytes);
        let last_message = async {
            let mut stream = self.session.open_request().await.ok()?;
            stream.sender.send(&body.integer(0).message(kind)).await.ok()?;
            let mut message = timeout(RESPONSE_TIMEOUT, stream.receiver.message()).await.ok()?.ok()??;
            while !matches!(message.kind, kind::REQUEST_ERROR | kind::PUBLISH_DONE) {
                message = stream.receiver.message().await.ok()??;
            }
            Some(message)
        };
        match (last_message.await, self.session.connection.close_reason()) {
            (Some(message), _) => message.reason(),
            (None, Some(closed)) => closed.to_string(),
            (None, None) => "its request was dropped".to_owned(),
        }
    }
}

/// Accepts a request with this response, and waits until it is canceled.
async fn accept_until_canceled(stream: &mut RequestStream, response: &Message) {
    if stream.sender.send(response).await.is_ok() {
        stream.cancelled().await;
    }
}
