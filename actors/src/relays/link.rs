//! The actor of one link on this node: the consumer's listener, and the end of flows whose route was revoked.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    id::LinkId,
    limits::CALL_TIMEOUT,
    relays::link::{Effect, Event, Link},
    workload::entrance::Entrance,
};
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_transport::network::TcpListener;
use tokio::sync::Notify;

use crate::{
    ports::sleep,
    relays::{
        RelaysContext,
        flow::{consumer, copy},
    },
};

type Me = Handle<Link>;

/// Carries out a link's effects.
pub(crate) struct LinkHandler {
    context: Arc<RelaysContext>,
    link: LinkId,
    unlisten: Option<Arc<Notify>>,
    /// Whether it looks for the copies of a workload.
    follows: bool,
}

/// How long the ports for HTTP have to open: they do so a moment after the node's start.
const HTTP_WAIT: Duration = Duration::from_secs(2);

impl LinkHandler {
    pub(crate) const fn new(context: Arc<RelaysContext>, link: LinkId) -> Self {
        Self { context, link, unlisten: None, follows: false }
    }

    /// Looks for the copies from now on, also while the link's own listener is not up: HTTP requests come by other ports.
    fn follow(&mut self, me: &Me) {
        if self.link.leads_to_copy() && !self.follows {
            self.follows = true;
            me.spawn_on(&self.context.node.io_runtime, copy::follow(Arc::clone(&self.context), self.link));
        }
    }

    /// All workloads share the ports for HTTP.
    fn wait_for_http(&self, address: String, me: &Me) {
        let (context, back) = (Arc::clone(&self.context), me.clone());
        me.spawn(async move {
            let opened = tokio::select! {
                biased;
                () = context.flows.requests.accepted() => Ok(()),
                () = sleep(&*context.node.clock, HTTP_WAIT) => context.flows.requests.accepts(),
            };
            let _ = back.send(match opened {
                Ok(()) => Event::Listening { address },
                Err(reason) => Event::ListenFailed { address, reason },
            });
        });
    }

    fn listen(&mut self, address: String, me: &Me) {
        self.follow(me);
        // Accepted connections run on the runtime of their listener.
        let _entered = self.context.node.io_runtime.enter();
        let opened = match Entrance::parse(&address) {
            Ok(Entrance::Port(port)) => self.context.node.network.tcp_listen(port).map_err(|error| error.to_string()),
            Ok(Entrance::Http(_)) => return self.wait_for_http(address, me),
            Err(refusal) => Err(refusal.message),
        };
        let event = match opened {
            Ok(listener) => {
                tracing::info!(link = %self.link, address, "listening");
                let end = Arc::new(Notify::new());
                self.unlisten = Some(Arc::clone(&end));
                let (context, link) = (Arc::clone(&self.context), self.link);
                me.spawn_on(&self.context.node.io_runtime, accept(context, link, listener, end));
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

/// Accepts connections until the listener is to be closed.
async fn accept(context: Arc<RelaysContext>, link: LinkId, listener: Arc<dyn TcpListener>, end: Arc<Notify>) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = end.notified() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(tcp) => consumer::take(&context, link, tcp).await,
            Err(error) => {
                // Without free descriptors, accept fails again at once: the pause avoids a busy loop.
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
                if let Some(end) = self.unlisten.take() {
                    end.notify_one();
                }
            }
            Effect::EndFlowsBefore { generation } => {
                let ended = self.context.flows.revoke(self.link, Some(generation));
                tracing::info!(link = %self.link, ended, "link changed: closing its old flows");
            }
            Effect::ListenAfter { after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms), 0, Event::ListenTimer);
            }
        }
    }

    fn on_start(&mut self, _me: &Me) -> Option<Event> {
        Some(Event::Started)
    }
}
