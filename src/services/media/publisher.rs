//! Serves the requests that media relays send to a client, which are mostly subscriptions to a publisher's tracks.

use std::{sync::Arc, time::Duration};

use postroad_cluster::media::balancer::Routing;
use tokio::time::sleep;

use super::{
    client::{Backend, Client},
    exchange::{Exchange, ForwardedRequest, forward_joining_fetch},
    session::{RequestStream, StreamError},
    wire::{Message, Request, error, kind},
};

/// The number of retries, and the interval between them, while the publisher has not yet seen the previous subscription
/// end.
const DUPLICATE_RETRIES: (u32, Duration) = (20, Duration::from_millis(10));

/// Serves a request from a relay.
pub(super) async fn serve(client: Arc<Client>, backend: Backend, request: Request, mut stream: RequestStream) {
    let is_replaced = |routing: &Routing, now| {
        backend.is_listed(routing) && routing.has_lost(&backend.relay) && !routing.active(now).is_empty()
    };
    match request.kind {
        // Decline these. If every relay queried the client, it would announce to all of them. If every relay announced
        // to the client, it would receive duplicates.
        kind::SUBSCRIBE_NAMESPACE | kind::SUBSCRIBE_TRACKS | kind::PUBLISH_NAMESPACE => {
            respond_locally(request, stream).await;
        }
        // Stop if the relay dies. Objects for a dead relay would fill the window that the publisher needs for the next
        // relay.
        _ => tokio::select! {
            biased;
            _ = forward_to_publisher(&client, &backend, request, &mut stream) => {}
            () = client.proxy.wait_until(is_replaced) => {}
        },
    }
}

/// Responds to a relay's request that is not forwarded to any client.
pub(super) async fn respond_locally(request: Request, mut stream: RequestStream) {
    if request.kind != kind::SUBSCRIBE_NAMESPACE {
        stream.end_with(&Message::error(error::UNINTERESTED, None, "the balancer subscribes on demand")).await;
    } else if stream.sender.send(&Message::ok()).await.is_ok() {
        // Accept the request, but never announce anything. A rejection would tell the relay that this session will
        // never announce a namespace.
        stream.cancelled().await;
    }
}

async fn forward_to_publisher(
    client: &Client,
    backend: &Backend,
    request: Request,
    stream: &mut RequestStream,
) -> Result<(), StreamError> {
    let forwarded = ForwardedRequest::new(&backend.peer, request);
    let Request { kind, namespace, track, .. } = &*forwarded.request;
    if let Some(subscription) = forwarded.request.joins() {
        forward_joining_fetch(&forwarded, subscription, stream).await;
        return Ok(());
    }
    let (exchange, response) = tokio::select! {
        biased;
        requested = send_to_publisher(client, backend, &forwarded) => requested?,
        error = stream.sender.stopped() => return Err(error),
    };
    if *kind != kind::SUBSCRIBE || response.error_code().is_some() {
        exchange.relay(response, stream).await;
        return Ok(());
    }
    let released = client.subscribed.insert((namespace.clone(), track.clone()), Arc::default());
    tokio::select! {
        biased;
        () = exchange.relay(response, stream) => {}
        () = released.value.notified() => {}
    }
    Ok(())
}

/// Forwards a relay's request to the publisher. Many publishers allow only one subscription per track. If the publisher
/// reports a duplicate and the track belongs on this relay, the earlier relay's subscription is ended and the request
/// is retried.
async fn send_to_publisher(
    client: &Client,
    backend: &Backend,
    forwarded: &ForwardedRequest,
) -> Result<(Exchange, Message), StreamError> {
    let Request { kind, namespace, track, .. } = &*forwarded.request;
    let (mut retries, pause) = DUPLICATE_RETRIES;
    let holder = client.subscribed.get(&(namespace.clone(), track.clone()));
    loop {
        let (exchange, response) = Exchange::open(forwarded, &client.peer, None).await?;
        // Draft 22 has no dedicated code for a duplicate subscription.
        let is_duplicate = matches!(response.error_code(), Some(error::DUPLICATE_SUBSCRIPTION | error::NOT_SUPPORTED));
        let belongs =
            client.proxy.with_routing(|routing, now| routing.place_open(now, namespace, &backend.relay) == Ok(None));
        if !(*kind == kind::SUBSCRIBE && is_duplicate && belongs && retries > 0) {
            return Ok((exchange, response));
        }
        if let Some(holder) = &holder {
            holder.notify_one();
        }
        retries -= 1;
        sleep(pause).await;
    }
}
