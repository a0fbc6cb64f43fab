//! The remote end of a session, either a client or a media relay. This module allocates the session's request ids and
//! track aliases, and dispatches its requests, unidirectional streams and datagrams.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use postroad_actors::media::traffic::Traffic;
use tokio::{
    sync::{Semaphore, SetOnce},
    task::JoinSet,
    time::timeout,
};

use super::{
    limits::{OBJECT_STREAMS_MAX, REQUESTS_MAX, SETUP_TIMEOUT, TOTAL_REQUESTS_MAX},
    objects::Route,
    read_ahead::ReadAhead,
    registry::Registry,
    session::{Receiver, RequestStream, Session},
    wire::{self, GoAway, Owner, Request, Setup, StreamHeader, close, kind},
};

/// A client or a relay.
pub(super) struct Peer {
    pub(super) session: Arc<Session>,
    /// The destinations of this peer's objects.
    pub(super) routes: Registry<Owner, Route>,
    /// Maps the id of each of this peer's subscriptions to the peer that it was forwarded to and its id there.
    pub(super) subscriptions: Registry<u64, (Arc<Self>, u64)>,
    pub(super) setup: SetOnce<Setup>,
    pub(super) go_away: SetOnce<GoAway>,
    /// A usage counter. Each request and route holds a clone.
    pub(super) usage: Arc<()>,
    next_request: AtomicU64,
    next_alias: AtomicU64,
    has_control: AtomicBool,
}

impl Peer {
    pub(super) fn new(session: Arc<Session>) -> Arc<Self> {
        Arc::new(Self {
            // A server's request ids are odd.
            next_request: AtomicU64::new(session.connection.side().is_server().into()),
            session,
            routes: Registry::default(),
            subscriptions: Registry::default(),
            setup: SetOnce::new(),
            go_away: SetOnce::new(),
            usage: Arc::default(),
            next_alias: AtomicU64::new(1),
            has_control: AtomicBool::new(false),
        })
    }

    pub(super) fn next_request(&self) -> u64 {
        self.next_request.fetch_add(2, Relaxed)
    }

    pub(super) fn next_alias(&self) -> u64 {
        self.next_alias.fetch_add(1, Relaxed)
    }

    pub(super) fn is_used(&self) -> bool {
        Arc::strong_count(&self.usage) > 1
    }

    /// Calls `handler` for each of the peer's requests, and forwards its objects, until the session and its requests
    /// have ended.
    pub(super) async fn serve<F>(
        self: &Arc<Self>,
        traffic: &Arc<Traffic>,
        handler: impl FnOnce(Request, RequestStream) -> F + Clone + Send + 'static,
    ) where
        F: Future<Output = ()> + Send,
    {
        let requests = async {
            let mut open = JoinSet::new();
            for _ in 0..TOTAL_REQUESTS_MAX {
                let Ok(mut stream) = self.session.accept_request().await else { break };
                let peer = Arc::clone(self);
                let handler = handler.clone();
                open.spawn(async move {
                    if let Some(request) = peer.read_request(&mut stream).await {
                        handler(request, stream).await;
                    }
                });
                while open.try_join_next().is_some() {}
                // A request briefly outlives its stream, so QUIC's stream limit alone does not bound the number of
                // tasks.
                if open.len() >= 2 * REQUESTS_MAX as usize {
                    open.join_next().await;
                }
            }
            self.session.close(close::NO_ERROR, "this session has reached its request limit: open a new session");
            while open.join_next().await.is_some() {}
        };
        tokio::join!(requests, self.accept_streams(traffic), self.forward_datagrams(traffic));
    }

    async fn read_request(&self, stream: &mut RequestStream) -> Option<Request> {
        let message = timeout(SETUP_TIMEOUT, stream.receiver.message()).await.ok()?.ok()??;
        let request = Request::read(&message, self.session.draft);
        if request.is_none() {
            let reason = format!("message {:#x} is not a valid request in draft {}", message.kind, self.session.draft);
            self.session.close(close::PROTOCOL_VIOLATION, &reason);
        }
        request
    }

    async fn accept_streams(self: &Arc<Self>, traffic: &Arc<Traffic>) {
        let permits = Arc::new(Semaphore::new(OBJECT_STREAMS_MAX as usize));
        while let Ok(stream) = self.session.accept_uni().await
            && let Ok(permit) = Arc::clone(&permits).acquire_owned().await
        {
            let peer = Arc::clone(self);
            let traffic = Arc::clone(traffic);
            tokio::spawn(async move {
                peer.receive(stream, &traffic).await;
                drop(permit);
            });
        }
    }

    async fn receive(&self, mut stream: Receiver, traffic: &Traffic) {
        match stream.peek(StreamHeader::read).await {
            Ok(Some((StreamHeader::Objects { owner, subgroup, priority }, _))) => {
                if let Some(route) = self.routes.wait_for(&owner).await {
                    route.forward(ReadAhead::new(stream, &self.session), subgroup, priority, traffic).await;
                }
            }
            Ok(Some((StreamHeader::Control, _))) => self.read_control(stream).await,
            _ => stream.ignore().await,
        }
    }

    async fn read_control(&self, mut stream: Receiver) {
        let first = if self.has_control.swap(true, Relaxed) { None } else { stream.message().await.ok().flatten() };
        let setup = first.and_then(|message| Setup::read(&message.body)).map(|setup| match self.session.web_path() {
            Some(path) => Setup { path: path.into(), ..setup },
            None => setup,
        });
        if setup.is_none_or(|setup| self.setup.set(setup).is_err()) {
            return self.session.close(close::PROTOCOL_VIOLATION, "malformed or duplicate SETUP");
        }
        while let Ok(Some(message)) = stream.message().await {
            if message.kind == kind::GOAWAY {
                let _ = self.go_away.set(GoAway::read(&message.body).unwrap_or_default());
            }
        }
    }

    async fn forward_datagrams(&self, traffic: &Traffic) {
        while let Ok(datagram) = self.session.datagram().await {
            if let Some((owner, group)) = wire::datagram_header(&datagram)
                && let Some(route) = self.routes.get(&owner)
            {
                route.forward_datagram(&datagram, group, traffic);
            }
        }
    }
}
