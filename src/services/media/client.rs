//! A media client and its sessions with media relays. Each client has its own relay sessions, so that a relay
//! authorizes it by its own path and tokens, and a slow client does not delay others.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::OptionFuture;
use postroad_cluster::{
    id::Name,
    limits::REASON_BYTES_MAX,
    media::{
        balancer::{Routing, Unplaced},
        budget::Budget,
        namespace::Namespace,
        table::RelaySpec,
    },
    printable::cleaned,
};
use postroad_runtime::locks::lock;
use tokio::{
    sync::{Notify, Semaphore, mpsc},
    time::{sleep, timeout},
};

use super::{
    dial::Dial,
    exchange::{Exchange, ForwardedRequest},
    limits::{
        DIALS_PER_CLIENT_MAX, MOVES_MAX, RELAY_IDLE_TIMEOUT, RESPONSE_TIMEOUT, ROUTING_DELAY, SPLIT_REQUESTS_MAX,
    },
    peer::Peer,
    proxy::Proxy,
    registry::Registry,
    wire::{GoAway, Message, Setup, close, error, kind},
};

/// How long a client should wait before retrying a request that the balancer rejected.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How long a request must last before the balancer opens a standby session with its backup relay. This avoids
/// handshakes for a viewer who skips through channels.
const STANDBY_AFTER: Duration = Duration::from_secs(2);

/// The rate limit for logging rejections, because clients control how many there are. The metrics count all of them.
const REFUSALS_LOGGED_MAX: (u32, Duration) = (3, Duration::from_secs(30));

/// The maximum number of attempts for a new request. If a relay has just failed, the routing has learned of that by the
/// last attempt.
const ATTEMPTS_MAX: u32 = 4;

/// Why the balancer itself does not serve a request (CA-13).
#[derive(Clone, Debug)]
pub(super) struct RequestError {
    pub(super) code: u64,
    pub(super) reason: String,
}

impl RequestError {
    pub(super) fn new(code: u64, reason: impl Into<String>) -> Self {
        Self { code, reason: reason.into() }
    }

    pub(super) fn timeout() -> Self {
        Self::new(error::TIMEOUT, "the media relay timed out")
    }

    pub(super) fn message(&self) -> Message {
        let is_transient = matches!(self.code, error::INTERNAL_ERROR | error::TIMEOUT);
        Message::error(self.code, is_transient.then_some(RETRY_AFTER), &self.reason)
    }
}

/// Uses `INTERNAL_ERROR`, because the protocol has no specific code for these errors.
impl From<Unplaced> for RequestError {
    fn from(reason: Unplaced) -> Self {
        Self::new(error::INTERNAL_ERROR, reason.to_string())
    }
}

/// A client's session with a relay.
#[derive(Clone)]
pub(super) struct Backend {
    pub(super) relay: Name,
    server: Arc<RelaySpec>,
    pub(super) peer: Arc<Peer>,
}

impl Backend {
    /// Whether the table still lists this server.
    pub(super) fn is_listed(&self, routing: &Routing) -> bool {
        routing
            .table()
            .is_none_or(|table| table.relays.get(&self.relay).is_some_and(|listed| listed.is_same_server(&self.server)))
    }

    /// Whether the session accepts no new requests.
    pub(super) fn is_ending(&self, routing: &Routing) -> bool {
        self.peer.session.is_closed() || self.peer.go_away.initialized() || !self.is_listed(routing)
    }

    /// Waits until the session's requests need a new session, even if it is with the same relay.
    pub(super) async fn superseded(&self, proxy: &Proxy) {
        tokio::select! {
            biased;
            _ = self.peer.go_away.wait() => sleep(ROUTING_DELAY).await,
            () = proxy.wait_until(|routing, _| !self.is_listed(routing)) => {}
        }
    }

    /// Waits until the balancer reaches the relay at another address, and then ends this session as a GOAWAY would.
    pub(super) async fn follow_relay(&self, proxy: &Proxy) {
        let address = self.peer.session.connection.remote_address();
        proxy.addresses.wait_until(&self.server.address, |relay| relay.address != address).await;
        // The relay may have sent its own GOAWAY.
        let _ = self.peer.go_away.set(GoAway::default());
    }

    fn failure(&self) -> RequestError {
        let Self { relay, peer, .. } = self;
        let is_unauthorized = peer.session.close_code() == Some(close::UNAUTHORIZED);
        let reason = match peer.session.connection.close_reason() {
            Some(cause) => format!("the session with media relay {relay} ended: {cause}"),
            None => format!("media relay {relay} dropped the request"),
        };
        RequestError::new(if is_unauthorized { error::UNAUTHORIZED } else { error::INTERNAL_ERROR }, reason)
    }
}

/// A request that a relay has accepted or rejected.
pub(super) struct RelayResponse {
    pub(super) backend: Backend,
    pub(super) exchange: Exchange,
    pub(super) response: Message,
}

/// The slot for one relay session. Each slot has its own lock, so that dialing a dead relay does not block requests for
/// other relays.
#[derive(Default)]
struct BackendSlot {
    open: tokio::sync::Mutex<Option<Backend>>,
    dials: Mutex<Budget>,
}

/// State shared by the requests of one client.
pub(super) struct Client {
    pub(super) proxy: Arc<Proxy>,
    pub(super) peer: Arc<Peer>,
    /// The relay sessions, keyed by relay and by whether the session is used for announcements. See
    /// [`Setup::solicits`].
    backends: Mutex<BTreeMap<(Name, bool), Arc<BackendSlot>>>,
    /// Sends new sessions to the task that serves them.
    opened: mpsc::Sender<Backend>,
    /// The client's tracks that a relay subscribes to, by namespace and name. Signaling a track's `Notify` ends that
    /// relay's subscription.
    pub(super) subscribed: Registry<(Namespace, Vec<u8>), Notify>,
    /// Whether the client has been sent GOAWAY.
    pub(super) is_redirected: AtomicBool,
    /// Limits the number of requests that are sent to every relay.
    pub(super) split_requests: Semaphore,
    moving: tokio::sync::Mutex<()>,
}

impl Client {
    pub(super) fn new(proxy: Arc<Proxy>, peer: Arc<Peer>, opened: mpsc::Sender<Backend>) -> Arc<Self> {
        let (backends, subscribed, is_redirected, moving) = Default::default();
        Arc::new(Self {
            proxy,
            peer,
            backends,
            opened,
            subscribed,
            is_redirected,
            moving,
            split_requests: Semaphore::new(SPLIT_REQUESTS_MAX),
        })
    }

    /// Returns an id that is unique among open sessions.
    pub(super) fn number(&self) -> usize {
        self.peer.session.connection.stable_id()
    }

    /// Counts and logs a request that the balancer rejects or ends.
    pub(super) fn record_error(&self, cause: &RequestError) {
        self.proxy.balancer.traffic.refusals.fetch_add(1, Relaxed);
        let client = self.peer.session.connection.remote_address();
        let (max, window) = REFUSALS_LOGGED_MAX;
        if lock(&self.proxy.logged).take(self.proxy.balancer.now(), max, window).is_ok() {
            tracing::warn!(%client, reason = cleaned(&cause.reason, REASON_BYTES_MAX), "media request not served");
        }
    }

    async fn backend(&self, relay: &Name, forwarded: &ForwardedRequest) -> Result<Backend, String> {
        let announces = forwarded.request.kind == kind::PUBLISH_NAMESPACE;
        let slot = Arc::clone(lock(&self.backends).entry((relay.clone(), announces)).or_default());
        let mut open = slot.open.lock().await;
        let routing = self.proxy.balancer.routing();
        if let Some(open) = open.as_ref().filter(|open| !open.is_ending(&routing)) {
            return Ok(open.clone());
        }
        let server =
            routing.table().and_then(|table| table.relays.get(relay)).ok_or("it was removed from the media table")?;
        self.proxy.throttle(&slot.dials, DIALS_PER_CLIENT_MAX).await;
        let reached = self.proxy.addresses.get(&server.address);
        // Only viewers queue for a handshake permit, so that a publisher does not have to wait behind its viewers.
        let queued = reached.as_ref().filter(|_| !announces).map(|reached| reached.handshakes.acquire());
        let _permit = OptionFuture::from(queued).await;
        let dial = Dial {
            relay: server,
            known_address: reached.as_ref().map(|reached| reached.address),
            draft: self.peer.session.draft,
            setup: &Setup { solicits: !announces, ..self.peer.setup.wait().await.clone() },
            ping_interval: RELAY_IDLE_TIMEOUT / 4,
        };
        let peer = Peer::new(Box::pin(self.proxy.dialer.dial(dial)).await?);
        let backend = Backend { relay: relay.clone(), server: Arc::new(server.clone()), peer };
        self.opened.send(backend.clone()).await.map_err(|_| "the client disconnected")?;
        Ok(open.insert(backend).clone())
    }

    /// Keeps a session open with the relay that would take over the request if `current` died. Connecting only after
    /// the failure would be too slow, because every viewer of that relay would need a handshake at the same time.
    pub(super) async fn keep_standby_session(self: Arc<Self>, forwarded: ForwardedRequest, current: Name) {
        let next = |routing: &Routing, _| routing.standby(&forwarded.request.namespace, &current);
        loop {
            sleep(STANDBY_AFTER).await;
            let relay = self.proxy.wait_for(next).await;
            let Ok(backend) = Box::pin(self.backend(&relay, &forwarded)).await else { continue };
            let _usage = Arc::clone(&backend.peer.usage);
            tokio::select! {
                biased;
                _ = backend.peer.session.connection.closed() => {}
                () = backend.superseded(&self.proxy) => {}
                () = self.proxy.wait_until(|routing, now| next(routing, now).as_ref() != Some(&relay)) => {}
            }
        }
    }

    /// Waits until another subscription may move. A client has only one place in the queue, however many subscriptions
    /// it has.
    pub(super) async fn wait_to_move(&self) {
        let _guard = self.moving.lock().await;
        self.proxy.throttle(&self.proxy.moves, MOVES_MAX).await;
    }

    /// Forwards a request to a relay.
    pub(super) async fn send_to(
        &self,
        relay: &Name,
        forwarded: &ForwardedRequest,
    ) -> Result<RelayResponse, RequestError> {
        let requested = async {
            let unreached = |reason| {
                RequestError::new(error::INTERNAL_ERROR, format!("media relay {relay} is unreachable: {reason}"))
            };
            let backend = self.backend(relay, forwarded).await.map_err(unreached)?;
            let (exchange, response) =
                Exchange::open(forwarded, &backend.peer, None).await.map_err(|_| backend.failure())?;
            if response.error_code() == Some(error::GOING_AWAY) {
                return Err(RequestError::new(error::INTERNAL_ERROR, format!("media relay {relay} is going away")));
            }
            Ok(RelayResponse { backend, exchange, response })
        };
        let within = RESPONSE_TIMEOUT + forwarded.request.rendezvous_timeout();
        timeout(within, Box::pin(requested)).await.map_err(|_| RequestError::timeout())?
    }

    /// Forwards a new request to its namespace's relay, and retries on the next relay if the first fails before
    /// responding.
    pub(super) async fn send_to_assigned_relay(
        &self,
        forwarded: &ForwardedRequest,
    ) -> Result<RelayResponse, RequestError> {
        let namespace = &forwarded.request.namespace;
        let mut failure = RequestError::timeout();
        for _ in 0..ATTEMPTS_MAX {
            let relay = self.proxy.with_routing(|routing, now| routing.place(now, namespace))?.relay;
            let replaced =
                || self.proxy.wait_until(|routing, now| routing.place_open(now, namespace, &relay) != Ok(None));
            tokio::select! {
                biased;
                requested = self.send_to(&relay, forwarded) => match requested {
                    Err(reason) if reason.code == error::INTERNAL_ERROR => failure = reason,
                    requested => return requested,
                },
                () = replaced() => {}
            }
            let _ = timeout(ROUTING_DELAY, replaced()).await;
        }
        Err(failure)
    }
}
