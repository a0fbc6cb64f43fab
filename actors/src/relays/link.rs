//! The actor for one link on this node. On a consumer it keeps the listener open. On both ends it closes the flows that
//! the link no longer allows.

use std::{io, sync::Arc, time::Duration};

use postroad_cluster::{
    address::listen_addresses,
    id::LinkId,
    limits::CALL_TIMEOUT,
    relays::link::{Effect, Event, Link},
};
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_transport::network::TcpListener;
use tokio::sync::Notify;

use crate::{
    ports::sleep,
    relays::{RelaysContext, flow::consumer},
};

type Me = Handle<Link>;

/// How long a listener's task may take to close the listener.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Executes a link's effects.
pub(crate) struct LinkHandler {
    context: Arc<RelaysContext>,
    link: LinkId,
    /// One signal for each open listener, which makes its task close it.
    stop_signals: Vec<Arc<Notify>>,
    /// Whether the last listener may still hold the port that the next one wants.
    has_just_closed: bool,
}

impl LinkHandler {
    pub(crate) const fn new(context: Arc<RelaysContext>, link: LinkId) -> Self {
        Self { context, link, stop_signals: Vec::new(), has_just_closed: false }
    }

    /// Opens all listeners of an address, or none. Only `localhost` has two, and a host without IPv6 skips the second.
    fn open_listeners(&self, address: &str) -> Result<Vec<Arc<dyn TcpListener>>, String> {
        // Accepted connections run on the runtime of their listener.
        let _entered = self.context.node.io_runtime.enter();
        let mut listeners = Vec::new();
        for address in listen_addresses(address).map_err(|refusal| refusal.message)? {
            match self.context.node.network.tcp_listen(address) {
                Ok(listener) => listeners.push(listener),
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable && !listeners.is_empty() => {
                    tracing::info!(link = %self.link, %address, "skipping a listen address because this host has no \
                        IPv6");
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(listeners)
    }

    fn listen(&mut self, address: String, me: &Me) {
        let opened = self.open_listeners(&address);
        let failure = opened.as_ref().err().map(String::as_str);
        self.context.record_listen_attempt(self.link, &address, failure);
        let event = match opened {
            Ok(listeners) => {
                tracing::info!(link = %self.link, address, "listening");
                self.has_just_closed = false;
                for listener in listeners {
                    let stop = Arc::new(Notify::new());
                    self.stop_signals.push(Arc::clone(&stop));
                    let accepting = accept_connections(Arc::clone(&self.context), self.link, listener, stop);
                    me.spawn_on(&self.context.node.io_runtime, accepting);
                }
                Event::Listening { address }
            }
            Err(reason) => {
                tracing::warn!(link = %self.link, address, reason, "cannot listen: retrying");
                Event::ListenFailed { address, reason }
            }
        };
        let _ = me.send(event);
    }
}

/// Starts a flow for each connection, until `stop` is notified.
async fn accept_connections(
    context: Arc<RelaysContext>,
    link: LinkId,
    listener: Arc<dyn TcpListener>,
    stop: Arc<Notify>,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.notified() => return,
            accepted = context.node.handover.intake.accept(&*listener) => accepted,
        };
        match accepted {
            Ok(tcp) => consumer::take(&context, link, tcp, consumer::Origin::Listener).await,
            Err(error) => {
                // If file descriptors are exhausted, accept fails again immediately, so pause to avoid a busy loop.
                tracing::warn!(%link, %error, "cannot accept a connection");
                sleep(&*context.node.clock, CALL_TIMEOUT / 10).await;
            }
        }
    }
}

impl EffectHandler<Link> for LinkHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Listen { address } => self.listen(address, me),
            Effect::StopListening => {
                self.has_just_closed = true;
                for stop in self.stop_signals.drain(..) {
                    stop.notify_one();
                }
            }
            Effect::EndFlowsBefore { generation } => {
                let ended = self.context.flows.revoke(self.link, Some(generation));
                tracing::info!(link = %self.link, ended, "link changed: closing its old flows");
            }
            Effect::EndFlowsFrom { consumers } => {
                let ended = self.context.flows.revoke_from(self.link, &consumers);
                tracing::info!(link = %self.link, ended, "consumers removed: closing their flows");
            }
            Effect::ListenAfter { after_ms } => {
                // If this link's previous listener still held the port, the port will be free shortly.
                let wait = if self.has_just_closed { CLOSE_TIMEOUT } else { Duration::from_millis(after_ms) };
                self.has_just_closed = false;
                me.set_timer_after(wait, 0, Event::ListenTimer);
            }
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        // A consumer of a workload has a link with itself, for which the router keeps track of the replicas.
        let is_own = self.context.link(self.link).is_some_and(|view| view.target == self.context.node.me);
        let is_routed = self.link.leads_to_replica() && !self.link.carries_images();
        if is_own
            && is_routed
            && let Some(router) = self.context.flows.router()
        {
            me.spawn_on(&self.context.node.io_runtime, router.follow(self.link));
        }
        Some(Event::Started)
    }
}
