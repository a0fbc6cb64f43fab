//! Serves a viewer's subscription and moves it when its namespace moves to another media relay. The viewer sees only
//! one response and one track alias. The old relay keeps delivering until the new relay has taken over (CA-11).

use std::{
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use postroad_actors::media::traffic::{Counted, Participant};
use postroad_cluster::{
    id::Name,
    media::{balancer::Routing, budget::Budget},
};
use postroad_core::time::MonotonicTime;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    client::{Backend, Client, RelayResponse, RequestError},
    exchange::{Exchange, ForwardedRequest},
    limits::{MOVE_QUEUE_TIMEOUT, MOVE_TIMEOUT, MOVES_PER_SUBSCRIPTION_MAX, ROUTING_DELAY},
    session::{RequestStream, StreamError},
    wire::{DONE_GOING_AWAY, Message, error, kind},
};

/// The minimum delay before subscribing at a new relay, so that the publisher gets there first.
const RETRY_MIN: Duration = Duration::from_millis(20);

/// Serves a subscription that a relay has accepted, until it ends.
pub(super) async fn serve(
    client: &Arc<Client>,
    forwarded: ForwardedRequest,
    first: RelayResponse,
    viewer: &mut RequestStream,
) {
    let alias = client.peer.next_alias();
    let mut search = Search {
        client,
        forwarded,
        current: first.backend.clone(),
        must_migrate: false,
        began: None,
        retry_at: Instant::now(),
        failure: None,
        moves: Mutex::default(),
    };
    let Ok((source, response)) = search.adopt(first, alias) else { return };
    if viewer.sender.send(&response).await.is_ok() {
        let subscription = Subscription { viewer, alias, source, search, attempt: None, leaving: JoinSet::new() };
        // On any error, dropping the subscription cancels both sides.
        let _ = subscription.run().await;
    }
}

/// The subscription at one relay.
struct Source {
    exchange: Exchange,
    _counted: Counted,
    _standby: JoinSet<()>,
    /// The number of viewer updates that the relay has not responded to.
    unanswered: u32,
    /// When the relay ended the subscription, and its `PUBLISH_DONE` if it sent one.
    ended: Option<(Instant, Option<Message>)>,
}

struct Subscription<'a> {
    viewer: &'a mut RequestStream,
    alias: u64,
    source: Source,
    search: Search<'a>,
    attempt: Option<Attempt<'a>>,
    /// Previous relays that are still delivering their last groups.
    leaving: JoinSet<()>,
}

impl Subscription<'_> {
    async fn run(mut self) -> Result<(), StreamError> {
        loop {
            let deadline = self.deadline();
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                self.end().await;
                return Ok(());
            }
            tokio::select! {
                biased;
                message = self.viewer.next() => self.on_viewer(message?).await?,
                next = self.search.next_relay(&mut self.attempt) => self.move_to(next).await?,
                message = self.source.exchange.stream.receiver.message(), if deadline.is_none() => {
                    self.on_relay(message).await?;
                }
                // Wake up periodically, because the deadline depends on the state of the search.
                () = sleep(ROUTING_DELAY), if deadline.is_some() => {}
            }
        }
    }

    /// Returns when to tell the viewer that the relay has ended the subscription. That happens soon unless the relay
    /// itself is going away.
    fn deadline(&self) -> Option<Instant> {
        let (ended, _) = self.source.ended.as_ref()?;
        Some(*ended + self.search.time_limit())
    }

    async fn on_viewer(&mut self, message: Option<Message>) -> Result<(), StreamError> {
        if let Some(update) = message.as_ref().filter(|message| message.kind == kind::REQUEST_UPDATE) {
            Arc::make_mut(&mut self.search.forwarded.request).update(update).ok_or(StreamError::Malformed)?;
            // Drop the attempt in flight, because it uses the parameters from before this update.
            self.attempt = None;
            self.source.unanswered = self.source.unanswered.saturating_add(1);
        }
        self.source.exchange.send(message).await
    }

    async fn on_relay(&mut self, message: Result<Option<Message>, StreamError>) -> Result<(), StreamError> {
        self.search.must_migrate |= self.search.current.peer.go_away.initialized();
        match message {
            Ok(Some(message)) if message.kind == kind::GOAWAY => self.search.must_migrate = true,
            Ok(Some(done)) if done.kind == kind::PUBLISH_DONE => {
                self.search.must_migrate |= done.number() == Some(DONE_GOING_AWAY);
                self.source.ended = Some((Instant::now(), Some(done)));
            }
            Ok(Some(message)) => {
                let is_response = matches!(message.kind, kind::REQUEST_OK | kind::REQUEST_ERROR);
                self.source.unanswered = self.source.unanswered.saturating_sub(is_response.into());
                self.viewer.sender.send(&message).await?;
            }
            end => {
                self.search.must_migrate |= end == Err(StreamError::Closed);
                self.source.ended = Some((Instant::now(), None));
            }
        }
        Ok(())
    }

    async fn move_to(&mut self, next: RelayResponse) -> Result<(), StreamError> {
        let Search { client, forwarded, current, .. } = &self.search;
        let proxy = Arc::clone(&client.proxy);
        let track = Arc::clone(&forwarded.track);
        let from = current.relay.clone();
        let generation = forwarded.generation - 1;
        proxy.balancer.traffic.moves.fetch_add(1, Relaxed);
        let namespace = &forwarded.request.namespace;
        tracing::debug!(%namespace, %from, to = %next.backend.relay, "subscription moved");
        let (source, _) = self.search.adopt(next, self.alias)?;
        let Source { exchange, unanswered, .. } = std::mem::replace(&mut self.source, source);
        while self.leaving.try_join_next().is_some() {}
        self.leaving.spawn(async move {
            tokio::select! {
                biased;
                () = proxy.wait_until(|routing, _| routing.has_lost(&from)) => {}
                () = track.handed_over(generation) => {}
            }
            drop(exchange);
            track.forget(generation);
        });
        // Acknowledge the updates that the old relay did not respond to. The new relay accepted them as part of the
        // subscription.
        for _ in 0..unanswered {
            self.viewer.sender.send(&Message::ok()).await?;
        }
        Ok(())
    }

    async fn end(self) {
        let has_moved = self.search.forwarded.generation > 1;
        let done = match self.source.ended.and_then(|(_, done)| done) {
            // Omit the relay's stream count, because it does not include the streams that the viewer got from earlier
            // relays.
            Some(done) if has_moved => Message::done(done.number().unwrap_or_default(), &done.reason()),
            Some(done) => done,
            None => {
                let reason = self.search.failure();
                self.search.client.record_error(&reason);
                Message::done(error::INTERNAL_ERROR, &reason.reason)
            }
        };
        self.viewer.end_with(&done).await;
        self.source.exchange.finish().await;
    }
}

/// A request to the next relay that is in flight. It is kept while messages from the current relay are handled. If each
/// message canceled it, the current relay could keep its viewers from ever moving.
struct Attempt<'a> {
    relay: Name,
    response: BoxFuture<'a, Result<RelayResponse, RequestError>>,
}

/// The search for a subscription's next relay. It may be interrupted at any point and resumes from this state.
struct Search<'a> {
    client: &'a Arc<Client>,
    /// The request to send to the next relay.
    forwarded: ForwardedRequest,
    current: Backend,
    /// Whether the subscription must be recreated, even if only at the same relay.
    must_migrate: bool,
    began: Option<Instant>,
    retry_at: Instant,
    failure: Option<RequestError>,
    moves: Mutex<Budget>,
}

impl<'a> Search<'a> {
    /// Switches to a relay that has accepted the subscription. Returns its response, rewritten for the viewer.
    fn adopt(&mut self, accepted: RelayResponse, alias: u64) -> Result<(Source, Message), StreamError> {
        let RelayResponse { backend, mut exchange, response } = accepted;
        let viewer = Participant::Viewer(self.client.number());
        let counted =
            self.client.proxy.balancer.traffic.count(&self.forwarded.request.namespace, &backend.relay, viewer);
        let response =
            exchange.route_track(&response, alias, Some(Arc::clone(&counted.bytes))).ok_or(StreamError::Malformed)?;
        let mut standby = JoinSet::new();
        standby.spawn(Arc::clone(self.client).keep_standby_session(self.forwarded.clone(), backend.relay.clone()));
        self.forwarded.generation += 1;
        self.current = backend;
        self.must_migrate = false;
        self.began = None;
        self.failure = None;
        Ok((Source { exchange, _counted: counted, _standby: standby, unanswered: 0, ended: None }, response))
    }

    /// Returns the relay that the subscription should move to, if any.
    fn destination(&self, routing: &Routing, now: MonotonicTime) -> Option<Name> {
        match routing.place_open(now, &self.forwarded.request.namespace, &self.current.relay).ok()? {
            Some(placed) => Some(placed.relay),
            None => self.must_migrate.then(|| self.current.relay.clone()),
        }
    }

    /// Returns how long the search may continue after the current relay has ended the subscription.
    fn time_limit(&self) -> Duration {
        let is_refused = self.failure.as_ref().is_some_and(|reason| reason.code != error::TIMEOUT);
        self.client.proxy.with_routing(|routing, now| match self.destination(routing, now) {
            Some(_) if !is_refused => MOVE_QUEUE_TIMEOUT,
            None if !self.current.is_ending(routing) => ROUTING_DELAY,
            _ => MOVE_TIMEOUT,
        })
    }

    /// Explains why there is no next relay.
    fn failure(&self) -> RequestError {
        let relay = &self.current.relay;
        let placed = self
            .client
            .proxy
            .with_routing(|routing, now| routing.place_open(now, &self.forwarded.request.namespace, relay));
        let known = placed.err().map(RequestError::from).or_else(|| self.failure.clone());
        known.unwrap_or_else(|| {
            RequestError::new(error::INTERNAL_ERROR, format!("media relay {relay} dropped the subscription"))
        })
    }

    /// Waits until the subscription belongs on another relay and that relay has accepted it.
    async fn next_relay(&mut self, attempt: &mut Option<Attempt<'a>>) -> RelayResponse {
        let proxy = &self.client.proxy;
        loop {
            let Some(relay) = proxy.with_routing(|routing, now| self.destination(routing, now)) else {
                self.began = None;
                *attempt = None;
                tokio::select! {
                    biased;
                    _ = proxy.wait_for(|routing, now| self.destination(routing, now)) => {}
                    () = self.current.superseded(proxy), if !self.must_migrate => self.must_migrate = true,
                }
                continue;
            };
            let started = self.begin().await;
            attempt.take_if(|attempt| attempt.relay != relay);
            let response = &mut attempt.get_or_insert_with(|| self.attempt(relay.clone())).response;
            let response = tokio::select! {
                biased;
                () = proxy.wait_until(|routing, now| self.destination(routing, now).as_ref() != Some(&relay)) => continue,
                response = response => response,
            };
            *attempt = None;
            match response {
                Ok(accepted) => return accepted,
                Err(reason) => self.failure = Some(reason),
            }
            self.retry_at = Instant::now() + (started.elapsed() / 4).clamp(RETRY_MIN, MOVE_TIMEOUT / 2);
        }
    }

    /// Starts a move as soon as the rate limit allows, unless one has already started. Returns the start time.
    async fn begin(&mut self) -> Instant {
        if let Some(started) = self.began {
            return started;
        }
        let proxy = &self.client.proxy;
        tokio::select! {
            biased;
            () = proxy.wait_until(|routing, _| routing.has_lost(&self.current.relay)) => {}
            () = proxy.throttle(&self.moves, MOVES_PER_SUBSCRIPTION_MAX) => {}
        }

        self.retry_at = Instant::now() + RETRY_MIN;
        *self.began.insert(Instant::now())
    }

    fn attempt(&self, relay: Name) -> Attempt<'a> {
        let client = self.client;
        let forwarded = self.forwarded.clone();
        let retry_at = self.retry_at;
        let to = relay.clone();
        let response = Box::pin(async move {
            sleep_until(retry_at).await;
            client.wait_to_move().await;
            let relay_response = client.send_to(&to, &forwarded).await?;
            if relay_response.response.kind == kind::SUBSCRIBE_OK {
                return Ok(relay_response);
            }
            let reason = relay_response.response.reason();
            Err(RequestError::new(
                error::INTERNAL_ERROR,
                format!("the media relay was lost, and media relay {to} rejected the subscription: {reason}"),
            ))
        });
        Attempt { relay, response }
    }
}
