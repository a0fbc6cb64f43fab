//! Forwards a request from one peer to another, translating ids between the two sessions.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::AtomicU64},
};

use postroad_runtime::locks::lock;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    limits::{REORDER_MAX, RESPONSE_TIMEOUT},
    objects::{Route, Track},
    peer::Peer,
    registry::Registered,
    session::{RequestStream, StreamError},
    wire::{Message, Owner, Request, error, kind},
};

/// How many recent subscription updates keep a route for past objects. Draft 22 allows a peer to send past objects in
/// response to an update.
const FETCHES_MAX: usize = 8;

/// A request to forward.
#[derive(Clone)]
pub(super) struct ForwardedRequest {
    pub(super) origin: Arc<Peer>,
    pub(super) request: Arc<Request>,
    pub(super) track: Arc<Track>,
    /// How often the request has moved to another relay.
    pub(super) generation: u32,
}

impl ForwardedRequest {
    pub(super) fn new(origin: &Arc<Peer>, request: Request) -> Self {
        Self {
            origin: Arc::clone(origin),
            track: Track::new(request.priority()),
            request: Arc::new(request),
            generation: 0,
        }
    }
}

/// A request that has been forwarded to the peer that serves it. Dropping it cancels the request and its objects.
pub(super) struct Exchange {
    forwarded: ForwardedRequest,
    pub(super) target: Arc<Peer>,
    pub(super) stream: RequestStream,
    /// The request's id at the target.
    id: u64,
    track_route: Option<Registered<Owner, Route>>,
    fetch_routes: VecDeque<Registered<Owner, Route>>,
    joinable: Option<Registered<u64, (Arc<Peer>, u64)>>,
    cancel: watch::Sender<bool>,
    usage: [Arc<()>; 2],
}

impl Exchange {
    /// Forwards a request and waits for the response. `joins` is the target's id for the subscription that a FETCH
    /// joins.
    pub(super) async fn open(
        forwarded: &ForwardedRequest,
        target: &Arc<Peer>,
        joins: Option<u64>,
    ) -> Result<(Self, Message), StreamError> {
        let ForwardedRequest { origin, request, .. } = forwarded;
        let mut exchange = Self {
            stream: target.session.open_request().await?,
            forwarded: forwarded.clone(),
            target: Arc::clone(target),
            id: target.next_request(),
            track_route: None,
            fetch_routes: VecDeque::new(),
            joinable: None,
            cancel: watch::Sender::new(false),
            usage: [&origin.usage, &target.usage].map(Arc::clone),
        };
        let mut reference = joins;
        match (request.kind, request.reference) {
            (kind::PUBLISH, Some(alias)) => {
                let route = exchange.route(target, *reference.insert(target.next_alias()), None);
                exchange.track_route = Some(origin.routes.insert(Owner::Track(alias), route));
            }
            // After a move, the viewer already has the past objects.
            (kind::FETCH | kind::SUBSCRIBE, _) if forwarded.generation == 0 => {
                exchange.route_fetch(exchange.id, request.id);
            }
            _ => {}
        }
        exchange.stream.sender.send(&request.message(exchange.id, reference)).await?;
        let response = exchange.stream.receiver.message().await?.ok_or(StreamError::Malformed)?;
        exchange.update_priority(&response);
        Ok((exchange, response))
    }

    fn route(&self, to: &Peer, number: u64, bytes: Option<Arc<AtomicU64>>) -> Arc<Route> {
        let to = Arc::clone(&to.session);
        let track = Arc::clone(&self.forwarded.track);
        let generation = self.forwarded.generation;
        Arc::new(Route {
            to,
            number,
            track,
            generation,
            bytes,
            cancelled: self.cancel.subscribe(),
            _usage: self.usage.clone(),
        })
    }

    fn route_fetch(&mut self, target_id: u64, origin_id: u64) {
        let route = self.route(&self.forwarded.origin, origin_id, None);
        self.fetch_routes.push_front(self.target.routes.insert(Owner::Fetch(target_id), route));
        self.fetch_routes.truncate(FETCHES_MAX);
    }

    fn update_priority(&self, message: &Message) {
        lock(&self.forwarded.track.priority).update(message, self.target.session.draft);
    }

    /// Sets up forwarding to the origin for the track that a `SUBSCRIBE_OK` accepts, under the track alias `alias`.
    /// Returns the response, rewritten for the origin.
    pub(super) fn route_track(
        &mut self,
        response: &Message,
        alias: u64,
        bytes: Option<Arc<AtomicU64>>,
    ) -> Option<Message> {
        let ForwardedRequest { origin, request, .. } = &self.forwarded;
        let route = self.route(origin, alias, bytes);
        self.track_route = Some(self.target.routes.insert(Owner::Track(response.number()?), route));
        self.joinable = Some(origin.subscriptions.insert(request.id, Arc::new((Arc::clone(&self.target), self.id))));
        response.with_number(alias)
    }

    /// Forwards a later message from the origin, or the end of its stream. Send errors are ignored, because the target
    /// reports the reason on its own half of the stream.
    pub(super) async fn send(&mut self, message: Option<Message>) -> Result<(), StreamError> {
        let Some(mut message) = message else {
            self.stream.sender.finish();
            return Ok(());
        };
        if message.kind == kind::REQUEST_UPDATE {
            let id = self.target.next_request();
            if self.forwarded.request.kind == kind::SUBSCRIBE {
                self.route_fetch(id, message.number().ok_or(StreamError::Malformed)?);
            }
            self.update_priority(&message);
            message = message.with_number(id).ok_or(StreamError::Malformed)?;
        }
        let _ = self.stream.sender.send(&message).await;
        Ok(())
    }

    /// Sends the response to the origin, and forwards messages in both directions until the request ends. The request
    /// never moves to another relay.
    pub(super) async fn relay(mut self, response: Message, origin: &mut RequestStream) {
        if response.error_code().is_some() {
            return origin.end_with(&response).await;
        }
        match self.forward_messages(response, origin).await {
            Ok(()) => self.finish().await,
            Err(error) => {
                origin.sender.cancel(error.code());
                self.stream.sender.cancel(error.code());
            }
        }
    }

    async fn forward_messages(&mut self, mut response: Message, origin: &mut RequestStream) -> Result<(), StreamError> {
        if response.kind == kind::SUBSCRIBE_OK {
            response =
                self.route_track(&response, self.forwarded.origin.next_alias(), None).ok_or(StreamError::Malformed)?;
        }
        origin.sender.send(&response).await?;
        // The request ends when the side that sends the objects finishes its half of the stream.
        let origin_publishes = self.forwarded.request.kind == kind::PUBLISH;
        let mut target_has_ended = false;
        loop {
            tokio::select! {
                biased;
                message = self.stream.receiver.message(), if !target_has_ended => match message? {
                    Some(message) => self.send_to_origin(message, origin).await?,
                    None if origin_publishes => target_has_ended = true,
                    None => break,
                },
                error = self.stream.sender.stopped(), if target_has_ended => return Err(error),
                message = origin.next() => match message? {
                    None if origin_publishes => break,
                    message => self.send(message).await?,
                },
            }
        }
        origin.sender.finish();
        Ok(())
    }

    async fn send_to_origin(&self, message: Message, origin: &mut RequestStream) -> Result<(), StreamError> {
        let message = match message.kind {
            // Drop this, because it would make the client bypass the balancer.
            kind::GOAWAY => return Ok(()),
            kind::REQUEST_UPDATE => {
                message.with_number(self.forwarded.origin.next_request()).ok_or(StreamError::Malformed)?
            }
            _ => message,
        };
        self.update_priority(&message);
        origin.sender.send(&message).await
    }

    /// Finishes a request that ended normally. Its streams run to completion, and late streams still find their route.
    pub(super) async fn finish(mut self) {
        self.stream.sender.finish();
        self.cancel = watch::Sender::new(false);
        if self.track_route.is_some() || !self.fetch_routes.is_empty() {
            sleep(REORDER_MAX).await;
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.cancel.send_replace(true);
    }
}

/// Forwards a FETCH to the peer that serves the subscription it joins.
pub(super) async fn forward_joining_fetch(forwarded: &ForwardedRequest, subscription: u64, origin: &mut RequestStream) {
    let Some(joined) = forwarded.origin.subscriptions.wait_for(&subscription).await else {
        return origin.end_with(&Message::error(error::INVALID_JOINING_REQUEST_ID, None, "no such subscription")).await;
    };
    match timeout(RESPONSE_TIMEOUT, Exchange::open(forwarded, &joined.0, Some(joined.1))).await {
        Ok(Ok((exchange, response))) => exchange.relay(response, origin).await,
        _ => origin.end_with(&Message::error(error::TIMEOUT, None, "the subscription's source did not respond")).await,
    }
}
