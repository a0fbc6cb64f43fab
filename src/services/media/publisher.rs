//! The requests that media relays make of a client: mostly for the tracks of a publisher.

use std::{sync::Arc, time::Duration};

use postroad_cluster::media::balancer::Routing;
use tokio::time::sleep;

use super::{
    client::{Backend, Client},
    exchange::{Exchange, Passed, pass_joining},
    session::{RequestStream, StreamError},
    wire::{Message, Request, error, kind},
};

/// How often, and at which interval, a subscription is retried while the publisher has not seen the end of the previous
/// one.
const DUPLICATE_RETRIES: (u32, Duration) = (20, Duration::from_millis(10));

/// Serves a request of a relay.
pub(super) async fn serve(client: Arc<Client>, backend: Backend, request: Request, mut stream: RequestStream) {
    let is_replaced = |routing: &Routing, now| {
        backend.is_listed(routing) && routing.has_lost(&backend.relay) && !routing.active(now).is_empty()
    };
    match request.kind {
        // These are declined. If every relay asked the client, it would announce at all of them. If every relay
        // announced to it, it would hear everything twice.
        kind::SUBSCRIBE_NAMESPACE | kind::SUBSCRIBE_TRACKS | kind::PUBLISH_NAMESPACE => decline(request, stream).await,
        // Objects for a dead relay would fill the window that the publisher needs for the next one.
        _ => tokio::select! {
            biased;
            _ = pass(&client, &backend, request, &mut stream) => {}
            () = client.proxy.wait_until(is_replaced) => {}
        },
    }
}

/// Answers a relay's request that no client is to get.
pub(super) async fn decline(request: Request, mut stream: RequestStream) {
    if request.kind != kind::SUBSCRIBE_NAMESPACE {
        stream.end_with(&Message::error(error::UNINTERESTED, None, "the balancer asks for what it needs")).await;
    } else if stream.sender.send(&Message::ok()).await.is_ok() {
        // A refusal would say that this session never announces anything.
        stream.cancelled().await;
    }
}

async fn pass(
    client: &Client,
    backend: &Backend,
    request: Request,
    stream: &mut RequestStream,
) -> Result<(), StreamError> {
    let passed = Passed::new(&backend.peer, request);
    let Request { kind, namespace, track, .. } = &*passed.request;
    if let Some(subscription) = passed.request.joins() {
        pass_joining(&passed, subscription, stream).await;
        return Ok(());
    }
    let (exchange, answer) = tokio::select! {
        biased;
        asked = ask(client, backend, &passed) => asked?,
        error = stream.sender.stopped() => return Err(error),
    };
    if *kind != kind::SUBSCRIBE || answer.error_code().is_some() {
        exchange.pass(answer, stream).await;
        return Ok(());
    }
    let let_go = client.subscribed.insert((namespace.clone(), track.clone()), Arc::default());
    tokio::select! {
        biased;
        () = exchange.pass(answer, stream) => {}
        () = let_go.value.notified() => {}
    }
    Ok(())
}

/// Passes a relay's request to the publisher. Many publishers allow only one subscription to a track. If this relay is
/// where the track belongs, the earlier relay's subscription is then ended, and the request is retried.
async fn ask(client: &Client, backend: &Backend, passed: &Passed) -> Result<(Exchange, Message), StreamError> {
    let Request { kind, namespace, track, .. } = &*passed.request;
    let (mut retries, pause) = DUPLICATE_RETRIES;
    let holder = client.subscribed.get(&(namespace.clone(), track.clone()));
    loop {
        let (exchange, answer) = Exchange::ask(passed, &client.peer, None).await?;
        // Draft 22 has no code of its own for that.
        let is_duplicate = matches!(answer.error_code(), Some(error::DUPLICATE_SUBSCRIPTION | error::NOT_SUPPORTED));
        let belongs = client.proxy.ask(|routing, now| routing.place_open(now, namespace, &backend.relay) == Ok(None));
        if !(*kind == kind::SUBSCRIBE && is_duplicate && belongs && retries > 0) {
            return Ok((exchange, answer));
        }
        if let Some(holder) = &holder {
            holder.notify_one();
        }
        retries -= 1;
        sleep(pause).await;
    }
}
