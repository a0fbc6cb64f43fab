//! Serves `PUBLISH_NAMESPACE` and `SUBSCRIBE_NAMESPACE`. Each request goes to its namespace's media relay, or to all
//! relays for a prefix that spans several, and follows routing changes. The client gets one response and is told about
//! each namespace once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Once},
    time::Duration,
};

use postroad_actors::media::traffic::Participant;
use postroad_cluster::{
    id::Name,
    media::{balancer::Routing, namespace::Namespace},
};
use postroad_core::{collect::Collect, time::MonotonicTime};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    client::{Client, RelayResponse, RequestError},
    exchange::ForwardedRequest,
    limits::{MOVE_TIMEOUT, NAMES_BYTES_MAX, OVERLAP_MAX, RESPONSE_TIMEOUT, ROUTING_DELAY},
    session::{RequestStream, StreamError},
    wire::{Message, error, kind},
};

/// How long to wait before retrying a relay that rejected the request while other relays serve it.
const REJECTION_BACKOFF: Duration = Duration::from_secs(5);

/// The number of relay messages that are queued for a slow client before backpressure reaches the relays.
const EVENTS_MAX: usize = 16;

/// An event for the request at one relay.
enum Event {
    Accepted(Message),
    Message(Message),
    /// The relay rejected the request with this response, or ended it.
    Refused(Message),
    /// The relay is unreachable or is going away.
    Failed(Option<RequestError>),
    /// The relay may be asked again.
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Accepted,
    Refused,
}

/// Returns the relays that should get a request. `current` are the relays that have it now.
fn target_relays(
    routing: &Routing,
    now: MonotonicTime,
    namespace: &Namespace,
    current: &BTreeSet<Name>,
) -> BTreeSet<Name> {
    let relays: BTreeSet<Name> = match current.first() {
        _ if routing.table().is_some_and(|table| table.splits(namespace)) => {
            routing.active(now).into_iter().cloned().collect_set()
        }
        Some(relay) => routing
            .place_open(now, namespace, relay)
            .into_iter()
            .map(|to| to.map_or_else(|| relay.clone(), |to| to.relay))
            .collect_set(),
        None => routing.place(now, namespace).into_iter().map(|placed| placed.relay).collect_set(),
    };
    // If no relay is available, stay with the current relays in case they recover.
    if relays.is_empty() { current.clone() } else { relays }
}

/// Serves a request until it ends.
pub(super) async fn serve(
    client: &Arc<Client>,
    forwarded: ForwardedRequest,
    stream: &mut RequestStream,
    has_response: bool,
) -> Result<(), RequestError> {
    let (sender, mut events) = mpsc::channel(EVENTS_MAX);
    let shared =
        Arc::new(Shared { client: Arc::clone(client), forwarded, targets: watch::Sender::default(), events: sender });
    let mut merger = Merger {
        shared: &shared,
        stream,
        relays: BTreeMap::new(),
        tasks: JoinSet::new(),
        unanswered: (!has_response).then(RequestError::timeout),
        names: Names::default(),
    };
    let response_due = Instant::now() + RESPONSE_TIMEOUT;
    loop {
        let handled = tokio::select! {
            biased;
            message = merger.stream.next() => merger.on_client(message).await,
            relays = client.proxy.wait_for(|routing, now| shared.newly_targeted(routing, now)) => {
                shared.targets.send_replace(relays);
                Ok(())
            }
            () = sleep_until(response_due), if merger.unanswered.is_some() => {
                return merger.unanswered.map_or(Ok(()), Err);
            }
            gone = merger.names.expired() => merger.withdraw(gone).await,
            Some((relay, event)) = events.recv() => merger.on_relay(relay, event).await,
        };
        if handled.is_err() {
            return Ok(());
        }
        merger.send_to_missing_relays();
    }
}

/// The client's side of the request, which merges the events of all relays.
struct Merger<'a> {
    shared: &'a Arc<Shared>,
    stream: &'a mut RequestStream,
    /// The relays for which a task is currently handling the request.
    relays: BTreeMap<Name, State>,
    tasks: JoinSet<()>,
    /// Why the client has not received a response yet.
    unanswered: Option<RequestError>,
    names: Names,
}

impl Merger<'_> {
    fn send_to_missing_relays(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        for relay in self.shared.targets.borrow().iter() {
            self.relays.entry(relay.clone()).or_insert_with(|| {
                self.tasks.spawn(Arc::clone(self.shared).at_relay(relay.clone()));
                State::Waiting
            });
        }
    }

    async fn on_client(&mut self, message: Result<Option<Message>, StreamError>) -> Result<(), StreamError> {
        if message?.is_none_or(|message| message.kind != kind::REQUEST_UPDATE) {
            return Ok(());
        }
        let reason = "the balancer does not support updating a namespace request: send a new request";
        self.stream.sender.send(&Message::error(error::NOT_SUPPORTED, None, reason)).await
    }

    async fn on_relay(&mut self, relay: Name, event: Event) -> Result<(), StreamError> {
        match event {
            Event::Accepted(response) => {
                self.relays.insert(relay, State::Accepted);
                if self.unanswered.take().is_some() {
                    self.stream.sender.send(&response).await?;
                }
            }
            Event::Message(message) => {
                let is_change = match message.kind {
                    kind::NAMESPACE => self.names.add(&message.body, relay),
                    // Do not forward a withdrawal from a relay that is no longer a target, because the namespace is
                    // moving to another relay.
                    kind::NAMESPACE_DONE => self.shared.is_targeted(&relay) && self.names.remove(&message.body, &relay),
                    _ => false,
                };
                if is_change {
                    self.stream.sender.send(&message).await?;
                }
            }
            Event::Refused(response) => return self.on_refusal(relay, &response).await,
            Event::Failed(reason) => {
                self.names.forget(&relay);
                self.relays.insert(relay, State::Waiting);
                self.unanswered = self.unanswered.take().map(|before| reason.unwrap_or(before));
            }
            Event::Done => _ = self.relays.remove(&relay),
        }
        Ok(())
    }

    /// Handles a rejection. The request ends once all of its relays have rejected it.
    async fn on_refusal(&mut self, relay: Name, response: &Message) -> Result<(), StreamError> {
        self.names.forget(&relay);
        self.relays.insert(relay, State::Refused);
        if self.relays.values().any(|state| *state != State::Refused) {
            return Ok(());
        }
        if self.unanswered.is_some() {
            self.stream.end_with(response).await;
        }
        Err(StreamError::Closed)
    }

    async fn withdraw(&mut self, suffixes: Vec<Vec<u8>>) -> Result<(), StreamError> {
        for body in suffixes {
            self.stream.sender.send(&Message { kind: kind::NAMESPACE_DONE, body }).await?;
        }
        Ok(())
    }
}

/// State shared between the [`Merger`] and the per-relay tasks.
struct Shared {
    client: Arc<Client>,
    forwarded: ForwardedRequest,
    targets: watch::Sender<BTreeSet<Name>>,
    events: mpsc::Sender<(Name, Event)>,
}

impl Shared {
    fn newly_targeted(&self, routing: &Routing, now: MonotonicTime) -> Option<BTreeSet<Name>> {
        let current = self.targets.borrow();
        Some(target_relays(routing, now, &self.forwarded.request.namespace, &current))
            .filter(|relays| *relays != *current)
    }

    fn is_targeted(&self, relay: &Name) -> bool {
        self.targets.borrow().contains(relay)
    }

    async fn wait_until_targeted(&self, relay: &Name, is_targeted: bool) {
        let _ = self.targets.subscribe().wait_for(|relays| relays.contains(relay) == is_targeted).await;
    }

    async fn emit(&self, relay: &Name, event: Event) {
        let _ = self.events.send((relay.clone(), event)).await;
    }

    /// Makes one attempt at the request on one relay.
    async fn at_relay(self: Arc<Self>, relay: Name) {
        let (end, pause) = match self.client.send_to(&relay, &self.forwarded).await {
            Ok(refused) if refused.response.kind != kind::REQUEST_OK => {
                (Event::Refused(refused.response), REJECTION_BACKOFF)
            }
            Err(reason) if reason.code == error::UNAUTHORIZED => (Event::Refused(reason.message()), REJECTION_BACKOFF),
            Err(reason) => (Event::Failed(Some(reason)), ROUTING_DELAY),
            Ok(accepted) => self.keep_open(accepted).await,
        };
        self.emit(&relay, end).await;
        sleep(pause).await;
        self.emit(&relay, Event::Done).await;
    }

    /// Keeps the request open at a relay that accepted it. Returns how it ended and the delay before the next attempt.
    async fn keep_open(&self, RelayResponse { backend, mut exchange, response }: RelayResponse) -> (Event, Duration) {
        let relay = &backend.relay;
        let request = &self.forwarded.request;
        let proxy = &self.client.proxy;
        let publisher = (request.kind == kind::PUBLISH_NAMESPACE).then(|| Participant::Publisher(self.client.number()));
        let _counted = publisher.map(|publisher| proxy.balancer.traffic.count(&request.namespace, relay, publisher));
        self.emit(relay, Event::Accepted(response)).await;
        let ended = async {
            while let Ok(message) = exchange.stream.next().await {
                match message {
                    Some(message) => self.emit(relay, Event::Message(message)).await,
                    // A relay may finish its half of the stream after accepting an announcement.
                    None if publisher.is_some() => {}
                    None => break,
                }
            }
            sleep(ROUTING_DELAY).await;
        };
        let superseded = async {
            backend.superseded(proxy).await;
            self.wait_until_targeted(relay, true).await;
        };
        tokio::select! {
            biased;
            () = superseded => {}
            () = self.wait_until_drained(relay) => {}
            () = Arc::clone(&self.client).keep_standby_session(self.forwarded.clone(), relay.clone()),
                if publisher.is_some() => {}
            () = ended => if self.is_targeted(relay) && !backend.is_ending(&proxy.balancer.routing()) {
                let message = Message::error(error::INTERNAL_ERROR, None, "ended by the media relay");
                return (Event::Refused(message), REJECTION_BACKOFF);
            },
        }
        (Event::Failed(None), Duration::ZERO)
    }

    /// Waits until a relay has not been a target for long enough that its viewers have moved away.
    async fn wait_until_drained(&self, relay: &Name) {
        loop {
            self.wait_until_targeted(relay, false).await;
            if timeout(OVERLAP_MAX, self.wait_until_targeted(relay, true)).await.is_err() {
                return;
            }
        }
    }
}

/// The namespaces that have been announced to the client.
#[derive(Default)]
struct Names {
    /// The relays that have each namespace, by suffix.
    relays: BTreeMap<Vec<u8>, BTreeSet<Name>>,
    bytes: usize,
    /// When to withdraw the namespaces whose relays are gone. Until then, their publishers may reappear at another
    /// relay.
    expiry: Option<Instant>,
}

impl Names {
    /// Estimates the memory use of an entry, including its set.
    const fn size(suffix: &[u8]) -> usize {
        suffix.len() + 400
    }

    /// Adds a namespace, and returns whether to announce it to the client.
    fn add(&mut self, suffix: &[u8], relay: Name) -> bool {
        if let Some(relays) = self.relays.get_mut(suffix) {
            relays.insert(relay);
            return false;
        }
        if self.bytes >= NAMES_BYTES_MAX {
            static WARNED: Once = Once::new();
            WARNED.call_once(|| tracing::warn!(%relay, "a client's namespace list exceeds the size limit"));
            return false;
        }
        self.bytes += Self::size(suffix);
        self.relays.insert(suffix.to_vec(), BTreeSet::from([relay]));
        true
    }

    /// Removes a relay from a namespace, and returns whether it was the last one.
    fn remove(&mut self, suffix: &[u8], relay: &Name) -> bool {
        let is_gone = self.relays.get_mut(suffix).is_some_and(|relays| relays.remove(relay) && relays.is_empty());
        if is_gone {
            self.relays.remove(suffix);
            self.bytes -= Self::size(suffix);
        }
        is_gone
    }

    fn forget(&mut self, relay: &Name) {
        for relays in self.relays.values_mut() {
            if relays.remove(relay) {
                self.expiry = Some(Instant::now() + MOVE_TIMEOUT);
            }
        }
    }

    async fn expired(&mut self) -> Vec<Vec<u8>> {
        let Some(expiry) = self.expiry else { return std::future::pending().await };
        sleep_until(expiry).await;
        self.expiry = None;
        let gone: Vec<_> =
            self.relays.extract_if(.., |_, relays| relays.is_empty()).map(|(suffix, _)| suffix).collect();
        self.bytes -= gone.iter().map(|suffix| Self::size(suffix)).sum::<usize>();
        gone
    }
}
