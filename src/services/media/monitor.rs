//! Monitors each media relay through a dedicated session. It detects a dead relay within half a second and
//! receives the relay's GOAWAY. Client sessions are unsuitable for this, because a client can make a relay close its
//! session.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use postroad_cluster::{
    id::Name,
    media::{balancer::Observation, table::RelaySpec},
};
use postroad_host::system::dial::{NO_ANSWER, resolve};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    dial::Dial,
    limits::{DIAL_TIMEOUT, HANDSHAKES_MAX, PING_INTERVAL, UNRESPONSIVE_MAX},
    peer::Peer,
    proxy::{Proxy, ReachableRelay},
    publisher::respond_locally,
    registry::Registered,
    session::Session,
    wire::{Setup, close},
};

/// How often a relay without a session is dialed. If the relay allows no session without a token, dialing serves as the
/// ping.
const DIAL_INTERVAL: Duration = Duration::from_millis(250);

/// How often the certificate of a relay with an open session is verified again. Each check costs the relay a handshake.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(10);

/// How often the name of a relay with an open session is resolved again. Balancers can disagree for this long after a
/// DNS change has reached them.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// A relay that sent GOAWAY is considered available again once a new session has lasted this long without another
/// GOAWAY.
const FRESH_SESSION: Duration = Duration::from_secs(1);

/// The bounds on how long a GOAWAY stays in effect if the relay does not close the session. Within them, the GOAWAY's
/// own timeout applies.
const GOAWAY_DURATION_BOUNDS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_mins(10));

/// Keeps a session with each relay of the table.
pub(super) async fn run(proxy: Arc<Proxy>) {
    let mut running: BTreeMap<Name, (RelaySpec, Vec<u8>, JoinSet<()>)> = BTreeMap::new();
    loop {
        let changed = proxy.balancer.next_routing();
        let table = proxy.balancer.routing().table().cloned().unwrap_or_default();
        running.retain(|relay, (server, drafts, _)| {
            *drafts == table.drafts && table.relays.get(relay).is_some_and(|listed| listed.is_same_server(server))
        });
        for (relay, server) in table.relays {
            running.entry(relay.clone()).or_insert_with(|| {
                let mut task = JoinSet::new();
                task.spawn(Monitor::new(Arc::clone(&proxy), relay, server.clone(), table.drafts.clone()).run());
                (server, table.drafts.clone(), task)
            });
        }
        changed.await;
    }
}

struct Monitor {
    proxy: Arc<Proxy>,
    relay: Name,
    server: RelaySpec,
    drafts: Vec<u8>,
    last: Option<Observation>,
    /// The address at which the relay last responded. It is cleared when a dial fails.
    address: Option<Registered<String, ReachableRelay>>,
    /// The same address, but kept after a failed dial, so that the relay can return during a DNS outage.
    last_address: Option<SocketAddr>,
    round_trip: Duration,
    peer: Option<Arc<Peer>>,
}

impl Monitor {
    const fn new(proxy: Arc<Proxy>, relay: Name, server: RelaySpec, drafts: Vec<u8>) -> Self {
        // The first round-trip time is unknown, and includes the name lookup.
        let round_trip = UNRESPONSIVE_MAX;
        Self { proxy, relay, server, drafts, last: None, address: None, last_address: None, round_trip, peer: None }
    }

    async fn run(mut self) {
        loop {
            let next_dial = Instant::now() + DIAL_INTERVAL;
            match self.dial().await {
                Ok(session) => self.watch_session(session).await,
                Err(reason) => {
                    self.address = None;
                    self.observe(Observation::Lost(reason));
                }
            }
            sleep_until(next_dial).await;
        }
    }

    fn observe(&mut self, observation: Observation) {
        self.proxy.balancer.observe(&self.relay, &self.server, self.last.insert(observation).clone());
    }

    fn unresponsive_max(&self) -> Duration {
        UNRESPONSIVE_MAX + 2 * self.round_trip
    }

    /// Dials the relay. A relay that is new or was down must prove that it supports every draft that clients are
    /// offered.
    async fn dial(&mut self) -> Result<Arc<Session>, String> {
        let proxy = Arc::clone(&self.proxy);
        let relay = &self.server.clone();
        let setup = &Setup { solicits: true, ..Setup::default() };
        let known_address = self.address.as_ref().map(|address| address.value.address);
        let drafts = self.drafts.iter().take(if known_address.is_some() { 1 } else { usize::MAX });
        let last_address = self.last_address;
        let dial = |draft| {
            let request = Dial { relay, known_address, draft, setup, ping_interval: PING_INTERVAL };
            proxy.own_dialer.dial_with_fallback(request, last_address)
        };
        let mut dialled = try_join_all(drafts.copied().map(dial).collect::<Vec<_>>());
        let sessions = if let Ok(sessions) = timeout(self.unresponsive_max(), &mut dialled).await {
            sessions
        } else {
            if !matches!(self.last, Some(Observation::Lost(_))) {
                self.observe(Observation::Lost(NO_ANSWER.to_owned()));
            }
            dialled.await
        };
        sessions?.pop().ok_or_else(|| "the media table lists no drafts".to_owned())
    }

    /// Makes this the address for all sessions with the relay.
    fn set_address(&mut self, address: SocketAddr) {
        let relay = Arc::new(ReachableRelay { address, handshakes: Semaphore::new(HANDSHAKES_MAX) });
        self.last_address = Some(address);
        self.address = Some(self.proxy.addresses.insert(self.server.address.clone(), relay));
    }

    async fn watch_session(&mut self, session: Arc<Session>) {
        self.set_address(session.connection.remote_address());
        let peer = Arc::clone(self.peer.insert(Peer::new(session)));
        let traffic = Arc::clone(&self.proxy.balancer.traffic);
        let expired = async {
            sleep(peer.go_away.wait().await.timeout.clamp(GOAWAY_DURATION_BOUNDS.0, GOAWAY_DURATION_BOUNDS.1)).await;
        };
        let rejected = certificate_rejected(Arc::clone(&self.proxy), self.server.clone(), &peer.session);
        let moved = Box::pin(new_address(Arc::clone(&self.proxy), self.server.clone(), &peer.session));
        tokio::select! {
            biased;
            () = self.listen(&peer) => {}
            () = peer.serve(&traffic, respond_locally) => {}
            () = expired => peer.session.close(close::NO_ERROR, ""),
            // The next dial fails too, and reports the reason.
            () = rejected => peer.session.close(close::NO_ERROR, ""),
            address = moved => {
                tracing::info!(relay = %self.relay, %address, "media relay has a new address");
                self.set_address(address);
                peer.session.close(close::NO_ERROR, "");
            }
        }
    }

    /// Watches a session and reports the relay's state. Silence is measured in loop iterations instead of clock time,
    /// so that a balancer that was itself suspended does not blame the relay.
    async fn listen(&mut self, peer: &Peer) {
        let started = Instant::now();
        let mut acknowledged = 0;
        let mut unresponsive_for = Duration::ZERO;
        loop {
            let stats = peer.session.connection.stats();
            unresponsive_for =
                if stats.frame_rx.acks == acknowledged { unresponsive_for + PING_INTERVAL } else { Duration::ZERO };
            acknowledged = stats.frame_rx.acks;
            self.round_trip = stats.path.rtt;
            if unresponsive_for >= self.unresponsive_max() {
                self.observe(Observation::Lost(NO_ANSWER.to_owned()));
            } else if let Some(go_away) = peer.go_away.get() {
                self.observe(Observation::GoAway(go_away.server()));
            } else if !peer.setup.initialized() && started.elapsed() >= DIAL_TIMEOUT {
                self.observe(Observation::Lost("it accepts connections but does not send SETUP".to_owned()));
            } else if !matches!(self.last, Some(Observation::GoAway(_))) || started.elapsed() >= FRESH_SESSION {
                self.observe(Observation::Answers);
            }
            tokio::select! {
                biased;
                _ = peer.go_away.wait(), if !peer.go_away.initialized() => {}
                () = sleep(PING_INTERVAL) => {}
            }
        }
    }
}

/// Waits until the relay's certificate has expired or no longer matches. An open session is unaffected by that, but
/// every new client needs a handshake. Other failures are ignored, because the relay may only be busy.
async fn certificate_rejected(proxy: Arc<Proxy>, relay: RelaySpec, session: &Session) {
    let setup = &Setup { solicits: true, ..Setup::default() };
    let draft = session.draft;
    let request = Dial { relay: &relay, known_address: None, draft, setup, ping_interval: PING_INTERVAL };
    loop {
        sleep(CERTIFICATE_INTERVAL).await;
        if proxy.own_dialer.rejects_certificate(request, session.connection.remote_address()).await {
            return;
        }
    }
}

/// Waits until the relay's name no longer resolves to the session's address, and returns the new address. The relay
/// must respond there, so that a wrong DNS record does not interrupt any client.
async fn new_address(proxy: Arc<Proxy>, relay: RelaySpec, session: &Session) -> SocketAddr {
    let setup = &Setup { solicits: true, ..Setup::default() };
    let draft = session.draft;
    let request = Dial { relay: &relay, known_address: None, draft, setup, ping_interval: PING_INTERVAL };
    let current = session.connection.remote_address();
    loop {
        sleep(LOOKUP_INTERVAL).await;
        let has_changed = resolve(&relay.address).await.is_ok_and(|addresses| !addresses.contains(&current));
        if has_changed && let Ok(probe) = proxy.own_dialer.dial(request).await {
            probe.close(close::NO_ERROR, "");
            let address = probe.connection.remote_address();
            if address != current {
                return address;
            }
        }
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        if let Some(peer) = &self.peer {
            peer.session.close(close::NO_ERROR, "");
        }
    }
}
